//! The disks of all nodes are damaged while they run and a client writes. They repair themselves,
//! and the next start finds nothing.

use std::sync::atomic::{AtomicBool, Ordering};

use redis::Commands;

use super::checker;
use crate::cluster::damage::flip_near;
use crate::cluster::{Cluster, Setup, eventually};

const PAGE_BYTES: usize = 4096;

/// The offset of a byte in the header of the batch that holds this offset.
fn in_batch_header(at: usize) -> usize {
    at / PAGE_BYTES * PAGE_BYTES + 20
}

fn figure(cluster: &Cluster, id: usize, name: &str) -> u64 {
    let info: String = redis::cmd("INFO").arg("raft").query(&mut cluster.client(id)).expect("it answers");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect("it is there");
    value.parse().expect("a number")
}

#[test]
fn damaged_disks_are_repaired_while_a_client_writes() {
    let arguments = vec!["--scrub-bytes-per-second=64mb".to_owned()];
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let leader = cluster.leader();
    for id in 1..=3 {
        let _: () = cluster.client(leader).set(format!("marked {id}"), format!("<value {id}>")).expect("confirmed");
    }
    cluster.settle_on_disks();
    let (done, address) = (AtomicBool::new(false), cluster.address(leader % 3 + 1));
    let checked = std::thread::scope(|scope| {
        let checker = scope.spawn(|| checker::write_until(&done, &address));
        for id in 1..=3 {
            let choose = |at| if id == 2 { in_batch_header(at) } else { at };
            flip_near(&cluster.dir(id).join("log"), &format!("<value {id}>"), choose);
        }
        for id in 1..=3 {
            eventually(&format!("node {id} has repaired its log"), || match figure(&cluster, id, "scrub_repairs") {
                0 => Err("not yet"),
                _ => Ok(()),
            });
        }
        done.store(true, Ordering::Relaxed);
        checker.join().expect("the checking client does not panic")
    });
    assert_eq!(checked.errors, Vec::<String>::new(), "the checking client got errors");
    for id in 1..=3 {
        cluster.kill(id);
        cluster.run(id);
        cluster.leader();
        assert!(!cluster.log(id).contains("the log is corrupt"), "node {id}");
        let value: String = cluster.client(id).get(format!("marked {id}")).expect("readable");
        assert_eq!(value, format!("<value {id}>"));
        assert_eq!(checker::missing(&mut cluster.client(id), &checked.confirmed), Vec::<u64>::new(), "node {id}");
    }
    cluster.settle();
    cluster.expect_match();
}
