//! An unsharded cluster of an earlier release gets shards by an import.

use crate::cluster::shards::run_shards;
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
/// Further requests for a release that has JSON documents and search.
const DOCUMENT_WRITES: &str = "JSON.SET #json $ {\"n\":1,\"a\":[]}; JSON.NUMINCRBY #json $.n 2; \
    JSON.ARRAPPEND #json $.a 0.1; FT.CREATE #index ON JSON PREFIX 1 #json SCHEMA $.n AS n NUMERIC";
const DOCUMENT_READS: [&str; 2] = ["JSON.GET #json $", "FT.SEARCH #index @n>2 DIALECT 2"];

#[test]
fn a_cluster_of_70b3a89b_is_imported_into_shards_while_clients_write() {
    import_into_shards(Release::Of70b3a89b);
}

#[test]
fn a_cluster_of_6d95db43_is_imported_into_shards_while_clients_write() {
    import_into_shards(Release::Of6d95db43);
}

#[test]
fn a_cluster_of_afaa303f_is_imported_into_shards_while_clients_write() {
    import_into_shards(Release::OfAfaa303f);
}

#[test]
fn a_cluster_of_19b04c3e_is_imported_into_shards_while_clients_write() {
    import_into_shards(Release::Of19b04c3e);
}

#[test]
#[ignore = "an import is no part of an upgrade"]
fn a_cluster_of_81646353_is_imported_into_shards_while_clients_write() {
    import_into_shards(Release::Of81646353);
}

fn import_into_shards(release: Release) {
    let (writes, reads) = if release.has_store_level(6) {
        (format!("{WRITES}; {DOCUMENT_WRITES}"), [&READS[..], &DOCUMENT_READS].concat())
    } else {
        (WRITES.to_owned(), READS.to_vec())
    };
    let old = Nodes::start_all(release);
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    run_shards(&mut shards);
    let (address, url) = (shards[0].address(1), format!("redis://{}", old.addresses()[old.leader() - 1]));
    let import = |arguments: &[&str]| {
        let output = run_kv_node(&[&["import", "--addr", &address], arguments].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    };
    let mut source = old.client(old.leader(), 0);
    old.set_user(1).expect("that release has users");
    import(&["--from", &url, "--users"]);

    // Some keys of each kind come with the snapshot, and some with the stream of commands.
    let mut writer = Writer::start(old.addresses(), release);
    writer.expect_more();
    ask(&mut source, &writes.replace('#', TAGS[0]));
    let mut importer = Importer::start(&address, &["--from", &url]);
    importer.await_text("following");
    TAGS.iter().for_each(|tag| drop(ask(&mut source, &writes.replace('#', tag))));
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
        for read in reads.iter().map(|read| read.replace('#', tag)) {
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
