//! Epochs of disks, which reveal that a data directory is an older copy.
//!
//! A disk that was set back in time has forgotten entries that it acknowledged. If it took part as
//! before, confirmed writes could be lost. So every start begins a new epoch of the disk, with a
//! number and a random value:
//!
//! ```text
//!   the disk stores its new epoch --> the node proposes it as an entry --> the other nodes know it
//!   at a later start, the other nodes report the newest epoch that they know of this disk
//!       --> if the disk does not know that epoch, it is an older copy
//! ```
//!
//! If a start ends before its epoch was told, the next start uses the same number.
//!
//! A node takes part only when a majority, including itself, has reported the epoch. Until then it
//! neither votes nor acknowledges entries. An older copy goes unnoticed if its only
//! connected peers have missed the later epoch.
//!
//! A running node also begins a new epoch every ten minutes while commands are executed. So a copy
//! that was taken less than ten minutes before the node stopped can go unnoticed too.
//!
//! An older copy rejoins as a new member once a leader has a quorum without it. If all nodes are
//! copies, no leader can be elected, unless the operator passes `--trust-older-copy`. Comparing the
//! length of a log with what its peers have seen would not be enough: a leader remembers that only
//! while it leads.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::configuration::{put_member, take_member};
use crate::levels::EPOCHS_SINCE;
use crate::types::{Configuration, Entry, Levels, Member, kind};

/// How many epochs a disk remembers; more do not fit in the state blob of a log. Older epochs count
/// as its own: only a node that has missed that many starts can still report one.
const KEPT: usize = 24;
/// The encoded size of a member and its epoch.
const RECORD_BYTES: usize = 24;

/// Whether the state of a cluster at these levels has epochs.
pub(crate) fn are_remembered_at(levels: Levels) -> bool {
    levels.replication >= EPOCHS_SINCE
}

/// An epoch of a disk: its number in the upper half, a random value in the lower half.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Epoch(u64);

impl Epoch {
    fn new(number: u32, value: u32) -> Epoch {
        Epoch(u64::from(number) << 32 | u64::from(value))
    }

    pub(crate) fn from_bits(bits: u64) -> Epoch {
        Epoch(bits)
    }

    pub(crate) fn bits(self) -> u64 {
        self.0
    }

    fn number(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// The newest epochs of this node's disk, as the disk stores them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnEpochs {
    /// The number of the current epoch.
    last: u32,
    /// The random value of each epoch, at its number modulo `KEPT`; zero if there is no such epoch.
    values: [u32; KEPT],
    /// Whether other nodes may know the current epoch.
    pub(crate) is_told: bool,
}

impl OwnEpochs {
    pub(crate) const BYTES: usize = 4 + 4 * KEPT;

    /// Begins a new epoch.
    pub(crate) fn begin(&mut self, random: u64) {
        self.last += u32::from(self.is_told || self.last == 0);
        self.values[self.last as usize % KEPT] = (random >> 32) as u32 | 1;
        self.is_told = false;
    }

    /// Begins an epoch after that of another copy of this disk. All earlier epochs of both copies
    /// then count as forgotten.
    pub(crate) fn begin_after(&mut self, other: Epoch, random: u64) {
        self.last = self.last.max(other.number()).saturating_add(KEPT as u32);
        (self.values, self.is_told) = ([0; KEPT], false);
        self.begin(random);
    }

    pub(crate) fn current(&self) -> Epoch {
        Epoch::new(self.last, self.values[self.last as usize % KEPT])
    }

    /// Whether this disk had that epoch, or has forgotten epochs of that age.
    pub(crate) fn include(&self, epoch: Epoch) -> bool {
        let number = epoch.number();
        let is_forgotten = u64::from(number) + KEPT as u64 <= u64::from(self.last);
        is_forgotten || number <= self.last && Epoch::new(number, self.values[number as usize % KEPT]) == epoch
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.last);
        self.values.iter().for_each(|value| out.put_u32_le(*value));
    }

    /// Decodes the epochs.
    ///
    /// # Panics
    ///
    /// If there are fewer than `BYTES` bytes.
    pub(crate) fn take(bytes: &mut &[u8], is_told: bool) -> OwnEpochs {
        OwnEpochs { last: bytes.get_u32_le(), values: [0; KEPT].map(|_: u32| bytes.get_u32_le()), is_told }
    }
}

/// The newest known epoch of each member's disk, from the log or the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastEpochs(BTreeMap<Member, Epoch>);

impl LastEpochs {
    pub(crate) fn of(&self, member: Member) -> Option<Epoch> {
        self.0.get(&member).copied()
    }

    /// Notes an epoch of a disk, unless a newer one is known.
    pub(crate) fn note(&mut self, member: Member, epoch: Epoch) {
        let last = self.0.entry(member).or_insert(epoch);
        *last = epoch.max(*last);
    }

    /// Adds all epochs that `others` knows.
    pub(crate) fn merge(&mut self, others: &LastEpochs) {
        others.0.iter().for_each(|(member, epoch)| self.note(*member, *epoch));
    }

    /// Notes the epoch in an entry, if it has one. It counts even if the entry is never committed,
    /// because the epoch has begun.
    pub(crate) fn see(&mut self, entry: &Entry) {
        if entry.kind() == kind::EPOCH
            && let Some((member, epoch)) = decode(&entry.payload())
        {
            self.note(member, epoch);
        }
    }

    /// Removes the disks of former members.
    pub(crate) fn keep_members(&mut self, configuration: &Configuration) {
        self.0.retain(|member, _| configuration.is_member(*member));
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.0.len() as u32);
        self.0.iter().for_each(|(member, epoch)| out.put_slice(&payload(*member, *epoch)));
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<LastEpochs> {
        let count = bytes.try_get_u32_le().ok()? as usize;
        let (records, rest) = bytes.split_at_checked(count.checked_mul(RECORD_BYTES)?)?;
        *bytes = rest;
        records.chunks_exact(RECORD_BYTES).map(decode).collect::<Option<_>>().map(LastEpochs)
    }
}

/// The payload of an entry that announces an epoch.
pub(crate) fn payload(member: Member, epoch: Epoch) -> Bytes {
    let mut out = BytesMut::with_capacity(RECORD_BYTES);
    put_member(member, &mut out);
    out.put_u64_le(epoch.bits());
    out.freeze()
}

/// Decodes a payload from [`payload`].
pub(crate) fn decode(mut bytes: &[u8]) -> Option<(Member, Epoch)> {
    if bytes.len() != RECORD_BYTES {
        return None;
    }
    let member = take_member(&mut bytes);
    Some((member, Epoch(bytes.get_u64_le())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    const ME: Member = Member::new(NodeId::new(1), Incarnation::new(7));

    /// A start whose epoch the other nodes learn.
    fn start(disk: &mut OwnEpochs, value: u64) -> Epoch {
        disk.begin(value << 33);
        disk.is_told = true;
        disk.current()
    }

    #[test]
    fn an_older_copy_does_not_know_later_epochs() {
        let mut disk = OwnEpochs::default();
        let first = start(&mut disk, 1);
        let mut copy = disk;
        let second = start(&mut disk, 2);
        assert!(disk.include(first) && disk.include(second) && copy.include(first));
        assert!(!copy.include(second), "the copy is older");
        let other = start(&mut copy, 3);
        assert!(!copy.include(second) && !disk.include(other), "two copies with the same number of starts");
        for _ in 2..KEPT {
            start(&mut disk, 4);
        }
        assert!(disk.include(first) && !disk.include(other));
        start(&mut disk, 5);
        start(&mut disk, 6);
        assert!(disk.include(first) && disk.include(other), "epochs of that age are forgotten");
        assert!(!OwnEpochs::default().include(first), "a disk without epochs knows none");
    }

    #[test]
    fn an_epoch_that_was_never_told_is_replaced() {
        let mut disk = OwnEpochs::default();
        let first = start(&mut disk, 1);
        (0..9 * KEPT as u64).for_each(|value| disk.begin(value << 33));
        assert_eq!(disk.current().number(), 2);
        assert!(disk.include(first) && !disk.include(Epoch::new(1, 9)));
    }

    #[test]
    fn own_epochs_round_trip() {
        let mut disk = OwnEpochs::default();
        for value in 0..70 {
            start(&mut disk, value);
        }
        let mut bytes = BytesMut::new();
        disk.put(&mut bytes);
        assert_eq!(bytes.len(), OwnEpochs::BYTES);
        assert_eq!(OwnEpochs::take(&mut &bytes[..], true), disk);
    }

    #[test]
    fn an_older_epoch_does_not_replace_a_newer_one() {
        let (mut last, other) = (LastEpochs::default(), Member::new(ME.id, Incarnation::new(8)));
        last.note(ME, Epoch::new(3, 1));
        last.note(ME, Epoch::new(2, 9));
        last.note(other, Epoch::new(1, 5));
        assert_eq!((last.of(ME), last.of(other)), (Some(Epoch::new(3, 1)), Some(Epoch::new(1, 5))));
        let mut bytes = BytesMut::new();
        last.encode(&mut bytes);
        assert_eq!(LastEpochs::decode(&mut &bytes[..]), Some(last.clone()));
        for cut in 0..bytes.len() {
            assert_eq!(LastEpochs::decode(&mut &bytes[..cut]), None);
        }
        last.keep_members(&Configuration::new(vec![other]));
        assert_eq!(last.of(ME), None);
    }
}
