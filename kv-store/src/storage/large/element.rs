//! The keys and values of the elements of a large collection.

use std::borrow::Cow;

use kv_wal::Index;

use crate::base::kind::{Kind, Layout};
use crate::base::score::Score;
use crate::base::stream_id::StreamId;
use crate::base::version::Version;
use crate::base::wire::Reader;
use crate::storage::stream_records;
use crate::storage::value::StoredValueRef;

/// What each element counts against the memory limit, beside its key and value. It is also more
/// than a file needs for it.
pub(crate) const ELEMENT_OVERHEAD_BYTES: u64 = 16;
/// What an expiry time adds to an element.
pub(super) const EXPIRY_BYTES: usize = size_of::<u64>();
/// The length of the hash before a name.
pub(crate) const NAME_HASH_BYTES: usize = 4;
/// The distance between the labels of pushed list elements. Tests reach the end of a gap sooner.
pub(crate) const LABEL_STEP: u64 = if cfg!(test) { 4 } else { 1 << 16 };

/// The hash of a field or member. It orders them, and is the cursor of a scan.
pub(crate) fn name_hash(name: &[u8]) -> u32 {
    // The product spreads the checksums of similar names.
    (!crc32c::crc32c(name)).wrapping_mul(0x9e37_79b1)
}

/// The key of a field or member.
pub(crate) fn name_key(name: &[u8]) -> Vec<u8> {
    [&name_hash(name).to_be_bytes(), name].concat()
}

pub(super) fn of(value: &[u8], deadline_ms: Option<u64>) -> StoredValueRef<'_> {
    StoredValueRef::new(value, Version::default(), Index::ZERO, deadline_ms)
}

/// The key and the value that an element has in the index, if it is there.
///
/// | of | key | value |
/// |---|---|---|
/// | a member of a sorted set | its [`name_key`] | its score |
/// | a field with an expiry time | the expiry time, and the field's key | |
/// | a pending entry of a stream | group, consumer and id | |
pub(super) fn index_entry<'k>(kind: Kind, key: &'k [u8], element: &StoredValueRef<'_>) -> Option<(Vec<u8>, &'k [u8])> {
    match kind.layout() {
        Layout::ScoredNames => key.split_at_checked(Score::BYTES).map(|(score, member)| (name_key(member), score)),
        Layout::NamedValues => {
            element.deadline_ms.map(|deadline_ms| ([&deadline_ms.to_be_bytes(), key].concat(), &[][..]))
        }
        Layout::Records => stream_records::owned_key_of(key, element.value).map(|key| (key, &[][..])),
        Layout::Bytes | Layout::Sequence | Layout::Names | Layout::Keyed => None,
    }
}

/// The key that an element has in the index by delivery, if it is a pending entry of a stream.
pub(super) fn delivery_key(kind: Kind, key: &[u8], element: &StoredValueRef<'_>) -> Option<Vec<u8>> {
    if kind.layout() == Layout::Records { stream_records::delivery_key_of(key, element.value) } else { None }
}

/// What an element counts against the memory limit, with its entry in the index.
pub(super) fn size_bytes(kind: Kind, key: &[u8], element: &StoredValueRef<'_>) -> u64 {
    let size = |key: &[u8], value: &[u8]| (key.len() + value.len()) as u64 + ELEMENT_OVERHEAD_BYTES;
    size(key, element.value) + index_entry(kind, key, element).map_or(0, |(key, value)| size(&key, value))
}

/// The key of a list element or stream entry as two numbers: its label and 0, or its id.
pub(crate) type Number = (u64, u64);

/// `None` unless it is the key of a list element or stream entry.
pub(super) fn number_of(kind: Kind, key: &[u8]) -> Option<Number> {
    match kind.layout() {
        Layout::Sequence => Some((u64::from_be_bytes(key.try_into().ok()?), 0)),
        Layout::Records => StreamId::of_key(key).map(|id| (id.ms, id.sequence)),
        Layout::Bytes | Layout::NamedValues | Layout::Names | Layout::ScoredNames | Layout::Keyed => None,
    }
}

/// Calls `visit` with the key that has this number.
pub(super) fn with_key<T>(kind: Kind, (high, low): Number, visit: impl FnOnce(&[u8]) -> T) -> T {
    match kind.layout() {
        Layout::Sequence => visit(&high.to_be_bytes()),
        _ => StreamId { ms: high, sequence: low }.with_key(visit),
    }
}

/// The value of a list element or stream entry. An entry may share its field names with its
/// neighbours.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElementValue<'a> {
    /// `bytes(name)` for each field; empty if `bytes` has the names too.
    pub(super) names: &'a [u8],
    pub(crate) bytes: &'a [u8],
}

impl<'a> ElementValue<'a> {
    pub(crate) fn of(whole: &'a [u8]) -> ElementValue<'a> {
        ElementValue { names: b"", bytes: whole }
    }

    /// The length of the whole value.
    pub(crate) fn len(self) -> usize {
        self.names.len() + self.bytes.len()
    }

    /// The fields of a stream entry: `bytes(name)` and `bytes(value)` of each.
    pub(super) fn raw_fields(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let ElementValue { mut names, mut bytes } = self;
        let is_split = !names.is_empty();
        std::iter::from_fn(move || {
            Some((take_raw(if is_split { &mut names } else { &mut bytes })?, take_raw(&mut bytes)?))
        })
    }

    /// The same without their lengths.
    pub(crate) fn fields(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let contents = |raw: &'a [u8]| &raw[raw.iter().take_while(|byte| **byte >= 0x80).count() + 1..];
        self.raw_fields().map(move |(name, value)| (contents(name), contents(value)))
    }

    /// The value as files and hashes have it. It is put together in `buffer` if necessary.
    pub(super) fn whole<'b>(self, buffer: &'b mut Vec<u8>) -> &'b [u8]
    where
        'a: 'b,
    {
        if self.names.is_empty() {
            return self.bytes;
        }
        buffer.clear();
        self.raw_fields().flat_map(<[_; 2]>::from).for_each(|raw| buffer.extend_from_slice(raw));
        buffer
    }

    pub(crate) fn to_whole(self) -> Cow<'a, [u8]> {
        if self.names.is_empty() {
            return Cow::Borrowed(self.bytes);
        }
        let mut whole = Vec::with_capacity(self.len());
        self.whole(&mut whole);
        Cow::Owned(whole)
    }
}

impl PartialEq for ElementValue<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.to_whole() == other.to_whole()
    }
}

impl Eq for ElementValue<'_> {}

/// Takes `bytes(x)` from the front.
fn take_raw<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut reader = Reader::new(bytes);
    let length = reader.varint_u32()? as usize;
    bytes.split_off(..bytes.len() - reader.remaining() + length)
}
