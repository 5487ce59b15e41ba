//! What applications see of a node that is cut off, stalled, restarted or stopped.

mod disks;
mod messages;
mod pops;
mod readiness;
mod sentinel;
mod stale_reads;
mod stalls;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use crate::cluster::resp::{Connection, words};
use crate::cluster::{Cluster, LONG_ELECTION_TIMEOUT, SHORT_WRITE_TIMEOUT, Setup, eventually};

/// More than the second after which a node that was paused or had no leader distrusts closed
/// connections, and has to catch up again.
const STALL_TIME: Duration = Duration::from_millis(1300);

fn start(arguments: &[&str]) -> Cluster {
    start_with(Setup::default(), arguments)
}

fn start_with(setup: Setup, arguments: &[&str]) -> Cluster {
    let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    Cluster::start_with(Setup { arguments, cables: true, ..setup })
}

/// The leader, and the two followers.
fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    eventually("a connection", || Connection::open(&cluster.address(id)))
}

/// The reply as text.
fn ask(connection: &mut Connection, request: &str) -> String {
    format!("{:?}", connection.ask(request))
}

#[test]
fn a_node_without_a_quorum_disconnects_the_users_of_data() {
    let cluster = start(&["--drop-in", "--strict-ping", SHORT_WRITE_TIMEOUT]);
    let [leader, one, other] = roles(&cluster);
    let [mut blocked, mut idle, mut monitor] = [(); 3].map(|()| connect(&cluster, leader));
    assert_eq!(ask(&mut idle, "LPUSH other job"), ":1");
    blocked.send(&[words("BRPOP jobs 0")]);
    cluster.cut(leader, one);
    cluster.cut(leader, other);
    assert_eq!((blocked.await_end(), idle.await_end()), (0, 0));
    assert!(ask(&mut monitor, "PING").starts_with("-LOADING "), "readiness has failed first");
    assert!(ask(&mut monitor, "INFO raft").contains("# Raft"));
    assert!(monitor.try_ask("GET other").is_err());

    cluster.heal(leader, one);
    cluster.heal(leader, other);
    eventually("it serves again", || connect(&cluster, leader).try_ask("LLEN other"));
}

/// After a lost connection, a library would send the write again.
#[test]
fn a_node_without_a_quorum_answers_a_write_before_it_disconnects() {
    // The node is down after half of this time.
    let cluster = start(&["--drop-in", "--write-timeout-ms=6s"]);
    let [leader, one, other] = roles(&cluster);
    let mut writer = connect(&cluster, leader);
    assert_eq!(ask(&mut writer, "INCR n"), ":1");
    [one, other].into_iter().for_each(|id| cluster.pause(id));

    if let Ok(reply) = writer.try_ask("INCR n") {
        assert!(format!("{reply:?}").starts_with("-UNKNOWN "), "{reply:?}");
        assert_eq!(writer.await_end(), 0);
    } else {
        // That is right only if the node had stepped down before the write arrived.
        [one, other].into_iter().for_each(|id| cluster.resume(id));
        let count = eventually("a quorum", || connect(&cluster, leader).expect_success("INCRBY n 0"));
        assert_eq!(count.integer(), Some(1), "the connection was closed, and the write has run");
    }
}

#[test]
fn scripts_go_on_when_the_leaders_connection_is_reset() {
    let cluster = start(&[]);
    let ([leader, follower, _], is_over) = (roles(&cluster), AtomicBool::new(false));
    let count = || connect(&cluster, leader).ask("INCRBY n 0").integer().expect("a number");
    let confirmed: usize = std::thread::scope(|scope| {
        let work = || {
            let mut client = connect(&cluster, follower);
            let replies = std::iter::repeat_with(|| client.ask("EVAL return(redis.call('incr','n')) 0"));
            replies
                .inspect(|reply| assert!(!reply.is_error(), "{reply:?}"))
                .take_while(|_| !is_over.load(SeqCst))
                .count()
                + 1
        };
        let clients = [(); 4].map(|()| scope.spawn(work));
        for _ in 0..8 {
            let before = count();
            eventually("scripts run", || if count() > before + 20 { Ok(()) } else { Err("not yet") });
            cluster.reset(leader, follower);
        }
        is_over.store(true, SeqCst);
        clients.into_iter().map(|client| client.join().expect("every script is answered")).sum()
    });
    assert_eq!(count(), confirmed as i64);
}

#[test]
fn a_large_write_on_a_slow_link_causes_no_election() {
    let cluster = start(&[]);
    let leader = cluster.leader();
    let term = || cluster.ask(leader).expect("it runs")["term"].clone();
    let before = term();
    cluster.slow_down();
    // At a megabyte a second, it takes longer than the longest election timeout.
    let request = format!("SET large {}", "x".repeat((2 * LONG_ELECTION_TIMEOUT.as_secs() as usize + 2) << 20));
    assert_eq!(ask(&mut connect(&cluster, leader), &request), "+OK");
    assert_eq!(term(), before);
}
