//! No earlier release has shards, so its cluster gets them by an import.

use crate::cluster::{Cluster, Release, eventually, run_kv_node};
use crate::importer::Importer;
use crate::nodes::{Nodes, ask};
use crate::writer::Writer;

/// Keys with the hash tag `b` belong to the first of two shards, and those with `a` to the second.
const TAGS: [&str; 2] = ["{b}", "{a}"];
/// `#` is a hash tag.
const WRITES: &str = "RPUSH #list x y; SADD #set x; ZADD #zset 1.5 x; HSET #hash f x; HEXPIRE #hash 9000 FIELDS 1 f; \
    XADD #stream * f x; XGROUP CREATE #stream g 0; XREADGROUP GROUP g c STREAMS #stream >";
const READS: [&str; 5] =
    ["LRANGE #list 0 -1", "SMEMBERS #set", "ZRANGE #zset 0 -1 WITHSCORES", "HGETALL #hash", "XPENDING #stream g"];

#[test]
fn a_cluster_of_70b3a89b_is_imported_into_shards_while_clients_write() {
    let (old, shards) = (Nodes::start_all_patient(Release::Of70b3a89b), start_shards());
    let (address, url) = (shards[0].address(1), format!("redis://{}", old.addresses()[old.leader() - 1]));
    let import = |arguments: &[&str]| {
        let output = run_kv_node(&[&["import", "--addr", &address], arguments].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    };
    let mut source = old.client(old.leader(), 0);
    old.set_user(1).expect("that release has users");
    import(&["--from", &url, "--users"]);

    // Some keys of each kind come with the snapshot, and some with the stream of commands.
    let mut writer = Writer::start(old.addresses(), Release::Of70b3a89b);
    writer.expect_more();
    ask(&mut source, &WRITES.replace('#', TAGS[0]));
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");
    TAGS.iter().for_each(|tag| drop(ask(&mut source, &WRITES.replace('#', tag))));
    writer.expect_more();
    let written = writer.stop();
    import(&["--from", &url, "--compare"]);
    drop(importer);
    import(&["--finish"]);

    let mut clients = shards.each_ref().map(|shard| shard.client(1));
    for (client, tag) in clients.iter_mut().zip(TAGS) {
        for read in READS.map(|read| read.replace('#', tag)) {
            let expected = ask(&mut source, &read);
            assert!(expected.starts_with('[') && expected != "[]", "{read}: {expected}");
            assert_eq!(ask(client, &read), expected, "{read}");
        }
        assert!(ask(client, "ACL USERS").contains("ada"));
    }
    for (key, number) in written {
        let replies = clients.each_mut().map(|client| ask(client, &format!("GET {key}")));
        assert_eq!(replies.iter().filter(|reply| **reply == number.to_string()).count(), 1, "{key}: {replies:?}");
    }
}

/// Two shards of one node each.
fn start_shards() -> [Cluster; 2] {
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    let [first, second] = shards.each_ref().map(|shard| {
        let mut arguments = shard.arguments(1).iter().skip_while(|argument| *argument != "--peer-listen");
        arguments.nth(1).expect("it has a peer address").clone()
    });
    for (number, shard) in (1..).zip(&mut shards) {
        shard.run_with(1, &[&format!("--shard={number}"), &format!("--shard-peers=1={first},2={second}")]);
    }
    for shard in &shards {
        eventually("all slots", || match ask(&mut shard.client(1), "CLUSTER INFO") {
            info if info.contains("cluster_slots_ok:16384") => Ok(()),
            info => Err(info),
        });
    }
    shards
}
