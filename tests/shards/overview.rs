//! One view of all shards: the status page, and `kv-node shard status`.

use serde_json::{Value, json};

use super::Sharded;
use super::moves::SLOT;
use crate::cluster::{eventually, free_port};
use crate::operations::http::browser::{Browser, Look};
use crate::operations::http::page::overview;

fn expect_in_status(cluster: &Sharded, text: &str) {
    eventually(text, || {
        let status = cluster.command("shard status");
        if status.contains(text) { Ok(()) } else { Err(status) }
    });
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_and_the_status_cover_all_shards() {
    let (mut cluster, port) = (Sharded::prepare(&[3, 1]), free_port());
    (0..3).for_each(|node| cluster.run(0, node));
    cluster.run_with(1, 0, &[cluster.shard_options(1, 2), vec![format!("--http=127.0.0.1:{port}")]].concat());
    cluster.wait_until_complete();
    cluster.add_ballast(0, "b");
    assert_eq!(cluster.ask(1, 0, "SET a 1"), "+OK");
    let _subscribers = cluster
        .all()
        .into_iter()
        .map(|(shard, node)| {
            let mut subscriber = cluster.connect(shard, node);
            subscriber.ask("SUBSCRIBE news");
            subscriber
        })
        .collect::<Vec<_>>();
    let mut browser = Browser::start();
    let is_red = |browser: &mut Browser| browser.value("document.querySelector('h1').className") == "bad";
    browser.open(port, "/", Look { width: 1280, scheme: "light" });
    for text in
        ["2 of 2 shards available, 4 of 4 nodes reachable", "41 keys in 2 of 2 shards", "Keys\n41", "Subscribers\n4"]
    {
        browser.wait_for(text);
    }

    // At this rate, the copy does not end. The limit does not cover the writes to a copied key.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 100")), "+OK");
    eventually("the rates of the writes and of the move", || {
        cluster.ask(0, 0, "APPEND {b}ballast0 x");
        let shown = overview(port);
        let writes = shown["totals"]["writes_per_s"].as_array().and_then(|all| all.last());
        let rates = [writes, Some(&shown["shards"][0]["figures"]["moving"]["bytes_per_s"])];
        if rates.iter().all(|rate| rate.and_then(Value::as_u64) > Some(0)) { Ok(()) } else { Err(shown.to_string()) }
    });
    browser.wait_for(&format!("Moving slots {SLOT} to shard 2: copying "));

    cluster.kill(0, 2);
    browser.wait_for("2 of 2 shards available, 3 of 4 nodes reachable");
    browser.wait_for("Node 3 of shard 1 is unreachable.");
    assert!(is_red(&mut browser));
    expect_in_status(&cluster, &format!("node 3 of shard 1 ({}) is unreachable", cluster.address(0, 2)));

    (0..2).for_each(|node| cluster.kill(0, node));
    browser.wait_for("1 of 2 shards available, 1 of 4 nodes reachable, 8,192 slots unavailable");
    browser.wait_for("The totals leave out shard 1.");
    browser.wait_for("Subscribers\n1");
    assert_eq!(browser.complaints, [""; 0]);
    let status = cluster.try_command_at(1, "shard status --json").expect("it only reports");
    let status: Value = serde_json::from_str(&status).expect("JSON");
    let ids_of = |shard: usize| -> Value {
        status["shards"][shard]["unreachable_nodes"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|node| node["id"].clone())
            .collect()
    };
    assert_eq!([ids_of(0), ids_of(1)], [json!([1, 2, 3]), json!([])]);
}
