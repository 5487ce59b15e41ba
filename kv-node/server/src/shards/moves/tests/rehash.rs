//! A move between shards whose sums or digests are not of one kind.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};
use kv_store::unstable::{ReadViewExt, slot_of};
use kv_store::values::set::{SetOp, SetRef};
use kv_store::{Op, Outcome};
use tokio::time::sleep;

use super::clients::{Answer, write};
use super::world::World;
use super::{calm_source, number, settle, simulate};
use crate::shards::calls::{Attempt, Failure, Message, Request};
use crate::shards::host::Host;
use crate::shards::moves::{orders, target};
use crate::shards::ownership::Ownership;

const MEMBERS_COUNT: u64 = 300;

async fn switch(world: &Arc<World>, shard: u64) {
    let leader = world.leader(shard).expect("it has a leader");
    let value = Some(HashFunction::Highway.name().as_bytes());
    let op = Op::SetSetting { name: HASH_FUNCTION_SETTING, value, is_rule: false }.encode().expect("valid");
    let outcomes = leader.run((&leader as &dyn Host).submit_while(&[op.into()], |_, _| Ok(()))).await;
    assert_eq!(outcomes, Some(Ok(vec![Outcome::Done])));
}

async fn switch_during_a_move(world: &Arc<World>) {
    let (source, key) = calm_source(world).await;
    let members: Vec<[u8; 8]> = (0..MEMBERS_COUNT).map(u64::to_be_bytes).collect();
    // Each is a page of the copy, which the rate limit delays by seconds.
    let keys = ["a", "b", "c"].map(|suffix| [b"{", &key[..], b"}", suffix.as_bytes()].concat());
    for key in &keys {
        let add = SetOp::Add { members: members.iter().map(|member| &member[..]).collect() };
        assert!(matches!(write(world, key, add.on(key)).await, Answer::Known(Outcome::Count(MEMBERS_COUNT))));
    }
    let slots = [slot_of(&key)].into_iter().collect();
    assert_eq!(source.run(orders::begin_move(&source, &slots, 2, Some(2000))).await, Some(Ok(())));
    sleep(Duration::from_secs(2)).await;
    switch(world, 2).await;
    switch(world, 1).await;
    assert!(Ownership::of(&source.local()).is_some_and(|own| own.outgoing.is_some()), "the move is over already");

    settle(world).await;
    let state = world.leader(2).expect("it has a leader").local();
    assert_eq!((state.hash_function(), state.audited_digest()), (HashFunction::Highway, state.digest()));
    for key in &keys {
        assert!(state.owns(key));
        assert_eq!(SetRef::of(state.get(key)).expect("a set").len(), MEMBERS_COUNT);
    }
}

#[test]
fn a_move_goes_on_while_its_shards_switch_their_hash_function() {
    simulate(number("KV_SEED").unwrap_or(1), switch_during_a_move).unwrap_or_else(|failure| panic!("{failure}"));
}

async fn ask_for_the_first_digest(world: &Arc<World>) {
    calm_source(world).await;
    let leader = world.leader(2).expect("it has a leader");
    let head = Request::List { attempt: Attempt { from: 1, number: 1 }, at_ms: 0, is_described: false };
    let reply = leader.run(target::answer(&leader, Message { head, items: vec![Bytes::new()] })).await;
    assert!(matches!(reply, Some(Err(Failure::Refused(why))) if why.contains("upgrade the source")));
}

#[test]
fn a_target_refuses_a_digest_that_it_does_not_have() {
    simulate(1, ask_for_the_first_digest).unwrap_or_else(|failure| panic!("{failure}"));
}
