//! A majority of the disks is lost, and a new cluster begins with a surviving data directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use redis::Commands;
use serde_json::Value;

use super::archive::{archived, json, state, sub_dir};
use crate::cluster::{Cluster, Setup, eventually, kv_node, run_kv_node};

/// Runs `kv-node recover` with `--json`, and returns what it prints.
fn recover(action: &str, dir: &Path) -> Value {
    let output = run_kv_node(&["recover", action, "--json", "--dir", dir.to_str().expect("a plain path")]);
    assert!(output.status.success(), "{action}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Runs `kv-node recover`, which must refuse, and returns its reason.
fn refusal(action: &str, dir: &Path) -> String {
    let output = run_kv_node(&["recover", action, "--dir", dir.to_str().expect("a plain path")]);
    assert!(!output.status.success(), "{action}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The last entry in a plan, as the program says to compare it.
fn last(plan: &Value) -> (u64, u64) {
    let number = |field: &str| plan[field].as_u64().expect("a number");
    (number("term"), number("index"))
}

#[test]
fn a_surviving_directory_becomes_a_new_cluster() {
    let mut old = Cluster::start();
    let mut client = old.client(1);
    for number in 0..500 {
        let _: () = client.set(format!("key:{number}"), number).expect("confirmed");
    }
    for action in ["plan", "apply"] {
        assert!(refusal(action, &old.dir(1)).contains("is locked"), "it is running");
    }
    old.kill(3);
    let reason = refusal("apply", &old.dir(3));
    assert!(reason.contains("still reachable: 1, 2."), "{reason}");
    let _: () = client.set("late", "confirmed by two").expect("confirmed");
    old.kill(1);
    old.kill(2);

    let plans = [1, 2, 3].map(|id| recover("plan", &old.dir(id)));
    assert!(last(&plans[0]) > last(&plans[2]), "node 3 has missed a write");
    assert_eq!(plans[0]["members"].as_array().expect("a list").len(), 3);
    assert!(plans[0]["committed"].as_u64() < plans[0]["index"].as_u64(), "confirmed writes that it must not lose");
    assert!(plans[0]["clock_ms"].as_u64() > Some(0));
    let shown = run_kv_node(&["recover", "plan", "--dir", old.dir(1).to_str().expect("a plain path")]);
    let shown = String::from_utf8_lossy(&shown.stdout);
    assert!(shown.contains("may or may not have been acknowledged to clients. They are kept."), "{shown}");
    for lost in [2, 3] {
        fs::remove_dir_all(old.dir(lost)).expect("removed");
    }
    let mut new = Cluster::prepare_one();
    fs::rename(old.dir(1), new.dir(1)).expect("moved");
    let recovered = recover("apply", &new.dir(1));
    assert_eq!(recovered["index"], plans[0]["index"]);
    assert!(Path::new(recovered["old_files"].as_str().expect("a path")).join("log").exists());

    new.run(1);
    new.leader();
    for _ in 0..2 {
        let joins = new.join(1);
        let added = run_kv_node(&["member", "add", &joins, "--addr", &new.address(1)]);
        assert!(added.status.success(), "{added:?}");
    }
    new.expect_match();
    let mut client = new.client(3);
    for number in 0..500 {
        assert_eq!(client.get(format!("key:{number}")), Ok(number));
    }
    assert_eq!(client.get("late"), Ok("confirmed by two".to_owned()));
    assert_ne!(new.ask(3).expect("it runs")["cluster_id"], plans[0]["cluster_id"]);
}

fn apply() -> Command {
    let mut command = Command::new(kv_node());
    command.args(["recover", "apply"]);
    command
}

/// Runs a command that must fail, and returns its reason.
fn refused(command: &mut Command) -> String {
    let output = command.output().expect("kv-node runs");
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_directory_is_not_recovered_while_the_archive_may_have_more() {
    let place = tempfile::tempdir().expect("temporary directory");
    let [archive, away] = ["archive", "away"].map(|name| place.path().join(name).display().to_string());
    let arguments = vec![format!("--archive={archive}"), "--archive-interval=100ms".to_owned()];
    let mut old = Cluster::start_with(Setup { arguments, ..Setup::default() });
    eventually("a write", || redis::cmd("SET").arg(("early", 1)).exec(&mut old.client(3)));
    archived(&old, &[1, 2, 3], &state(&old, 3)["index"]);
    old.kill(3);
    old.leader_among(&[1, 2]);
    eventually("a write", || redis::cmd("SET").arg(("late", 2)).exec(&mut old.client(1)));
    archived(&old, &[1, 2], &state(&old, 1)["index"]);
    // An archived entry is committed, so the node that stops last has all of them.
    old.kill(1);
    old.kill(2);

    let [current, behind] = [2, 3].map(|id| {
        let file = sub_dir(&old, &format!("{id}.toml"));
        let settings = format!("id = {id}\ndir = '{}'\narchive = '{archive}'", old.dir(id).display());
        fs::write(&file, settings).expect("writable");
        format!("--config={}", file.display())
    });
    let compared = |config: &str| json(&["recover", "plan", config], &[])["archive"]["state"].clone();
    assert_eq!([compared(&current), compared(&behind)], ["covered", "ahead"]);

    // An archive that is not mounted is missing, or looks empty.
    fs::rename(&archive, &away).expect("moved");
    assert!(refused(apply().arg(&current)).contains("cannot be read"));
    fs::create_dir(&archive).expect("the command has not created it");
    assert!(refused(apply().arg(&current)).contains("has nothing of this cluster"));
    fs::rename(&away, &archive).expect("moved");
    json(&["recover", "apply", &current], &[]);

    let said = refused(apply().arg(&behind));
    assert!(said.contains("would lose acknowledged writes") && said.contains("--ignore-archive"), "{said}");
    assert!(!old.dir(3).join("before-recovery-1").exists());

    // The first way on keeps the write. A container names the archive in a variable.
    let mut new = Cluster::prepare_one();
    fs::rename(old.dir(3), new.dir(1)).expect("moved");
    let said = refused(apply().arg("--dir").arg(new.dir(1)).env("KV_ARCHIVE", &archive));
    let advised = said.lines().find(|line| line.contains(" --history ")).expect(&said).replace("--id=3", "--id=1");
    fs::rename(new.dir(1), old.dir(3)).expect("set aside");
    json(&advised.split_whitespace().skip(1).collect::<Vec<_>>(), &[]);
    new.run(1);
    assert_eq!(eventually("a read", || new.client(1).get::<_, Option<u64>>("late")), Some(2));

    json(&["recover", "apply", &behind, "--ignore-archive"], &[]);
}
