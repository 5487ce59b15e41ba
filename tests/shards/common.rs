//! Users, functions and settings are the same on all shards.

use super::{Sharded, shown};
use crate::cluster::eventually;
use crate::cluster::resp::Reply;

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('price', function() return 7 end)";

#[test]
fn a_change_on_any_node_is_on_all_shards_when_it_is_confirmed() {
    let cluster = Sharded::start(&[3, 1]);
    let follower = (cluster.leader(0) + 1) % 3;
    assert_eq!(cluster.ask(0, follower, "ACL SETUSER ada on >secret ~* +get"), "+OK");
    assert_eq!(cluster.ask(1, 0, "ACL SETUSER bob on >other ~* +set"), "+OK");
    assert_eq!(cluster.ask(1, 0, "CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru"), "+OK");
    let mut ada = cluster.connect(1, 0);
    assert_eq!([shown(&mut ada, "AUTH ada secret"), cluster.ask(0, follower, "AUTH bob other")], ["+OK", "+OK"]);
    assert!(shown(&mut ada, "SET a 1").starts_with("-NOPERM"));
    cluster.expect_soon(0, follower, "CONFIG GET maxmemory*", "allkeys-lru");
    cluster.expect_soon(0, follower, "CONFIG GET maxmemory", r#"$"104857600""#);
    assert_eq!(cluster.ask(0, follower, "ACL DELUSER ada"), ":1");
    assert!(cluster.ask(1, 0, "AUTH ada secret").starts_with("-WRONGPASS"));

    // A cluster client sends these to every shard.
    for shard in [0, 1] {
        assert_eq!(cluster.connect(shard, 0).call(&["FUNCTION", "LOAD", LIBRARY]).text().as_deref(), Some("shop"));
        assert_eq!(cluster.ask(1, 0, "FCALL price 1 a"), ":7");
    }
    let other = cluster.connect(1, 0).call(&["FUNCTION", "LOAD", &LIBRARY.replace('7', "8")]);
    assert_eq!(other, Reply::Line("-ERR Library 'shop' already exists".to_owned()));
    for shard in [1, 0] {
        assert_eq!(cluster.ask(shard, 0, "FUNCTION DELETE shop"), "+OK");
        assert_eq!(cluster.ask(0, 0, "FCALL price 1 b"), "-ERR Function not found");
    }
}

#[test]
fn a_shard_that_was_down_or_is_new_gets_the_changes() {
    let mut cluster = Sharded::prepare(&[1, 1, 1]);
    (0..2).for_each(|shard| cluster.run_with(shard, 0, &cluster.shard_options(shard, 2)));
    cluster.expect_soon(1, 0, "SET a 1", "+OK");
    cluster.expect_soon(0, 0, "SET b 1", "+OK");
    assert_eq!(cluster.ask(1, 0, "ACL SETUSER old on nopass"), "+OK");
    cluster.kill(1, 0);
    assert!(cluster.ask(0, 0, "ACL SETUSER new on nopass").contains("has not reached shard 2 yet"));
    cluster.ask(0, 0, "ACL DELUSER old");
    cluster.connect(0, 0).call(&["FUNCTION", "LOAD", LIBRARY]);
    for shard in [1, 2] {
        let options = [cluster.shard_options(shard, 3), vec!["--max-memory=77777777".to_owned()]].concat();
        cluster.run_with(shard, 0, &options);
        if shard == 2 {
            cluster.add(shard);
        } else {
            // It has caught up when it first says that it is ready.
            eventually("its start", || cluster.try_command_at(shard, "health"));
            assert!(cluster.ask(shard, 0, "AUTH old any").starts_with("-WRONGPASS"));
        }
        cluster.expect_soon(shard, 0, "FCALL price 0", ":7");
        cluster.expect_soon(shard, 0, "AUTH new any", "+OK");
        assert!(cluster.ask(shard, 0, "AUTH old any").starts_with("-WRONGPASS"));
        // This sends all that the shard has to the first one.
        cluster.ask(shard, 0, "ACL SETUSER last");
        assert!(!cluster.ask(0, 0, "CONFIG GET maxmemory").contains("77777777"));
    }
}

#[test]
fn a_change_in_a_transaction_is_on_all_shards_when_it_is_confirmed() {
    let mut cluster = Sharded::start(&[3, 1]);
    let mut follower = cluster.connect(0, (cluster.leader(0) + 1) % 3);
    let mut load_in_transaction = |price: &str| {
        follower.ask("MULTI");
        follower.ask("HSET b field value");
        follower.call(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace('7', price)]);
        follower.ask("HGETALL b");
        format!("{:?}", follower.ask("EXEC").items().iter().map(Reply::is_error).collect::<Vec<_>>())
    };
    assert_eq!(load_in_transaction("1"), "[false, false, false]");
    assert_eq!(cluster.ask(1, 0, "FCALL price 1 a"), ":1");
    assert!(!cluster.connect(1, 0).call(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]).is_error());
    assert_eq!([cluster.ask(0, 0, "FCALL price 1 b"), cluster.ask(1, 0, "FCALL price 1 a")], [":7", ":7"]);

    cluster.kill(1, 0);
    assert_eq!(load_in_transaction("2"), "[false, true, false]");
    assert_eq!(cluster.ask(0, 0, "FCALL price 1 b"), ":2");
}
