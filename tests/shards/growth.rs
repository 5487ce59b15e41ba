//! An unsharded cluster grows into shards in place, and shrinks back.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::{KEYS, Sharded, shown};
use crate::cluster::resp::Connection;
use crate::cluster::{eventually, paced};

impl Sharded {
    /// Starts the first shard as an unsharded cluster.
    pub(super) fn start_unsharded(sizes: &[usize]) -> Sharded {
        let mut cluster = Sharded::prepare(sizes);
        (0..sizes[0]).for_each(|node| cluster.run_with(0, node, &[]));
        (0..sizes[0]).for_each(|node| cluster.expect_soon(0, node, "DEL none", ":0"));
        cluster
    }

    /// Restarts a node of the first shard. Then all must take what an unsharded cluster takes.
    fn restart_undivided(&mut self, node: usize, options: &[String]) {
        self.stop(0, node);
        self.run_with(0, node, options);
        for node in 0..self.nodes[0].len() {
            self.expect_soon(0, node, "MSET a:1 1 b:1 2", "+OK");
            self.expect_soon(0, node, "EVAL return(redis.call('get','a:1')..redis.call('get','b:1')) 0", "12");
            self.expect_soon(0, node, "HELLO 2", "standalone");
            assert_eq!(self.ask(0, node, "SELECT 3"), "+OK");
        }
    }

    /// Runs `work` while a plain client writes keys of two slots. None of these may be lost.
    fn with_plain_client(&mut self, name: &str, work: impl FnOnce(&mut Sharded)) {
        struct Ending<'a>(&'a AtomicBool);
        impl Drop for Ending<'_> {
            fn drop(&mut self) {
                self.0.store(true, Relaxed);
            }
        }
        let addresses: Vec<String> = (0..self.nodes[0].len()).map(|node| self.address(0, node)).collect();
        let ends = AtomicBool::new(false);
        let write = |number: &usize| {
            let client =
                redis::Client::open(format!("redis://{}", addresses[number % addresses.len()])).expect("valid");
            let mut request = redis::cmd("MSET");
            request.arg(format!("{{a}}{name}{number}")).arg(1).arg(format!("{{b}}{name}{number}")).arg(1);
            paced(|| client.get_connection().and_then(|mut connection| request.exec(&mut connection)).is_ok())
        };
        let confirmed: Vec<usize> = std::thread::scope(|scope| {
            let writer = scope.spawn(|| (0..).take_while(|_| !ends.load(Relaxed)).filter(write).collect());
            let ending = Ending(&ends);
            work(self);
            drop(ending);
            writer.join().expect("it has ended")
        });
        assert!(!confirmed.is_empty());
        for numbers in confirmed.chunks(100) {
            let keys: String =
                numbers.iter().map(|number| format!(" {{a}}{name}{number} {{b}}{name}{number}")).collect();
            self.expect_soon(0, 0, &format!("EXISTS{keys}"), &format!(":{}", 2 * numbers.len()));
        }
    }

    pub(super) fn expect_refusal(&self, words: &str, parts: &[&str]) {
        let output = self.try_command(words).expect_err("it is refused");
        parts.iter().for_each(|part| assert!(output.contains(part), "{part}: {output}"));
    }
}

#[test]
fn an_unsharded_cluster_grows_into_shards_and_shrinks_back_under_load() {
    let mut cluster = Sharded::start_unsharded(&[3, 1]);
    cluster.expect_soon(0, 0, "ACL SETUSER ada on nopass", "+OK");
    let alone = cluster.shard_options(0, 1);
    cluster.with_plain_client("growing", |cluster| {
        assert!(cluster.command("shard enable").contains("--shard 1"));
        cluster.restart_undivided(0, &alone);
        assert!(cluster.command("shard status").contains("runs without --shard"));
        assert!(cluster.ask(0, 0, "KV.SHARD DIVIDE").contains("runs without --shard"));
        (1..3).for_each(|node| cluster.restart_undivided(node, &alone));
    });
    let mut selected = cluster.connect(0, 1);
    assert_eq!(["SELECT 3", "SET other 1"].map(|request| shown(&mut selected, request)), ["+OK"; 2]);
    cluster.run(1, 0);
    cluster.add(1);
    assert_eq!(cluster.ask(1, 0, "AUTH ada any"), "+OK");

    let obstacles = ["database 3 has 1 keys", "MSET from 127.0.0.1", "a script uses", "no sign of a cluster client"];
    cluster.expect_refusal("shard rebalance", &[&obstacles[..], &["nothing was moved"]].concat());
    cluster.expect_refusal("shard rebalance --yes", &["move or delete them first"]);
    assert!(cluster.ask(0, 0, "KV.SHARD MOVE 1 2").contains("must be confirmed"));
    assert_eq!(shown(&mut selected, "DEL other"), ":1");
    assert_eq!(cluster.ask(0, 0, "FT.CREATE index PREFIX 1 doc: SCHEMA t TEXT"), "+OK");
    assert_eq!(KEYS.map(|tag| cluster.ask(0, 0, &format!("HSET doc:{{{tag}}} t x"))), [":1"; 3]);

    cluster.wait_until_complete();
    let writer = cluster.start_writer();
    writer.expect_more();
    let address = cluster.address(0, 2);
    let worker =
        std::thread::spawn(move || shown(&mut Connection::open(&address).expect("it runs"), "BLPOP a:q b:q 0"));
    cluster.expect_soon(0, 2, "INFO clients", "blocked_clients:1");
    cluster.command("shard rebalance --yes");
    assert!(worker.join().expect("it has ended").starts_with("-CROSSSLOT"));
    assert!(cluster.ask(0, 0, "MSET a:1 1 b:1 2").starts_with("-CROSSSLOT"));
    assert_eq!(cluster.connect(1, 0).ask("FT.SEARCH index x").items()[0].integer(), Some(3));
    assert!(shown(&mut selected, "SET b 1").contains("only database 0"));
    cluster.expect_soon(0, 0, "HELLO 2", "cluster");
    cluster.expect_soon(0, 0, &format!("SCARD {}", KEYS[2]), "-MOVED");
    writer.expect_more();

    cluster.expect_refusal("shard disable", &["shard 2 is still in the cluster"]);
    cluster.command("shard remove 2");
    cluster.kill(1, 0);
    cluster.command("shard disable");
    writer.expect_more();
    writer.finish();
    cluster.with_plain_client("shrinking", |cluster| (0..3).for_each(|node| cluster.restart_undivided(node, &[])));
    assert!(cluster.ask(0, 0, "CLUSTER INFO").contains("disabled"));
    cluster.command("verify");
}

#[test]
fn enable_names_the_clients_that_detect_the_mode() {
    let mut cluster = Sharded::start_unsharded(&[3]);
    cluster.expect_soon(0, 0, "HMSET setting of another", "+OK");
    assert!(!cluster.command("shard enable").contains("warning"));

    let mut clients = [0, 1, 2].map(|node| cluster.connect(0, node));
    clients[0].ask("SELECT 2");
    clients[0].ask(r#"SET setting {"Name":"photos","UUID":"7","Storage":"file","BlockSize":4096}"#);
    clients[1].ask("CLIENT SETINFO LIB-NAME rueidis");
    clients[2].ask("CLIENT SETNAME shop(SE.Redis-v2.6.0)");
    let output = cluster.command("shard enable");
    for part in ["rueidis is connected from 127.0.0.1.", "StackExchange.Redis", r#"2 has the JuiceFS volume "photos""#]
    {
        assert!(output.contains(part), "{part}: {output}");
    }
    // The warnings come in time.
    assert!(cluster.ask(0, 0, "CLUSTER INFO").contains("disabled"));

    assert_eq!(cluster.ask(0, 0, "ACL SETUSER default -mget"), "+OK");
    cluster.stop(0, 2);
    clients[0].ask("CLIENT SETINFO lib-name SE.Redis-suffix");
    let output = eventually("a leader", || cluster.try_command("shard enable"));
    for part in ["cannot check the clients of node 3", "cannot check for JuiceFS", "StackExchange.Redis"] {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
#[ignore = "restarts the nodes of a sharded cluster"]
fn a_client_that_was_told_standalone_is_woken_by_the_first_move() {
    let mut cluster = Sharded::start_unsharded(&[1, 1]);
    cluster.command("shard enable");
    cluster.restart_undivided(0, &cluster.shard_options(0, 1));
    let mut subscriber = cluster.connect(0, 0);
    subscriber.ask("SUBSCRIBE __Booksleeve_MasterChanged");
    cluster.run(1, 0);
    cluster.add(1);

    // A new leader is announced five times. Only the move can cause a further message.
    let newcomer = Some(cluster.address(1, 0));
    let mut await_message = || while subscriber.receive().items()[2].text() != newcomer {};
    (0..5).for_each(|_| await_message());
    assert!(cluster.ask(0, 0, "INFO server").contains("redis_mode:standalone"));

    cluster.command("shard move 16383 --to 2 --yes");
    await_message();
    assert!(cluster.ask(0, 0, "INFO server").contains("redis_mode:cluster"));
    while !cluster.ask(0, 0, "CLUSTER NODES").contains("connected 16383") {
        await_message();
    }
}

#[test]
fn nodes_that_have_missed_disable_catch_up_with_and_without_the_option() {
    let mut cluster = Sharded::start(&[5]);
    let markers = [0, 1, 2, 3, 4].map(|node| cluster.dir.path().join(format!("0-{node}/sharded")));
    let await_unmarked = |node: usize| eventually("no marker", || markers[node].metadata().err().ok_or("it exists"));
    for node in [3, 4] {
        eventually("the marker", || markers[node].metadata());
        cluster.stop(0, node);
    }

    cluster.expect_soon(0, 0, "KV.SHARD DISABLE", "+OK");
    (0..3).for_each(|node| drop(await_unmarked(node)));
    (0..3).for_each(|node| cluster.run_with(0, node, &[]));
    cluster.expect_soon(0, 0, "MSET a 1 b 2", "+OK");

    cluster.run(0, 3);
    cluster.run_with(0, 4, &[]);
    for node in [3, 4] {
        cluster.expect_soon(0, node, "EXISTS a b", ":2");
        await_unmarked(node);
    }
    cluster.expect_in_log(0, 4, "sharding was disabled while this node was away");
}

#[test]
#[ignore = "restarts the nodes of a sharded cluster"]
fn a_node_that_has_lost_the_option_exits_and_starts_with_it() {
    let mut cluster = Sharded::start(&[3]);
    eventually("the marker", || cluster.dir.path().join("0-2/sharded").metadata());
    cluster.run_with(0, 2, &[]);
    cluster.expect_in_log(0, 2, "start the node with --shard");
    cluster.run(0, 2);
    cluster.expect_soon(0, 2, "SET a 1", "+OK");
}

#[test]
fn a_node_that_gets_the_option_too_early_stops_and_the_others_go_on() {
    let mut cluster = Sharded::start_unsharded(&[3]);
    cluster.run(0, 0);
    cluster.expect_in_log(0, 0, "run kv-node shard enable");
    cluster.expect_soon(0, 1, "MSET a 1 b 2", "+OK");
}

#[test]
fn a_node_that_has_lost_the_option_and_its_mark_serves_no_keys_of_a_divided_shard() {
    let mut cluster = Sharded::start(&[1, 1]);
    cluster.stop(0, 0);
    std::fs::remove_file(cluster.dir.path().join("0-0/sharded")).expect("it is marked");
    cluster.run_with(0, 0, &[]);
    cluster.expect_in_log(0, 0, "this node belongs to a shard: start it with --shard");
}

#[test]
fn the_backup_of_an_undivided_shard_runs_unsharded_and_can_grow() {
    let mut cluster = Sharded::start_unsharded(&[1]);
    cluster.command("shard enable");
    assert_eq!(cluster.ask(0, 0, "MSET a 1 b 2"), "+OK");
    let [file, dir] = ["backup", "0-0"].map(|name| cluster.dir.path().join(name).display().to_string());
    cluster.command(&format!("backup --to {file}"));
    cluster.kill(0, 0);
    std::fs::remove_dir_all(&dir).expect("it is removed");
    assert!(crate::cluster::run_kv_node(&["restore", &file, "--dir", &dir]).status.success());
    cluster.run_with(0, 0, &[]);
    cluster.expect_soon(0, 0, "EXISTS a b", ":2");
    eventually("its new roster", || cluster.try_command("shard enable"));
    cluster.restart_undivided(0, &cluster.shard_options(0, 1));
    cluster.command("shard status --check");
}

#[test]
fn a_shard_that_is_restored_with_another_database_moves_nothing_until_that_is_discarded() {
    let mut cluster = Sharded::start_unsharded(&[1, 1]);
    cluster.command("shard enable");
    cluster.restart_undivided(0, &cluster.shard_options(0, 2));
    let mut selected = cluster.connect(0, 0);
    assert_eq!(["SELECT 3", "SET other 1"].map(|request| shown(&mut selected, request)), ["+OK"; 2]);
    let [file, dir] = ["backup", "0-0"].map(|name| cluster.dir.path().join(name).display().to_string());
    cluster.command(&format!("backup --to {file}"));
    assert_eq!(shown(&mut selected, "FLUSHDB"), "+OK");
    cluster.run(1, 0);
    cluster.add(1);
    cluster.command("shard move 1 --to 2 --yes");

    cluster.kill(0, 0);
    std::fs::remove_dir_all(&dir).expect("it is removed");
    assert!(crate::cluster::run_kv_node(&["restore", &file, "--dir", &dir]).status.success());
    cluster.run(0, 0);
    cluster.expect_soon(0, 0, "GET b:1", "2");
    cluster.expect_soon(0, 0, "MSET a:1 1 b:1 2", "-CROSSSLOT");
    cluster.expect_refusal("shard move 2 --to 2", &["database 3 has keys", "shard discard 1"]);
    cluster.command("shard discard 1");
    cluster.command("shard move 2 --to 2");
}
