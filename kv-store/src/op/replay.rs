//! Turns [mutations](Mutation) and outcomes back into ops.

use bytes::Bytes;

use super::Op;
use super::collection::CollectionOp;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::base::stream_id::StreamId;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, GroupEdit, ListEdit, Mutation, StreamEdit};
use crate::outcome::Outcome;
use crate::storage::stream_records::{Consumer, Deduplication, Group, IdempotencyKey};
use crate::storage::value::StoredValueRef;
use crate::types::hash::HashRef;
use crate::types::hash::op::HashOp;
use crate::types::list::op::ListOp;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{ScoreCondition, SortedRange, SortedSetOp};
use crate::types::stream::{GroupOp, NewId, StreamOp, StreamRef, Trim, TrimBy};
use crate::types::string::conditional::ConditionalOp;
use crate::types::string::put::Condition;

/// Most elements of a whole value in one op, and most bytes unless it has only one.
const ELEMENTS_COUNT_MAX: usize = 1000;
const ELEMENTS_BYTES_MAX: usize = 64 << 10;

impl Mutation {
    /// Calls `visit` with ops that repeat the mutation. An expiry time that was given as a TTL is
    /// one again, counted from `now_ms`. The ops need at most [level 4](Op#levels) unless a stream
    /// has idempotency keys, and those on strings in space 0 at most level 2.
    ///
    /// # Errors
    ///
    /// The first error of `visit`.
    pub fn for_each_op<E>(&self, now_ms: u64, visit: &mut dyn FnMut(Op<'_>) -> Result<(), E>) -> Result<(), E> {
        match self {
            Mutation::Key { space: to_space, key: to, edit: Edit::Copied { space, key: from, removes_source } } => {
                let if_absent = false;
                let remove_source = *removes_source;
                visit(Op::CopyToSpace { from, space: *to_space, to, if_absent, remove_source }.in_space(*space))
            }
            Mutation::Key { space, key, edit } => ops_of_edit(key, edit, now_ms, &mut |op| visit(op.in_space(*space))),
            Mutation::Cleared(space) => visit(Op::Clear.in_space(*space)),
            Mutation::ClearedAll => visit(Op::ClearAll),
            Mutation::Swapped(a, b) => visit(Op::SwapSpaces { a: *a, b: *b }),
            Mutation::Published { channel, text, is_sharded } => {
                visit(Op::Publish { channel, text, is_sharded: *is_sharded })
            }
        }
    }
}

impl<'a> Op<'a> {
    /// Ops of earlier levels that do what a [`ConditionalOp`] has done, if it has written its key
    /// with this outcome. `None` for other ops.
    pub fn without_condition(&self, outcome: &Outcome) -> Option<Vec<Op<'a>>> {
        let (key, op) = match self {
            Op::InSpace { space, op } => {
                return Some(op.without_condition(outcome)?.into_iter().map(|op| op.in_space(*space)).collect());
            }
            Op::Collection { key, op: CollectionOp::Conditional(op) } => (*key, op),
            _ => return None,
        };
        Some(match *op {
            ConditionalOp::Put { value, deadline, .. } => {
                vec![Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }]
            }
            ConditionalOp::Delete(_) => vec![Op::Delete { keys: vec![key] }],
            ConditionalOp::Increment(ref increment) => {
                let Outcome::Decimals(numbers) = outcome else { return None };
                let by = *numbers.last()?;
                let add = match increment.is_integer {
                    true => Op::Increment { key, by: by.to_integer()? },
                    false => Op::IncrementDecimal { key, by },
                };
                let expiry = increment.expiry_change().map(|(deadline, condition)| expire_if(key, deadline, condition));
                [add].into_iter().chain(expiry).collect()
            }
        })
    }
}

type Visit<'v, E> = &'v mut dyn FnMut(Op<'_>) -> Result<(), E>;

fn ops_of_edit<E>(key: &[u8], edit: &Edit, now_ms: u64, visit: Visit<'_, E>) -> Result<(), E> {
    let expiry = |at_ms: Option<u64>, source| match (at_ms, source) {
        (None, _) => Expiry::None,
        (Some(at_ms), ExpirySource::Relative) => Expiry::In(at_ms.saturating_sub(now_ms)),
        (Some(at_ms), ExpirySource::Kept | ExpirySource::Fixed) => Expiry::At(at_ms),
    };
    match edit {
        Edit::Replaced(pair, source) => ops_of_value(key, pair.as_ref(), expiry(pair.deadline_ms, *source), visit),
        Edit::Removed | Edit::Expired => visit(Op::Delete { keys: vec![key] }),
        Edit::Copied { .. } => unreachable!("it involves two spaces, so the caller handles it"),
        Edit::Expiry(at_ms, source) => visit(expire(key, expiry(*at_ms, *source))),
        Edit::Bytes(offset, value) => visit(Op::SetRange { key, offset: *offset, value }),
        Edit::Fields(fields) => set_fields(key, field_slices(fields).into_iter(), visit),
        Edit::FieldExpiry(field, at_ms, source) => visit(expire_field(key, field, expiry(*at_ms, *source))),
        Edit::Members(members) => in_chunks(slices(members), |members| visit(SetOp::Add { members }.on(key))),
        Edit::Scores(members) => set_scores(key, members.iter().map(|(member, score)| (&member[..], *score)), visit),
        Edit::NamesRemoved(Kind::Hash, names) | Edit::FieldsExpired(names) => {
            in_chunks(slices(names), |fields| visit(HashOp::Remove { fields }.on(key)))
        }
        Edit::NamesRemoved(Kind::Set, names) => {
            in_chunks(slices(names), |members| visit(SetOp::Remove { members }.on(key)))
        }
        Edit::NamesRemoved(_, names) => {
            in_chunks(slices(names), |members| visit(SortedSetOp::Remove { members }.on(key)))
        }
        Edit::RanksRemoved(ranks) => {
            visit(SortedSetOp::RemoveRange(SortedRange::Indexes(ranks.start as i64, ranks.end as i64 - 1)).on(key))
        }
        Edit::List(edit) => visit(
            match *edit {
                ListEdit::Pushed(end, ref values) => return push(key, end, slices(values), visit),
                ListEdit::Popped(End::Front, count) => ListOp::Trim { first: count as i64, last: -1 },
                ListEdit::Popped(End::Back, count) => ListOp::Trim { first: 0, last: -1 - count as i64 },
                ListEdit::Replaced(rank, ref value) => ListOp::Replace { index: rank as i64, value },
                ListEdit::Inserted { side, ref pivot, ref value } => ListOp::Insert { side, pivot, value },
                ListEdit::EqualRemoved(from, count, ref value) => ListOp::Remove { from, count, value },
            }
            .on(key),
        ),
        Edit::Stream(edit) => visit(op_of_stream(edit).on(key)),
    }
}

fn op_of_stream(edit: &StreamEdit) -> StreamOp<'_> {
    let (name, edit) = match *edit {
        StreamEdit::Added(id, ref fields) => return add_entry(id, field_slices(fields), None),
        StreamEdit::Trimmed(len) => return StreamOp::Trim(Trim { by: TrimBy::Length(len), limit: u64::MAX }),
        StreamEdit::Removed(ref ids) => return StreamOp::Remove { ids: ids.clone() },
        StreamEdit::Last { last, added_count, greatest_removed } => {
            return StreamOp::SetLast { last, added_count: Some(added_count), greatest_removed };
        }
        StreamEdit::Remembered(id, ref producer, ref message) => {
            return StreamOp::Remember { once: IdempotencyKey { producer, message }, id, if_present: false };
        }
        StreamEdit::Deduplicated(seconds, count) => {
            return StreamOp::Deduplicate { seconds: Some(seconds), count: Some(count) };
        }
        StreamEdit::Group(ref name, ref edit) => (name, edit),
    };
    let op = match *edit {
        GroupEdit::Position { last_delivered, read_count, is_new: true } => {
            GroupOp::Create { after: Some(last_delivered), read_count, creates_stream: true }
        }
        GroupEdit::Position { last_delivered, read_count, is_new: false } => {
            GroupOp::Seek { after: Some(last_delivered), read_count }
        }
        GroupEdit::Destroyed => GroupOp::Destroy,
        GroupEdit::Consumer { ref name, seen_ms, active_ms, .. } => {
            GroupOp::Restore { consumer: name, seen_ms, active_ms, pending: Vec::new() }
        }
        GroupEdit::ConsumerRemoved(ref consumer) => GroupOp::RemoveConsumer { consumer },
        GroupEdit::Pending { id, ref consumer, delivered_ms, deliveries_count } => GroupOp::Restore {
            consumer,
            seen_ms: delivered_ms,
            active_ms: None,
            pending: vec![(id, delivered_ms, deliveries_count)],
        },
        GroupEdit::Acknowledged(ref ids) => GroupOp::Acknowledge { ids: ids.clone() },
    };
    StreamOp::Group { name, op }
}

/// Expiry times come last: one that has passed removes the key, and a later op would create it
/// anew.
fn ops_of_value<E>(key: &[u8], pair: StoredValueRef<'_>, deadline: Expiry, visit: Visit<'_, E>) -> Result<(), E> {
    let Some(elements) = pair.elements() else {
        return visit(Op::Put { key, value: pair.value, condition: Condition::Always, deadline, want_previous: false });
    };
    visit(Op::Delete { keys: vec![key] })?;
    let all = || elements.range(0..u64::MAX);
    match elements.kind() {
        Kind::Hash => {
            let hash = HashRef::of(Some(pair)).expect("it is a hash");
            set_fields(key, hash.iter(), visit)?;
            let expiring = hash.iter().filter_map(|(field, _)| Some((field, hash.get_with_expiry(field)?.1?)));
            for (field, at_ms) in expiring {
                visit(expire_field(key, field, Expiry::At(at_ms)))?;
            }
        }
        Kind::List => push(key, End::Back, all().map(|(_, value)| value), visit)?,
        Kind::Set => in_chunks(all().map(|(member, _)| member), |members| visit(SetOp::Add { members }.on(key)))?,
        Kind::SortedSet => set_scores(key, all().filter_map(|(key, _)| Score::split_key(key)), visit)?,
        Kind::Stream => ops_of_stream(StreamRef::of(Some(pair)).expect("it is a stream"), &mut |op| visit(op.on(key)))?,
        Kind::String => unreachable!("a string has no elements"),
    }
    if deadline == Expiry::None { Ok(()) } else { visit(expire(key, deadline)) }
}

fn ops_of_stream<E>(stream: StreamRef<'_>, visit: &mut dyn FnMut(StreamOp<'_>) -> Result<(), E>) -> Result<(), E> {
    let ids = || StreamId::ZERO..=StreamId::MAX;
    stream.range(ids()).try_for_each(|entry| visit(add_entry(entry.id, entry.fields().collect(), None)))?;
    if stream.is_empty() {
        // An empty stream is made by an entry that is trimmed at once.
        visit(add_entry(StreamId { ms: 0, sequence: 1 }, Vec::new(), Some(Trim { by: TrimBy::Length(0), limit: 1 })))?;
    }
    let added_count = Some(stream.added_count());
    let greatest_removed = Some(stream.greatest_removed());
    visit(StreamOp::SetLast { last: stream.last_id(), added_count, greatest_removed })?;
    if let Some(Deduplication { seconds, count, .. }) = stream.deduplication() {
        visit(StreamOp::Deduplicate { seconds: Some(seconds), count: Some(count) })?;
        stream.remembered().try_for_each(|(once, id)| visit(StreamOp::Remember { once, id, if_present: false }))?;
    }
    for Group { name, last_delivered, read_count } in stream.groups() {
        visit(StreamOp::Group {
            name,
            op: GroupOp::Create { after: Some(last_delivered), read_count, creates_stream: false },
        })?;
        for Consumer { name: consumer, seen_ms, active_ms } in stream.consumers(name) {
            let mut left =
                stream.pending_of(name, consumer, ids()).map(|one| (one.id, one.delivered_ms, one.deliveries_count));
            let mut is_full = true;
            while is_full {
                let pending: Vec<_> = left.by_ref().take(ELEMENTS_COUNT_MAX).collect();
                is_full = pending.len() == ELEMENTS_COUNT_MAX;
                visit(StreamOp::Group { name, op: GroupOp::Restore { consumer, seen_ms, active_ms, pending } })?;
            }
        }
    }
    Ok(())
}

fn add_entry<'a>(id: StreamId, fields: Vec<(&'a [u8], &'a [u8])>, trim: Option<Trim>) -> StreamOp<'a> {
    StreamOp::Add { id: NewId::Exact(id), fields, if_present: false, trim }
}

fn expire(key: &[u8], deadline: Expiry) -> Op<'_> {
    expire_if(key, deadline, ExpiryCondition::Always)
}

fn expire_if(key: &[u8], deadline: Expiry, condition: ExpiryCondition) -> Op<'_> {
    let want_value = false;
    match deadline {
        Expiry::In(after_ms) => {
            Op::ExpireIn { key, after_ms: i64::try_from(after_ms).unwrap_or(i64::MAX), condition, want_value }
        }
        Expiry::At(at_ms) => Op::SetDeadline { key, deadline: Some(at_ms), condition, want_value },
        Expiry::None | Expiry::Keep => Op::SetDeadline { key, deadline: None, condition, want_value },
    }
}

fn expire_field<'a>(key: &'a [u8], field: &'a [u8], deadline: Expiry) -> Op<'a> {
    HashOp::Expire { fields: vec![field], deadline, condition: ExpiryCondition::Always }.on(key)
}

fn push<'a, E>(key: &[u8], end: End, values: impl Iterator<Item = &'a [u8]>, visit: Visit<'_, E>) -> Result<(), E> {
    in_chunks(values, |values| visit(ListOp::Push { end, values, if_present: false }.on(key)))
}

fn set_fields<'a, E>(
    key: &[u8],
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    in_chunks_by(
        fields,
        |(name, value)| name.len() + value.len(),
        |fields| visit(HashOp::Set { fields, if_absent: false }.on(key)),
    )
}

fn set_scores<'a, E>(
    key: &[u8],
    members: impl Iterator<Item = (&'a [u8], Score)>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    let condition = ScoreCondition::default();
    in_chunks_by(members, |(member, _)| member.len(), |members| visit(SortedSetOp::Add { members, condition }.on(key)))
}

fn slices(all: &[Bytes]) -> impl Iterator<Item = &[u8]> {
    all.iter().map(|one| &one[..])
}

fn field_slices(all: &[(Bytes, Bytes)]) -> Vec<(&[u8], &[u8])> {
    all.iter().map(|(name, value)| (&name[..], &value[..])).collect()
}

fn in_chunks<'a, E>(
    items: impl Iterator<Item = &'a [u8]>,
    visit: impl FnMut(Vec<&'a [u8]>) -> Result<(), E>,
) -> Result<(), E> {
    in_chunks_by(items, |item| item.len(), visit)
}

/// Divides items so that each op keeps its limits.
fn in_chunks_by<T, E>(
    items: impl Iterator<Item = T>,
    size: impl Fn(&T) -> usize,
    mut visit: impl FnMut(Vec<T>) -> Result<(), E>,
) -> Result<(), E> {
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for item in items {
        if chunk.len() == ELEMENTS_COUNT_MAX || !chunk.is_empty() && bytes + size(&item) > ELEMENTS_BYTES_MAX {
            visit(std::mem::take(&mut chunk))?;
            bytes = 0;
        }
        bytes += size(&item);
        chunk.push(item);
    }
    if chunk.is_empty() { Ok(()) } else { visit(chunk) }
}
