//! What became of the recent commands for clients outside the cluster: the notes of their
//! [receipts](super::receipts), and the outcomes of [owned](super::ownership) commands.
//!
//! Such an *owner* asks the next leader for them, so every node keeps them. An owner begins a
//! submission only when it has the results of its earlier ones, so a submission with a higher
//! number replaces them.
//!
//! The notes are in two generations. When the younger one is large or old, the older one is
//! dropped.

use std::collections::HashMap;
use std::mem;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::driver::ownership::{Label, Ownership};
use crate::planted::{self, Mistake};
use crate::types::Index;

/// A note stays for at least this time, unless there are too many, and for at most twice this time.
const GENERATION_TIME_MAX: Duration = Duration::from_secs(40);
/// About what an owner takes, beside its notes.
const OWNER_BYTES: usize = 128;
/// A larger outcome is not kept, because it would displace the notes of all other owners.
const OUTCOME_BYTES_MAX: u64 = 8 << 20;
/// An owner's next submission reuses a list with room for at most so many notes.
const REUSED_COUNT_MAX: usize = 64;

/// What is kept of an executed command.
#[derive(Debug, PartialEq, Eq)]
pub enum Note<O> {
    /// The note of its receipt.
    Receipt(Bytes),
    /// It was an owned command.
    Outcome {
        /// The number of its request.
        request: u64,
        /// The label of its ownership.
        label: Label,
        /// What the state machine has returned.
        outcome: O,
    },
}

/// An executed command of an owner.
pub(crate) struct Executed<O> {
    owner: u64,
    /// The number of its submission's first request.
    submission: u64,
    index: Index,
    /// `None` if its result is not known.
    note: Option<Note<O>>,
    /// The memory that the note keeps alive.
    bytes: usize,
}

impl<O> Executed<O> {
    /// A failed command has no note. It copies the note, because a slice would keep a part of the
    /// log in memory.
    pub(crate) fn with_receipt((owner, submission): (u64, u64), index: Index, note: Option<&[u8]>) -> Self {
        let bytes = note.map_or(0, <[u8]>::len);
        Executed { owner, submission, index, note: note.map(Bytes::copy_from_slice).map(Note::Receipt), bytes }
    }

    /// An owned command, with its outcome and the full size of all that this shares.
    pub(crate) fn owned(ownership: Ownership, index: Index, outcome: Option<(O, u64)>) -> Self {
        let Ownership { owner, first, position, label, .. } = ownership;
        let request = first.saturating_add(position.into());
        let outcome = outcome.filter(|(_, bytes)| *bytes <= OUTCOME_BYTES_MAX);
        let bytes = outcome.as_ref().map_or(0, |(_, bytes)| *bytes as usize);
        let note = outcome.map(|(outcome, _)| Note::Outcome { request, label, outcome });
        Executed { owner, submission: first, index, note, bytes }
    }
}

pub(crate) struct KeptNotes<O> {
    /// The limit of both generations together.
    bytes_max: usize,
    /// No note of a later entry is missing. `None` until an entry is applied.
    complete_after: Option<Index>,
    old: Generation<O>,
    young: Generation<O>,
}

struct Generation<O> {
    /// The commands of each owner's last submission.
    by_owner: HashMap<u64, Vec<Executed<O>>>,
    bytes: usize,
    /// When it has got its first note, and the index of its last one.
    began: Option<Instant>,
    last: Index,
}

impl<O> Default for Generation<O> {
    fn default() -> Self {
        Generation { by_owner: HashMap::new(), bytes: 0, began: None, last: Index::ZERO }
    }
}

impl<O> Default for KeptNotes<O> {
    fn default() -> Self {
        let (old, young) = Default::default();
        KeptNotes { bytes_max: usize::MAX, complete_after: None, old, young }
    }
}

impl<O> KeptNotes<O> {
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

    pub(crate) fn add(&mut self, command: Executed<O>, now: Instant) {
        self.expire(now);
        let young = &mut self.young;
        young.began.get_or_insert(now);
        young.last = command.index;

        let commands = young.by_owner.entry(command.owner).or_insert_with(|| {
            young.bytes += OWNER_BYTES;
            Vec::new()
        });
        young.bytes -= commands.capacity() * size_of::<Executed<O>>();
        if commands.last().is_some_and(|last| last.submission < command.submission) {
            young.bytes -= commands.drain(..).map(|replaced| replaced.bytes).sum::<usize>();
            commands.shrink_to(REUSED_COUNT_MAX);
        }
        young.bytes += command.bytes;
        commands.push(command);
        young.bytes += commands.capacity() * size_of::<Executed<O>>();
    }

    /// The notes of an owner's commands after the entry `last`, in the order of the log. `None` if
    /// one may be missing, or if the result of a command is not known.
    pub(crate) fn after(
        &mut self,
        owner: u64,
        last: Index,
        now: Instant,
        copy: impl Fn(&O) -> Option<O>,
    ) -> Option<Vec<Note<O>>> {
        self.expire(now);
        if last < self.complete_after? {
            return None;
        }

        let kept = [&self.old, &self.young].into_iter().filter_map(|generation| generation.by_owner.get(&owner));
        let copy_note = |command: &Executed<O>| match *command.note.as_ref()? {
            Note::Receipt(ref note) => Some(Note::Receipt(note.clone())),
            Note::Outcome { request, label, ref outcome } => {
                Some(Note::Outcome { request, label, outcome: copy(outcome)? })
            }
        };
        kept.flatten().filter(|command| command.index > last).map(copy_note).collect()
    }

    /// Drops all notes, as if the node had loaded a checkpoint that ends with `last`.
    #[cfg(all(feature = "testing", feature = "store"))]
    pub(crate) fn forget_until(&mut self, last: Index) {
        let last = last.max(self.old.last).max(self.young.last);
        self.clear();
        self.begin_after(last);
    }

    fn expire(&mut self, now: Instant) {
        let age = |generation: &Generation<O>| generation.began.map_or(Duration::ZERO, |began| now - began);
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
        if !planted::is(Mistake::DroppedNotesPassForNone) {
            self.complete_after = self.complete_after.map(|index| index.max(dropped.last));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planted::assert_found;
    use crate::types::Term;

    /// Its outcomes are texts, like its receipts.
    struct Kept(KeptNotes<&'static str>, Instant);

    impl Kept {
        fn after_entry(last: u64) -> Kept {
            let mut notes = KeptNotes::default();
            notes.begin_after(Index::new(last));
            Kept(notes, Instant::now())
        }

        fn add_receipt(&mut self, submission: (u64, u64), index: u64, note: Option<&str>) {
            self.0.add(Executed::with_receipt(submission, Index::new(index), note.map(str::as_bytes)), self.1);
        }

        fn add_outcome(&mut self, (owner, first, position): (u64, u64, u16), index: u64, outcome: (&'static str, u64)) {
            let ownership = Ownership { term: Term::new(1), owner, first, position, label: Label::default() };
            self.0.add(Executed::owned(ownership, Index::new(index), Some(outcome)), self.1);
        }

        fn of(&mut self, owner: u64, last: u64) -> Option<String> {
            let text = |note| match note {
                Note::Receipt(note) => String::from_utf8_lossy(&note).into_owned(),
                Note::Outcome { request, outcome, .. } => format!("{request}:{outcome} "),
            };
            let notes = self.0.after(owner, Index::new(last), self.1, |outcome| Some(*outcome))?;
            Some(notes.into_iter().map(text).collect())
        }
    }

    #[test]
    fn an_owner_gets_the_notes_of_its_last_request_or_learns_that_they_are_incomplete() {
        assert_eq!(Kept(KeptNotes::default(), Instant::now()).of(1, 9), None);

        let mut kept = Kept::after_entry(4);
        for (request, index, note) in [((1, 0), 5, "first"), ((2, 0), 6, "other"), ((1, 3), 7, "a"), ((1, 3), 8, "b")] {
            kept.add_receipt(request, index, Some(note));
        }
        assert_eq!(
            [3, 4, 7, 8].map(|last| kept.of(1, last)),
            [None, Some("ab".into()), Some("b".into()), Some("".into())]
        );

        kept.add_receipt((1, 3), 9, None);
        assert_eq!([8, 9].map(|last| kept.of(1, last)), [None, Some("".into())]);
    }

    #[test]
    fn the_outcomes_of_a_submission_stay_together() {
        let mut kept = Kept::after_entry(0);
        kept.add_receipt((1, 0), 1, Some("earlier"));
        kept.add_outcome((1, 4, 0), 2, ("a", 1));
        kept.add_outcome((1, 4, 2), 3, ("b", 1));
        assert_eq!(kept.of(1, 0).as_deref(), Some("4:a 6:b "));
        kept.add_outcome((1, 7, 0), 4, ("c", 1));
        assert_eq!(kept.of(1, 0).as_deref(), Some("7:c "));
    }

    #[test]
    fn notes_end_by_age_and_then_count_as_missing() {
        let mut kept = Kept::after_entry(0);
        kept.add_receipt((1, 0), 5, Some("note"));
        kept.1 += 2 * GENERATION_TIME_MAX;
        assert_eq!(kept.of(1, 0).as_deref(), Some("note"));
        kept.1 += GENERATION_TIME_MAX;
        assert_eq!([0, 5].map(|last| kept.of(1, last)), [None, Some("".into())]);
    }

    #[test]
    fn outcomes_end_by_the_size_of_what_they_share_and_then_count_as_missing() {
        assert_found(Mistake::DroppedNotesPassForNone, "Some", || {
            let mut kept = Kept::after_entry(0);
            kept.0.set_limit(20_000);
            for owner in 1..=3 {
                kept.add_outcome((owner, 0, 0), owner, ("large", 10_000));
            }
            assert_eq!(kept.of(1, 0), None);
            assert_eq!(kept.of(3, 2).as_deref(), Some("0:large "));
        });
    }

    #[test]
    fn an_outcome_above_the_limit_is_missing_only_for_its_owner() {
        let mut kept = Kept::after_entry(0);
        kept.0.set_limit(20_000);
        kept.add_outcome((1, 0, 0), 1, ("small", 1));
        for first in 0..3 {
            kept.add_outcome((2, first, 0), 2 + first, ("huge", OUTCOME_BYTES_MAX + 1));
        }
        assert_eq!([1, 2].map(|owner| kept.of(owner, 0)), [Some("0:small ".into()), None]);
    }
}
