//! Makes the target's copy of some slots equal to the source's keys, while clients change them.
//!
//! Pages of keys and *rounds* take turns. A round sends what has changed among the keys that were
//! copied: small keys whole, large ones as their edits. So no view of the state is kept for long.
//! The target returns a digest of each changed key, and one that differs is sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_store::journal::{Edit, Mutation};
use kv_store::unstable::description::{Extent, Piece, Shift, Visit, complete, describe_replacement, partial};
use kv_store::unstable::{LEVEL_FLOOR, ReadViewExt, Slots, last_clock_step, slot_of};
use kv_store::{Index, Op, ReadView, Space, StoredValue, StoredValueRef};
use tokio::sync::mpsc;

use super::digest;
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, Attempt, Failure, Message, Request};
use crate::shards::host::{CALL_TIME_MAX, Changes, Host};

/// A key of at most this size is sent whole when it changes.
const SMALL_BYTES_MAX: u64 = 2 << 10;
/// Limits of one call, which the other writes of the target wait for. The simulation has few keys.
const BATCH_OPS_MAX: usize = if cfg!(test) { 1 } else { 512 };
const BATCH_BYTES_MAX: usize = 256 << 10;
/// A page ends after so many stored keys, moving or not.
const PAGE_KEYS_MAX: usize = if cfg!(test) { 3 } else { 4096 };
/// A page ends after so many bytes of keys, whatever the rate limit.
pub(super) const PAGE_BYTES_MAX: u64 = 256 << 10;
/// Most memory of the changes that wait.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// After so many rounds in a row with a difference in one key, it gives up.
const DIFFERING_ROUNDS_MAX: u32 = 5;
/// The target's clock may gain this much on the source's during a move.
const DRIFT_MS_MAX: i64 = 50;
/// It may seem to lose this much, because its answer takes time. A step back is larger.
pub(super) const LOSS_MS_MAX: i64 = 9000;
/// The target may have to hash a huge key.
pub(super) const WORK_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) struct Transfer<'a> {
    host: &'a dyn Host,
    to: u64,
    attempt: Attempt,
    slots: &'a Slots,
    /// How far the target's clock is ahead. Expiry and delivery times are later there by as much.
    pub(super) shift_ms: i64,
    /// The last step of this shard's time before that was measured.
    pub(super) last_step: Index,
    changes: Changes,
    /// The state that the target has after a round.
    pub(super) state: ReadView,
    /// The state after the changes in `backlog`.
    newest: ReadView,
    /// The keys from this one on have not been copied.
    uncopied: Option<Bytes>,
    /// The keys that were created from this entry on are newer than the transfer.
    new_since: Option<Index>,
    /// The keys that have changed, with their edits unless they are sent whole.
    backlog: BTreeMap<Bytes, Option<Vec<Edit>>>,
    backlog_bytes: usize,
    batch: Batch,
    /// The keys of this round whose copy differs.
    differing: Vec<(Bytes, Extent)>,
    differing_rounds: u32,
    /// How often in a row the edits of a large key have not led to an equal copy.
    failed_edits: BTreeMap<Bytes, u32>,
    pub(super) call_time_max: Duration,
    pub(super) keys_copied: u64,
    pub(super) bytes_sent: u64,
    /// The part of `bytes_sent` that counts against the rate limit.
    pub(super) limited_bytes: u64,
}

#[derive(Default)]
struct Batch {
    ops: Vec<Bytes>,
    bytes: usize,
    /// The keys to compare after the ops.
    checked: Vec<(Bytes, Extent)>,
}

impl<'a> Transfer<'a> {
    /// Measures the target's clock, and follows the changes from now on.
    pub(super) async fn new(host: &'a dyn Host, to: u64, attempt: Attempt, slots: &'a Slots) -> Result<Self, Failure> {
        let last_step = last_clock_step(&host.local());
        let mut least_ms = i64::MIN;
        let mut most_ms = i64::MAX;
        for _ in 0..3 {
            let sent_ms = host.clock_ms();
            let answer = host.call(to, Request::Clock.into(), CALL_TIME_MAX).await?;
            let Answer::Digests { clock_ms, .. } = answer.head else { return Err(Failure::malformed()) };
            least_ms = least_ms.max(clock_ms as i64 - host.clock_ms() as i64);
            most_ms = most_ms.min(clock_ms as i64 - sent_ms as i64);
        }
        // Clocks that cannot be told apart leave the expiry times as they are.
        let are_equal = (least_ms - 1..=most_ms + 1).contains(&0) || planted::is(Mistake::ClocksTakenForEqual);
        let mut changes = host.follow();
        let (_, state) = changes()?;
        Ok(Transfer {
            host,
            to,
            attempt,
            slots,
            shift_ms: if are_equal { 0 } else { most_ms + 1 },
            last_step,
            changes,
            newest: state.clone(),
            state,
            uncopied: Some(Bytes::new()),
            new_since: None,
            backlog: BTreeMap::new(),
            backlog_bytes: 0,
            batch: Batch::default(),
            differing: Vec::new(),
            differing_rounds: 0,
            failed_edits: BTreeMap::new(),
            call_time_max: WORK_TIME_MAX,
            keys_copied: 0,
            bytes_sent: 0,
            limited_bytes: 0,
        })
    }

    /// Copies about so many bytes of further keys, right after a round. Returns the key at which it
    /// goes on, if any.
    ///
    /// New keys count neither here nor against the rate limit. With rising names, they could
    /// otherwise stay ahead of the copy forever.
    pub(super) async fn copy_page(&mut self, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
        let Some(from) = self.uncopied.take() else { return Ok(None) };
        // The changes up to the newest state are not in the backlog for these keys.
        let state = self.newest.clone();
        let mut old_keys = Vec::new();
        let mut new_keys = Vec::new();
        let mut old_bytes = 0;
        let mut new_bytes = 0;
        for (count, (key, stored)) in state.stored_range(&from, None).enumerate() {
            if count == PAGE_KEYS_MAX || old_bytes >= bytes_max || old_bytes + new_bytes >= PAGE_BYTES_MAX {
                self.uncopied = Some(Bytes::copy_from_slice(key));
                break;
            }
            if self.slots.contains(slot_of(key)) {
                let is_new = self.new_since.is_some_and(|first| stored.created >= first);
                let (keys, bytes) =
                    if is_new { (&mut new_keys, &mut new_bytes) } else { (&mut old_keys, &mut old_bytes) };
                *bytes += key.len() as u64 + stored.size_bytes();
                keys.push(Bytes::copy_from_slice(key));
            }
        }

        let sent_before = self.bytes_sent;
        self.copy_keys(&state, old_keys).await?;
        self.limited_bytes += self.bytes_sent - sent_before;
        self.copy_keys(&state, new_keys).await?;
        Ok(self.uncopied.clone())
    }

    async fn copy_keys(&mut self, state: &ReadView, keys: Vec<Bytes>) -> Result<(), Failure> {
        for key in keys {
            if let Some(stored) = state.get(&key) {
                self.send_whole(key, Some(stored)).await?;
                self.keys_copied += 1;
            }
        }
        self.flush().await
    }

    /// Compares the keys from `from` on, right after a round. Returns the key at which it goes on,
    /// if any, and how many differ. The next round sends those.
    pub(super) async fn compare_page(&mut self, from: Bytes) -> Result<(Option<Bytes>, u64), Failure> {
        let head = Request::List { attempt: self.attempt, at_ms: self.time_at_target(), is_described: true };
        let (state, items) = self.call(Message { head, items: vec![from.clone()] }).await?;
        let (end, pairs) = items.split_first().ok_or_else(Failure::malformed)?;
        let end = Some(end.clone()).filter(|end| !end.is_empty());
        let theirs: BTreeMap<Bytes, Bytes> = pairs.as_chunks().0.iter().cloned().map(|[key, sum]| (key, sum)).collect();
        let ours = block(|| digest::of_range(&state, self.slots, (&from, end.as_deref()), self.shift()));
        self.audit(&state, &ours)?;
        let keys = ours.keys().chain(theirs.keys()).filter(|key| ours.get(*key) != theirs.get(*key));
        let is_new = |key: &&Bytes| !matches!(self.backlog.get(*key), Some(None));
        let differing: BTreeSet<Bytes> = keys.filter(is_new).cloned().collect();
        let count = differing.len() as u64;
        self.backlog.extend(differing.into_iter().map(|key| (key, None)));
        Ok((end, count))
    }

    /// A flipped bit changes neither the state hash nor the comparison: both sides would have it.
    fn audit(&self, state: &ReadView, digests: &BTreeMap<Bytes, Bytes>) -> Result<(), Failure> {
        let keys: Vec<&[u8]> = digests.keys().map(|key| &key[..]).collect();
        block(|| state.audit_keys(&keys)).map_err(|found| {
            self.host.report_corruption(found);
            Failure::interrupted("the memory of the source's leader is corrupt")
        })
    }

    /// Sends all changes so far. Returns whether the target's digests agree.
    pub(super) async fn round(&mut self) -> Result<bool, Failure> {
        self.collect()?;
        (self.state, self.backlog_bytes) = (self.newest.clone(), 0);
        let state = self.state.clone();
        for (key, edits) in take(&mut self.backlog) {
            let stored = state.get(&key);
            let extent = match edits.zip(stored).filter(|_| is_large(stored)) {
                Some((edits, stored)) => {
                    self.send_edits(key.clone(), edits, stored).await?;
                    Extent::Outline
                }
                None => {
                    self.send_whole(key.clone(), stored).await?;
                    Extent::Whole
                }
            };
            self.batch.checked.push((key, extent));
        }
        self.flush().await?;
        let differing = take(&mut self.differing);
        let whole = differing.iter().find(|(_, extent)| *extent == Extent::Whole);
        self.differing_rounds = if whole.is_some() { self.differing_rounds + 1 } else { 0 };
        if let Some((key, _)) = whole.filter(|_| self.differing_rounds == DIFFERING_ROUNDS_MAX) {
            return Err(Failure::Refused(format!("the copy of the key {key:?} differs however often it is sent")));
        }
        if let Some((key, _)) = self.failed_edits.iter().find(|(_, count)| **count >= DIFFERING_ROUNDS_MAX) {
            let advice = "give it a TTL that is longer than its copy takes";
            return Err(Failure::Refused(format!("the key {key:?} keeps expiring at the target: {advice}")));
        }
        let are_equal = differing.is_empty();
        self.backlog.extend(differing.into_iter().map(|(key, _)| (key, None)));
        Ok(are_equal)
    }

    /// About how many bytes the next round would send.
    pub(super) fn next_round_bytes(&mut self) -> Result<u64, Failure> {
        self.collect()?;
        let bytes = |(key, edits): (&Bytes, &Option<Vec<Edit>>)| match (edits, self.newest.get(key)) {
            (Some(edits), stored) if is_large(stored) => edits.iter().map(Edit::bytes).sum::<usize>() as u64,
            (_, stored) => key.len() as u64 + stored.map_or(0, |stored| stored.size_bytes()),
        };
        Ok(self.backlog.iter().map(bytes).sum())
    }

    /// Moves the newest changes to the backlog.
    fn collect(&mut self) -> Result<(), Failure> {
        let (mutations, newest) = (self.changes)()?;
        let before = replace(&mut self.newest, newest);
        if self.new_since.is_none() {
            self.new_since = mutations.iter().find_map(|mutation| match mutation {
                Mutation::Key { space: Space::ZERO, key, .. } if before.get(key).is_none() => {
                    self.newest.get(key).map(|stored| stored.created)
                }
                _ => None,
            });
        }

        for mutation in mutations {
            match mutation {
                Mutation::Key { space: Space::ZERO, key, edit } => match edit {
                    Edit::Copied { key: source, removes_source, .. } => {
                        self.note(key, None);
                        if removes_source {
                            self.note(source, None);
                        }
                    }
                    edit => self.note(key, partial(edit)),
                },
                Mutation::Cleared(Space::ZERO) | Mutation::ClearedAll | Mutation::Swapped(..) => {
                    return Err(Failure::interrupted("the source was flushed"));
                }
                Mutation::Key { .. } | Mutation::Cleared(_) | Mutation::Published { .. } => {}
            }
        }
        if self.backlog_bytes > BACKLOG_BYTES_MAX {
            return Err(Failure::interrupted("the slots change faster than they can be copied"));
        }
        Ok(())
    }

    fn note(&mut self, key: Bytes, edit: Option<Edit>) {
        if self.uncopied.as_ref().is_some_and(|first| key >= first) || !self.slots.contains(slot_of(&key)) {
            return;
        }
        let key_bytes = key.len() + size_of::<(Bytes, Vec<Edit>)>();
        let edits = self.backlog.entry(key).or_insert_with(|| {
            self.backlog_bytes += key_bytes;
            Some(Vec::new())
        });
        match edits.as_mut().zip(edit) {
            Some((edits, edit)) => {
                self.backlog_bytes += edit.bytes();
                edits.push(edit);
            }
            None => *edits = None,
        }
    }

    async fn send_whole(&mut self, key: Bytes, stored: Option<StoredValueRef<'_>>) -> Result<(), Failure> {
        let bytes = stored.map_or(0, |stored| stored.size_bytes() as usize);
        let value = stored.map(|stored| stored.to_stored_with_elements());
        self.send(key, bytes, move |visit| describe_replacement(value.as_ref().map(StoredValue::as_ref), visit)).await
    }

    /// `stored` is the value after the edits.
    async fn send_edits(&mut self, key: Bytes, edits: Vec<Edit>, stored: StoredValueRef<'_>) -> Result<(), Failure> {
        let bytes = edits.iter().map(Edit::bytes).sum();
        let pieces = complete(edits, stored);
        self.send(key, bytes, move |visit| pieces.into_iter().try_for_each(visit)).await
    }

    /// Sends the ops for the pieces of a key, which have about so many bytes.
    async fn send(
        &mut self,
        key: Bytes,
        bytes: usize,
        pieces: impl FnOnce(Visit<'_, Failure>) -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let shift = self.shift();
        let encode = move |emit: &mut dyn FnMut(Bytes) -> Result<(), Failure>| {
            pieces(&mut |mut piece: Piece| {
                shift.apply(&mut piece);
                piece.for_each_op(&key, LEVEL_FLOOR, shift.now_ms, &mut |op| emit(encoded(&op)?))
            })
        };
        if bytes <= BATCH_BYTES_MAX {
            let mut ops = Vec::new();
            encode(&mut |op| {
                ops.push(op);
                Ok(())
            })?;
            for op in ops {
                self.push(op).await?;
            }
            return Ok(());
        }
        // A huge value is encoded while it is sent.
        let (sender, mut ops) = mpsc::channel(4);
        let encoding = tokio::task::spawn_blocking(move || {
            encode(&mut |op| sender.blocking_send(op).map_err(|_| Failure::interrupted("the transfer has ended")))
        });
        while let Some(op) = ops.recv().await {
            self.push(op).await?;
        }
        encoding.await.map_err(Failure::interrupted)?
    }

    fn shift(&self) -> Shift {
        Shift { now_ms: self.state.clock_ms(), by_ms: self.shift_ms }
    }

    async fn push(&mut self, op: Bytes) -> Result<(), Failure> {
        if self.batch.ops.len() >= BATCH_OPS_MAX || self.batch.bytes >= BATCH_BYTES_MAX {
            self.flush().await?;
            self.collect()?;
        }
        self.batch.bytes += op.len();
        self.batch.ops.push(op);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        let Batch { ops: mut items, bytes, checked } = take(&mut self.batch);
        if items.is_empty() && checked.is_empty() {
            return Ok(());
        }
        let head = Request::Write { attempt: self.attempt, ops_count: items.len(), at_ms: self.time_at_target() };
        items.extend(checked.iter().map(|(key, extent)| Bytes::from([&[digest::byte_of(*extent)], &key[..]].concat())));
        let (state, digests) = self.call(Message { head, items }).await?;
        if digests.len() != checked.len() {
            return Err(Failure::malformed());
        }
        self.bytes_sent += bytes as u64;
        for ((key, extent), theirs) in checked.into_iter().zip(digests) {
            let is_equal = digest::of_key(&state, &key, extent, self.shift()) == theirs
                || planted::is(Mistake::UncomparedCopyOwned);
            match (extent, is_equal) {
                (Extent::Outline, true) => drop(self.failed_edits.remove(&key)),
                (Extent::Outline, false) => *self.failed_edits.entry(key.clone()).or_default() += 1,
                (Extent::Whole, _) => {}
            }
            if !is_equal {
                self.differing.push((key, extent));
            }
        }
        Ok(())
    }

    /// Fails if the target's clock has gained on this one, so that TTLs would run short.
    pub(super) async fn check_clock(&self) -> Result<(), Failure> {
        self.call(Request::Clock.into()).await.map(drop)
    }

    fn time_at_target(&self) -> u64 {
        self.state.clock_ms().saturating_add_signed(self.shift_ms)
    }

    /// Returns the state at the time of the target's digests, and these.
    async fn call(&self, request: Message<Request>) -> Result<(ReadView, Vec<Bytes>), Failure> {
        let answer = self.host.call(self.to, request, self.call_time_max).await?;
        let Answer::Digests { at_ms, clock_ms } = answer.head else { return Err(Failure::malformed()) };
        let gain_ms = clock_ms as i64 - self.host.clock_ms() as i64 - self.shift_ms;
        if !(-LOSS_MS_MAX..=DRIFT_MS_MAX).contains(&gain_ms) && !planted::is(Mistake::ClocksTakenForEqual) {
            return Err(Failure::interrupted("the clock of a shard has jumped"));
        }
        Ok((self.state.at(at_ms.saturating_add_signed(-self.shift_ms)), answer.items))
    }
}

fn is_large(stored: Option<StoredValueRef<'_>>) -> bool {
    stored.is_some_and(|stored| stored.size_bytes() > SMALL_BYTES_MAX)
}

fn encoded(op: &Op<'_>) -> Result<Bytes, Failure> {
    op.encode().map(Bytes::from).map_err(|error| Failure::Refused(format!("a key cannot be sent: {error}")))
}
