//! Races of moves that seeds have found.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::mover::{move_slot, wait_for};
use super::moving_slot;
use super::owners::Owners;
use crate::layout::{MOVING_TAG, proxy_port_of};
use crate::resp::{Value, words};
use crate::scene::Route;
use crate::steady::play_on_shards;

fn moved_to(shard: usize) -> Value {
    Value::Error(format!("MOVED {} 127.0.0.1:{}", moving_slot(), proxy_port_of(shard)))
}

#[test]
fn a_blocked_client_that_resumes_during_a_hand_over_waits_for_its_end() {
    play_on_shards(2, |scene| async move {
        let source = wait_for(&scene, Owners::at_rest).await;
        let mut client = scene.connect(Route::ShardPort(source), "client");
        let created = client.ask(&format!("XGROUP CREATE {MOVING_TAG} workers 0 MKSTREAM")).await;
        assert_eq!(created.expect("the connection stays").texts(), ["OK"]);
        // Its first attempt finds nothing, and leaves a receipt.
        client.send_whole(&[words(&format!("XREADGROUP GROUP workers one BLOCK 0 STREAMS {MOVING_TAG} >"))]);
        sleep(Duration::from_millis(50)).await;

        let moving = Arc::clone(&scene);
        tokio::spawn(async move { move_slot(&moving).await });
        wait_for(&scene, |owners| owners.is_released().then_some(())).await;
        scene.bus.partition(Duration::from_millis(300));
        scene.links.lock().iter().for_each(|link| link.cut());
        sleep(Duration::from_millis(250)).await;
        assert!(scene.owners.borrow().is_released(), "the hand-over has ended before the resume");

        assert_eq!(client.next().await.expect("the connection stays"), moved_to(1 - source));
    });
}

#[test]
fn a_shard_whose_clock_is_behind_redirects_as_soon_as_it_has_returned_a_slot() {
    play_on_shards(1, |scene| async move {
        assert_eq!(wait_for(&scene, Owners::at_rest).await, 1, "the slot begins where the clocks are ahead");
        move_slot(&scene).await;
        let mut client = scene.connect(Route::ShardPort(0), "client");
        let read = format!("GET {MOVING_TAG}");
        assert_eq!(client.ask(&read).await.expect("the connection stays"), Value::Nil);
        sleep(Duration::from_millis(100)).await;

        // The last report of the other shard still has its own release, and not the slot.
        move_slot(&scene).await;
        scene.bus.partition(Duration::from_secs(1));
        assert_eq!(client.ask(&read).await.expect("the connection stays"), moved_to(1));
    });
}
