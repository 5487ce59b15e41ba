//! The steps around a client's change of users, functions, settings or indexes.
//!
//! 1. The node asks all shards which of them has the lowest number.
//! 2. It takes a [turn](super::turns) from the lowest one that answers.
//! 3. It takes the items of all shards, makes the change on its own shard, and stamps it.
//! 4. It ends the turn, and sends its items to all shards.
//! 5. It reads their rosters, to see whether it has overlooked a shard.
//!
//! The change is confirmed only if all shards have answered, and its turn was exclusive. So of two
//! confirmed changes, one was stored before the other took the items of that shard.
//!
//! That also holds while the lowest number changes. A change is confirmed only if all shards have
//! named the same number before it, and its own shard still does after it. So one that is ordered
//! by the old shard was stored before any that is ordered by the new one took its turn.

use futures::future::join_all;
use thiserror::Error;

use super::items::{self, Items};
use super::patience::Patience;
use super::turns::{Turn, first_shard};
use super::{Merge, catch_up_with, closing_op, merge, others_in, send_all};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, Failure, Request, TurnCall};
use crate::shards::host::{CALL_TIME_MAX, Host};
use crate::shards::membership::gossip::tell_all_with;
use crate::shards::names;
use crate::shards::ownership::Holders;

/// A change that has begun. If it is dropped, its turn ends after a time limit.
pub(crate) struct Change {
    order: Order,
    /// The shards that did not answer before the change.
    silent: Result<Vec<u64>, Failure>,
    /// The digest of the items before the change.
    digest: Option<u64>,
    /// The shards that this one knew before the change.
    holders: Holders,
}

enum Order {
    /// The change needs no turn.
    Unordered,
    /// It has a turn. `first` is the lowest number, if the shards agree on that.
    InTurn { turn: Turn, first: Option<u64> },
    /// The ordering shard has failed to give it a turn.
    OutOfTurn,
}

/// Why a change that was made is not confirmed.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum Unconfirmed {
    #[error("the change is made, but has not reached {0} yet: that happens by itself")]
    Unreached(String),
    #[error("the change is made, but may have overlapped with another one, and only one may remain: check the result")]
    Overlapped,
}

impl Change {
    /// Waits for a turn, and brings this shard up to date.
    pub(crate) async fn begin(host: &dyn Host) -> Change {
        let mut change = Change::new(Order::OutOfTurn);
        change.silent = change.prepare(host).await;
        change
    }

    /// Brings this shard up to date for a long request, which takes a turn only for its last step.
    pub(crate) async fn begin_without_turn(host: &dyn Host) -> Change {
        let mut change = Change::new(Order::Unordered);
        change.silent = match change.read_roster(host).await {
            Ok(shards) => catch_up_with(host, &shards, Patience::FOR_ALL).await,
            Err(failure) => Err(failure),
        };
        change
    }

    fn new(order: Order) -> Change {
        Change { order, silent: Ok(Vec::new()), digest: None, holders: Holders::new() }
    }

    /// Notes who holds the seats, and returns the other shards.
    async fn read_roster(&mut self, host: &dyn Host) -> Result<Vec<u64>, Failure> {
        let own = host.current_ownership().await?;
        self.holders = own.holders();
        others_in(host, &own)
    }

    /// Returns the shards that have not answered.
    async fn prepare(&mut self, host: &dyn Host) -> Result<Vec<u64>, Failure> {
        let shards = self.read_roster(host).await?;
        let mut poll = Poll::of(host, shards).await;
        self.order = poll.take_turn(host).await;

        if !planted::is(Mistake::StampedWithoutAsking) {
            poll.silent.extend(catch_up_with(host, &poll.answering, Patience::FOR_ALL).await?);
        }
        let state = host.current().await?;
        if items::has_unclosed_merge(&state) {
            // Another node may still submit the same merge, which would undo this change. If the
            // op meets other rules, so does that merge.
            host.submit(vec![closing_op(host, &state, None)?], state.rules()).await?;
        }
        self.digest = Some(items::digest(&items::of(&state, None)?.0));
        Ok(poll.silent)
    }

    /// Ends a change that was refused.
    pub(crate) async fn cancel(self, host: &dyn Host) {
        if let Order::InTurn { turn, .. } = self.order {
            turn.end(host).await;
        }
    }

    /// Ends a change that was made, and sends it to the other shards.
    pub(crate) async fn finish(self, host: &dyn Host) -> Result<(), Unconfirmed> {
        // With the least stamp, a stalled change loses against those that have overtaken it.
        let is_overdue = matches!(&self.order, Order::InTurn { turn, .. } if turn.is_overdue());
        let how = if is_overdue { Merge::Newer } else { Merge::AfterChange };
        let stamped = merge(host, &Items::new(), how).await;
        let is_unchanged = stamped.as_ref().is_ok_and(|items| Some(items::digest(items)) == self.digest);

        let is_in_order = match self.order {
            Order::Unordered => true,
            Order::InTurn { turn, first } => {
                turn.end(host).await && first_shard(host).await.is_ok_and(|number| Some(number) == first)
            }
            Order::OutOfTurn => false,
        };

        let patience = self.silent.as_deref().map_or(Patience::None, Patience::ForAllBut);
        let unconfirming = match stamped {
            Ok(_) => deliver(host, &self.holders, patience).await,
            Err(failure) => Err(failure),
        };
        match unreached(self.silent, unconfirming) {
            Some(shards) => Err(Unconfirmed::Unreached(shards)),
            None if is_in_order || is_unchanged => Ok(()),
            None => Err(Unconfirmed::Overlapped),
        }
    }
}

/// Sends the items to all other shards. Returns those that have not confirmed, or else those whose
/// seats have changed.
///
/// A newcomer [inherits](super::inheritance) from a shard that has it in its roster. So it either
/// gets these items that way, or is in one of the rosters that are read after they have arrived.
async fn deliver(host: &dyn Host, known: &Holders, patience: Patience<'_>) -> Result<Vec<u64>, Failure> {
    let missing = send_all(host, Merge::Newer, patience).await?;
    // A cluster without an id has no roster.
    if !missing.is_empty() || known.is_empty() || planted::is(Mistake::NewcomerOverlooked) {
        return Ok(missing);
    }

    let mut missing = tell_all_with(host, patience).await?;
    let holders = host.current_ownership().await?.holders();
    missing.extend(holders.symmetric_difference(known).map(|(shard, _)| *shard));
    Ok(missing)
}

/// Names the shards that may not have a change: those that have not answered before it, and those
/// that have not confirmed it. One that has not answered before may have a change that beats it.
fn unreached(before: Result<Vec<u64>, Failure>, after: Result<Vec<u64>, Failure>) -> Option<String> {
    let (Ok(mut shards), Ok(after)) = (before, after) else { return Some("the other shards".to_owned()) };
    shards.extend(after);
    shards.sort_unstable();
    shards.dedup();
    (!shards.is_empty()).then(|| names(&shards))
}

/// What the other shards say about who orders changes.
struct Poll {
    answering: Vec<u64>,
    silent: Vec<u64>,
    /// The lowest number, unless the shards disagree on it.
    first: Option<u64>,
}

impl Poll {
    async fn of(host: &dyn Host, shards: Vec<u64>) -> Poll {
        let locate = |shard| host.call(shard, Request::Turn(TurnCall::Locate).into(), CALL_TIME_MAX);
        let ask = |&shard: &u64| Patience::FOR_ALL.call(shard, move || locate(shard));
        let replies = join_all(shards.iter().map(ask)).await;

        let first = Some(lowest(host, &shards));
        let mut poll = Poll { answering: Vec::new(), silent: Vec::new(), first };
        for (shard, reply) in shards.into_iter().zip(replies) {
            match reply.map(|answer| answer.head) {
                Ok(Answer::FirstShard { number }) if Some(number) == first => {}
                Ok(_) => poll.first = None,
                Err(_) => {
                    poll.silent.push(shard);
                    continue;
                }
            }
            poll.answering.push(shard);
        }
        poll
    }

    async fn take_turn(&self, host: &dyn Host) -> Order {
        // The log of a single shard orders its changes.
        if self.answering.is_empty() {
            return Order::Unordered;
        }
        match Turn::take(host, lowest(host, &self.answering)).await {
            Ok(turn) => Order::InTurn { turn, first: self.first },
            Err(_) => Order::OutOfTurn,
        }
    }
}

/// The lowest number among this shard and these others.
fn lowest(host: &dyn Host, others: &[u64]) -> u64 {
    others.iter().copied().fold(host.options().shard, u64::min)
}
