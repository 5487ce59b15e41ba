//! Where in the log a subscription begins.
//!
//! It must get every message that is published after `SUBSCRIBE` has arrived. A read index cannot
//! tell which those are: it is taken later, and so covers some of them. Instead, a message is left
//! out only if there is proof that it is older:
//!
//! | proof | leaves out |
//! |---|---|
//! | its entry was durable on this node on arrival | what is not applied yet, also after a restart |
//! | the leader had committed it before arrival | what this node has missed while it lagged |
//!
//! An entry that is not durable yet may have arrived together with the request, and after it. The
//! leader is asked only if a message comes before this node is known to be up to date.
//!
//! Many clients subscribe, and then read whether the event has happened already. So a read must see
//! the entry of each message that is left out. The leader leaves out no others, and on any other
//! node the confirmation waits for their commit.
//!
//! ```text
//! call   := 18  age in microseconds:u64
//! answer := an index that was committed at least that long ago:u64
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::OptionFuture;
use kv_repl::unstable::{LogEnd, ReplicaExt};
use kv_repl::{Replica, Role};
use kv_store::{Index, Store};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::clients::mailbox::Gate;
use crate::node::calls;
use crate::planted::{self, Mistake};
use crate::replication::Replication;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The samples cover a minute.
const SAMPLES_COUNT_MAX: usize = 600;
/// The age in a call is raised by this, and a slower answer does not count.
const CALL_TIME_MAX: Duration = Duration::from_millis(500);
/// The longest wait of a confirmation for a commit. A node without a quorum confirms it too.
pub(crate) const COMMIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The commit index of this node at recent moments, the oldest first.
pub(crate) struct Timeline {
    replication: Arc<Replication>,
    samples: Mutex<VecDeque<(Instant, Index)>>,
}

impl Timeline {
    pub(super) fn new(replication: Arc<Replication>) -> Timeline {
        Timeline { replication, samples: Mutex::default() }
    }

    fn sampled_before(&self, age: Duration) -> Index {
        self.samples.lock().iter().rev().find(|(at, _)| at.elapsed() >= age).map_or(Index::ZERO, |(_, index)| *index)
    }

    pub(crate) fn answer_call(&self, age_us: &[u8]) -> Option<Bytes> {
        let age = Duration::from_micros(u64::from_le_bytes(age_us.try_into().ok()?));
        Some(Bytes::copy_from_slice(&self.sampled_before(age).get().to_le_bytes()))
    }

    /// Ready when reads see all entries whose messages the present subscriptions leave out.
    pub(crate) fn skipped_are_visible(&self) -> impl Future<Output = ()> + use<> {
        let replica = self.replication.backend.replica().cloned();
        let replica = replica.filter(|_| !planted::is(Mistake::UncommittedMessageSkipped));
        let waiting = replica.map(|replica| {
            let end = replica.visible_log_end();
            timeout(COMMIT_WAIT_MAX, async move { replica.wait_until_visible(end).await })
        });
        OptionFuture::from(waiting).map(drop)
    }

    /// Samples the commit index, for ever.
    pub(crate) async fn record(&self) {
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let committed =
                self.replication.backend.replica().map_or(Index::ZERO, |replica| replica.summary().committed);
            let samples = &mut *self.samples.lock();
            if samples.len() == SAMPLES_COUNT_MAX {
                samples.pop_front();
            }
            samples.push_back((Instant::now(), committed));
        }
    }

    /// An index that was committed before `moment`; 0 if none is known.
    async fn committed_before(&self, moment: Instant) -> Index {
        if let Some(index) = self.ask_for_committed(moment).await {
            return index;
        }
        // This waits for a leader, and for the connections to it.
        match self.replication.backend.barrier().await {
            Ok(_) => self.ask_for_committed(moment).await.unwrap_or(Index::ZERO),
            Err(_) => Index::ZERO,
        }
    }

    async fn ask_for_committed(&self, moment: Instant) -> Option<Index> {
        if self.replication.backend.role() == Role::Leader {
            return Some(self.sampled_before(moment.elapsed() + SAMPLE_INTERVAL));
        }
        let asked_at = Instant::now();
        let age_us = (asked_at.duration_since(moment) + CALL_TIME_MAX).as_micros() as u64;
        let call = move || [&[calls::COMMITTED_BEFORE][..], &age_us.to_le_bytes()].concat().into();
        let answer = timeout(CALL_TIME_MAX, self.replication.backend.call_leader(Box::new(call))).await.ok()?.ok()?;
        // A leader that runs no server answers nothing.
        let index = answer[..].try_into().map_or(0, u64::from_le_bytes);
        (asked_at.elapsed() <= CALL_TIME_MAX).then_some(Index::new(index))
    }
}

/// The end of the entries whose messages a new subscription skips.
fn skipped_end(replica: &Replica<Store>) -> LogEnd {
    if planted::is(Mistake::UncommittedMessageSkipped) { replica.log_end() } else { replica.visible_log_end() }
}

/// The beginning of the subscriptions of one request.
pub(crate) struct Start {
    handled_at: Instant,
    log_end: LogEnd,
    /// The messages up to this entry are left out in any case.
    after: Index,
    /// `None` on the leader, which cannot lag.
    committed_before: Option<Gate>,
}

/// What a subscription does with a message.
pub(super) enum Verdict {
    Skip,
    Deliver(Option<Gate>),
}

impl Start {
    pub(crate) fn now(timeline: &Arc<Timeline>) -> Arc<Start> {
        // The request may have waited in its socket while this process was paused. But sockets are
        // read between two samples, and the last sample may be from just after the pause.
        let arrived_after =
            timeline.samples.lock().iter().nth_back(2).map_or(timeline.replication.started, |(at, _)| *at);
        let log_end = timeline.replication.backend.replica().map(skipped_end);
        let timeline = Arc::clone(timeline);
        let committed_before = async move { timeline.committed_before(arrived_after).await }.boxed().shared();
        let committed_before = Some(committed_before);
        Arc::new(Start { log_end: log_end.unwrap_or_default(), committed_before, ..Start::at(Index::ZERO) })
    }

    /// For the client of a proxy. No gate holds up its messages, so it gets all of an entry at
    /// once.
    pub(super) fn on_leader(replication: &Replication) -> Arc<Start> {
        let log_end = replication.backend.replica().map(skipped_end);
        Arc::new(Start { log_end: log_end.unwrap_or_default(), ..Start::at(Index::ZERO) })
    }

    /// For a subscription that gets exactly the messages after this entry.
    pub(crate) fn at(after: Index) -> Start {
        Start { handled_at: Instant::now(), log_end: LogEnd::default(), after, committed_before: None }
    }

    /// Judges the message of this entry. All that was committed before `current_at` was delivered.
    pub(super) fn judge(&self, replication: &Replication, index: Index, current_at: Option<Instant>) -> Verdict {
        let was_there = || replication.backend.replica().is_some_and(|replica| replica.had_entry(self.log_end, index));
        if index <= self.after || was_there() {
            return Verdict::Skip;
        }
        let may_lag = current_at.is_none_or(|at| at < self.handled_at);
        Verdict::Deliver(self.committed_before.as_ref().filter(|_| may_lag).cloned())
    }
}
