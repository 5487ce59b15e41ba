//! What waits for slow clients stays within the proxy's memory, and survives a failover.

use std::fs;
use std::thread;

use super::{ask, receive, send, serving_node};
use crate::cluster::{Cluster, Proxy, eventually};

/// The most memory that the process has had so far.
fn peak_bytes(proxy: &Proxy) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", proxy.process.id())).expect("it runs");
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map(|kib: u64| kib << 10).expect("it is alive")
}

#[test]
fn large_replies_to_many_clients_take_at_most_half_as_much_again_as_the_limit() {
    const CLIENTS_COUNT: u64 = 20;
    const LIMIT_BYTES: u64 = 16 << 20;
    let cluster = Cluster::start_one_from_init();
    let proxy = Proxy::start(&cluster, &[&format!("--max-buffer-memory={LIMIT_BYTES}")]);
    assert_eq!(ask(&mut proxy.connect(), "SETRANGE large 6999999 x"), ":7000000");
    let mut clients: Vec<_> = (0..CLIENTS_COUNT).map(|_| proxy.connect()).collect();
    let before_bytes = peak_bytes(&proxy);

    for client in &mut clients {
        send(client, "GET large");
    }
    eventually("full buffers", || match proxy.metric("buffered_bytes") {
        bytes if bytes > LIMIT_BYTES / 2 => Ok(()),
        bytes => Err(bytes),
    });
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| assert_eq!(client.receive().text().map(|text| text.len()), Some(7_000_000)));
        }
    });

    let taken_bytes = peak_bytes(&proxy) - before_bytes;
    assert!(taken_bytes < LIMIT_BYTES * 3 / 2 + CLIENTS_COUNT * (512 << 10), "{} MiB", taken_bytes >> 20);
}

#[test]
fn a_slow_subscriber_outlasts_a_burst_on_another_channel_and_a_kill() {
    let mut cluster = Cluster::start_from_init();
    let proxy = Proxy::start(&cluster, &[]);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| proxy.connect());
    ask(&mut subscriber, "SUBSCRIBE mine");

    // The first is more than the sockets hold, and the second more than the nodes keep.
    let own = |number: usize| format!("{number:0>250}").repeat(1000);
    for number in 0..48 {
        assert_eq!(publisher.call(&["PUBLISH", "mine", &own(number)]).integer(), Some(1));
    }
    let other = "x".repeat(1 << 20);
    for _ in 0..33 {
        assert_eq!(publisher.call(&["PUBLISH", "other", &other]).integer(), Some(0));
    }
    cluster.kill(serving_node(&mut publisher));
    assert!(!publisher.call(&["PUBLISH", "mine", &own(48)]).is_error());

    for number in 0..=48 {
        assert!(subscriber.receive().items()[2].text() == Some(own(number)), "message {number}");
    }
}

#[test]
fn a_subscriber_that_never_reads_is_closed_at_the_limit_of_the_leader() {
    let cluster = Cluster::start_one_from_init();
    let proxy = Proxy::start(&cluster, &[]);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| proxy.connect());
    ask(&mut subscriber, "SUBSCRIBE news");
    assert_eq!(ask(&mut publisher, "PUBLISH news first"), ":1");
    assert!(receive(&mut subscriber).contains("first"));

    // The sockets hold some megabytes too. The default limit is far above both.
    assert!(!publisher.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 2mb 0 0"]).is_error());
    let text = "x".repeat(250_000);
    for _ in 0..80 {
        assert!(!publisher.call(&["PUBLISH", "news", &text]).is_error());
    }
    eventually("the end of the subscriber", || match ask(&mut publisher, "PUBLISH news last") {
        reply if reply == ":0" => Ok(()),
        reply => Err(reply),
    });
    assert!(subscriber.await_end() < 80 * text.len());
}
