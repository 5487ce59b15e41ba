//! How followers notice that the leader's process has died. The simulator tests how long that
//! takes.

mod timed {
    use redis::cmd;

    use crate::cluster::{Cluster, Setup, eventually};

    /// Kills the leader, and waits for a write. Returns whether a follower has given the leader up
    /// because it could not connect, and not for its silence.
    fn misses_the_port_of_a_killed_leader(arguments: &[&str]) -> bool {
        let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
        let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::timed() });
        (1..=3).for_each(|id| cluster.await_writes(id));

        let leader = cluster.leader();
        cluster.kill(leader);
        let mut client = cluster.client(leader % 3 + 1);
        eventually("a write", || cmd("SET").arg("key").arg("after").exec(&mut client));

        // A node that has ended has written all lines of its log.
        (1..=3).filter(|id| *id != leader).for_each(|id| cluster.stop(id));
        (1..=3).any(|id| cluster.log(id).contains("became unreachable"))
    }

    /// That the dialer itself loses no time is tested in kv-repl, on a paused clock.
    #[test]
    fn closed_connections_start_an_election_before_the_timeout() {
        assert!(misses_the_port_of_a_killed_leader(&[]));
    }

    #[test]
    fn closed_connections_start_no_election_with_lease_reads_or_a_fixed_timeout() {
        for argument in ["--lease-reads", "--election-timeout-ms=500"] {
            assert!(!misses_the_port_of_a_killed_leader(&[argument]), "{argument}");
        }
    }
}
