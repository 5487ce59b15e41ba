//! `kv-node usage`, and the warning of `doctor` about keys that can be evicted.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use crate::cluster::resp::{several, words};
use crate::cluster::{Cluster, run_kv_node};
use crate::shards::Sharded;

fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("a text")
}

fn databases(output: Output) -> Value {
    serde_json::from_str::<Value>(&printed(output)).expect("JSON")["databases"].take()
}

/// The text, the keys and the keys with a TTL of each child of a prefix.
fn children(prefix: &Value) -> Value {
    let children = prefix["children"].as_array().expect("a list").iter();
    children.map(|child| json!([child["prefix"], child["keys"], child["keys_with_ttl"]])).collect()
}

#[test]
fn a_cluster_and_its_backup_show_the_same_prefixes_and_keys() {
    let cluster = Cluster::start_one_from_init();
    let mut client = cluster.connect(1);
    let mut writes: Vec<_> = (0..5000).map(|number| words(&format!("SET app:session:{number} user EX 9000"))).collect();
    writes.extend((0..1000).map(|number| words(&format!("HSET app:größe:{number} field value"))));
    writes.extend(several("SETRANGE report\x1b[2J 99999 v; SELECT 3; RPUSH jobs a b"));
    assert!(!client.ask_all(&writes).iter().any(|reply| reply.is_error()));

    let live = databases(cluster.run_tool(1, &["usage", "--json"]));
    assert_eq!(children(&live[0]), json!([["app:", 6000, 5000]]));
    assert_eq!(children(&live[0]["children"][0]), json!([["app:session:", 5000, 5000], ["app:größe:", 1000, 0]]));
    assert_eq!([&live[1]["database"], &live[1]["largest"][0]["type"]], [&json!(3), &json!("list")]);
    let info = client.ask("INFO databases").text().expect("a text");
    assert!(info.contains(&format!("database0:keys=6001,used_memory={},", live[0]["bytes"])), "{info}");

    let text = printed(cluster.run_tool(1, &["usage"]));
    assert!(text.contains("    app:größe:*") && text.contains(r"report\u{1b}[2J") && !text.contains('\x1b'), "{text}");

    let file = cluster.dir(1).with_file_name("backup");
    let path = file.to_str().expect("a plain path");
    printed(cluster.run_tool(1, &["backup", "--to", path]));
    assert_eq!(databases(run_kv_node(&["usage", path, "--json"])), live);
    let whole = fs::read(&file).expect("it was written");
    fs::write(&file, &whole[..whole.len() - 100]).expect("it can be written");
    let cut = run_kv_node(&["usage", path]);
    assert!(!cut.status.success() && cut.stdout.is_empty(), "{cut:?}");
}

#[test]
fn a_user_sees_only_the_keys_that_it_may_read() {
    let cluster = Cluster::start_one();
    let setup = "MSET shop:a 1 shop:b 2 secret 3; ACL SETUSER shop on >password ~shop:* +@read +kv.usage";
    assert!(!cluster.connect(1).ask_all(&several(setup)).iter().any(|reply| reply.is_error()));
    let file = cluster.dir(1).with_file_name("password");
    fs::write(&file, "password").expect("it can be written");
    let login = ["usage", "--json", "--user=shop", "--password-file", file.to_str().expect("a plain path")];
    let usage = |more: &[&str]| cluster.run_tool(1, &[&login, more].concat());

    for more in [&[][..], &["--database=0"], &["--database=0", "--prefix=s"]] {
        let refused = usage(more);
        assert!(
            refused.stdout.is_empty() && String::from_utf8_lossy(&refused.stderr).contains("NOPERM"),
            "{refused:?}"
        );
    }
    assert_eq!(databases(usage(&["--database=0", "--prefix=shop:"]))[0]["keys"], 2);
}

#[test]
fn the_keys_of_all_shards_are_counted_together() {
    let cluster = Sharded::start(&[1, 1]);
    for number in 0..100 {
        let replies = [0, 1].map(|shard| cluster.ask(shard, 0, &format!("SET user:{number} value")));
        assert!(replies.contains(&"+OK".to_owned()), "{replies:?}");
    }
    let address = cluster.address(1, 0);
    let live = databases(run_kv_node(&["usage", "--json", "--addr", &address]));
    assert_eq!(children(&live[0]), json!([["user:", 100, 0]]));

    let place = tempfile::tempdir().expect("temporary directory");
    let dir = place.path().join("shards");
    let path = dir.to_str().expect("a plain path");
    printed(run_kv_node(&["backup", "--addr", &address, "--to", path]));
    assert_eq!(databases(run_kv_node(&["usage", "--json", path])), live);
    fs::remove_file(dir.join("shard-2.backup")).expect("it was written");
    assert!(!run_kv_node(&["usage", path]).status.success());
}

#[test]
fn doctor_warns_of_a_queue_that_can_be_evicted() {
    let cluster = Cluster::start_one_from_init();
    let warns = |requests| {
        assert!(!cluster.connect(1).ask_all(&several(requests)).iter().any(|reply| reply.is_error()));
        let report = cluster.run_tool(1, &["doctor", "--production", "--addr", &cluster.address(1)]);
        String::from_utf8_lossy(&report.stdout).contains("allkeys-lru can evict queue:*, which looks like Sidekiq")
    };
    assert!(!warns("LPUSH queue:default job; CONFIG SET maxmemory-databases 1=allkeys-lru"));
    assert!(warns("CONFIG SET maxmemory-policy allkeys-lru"));
}
