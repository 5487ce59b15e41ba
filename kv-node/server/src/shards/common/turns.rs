//! The turns with which one shard orders the [changes](super::change) of all.
//!
//! ```text
//! turn := ticket:u64        a key of the system space, with the ticket of the last turn
//! ```
//!
//! The leader begins a turn by storing a new ticket. A turn was exclusive if a linearizable read at
//! its end still finds that ticket. That holds across failovers, and needs no clock.
//!
//! The queue and the time limit are in the leader's memory. They only keep turns from overlapping
//! in the usual case, and do not matter for safety.

use std::time::Duration;

use bytes::Bytes;
use kv_store::{Outcome, Space};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::items::writing_ops;
use super::patience::Patience;
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, CallResult, Failure, Request, TurnCall};
use crate::shards::directory::registered;
use crate::shards::host::{CALL_TIME_MAX, Host, starting};

const KEY: &[u8] = b"turn";
/// After this time, a turn goes to the next change that asks. Its node may have died.
pub(in crate::shards) const TURN_TIME_MAX: Duration = Duration::from_secs(5);
/// How long one call waits in the queue. The caller then asks again, so it notices a dead leader.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);

/// The right to make a change.
pub(super) struct Turn {
    shard: u64,
    ticket: u64,
    taken_at: Instant,
}

impl Turn {
    /// Waits for a turn of this shard.
    pub(super) async fn take(host: &dyn Host, shard: u64) -> Result<Turn, Failure> {
        loop {
            match call(host, shard, TurnCall::Take).await? {
                Answer::Turn { ticket: Some(ticket) } => return Ok(Turn { shard, ticket, taken_at: Instant::now() }),
                Answer::Turn { ticket: None } => {}
                _ => return Err(Failure::malformed()),
            }
        }
    }

    /// Whether it has lasted so long that another turn may have begun. This is only a hint.
    pub(super) fn is_overdue(&self) -> bool {
        self.taken_at.elapsed() > TURN_TIME_MAX
    }

    /// Lets the next turn begin. Returns whether it is certain that none has begun before.
    pub(super) async fn end(self, host: &dyn Host) -> bool {
        let answer = call(host, self.shard, TurnCall::End { ticket: self.ticket }).await;
        answer == Ok(Answer::Turn { ticket: Some(self.ticket) }) || planted::is(Mistake::LostTurnConfirmed)
    }
}

/// Asks the leader of a shard, which may be this node's own.
async fn call(host: &dyn Host, shard: u64, request: TurnCall) -> Result<Answer, Failure> {
    let ask = || async {
        if shard == host.options().shard && host.is_leader() {
            answer(host, request).await
        } else {
            host.call(shard, Request::Turn(request).into(), QUEUE_TIME_MAX + CALL_TIME_MAX).await
        }
    };
    Ok(Patience::FOR_ALL.call(shard, ask).await?.head)
}

/// The lowest number among the shards, by the current state of this one.
pub(super) async fn first_shard(host: &dyn Host) -> Result<u64, Failure> {
    let own = host.current_ownership().await?;
    registered(&host.local(), &own).first().copied().ok_or_else(starting)
}

pub(in crate::shards) async fn answer(host: &dyn Host, request: TurnCall) -> CallResult {
    let queue = &host.memory().turns;
    let answer = match request {
        TurnCall::Locate => Answer::FirstShard { number: first_shard(host).await? },
        TurnCall::Take => {
            let ticket = timeout(QUEUE_TIME_MAX, queue.enter()).await.ok();
            if let Some(ticket) = ticket {
                store(host, ticket).await.inspect_err(|_| queue.leave(ticket))?;
            }
            Answer::Turn { ticket }
        }
        TurnCall::End { ticket } => {
            let state = host.current().await;
            queue.leave(ticket);
            let last = state?.get_in(Space::SYSTEM, KEY).and_then(|stored| stored.value.try_into().ok());
            Answer::Turn { ticket: last.map(u64::from_be_bytes) }
        }
    };
    Ok(answer.into())
}

async fn store(host: &dyn Host, ticket: u64) -> Result<(), Failure> {
    let ops = writing_ops(&[(KEY.into(), Some(Bytes::copy_from_slice(&ticket.to_be_bytes())))].into());
    match host.submit_while(&ops, |_, _| Ok(())).await?.into_iter().find(Outcome::is_failure) {
        None => Ok(()),
        Some(refusal) => Err(Failure::Interrupted(format!("the turn cannot be stored: {refusal:?}"))),
    }
}

/// The changes that wait at this node for their turn.
#[derive(Default)]
pub(in crate::shards) struct Queue {
    /// Is held by the change whose turn is next.
    front: Mutex<()>,
    /// The ticket of the running turn, and the end of its time.
    running: watch::Sender<Option<(u64, Instant)>>,
}

impl Queue {
    /// Waits for the end of the running turn, and returns the ticket of a new one.
    async fn enter(&self) -> u64 {
        let _front = self.front.lock().await;
        let running = *self.running.borrow();
        if let Some((_, deadline)) = running {
            let _ = timeout_at(deadline, self.running.subscribe().wait_for(Option::is_none)).await;
        }

        let ticket = fastrand::u64(..);
        self.running.send_replace(Some((ticket, Instant::now() + TURN_TIME_MAX)));
        ticket
    }

    fn leave(&self, ticket: u64) {
        self.running.send_if_modified(|running| running.take_if(|(own, _)| *own == ticket).is_some());
    }
}
