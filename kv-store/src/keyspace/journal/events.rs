//! Events: what apply has changed, recorded while it happens.
//!
//! They are packed into one buffer, so that recording allocates nothing. Large values are kept as
//! handles beside it. So is the tree of a space whose many keys all come or go: only a reader
//! lists them. Events exist only in memory.
//!
//! ```text
//! event := kind:u8  space:u32  [key length:u32  key  side  side]
//! side  := kind:u8  [index:u64  op:u32  created:u64  deadline:u64  [length:u32  value]]
//! ```

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::panic::AssertUnwindSafe;

use bytes::Bytes;
use kv_wal::Index;

use super::message::Message;
use crate::base::kind::Kind;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::base::wire::Reader;
use crate::keyspace::read_view::ReadView;
use crate::storage::chunks::CHUNKED_BYTES_MIN;
use crate::storage::tree::Tree;
use crate::storage::value::{KEY_OVERHEAD_BYTES, SHARED_BYTES_MIN, StoredValue, StoredValueRef};

const CHANGED: u8 = 0;
const UNLISTED_REMOVED: u8 = 1;
const UNLISTED_ADDED: u8 = 2;
const CHANGED_AUTOMATICALLY: u8 = 3;
const ALL_REMOVED: u8 = 4;
const ALL_ADDED: u8 = 5;

/// Up to so many pairs of a space are listed at once, unless they are small on average. Their tree
/// could take much more room than their events, which lack the elements of collections.
const LISTED_COUNT_MAX: u64 = 1024;
const SMALL_PAIR_BYTES_MAX: u64 = 384;

const ABSENT: u8 = 0;
const OMITTED: u8 = 1;
const INLINE: u8 = 2;
const HANDLE: u8 = 3;
/// This plus its kind stands for a collection. Its elements are not recorded.
const COLLECTION: u8 = 3;

/// A change that apply has made. See [`Events`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "it is a view that is never stored")]
pub enum Event<'a> {
    /// A key was written or removed, or has expired.
    Changed {
        /// Its space.
        space: Space,
        /// The key.
        key: &'a [u8],
        /// Its key before the change.
        old: Recorded<'a>,
        /// Its key after the change.
        new: Recorded<'a>,
    },
    /// Any key of this space may have changed: they were too many to list.
    Unlisted {
        /// The space.
        space: Space,
        /// Whether they were added. Otherwise they were removed, or have expired.
        are_added: bool,
    },
}

impl<'a> Event<'a> {
    fn changed(space: Space, key: &'a [u8], sides: [Side<'a>; 2], is_automatic: bool) -> Event<'a> {
        let [old, new] = sides.map(|side| Recorded { side, is_automatic });
        Event::Changed { space, key, old, new }
    }
}

/// One side of a change.
#[derive(Clone, Copy, Debug)]
pub struct Recorded<'a> {
    side: Side<'a>,
    is_automatic: bool,
}

#[derive(Clone, Copy, Debug)]
enum Side<'a> {
    Absent,
    Omitted,
    Inline(StoredValueRef<'a>),
    Handle(StoredValueRef<'a>, &'a Bytes),
}

impl Recorded<'_> {
    /// Whether the key was absent.
    pub fn is_absent(&self) -> bool {
        matches!(self.side, Side::Absent)
    }

    /// Whether expiry or eviction has caused the change, and not the op of the entry.
    pub fn is_automatic(&self) -> bool {
        self.is_automatic
    }

    /// The value; `None` if the key was absent, or if its value was not kept.
    pub fn to_stored(&self) -> Option<StoredValue> {
        match self.side {
            Side::Absent | Side::Omitted => None,
            Side::Inline(stored) => Some(stored.to_stored()),
            Side::Handle(stored, value) => Some(StoredValue { value: value.clone(), ..stored.to_stored() }),
        }
    }
}

/// A list of events, in the order in which they happened. A key may have several in one entry:
/// then the first has its value before the entry, and the last that after it. An undone transaction
/// has none.
///
/// ```
/// use kv_store::journal::Event;
/// use kv_store::{Index, Op, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.record_events(1 << 20, Default::default());
/// store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode()?);
///
/// let events = store.events_mut().expect("it records");
/// let Some(Event::Changed { key, old, new, .. }) = events.iter().next() else { unreachable!() };
/// assert_eq!((key, old.is_absent()), (&b"k"[..], true));
/// assert_eq!(new.to_stored().unwrap().value, "v");
/// events.clear();
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Events {
    packed: Vec<u8>,
    /// One for each side with a handle and for each whole space, in their order.
    large: Vec<Handle>,
    large_bytes: usize,
    /// The size of what the other handles keep.
    kept_bytes: usize,
}

#[derive(Clone, Debug)]
enum Handle {
    Value(Bytes),
    ForgottenValue,
    Space(Box<WholeSpace>),
}

/// The pairs of a space, and the time at which they came or went.
#[derive(Clone, Debug)]
struct WholeSpace {
    tree: Tree,
    clock_ms: u64,
}

impl WholeSpace {
    fn bytes(&self) -> usize {
        let total = self.tree.total();
        (total.bytes + total.count * KEY_OVERHEAD_BYTES) as usize
    }

    fn changes(&self, are_added: bool) -> impl Iterator<Item = (&[u8], [Side<'_>; 2])> {
        let live = self.tree.range(b"", None).filter(|(_, stored)| !stored.is_expired(self.clock_ms));
        live.map(move |(key, stored)| {
            let present = Side::Inline(stored);
            (key, if are_added { [Side::Absent, present] } else { [present, Side::Absent] })
        })
    }
}

impl Handle {
    /// What it counts as a part of the events, and what as a large value.
    fn sizes(&self) -> (usize, usize) {
        match self {
            Handle::Value(value) if value.len() >= CHUNKED_BYTES_MIN => (0, value.len()),
            Handle::Value(value) => (value.len(), 0),
            Handle::ForgottenValue => (0, 0),
            Handle::Space(whole) => (whole.bytes(), 0),
        }
    }
}

/// A place between two events of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventsPosition {
    packed: usize,
    large: usize,
}

impl Events {
    /// An empty list with room for this many [`bytes`](Events::bytes).
    pub fn with_capacity(bytes: usize) -> Events {
        Events { packed: Vec::with_capacity(bytes), ..Events::default() }
    }

    /// Whether it has no events.
    pub fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    /// Its size, without large values.
    pub fn bytes(&self) -> usize {
        self.packed.len() + self.large.len() * size_of::<Handle>() + self.kept_bytes
    }

    /// The size of its large values, which it may share with the store.
    pub fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// The place after the last event.
    pub fn end(&self) -> EventsPosition {
        EventsPosition { packed: self.packed.len(), large: self.large.len() }
    }

    /// All events.
    pub fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        self.between(EventsPosition::default(), self.end())
    }

    /// The events between two places that [`end`](Events::end) has returned.
    ///
    /// # Panics
    ///
    /// If they are not places of this list.
    pub fn between(&self, from: EventsPosition, to: EventsPosition) -> impl Iterator<Item = Event<'_>> {
        let mut reader = Reader::new(&self.packed[from.packed..to.packed]);
        let mut large = self.large[from.large..].iter();
        let mut listing = None;
        std::iter::from_fn(move || {
            loop {
                if let Some((space, changes)) = &mut listing
                    && let Some((key, sides)) = Iterator::next(changes)
                {
                    return Some(Event::changed(*space, key, sides, false));
                }
                let kind = reader.u8()?;
                let space = Space::new(reader.u32()?);
                match kind {
                    ALL_ADDED | ALL_REMOVED => {
                        let Handle::Space(whole) = large.next()? else { return None };
                        listing = Some((space, Box::new(whole.changes(kind == ALL_ADDED))));
                    }
                    UNLISTED_ADDED | UNLISTED_REMOVED => {
                        return Some(Event::Unlisted { space, are_added: kind == UNLISTED_ADDED });
                    }
                    _ => {
                        let key = read_bytes(&mut reader)?;
                        let sides = [read_side(&mut reader, &mut large)?, read_side(&mut reader, &mut large)?];
                        return Some(Event::changed(space, key, sides, kind == CHANGED_AUTOMATICALLY));
                    }
                }
            }
        })
    }

    /// Moves all events of `other` to the end of this list.
    pub fn append(&mut self, other: &mut Events) {
        self.packed.extend_from_slice(&other.packed);
        self.large.append(&mut other.large);
        self.large_bytes += other.large_bytes;
        self.kept_bytes += other.kept_bytes;
        other.clear();
    }

    /// Removes all events.
    pub fn clear(&mut self) {
        const KEPT_BYTES_MAX: usize = 64 << 10;
        self.packed.clear();
        self.large.clear();
        self.large_bytes = 0;
        self.kept_bytes = 0;
        if self.packed.capacity() > KEPT_BYTES_MAX {
            *self = Events::default();
        }
    }

    /// Releases the memory that it does not use.
    pub fn shrink_to_fit(&mut self) {
        if self.packed.capacity() > self.packed.len() + self.packed.len() / 8 {
            self.packed = self.packed.clone();
        }
    }

    /// Releases the large values. Their events stay, without these keys.
    pub fn forget_large_values(&mut self) {
        for handle in self.large.iter_mut().filter(|handle| handle.sizes().1 > 0) {
            *handle = Handle::ForgottenValue;
        }
        self.large_bytes = 0;
    }

    fn truncate(&mut self, end: EventsPosition) {
        self.packed.truncate(end.packed);
        for (kept_bytes, large_bytes) in self.large.drain(end.large..).map(|handle| handle.sizes()) {
            self.kept_bytes -= kept_bytes;
            self.large_bytes -= large_bytes;
        }
    }

    fn keep(&mut self, handle: Handle) {
        let (kept_bytes, large_bytes) = handle.sizes();
        self.kept_bytes += kept_bytes;
        self.large_bytes += large_bytes;
        self.large.push(handle);
    }

    fn put_head(&mut self, kind: u8, space: Space) {
        let [a, b, c, d] = space.get().to_le_bytes();
        self.packed.extend_from_slice(&[kind, a, b, c, d]);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.packed.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.packed.extend_from_slice(bytes);
    }

    fn put_pair(&mut self, stored: &StoredValueRef<'_>) {
        let is_shared = stored.value.len() >= SHARED_BYTES_MIN;
        let mut head = match stored.kind() {
            Kind::String => [if is_shared { HANDLE } else { INLINE }; 29],
            kind => [COLLECTION + kind as u8; 29],
        };
        head[1..9].copy_from_slice(&stored.version.index.get().to_le_bytes());
        head[9..13].copy_from_slice(&stored.version.op.to_le_bytes());
        head[13..21].copy_from_slice(&stored.created.get().to_le_bytes());
        head[21..].copy_from_slice(&stored.deadline_ms.unwrap_or(0).to_le_bytes());
        self.packed.extend_from_slice(&head);
        if is_shared {
            self.keep(Handle::Value(stored.value_bytes()));
        } else {
            self.put_bytes(stored.value);
        }
    }
}

fn read_bytes<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let length = reader.u32()?;
    reader.bytes(length as usize)
}

fn read_side<'a>(reader: &mut Reader<'a>, large: &mut impl Iterator<Item = &'a Handle>) -> Option<Side<'a>> {
    let kind = match reader.u8()? {
        ABSENT => return Some(Side::Absent),
        OMITTED => return Some(Side::Omitted),
        kind => kind,
    };
    let version = Version { index: Index::new(reader.u64()?), op: reader.u32()? };
    let created = Index::new(reader.u64()?);
    let deadline_ms = Some(reader.u64()?).filter(|ms| *ms > 0);
    let stored = |value| StoredValueRef::new(value, version, created, deadline_ms);
    Some(match kind {
        INLINE => Side::Inline(stored(read_bytes(reader)?)),
        HANDLE => match large.next()? {
            Handle::Value(value) => Side::Handle(stored(b""), value),
            Handle::ForgottenValue | Handle::Space(_) => Side::Omitted,
        },
        _ => Side::Inline(stored(read_bytes(reader)?).with_kind(Kind::of_byte(kind - COLLECTION)?)),
    })
}

/// Selects the keys whose large values are kept even if that costs a copy.
pub(crate) struct Watched(AssertUnwindSafe<Box<IsWatched>>);

type IsWatched = dyn Fn(Space, &[u8]) -> bool + Send + Sync;

impl Watched {
    pub(crate) fn new(is_watched: Box<IsWatched>) -> Watched {
        Watched(AssertUnwindSafe(is_watched))
    }

    fn has(&self, space: Space, key: &[u8]) -> bool {
        (self.0.0)(space, key)
    }
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").finish_non_exhaustive()
    }
}

/// The events of a store, and what it keeps in them.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub(crate) events: Events,
    pub(crate) messages: Vec<Message>,
    /// Beyond this size, events have no values, and those of a whole space are not listed.
    pub(crate) bytes_max: usize,
    watched: Watched,
    /// The watched keys whose large value this entry has kept, each with the start of that event.
    pending: BTreeMap<(Space, Bytes), usize>,
    /// How many keys of whole spaces this entry has listed. Expired ones take time too, although
    /// they have no events.
    listed_count: u64,
    /// Whether expiry or eviction causes the present changes.
    pub(crate) is_automatic: bool,
}

impl Recorder {
    pub(crate) fn new(events: Events, bytes_max: usize, watched: Watched) -> Recorder {
        let pending = BTreeMap::new();
        Recorder { events, messages: Vec::new(), bytes_max, watched, pending, listed_count: 0, is_automatic: false }
    }

    /// Whether this many more bytes fit.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        (self.events.bytes() as u64).saturating_add(bytes) <= self.bytes_max as u64
    }

    pub(crate) fn changed(
        &mut self,
        space: Space,
        key: &[u8],
        old: Option<StoredValueRef<'_>>,
        new: Option<StoredValueRef<'_>>,
    ) {
        match old.zip(new) {
            Some((old, new)) if old.chunks().is_some() && std::ptr::eq(old.value, new.value) => {
                self.changed_in_place(space, key, || old);
            }
            _ => self.put(space, key, [old, new].map(|pair| pair.map_or(Side::Absent, Side::Inline))),
        }
    }

    /// A large value is about to change, or gets another expiry time. A handle to it would make the
    /// next write copy it. So there is only one for a watched key, and only once in an entry.
    pub(crate) fn changed_in_place<'a>(&mut self, space: Space, key: &[u8], old: impl FnOnce() -> StoredValueRef<'a>) {
        if self.watched.has(space, key)
            && let Entry::Vacant(pending) = self.pending.entry((space, Bytes::copy_from_slice(key)))
        {
            pending.insert(self.events.packed.len());
            self.put(space, key, [Side::Inline(old()), Side::Omitted]);
        } else {
            self.put(space, key, [Side::Omitted; 2]);
        }
    }

    /// Adds the final pairs of the watched keys that the entry has changed in place.
    pub(crate) fn finish_entry(&mut self, state: &ReadView) {
        self.listed_count = 0;
        while let Some(((space, key), _)) = self.pending.pop_first() {
            self.put(space, &key, [Side::Omitted, state.get_in(space, &key).map_or(Side::Absent, Side::Inline)]);
        }
    }

    /// Drops the events after `end`.
    pub(crate) fn undo(&mut self, end: EventsPosition) {
        self.pending.retain(|_, start| *start < end.packed);
        self.events.truncate(end);
    }

    fn put(&mut self, space: Space, key: &[u8], sides: [Side<'_>; 2]) {
        let has_room = self.has_room(0) && self.events.large_bytes / 2 <= self.bytes_max;
        self.events.put_head(if self.is_automatic { CHANGED_AUTOMATICALLY } else { CHANGED }, space);
        self.events.put_bytes(key);
        for side in sides {
            match side {
                Side::Absent => self.events.packed.push(ABSENT),
                Side::Inline(stored) if has_room => self.events.put_pair(&stored),
                _ => self.events.packed.push(OMITTED),
            }
        }
    }

    /// All live pairs of this tree have come or gone. If they are too many, that is one event.
    pub(crate) fn changed_all(&mut self, space: Space, tree: &Tree, clock_ms: u64, are_added: bool) {
        if tree.total().count == 0 {
            return;
        }
        let whole = WholeSpace { tree: tree.clone(), clock_ms };
        let bytes = whole.bytes() as u64;
        let count = tree.total().count;
        if !self.has_room(self.listed_count * KEY_OVERHEAD_BYTES + bytes) {
            return self.unlisted(space, are_added);
        }

        if count > LISTED_COUNT_MAX || bytes <= count * SMALL_PAIR_BYTES_MAX {
            self.events.put_head(if are_added { ALL_ADDED } else { ALL_REMOVED }, space);
            return self.events.keep(Handle::Space(Box::new(whole)));
        }
        self.listed_count += count;
        whole.changes(are_added).for_each(|(key, sides)| self.put(space, key, sides));
    }

    pub(crate) fn unlisted(&mut self, space: Space, are_added: bool) {
        self.events.put_head(if are_added { UNLISTED_ADDED } else { UNLISTED_REMOVED }, space);
    }
}
