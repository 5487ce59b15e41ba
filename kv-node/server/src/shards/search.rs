//! Requests on a search index, whose documents are in all shards.
//!
//! The node that has the request asks each shard about some slots, and sends the definition along.
//! A shard answers for those of them that it serves in one linearizable view, and names them. An
//! answer counts only if no earlier one has any of its slots. The node asks again about the slots
//! that are left, such as those that were being handed over. So a result has every slot exactly
//! once, or there is none.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kv_node_search::{
    Definition, Formula, Index as SearchIndex, Limits, Question, SearchError, TOO_LARGE, TOO_LONG, catalog,
};
use kv_node_util::blocking::block;
use kv_store::transactions::Failure as OnFailure;
use kv_store::unstable::Slots;
use kv_store::{Index, Op, Outcome, Space, Version};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{Answer, CallResult, Failure, Inquiry, Message, Request};
use super::directory::registered;
use super::host::{Host, starting};
use super::{PAUSE_MAX, Shards};
use crate::clients::buffers::take_turn;
use crate::clients::watched::unchanged;

/// The pause before a node asks again. It doubles up to the second one.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// A request gets so many rounds, unless they take longer than any search may.
const ROUNDS_COUNT_MIN: usize = 3;
/// How often a node that waits for an answer looks whether it still hears from that shard.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Less than a frame of the bus.
const PART_BYTES_MAX: usize = 255 << 20;
/// So many documents are deleted by one op, and so many ops are submitted together.
const DELETED_COUNT_MAX: usize = 256;

const PART_TOO_LARGE: &str = "ERR the result of one shard exceeds 255 MiB: ask for fewer results or fields";

/// The answer of a shard about some slots.
pub(crate) struct Covered {
    shard: u64,
    slots: Slots,
    /// The last entry of the shard before its view.
    applied: u64,
    pub(crate) part: Bytes,
}

/// A call without its slots.
struct Call<'a> {
    inquiry: Inquiry,
    definition: &'a Definition,
    words: &'a [Bytes],
}

impl Shards {
    /// The answers of shards that together have each slot of an index once. A refusal is the text
    /// of an error reply.
    pub(crate) async fn ask_all(
        &self,
        inquiry: Inquiry,
        definition: &Definition,
        words: &[Bytes],
    ) -> Result<Vec<Covered>, Failure> {
        // Every shard reserves some memory for an index, even without documents.
        let slots = if inquiry == Inquiry::Room { Slots::all() } else { definition.slots() };
        self.cover(slots, &Call { inquiry, definition, words }).await
    }

    /// Deletes the documents of an index in all shards, but for those that are written meanwhile.
    /// So a call that is late or repeated deletes no later write.
    pub(crate) async fn delete_documents(&self, definition: &Definition) -> Result<(), Failure> {
        let started = Instant::now();
        let mut left = definition.slots();
        for round in 1.. {
            let positions =
                self.cover(left.clone(), &Call { inquiry: Inquiry::Position, definition, words: &[] }).await?;
            for deleted in join_all(positions.iter().map(|position| self.delete_until(position, definition))).await {
                left = &left - &deleted?;
            }
            if left.is_empty() {
                break;
            }
            self.pause(round, started, &left, None).await?;
        }
        Ok(())
    }

    /// Returns the slots in which a shard has deleted the documents. The others have left it.
    async fn delete_until(&self, position: &Covered, definition: &Definition) -> Result<Slots, Failure> {
        let started = Instant::now();
        let call = Call { inquiry: Inquiry::Delete { until: position.applied }, definition, words: &[] };
        let mut round = 0;
        loop {
            round += 1;
            match self.ask(position.shard, &position.slots, &call).await {
                Ok(deleted) => return Ok(deleted.slots),
                Err(refusal @ Failure::Refused(_)) => return Err(refusal),
                Err(failure) => self.pause(round, started, &position.slots, Some(failure)).await?,
            }
        }
    }

    async fn cover(&self, mut left: Slots, call: &Call<'_>) -> Result<Vec<Covered>, Failure> {
        let started = Instant::now();
        let mut answers: Vec<Covered> = Vec::new();
        for round in 1.. {
            let own = self.host().ownership().ok_or_else(starting)?;
            let mut shards = registered(&self.local(), &own);
            // The prefixes of an index may have a hash tag.
            shards.retain(|shard| *shard != own.shard && !(&left - &own.slots).is_empty());
            let asked = left.clone();
            let all = shards.into_iter().chain([own.shard]).map(|shard| self.ask(shard, &asked, call));
            let mut pending: FuturesUnordered<_> = all.collect();
            let mut failure = None;
            while !left.is_empty()
                && let Some(answer) = pending.next().await
            {
                match answer {
                    Ok(answer) if !answer.slots.is_empty() && (&answer.slots - &left).is_empty() => {
                        left = &left - &answer.slots;
                        answers.push(answer);
                        if answers.iter().map(|answer| answer.part.len()).sum::<usize>() > self.limits().bytes_max {
                            return Err(Failure::Refused(TOO_LARGE.to_string()));
                        }
                    }
                    Ok(_) => {}
                    Err(refusal @ Failure::Refused(_)) => return Err(refusal),
                    Err(other) => failure = Some(other),
                }
            }
            if left.is_empty() {
                break;
            }
            self.pause(round, started, &left, failure).await?;
        }
        Ok(answers)
    }

    async fn ask(&self, shard: u64, slots: &Slots, call: &Call<'_>) -> Result<Covered, Failure> {
        let Call { inquiry, definition, words } = *call;
        let definition_count = definition.words().len();
        let formula = definition.formula().number();
        let head = Request::Search { inquiry, slots: slots.clone(), definition_count, may_reduce: true, formula };
        let items = [std::slice::from_ref(definition.name()), definition.words(), words].concat();
        let request = Message { head, items };
        let time_max = self.limits().time_max + PAUSE_MAX;
        let reply = if shard == self.options.shard {
            timeout(time_max, self.answer_search(request)).await.unwrap_or_else(|late| Err(Failure::interrupted(late)))
        } else {
            tokio::select! {
                reply = self.host().call(shard, request, time_max) => reply,
                () = self.silence_of(shard) => Err(Failure::interrupted("it has no leader, or cannot be reached")),
            }
        };
        match reply {
            Ok(Message { head: Answer::Searched { slots, applied }, mut items }) => {
                Ok(Covered { shard, slots, applied, part: items.pop().unwrap_or_default() })
            }
            Ok(Message { head: Answer::Error { text }, .. }) => Err(Failure::Refused(text)),
            Ok(_) => Err(Failure::malformed()),
            Err(failure) => Err(Failure::Interrupted(format!("shard {shard}: {failure}"))),
        }
    }

    fn limits(&self) -> Limits {
        self.replication.backend.with_state(|state| self.indexes.limits(state))
    }

    /// Waits before the next round. Fails if the request has taken too long.
    async fn pause(
        &self,
        round: usize,
        started: Instant,
        left: &Slots,
        failure: Option<Failure>,
    ) -> Result<(), Failure> {
        let time_max = if round < ROUNDS_COUNT_MIN { self.limits().time_max } else { PAUSE_MAX };
        if started.elapsed() > time_max {
            let reason = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
            return Err(Failure::Busy(format!("no shard has answered for {} of the slots{reason}", left.len())));
        }
        sleep(RETRY_PAUSE.saturating_mul(1 << round.min(8)).min(RETRY_PAUSE_MAX)).await;
        Ok(())
    }

    async fn silence_of(&self, shard: u64) {
        sleep(LOOK_INTERVAL).await;
        while self.hears_from(shard) {
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Answers for the slots of a call that this shard serves.
    pub(super) async fn answer_search(&self, Message { head, items }: Message<Request>) -> CallResult {
        let Request::Search { inquiry, slots, definition_count, formula, .. } = head else {
            return Err(Failure::malformed());
        };
        if items.len() <= definition_count {
            return Err(Failure::malformed());
        }
        let applied = self.catch_up_with_time().await?;

        let question = question_of(inquiry);
        let queued_at = Instant::now();
        let turn = match question {
            Some(question) => {
                let time = || self.indexes.time_of(question, &items[1 + definition_count..]);
                let Some(turn) = take_turn(&self.searches, time).await else {
                    return Ok(Answer::Error { text: TOO_LONG.to_string() }.into());
                };
                Some(turn)
            }
            None if matches!(inquiry, Inquiry::Delete { .. }) => Arc::clone(&self.searches).acquire_owned().await.ok(),
            None => None,
        };
        let waited = queued_at.elapsed();

        let state = self.local();
        let own = self.host().live_in(&state)?;
        if !self.has_checked_in() {
            return Err(starting());
        }
        let slots = &(&slots & &own.slots) - &own.paused().cloned().unwrap_or_default();
        if slots.is_empty() {
            return Ok(Answer::Searched { slots, applied: applied.get() }.into());
        }
        let rules = state.rules();
        let indexes = Arc::clone(&self.indexes);
        let served = slots.clone();
        let has_turn = turn.is_some();
        let work = move || {
            let _turn = turn;
            let (definition, words) = items[1..].split_at(definition_count);
            let formula = Formula::of_number(formula.into()).unwrap_or(Formula::V1);
            let definition = Definition::parse(&items[0], definition)?.with_formula(formula);
            if inquiry == Inquiry::Room {
                catalog::encode(&state, &definition)?;
            }
            let mut limits = indexes.limits(&state);
            // `FT.DROPINDEX` has no `TIMEOUT`.
            if matches!(inquiry, Inquiry::Delete { .. }) {
                limits.time_default = limits.time_max;
            } else {
                limits.waited = waited;
            }
            answer(&indexes.open(&state, definition, limits).in_slots(&served), inquiry, question, words)
        };
        // The other inquiries are brief, so they wait for no search, and the gate bounds them.
        let work = if has_turn { spawn_blocking(work).await.map_err(Failure::interrupted)? } else { block(work) };
        let items = match work {
            Ok(Work::Part(part)) => vec![part],
            Ok(Work::Delete(documents)) => self.delete(&documents, rules).await.map(|()| Vec::new())?,
            Err(error) => return Ok(Answer::Error { text: error.to_string() }.into()),
        };
        Ok(Message { head: Answer::Searched { slots, applied: applied.get() }, items })
    }

    /// Waits until this node has every confirmed write, and what has expired by now is absent.
    /// Returns an entry that it has applied, and that is not before the last of those writes.
    async fn catch_up_with_time(&self) -> Result<Index, Failure> {
        let backend = &self.replication.backend;
        let applied = backend.barrier().await.map_err(Failure::interrupted)?;
        let now_ms = backend.clock_ms();
        let (clock_ms, rules) = backend.with_state(|state| (state.clock_ms(), state.rules()));
        if clock_ms < now_ms && backend.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            self.replication.advance_clock(rules).await.map_err(|_| Failure::interrupted("it has no leader"))?;
        }
        Ok(applied)
    }

    /// Deletes the documents that still have these versions, unless slots have moved.
    async fn delete(&self, documents: &[(Bytes, Version)], rules: Index) -> Result<(), Failure> {
        let op = |documents: &[(Bytes, Version)]| {
            let conditions = documents.iter().map(|(key, version)| unchanged(Space::ZERO, key, *version)).collect();
            let then = vec![Op::Delete { keys: documents.iter().map(|(key, _)| &key[..]).collect() }];
            let op = Op::Transaction { conditions, then, otherwise: Vec::new(), failure: OnFailure::Undo };
            op.encode().map(Bytes::from).map_err(Failure::interrupted)
        };
        let mut batches: Vec<_> = documents.chunks(DELETED_COUNT_MAX).collect();
        while !batches.is_empty() {
            let next = batches.split_off(batches.len().saturating_sub(DELETED_COUNT_MAX));
            let ops = next.iter().map(|batch| op(batch)).collect::<Result<_, _>>()?;
            for (batch, outcome) in next.into_iter().zip(self.submit(ops, rules).await?) {
                match outcome {
                    // One changed document must not keep the others.
                    Outcome::Transaction { held: false, .. } if batch.len() > 1 => batches.extend(batch.chunks(1)),
                    Outcome::Transaction { .. } => {}
                    _ => return Err(Failure::interrupted("its slots or users have changed")),
                }
            }
        }
        Ok(())
    }
}

/// What is left to do for a call when the documents have been read.
enum Work {
    Part(Bytes),
    Delete(Vec<(Bytes, Version)>),
}

/// Only the inquiries whose answer is a part have one.
fn question_of(inquiry: Inquiry) -> Option<Question> {
    match inquiry {
        Inquiry::Search => Some(Question::Search),
        Inquiry::Aggregate => Some(Question::Aggregate),
        Inquiry::Info => Some(Question::Info),
        Inquiry::TagValues => Some(Question::TagValues),
        Inquiry::Room | Inquiry::Position | Inquiry::Delete { .. } => None,
    }
}

fn answer(
    index: &SearchIndex,
    inquiry: Inquiry,
    question: Option<Question>,
    words: &[Bytes],
) -> Result<Work, SearchError> {
    if let Inquiry::Delete { until } = inquiry {
        let earlier = index.keys()?.into_iter().filter(|(_, version)| version.index.get() <= until);
        return Ok(Work::Delete(earlier.map(|(key, version)| (Bytes::copy_from_slice(key), version)).collect()));
    }

    let Some(question) = question else { return Ok(Work::Part(Bytes::new())) };
    let part = index.part(question, words)?;
    if part.len() > PART_BYTES_MAX { Err(SearchError::Limit(PART_TOO_LARGE)) } else { Ok(Work::Part(part)) }
}
