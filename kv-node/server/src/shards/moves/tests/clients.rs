//! The clients of a simulation, and what they may see.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::linearizability::{Model, Operation, check};
use kv_store::unstable::{ReadViewExt, slot_of};
use kv_store::values::End;
use kv_store::values::list::{ListOp, ListRef};
use kv_store::{Condition, Expiry, ExpiryCondition, Index, Op, Outcome, ReadView};
use tokio::time::{Instant, sleep, timeout};

use super::node::Node;
use super::world::{SHARDS_COUNT, World};
use crate::shards::host::Host;
use crate::shards::ownership::SlotState;

/// With so many elements, a queue is sent as its edits.
const LONG_QUEUE: u64 = 400;
/// A history is checked after so many operations, and at its end.
const CHECK_EVERY: usize = 16;
const TTL_MS: u64 = 600;
/// The offset between two clocks is known only to a round trip.
const CLOCK_ERROR_MS: u64 = 3;
/// Clients soon try another node, so that the slots change while they move.
const READ_TIME_MAX: Duration = Duration::from_millis(50);
const WRITE_TIME_MAX: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Input {
    Fill,
    Push(u64),
    Pop,
    /// Reads the length and the sum of the elements.
    Read,
}

/// A list of numbers.
struct Queue;

impl Model for Queue {
    type Input = Input;
    type Output = (u64, u64);
    type State = VecDeque<u64>;

    fn apply(before: &VecDeque<u64>, input: &Input) -> (VecDeque<u64>, (u64, u64)) {
        let mut queue = before.clone();
        let output = match input {
            Input::Fill | Input::Push(_) => {
                queue.extend(elements_of(*input));
                (queue.len() as u64, 0)
            }
            Input::Pop => (0, queue.pop_front().unwrap_or(0)),
            Input::Read => (queue.len() as u64, queue.iter().sum()),
        };
        (queue, output)
    }

    fn is_read(input: &Input) -> bool {
        *input == Input::Read
    }
}

fn elements_of(input: Input) -> std::ops::RangeInclusive<u64> {
    if let Input::Push(number) = input { number..=number } else { 1..=LONG_QUEUE }
}

fn number_of(element: &[u8]) -> u64 {
    u64::from_be_bytes(element.try_into().expect("a number"))
}

pub(super) enum Answer<T> {
    Known(T),
    Unknown,
    /// No node has served it.
    Refused,
}

/// A node that serves a key as far as it knows, and the rules under which it does.
fn route(world: &Arc<World>, key: &[u8]) -> Option<(Node, Index)> {
    let first = world.any_shard();
    let shards = (first..first + SHARDS_COUNT).map(|shard| 1 + shard % SHARDS_COUNT);
    shards.filter_map(|shard| world.nodes(shard).pop()).find_map(|node| {
        let state = node.local();
        serves(&node, &state, key).then(|| (node, state.rules()))
    })
}

fn serves(node: &Node, state: &ReadView, key: &[u8]) -> bool {
    state.owns(key)
        && node.memory().gate.is_open()
        && (node as &dyn Host).live_in(state).is_ok_and(|own| own.state_of(slot_of(key)) == SlotState::Served)
}

/// Does what a session does.
pub(super) async fn write(world: &Arc<World>, key: &[u8], op: Op<'_>) -> Answer<Outcome> {
    let Some((node, rules)) = route(world, key) else { return Answer::Refused };
    let mut write = node.begin_write(vec![op.encode().expect("valid").into()], rules);
    let outcomes = timeout(WRITE_TIME_MAX, write.outcomes()).await.ok().flatten();
    match outcomes.map(|mut outcomes| outcomes.remove(0)) {
        Some(Outcome::OtherRules) => Answer::Refused,
        Some(outcome) => Answer::Known(outcome),
        None if write.give_up() => Answer::Refused,
        None => Answer::Unknown,
    }
}

async fn read(world: &Arc<World>, key: &[u8]) -> Option<ReadView> {
    let (node, _) = route(world, key)?;
    let read = async { node.current().await.ok().filter(|state| serves(&node, state, key)) };
    timeout(READ_TIME_MAX, node.run(read)).await.ok()??
}

async fn perform(world: &Arc<World>, key: &[u8], input: Input) -> Answer<(u64, u64)> {
    let elements: Vec<[u8; 8]> = elements_of(input).map(u64::to_be_bytes).collect();
    let op = match input {
        Input::Read => {
            let Some(state) = read(world, key).await else { return Answer::Refused };
            let list = ListRef::of(state.get(key)).expect("a list");
            return Answer::Known((list.len(), list.range(0..list.len()).map(number_of).sum()));
        }
        Input::Pop => ListOp::Pop { end: End::Front, count: 1, others: Vec::new() },
        _ => ListOp::Push { end: End::Back, values: elements.iter().map(|one| &one[..]).collect(), if_present: false },
    };
    match write(world, key, op.on(key)).await {
        Answer::Known(Outcome::Popped { elements, .. }) => Answer::Known((0, number_of(&elements[0]))),
        Answer::Known(Outcome::Length(length) | Outcome::Count(length)) => Answer::Known((length, 0)),
        Answer::Known(_) => Answer::Known((0, 0)),
        Answer::Unknown => Answer::Unknown,
        Answer::Refused => Answer::Refused,
    }
}

/// Uses a queue until `end`, reads it once it can, and checks the history.
pub(super) async fn use_queue(world: Arc<World>, key: String, is_long: bool, end: Instant) {
    let (mut history, mut unknown_count) = (Vec::new(), 0);
    for step in 1.. {
        let is_last = Instant::now() >= end;
        let input = match world.below(5) {
            _ if step == 1 && is_long => Input::Fill,
            // Each write without an answer doubles the search.
            _ if is_last || unknown_count == 6 => Input::Read,
            0 | 1 => Input::Push(1000 + step),
            2 | 3 => Input::Pop,
            _ => Input::Read,
        };
        match perform(&world, key.as_bytes(), input).await {
            Answer::Known(output) => {
                world.state.lock().counts.operations += 1;
                history.push(Operation { called: 2 * step, returned: Some((2 * step + 1, output)), input })
            }
            Answer::Unknown => {
                unknown_count += 1;
                history.push(Operation { called: 2 * step, returned: None, input });
            }
            Answer::Refused if Instant::now() < end + super::CALM_TIME => {
                world.pause(20).await;
                continue;
            }
            Answer::Refused => return world.report(format!("{key} is not served")),
        }
        // A run with a violation ends early.
        if (is_last || history.len() % CHECK_EVERY == 0)
            && let Err(contradiction) = check::<Queue>(&history)
        {
            let unexplained: Vec<_> = contradiction.unexplained.iter().map(|at| &history[*at]).take(2).collect();
            return world.report(format!("{key} is not linearizable: {unexplained:?}"));
        }
        if is_last {
            return;
        }
        think(&world, key.as_bytes()).await;
    }
}

/// Operations take most of a run's CPU time, so they are frequent only while their key moves.
async fn think(world: &World, key: &[u8]) {
    for _ in 0..20 {
        world.pause(50).await;
        if world.is_moving(key) {
            return;
        }
    }
}

/// Takes a lock with a TTL, and renews it until that is too late. It must not end early, and not
/// come back.
pub(super) async fn hold_lock(world: Arc<World>, name: String, value_bytes: usize, end: Instant) {
    let value = vec![7; value_bytes];
    for number in (0..).take_while(|_| Instant::now() < end) {
        // The hash tag keeps the slot.
        let key = format!("{{{name}}}{number}").into_bytes();
        let (condition, deadline, mut until_ms) = (Condition::Always, Expiry::In(TTL_MS), world.now_ms() + TTL_MS);
        let put = Op::Put { key: &key, value: &value, condition, deadline, want_previous: false };
        let mut is_known = matches!(write(&world, &key, put).await, Answer::Known(_));
        let mut absent_count = 0;
        while is_known && absent_count < 3 && Instant::now() < end {
            match (absent_count, world.below(2)) {
                (0, 0) => world.pause(TTL_MS + 100).await,
                // The copy of a moving lock expires before this renewal reaches it.
                (0, _) => sleep(Duration::from_millis(until_ms.saturating_sub(world.now_ms() + world.below(20)))).await,
                _ => world.pause(60).await,
            }
            let (called_ms, condition) = (world.now_ms(), ExpiryCondition::Always);
            let renew = Op::ExpireIn { key: &key, after_ms: TTL_MS as i64, condition, want_value: true };
            let violation = match write(&world, &key, renew).await {
                Answer::Known(Outcome::Previous { value: Some(found), .. }) => {
                    until_ms = called_ms + TTL_MS;
                    (absent_count > 0 || found != value).then_some("has come back, or has another value")
                }
                Answer::Known(_) => {
                    world.state.lock().counts.expiries += u64::from(absent_count == 0);
                    absent_count += 1;
                    (world.now_ms() + tolerance_ms(&world) < until_ms).then_some("has expired early")
                }
                answer => {
                    is_known = matches!(answer, Answer::Refused);
                    None
                }
            };
            if let Some(violation) = violation {
                world.report(format!("lock {} {violation}; its TTL ends at {until_ms} ms", key.escape_ascii()));
            }
        }
        world.pause(20).await;
    }
}

/// How much too early a lock may expire.
fn tolerance_ms(world: &World) -> u64 {
    let tolerances = (1..=SHARDS_COUNT).map(|shard| world.with(shard, |shard| shard.cluster.time_tolerance()));
    CLOCK_ERROR_MS + tolerances.max().unwrap_or_default().as_millis() as u64
}
