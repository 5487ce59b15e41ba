//! Full disks in a cluster: the last room is kept for commands that remove data and for changes of
//! the members, whichever node a client talks to.

use redis::Commands;

use super::full_disk::SmallDisk;
use super::lead;
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};

static VALUE: [u8; 100_000] = [7; 100_000];
/// Data that can be removed to make room: more than a node keeps as a reserve.
const KEYS_COUNT: u64 = 60;

/// A cluster in which some nodes have small disks.
struct Crowded {
    /// Dropped before the cluster, which removes its directory.
    disks: Vec<SmallDisk>,
    cluster: Cluster,
}

impl Crowded {
    fn start(small: &[usize]) -> Crowded {
        let arguments = ["--checkpoint-log-bytes", "2097152"];
        let arguments = arguments.map(str::to_owned).to_vec();
        let mut cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
        let disks: Vec<SmallDisk> = small.iter().map(|id| SmallDisk::mount(&cluster.dir(*id), 64)).collect();
        (1..=3).for_each(|id| cluster.run(id));
        let mut client = cluster.client(cluster.leader());
        (0..KEYS_COUNT).for_each(|key| client.set(key, &VALUE[..]).expect("confirmed"));
        for id in small {
            let reserve = cluster.dir(*id).join("checkpoints/reserve");
            eventually("a reserve", || if reserve.exists() { Ok(()) } else { Err("none yet") });
        }
        Crowded { disks, cluster }
    }

    /// Adds data through this node until that is refused, and returns the refusal.
    fn fill_through(&self, id: usize) -> String {
        let mut client = self.cluster.client(id);
        let refused = (0..500).find_map(|key| client.set::<_, _, ()>(format!("more {key}"), &VALUE[..]).err());
        refused.expect("the disks are full").to_string()
    }
}

/// The client talks to a node whose own disk has room, but no majority can do without the others.
#[test]
fn full_disks_of_other_nodes_keep_room_for_deletes() {
    let crowded = Crowded::start(&[1, 2]);
    lead(&crowded.cluster, 1);
    crowded.disks.iter().for_each(SmallDisk::fill);
    let refused = crowded.fill_through(3);
    assert!(refused.contains("only commands that remove data"), "{refused}");
    let mut client = crowded.cluster.client(3);
    assert_eq!(client.strlen::<_, usize>(0), Ok(VALUE.len()), "reads go on");
    assert_eq!(client.del::<_, u64>(0), Ok(1), "deletes go on");
    redis::cmd("FLUSHALL").exec(&mut client).expect("deletes go on");
    for id in 1..=3 {
        let mut client = crowded.cluster.client(id);
        eventually("writes are accepted again", || client.set::<_, _, ()>("again", &VALUE[..]));
    }
    crowded.cluster.expect_match();
}

/// Clients of the other nodes notice nothing. The node with the full disk answers reads that may be
/// old, and catches up when it has room.
#[test]
fn a_leader_with_a_full_disk_hands_over() {
    let crowded = Crowded::start(&[1]);
    lead(&crowded.cluster, 1);
    crowded.disks[0].fill();
    let (mut client, mut round) = (crowded.cluster.client(2), 0);
    let mut write = || {
        round += 1;
        client.set("round", round).and_then(|()| client.set::<_, _, ()>("large", &VALUE[..])).expect("confirmed");
        round
    };
    eventually("another node leads", || {
        write();
        let status = crowded.cluster.ask(2).ok_or("no answer")?;
        if status["leader"] == 1 { Err("node 1 leads") } else { Ok(()) }
    });
    let last = eventually("the log of node 1 is full", || {
        let last = write();
        let status = crowded.cluster.ask(1).ok_or("no answer")?;
        let problems = status["problems"].to_string();
        if problems.contains("cannot grow") { Ok(last) } else { Err(problems) }
    });
    let mut behind = crowded.cluster.client(1);
    let refused = behind.set::<_, _, ()>("refused", 1).expect_err("its disk is full").to_string();
    assert!(refused.contains("disk"), "{refused}");
    redis::cmd("READONLY").exec(&mut behind).expect("accepted");
    assert!(behind.get::<_, u64>("round").expect("an old value is answered") <= last);
    assert_eq!(behind.strlen::<_, usize>(0), Ok(VALUE.len()));

    crowded.disks[0].make_room();
    redis::cmd("READWRITE").exec(&mut behind).expect("accepted");
    eventually("it serves clients again", || behind.set::<_, _, ()>("again", 1));
    assert_eq!(behind.get::<_, u64>("round"), Ok(last));
    crowded.cluster.expect_match();
}

/// Changes of the members are a way out when no disk has room.
#[test]
fn members_change_while_all_disks_are_full() {
    let mut crowded = Crowded::start(&[1, 2, 3]);
    crowded.disks.iter().for_each(SmallDisk::fill);
    let refused = crowded.fill_through(1);
    assert!(refused.contains("only commands that remove data"), "{refused}");
    let cluster = &mut crowded.cluster;
    let new = cluster.join(1);
    for change in [&["add", &new][..], &["remove", "2"]] {
        let output = run_kv_node(&[&["member"], change, &["--addr", &cluster.address(3)]].concat());
        assert!(output.status.success(), "{change:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    assert_eq!(cluster.client(4).strlen::<_, usize>(0), Ok(VALUE.len()), "the new node has all data");
}
