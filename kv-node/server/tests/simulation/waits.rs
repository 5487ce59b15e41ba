//! Counts the syncs that requests wait for, on an undisturbed cluster whose CPU takes no time.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use crate::resp::{Socket, Value, words};
use crate::scene::{Route, Scene};
use crate::steady::{NEAR, Routes, SYNC, play};
use crate::system::now;

/// The resolution of the clients' timers, which is half a sync.
const TICK: Duration = Duration::from_millis(1);
const CROWD_COUNT: usize = 2000;

const READ: &str = "GET read";
const WRITE: &str = "INCR written";
const SCRIPT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1 scripted";

async fn connect(scene: &Scene, route: Route, count: usize) -> Vec<Socket> {
    let connect = async |_| {
        let mut socket = scene.connect(route, "client");
        socket.ask("PING").await.expect("the node answers");
        socket
    };
    join_all((0..count).map(connect)).await
}

async fn receive(socket: &mut Socket) {
    let reply = socket.next().await.expect("the connection stays");
    assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
}

/// How long a crowd waits whose requests arrive in the middle of another client's.
async fn wait_of_crowd(scene: &Scene, route: Route, request: &str) -> Duration {
    let mut sockets = connect(scene, route, 1 + CROWD_COUNT).await;
    // The node learns how long an answer takes.
    sockets[0].ask(request).await.expect("the node answers");
    sleep(TICK).await;
    sockets[0].send_whole(&[words(request)]);
    sleep(TICK).await;

    let sent_at = now();
    for socket in &mut sockets[1..] {
        socket.send_whole(&[words(request)]);
    }
    join_all(sockets.iter_mut().map(receive)).await;
    now() - sent_at
}

/// The sorted waits on four connections that get these requests in turn, without regard to replies.
async fn waits_on_shared_connections(scene: &Scene, route: Route, requests: &[&str]) -> Vec<Duration> {
    const REQUESTS_COUNT: usize = 100;
    // A connection counts as shared after the first of its requests has waited behind another.
    const WARM_UP_COUNT: usize = 10;

    let client = async |(number, mut socket): (usize, Socket)| {
        let mut sent_at = Vec::new();
        let mut waits = Vec::new();
        let mut next_at = tokio::time::Instant::now();
        while waits.len() < REQUESTS_COUNT {
            tokio::select! {
                () = receive(&mut socket) => waits.push(now() - sent_at[waits.len()]),
                () = tokio::time::sleep_until(next_at), if sent_at.len() < REQUESTS_COUNT => {
                    socket.send_whole(&[words(requests[(number + sent_at.len()) % requests.len()])]);
                    sent_at.push(now());
                    // Pauses let the connection be idle when a commit begins.
                    next_at += TICK * [1, 1, 1, 5][(number + sent_at.len()) % 4];
                }
            }
        }
        waits.split_off(WARM_UP_COUNT)
    };
    let sockets = connect(scene, route, 4).await;
    let mut waits = join_all(sockets.into_iter().enumerate().map(client)).await.concat();
    waits.sort();
    waits
}

fn assert_within(name: &str, wait: Duration, unit: Duration, count_max: f64) {
    let count = wait.div_duration_f64(unit);
    assert!(count <= count_max, "{name}: {count:.2} times {unit:?}");
}

#[test]
fn the_writes_of_a_crowd_share_the_next_sync() {
    play(NEAR, |scene, Routes { leader, follower }| async move {
        assert_within("leader", wait_of_crowd(&scene, leader, WRITE).await, SYNC, 2.0);
        assert_within("follower", wait_of_crowd(&scene, follower, WRITE).await, SYNC, 2.0);
        // Their round first waits in vain for the client of the last one.
        assert_within("scripts", wait_of_crowd(&scene, leader, SCRIPT).await, SYNC, 3.1);
    });
}

#[test]
fn the_reads_of_a_crowd_share_a_round_trip() {
    const DELAY: Duration = Duration::from_micros(200);
    play(DELAY, |scene, Routes { leader, follower }| async move {
        for (name, route) in [("leader", leader), ("follower", follower)] {
            assert_within(name, wait_of_crowd(&scene, route, READ).await, 2 * DELAY, 1.5);
        }
    });
}

#[test]
fn a_write_on_a_shared_connection_makes_the_next_sync() {
    play(NEAR, |scene, Routes { leader, follower }| async move {
        let rows: [(&str, Route, &[&str]); 5] = [
            ("leader", leader, &[WRITE, READ, WRITE]),
            ("follower", follower, &[WRITE, READ, WRITE]),
            ("only scripts", leader, &[SCRIPT]),
            ("scripts and writes", leader, &[SCRIPT, WRITE, WRITE, READ, WRITE]),
            ("proxy", Route::Proxy, &[WRITE]),
        ];
        for (name, route, requests) in rows {
            let waits = waits_on_shared_connections(&scene, route, requests).await;
            assert_within(name, waits[waits.len() - 1], SYNC, 2.1);
        }
    });
}

#[test]
fn a_script_on_a_shared_connection_of_a_follower_makes_the_next_sync() {
    play(NEAR, |scene, Routes { follower, .. }| async move {
        for requests in [&[SCRIPT, WRITE, WRITE, READ, WRITE][..], &[SCRIPT]] {
            let waits = waits_on_shared_connections(&scene, follower, requests).await;
            assert_within("most", waits[waits.len() * 19 / 20], SYNC, 2.1);
            // The leader cannot tell that they are shared, so a few rounds wait for them in vain.
            assert_within("all", waits[waits.len() - 1], SYNC, 3.1);
        }
    });
}
