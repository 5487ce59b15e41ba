//! An unsharded cluster of the previous release gets shards by an import.

use crate::cluster::shards::run_shards;
use crate::cluster::{Cluster, eventually, run_kv_node};
use crate::importer::Importer;
use crate::nodes::{Nodes, ask};
use crate::writer::Writer;

/// Keys with the hash tag `b` belong to the first of two shards, and those with `a` to the second.
const TAGS: [&str; 2] = ["{b}", "{a}"];
/// `#` is a hash tag.
const WRITES: &str = "RPUSH #list x y; SADD #set x; ZADD #zset 1.5 x; HSET #hash f x; HEXPIRE #hash 9000 FIELDS 1 f; \
    XADD #stream * f x; XGROUP CREATE #stream g 0; XREADGROUP GROUP g c STREAMS #stream >; \
    JSON.SET #json $ {\"n\":1,\"a\":[]}; JSON.NUMINCRBY #json $.n 2; JSON.ARRAPPEND #json $.a 0.1; \
    FT.CREATE #index ON JSON PREFIX 1 #json SCHEMA $.n AS n NUMERIC";
const READS: [&str; 7] = [
    "LRANGE #list 0 -1",
    "SMEMBERS #set",
    "ZRANGE #zset 0 -1 WITHSCORES",
    "HGETALL #hash",
    "XPENDING #stream g",
    "JSON.GET #json $",
    "FT.SEARCH #index @n>2 DIALECT 2",
];

#[test]
#[ignore = "an import is no part of an upgrade"]
fn a_cluster_is_imported_into_shards_while_clients_write() {
    let old = Nodes::start_all();
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    run_shards(&mut shards);
    let (address, url) = (shards[0].address(1), format!("redis://{}", old.addresses()[old.leader() - 1]));
    let import = |arguments: &[&str]| {
        let output = run_kv_node(&[&["import", "--addr", &address], arguments].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    };
    let mut source = old.client(old.leader());
    assert_eq!(ask(&mut source, "ACL SETUSER ada on >secret +ping"), "ok");
    import(&["--from", &url, "--users"]);

    // Some keys of each kind come with the snapshot, and some with the stream of commands.
    let mut writer = Writer::start(old.addresses());
    writer.expect_more();
    ask(&mut source, &WRITES.replace('#', TAGS[0]));
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");
    TAGS.iter().for_each(|tag| drop(ask(&mut source, &WRITES.replace('#', tag))));
    writer.expect_more();
    let written = writer.stop();
    eventually("the import catches up", || {
        let output = run_kv_node(&["import", "--addr", &address, "--from", &url, "--compare"]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    drop(importer);
    import(&["--finish"]);

    let mut clients = shards.each_ref().map(|shard| shard.client(1));
    for (client, tag) in clients.iter_mut().zip(TAGS) {
        for read in READS.iter().map(|read| read.replace('#', tag)) {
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
