//! Quiet times, and the choice between the histories of one archive.

use redis::Commands;

use super::{OPTIONS, archived, expect_equal, json, refusal, restore, start_one, state, sub_dir};
use crate::cluster::{Cluster, eventually};

/// Returns the present time of a cluster that is quiet, once the archive covers it.
fn covered_time(cluster: &Cluster, archive: &str) -> String {
    let (seconds, micros): (u64, u64) = redis::cmd("TIME").query(&mut cluster.client(1)).expect("answered");
    let now_ms = seconds * 1000 + micros / 1000;
    let id = cluster.ask(1).expect("it runs")["cluster_id"].take();
    eventually("the archive covers the time", || {
        let shown = json(&["backup", "inspect", archive], &[]);
        let own = shown["histories"].as_array().expect("a list").iter().find(|history| history["cluster_id"] == id);
        if own.and_then(|own| own["states"][0]["to"]["clock_ms"].as_u64()) > Some(now_ms) { Ok(()) } else { Err(shown) }
    });
    now_ms.to_string()
}

#[test]
fn a_quiet_time_is_restored_but_does_not_choose_between_production_and_a_drill() {
    let place = tempfile::tempdir().expect("temporary directory");
    let archive = place.path().display().to_string();
    let options = [&["--archive", &archive], &OPTIONS[..]].concat();
    let mut production = start_one(&options, &[]);
    let () = production.client(1).set("owner", "production").expect("confirmed");
    let real = state(&production, 1);
    let name = real["cluster_id"].as_str().expect("text");
    archived(&production, &[1], &real["index"]);

    let mut drill = Cluster::prepare_one();
    let quiet = covered_time(&production, &archive);
    expect_equal(&restore(&archive, &drill.dir(1), &["--to-time", &quiet], &[]), &real);
    drill.run_with(1, &options);
    drill.leader();
    let () = drill.client(1).set("owner", "drill").expect("confirmed");
    let tried = state(&drill, 1);
    archived(&drill, &[1], &tried["index"]);

    covered_time(&production, &archive);
    let beside = covered_time(&production, &archive);
    eventually("only the last records of quiet times stay", || {
        let count = std::fs::read_dir(place.path().join(name).join("1/quiet")).expect("listed").count();
        if count == 2 { Ok(()) } else { Err(count) }
    });
    production.kill(1);
    covered_time(&drill, &archive);
    let after = covered_time(&drill, &archive);

    let drill_name = tried["cluster_id"].as_str().expect("text");
    for words in [["restore", &archive, "--dir=unused", "--to-time"], ["backup", "log", &archive, "--from-time"]] {
        let text = refusal(&[&words[..], &[&after]].concat(), &[]);
        assert!(["--history", name, drill_name].iter().all(|part| text.contains(part)), "{text}");
    }
    for (name, time, expected) in [(name, &beside, &real), (drill_name, &after, &tried)] {
        expect_equal(
            &restore(&archive, &sub_dir(&drill, name), &["--to-time", time, "--history", name], &[]),
            expected,
        );
    }
}
