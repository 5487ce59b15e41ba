//! Failover: clients write through a follower while the leader is killed with -9 and started again.
//! They see a pause, and no error.
//!
//! `cargo test --release --test system a_pause` writes a million values and prints what
//! `docs/benchmarks.md` has.
//!
//! The other files test what starts an election (`detection`), nodes that join and leave
//! (`members`), reads by a lease (`lease`), TLS between nodes (`encrypted`), damage of the disks
//! (`scrub`), a wrong clock (`clocks`), streams and listeners (`messages`), and what programs build
//! on a store: counters, locks and limiters (`guards`). `priority` tests the preferred leader,
//! and `cluster_key` the key that keeps other nodes out.

mod checker;
mod clocks;
mod cluster_key;
mod detection;
mod encrypted;
mod guards;
mod lease;
mod members;
mod messages;
mod priority;
mod scrub;

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Process, Setup, eventually, require, say};

const VALUE_BYTES: usize = 128;

mod timed {
    use super::*;

    #[test]
    fn clients_of_a_follower_see_a_pause_and_no_error() {
        require(&["redis-benchmark"]);
        let values: u64 = if cfg!(debug_assertions) { 20_000 } else { 1_000_000 };
        // The load itself can delay a write beyond the default timeout.
        let arguments = vec!["--write-timeout-ms=60s".to_owned()];
        let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::timed() });
        let leader = cluster.leader();
        let entry = leader % 3 + 1;
        let survivors: Vec<usize> = (1..=3).filter(|id| *id != leader).collect();
        let done = AtomicBool::new(false);
        let address = cluster.address(entry);
        let started = Instant::now();
        let mut load = Load::start(&address, values);
        let (checked, without_leader) = std::thread::scope(|scope| {
            let checker = scope.spawn(|| checker::write_until(&done, &address));
            wait_until_applied(&cluster, entry, values / 4);
            cluster.kill(leader);
            let killed = Instant::now();
            cluster.leader_among(&survivors);
            let without_leader = killed.elapsed();
            wait_until_applied(&cluster, entry, values / 2);
            cluster.run(leader);
            load.finish();
            // Wait until the restarted node follows, too.
            cluster.leader();
            // A debug load may end after fewer round trips.
            eventually("the checker to have 21 answers", || {
                if checker::missing(&mut cluster.client(entry), &[21]).is_empty() { Ok(()) } else { Err("not yet") }
            });
            done.store(true, Ordering::Relaxed);
            (checker.join().expect("the checking client does not panic"), without_leader)
        });
        let seconds = started.elapsed().as_secs_f64();
        assert!(checked.confirmed.len() > 20, "only {} numbered keys were confirmed", checked.confirmed.len());
        assert_eq!(checked.errors, Vec::<String>::new(), "the checking client got errors");
        for id in 1..=3 {
            let missing = checker::missing(&mut cluster.client(id), &checked.confirmed);
            assert_eq!(missing, Vec::<u64>::new(), "confirmed writes are missing on node {id}");
        }
        cluster.settle();
        cluster.expect_match();
        let (confirmed, longest) = (checked.confirmed.len(), checked.longest.as_millis());
        for line in [
            format!("redis-benchmark: {values} values of {VALUE_BYTES} bytes in {seconds:.1} s, errors: 0"),
            format!("checking client: {confirmed} confirmed, errors: 0, missing afterwards on any node: 0"),
            format!(
                "without a leader: {} ms; longest wait for one confirmation: {longest} ms",
                without_leader.as_millis()
            ),
            "state hashes of the three nodes: equal, recomputed from every byte".to_owned(),
        ] {
            say(&line);
        }
    }
}

/// `redis-benchmark`, which ends with an error at the first error reply.
struct Load(Process);

impl Load {
    fn start(address: &str, values: u64) -> Load {
        let port = address.rsplit(':').next().expect("a port");
        let mut command = Command::new("redis-benchmark");
        command.args(["-p", port, "-t", "set", "-c", "64", "-P", "16", "-r", "1000000", "-q"]);
        command.args(["-n", &values.to_string(), "-d", &VALUE_BYTES.to_string()]);
        Load(Process::start(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped())))
    }

    /// Waits until it ends, and expects no error.
    fn finish(&mut self) {
        let started = Instant::now();
        let status = loop {
            if let Some(status) = self.0.exit_status() {
                break status;
            }
            assert!(started.elapsed() < Duration::from_secs(600), "redis-benchmark does not end");
            std::thread::sleep(Duration::from_millis(20));
        };
        let output = std::mem::take(&mut self.0.stderr).map(std::io::read_to_string);
        let errors = output.and_then(Result::ok).unwrap_or_default();
        assert!(status.success() && errors.is_empty(), "redis-benchmark ended with {status}: {errors}");
    }
}

fn wait_until_applied(cluster: &Cluster, id: usize, index: u64) {
    eventually(&format!("index {index} applied on node {id}"), || {
        let applied = cluster.ask(id).and_then(|status| status["applied"].as_u64()).ok_or("no answer")?;
        if applied >= index { Ok(()) } else { Err("not yet") }
    });
}
