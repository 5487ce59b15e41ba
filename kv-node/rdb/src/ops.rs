//! Turns the parts of a value into ops that build it under a key that is absent.

use std::ops::Range;

use kv_node_resp::BULK_BYTES_MAX;
use kv_store::{
    Condition, Deduplication, End, Expiry, ExpiryCondition, GroupOp, HashOp, IdempotencyKey, KEY_OVERHEAD_BYTES,
    ListOp, NewId, Op, OpError, Score, ScoreCondition, SetOp, SortedSetOp, Space, StreamId, StreamOp, Trim, TrimBy,
    VALUE_BYTES_MAX,
};
use thiserror::Error;

use super::held::Hold;
use super::read::{Id, Part};

/// Elements are gathered into one op up to these limits.
const GATHERED_BYTES_MAX: usize = 64 << 10;
const GATHERED_COUNT_MAX: usize = 1000;
/// The store's limit for the name of a consumer group, consumer, producer or message.
const NAME_BYTES_MAX: usize = 1024;
/// One batch of an import may have so many [`pending_bytes`].
pub const PENDING_BYTES_MAX: usize = 256 << 20;

/// Why this server cannot store a value.
#[derive(Debug, Error)]
pub enum Unfit {
    #[error(transparent)]
    Limit(#[from] OpError),
    #[error("{0} is not supported")]
    Unsupported(String),
}

/// Builds one key.
pub struct Builder {
    space: Space,
    key: Vec<u8>,
    deadline: Expiry,
    hold: Hold,
    /// The bytes of the gathered elements.
    bytes: Vec<u8>,
    gathered: Vec<Gathered>,
    has_entries: bool,
    has_expiry: bool,
    ops: Vec<Vec<u8>>,
}

/// An element that waits for its op, with its place in the bytes. A value has one kind of them.
enum Gathered {
    ListElement(Range<usize>),
    SetMember(Range<usize>),
    Scored(Range<usize>, Score),
    Field(Range<usize>, Range<usize>, Option<u64>),
}

impl Builder {
    pub fn new(space: Space, key: &[u8], deadline: Expiry) -> Builder {
        let (bytes, gathered, ops) = Default::default();
        let key = key.to_vec();
        let has_expiry = deadline == Expiry::None;
        Builder { space, key, deadline, hold: Hold::None, bytes, gathered, has_entries: false, has_expiry, ops }
    }

    /// The same with all expiry times [held](super::held).
    pub fn holding(space: Space, key: &[u8], deadline_ms: Option<u64>, hold: Hold) -> Builder {
        let deadline = deadline_ms.map_or(Expiry::None, |ms| Expiry::At(hold.stored(ms)));
        Builder { hold, ..Builder::new(space, key, deadline) }
    }

    pub fn place(&self) -> (Space, &[u8]) {
        (self.space, &self.key)
    }

    /// Takes the encoded ops so far. Each fits into an argument of a request.
    pub fn take_ops(&mut self) -> std::vec::Drain<'_, Vec<u8>> {
        self.ops.drain(..)
    }

    /// Adds the op that removes the key, in place of those that were not taken.
    pub fn remove(&mut self) -> Result<(), Unfit> {
        self.ops.clear();
        self.ops.push(self.encode(Op::Delete { keys: vec![&self.key] })?);
        Ok(())
    }

    pub fn add(&mut self, part: Part<'_>) -> Result<(), Unfit> {
        let gathered = match part {
            Part::ListElement(element) => Gathered::ListElement(self.keep(element, 0)?),
            Part::SetMember(member) => Gathered::SetMember(self.keep(member, 0)?),
            Part::Scored(member, score) => {
                Gathered::Scored(self.keep(member, 0)?, Score::new(score).expect("the reader refuses NaN"))
            }
            Part::Field { name, value, deadline_ms } => {
                let name = self.keep(name, value.len())?;
                self.bytes.extend_from_slice(value);
                let deadline_ms = deadline_ms.map(|ms| self.hold.stored(ms));
                Gathered::Field(name.clone(), name.end..self.bytes.len(), deadline_ms)
            }
            Part::String(value) => {
                let key = &self.key;
                let condition = Condition::Always;
                let deadline = self.deadline;
                self.ops.push(self.encode(Op::Put { key, value, condition, deadline, want_previous: false })?);
                self.has_expiry = true;
                return Ok(());
            }
            Part::Unsupported(what) => return Err(Unfit::Unsupported(what.to_owned())),
            of_stream => return self.add_to_stream(of_stream),
        };
        self.gathered.push(gathered);
        Ok(())
    }

    /// Adds the last ops. The expiry time is last, because one that has passed removes the key.
    pub fn finish(&mut self) -> Result<(), Unfit> {
        self.encode_gathered()?;
        let key = &self.key[..];
        let condition = ExpiryCondition::Always;
        let op = match self.deadline {
            _ if self.has_expiry => return Ok(()),
            Expiry::At(at_ms) => Op::SetDeadline { key, deadline: Some(at_ms), condition, want_value: false },
            Expiry::In(ms) => Op::ExpireIn { key, after_ms: ms.cast_signed(), condition, want_value: false },
            _ => return Ok(()),
        };
        self.ops.push(self.encode(op)?);
        Ok(())
    }

    /// Copies an element, after which so many more bytes belong to the same op.
    fn keep(&mut self, element: &[u8], more_bytes: usize) -> Result<Range<usize>, Unfit> {
        let is_full = self.bytes.len() + element.len() + more_bytes > GATHERED_BYTES_MAX;
        if is_full || self.gathered.len() == GATHERED_COUNT_MAX {
            self.encode_gathered()?;
        }
        self.bytes.extend_from_slice(element);
        Ok(self.bytes.len() - element.len()..self.bytes.len())
    }

    fn encode_gathered(&mut self) -> Result<(), Unfit> {
        let mut values = Vec::new();
        let mut members = Vec::new();
        let mut scored = Vec::new();
        let mut fields = Vec::new();
        let key = &self.key[..];
        let bytes = &self.bytes;
        let mut deadlines = Vec::new();
        for gathered in self.gathered.drain(..) {
            match gathered {
                Gathered::ListElement(element) => values.push(&bytes[element]),
                Gathered::SetMember(member) => members.push(&bytes[member]),
                Gathered::Scored(member, score) => scored.push((&bytes[member], score)),
                Gathered::Field(name, value, deadline_ms) => {
                    let name = &bytes[name];
                    let condition = ExpiryCondition::Always;
                    fields.push((name, &bytes[value]));
                    let expire = |ms| HashOp::Expire { fields: vec![name], deadline: Expiry::At(ms), condition };
                    deadlines.extend(deadline_ms.map(|ms| expire(ms).on(key)));
                }
            }
        }
        let condition = ScoreCondition::default();
        let ops = [
            (!values.is_empty()).then(|| ListOp::Push { end: End::Back, values, if_present: false }.on(key)),
            (!members.is_empty()).then(|| SetOp::Add { members }.on(key)),
            (!scored.is_empty()).then(|| SortedSetOp::Add { members: scored, condition }.on(key)),
            (!fields.is_empty()).then(|| HashOp::Set { fields, if_absent: false }.on(key)),
        ];
        for op in ops.into_iter().flatten().chain(deadlines) {
            self.ops.push(self.encode(op)?);
        }
        self.bytes.clear();
        Ok(())
    }

    fn add_to_stream(&mut self, part: Part<'_>) -> Result<(), Unfit> {
        let add = |id, fields, trim| StreamOp::Add { id: NewId::Exact(stream_id(id)), fields, if_present: false, trim };
        let op = match part {
            Part::Entry { id, items } => {
                // Each item is stored with its length.
                let bytes = items.iter().map(|item| item.len() + (item.len() | 1).ilog2() as usize / 7 + 1).sum();
                if bytes > VALUE_BYTES_MAX {
                    return Err(OpError::ValueTooLong { bytes }.into());
                }
                self.has_entries = true;
                add(id, items.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect(), None)
            }
            Part::StreamEnd { last, added_count, greatest_removed } => {
                if !self.has_entries {
                    // An empty stream is made by an entry that is trimmed at once.
                    let create = add((0, 1), Vec::new(), Some(Trim { by: TrimBy::Length(0), limit: 1 }));
                    self.ops.push(self.encode(create.on(&self.key))?);
                }
                let added_count = Some(added_count);
                let greatest_removed = Some(stream_id(greatest_removed));
                StreamOp::SetLast { last: stream_id(last), added_count, greatest_removed }
            }
            Part::Group { name, last_delivered, read_count } => {
                let op = GroupOp::Create { after: Some(stream_id(last_delivered)), read_count, creates_stream: false };
                StreamOp::Group { name: checked_name(name)?, op }
            }
            Part::Consumer { group, name, seen_ms, active_ms, pending } => {
                let pending = pending.iter().map(|one| (stream_id(one.id), one.delivered_ms, one.deliveries_count));
                let consumer = checked_name(name)?;
                let pending = pending.collect();
                StreamOp::Group { name: group, op: GroupOp::Restore { consumer, seen_ms, active_ms, pending } }
            }
            Part::Deduplication { seconds, count } => {
                let default = Deduplication::default();
                if (seconds, count) == (default.seconds, default.count) {
                    return Ok(());
                }
                StreamOp::Deduplicate { seconds: Some(seconds), count: Some(count) }
            }
            Part::Remembered { producer, message, .. } if !can_be_repeated(producer, message) => return Ok(()),
            Part::Remembered { producer, message, id } => {
                StreamOp::Remember { once: IdempotencyKey { producer, message }, id: stream_id(id), if_present: false }
            }
            _ => unreachable!("not a part of a stream"),
        };
        self.ops.push(self.encode(op.on(&self.key))?);
        Ok(())
    }

    fn encode(&self, op: Op<'_>) -> Result<Vec<u8>, Unfit> {
        match op.in_space(self.space).encode()? {
            encoded if encoded.len() <= BULK_BYTES_MAX => Ok(encoded),
            encoded => Err(Unfit::Unsupported(format!("an element of {} bytes with its key", encoded.len()))),
        }
    }
}

/// About what a consumer with so many pending entries takes in the store. That can be hundreds of
/// times the size of its op, because each entry is stored twice, with the names.
pub fn pending_bytes(group: &[u8], consumer: &[u8], pending_count: usize) -> usize {
    (1 + pending_count) * 2 * (group.len() + consumer.len() + KEY_OVERHEAD_BYTES as usize)
}

/// Whether `XADD` takes this idempotency key. If it does not, there is no need to remember it.
pub fn can_be_repeated(producer: &[u8], message: &[u8]) -> bool {
    [producer, message].iter().all(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))
}

fn stream_id((ms, sequence): Id) -> StreamId {
    StreamId { ms, sequence }
}

fn checked_name(name: &[u8]) -> Result<&[u8], Unfit> {
    match name.len() {
        ..=NAME_BYTES_MAX => Ok(name),
        bytes => Err(Unfit::Unsupported(format!("a group or consumer with a name of {bytes} bytes"))),
    }
}
