//! A move from a leader whose copy of a moving key is wrong. The random fault of a wrong state
//! changes only keys that do not move.

use std::sync::Arc;
use std::time::Duration;

use kv_store::{Condition, Expiry, Op, Outcome};
use tokio::time::sleep;

use super::clients::{Answer, write};
use super::workload::under_rules;
use super::world::World;
use super::{calm_source, number, order_move, settle, simulate};
use crate::planted::{Mistake, PLANTED};
use crate::shards::host::Host;

/// The leader diverges when its state has been confirmed so many times.
async fn move_a_wrong_key(world: &Arc<World>, confirmations: u64) {
    let (source, key) = calm_source(world).await;
    let (condition, deadline) = (Condition::Always, Expiry::None);
    let put = |value| Op::Put { key: &key, value, condition, deadline, want_previous: false };
    assert!(matches!(write(world, &key, put(b"right")).await, Answer::Known(Outcome::Done)));
    order_move(&source, &key).await;

    while world.state.lock().counts.confirmations < confirmations {
        sleep(Duration::from_millis(1)).await;
    }
    let wrong = under_rules(put(b"wrong").encode().expect("valid").into(), source.local().rules());
    source.with(|cluster, process| cluster.execute_alone(process, &wrong));
    settle(world).await;

    let moved = world.leader(2).expect("it has a leader").local();
    let value = moved.get(&key).map(|stored| stored.value.escape_ascii().to_string());
    if value.as_deref() != Some("right") {
        world.report(format!("the target has {value:?}"));
    }
}

#[test]
#[ignore = "simulates three shards"]
fn a_diverged_leader_does_not_hand_over_its_keys() {
    let seed = number("KV_SEED").unwrap_or(1);
    let diverge_after = |count| simulate(seed, async |world| move_a_wrong_key(world, count).await);
    // Before the copy, and between the rehearsal and the freeze.
    for confirmations in [0, 1] {
        diverge_after(confirmations).unwrap_or_else(|failure| panic!("{failure}"));
    }
    PLANTED.set(Some(Mistake::UnconfirmedStateReleased));
    let failure = diverge_after(1).expect_err("the mistake is found");
    assert!(failure.contains("the target has Some(\"wrong\")"), "{failure}");
}
