//! Whichever node a client reaches, the cluster is one server: for transactions, cursors, scripts
//! and watches.

mod administration;
mod collections;
mod database_limits;
mod eviction;
mod json;
mod messages;
mod queues;
mod search;
mod slow_log;
mod watches;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use crate::cluster::resp::{Connection, Reply, several, words};
use crate::cluster::{Cluster, Setup, eventually};
use crate::data::archive::{archived, restore, state};

fn start(more: &[&str]) -> Cluster {
    let arguments = more.iter().map(|word| (*word).to_owned()).collect();
    Cluster::start_with(Setup { arguments, ..Setup::default() })
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    drop(cluster.client(id));
    Connection::open(&cluster.address(id)).expect("the node listens")
}

/// Sends requests that are separated by semicolons. Returns the last reply as text.
pub(crate) fn last(connection: &mut Connection, requests: &str) -> String {
    format!("{:?}", connection.ask_all(&several(requests)).last().expect("a reply"))
}

#[test]
fn locks_collections_scripts_and_cursors_hold_on_every_node() {
    let mut cluster = start(&[]);
    holders_of_a_lock_never_overlap(&cluster);
    only_changes_of_its_keys_abort_a_transaction(&cluster);
    collections::writes_happen_once_through_a_failover(&mut cluster);
    large_results_are_the_same_everywhere(&cluster);
    loaded_scripts_are_known_everywhere(&mut cluster);
    scans_end_beside_rising_names(&cluster);
    a_scan_goes_from_node_to_node(&mut cluster);
}

/// The lock is an absent key. `turns` would lose an increment if a client took the lock although
/// another had taken and released it since the `WATCH`.
fn holders_of_a_lock_never_overlap(cluster: &Cluster) {
    let is_held = AtomicBool::new(false);
    let take_turns = |mut client: Connection| {
        for _ in 0..10 {
            eventually("the lock", || {
                let seen = client.ask_all(&several("UNWATCH; WATCH lock; EXISTS lock; INCRBY turns 0"));
                let (Some(0), Some(turns)) = (seen[2].integer(), seen[3].integer()) else {
                    return Err(format!("{seen:?}"));
                };
                let taken = last(&mut client, &format!("MULTI; SET lock 1; SET turns {}; EXEC", turns + 1));
                if taken == "*[+OK, +OK]" { Ok(()) } else { Err(taken) }
            });
            assert!(!is_held.swap(true, SeqCst), "two clients have the lock");
            assert_eq!(last(&mut client, "EXISTS lock"), ":1");
            is_held.store(false, SeqCst);
            assert_eq!(last(&mut client, "DEL lock"), ":1");
        }
    };
    std::thread::scope(|scope| {
        for client in [1, 2, 3, 1, 2, 3].map(|id| connect(cluster, id)) {
            scope.spawn(|| take_turns(client));
        }
    });
    assert_eq!(last(&mut connect(cluster, 1), "INCRBY turns 0"), ":60");
}

fn only_changes_of_its_keys_abort_a_transaction(cluster: &Cluster) {
    let (mut client, mut other) = (connect(cluster, 1), connect(cluster, 2));
    for (watched, meanwhile, aborts) in [
        ("present", "SWAPDB 0 1; SWAPDB 0 1", true),
        ("absent", "MULTI; SET absent 1; FLUSHDB; EXEC", true),
        ("absent", "FLUSHALL", false),
        ("absent", "EVAL return(redis.call('del','absent','present')) 0", false),
        ("present present", "SELECT 1; SET present 2; FLUSHDB; SELECT 0", false),
    ] {
        assert_eq!(last(&mut client, &format!("SET present 1; WATCH {watched}")), "+OK");
        assert!(!last(&mut other, meanwhile).starts_with('-'), "{meanwhile}");
        // The read waits until this node has applied those changes.
        assert!(client.ask("EXISTS present").integer().is_some());
        let reply = last(&mut client, "MULTI; SET result 1; EXEC");
        assert_eq!(reply != "*[+OK]", aborts, "{meanwhile}: {reply}");
    }
}

/// These are large enough to be built before they are applied, and may then be outdated.
fn large_results_are_the_same_everywhere(cluster: &Cluster) {
    let mut client = connect(cluster, cluster.leader() % 3 + 1);
    for (key, first) in [("left", 0), ("right", 5000)] {
        let members: Vec<_> = (first..first + 6000).map(|member| member.to_string()).collect();
        assert_eq!(last(&mut client, &format!("SADD {key} {}", members.join(" "))), ":6000");
    }
    let union = "SUNIONSTORE both left right";
    assert_eq!(last(&mut client, &format!("{union}; SADD left new; {union}; SCARD both")), ":11001");
    assert_eq!(last(&mut client, "MULTI; SREM left 0; ZUNIONSTORE both 2 left right; EXEC"), "*[:1, :11000]");
    cluster.settle();
    cluster.expect_match();
    assert_eq!(last(&mut client, "DEL left right both"), ":3");
}

fn loaded_scripts_are_known_everywhere(cluster: &mut Cluster) {
    let leader = cluster.leader();
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let sha = connect(cluster, leader).ask("SCRIPT LOAD return(redis.call('del','spare'))").text().expect("a SHA-1");
    let run = format!("EVALSHA {sha} 0");
    let expect_known = |cluster: &Cluster, id: usize| {
        let mut client = connect(cluster, id);
        assert_eq!(last(&mut client, &format!("SCRIPT EXISTS {sha}")), "*[:1]", "node {id}");
        assert_eq!(last(&mut client, &run), ":0", "node {id}");
        assert_eq!(last(&mut client, &format!("MULTI; {run}; EXEC")), "*[:0]", "node {id}");
    };
    expect_known(cluster, others[0]);
    let seven = "bc70ae583496ef68242126e5f723b4224435af02";
    let requests = format!("MULTI; SCRIPT LOAD return(7); SCRIPT EXISTS {seven}; EVALSHA {seven} 0; EXEC");
    let replies = last(&mut connect(cluster, others[1]), &requests);
    assert!(replies.ends_with("*[:1], :7]"), "{replies}");
    cluster.kill(leader);
    others.into_iter().for_each(|id| expect_known(cluster, id));
    cluster.run(leader);

    let mut client = connect(cluster, others[0]);
    assert_eq!(last(&mut client, "FLUSHALL; SET spare 1; CONFIG SET maxmemory 1"), "+OK");
    assert!(last(&mut client, "SET more 1").starts_with("-OOM"));
    assert_eq!(last(&mut connect(cluster, leader), &run), ":1");
    let late = client.ask("SCRIPT LOAD return(2)").text().expect("a SHA-1 at the memory limit");
    assert_eq!(last(&mut client, &format!("EVALSHA {late} 0")), ":2");

    assert_eq!(last(&mut client, "SCRIPT FLUSH"), "+OK");
    for id in 1..=3 {
        assert!(last(&mut connect(cluster, id), &run).starts_with("-NOSCRIPT"), "node {id}");
        assert_eq!(last(&mut connect(cluster, id), &format!("SCRIPT EXISTS {sha} {late}")), "*[:0, :0]");
    }
    assert_eq!(last(&mut client, "CONFIG SET maxmemory 0"), "+OK");
}

/// Keys before and after the cursor are removed between the steps. In the second scan, the node
/// that has made the cursor is killed.
fn a_scan_goes_from_node_to_node(cluster: &mut Cluster) {
    let lasting: BTreeSet<String> = (0..200).map(|number| format!("{number:03}:lasting")).collect();
    for kill_at in [None, Some(7)] {
        let mut clients: Vec<(usize, Connection)> = (1..=3).map(|id| (id, connect(cluster, id))).collect();
        let pairs: String = (0..200).map(|number| format!(" {number:03}:lasting 1 {number:03}:passing 1")).collect();
        assert_eq!(last(&mut clients[0].1, &format!("MSET{pairs}")), "+OK");
        let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
        for step in 0.. {
            assert!(step < 200, "the scan does not end");
            let place = step % clients.len();
            let (id, client) = &mut clients[place];
            let removed = format!("DEL {:03}:passing {:03}:passing", step * 3, step * 7 % 200);
            assert!(client.ask(&removed).integer().is_some());
            let reply = client.ask(&format!("SCAN {cursor} COUNT 10"));
            let [next, keys] = reply.items() else { panic!("{reply:?}") };
            found.extend(keys.items().iter().filter_map(Reply::text));
            cursor = next.text().expect("a cursor");
            if cursor == "0" {
                break;
            }
            if kill_at == Some(step) {
                cluster.kill(*id);
                clients.remove(place);
            }
        }
        assert_eq!(lasting.difference(&found).collect::<Vec<_>>(), Vec::<&String>::new());
    }
}

/// Each call goes to another node, and more keys arrive ahead of the scan than it returns.
fn scans_end_beside_rising_names(cluster: &Cluster) {
    let mut clients: Vec<Connection> = (1..=3).map(|id| connect(cluster, id)).collect();
    for client in &mut clients {
        assert_eq!(last(client, "SELECT 5"), "+OK");
    }
    let names = |first: usize, count: usize, value: &str| -> String {
        (first..first + count).map(|number| format!(" job:{number:06}{value}")).collect()
    };
    // Only a collection of more than 512 elements takes several calls.
    for (add, remove, scan, size, page) in [("MSET", "DEL", "SCAN", 100, 10), ("HSET h", "HDEL h", "HSCAN h", 600, 50)]
    {
        clients[0].ask(&format!("{add}{}", names(0, size, " 1")));
        let mut cursor = "0".to_owned();
        for step in 0.. {
            assert!(step < 40, "{scan} does not end");
            let client = &mut clients[step % 3];
            cursor = client.ask(&format!("{scan} {cursor} COUNT {page}")).items()[0].text().expect("a cursor");
            if cursor == "0" {
                break;
            }
            let (oldest, count) = (step * (page + 1), page + 1);
            client.ask(&format!("{add}{}", names(oldest + size, count, " 1")));
            client.ask(&format!("{remove}{}", names(oldest, count, "")));
        }
        assert_eq!(last(&mut clients[0], "FLUSHDB"), "+OK");
    }
}

#[test]
fn a_script_that_is_loaded_as_soon_as_a_cluster_is_ready_outlasts_a_restart() {
    let mut node = Cluster::start_one();
    let sha = connect(&node, 1).ask("SCRIPT LOAD return(1)").text().expect("a SHA-1");
    node.kill(1);
    node.run(1);
    node.await_writes(1);
    assert_eq!(last(&mut connect(&node, 1), &format!("EVALSHA {sha} 0")), ":1");
}

#[test]
fn a_transaction_may_have_many_commands_and_read_large_values() {
    let mut node = Cluster::prepare_one();
    node.run(1);
    node.leader();
    let mut client = node.client(1);
    let mut many = redis::pipe();
    (0..70_000).for_each(|number| _ = many.set(number, 1));
    assert_eq!(many.atomic().query::<Vec<String>>(&mut client).expect("confirmed").len(), 70_000);

    let mut client = connect(&node, 1);
    assert_eq!(last(&mut client, "DBSIZE"), ":70000");
    assert_eq!(last(&mut client, "SETBIT a 96000000 1; SETBIT b 96000000 1; SETBIT c 96000000 1"), ":0");
    let reads: String = ["a", "b", "c"].iter().cycle().take(40).map(|key| format!("GETBIT {key} 96000000; ")).collect();
    let replies = last(&mut client, &format!("MULTI; INCR count; {reads}EXISTS a b c; EXEC"));
    assert_eq!(replies, format!("*[{}:3]", ":1, ".repeat(41)));
}

#[test]
fn a_script_and_a_bit_in_database_1_outlast_a_failover_the_memory_limit_and_a_restore() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let mut cluster = start(&["--archive", archive, "--archive-interval", "100ms"]);
    archived(&cluster, &[1, 2, 3], &1.into());
    let leader = cluster.leader();
    let alive = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut client = connect(&cluster, alive[0]);
    let sha = client.ask("SCRIPT LOAD return(redis.call('incr',KEYS[1]))").text().expect("a SHA-1");
    let unit = |bit: usize| format!("SELECT 1; MULTI; EVALSHA {sha} 1 count; SETBIT bits {} 1; EXEC", bit * 1000);

    let (done, is_killed) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually("some transactions", || if done.load(SeqCst) >= 20 { Ok(()) } else { Err("too few") });
            cluster.kill(leader);
            is_killed.store(true, SeqCst);
        });
        let mut after_kill = 0;
        while after_kill < 150 {
            let count = done.load(SeqCst) + 1;
            assert_eq!(last(&mut client, &unit(count)), format!("*[:{count}, :0]"));
            done.store(count, SeqCst);
            after_kill += usize::from(is_killed.load(SeqCst));
        }
    });
    let count = done.into_inner();
    assert_eq!(last(&mut client, "CONFIG SET maxmemory 1"), "+OK");
    let refused = format!("{:?}", client.ask_all(&several(&unit(count + 1))));
    assert!(refused.contains("OOM command not allowed"), "{refused}");
    assert_eq!(last(&mut client, "CONFIG SET maxmemory 0"), "+OK");

    archived(&cluster, &alive, &state(&cluster, alive[0])["index"]);
    let mut restored = Cluster::prepare_one();
    restore(archive, &restored.dir(1), &[], &[]);
    restored.run(1);
    assert_eq!(last(&mut connect(&restored, 1), &format!("SCRIPT EXISTS {sha}")), "*[:1]");
    assert_eq!(last(&mut connect(&restored, 1), &format!("EVALSHA {sha} 1 early; DEL early")), ":1");
    for mut client in [client, connect(&restored, 1)] {
        assert_eq!(client.ask_all(&[words("SELECT 0"), words("DBSIZE")])[1].integer(), Some(0));
        assert_eq!(last(&mut client, "SELECT 1; BITCOUNT bits"), format!(":{count}"));
        assert_eq!(last(&mut client, &unit(count + 1)), format!("*[:{}, :0]", count + 1));
    }
}
