//! An open cluster of the previous release is upgraded and secured, and its key is rotated, while
//! clients write. In some tests, a node keeps that release meanwhile.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, TryRecvError};

use redis::Commands;

use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, Release, Setup, eventually, paced};

const TRANSITION: &str = "--peer-transition";
const MIXED: [Release; 3] = [Release::Today, Release::Previous, Release::Today];

/// Three nodes whose clients increment one counter. They never retry, so the counter shows a lost
/// or repeated write. Each step waits for more writes, which needs a quorum.
struct Loaded {
    cluster: Cluster,
    confirmed: AtomicU64,
    /// The release with which each node restarts.
    releases: [Release; 3],
}

impl Loaded {
    fn start(releases: [Release; 3]) -> Loaded {
        let mut cluster = Cluster::prepare(Setup::default());
        for id in 1..=3 {
            cluster.run_program(id, &Release::Previous.kv_node(), &[]);
        }
        await_connected(&cluster);
        Loaded { cluster, confirmed: AtomicU64::new(0), releases }
    }

    /// Makes a change while clients write through these nodes, before, during and after it.
    fn change(&mut self, through: &[usize], change: impl FnOnce(&mut Cluster)) {
        let Loaded { cluster, confirmed, .. } = self;
        let confirmed = &*confirmed;
        let expect_more = || {
            let wanted = confirmed.load(Relaxed) + 10;
            eventually("more writes", || if confirmed.load(Relaxed) >= wanted { Ok(()) } else { Err("too few") });
        };

        std::thread::scope(|scope| {
            // A client stops when its sender is dropped, which a panic does too.
            let mut senders = Vec::new();
            for id in through {
                let mut client = cluster.client(*id);
                let (sender, running) = mpsc::channel::<()>();
                senders.push(sender);
                scope.spawn(move || {
                    while running.try_recv() == Err(TryRecvError::Empty) {
                        paced(|| client.incr::<_, _, ()>("counter", 1)).expect("every write is confirmed");
                        confirmed.fetch_add(1, Relaxed);
                    }
                });
            }

            expect_more();
            change(cluster);
            expect_more();
        });
    }

    /// Restarts a node with these options. The other two must be a quorum meanwhile.
    fn restart(&mut self, id: usize, options: &[&str], protection: &str) {
        let others = [id % 3 + 1, (id + 1) % 3 + 1];
        let program = self.releases[id - 1].kv_node();
        self.change(&others, |cluster| cluster.stop(id));
        self.change(&others, |cluster| {
            cluster.run_program(id, &program, options);
            await_connected(cluster);
        });

        let status = eventually("a status", || self.cluster.ask(id).ok_or("no answer"));
        assert_eq!(status["peer_protection"], protection);
        assert_eq!(status["conditions"].to_string().contains("peer_transition"), options.contains(&TRANSITION));
    }

    fn expect_every_write(&self) {
        for id in 1..=3 {
            let counter: u64 = self.cluster.client(id).get("counter").expect("readable");
            assert_eq!(counter, self.confirmed.load(Relaxed));
        }
        self.cluster.expect_match();
    }
}

/// Waits until each node takes writes, and is connected to both others.
fn await_connected(cluster: &Cluster) {
    for id in 1..=3 {
        cluster.await_writes(id);
        eventually("all connections", || {
            let peers = cluster.ask(id).unwrap_or_default()["peers"].clone();
            if peers[0]["connected"] == true && peers[1]["connected"] == true { Ok(()) } else { Err(peers) }
        });
    }
}

/// The steps of the changelog.
#[test]
fn an_open_cluster_is_upgraded_under_load() {
    let mut nodes = Loaded::start([Release::Today; 3]);

    // Today's node refuses the old settings, and the old one can then go on.
    let password = nodes.cluster.dir(1).with_extension("password");
    std::fs::write(&password, "admin-secret").expect("written");
    nodes.change(&[2, 3], |cluster| {
        cluster.stop(1);
        cluster.run_with(1, &[&format!("--password-file={}", password.display())]);
        assert!(!cluster.wait(1).success() && cluster.log(1).contains(TRANSITION));
        cluster.run_program(1, &Release::Previous.kv_node(), &[]);
        await_connected(cluster);
    });

    secure(&mut nodes);
    nodes.expect_every_write();
}

fn secure(nodes: &mut Loaded) {
    let keys = [1, 2, 3].map(|id| (id, nodes.cluster.write_keys(id, "a")));
    for (id, key) in &keys {
        nodes.restart(*id, &[key, TRANSITION], "transition");
    }
    for (id, key) in &keys {
        nodes.restart(*id, &[key], "key");
    }
}

#[test]
#[ignore = "restarts every node several times"]
fn an_open_cluster_is_secured_and_rotated_under_load_beside_an_old_node() {
    let mut nodes = Loaded::start(MIXED);
    secure(&mut nodes);

    let term = |nodes: &Loaded| eventually("a status", || nodes.cluster.ask(1).ok_or("no answer"))["term"].as_u64();
    let term_before = term(&nodes).expect("a number");
    for step in ["ab", "ba", "b"] {
        for id in 1..=3 {
            nodes.change(&[1, 2, 3], |cluster| {
                cluster.change_keys(id, step);
                await_connected(cluster);
            });
        }
    }
    assert_eq!(term(&nodes), Some(term_before), "the leader has kept its quorum");
    nodes.expect_every_write();
}

#[test]
#[ignore = "restarts every node several times"]
fn an_open_cluster_gets_certificates_under_load_beside_an_old_node() {
    let mut nodes = Loaded::start(MIXED);
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new();
    let [cert, key] = authority.issue(&dir.path().join("node.pem"), Validity::Valid);
    let trusted = authority.write(&dir.path().join("authority.pem"));
    let options = [TRANSITION, "--peer-cert", &cert, "--peer-key", &key, "--peer-authority", &trusted];

    for id in 1..=3 {
        nodes.restart(id, &options, "transition");
    }
    for id in 1..=3 {
        nodes.restart(id, &options[1..], "certificates");
    }
    nodes.expect_every_write();
}

#[test]
#[ignore = "restarts every node several times"]
fn open_shards_are_secured_and_rotated_one_by_one_beside_an_old_shard() {
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    let options = [0, 1].map(|shard| shard_arguments(&shards, shard));
    for (shard, [number, peers]) in shards.iter_mut().zip(&options) {
        shard.run_program(1, &Release::Previous.kv_node(), &[number, peers]);
    }
    await_all_slots(&shards);

    let releases = [Release::Today, Release::Previous];
    for more in [&[TRANSITION][..], &[]] {
        for (shard, [number, peers]) in options.iter().enumerate() {
            let key = shards[shard].write_keys(1, "a");
            shards[shard].stop(1);
            shards[shard].run_program(1, &releases[shard].kv_node(), &[&[number.as_str(), peers, &key], more].concat());
            await_all_slots(&shards);
        }
    }

    // A change of a user needs calls between the shards, whose connections are kept for later ones.
    for step in ["ab", "ba", "b"] {
        for shard in &shards {
            shard.change_keys(1, step);
        }
        for shard in &shards {
            redis::cmd("ACL").arg("SETUSER").arg(step).exec(&mut shard.client(1)).expect("all shards have the user");
        }
    }
}
