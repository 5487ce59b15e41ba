//! Status and metrics show what can be restored now, and each problem until it is over.

use redis::Commands;
use serde_json::Value;

use super::bucket::{Bucket, Fault, Request};
use super::{OPTIONS, archived, expect_equal, json, prepare, restore, start_one, state, status_when, sub_dir};
use crate::cluster::http::get;
use crate::cluster::{Cluster, eventually, free_port};

const ARCHIVE: &str = "s3://archive/kv";

fn start(bucket: &Bucket, more: &[&str]) -> Cluster {
    let cluster = start_one(&[&["--archive", ARCHIVE], &OPTIONS[..], more].concat(), &bucket.variables());
    archived(&cluster, &[1], &Value::from(1));
    cluster
}

fn start_three(bucket: &Bucket) -> (Cluster, usize) {
    let mut cluster = prepare(&[&["--archive", ARCHIVE], &OPTIONS[..]].concat(), &bucket.variables());
    (1..=3).for_each(|id| cluster.run(id));
    cluster.leader();
    let writer = archived(&cluster, &[1, 2, 3], &Value::from(1));
    (cluster, writer)
}

fn increment(cluster: &Cluster) {
    let _: u64 = cluster.client(1).incr("count", 1).expect("confirmed");
}

fn refuse(bucket: &Bucket, is_refused: fn(&Request) -> bool) {
    bucket.set_rule(move |request| is_refused(request).then_some(Fault::Refuse(403, "AccessDenied")));
}

fn expect_problem(cluster: &Cluster, id: usize, text: &str) {
    status_when(cluster, id, text, |status| status["problem"].as_str().is_some_and(|problem| problem.contains(text)));
}

fn expect_healthy(cluster: &Cluster, id: usize) {
    status_when(cluster, id, "no problem", |status| status["problem"].is_null() && status["last"] != 0);
}

#[test]
fn every_node_learns_that_the_copy_has_lost_a_part() {
    let bucket = Bucket::start();
    let (cluster, writer) = start_three(&bucket);
    (1..=3).for_each(|id| expect_healthy(&cluster, id));
    bucket.set_rule(|request| (request.method == "PUT" && request.key.contains("/copies/")).then_some(Fault::Hang));
    bucket.state().objects.retain(|key, _| !key.ends_with("/000000"));
    expect_problem(&cluster, writer, "objects were removed");
    for id in 1..=3 {
        status_when(&cluster, id, "nothing can be restored", |status| status["last"] == 0);
    }
}

#[test]
fn removed_objects_are_replaced() {
    let bucket = Bucket::start();
    let cluster = start(&bucket, &[]);
    for (round, removed) in ["/entries/", "/whole", "kv/"].into_iter().enumerate() {
        increment(&cluster);
        let state = state(&cluster, 1);
        archived(&cluster, &[1], &state["index"]);
        bucket.state().objects.retain(|key, _| !key.contains(removed));
        eventually("the objects are back", || {
            let is_back = bucket.state().objects.keys().any(|key| key.ends_with("/whole"));
            let is_noticed = cluster.log(1).matches("objects are missing from the archive").count() > round;
            if is_back && is_noticed { Ok(()) } else { Err(removed) }
        });
        expect_healthy(&cluster, 1);
        archived(&cluster, &[1], &state["index"]);
        expect_equal(&restore(ARCHIVE, &sub_dir(&cluster, &round.to_string()), &[], &bucket.variables()), &state);
    }
    json(&["backup", "verify", ARCHIVE], &bucket.variables());
}

#[test]
fn failed_copies_and_failed_retention_are_shown_until_they_succeed() {
    let (bucket, http) = (Bucket::start(), free_port());
    let options = ["--archive-copy-interval=1ms", "--archive-keep=1ms", &format!("--http=127.0.0.1:{http}")];
    let cluster = start(&bucket, &options);
    let is_copy: fn(&Request) -> bool = |request| request.method == "PUT" && request.key.contains("/copies/");
    let is_removal: fn(&Request) -> bool = |request| matches!(&*request.method, "POST" | "DELETE");
    for (is_refused, text) in [(is_copy, "cannot upload a full copy"), (is_removal, "cannot delete old objects")] {
        refuse(&bucket, is_refused);
        increment(&cluster);
        expect_problem(&cluster, 1, &format!("{text}: the server returned AccessDenied"));
        assert!(get(http, "/metrics").1.contains("\nkv_archive_problem 1"));
        bucket.set_rule(|_| None);
        expect_healthy(&cluster, 1);
    }
    assert!(get(http, "/metrics").1.contains("\nkv_archive_problem 0"));
}

#[test]
fn an_error_ends_on_the_nodes_that_no_longer_write() {
    let bucket = Bucket::start();
    let (cluster, writer) = start_three(&bucket);
    refuse(&bucket, |request| request.method == "PUT");
    increment(&cluster);
    expect_problem(&cluster, writer, "AccessDenied");
    eventually("another node has tried", || {
        let has_problem = |id: &usize| cluster.ask(*id).is_some_and(|status| !status["archive"]["problem"].is_null());
        if (1..=3).filter(has_problem).count() > 1 { Ok(()) } else { Err("one only") }
    });
    bucket.set_rule(|_| None);
    (1..=3).for_each(|id| expect_healthy(&cluster, id));
}

#[test]
fn a_failed_upload_does_not_list_the_old_objects() {
    const OLD: u64 = 3000;
    let bucket = Bucket::start();
    let cluster = start(&bucket, &["--archive-copy-interval=1ms"]);
    let mut client = cluster.client(1);
    // A pipeline would share entries.
    while state(&cluster, 1)["index"].as_u64() < Some(1100) {
        (0..550).for_each(|_| drop(client.incr::<_, _, u64>("count", 1)));
    }
    let index = state(&cluster, 1)["index"].as_u64().expect("an index");
    increment(&cluster);
    let history = eventually("a recent copy", || {
        let is_recent = |copy: &str| copy.ends_with("/whole") && copy[..20].parse::<u64>().is_ok_and(|at| at > index);
        let state = bucket.state();
        let mut copies = state.objects.keys().filter_map(|key| key.split_once("/copies/"));
        copies.find(|(_, copy)| is_recent(copy)).map(|(history, _)| history.to_owned()).ok_or("none yet")
    });
    let old = (0..OLD).map(|hash| format!("{history}/entries/{0:020}-{0:020}-{1:010}-{1:015}-{hash:016x}", 2, 1));
    bucket.state().objects.extend(old.map(|key| (key, Vec::new())));

    refuse(&bucket, |request| request.method == "PUT" && request.key.contains("/entries/"));
    increment(&cluster);
    expect_problem(&cluster, 1, "AccessDenied");
    bucket.set_rule(|_| None);
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);
    let is_second_page = |request: &Request| request.query.contains_key("continuation-token");
    assert!(!bucket.state().requests.iter().any(is_second_page), "the old objects were listed");
}
