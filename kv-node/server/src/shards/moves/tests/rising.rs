//! A move with a rate limit, while keys with rising names replace the old ones.

use std::sync::Arc;
use std::time::Duration;

use kv_store::Op;
use kv_store::unstable::{ReadViewExt, slot_of};
use tokio::time::sleep;

use super::clients::write;
use super::world::World;
use super::{calm_source, number, settle, simulate};
use crate::shards::host::Host;
use crate::shards::moves::orders;

const KEYS_COUNT: u64 = 10;

async fn move_beside_rising_names(world: &Arc<World>) {
    let (source, tag) = calm_source(world).await;
    let name = |number: u64| [b"{", &tag[..], format!("}}{number:06}").as_bytes()].concat();
    let add = async |key: Vec<u8>| write(world, &key, Op::Append { key: &key, value: &[7; 200] }).await;
    for number in 0..KEYS_COUNT {
        add(name(number)).await;
    }

    // The limit allows about one key a second, and several arrive in that time.
    let slots = [slot_of(&tag)].into_iter().collect();
    assert_eq!(source.run(orders::begin_move(&source, &slots, 2, Some(200))).await, Some(Ok(())));
    let mut oldest = 0;
    while source.local().owns(&tag) {
        assert!(oldest < 200, "the move does not end");
        add(name(oldest + KEYS_COUNT)).await;
        write(world, &tag, Op::Delete { keys: vec![&name(oldest)] }).await;
        oldest += 1;
        sleep(Duration::from_millis(200)).await;
    }
    settle(world).await;
}

#[test]
fn a_limited_move_ends_beside_rising_names() {
    simulate(number("KV_SEED").unwrap_or(1), move_beside_rising_names).unwrap_or_else(|failure| panic!("{failure}"));
}
