//! A new or restored cluster has its level and its first settings before it serves a client.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{ReplicaConfig, ReplicatedStore};

use crate::cluster::resp::{Connection, Reply};
use crate::cluster::{Cluster, PATIENCE, Release, Setup, eventually, run_kv_node};

pub(crate) const OPTIONS: [&str; 4] =
    ["--hold-upgrade", "--maxmemory=100mb", "--maxmemory-policy=allkeys-lru", "--notify-keyspace-events=oE"];
/// What [`settings`] returns with these options, and without any.
const CHOSEN: [&str; 4] = ["104857600", "allkeys-lru", "oE", "2"];
const DEFAULTS: [&str; 4] = ["0", "noeviction", "", "2"];
/// The release at whose levels a new cluster stops with these options.
const HELD: Release = Release::Previous;
const MARKER: &str = "checkpoints/bootstrapping";

/// Makes the directories of a cluster with these pairs, as an early release has left them after
/// its rise to the floor: without first settings, and with SHA-256 as its state hash.
pub(crate) fn found_at_floor(dirs: &[PathBuf], pairs: &[(String, Vec<u8>)]) {
    let network = MemoryNetwork::new();
    let peers: Vec<_> = (1..=dirs.len() as u64).map(|id| (id, id.to_string())).collect();

    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut stores = Vec::new();
        for ((id, address), dir) in peers.iter().zip(dirs) {
            let mut config = ReplicaConfig::new(*id, dir, peers.clone());
            config.raises_level = false;
            config.uses_fast_hash = false;
            config.log_segment_bytes = 64 << 10;
            stores.push(ReplicatedStore::open(config, network.transport(address)).await.expect("it opens"));
        }
        for store in &stores {
            store.wait_ready(PATIENCE).await.expect("it gets a leader");
        }
        for (key, value) in pairs {
            stores[0].put(key.as_bytes(), value).await.expect("it is confirmed");
        }
        for store in stores {
            // With it, a node is at the floor even if it starts without a quorum.
            store.checkpoint().await.expect("the disk works");
            store.shutdown().await;
        }
    });
}

/// The limit, the policy, the classes of notifications and the formula, as soon as the node serves.
pub(crate) fn settings(address: &str) -> [String; 4] {
    let (mut client, _) = first_reply(address, "GET absent");
    ["maxmemory", "maxmemory-policy", "notify-keyspace-events", "maxmemory-formula"]
        .map(|name| client.call(&["CONFIG", "GET", name]).items()[1].text().expect("a value"))
}

/// Sends a request again only after the errors that make a client library do so.
pub(super) fn first_reply(address: &str, request: &str) -> (Connection, Reply) {
    eventually(request, || {
        let mut client = Connection::open(address).map_err(|error| error.to_string())?;
        let reply = client.ask(request);
        let text = format!("{reply:?}");
        if text.contains("LOADING") || text.contains("CLUSTERDOWN") { Err(text) } else { Ok((client, reply)) }
    })
}

#[track_caller]
fn expect_complete(cluster: &Cluster, id: usize, levels: Release, expected: [&str; 4]) {
    let (_, reply) = first_reply(&cluster.address(id), "JSON.GET absent");
    assert!(!reply.is_error(), "{reply:?}");
    assert_eq!(settings(&cluster.address(id)), expected);
    assert_eq!(cluster.levels(id), levels.levels());
    assert!(!cluster.dir(id).join(MARKER).exists());
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().expect("cp runs").success());
}

/// Bootstraps one node, and then starts it from each prefix of its log, as a kill would leave it.
fn kill_after_each_entry(mut node: Cluster, marker: &str, expected: [&str; 4]) {
    let dir = node.dir(1);
    let whole = dir.with_extension("whole");
    let open_log = || kv_wal::Log::open(&dir.join("log"), kv_wal::Options::default().with_segment_bytes(4 << 20));
    node.run_with(1, &OPTIONS);
    expect_complete(&node, 1, HELD, expected);
    node.kill(1);
    copy(&dir, &whole);

    let (_, found) = open_log().expect("it opens");
    assert!(found.entries_recovered >= 5, "{found:?}");
    for kept_count in 1..=found.entries_recovered {
        fs::remove_dir_all(&dir).expect("it is removed");
        copy(&whole, &dir);
        let (mut log, _) = open_log().expect("it opens");
        log.truncate_suffix(found.base.index.plus(kept_count)).expect("it is cut");
        log.close().expect("it is synced");
        fs::write(dir.join(MARKER), marker).expect("it is written");

        node.run_with(1, &OPTIONS);
        expect_complete(&node, 1, HELD, expected);
        node.kill(1);
    }
}

/// Restores a backup with a document and the default settings on the first node.
fn restore(cluster: &Cluster) {
    restore_after(cluster, &["JSON.SET document $ 7"]);
}

fn restore_after(cluster: &Cluster, requests: &[&str]) {
    // In a container, the default would put a limit into the backup.
    let mut original = Cluster::prepare_one();
    original.run_with(1, &["--max-memory=0"]);
    original.leader();
    for request in requests {
        assert!(!first_reply(&original.address(1), request).1.is_error());
    }

    let [file, dir] = [original.dir(1).with_extension("kvb"), cluster.dir(1)].map(|path| path.display().to_string());
    assert!(run_kv_node(&["backup", "--addr", &original.address(1), "--to", &file]).status.success());
    assert!(run_kv_node(&["restore", &file, "--dir", &dir]).status.success());
}

#[test]
fn a_kill_after_any_entry_gives_the_same_new_cluster() {
    kill_after_each_entry(Cluster::prepare_one(), "", CHOSEN);
}

#[test]
fn a_kill_after_any_entry_gives_the_same_restored_cluster() {
    let node = Cluster::prepare_one();
    restore(&node);
    kill_after_each_entry(node, "restored", ["0", "allkeys-lru", "oE", "2"]);
}

#[test]
fn a_restored_wide_hash_gets_its_level_although_the_upgrade_is_held() {
    let mut node = Cluster::prepare_one();
    let fields: String = (0..200).map(|number| format!(" {number} {number:064}")).collect();
    restore_after(&node, &[&format!("HSET h{fields}")]);
    node.run_with(1, &OPTIONS);
    assert_eq!(first_reply(&node.address(1), "HSET h 200 last").1.integer(), Some(1));

    let (_, names) = first_reply(&node.address(1), "HKEYS h");
    assert!(names.items().iter().map(Reply::text).eq((0..=200).map(|number| Some(number.to_string()))), "{names:?}");
}

#[test]
fn empty_nodes_beside_a_restored_one_wait_for_its_level_and_settings() {
    let mut cluster = Cluster::prepare(Setup::default());
    restore(&cluster);
    cluster.run_with(1, &OPTIONS);
    for id in [2, 3] {
        cluster.run_with(id, &["--hold-upgrade"]);
    }

    for id in [3, 2, 1] {
        expect_complete(&cluster, id, HELD, ["0", "allkeys-lru", "oE", "2"]);
    }
    assert_eq!(first_reply(&cluster.address(3), "JSON.NUMINCRBY document . 1").1.text().as_deref(), Some("8"));
}

#[test]
fn founders_that_are_killed_between_two_settings_agree_and_never_undo_a_change() {
    let mut cluster = Cluster::prepare(Setup { cables: true, ..Setup::default() });
    let run = |cluster: &mut Cluster| {
        cluster.run_with(1, &["--maxmemory-policy=allkeys-lru"]);
        cluster.run_with(2, &["--maxmemory-policy=volatile-ttl", "--notify-keyspace-events=oE", "--maxmemory=100mb"]);
        cluster.run(3);
    };
    cluster.relays().iter().for_each(|relay| relay.refuse(Some("notify-keyspace-events")));
    run(&mut cluster);
    eventually("that setting", || cluster.relays().iter().find(|relay| relay.refusals_count() > 0).ok_or("not sent"));
    (1..=3).for_each(|id| cluster.kill(id));

    cluster.relays().iter().for_each(|relay| relay.refuse(None));
    run(&mut cluster);
    for id in [3, 2, 1] {
        expect_complete(&cluster, id, Release::Today, CHOSEN);
    }

    // This founder has died just before it would have removed its marker.
    let mut reset = redis::cmd("CONFIG");
    reset.arg(&["SET", "maxmemory", "0", "maxmemory-policy", "noeviction", "notify-keyspace-events", ""]);
    eventually("the change", || reset.exec(&mut cluster.client(1)));
    cluster.kill(2);
    fs::write(cluster.dir(2).join(MARKER), "").expect("it is written");
    cluster.run_with(2, &OPTIONS);
    expect_complete(&cluster, 2, Release::Today, DEFAULTS);
}

/// Two founders, whose third one was lost before the first settings were stored.
fn start_without_a_founder() -> Cluster {
    let arguments = vec!["--write-timeout-ms=500".to_owned()];
    let mut cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
    found_at_floor(&[1, 2, 3].map(|id| cluster.dir(id)), &[]);
    for id in [1, 2] {
        fs::write(cluster.dir(id).join(MARKER), "").expect("it is written");
        cluster.run_with(id, &OPTIONS);
    }

    cluster.client(1);
    cluster
}

#[test]
fn a_lost_founder_can_be_removed() {
    let cluster = start_without_a_founder();
    eventually("the removal", || {
        let output = run_kv_node(&["member", "remove", "3", "--addr", &cluster.address(1)]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    expect_complete(&cluster, 2, HELD, CHOSEN);
}

#[test]
fn clients_wait_for_a_founder_that_is_lost_before_the_first_settings() {
    let mut cluster = start_without_a_founder();
    let mut client = Connection::open(&cluster.address(1)).expect("it listens");
    for request in ["SET k v", "GET k", "HSET h f v", "SCRIPT LOAD return(1)", "CONFIG SET maxmemory 0"] {
        eventually(request, || {
            let reply = format!("{:?}", client.ask(request));
            assert!(reply.contains("LOADING") || reply.contains("CLUSTERDOWN"), "{request}: {reply}");
            if reply.contains("still bootstrapping") { Ok(()) } else { Err(reply) }
        });
    }
    assert!(!run_kv_node(&["health", "--addr", &cluster.address(1)]).status.success());

    fs::remove_dir_all(cluster.dir(3)).expect("it is removed");
    cluster.run_with(3, &OPTIONS);
    expect_complete(&cluster, 3, HELD, CHOSEN);
    expect_complete(&cluster, 1, HELD, CHOSEN);
}

#[test]
fn an_emptied_node_says_that_it_is_joining_and_needs_a_quorum() {
    let mut cluster = Cluster::start();
    let emptied = cluster.leader();
    first_reply(&cluster.address(emptied), "SET k v");

    // The next leader outlasts a silent peer, so the emptied node has a leader but no quorum.
    let others = [emptied % 3 + 1, (emptied + 1) % 3 + 1];
    for id in others {
        cluster.stop(id);
        cluster.run_with(id, &["--election-timeout-ms=1m"]);
        cluster.await_writes(id);
    }
    cluster.stop(emptied);
    let leader = cluster.leader_among(&others);
    cluster.await_writes(leader);
    let silent = if leader == others[0] { others[1] } else { others[0] };
    cluster.pause(silent);

    fs::remove_dir_all(cluster.dir(emptied)).expect("it is removed");
    cluster.run_with(emptied, &["--write-timeout-ms=100"]);
    eventually("the reason", || {
        let mut client = Connection::open(&cluster.address(emptied)).map_err(|error| error.to_string())?;
        let reply = format!("{:?}", client.ask("GET k"));
        assert!(!reply.contains("bootstrapping"), "{reply}");
        if reply.contains("LOADING this node is still joining its cluster") { Ok(()) } else { Err(reply) }
    });

    cluster.resume(silent);
    assert_eq!(first_reply(&cluster.address(emptied), "GET k").1.text().as_deref(), Some("v"));
}

#[test]
fn an_existing_cluster_without_keys_stays_as_it_is_even_for_an_empty_node() {
    let mut cluster = Cluster::prepare(Setup::default());
    found_at_floor(&[1, 2, 3].map(|id| cluster.dir(id)), &[]);
    fs::remove_dir_all(cluster.dir(3)).expect("it is removed");
    (1..=3).for_each(|id| cluster.run_with(id, &OPTIONS));

    for id in [3, 2, 1] {
        assert_eq!(settings(&cluster.address(id)), ["0", "noeviction", "", "1"]);
        assert_eq!(cluster.levels(id), HELD.levels());
    }
}
