//! The notes of recent [receipts](super::receipts) whose requests came from outside the cluster.
//!
//! No node waits for such a receipt. Its *owner* asks the next leader for it, so every node keeps
//! the notes. An owner begins a request only when it has the results of its earlier ones, so a
//! request with a higher number replaces them.
//!
//! The notes are in two generations. When the younger one is large or old, the older one is
//! dropped.

use std::collections::HashMap;
use std::mem;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::types::Index;

/// A note stays for at least this time, unless there are too many, and for at most twice this time.
const GENERATION_TIME_MAX: Duration = Duration::from_secs(40);
/// About what an owner and a note take, beside the bytes of the note.
const OWNER_BYTES: usize = 128;
const NOTE_BYTES: usize = 64;

/// The index of an executed command, and the note of its receipt. A failed command has no note.
type Note = (Index, Option<Bytes>);

#[derive(Debug)]
pub(crate) struct KeptNotes {
    /// The limit of both generations together.
    bytes_max: usize,
    /// No note of a later entry is missing. `None` until an entry is applied.
    complete_after: Option<Index>,
    old: Generation,
    young: Generation,
}

#[derive(Debug, Default)]
struct Generation {
    /// The number of each owner's last request, and its notes.
    by_owner: HashMap<u64, (u64, Vec<Note>)>,
    bytes: usize,
    /// When it has got its first note, and the index of its last one.
    began: Option<Instant>,
    last: Index,
}

impl Default for KeptNotes {
    fn default() -> KeptNotes {
        let (old, young) = Default::default();
        KeptNotes { bytes_max: usize::MAX, complete_after: None, old, young }
    }
}

impl KeptNotes {
    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Drops all notes. They count as missing until an entry is applied.
    pub(crate) fn clear(&mut self) {
        *self = KeptNotes { bytes_max: self.bytes_max, ..KeptNotes::default() };
    }

    /// The node has applied the entry after `last`. It is the first since it has started, or since
    /// the notes were cleared.
    pub(crate) fn begin_after(&mut self, last: Index) {
        self.complete_after = Some(last);
    }

    /// Keeps a copy of a note, because a slice would keep a part of the log in memory.
    pub(crate) fn add(&mut self, (owner, number): (u64, u64), index: Index, note: Option<&[u8]>, now: Instant) {
        self.expire(now);
        let young = &mut self.young;
        young.began.get_or_insert(now);
        young.last = index;

        let (last_number, notes) = young.by_owner.entry(owner).or_insert_with(|| {
            young.bytes += OWNER_BYTES;
            (number, Vec::new())
        });
        if mem::replace(last_number, number) < number {
            young.bytes -= mem::take(notes).iter().map(bytes_of).sum::<usize>();
        }
        let note = (index, note.map(Bytes::copy_from_slice));
        young.bytes += bytes_of(&note);
        notes.push(note);
    }

    /// The notes of an owner's commands after the entry `last`, in the order of the log. `None` if
    /// one may be missing, or if a command has failed.
    pub(crate) fn after(&mut self, owner: u64, last: Index, now: Instant) -> Option<Vec<Bytes>> {
        self.expire(now);
        if last < self.complete_after? {
            return None;
        }

        let requests = [&self.old, &self.young].into_iter().filter_map(|generation| generation.by_owner.get(&owner));
        let notes = requests.flat_map(|(_, notes)| notes).filter(|(index, _)| *index > last);
        notes.map(|(_, note)| note.clone()).collect()
    }

    /// Drops all notes, as if the node had loaded a checkpoint that ends with `last`.
    #[cfg(all(feature = "testing", feature = "store"))]
    pub(crate) fn forget_until(&mut self, last: Index) {
        let last = last.max(self.old.last).max(self.young.last);
        self.clear();
        self.begin_after(last);
    }

    fn expire(&mut self, now: Instant) {
        let age = |generation: &Generation| generation.began.map_or(Duration::ZERO, |began| now - began);
        if self.young.bytes > self.bytes_max / 2 || age(&self.young) > GENERATION_TIME_MAX {
            self.drop_old();
            self.old = mem::take(&mut self.young);
        }
        if age(&self.old) > 2 * GENERATION_TIME_MAX {
            self.drop_old();
        }
    }

    fn drop_old(&mut self) {
        let dropped = mem::take(&mut self.old);
        self.complete_after = self.complete_after.map(|index| index.max(dropped.last));
    }
}

fn bytes_of((_, note): &Note) -> usize {
    NOTE_BYTES + note.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun_after(last: u64) -> KeptNotes {
        let mut kept = KeptNotes::default();
        kept.begin_after(Index::new(last));
        kept
    }

    #[test]
    fn an_owner_gets_the_notes_of_its_last_request_or_learns_that_they_are_incomplete() {
        let now = Instant::now();
        assert_eq!(KeptNotes::default().after(1, Index::new(9), now), None);

        let mut kept = begun_after(4);
        for (request, index, note) in [((1, 0), 5, "first"), ((2, 0), 6, "other"), ((1, 3), 7, "a"), ((1, 3), 8, "b")] {
            kept.add(request, Index::new(index), Some(note.as_bytes()), now);
        }
        let mut after = |last| kept.after(1, Index::new(last), now).map(|notes| notes.concat());
        assert_eq!([3, 4, 7, 8].map(&mut after), [None, Some(b"ab".to_vec()), Some(b"b".to_vec()), Some(Vec::new())]);

        kept.add((1, 3), Index::new(9), None, now);
        assert_eq!([8, 9].map(|last| kept.after(1, Index::new(last), now)), [None, Some(Vec::new())]);
    }

    #[test]
    fn notes_end_by_age_and_by_size_and_then_count_as_missing() {
        let began = Instant::now();
        let mut kept = begun_after(0);
        kept.add((1, 0), Index::new(5), Some(b"note"), began);
        let mut count_at = |time, last| kept.after(1, Index::new(last), began + time).map(|notes| notes.len());
        assert_eq!(count_at(2 * GENERATION_TIME_MAX, 0), Some(1));
        assert_eq!([0, 5].map(|last| count_at(3 * GENERATION_TIME_MAX, last)), [None, Some(0)]);

        let mut kept = begun_after(0);
        kept.set_limit(2000);
        let large = vec![0; 1000];
        for owner in 1..=3 {
            kept.add((owner, 0), Index::new(owner), Some(&large), began);
        }
        assert_eq!(kept.after(1, Index::ZERO, began), None);
        assert_eq!(kept.after(3, Index::new(2), began).map(|notes| notes.len()), Some(1));
    }
}
