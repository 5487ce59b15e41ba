//! Makes the target's copy of some slots equal to the source's keys, while clients change them.
//!
//! Pages of keys and *rounds* take turns. A round sends what has changed among the keys that were
//! copied: small keys whole, large ones as their edits. So no view of the state is kept for long.
//! The target returns a digest of each changed key, and one that differs is sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_store::{
    CollectionOp, Deduplication, Edit, Expiry, ExpirySource, GroupOp, HashOp, HashRef, Mutation, Op, ReadView, Slots,
    Space, StoredValueRef, StreamOp, StreamRef, slot_of,
};
use tokio::sync::mpsc;

use super::digest::{self, Depth};
use crate::node::shards::calls::{Answer, Attempt, Failure, Message, Request};
use crate::node::shards::host::{CALL_TIME_MAX, Changes, Host};
use crate::node::shards::planted::{self, Mistake};

/// A key of at most this size is sent whole when it changes.
const SMALL_BYTES_MAX: u64 = 2 << 10;
/// Limits of one call, which the other writes of the target wait for. The simulation has few keys.
const BATCH_OPS_MAX: usize = if cfg!(test) { 1 } else { 512 };
const BATCH_BYTES_MAX: usize = 256 << 10;
/// A page ends after so many stored keys, moving or not.
const PAGE_KEYS_MAX: usize = if cfg!(test) { 3 } else { 4096 };
/// Most memory of the changes that wait.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// After so many rounds in a row with a difference in one key, it gives up.
const DIFFERING_ROUNDS_MAX: u32 = 5;
/// The target's clock may gain this much on the source's during a move.
const DRIFT_MS_MAX: i64 = 50;
/// The target may have to hash a huge key.
pub(super) const WORK_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) struct Transfer<'a> {
    host: &'a dyn Host,
    to: u64,
    attempt: Attempt,
    slots: &'a Slots,
    /// How far the target's clock is ahead. Expiry and delivery times are later there by as much.
    pub(super) shift_ms: i64,
    /// Whether the target has store level 6, which copies the whole deduplication of a stream.
    restores_deduplication: bool,
    changes: Changes,
    /// The state that the target has after a round.
    pub(super) state: ReadView,
    /// The state after the changes in `backlog`.
    newest: ReadView,
    /// The keys from this one on have not been copied.
    uncopied: Option<Bytes>,
    /// The keys that have changed, with their edits unless they are sent whole.
    backlog: BTreeMap<Bytes, Option<Vec<Edit>>>,
    backlog_bytes: usize,
    batch: Batch,
    /// The keys of this round whose copy differs.
    differing: Vec<(Bytes, Depth)>,
    differing_rounds: u32,
    /// How often in a row the edits of a large key have not led to an equal copy.
    failed_edits: BTreeMap<Bytes, u32>,
    pub(super) call_time_max: Duration,
    pub(super) keys_copied: u64,
    pub(super) bytes_sent: u64,
}

#[derive(Default)]
struct Batch {
    ops: Vec<Bytes>,
    bytes: usize,
    /// The keys to compare after the ops.
    checked: Vec<(Bytes, Depth)>,
}

impl<'a> Transfer<'a> {
    /// Measures the target's clock, and follows the changes from now on.
    pub(super) async fn new(host: &'a dyn Host, to: u64, attempt: Attempt, slots: &'a Slots) -> Result<Self, Failure> {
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
            restores_deduplication: host.live_in(&state)?.has_epochs(),
            changes,
            newest: state.clone(),
            state,
            uncopied: Some(Bytes::new()),
            backlog: BTreeMap::new(),
            backlog_bytes: 0,
            batch: Batch::default(),
            differing: Vec::new(),
            differing_rounds: 0,
            failed_edits: BTreeMap::new(),
            call_time_max: WORK_TIME_MAX,
            keys_copied: 0,
            bytes_sent: 0,
        })
    }

    /// Copies about so many bytes of further keys, right after a round. Returns the key at which it
    /// goes on, if any.
    pub(super) async fn copy_page(&mut self, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
        let Some(from) = self.uncopied.take() else { return Ok(None) };
        // The changes up to the newest state are not in the backlog for these keys.
        let state = self.newest.clone();
        let mut page = Vec::new();
        let mut bytes = 0;
        for (count, (key, stored)) in state.stored_range(&from, None).enumerate() {
            if count == PAGE_KEYS_MAX || bytes >= bytes_max {
                self.uncopied = Some(Bytes::copy_from_slice(key));
                break;
            }
            if self.slots.contains(slot_of(key)) {
                bytes += key.len() as u64 + stored.size_bytes();
                page.push(Bytes::copy_from_slice(key));
            }
        }
        for key in page {
            if let Some(stored) = state.get(&key) {
                self.send_whole(key, Some(stored)).await?;
                self.keys_copied += 1;
            }
        }
        self.flush().await?;
        Ok(self.uncopied.clone())
    }

    /// Compares the keys from `from` on, right after a round. Returns the key at which it goes on,
    /// if any, and how many differ. The next round sends those.
    pub(super) async fn compare_page(&mut self, from: Bytes) -> Result<(Option<Bytes>, u64), Failure> {
        let head = Request::List { attempt: self.attempt, at_ms: self.time_at_target() };
        let (state, items) = self.call(Message { head, items: vec![from.clone()] }).await?;
        let (end, pairs) = items.split_first().ok_or_else(Failure::malformed)?;
        let end = Some(end.clone()).filter(|end| !end.is_empty());
        let theirs: BTreeMap<Bytes, Bytes> = pairs.as_chunks().0.iter().cloned().map(|[key, sum]| (key, sum)).collect();
        let ours = block(|| digest::of_range(&state, self.slots, (&from, end.as_deref()), self.shift_ms));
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
            let depth = match edits.filter(|_| is_large(stored)) {
                Some(edits) => {
                    let restore = self.restore_of(&key, stored)?;
                    self.push_all(restore.clone()).await?;
                    for edit in with_renewed_fields(edits, stored) {
                        self.send(Mutation::Key { space: Space::ZERO, key: key.clone(), edit }, None).await?;
                    }
                    self.push_all(restore).await?;
                    Depth::Outline
                }
                None => self.send_whole(key.clone(), stored).await.map(|()| Depth::Whole)?,
            };
            self.batch.checked.push((key, depth));
        }
        self.flush().await?;
        let differing = take(&mut self.differing);
        let whole = differing.iter().find(|(_, depth)| *depth == Depth::Whole);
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
        let mutations;
        (mutations, self.newest) = (self.changes)()?;
        for mutation in mutations {
            match mutation {
                Mutation::Key { space: Space::ZERO, key, edit } => match edit {
                    Edit::Copied { key: source, removes_source, .. } => {
                        self.note(key, None);
                        removes_source.then(|| self.note(source, None));
                    }
                    Edit::Replaced(..) | Edit::Removed | Edit::Expired => self.note(key, None),
                    edit => self.note(key, Some(edit)),
                },
                Mutation::Cleared(Space::ZERO) | Mutation::ClearedAll | Mutation::Swapped(..) => {
                    return Err(Failure::interrupted("the source was flushed"));
                }
                Mutation::Key { .. } | Mutation::Cleared(_) | Mutation::Published { .. } => {}
            }
        }
        match self.backlog_bytes > BACKLOG_BYTES_MAX {
            true => Err(Failure::interrupted("the slots change faster than they can be copied")),
            false => Ok(()),
        }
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
        let replaced =
            |stored: StoredValueRef<'_>| Edit::Replaced(stored.to_stored_with_elements(), ExpirySource::Fixed);
        let restore = self.restore_of(&key, stored)?;
        let edit = stored.map_or(Edit::Removed, replaced);
        self.send(Mutation::Key { space: Space::ZERO, key, edit }, restore.clone()).await?;
        self.push_all(restore).await
    }

    /// The op that gives the copy of a stream its counters, and the right age to its idempotency
    /// keys. Copying these keys changes the counters, so it is sent before and after them.
    fn restore_of(&self, key: &[u8], stored: Option<StoredValueRef<'_>>) -> Result<Option<Bytes>, Failure> {
        let op = restore_deduplication(stored, self.shift_ms, self.state.clock_ms());
        op.filter(|_| self.restores_deduplication).map(|op| encoded(&op.on(key))).transpose()
    }

    async fn send(&mut self, mutation: Mutation, restore: Option<Bytes>) -> Result<(), Failure> {
        let shift_ms = self.shift_ms;
        if mutation.bytes() <= BATCH_BYTES_MAX {
            let mut ops = Vec::new();
            encode(&mutation, shift_ms, restore.as_ref(), &mut |op| {
                ops.push(op);
                true
            })?;
            return self.push_all(ops).await;
        }
        // A huge value is encoded while it is sent.
        let (sender, mut ops) = mpsc::channel(4);
        let encoding = tokio::task::spawn_blocking(move || {
            encode(&mutation, shift_ms, restore.as_ref(), &mut |op| sender.blocking_send(op).is_ok())
        });
        while let Some(op) = ops.recv().await {
            self.push(op).await?;
        }
        encoding.await.map_err(Failure::interrupted)?
    }

    async fn push_all(&mut self, ops: impl IntoIterator<Item = Bytes>) -> Result<(), Failure> {
        for op in ops {
            self.push(op).await?;
        }
        Ok(())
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
        items.extend(checked.iter().map(|(key, depth)| Bytes::from([&[*depth as u8], &key[..]].concat())));
        let (state, digests) = self.call(Message { head, items }).await?;
        if digests.len() != checked.len() {
            return Err(Failure::malformed());
        }
        self.bytes_sent += bytes as u64;
        for ((key, depth), theirs) in checked.into_iter().zip(digests) {
            let is_equal = digest::of(state.get(&key), depth, self.shift_ms) == theirs
                || planted::is(Mistake::UncomparedCopyOwned);
            match (depth, is_equal) {
                (Depth::Outline, true) => drop(self.failed_edits.remove(&key)),
                (Depth::Outline, false) => *self.failed_edits.entry(key.clone()).or_default() += 1,
                (Depth::Whole, _) => {}
            }
            if !is_equal {
                self.differing.push((key, depth));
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
        if gain_ms > DRIFT_MS_MAX && !planted::is(Mistake::ClocksTakenForEqual) {
            return Err(Failure::interrupted("the clock of a shard has jumped"));
        }
        Ok((self.state.at(at_ms.saturating_add_signed(-self.shift_ms)), answer.items))
    }
}

/// Adds the value of each field whose expiry time changes. The field may have expired at the target
/// before the change arrives.
fn with_renewed_fields(mut edits: Vec<Edit>, stored: Option<StoredValueRef<'_>>) -> Vec<Edit> {
    let Ok(hash) = HashRef::of(stored) else { return edits };
    let field_of = |edit: &Edit| if let Edit::FieldExpiry(field, ..) = edit { Some(field.clone()) } else { None };
    let renewed: BTreeSet<Bytes> = edits.iter().filter_map(field_of).collect();
    for field in renewed {
        if let Some((value, at_ms)) = hash.get_with_expiry(&field) {
            edits.push(Edit::Fields(vec![(field.clone(), Bytes::copy_from_slice(value))]));
            edits.push(Edit::FieldExpiry(field, at_ms, ExpirySource::Fixed));
        }
    }
    edits
}

fn is_large(stored: Option<StoredValueRef<'_>>) -> bool {
    stored.is_some_and(|stored| stored.size_bytes() > SMALL_BYTES_MAX)
}

fn restore_deduplication(stored: Option<StoredValueRef<'_>>, shift_ms: i64, now_ms: u64) -> Option<StreamOp<'static>> {
    let stream = StreamRef::of(stored).ok()?;
    let Deduplication { added_count, repeated_count, shift, .. } =
        stream.deduplication()?.shifted(shift_ms, stream.last_id(), now_ms);
    Some(StreamOp::RestoreDeduplication { added_count, repeated_count, shift })
}

fn encoded(op: &Op<'_>) -> Result<Bytes, Failure> {
    op.encode().map(Bytes::from).map_err(|error| Failure::Refused(format!("a key cannot be sent: {error}")))
}

/// Gives `emit` the ops that repeat a mutation at the target, until it returns `false`. `restore`
/// precedes the idempotency keys of a stream, or the target would take them for older.
fn encode(
    mutation: &Mutation,
    shift_ms: i64,
    restore: Option<&Bytes>,
    emit: &mut dyn FnMut(Bytes) -> bool,
) -> Result<(), Failure> {
    // Counted from time zero, a TTL is its expiry time.
    let shift = |expiry: &mut Expiry| {
        if let Expiry::At(at_ms) | Expiry::In(at_ms) = *expiry {
            *expiry = Expiry::At(at_ms.saturating_add_signed(shift_ms));
        }
    };
    mutation.for_each_op(0, &mut |mut op| {
        if let Op::ExpireIn { key, after_ms, condition, want_value } = op {
            op = Op::SetDeadline { key, deadline: Some(after_ms.unsigned_abs()), condition, want_value };
        }
        match &mut op {
            Op::SetDeadline { deadline: Some(at_ms), .. } => *at_ms = at_ms.saturating_add_signed(shift_ms),
            Op::Put { deadline, .. }
            | Op::Collection { op: CollectionOp::Hash(HashOp::Expire { deadline, .. }), .. } => {
                shift(deadline);
            }
            Op::Collection {
                op:
                    CollectionOp::Stream {
                        op: StreamOp::Group { op: GroupOp::Restore { seen_ms, active_ms, pending, .. }, .. },
                        ..
                    },
                ..
            } => {
                let delivered = pending.iter_mut().map(|(_, delivered_ms, _)| delivered_ms);
                for at_ms in delivered.chain([seen_ms]).chain(active_ms) {
                    *at_ms = at_ms.saturating_add_signed(shift_ms);
                }
            }
            _ => {}
        }
        let precedes_keys =
            matches!(op, Op::Collection { op: CollectionOp::Stream { op: StreamOp::Deduplicate { .. }, .. }, .. });
        let mut ops = [encoded(&op)?].into_iter().chain(restore.filter(|_| precedes_keys).cloned());
        if ops.all(&mut *emit) { Ok(()) } else { Err(Failure::interrupted("the transfer has ended")) }
    })
}

#[cfg(test)]
mod tests {
    use kv_store::{GroupEdit, IdempotencyKey, Index, NewId, References, Store, StreamEdit, StreamId};

    use super::*;

    fn ops_of(edit: Edit, shift_ms: i64) -> Vec<Bytes> {
        let mut ops = Vec::new();
        let mut emit = |op| {
            ops.push(op);
            true
        };
        encode(&Mutation::Key { space: Space::ZERO, key: "key".into(), edit }, shift_ms, None, &mut emit).unwrap();
        ops
    }

    /// A store after these edits of one key, each with the time at which it is applied.
    fn store_after(edits: impl IntoIterator<Item = (u64, Edit)>) -> Store {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let ops = edits.into_iter().flat_map(|(at_ms, edit)| ops_of(edit, 0).into_iter().map(move |op| (at_ms, op)));
        (1..).zip(ops).for_each(|(index, (at_ms, op))| drop(store.apply(Index::new(index), at_ms, &op)));
        store
    }

    #[test]
    fn a_renewal_that_arrives_after_its_field_has_expired_brings_the_field_back() {
        let expiry = |at_ms| Edit::FieldExpiry("worker".into(), Some(at_ms), ExpirySource::Fixed);
        let fields = Edit::Fields(vec![("other".into(), "stays".into()), ("worker".into(), "alive".into())]);
        let copied = [(0, fields), (0, expiry(100))];
        let source = store_after(copied.clone().into_iter().chain([(50, expiry(900))]));
        let digest_after = |edits: Vec<Edit>| {
            let target = store_after(copied.clone().into_iter().chain(edits.into_iter().map(|edit| (200, edit))));
            digest::of(target.get(b"key"), Depth::Whole, 0)
        };
        let expected = digest::of(source.get(b"key"), Depth::Whole, 0);
        assert_ne!(digest_after(vec![expiry(900)]), expected);
        assert_eq!(digest_after(with_renewed_fields(vec![expiry(900)], source.get(b"key"))), expected);
    }

    #[test]
    fn the_copy_of_a_stream_keeps_its_counters_and_remembers_its_keys_for_as_long() {
        let add = |store: &mut Store, at_ms, message: &[u8]| {
            let (once, fields) = (Some(IdempotencyKey { producer: b"p", message }), vec![(&b"f"[..], &b"v"[..])]);
            let references = References::Keep;
            let op = StreamOp::AddWith { id: NewId::Auto, fields, if_present: false, trim: None, references, once };
            store.apply(Index::new(at_ms), at_ms, &op.on(b"key").encode().unwrap())
        };
        let copy = |source: &Store, shift_ms: i64| {
            let (stored, now_ms) = (source.get(b"key").unwrap(), source.clock_ms());
            let restore = encoded(&restore_deduplication(Some(stored), shift_ms, now_ms).unwrap().on(b"key")).unwrap();
            let edit = Edit::Replaced(stored.to_stored_with_elements(), ExpirySource::Fixed);
            let (mut target, mut indexes) = (store_after([]), (1..).map(Index::new));
            let mut apply = |op: Bytes| {
                !target.apply(indexes.next().unwrap(), now_ms.saturating_add_signed(shift_ms), &op).is_failure()
            };
            let mutation = Mutation::Key { space: Space::ZERO, key: "key".into(), edit };
            encode(&mutation, shift_ms, Some(&restore), &mut apply).unwrap();
            assert!(apply(restore));
            target
        };
        let mut source = store_after([]);
        let first = add(&mut source, 900_000, b"first");
        add(&mut source, 900_001, b"second");
        add(&mut source, 900_002, b"second");
        for shifts_ms in [&[500_000][..], &[-500_000], &[500_000, -200_000], &[-500_000, 500_000]] {
            let mut target = shifts_ms.iter().fold(source.fork(), |store, shift_ms| copy(&store, *shift_ms));
            let counters = StreamRef::of(target.get(b"key")).unwrap().deduplication().unwrap();
            assert_eq!((counters.added_count, counters.repeated_count), (2, 1));
            let end_ms = 1_000_000u64.saturating_add_signed(shifts_ms.iter().sum());
            assert_eq!(add(&mut target, end_ms, b"first"), first, "{shifts_ms:?}");
            assert_ne!(add(&mut target, end_ms + 1, b"first"), first, "{shifts_ms:?}");
        }
    }

    #[test]
    fn the_times_of_deliveries_and_consumers_shift_with_the_clocks_and_ids_stay() {
        let edits = |at_ms| {
            let id = StreamId { ms: 1000, sequence: 0 };
            let pending = GroupEdit::Pending { id, consumer: "ada".into(), delivered_ms: at_ms, deliveries_count: 2 };
            let consumer =
                GroupEdit::Consumer { name: "ada".into(), seen_ms: at_ms, active_ms: Some(at_ms), is_new: false };
            [pending, consumer].map(|edit| Edit::Stream(StreamEdit::Group("group".into(), edit).into()))
        };
        assert_eq!(edits(2000).map(|edit| ops_of(edit, 500)), edits(2500).map(|edit| ops_of(edit, 0)));
    }
}
