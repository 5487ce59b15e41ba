//! The pair of a key: its value, version, creation index and expiry time.

use std::fmt;

use bytes::Bytes;
use kv_wal::Index;

use super::chunks::Chunks;
use super::elements::Elements;
use super::expiry::Due;
use super::large::LargeRef;
use super::large::flat::Flat;
use super::large::trees::Collection;
use super::packed;
use super::tree::Large;
use crate::base::kind::Kind;
use crate::base::version::Version;

/// What each stored pair counts in [`memory_bytes`](crate::ReadView::memory_bytes) besides its key
/// and value. All replicas use the same number. It is close to what a pair really takes, but is not
/// measured.
pub const KEY_OVERHEAD_BYTES: u64 = 64;

/// A value with its metadata, borrowed from a store or a view.
/// [`to_stored`](StoredValueRef::to_stored) makes an owned [`StoredValue`]. The elements of a
/// collection are not compared by `==`.
#[derive(Clone, Copy)]
pub struct StoredValueRef<'a> {
    /// The value of a string; empty for any other [`kind`](StoredValueRef::kind).
    pub value: &'a [u8],
    /// The last write of the pair.
    pub version: Version,
    /// The index of the entry that created the key, after it was last absent.
    pub created: Index,
    /// The time from which the key is absent, in milliseconds of the replicated clock; `None` if
    /// the pair never expires. A stored pair never has the expiry time 0, which has passed on every
    /// clock.
    pub deadline_ms: Option<u64>,
    holder: Holder<'a>,
}

/// The form of a value, and the allocation that can be shared instead of copying it.
#[derive(Clone, Copy)]
enum Holder<'a> {
    None,
    Record(&'a Large),
    Chunks(&'a Chunks),
    /// The value is chunked, but is still in the bytes of a file.
    ChunksInFile,
    Packed(&'a [u8]),
    /// With the time at which it is seen, which hides the fields that have expired.
    Large(LargeRef<'a>, u64),
    /// A collection whose elements are not at hand.
    Kind(Kind),
}

/// A value outside its record, which changes in place.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    Chunks(Chunks),
    Collection(Collection),
}

/// Shorter values are copied by `value_bytes`, even if they have an allocation of their own.
pub(crate) const SHARED_BYTES_MIN: usize = 4096;

impl<'a> StoredValueRef<'a> {
    pub(crate) const fn new(value: &'a [u8], version: Version, created: Index, deadline_ms: Option<u64>) -> Self {
        StoredValueRef { value, version, created, deadline_ms, holder: Holder::None }
    }

    /// Notes the allocation that holds the value, so that it can be shared.
    pub(crate) fn sharing(self, memory: &'a Large) -> Self {
        match (memory.body(), self.holder) {
            (Some(body), _) => self.with_body(body),
            (None, Holder::None) => StoredValueRef { holder: Holder::Record(memory), ..self },
            (None, _) => self,
        }
    }

    /// The pair with this value.
    pub(crate) fn with_body(self, body: &'a Body) -> Self {
        match body {
            Body::Chunks(chunks) => self.with_chunks(chunks),
            Body::Collection(collection) => self.with_large(LargeRef::Trees(collection), 0),
        }
    }

    /// The same with this packed or flat collection.
    pub(crate) fn with_inline(self, bytes: &'a [u8]) -> Self {
        let holder = Flat::of(bytes).map_or(Holder::Packed(bytes), |flat| Holder::Large(LargeRef::Flat(flat), 0));
        StoredValueRef { value: b"", holder, ..self }
    }

    /// The same with this large collection, whose expired fields are hidden as at `seen_ms`.
    pub(crate) fn with_large(self, large: LargeRef<'a>, seen_ms: u64) -> Self {
        StoredValueRef { value: b"", holder: Holder::Large(large, seen_ms), ..self }
    }

    /// The pair as one of this kind, without elements.
    pub(crate) fn with_kind(self, kind: Kind) -> Self {
        if kind == Kind::String { self } else { StoredValueRef { value: b"", holder: Holder::Kind(kind), ..self } }
    }

    /// The same version, creation index and expiry time, with an empty string.
    pub(crate) fn metadata(&self) -> StoredValueRef<'static> {
        StoredValueRef::new(b"", self.version, self.created, self.deadline_ms)
    }

    /// The type of the value.
    pub fn kind(&self) -> Kind {
        match self.holder {
            Holder::Kind(kind) => kind,
            _ => self.elements().map_or(Kind::String, Elements::kind),
        }
    }

    /// The size of the value, as the memory limit counts it.
    pub fn size_bytes(&self) -> u64 {
        self.elements().map_or(self.value.len() as u64, Elements::size_bytes)
    }

    /// The number of stored elements of a collection; 0 for a string.
    pub fn elements_count(&self) -> u64 {
        self.elements().map_or(0, Elements::len)
    }

    /// Whether it is a small collection, whose elements are stored together.
    pub fn is_packed(&self) -> bool {
        matches!(self.holder, Holder::Packed(_))
    }

    /// See [`packed::level`].
    pub(crate) fn packed_level(&self) -> u16 {
        if let Holder::Packed(bytes) = self.holder { packed::level(bytes) } else { 0 }
    }

    pub(crate) fn elements(&self) -> Option<Elements<'a>> {
        match self.holder {
            Holder::Packed(bytes) => Some(Elements::Packed(bytes)),
            Holder::Large(large, _) => Some(Elements::Large(large)),
            _ => None,
        }
    }

    /// The bytes of a string or of a packed collection.
    pub(crate) fn stored_bytes(&self) -> &'a [u8] {
        if let Holder::Packed(bytes) = self.holder { bytes } else { self.value }
    }

    pub(crate) fn large(&self) -> Option<LargeRef<'a>> {
        if let Holder::Large(large, _) = self.holder { Some(large) } else { None }
    }

    /// The bytes of a collection that is inside its record.
    pub(crate) fn inline_collection(&self) -> Option<&'a [u8]> {
        match self.holder {
            Holder::Packed(bytes) => Some(bytes),
            Holder::Large(LargeRef::Flat(flat), _) => Some(flat.bytes()),
            _ => None,
        }
    }

    /// Whether the value is outside its record.
    pub(crate) fn has_body(&self) -> bool {
        matches!(self.holder, Holder::Large(LargeRef::Trees(_), _)) || self.chunks().is_some()
    }

    /// A handle to the value, if it is outside its record.
    pub(crate) fn body(&self) -> Option<Body> {
        match self.holder {
            Holder::Large(LargeRef::Trees(collection), _) => Some(Body::Collection(collection.clone())),
            _ => self.chunks().cloned().map(Body::Chunks),
        }
    }

    /// The pair with this value.
    pub(crate) fn with_chunks(self, chunks: &'a Chunks) -> Self {
        StoredValueRef { value: chunks.as_ref(), holder: Holder::Chunks(chunks), ..self }
    }

    /// Notes that a value that was read from a file is chunked.
    pub(crate) fn chunked_in_file(self) -> Self {
        StoredValueRef { holder: Holder::ChunksInFile, ..self }
    }

    /// Whether the value is hashed in chunks.
    pub(crate) fn is_chunked(&self) -> bool {
        matches!(self.holder, Holder::Chunks(_) | Holder::ChunksInFile)
    }

    /// The handle to the value, if it has one. `value` is public, and may be another one by now.
    pub(crate) fn chunks(&self) -> Option<&'a Chunks> {
        match self.holder {
            Holder::Chunks(chunks) if std::ptr::eq(chunks.as_ref(), self.value) => Some(chunks),
            _ => None,
        }
    }

    /// Whether the pair has expired at this time of the replicated clock, and so is absent. So
    /// is a hash whose fields have all expired.
    pub fn is_expired(&self, clock_ms: u64) -> bool {
        self.end_ms().is_some_and(|end_ms| end_ms <= clock_ms)
    }

    pub(crate) fn end_ms(&self) -> Option<u64> {
        let Holder::Large(collection, _) = self.holder else { return self.deadline_ms };
        self.deadline_ms.into_iter().chain(collection.end_ms()).min()
    }

    /// The next time at which the pair or one of its fields expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let Holder::Large(collection, clock_ms) = self.holder else { return self.deadline_ms };
        self.deadline_ms.into_iter().chain(collection.next_expiry_ms(clock_ms)).min()
    }

    /// When the stored pair needs to be removed, and when its first field does.
    pub(crate) fn due(&self) -> Due {
        let Holder::Large(collection, _) = self.holder else { return Due::at(self.deadline_ms) };
        Due { end_ms: self.end_ms(), field_ms: collection.next_expiry_ms(0) }
    }

    /// A stored pair as it is seen at this time; `None` if it has expired.
    ///
    /// Each field that expires raises the version by one: here while it is stored, and in the
    /// stored version when it is removed. So the version changes with what a read sees, and only
    /// then.
    #[inline]
    pub(crate) fn seen_at(mut self, clock_ms: u64) -> Option<Self> {
        if let Holder::Large(collection, seen_ms) = &mut self.holder {
            *seen_ms = clock_ms;
            self.version = self.version.after_expiry_of(collection.expired_count(clock_ms));
        }
        (!self.is_expired(clock_ms)).then_some(self)
    }

    /// The time that [`seen_at`](StoredValueRef::seen_at) was given, if that matters.
    pub(crate) fn seen_ms(&self) -> u64 {
        if let Holder::Large(_, seen_ms) = self.holder { seen_ms } else { 0 }
    }

    /// The pair with only a part of its value: the bytes from `first` to `last`, both included, as
    /// in Redis (GETRANGE). Negative positions count from the end, and -1 is the last byte. A
    /// position before the first byte counts as the first byte.
    pub fn part(self, first: i64, last: i64) -> Self {
        let length = self.value.len() as i64;
        let place = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
        let is_backward = first < 0 && last < 0 && first > last;
        // Both are at most the length of the value, so they fit into a `usize` on every machine.
        let [begin, end] = [place(first), place(last).saturating_add(1)].map(|at| at.min(length) as usize);
        let value = self.value.get(begin..end).filter(|_| !is_backward).unwrap_or_default();
        // A small part that is kept for long must not keep the whole allocation alive.
        let holder = if value.len() >= self.value.len() / 2 { self.holder } else { Holder::None };
        StoredValueRef { value, holder, ..self }
    }

    /// The value as owned bytes. A large value shares the memory of the store, a small one is
    /// copied.
    pub fn value_bytes(&self) -> Bytes {
        match self.holder {
            _ if self.value.len() < SHARED_BYTES_MIN => Bytes::copy_from_slice(self.value),
            Holder::Record(memory) => Bytes::from_owner(memory.clone()).slice_ref(self.value),
            Holder::Chunks(chunks) => Bytes::from_owner(chunks.clone()).slice_ref(self.value),
            _ => Bytes::copy_from_slice(self.value),
        }
    }

    /// The pair as an owned value. Of a collection it has the kind, but not the elements.
    pub fn to_stored(&self) -> StoredValue {
        let StoredValueRef { version, created, deadline_ms, .. } = *self;
        StoredValue {
            value: self.value_bytes(),
            version,
            created,
            deadline_ms,
            kind: self.kind(),
            held: self.chunks().cloned().map(|chunks| Box::new(Held::Body(Body::Chunks(chunks), 0))),
        }
    }

    /// The same with the elements of a collection. A large one is shared with the store in O(1), so
    /// later writes copy the parts of it that they change.
    pub fn to_stored_with_elements(&self) -> StoredValue {
        let held = match self.holder {
            Holder::Packed(bytes) => Held::Inline(bytes.into(), 0),
            Holder::Large(LargeRef::Flat(flat), seen_ms) => Held::Inline(flat.bytes().into(), seen_ms),
            Holder::Large(LargeRef::Trees(collection), seen_ms) => {
                Held::Body(Body::Collection(collection.clone()), seen_ms)
            }
            _ => return self.to_stored(),
        };
        StoredValue { held: Some(Box::new(held)), ..self.to_stored() }
    }

    fn fields(&self) -> (&[u8], Version, Index, Option<u64>, Kind) {
        (self.value, self.version, self.created, self.deadline_ms, self.kind())
    }
}

impl PartialEq for StoredValueRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for StoredValueRef<'_> {}

impl fmt::Debug for StoredValueRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_stored().fmt(f)
    }
}

/// A value with its metadata, in memory of its own. The fields are those of [`StoredValueRef`].
#[derive(Clone)]
#[non_exhaustive]
pub struct StoredValue {
    /// The value of a string; empty for any other kind.
    pub value: Bytes,
    /// The last write of the pair.
    pub version: Version,
    /// The index of the entry that created the key, after it was last absent.
    pub created: Index,
    /// The time from which the key is absent, in milliseconds of the replicated clock.
    pub deadline_ms: Option<u64>,
    /// The type of the value.
    pub kind: Kind,
    pub(crate) held: Option<Box<Held>>,
}

/// The stored form of a [`StoredValue`]'s value.
#[derive(Clone)]
pub(crate) enum Held {
    /// Each with the time at which it was read, which hides the fields that had expired.
    Inline(Box<[u8]>, u64),
    Body(Body, u64),
    /// The changes that have made the value from the previous one, as its type encodes them. The
    /// value itself may have been dropped.
    Changed(Bytes, Option<Box<Held>>),
}

impl PartialEq for StoredValue {
    fn eq(&self, other: &Self) -> bool {
        self.as_ref() == other.as_ref()
    }
}

impl Eq for StoredValue {}

impl fmt::Debug for StoredValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut stored = f.debug_struct("Pair");
        stored.field("value", &self.value).field("version", &self.version).field("created", &self.created);
        stored.field("deadline_ms", &self.deadline_ms).field("kind", &self.kind).finish()
    }
}

impl StoredValue {
    /// A pair that never expires. For models and tests: a [`Store`](crate::Store) makes its own
    /// pairs.
    pub fn new(value: Bytes, version: Version, created: Index) -> StoredValue {
        StoredValue { value, version, created, deadline_ms: None, kind: Kind::String, held: None }
    }

    /// Whether the pair has expired at this time of the replicated clock, and so is absent.
    pub fn is_expired(&self, clock_ms: u64) -> bool {
        self.as_ref().is_expired(clock_ms)
    }

    /// Notes the changes that have made the value from the previous one.
    pub(crate) fn with_changes(self, changes: Bytes) -> StoredValue {
        StoredValue { held: Some(Box::new(Held::Changed(changes, self.held))), ..self }
    }

    pub(crate) fn changes(&self) -> Option<&Bytes> {
        if let Some(Held::Changed(changes, _)) = self.held.as_deref() { Some(changes) } else { None }
    }

    /// Borrows the pair.
    pub fn as_ref(&self) -> StoredValueRef<'_> {
        let pair = StoredValueRef::new(&self.value, self.version, self.created, self.deadline_ms);
        // The public fields may have been changed.
        let held = match self.held.as_deref() {
            Some(Held::Changed(_, value)) => value.as_deref(),
            held => held,
        };
        match held {
            Some(Held::Body(Body::Chunks(chunks), _)) if std::ptr::eq(chunks.as_ref(), pair.value) => {
                pair.with_chunks(chunks)
            }
            Some(Held::Body(Body::Collection(collection), seen_ms)) if collection.kind() == self.kind => {
                pair.with_large(LargeRef::Trees(collection), *seen_ms)
            }
            Some(Held::Inline(bytes, seen_ms)) if pair.with_inline(bytes).kind() == self.kind => {
                Flat::of(bytes).map_or(pair.with_inline(bytes), |flat| pair.with_large(LargeRef::Flat(flat), *seen_ms))
            }
            _ => pair.with_kind(self.kind),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::VersionError;

    #[test]
    fn a_version_is_read_from_its_own_text_only() {
        for (index, op) in [(0, 0), (7, 1), (u64::MAX, u32::MAX)] {
            let version = Version { index: Index::new(index), op };
            assert_eq!(version.to_string().parse(), Ok(version));
        }
        for text in
            ["", ".", "7", "7.", ".7", "+7.0", "7.-1", "7.0.0", " 7.0", "18446744073709551616.0", "1.4294967296"]
        {
            assert_eq!(text.parse::<Version>(), Err(VersionError), "{text:?}");
        }
    }
}
