//! A proxy that is started before the upgrade of its cluster.

#[path = "../../guarantees/proxy/application.rs"]
mod application;
#[path = "../../guarantees/proxy/requests.rs"]
mod requests;

use std::sync::mpsc::{self, TryRecvError};

use self::application::Application;
use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Release, paced};
use crate::nodes::{Nodes, followers_of};

#[test]
fn an_old_proxy_keeps_its_connections_while_a_cluster_with_a_key_is_upgraded() {
    upgrade_under_proxy(Nodes::start_all_with_key(), Release::Previous);
}

#[test]
fn a_proxy_of_today_keeps_its_connections_while_a_cluster_is_upgraded() {
    upgrade_under_proxy(Nodes::start_all(), Release::Today);
}

fn upgrade_under_proxy(mut nodes: Nodes, release_of_proxy: Release) {
    let proxy = nodes.start_proxy(release_of_proxy);
    let mut application = Application::connect(&proxy);
    let mut client = proxy.connect();

    let count = std::thread::scope(|scope| {
        // The writer stops when the sender is dropped, which a panic does too.
        let (sender, running) = mpsc::channel::<()>();
        let client = &mut client;
        let writer = scope.spawn(move || write_until(client, || running.try_recv() != Err(TryRecvError::Empty)));
        upgrade_and_go_back_once(&mut nodes, &mut application);
        drop(sender);
        writer.join().expect("each write has run once")
    });

    assert_eq!(client.ask("INCR steady").integer(), Some(count + 1));
    assert_eq!(proxy.metric("clients_accepted_total"), 7);
    assert_eq!(proxy.metric("clients"), 7);
    assert!(proxy.metric("resumes_total") >= 3 * 7);
    nodes.expect_equal();
}

/// A leader of each release takes over the tokens, receipts and messages of one of the other.
fn upgrade_and_go_back_once(nodes: &mut Nodes, application: &mut Application) {
    let (old, new) = (Release::Previous, Release::Today);
    let mut step = |nodes: &mut Nodes, change: &dyn Fn(&mut Nodes)| {
        application.round(|| change(nodes));
        nodes.await_writes();
    };

    for (successors, restarted) in [(new, old), (old, new)] {
        let leader = nodes.leader();
        for id in followers_of(leader) {
            if nodes.release(id) != successors {
                step(nodes, &|nodes| nodes.replace(id, successors));
            }
        }
        nodes.pause_followers(leader);
        step(nodes, &|nodes| nodes.kill_before_commit(leader, restarted));
    }

    // The rest is as in the manual: the leader goes last, and hands over when it stops.
    let leader = nodes.leader();
    for id in followers_of(leader).into_iter().chain([leader]) {
        if nodes.release(id) != new {
            step(nodes, &|nodes| nodes.replace(id, new));
        }
    }
    step(nodes, &|nodes| nodes.upgrade());
    step(nodes, &|_| ());
}

/// Increments a counter before and after a large read, without a retry. Returns its last value.
fn write_until(client: &mut Connection, is_done: impl Fn() -> bool) -> i64 {
    let page = "x".repeat(20_000);
    assert!(!client.call(&["SET", "page", &page]).is_error());

    let pipeline = several("INCR steady; GET page; INCR steady");
    let mut count = 0;
    while !is_done() {
        let replies = paced(|| client.ask_all(&pipeline));
        let numbers: Vec<_> = replies.iter().map(Reply::integer).collect();
        assert_eq!(numbers, [Some(count + 1), None, Some(count + 2)], "{replies:?}");
        assert!(replies[1].text().is_some_and(|text| text == page), "{replies:?}");
        count += 2;
    }
    count
}
