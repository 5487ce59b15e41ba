//! The records of a log that groups share, and their bytes.
//!
//! Each record is an entry of kv-wal, whose kind says what it is. All integers are little-endian.
//!
//! ```text
//! kind 1, entry     group (u64), previous (u64), the group's entry: as in a log of its own
//! kind 2, state     group, previous, state
//! kind 3, removed   group, previous
//! kind 4, groups    for each group: group, its last record (u64). Only version 1 writes it
//! kind 5, lost      nothing
//! kind 6, copy      as kind 1. Since version 2
//! kind 7, summary   from (u64), and for each group a status. Since version 2
//!
//! id       index (u64), term (u64)
//! state    flags (u8), base (id), with flag 8 the last entry (id), state blob
//! status   group, its last record, its last entry (id), its last state record, the record of its
//!          last cut, the index of that cut, the record of the cut before (u64 each), bytes of the
//!          state (u32), state
//! ```
//!
//! - *previous* is the index of the group's previous record, or zero for the first one. It shows
//!   whether a record of this group is lost.
//! - An *entry* removes the group's entries from its index on, and follows them.
//! - A *copy* stores an entry again, and removes nothing.
//! - A *state* has the newest state blob, and removes the entries up to the base. Flags: 1 there is
//!   a state blob; 2 it removes all entries; 4 the group's newest state may be lost; 8 it names the
//!   last entry (since version 2).
//! - A *summary* has the status of each group that has a record at *from* or later. If *from* is
//!   zero, it lists all groups. A removed group has zero as its last record.
//! - *lost* takes the place of a record that the disk has lost.
//!
//! The state blob of the kv-wal log itself is in the header of each batch. It names the version, so
//! no other program takes this log for its own, and a newer form is noticed:
//!
//! ```text
//! version 1   "kv-repl groups 1"
//! version 2   "kv-repl groups 2", from (u64), two sets of groups (68 bytes each): see `Recent`
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::types::{Entry, EntryId, Index, Kind, Term};

const MARK_1: &[u8] = b"kv-repl groups 1";
const MARK_2: &[u8] = b"kv-repl groups 2";

/// The bytes of a [`GroupSet`], and how many of its bits are used. That is a prime, so that
/// numbers with a common factor get different bits.
const SET_BYTES: usize = 68;
const SET_BITS: u64 = 541;
const _: () = assert!(MARK_2.len() + 8 + 2 * SET_BYTES <= kv_wal::limits::STATE_BYTES_MAX);

const ENTRY: Kind = Kind(1);
const STATE: Kind = Kind(2);
const REMOVED: Kind = Kind(3);
const GROUPS: Kind = Kind(4);
const LOST: Kind = Kind(5);
const COPY: Kind = Kind(6);
const SUMMARY: Kind = Kind(7);

const HAS_BLOB: u8 = 1;
const IS_RESET: u8 = 2;
const IS_IN_DOUBT: u8 = 4;
const HAS_LAST: u8 = 8;

/// Bytes before an entry or a base.
const PREFIX_BYTES: usize = 16;

/// What a group knows of itself beside its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupState {
    /// The entry before the first one.
    pub(super) base: EntryId,
    /// Records of the group are lost, and may have had a newer state.
    pub(super) is_in_doubt: bool,
    pub(super) blob: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Record {
    Group {
        group: u64,
        /// The group's previous record.
        previous: Index,
        content: Content,
    },
    Groups(Vec<(u64, Index)>),
    Summary {
        /// All groups that have a record here or later are named.
        from: Index,
        groups: Vec<Status>,
    },
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Entry(Entry),
    Copy(Entry),
    /// Version 1 does not name the last entry.
    State {
        state: GroupState,
        is_reset: bool,
        last: Option<EntryId>,
    },
    Removed,
}

/// A group after all of its records so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) group: u64,
    pub(super) last_record: Index,
    pub(super) last: EntryId,
    pub(super) state_record: Index,
    pub(super) cuts: Cuts,
    /// A copy of the state in `state_record`, unless an earlier summary has one.
    pub(super) state: Option<GroupState>,
}

/// The last two records of a group that removed entries from the end of its log. Its first record
/// and a reset count as cuts at index zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cuts {
    pub(super) record: Index,
    /// The first entry that `record` removed.
    pub(super) index: Index,
    pub(super) earlier_record: Index,
}

/// The groups that have written since the last summary. Each batch header has this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recent {
    /// The first record that this describes.
    pub(super) from: Index,
    /// The groups that have appended entries.
    pub(super) appended: GroupSet,
    /// The groups that have written a state, or removed entries.
    pub(super) changed: GroupSet,
}

/// Contains the groups that were inserted, and those with the same remainder by [`SET_BITS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupSet([u8; SET_BYTES]);

impl GroupSet {
    const EMPTY: GroupSet = GroupSet([0; SET_BYTES]);

    pub(super) fn insert(&mut self, group: u64) {
        let bit = (group % SET_BITS) as usize;
        self.0[bit / 8] |= 1 << (bit % 8);
    }

    pub(super) fn may_contain(&self, group: u64) -> bool {
        let bit = (group % SET_BITS) as usize;
        self.0[bit / 8] & 1 << (bit % 8) != 0
    }
}

impl Recent {
    /// Describes no record.
    pub(super) const UNKNOWN: Recent = Recent::since(Index::new(u64::MAX));

    /// No group has written at record `from` or later.
    pub(super) const fn since(from: Index) -> Recent {
        Recent { from, appended: GroupSet::EMPTY, changed: GroupSet::EMPTY }
    }

    /// The state blob of the log.
    pub(super) fn encode(&self) -> Vec<u8> {
        [MARK_2, &self.from.get().to_le_bytes(), &self.appended.0, &self.changed.0].concat()
    }

    /// `None` if it is not the state blob of a shared log of a known version.
    pub(super) fn decode(blob: &[u8]) -> Option<Recent> {
        if blob == MARK_1 {
            return Some(Recent::UNKNOWN);
        }
        let (from, sets) = blob.strip_prefix(MARK_2)?.split_first_chunk()?;
        let (appended, changed) = sets.split_first_chunk()?;
        let from = Index::new(u64::from_le_bytes(*from));
        Some(Recent { from, appended: GroupSet(*appended), changed: GroupSet(changed.try_into().ok()?) })
    }
}

impl Record {
    /// The record as an entry of kv-wal at `index`. `buffer` must be empty.
    pub(super) fn encode(&self, index: Index, buffer: &mut BytesMut) -> Entry {
        let mut payload = BytesMut::new();
        let kind = match self {
            Record::Group { group, previous, content } => {
                payload.reserve(PREFIX_BYTES + content.entry().map_or(0, |entry| entry.frame().len()));
                payload.put_u64_le(*group);
                payload.put_u64_le(previous.get());
                content.put(&mut payload)
            }
            Record::Groups(groups) => {
                for (group, last) in groups {
                    payload.put_u64_le(*group);
                    payload.put_u64_le(last.get());
                }
                GROUPS
            }
            Record::Summary { from, groups } => {
                payload.put_u64_le(from.get());
                groups.iter().for_each(|status| status.put(&mut payload));
                SUMMARY
            }
            Record::Lost => LOST,
        };
        Entry::encode(buffer, id(index), 0, kind, &payload)
    }

    /// `None` if it is not a record of a known version.
    pub(super) fn decode(entry: &Entry) -> Option<Record> {
        let mut payload = entry.payload();
        match entry.kind() {
            LOST => payload.is_empty().then_some(Record::Lost),
            GROUPS => {
                let take = |payload: &mut Bytes| Some((payload.try_get_u64_le().ok()?, take_index(payload)?));
                take_all(payload, take).map(Record::Groups)
            }
            SUMMARY => {
                let from = take_index(&mut payload)?;
                Some(Record::Summary { from, groups: take_all(payload, Status::take)? })
            }
            kind => {
                let group = payload.try_get_u64_le().ok()?;
                let previous = take_index(&mut payload)?;
                Some(Record::Group { group, previous, content: Content::take(kind, payload)? })
            }
        }
    }
}

impl Content {
    /// The entry that it stores.
    pub(super) fn entry(&self) -> Option<&Entry> {
        match self {
            Content::Entry(entry) | Content::Copy(entry) => Some(entry),
            Content::State { .. } | Content::Removed => None,
        }
    }

    fn put(&self, out: &mut BytesMut) -> Kind {
        match self {
            Content::Entry(entry) => {
                out.put_slice(entry.frame());
                ENTRY
            }
            Content::Copy(entry) => {
                out.put_slice(entry.frame());
                COPY
            }
            Content::State { state, is_reset, last } => {
                state.put(*is_reset, *last, out);
                STATE
            }
            Content::Removed => REMOVED,
        }
    }

    fn take(kind: Kind, mut payload: Bytes) -> Option<Content> {
        match kind {
            ENTRY | COPY => {
                let entry = Entry::split_from(&mut payload).ok().filter(|_| payload.is_empty())?;
                Some(if kind == ENTRY { Content::Entry(entry) } else { Content::Copy(entry) })
            }
            STATE => GroupState::take(payload).map(|(state, is_reset, last)| Content::State { state, is_reset, last }),
            REMOVED => payload.is_empty().then_some(Content::Removed),
            _ => None,
        }
    }
}

impl GroupState {
    fn put(&self, is_reset: bool, last: Option<EntryId>, out: &mut BytesMut) {
        let flags = [
            (self.blob.is_some(), HAS_BLOB),
            (is_reset, IS_RESET),
            (self.is_in_doubt, IS_IN_DOUBT),
            (last.is_some(), HAS_LAST),
        ];
        out.put_u8(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
        [self.base].into_iter().chain(last).for_each(|id| put_id(id, out));
        out.put_slice(self.blob.as_deref().unwrap_or_default());
    }

    /// Returns the arguments of [`GroupState::put`].
    fn take(mut bytes: Bytes) -> Option<(GroupState, bool, Option<EntryId>)> {
        let flags = bytes.try_get_u8().ok()?;
        let base = take_id(&mut bytes)?;
        let last = if flags & HAS_LAST != 0 { Some(take_id(&mut bytes)?) } else { None };
        // A slice would keep its segment in use, and change with the disk.
        let blob = (flags & HAS_BLOB != 0).then(|| Bytes::copy_from_slice(&bytes));
        Some((GroupState { base, is_in_doubt: flags & IS_IN_DOUBT != 0, blob }, flags & IS_RESET != 0, last))
    }
}

impl Status {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.group);
        out.put_u64_le(self.last_record.get());
        put_id(self.last, out);
        for index in [self.state_record, self.cuts.record, self.cuts.index, self.cuts.earlier_record] {
            out.put_u64_le(index.get());
        }
        let mut state = BytesMut::new();
        self.state.iter().for_each(|copy| copy.put(false, None, &mut state));
        out.put_u32_le(u32::try_from(state.len()).expect("a state fits in a record"));
        out.put_slice(&state);
    }

    fn take(bytes: &mut Bytes) -> Option<Status> {
        let group = bytes.try_get_u64_le().ok()?;
        let last_record = take_index(bytes)?;
        let last = take_id(bytes)?;
        let state_record = take_index(bytes)?;
        let cuts = Cuts { record: take_index(bytes)?, index: take_index(bytes)?, earlier_record: take_index(bytes)? };
        let state = match bytes.try_get_u32_le().ok()? as usize {
            0 => None,
            state_bytes if state_bytes <= bytes.len() => Some(GroupState::take(bytes.split_to(state_bytes))?.0),
            _ => return None,
        };
        Some(Status { group, last_record, last, state_record, cuts, state })
    }
}

fn put_id(id: EntryId, out: &mut BytesMut) {
    out.put_u64_le(id.index.get());
    out.put_u64_le(id.term.get());
}

fn take_id(bytes: &mut Bytes) -> Option<EntryId> {
    let index = take_index(bytes)?;
    Some(EntryId::new(Term::new(bytes.try_get_u64_le().ok()?), index))
}

fn take_index(bytes: &mut Bytes) -> Option<Index> {
    bytes.try_get_u64_le().ok().map(Index::new)
}

/// Takes items until no bytes are left.
fn take_all<T>(mut bytes: Bytes, take: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| bytes.has_remaining().then(|| take(&mut bytes))).collect()
}

/// The id of a record: all have the same term.
pub(super) fn id(record: Index) -> EntryId {
    EntryId::new(Term::new(1), record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::test_util::entry;
    use crate::types::kind;

    fn state(blob: Option<&'static [u8]>) -> GroupState {
        let base = EntryId::new(Term::new(3), Index::new(8));
        GroupState { base, is_in_doubt: true, blob: blob.map(Bytes::from_static) }
    }

    fn summary() -> Record {
        let cuts = Cuts { record: Index::new(3), index: Index::new(9), earlier_record: Index::new(1) };
        let (last_record, state_record) = (Index::new(5), Index::new(4));
        let status =
            Status { group: 7, last_record, last: LAST, state_record, cuts, state: Some(state(Some(b"blob"))) };
        Record::Summary { from: Index::new(2), groups: vec![status, Status { group: 8, ..Status::default() }] }
    }

    const LAST: EntryId = EntryId::new(Term::new(4), Index::new(10));

    fn samples() -> Vec<Record> {
        let contents = [
            Content::Entry(entry(9, kind::COMMAND, b"a command")),
            Content::State { state: state(Some(b"blob")), is_reset: false, last: None },
            Content::State { state: state(Some(b"blob")), is_reset: false, last: Some(LAST) },
            Content::State { state: state(Some(b"")), is_reset: true, last: None },
            Content::State { state: GroupState { is_in_doubt: false, ..state(None) }, is_reset: true, last: None },
            Content::Copy(entry(9, kind::COMMAND, b"a command")),
            Content::Removed,
        ];
        let record = |content| Record::Group { group: 7, previous: Index::new(5), content };
        let groups = Record::Groups(vec![(7, Index::new(5)), (u64::MAX, Index::new(1))]);
        contents.map(record).into_iter().chain([groups, summary(), Record::Lost]).collect()
    }

    fn words(numbers: &[u64]) -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    #[test]
    fn each_record_is_read_as_it_was_written() {
        for record in samples() {
            let encoded = record.encode(Index::new(6), &mut BytesMut::new());
            assert_eq!((Record::decode(&encoded), encoded.index()), (Some(record), Index::new(6)));
        }
    }

    /// The bytes of the format. If this test fails, the format has changed, and needs another mark.
    #[test]
    fn golden_bytes_of_version_2() {
        let bytes = |record: &Record| {
            let encoded = record.encode(Index::new(6), &mut BytesMut::new());
            (encoded.kind().0, encoded.payload().to_vec())
        };
        let state = [&words(&[7, 5])[..], &[13], &words(&[8, 3, 10, 4]), b"blob"];
        assert_eq!(bytes(&samples()[2]), (2, state.concat()));
        assert_eq!(bytes(&samples()[5]), (6, bytes(&samples()[0]).1));
        let status = [&words(&[7, 5, 10, 4, 4, 3, 9, 1])[..], &[21, 0, 0, 0, 5], &words(&[8, 3]), b"blob"];
        assert_eq!(bytes(&summary()), (7, [words(&[2]), status.concat(), words(&[8]), vec![0; 60]].concat()));

        let mut recent = Recent::since(Index::new(6));
        recent.appended.insert(9);
        recent.changed.insert(541 + 2);
        let blob = [&b"kv-repl groups 2"[..], &words(&[6]), &[0, 2], &[0; 66], &[4], &[0; 67]].concat();
        assert_eq!((recent.encode(), Recent::decode(&blob)), (blob.clone(), Some(recent)));
        assert_eq!(Recent::decode(&blob[..159]), None);
        assert_eq!(Recent::decode(b"kv-repl groups 3"), None);
    }

    #[test]
    fn golden_bytes_of_version_1() {
        assert_eq!(Recent::decode(b"kv-repl groups 1"), Some(Recent::UNKNOWN));
        let encoded = samples()[1].encode(Index::new(6), &mut BytesMut::new());
        let expected = [
            &[7, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 5][..],
            &[8, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0],
            b"blob",
        ];
        assert_eq!((encoded.kind(), encoded.payload()), (Kind(2), expected.concat().into()));
    }

    #[test]
    fn what_is_no_record_is_refused() {
        let refused = |kind, payload: &[u8]| Record::decode(&entry(1, Kind(kind), payload)).is_none();
        for kind in 0..8 {
            assert!(refused(kind, b"short"), "{kind}");
        }
        assert!(refused(1, &[0; 60]), "its checksum is wrong");
        assert!(refused(9, &[0; 16]), "a kind of a newer release");
    }
}
