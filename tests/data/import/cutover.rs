//! A cutover loses no write, whatever happens to the importer or to the primary.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use rustix::process::Signal;

use super::importer::{Importer, Stop, Tap};
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::eventually;
use crate::cluster::resp::{Connection, read_reply, several};

const SHORT_PAUSE: &str = "PAUSE\r\n$4\r\n";
const LONG_PAUSE: &str = "86400000";

fn with_replica() -> (Redis, Redis) {
    let primary = Redis::start("");
    let replica = Redis::start(&format!("--replicaof 127.0.0.1 {}", primary.port));
    primary.await_info("replication", &["state=online"]);
    (primary, replica)
}

/// Increments `count` on the server at this port, unless that takes long.
fn increment(port: u16) -> Option<i64> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_millis(300))).ok()?;
    stream.write_all(b"INCR count\r\n").ok()?;
    read_reply(&mut BufReader::new(stream)).ok()?.integer()
}

fn primary_port(sentinel: &mut Connection) -> u16 {
    let address = sentinel.ask("SENTINEL GET-MASTER-ADDR-BY-NAME shop");
    address.items()[1].text().and_then(|port| port.parse().ok()).expect("a port")
}

fn count_of(server: &mut Connection) -> i64 {
    server.ask("GET count").text().map_or(0, |count| count.parse().expect("a number"))
}

#[test]
fn no_increment_through_sentinel_is_lost_wherever_the_importer_is_killed() {
    let ((primary, replica), cluster) = (with_replica(), one_node());
    let (tap, address, mut node) = (Tap::to(primary.port), cluster.address(1), connect(&cluster, 1));
    let (sentinel, url) = (primary.sentinel(), tap.url());
    let cutover = ["--from", &url, "--cut-over", "--flush"];
    primary.await_info("stats", &["pubsub_channels:1"]);
    let steps = import(&address, &cutover, 1, "has not paused Redis");
    assert!(steps.contains(&format!("on 127.0.0.1:{}: CONFIG SET replica-priority 0", replica.port)), "{steps}");
    assert!(steps.contains("SENTINEL REMOVE shop"), "{steps}");
    replica.connect().ask("CONFIG SET replica-priority 0");

    let (acknowledged, is_stopped) = (AtomicI64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| {
            let mut sentinel = sentinel.connect();
            while !is_stopped.load(Relaxed) {
                acknowledged.fetch_add(increment(primary_port(&mut sentinel)).is_some().into(), Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let await_write = || {
            let before = acknowledged.load(Relaxed);
            eventually("Redis serves", || if acknowledged.load(Relaxed) > before { Ok(()) } else { Err("not yet") });
        };
        for step in ["PSYNC\r\n$1\r\n?", "ACK", "SCAN", SHORT_PAUSE] {
            drop(tap.hold_at(step, || Importer::start(&address, &cutover)));
            await_write();
        }
        // The request arrives after the importer has died, and no write comes in between.
        drop(tap.hold_at(LONG_PAUSE, || Importer::start(&address, &cutover)));
        eventually("the long pause", || increment(primary.port).map_or(Ok(()), Err));
        primary.connect().ask("CLIENT UNPAUSE");
        await_write();

        import(&address, &cutover, 0, "the cutover is complete");
        eventually("Sentinel gives up on Redis", || {
            let state = format!("{:?}", sentinel.connect().ask("SENTINEL MASTER shop"));
            if state.contains("o_down") { Ok(()) } else { Err(state) }
        });
        std::thread::sleep(Duration::from_secs(2));
    });
    assert_eq!(primary_port(&mut sentinel.connect()), primary.port);
    assert!(count_of(&mut node) >= acknowledged.load(Relaxed));
    assert_eq!(count_of(&mut node), count_of(&mut primary.connect()));
}

#[test]
fn a_write_while_the_importer_is_stopped_repeats_the_cutover() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (tap, address) = (Tap::to(redis.port), cluster.address(1));
    let (mut importer, held) =
        tap.hold_at(LONG_PAUSE, || Importer::start(&address, &["--from", &tap.url(), "--cut-over"]));
    importer.signal(Signal::STOP);
    eventually("the short pause lapses", || increment(redis.port).ok_or("not yet"));
    importer.signal(Signal::CONT);
    drop(held);
    importer.await_text("Redis has taken writes since the comparison");
    assert_eq!(importer.await_end(), Some(0));
    assert_eq!(increment(redis.port), None, "it stays paused");
    assert_eq!(count_of(&mut connect(&cluster, 1)), count_of(&mut redis.connect()));
}

#[test]
fn an_interrupt_frees_redis_or_lets_the_cutover_end() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (tap, address) = (Tap::to(redis.port), cluster.address(1));
    // A shell starts background jobs with SIGINT ignored, which only a handler overrides.
    for (step, signal, code) in [(SHORT_PAUSE, Signal::TERM, None), (LONG_PAUSE, Signal::INT, Some(0))] {
        let (mut importer, held) =
            tap.hold_at(step, || Importer::start(&address, &["--from", &tap.url(), "--cut-over"]));
        importer.signal(signal);
        drop(held);
        assert_eq!(importer.await_end(), code);
        if code.is_none() {
            eventually("Redis takes writes again", || increment(redis.port).ok_or("not yet"));
        }
    }
    assert_eq!(count_of(&mut connect(&cluster, 1)), count_of(&mut redis.connect()));
}

#[test]
fn a_redis_that_cannot_be_paused_must_be_quiet() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (tap, address, mut source) = (Tap::to(redis.port), cluster.address(1), redis.connect());
    source.ask_all(&several("ACL SETUSER default -client|pause -psync; SET short 1 PX 1500"));
    connect(&cluster, 1).ask("SET own 1");
    import(&address, &["--from", &tap.url(), "--cut-over", "--flush"], 1, "refuses PSYNC");
    assert_eq!(connect(&cluster, 1).ask("DEL own").integer(), Some(1), "nothing was flushed");
    source.ask("ACL SETUSER default +psync");

    let (mut importer, held) =
        tap.hold_at(SHORT_PAUSE, || Importer::start(&address, &["--from", &tap.url(), "--cut-over"]));
    drop(held);
    while !importer.has_ended() {
        increment(redis.port);
        std::thread::sleep(Duration::from_millis(200));
    }
    importer.await_text("a client still writes to Redis");
    source.ask("SET short 1 PX 1500");
    import(&address, &["--from", &tap.url(), "--cut-over"], 0, "cannot pause writes");
}

#[test]
fn a_cutover_fails_if_a_replica_was_promoted() {
    for (step, pause) in [("SCAN", "has not paused Redis"), (LONG_PAUSE, "Redis takes writes again")] {
        let ((primary, replica), cluster) = (with_replica(), one_node());
        let (tap, address) = (Tap::to(primary.port), cluster.address(1));
        increment(primary.port);
        let (mut importer, held) =
            tap.hold_at(step, || Importer::start(&address, &["--from", &tap.url(), "--cut-over"]));
        replica.connect().ask("REPLICAOF NO ONE");
        primary.await_info("replication", &["connected_slaves:1"]);
        drop(held);
        importer.await_text("may have become primary");
        importer.await_text(pause);
        assert_eq!(importer.await_end(), Some(1));
        eventually("a write", || increment(primary.port).ok_or("not yet"));
    }
}
