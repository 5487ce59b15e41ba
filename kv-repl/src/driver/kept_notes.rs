//! What became of the recent commands for clients outside the cluster: the notes of their
//! [receipts](super::receipts), and the outcomes of [owned](super::ownership) commands.
//!
//! Such an *owner* asks the next leader for them, so every node keeps them. An owner begins a
//! submission only when it has the results of its earlier ones, so a submission with a higher
//! number replaces them.
//!
//! No node learns when an owner has its last results. So notes end by age, or at the limit of
//! memory. For that, the owners are in *classes* by the size of their notes, and the class with the
//! most memory loses its oldest. Large notes therefore cannot displace small ones, nor the reverse.
//!
//! | the owner | what is dropped | who is told that notes are missing |
//! |---|---|---|
//! | has large notes | these; it joins the first class | that owner |
//! | is in the first class, or has expired | all that is known of it | each owner that asks from before its last note |

mod submission;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::submission::Submission;
use crate::driver::ownership::{Label, Ownership};
use crate::driver::traits::StateMachine;
use crate::planted::{self, Mistake};
use crate::types::Index;

/// An owner is forgotten this long after its last note.
const AGE_MAX: Duration = Duration::from_secs(80);
/// About what an owner takes in the two maps, and in the headers of its allocations.
const ENTRIES_BYTES: usize = 144;
/// A larger outcome is not kept.
const OUTCOME_BYTES_MAX: u64 = 8 << 20;
/// The buffer for encoding keeps so much memory.
const SCRATCH_BYTES_MAX: usize = 4 << 10;

/// The first class ends at this size, and each further one at eight times that of the one before.
const FIRST_CLASS_BYTES: usize = 512;
const CLASSES_COUNT: usize = 7;
/// So much of each note does not count for the class. Owners with small results are thus in the
/// first one however long their pipelines are, where notes accumulate slowly.
const SMALL_NOTE_BYTES: usize = 32;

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

/// The functions of a state machine for its outcomes.
pub(crate) struct Codec<O> {
    pub(crate) copy: fn(&O) -> Option<O>,
    pub(crate) encode: fn(&O, &mut Vec<u8>) -> bool,
    pub(crate) decode: fn(&[u8]) -> Option<O>,
}

impl<O> Codec<O> {
    pub(crate) fn of<S: StateMachine<Outcome = O>>() -> Self {
        let copy = |outcome: &O| S::copy_outcome(outcome).map(|(copy, _)| copy);
        Codec { copy, encode: S::encode_outcome, decode: S::decode_outcome }
    }
}

pub(crate) struct KeptNotes<O> {
    bytes_max: usize,
    /// Of later entries, only the notes that an owner knows to be lost are missing. `None` until an
    /// entry is applied.
    complete_after: Option<Index>,
    /// In boxes, because the nodes of a tree may be half empty.
    owners: BTreeMap<u64, Box<Owner<O>>>,
    classes: [Class; CLASSES_COUNT],
    codec: Codec<O>,
    scratch: Vec<u8>,
}

struct Owner<O> {
    /// The number of its last submission.
    submission: u64,
    notes: Submission<O>,
    /// The entry of its last command.
    last: Index,
    /// The last entry of that submission whose note is missing.
    lost_until: Index,
}

#[derive(Default)]
struct Class {
    /// The entry of each owner's last command, that owner, and when the entry was applied.
    oldest_first: BTreeMap<(Index, u64), Instant>,
    bytes: usize,
}

impl<O> KeptNotes<O> {
    pub(crate) fn new(codec: Codec<O>) -> Self {
        let (owners, classes, scratch) = Default::default();
        KeptNotes { bytes_max: usize::MAX, complete_after: None, owners, classes, codec, scratch }
    }

    pub(crate) fn limit(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Drops all notes. They count as missing until an entry is applied.
    pub(crate) fn clear(&mut self) {
        self.complete_after = None;
        self.owners.clear();
        self.classes = Default::default();
    }

    /// The node has applied the entry after `last`. It is the first since it has started, or since
    /// the notes were cleared.
    pub(crate) fn begin_after(&mut self, last: Index) {
        self.complete_after = Some(last);
    }

    /// Adds commands in the order of the log.
    pub(crate) fn add(&mut self, commands: impl Iterator<Item = Executed<O>>, now: Instant) {
        self.expire(now);

        let mut commands = commands.peekable();
        while let Some(id) = commands.peek().map(|command| command.owner) {
            let owner = self.owners.entry(id).or_insert_with(Owner::new);
            self.classes[owner.class()].remove(id, owner);
            while let Some(command) = commands.next_if(|command| command.owner == id) {
                owner.add(command, &self.codec, &mut self.scratch);
            }
            self.classes[owner.class()].insert(id, owner, now);
        }
        self.scratch.clear();
        self.scratch.shrink_to(SCRATCH_BYTES_MAX);

        while self.bytes() > self.bytes_max {
            let largest = (0..CLASSES_COUNT).max_by_key(|class| self.classes[*class].bytes).expect("there are classes");
            if largest == 0 {
                self.forget_oldest(largest);
            } else {
                self.drop_oldest_notes(largest);
            }
        }
    }

    /// The notes of an owner's commands after the entry `last`, in the order of the log. `None` if
    /// one may be missing, or if the result of a command is not known.
    pub(crate) fn after(&mut self, owner: u64, last: Index, now: Instant) -> Option<Vec<Note<O>>> {
        self.expire(now);
        if last < self.complete_after? {
            return None;
        }

        match self.owners.get(&owner) {
            None => Some(Vec::new()),
            Some(owner) if last < owner.lost_until => None,
            Some(owner) => owner.notes.after(last, &self.codec),
        }
    }

    /// Drops all notes, as if the node had loaded a checkpoint that ends with `last`.
    #[cfg(all(feature = "testing", feature = "store"))]
    pub(crate) fn forget_until(&mut self, last: Index) {
        let last = self.owners.values().map(|owner| owner.last).fold(last, Index::max);
        self.clear();
        self.begin_after(last);
    }

    fn bytes(&self) -> usize {
        self.classes.iter().map(|class| class.bytes).sum()
    }

    fn expire(&mut self, now: Instant) {
        for class in 0..CLASSES_COUNT {
            while self.classes[class].oldest().is_some_and(|(_, applied_at)| now - applied_at > AGE_MAX) {
                self.forget_oldest(class);
            }
        }
    }

    fn forget_oldest(&mut self, class: usize) {
        let (id, _) = self.classes[class].oldest().expect("the class has an owner");
        let owner = self.owners.remove(&id).expect("an owner in a class is kept");
        self.classes[class].remove(id, &owner);
        if !planted::is(Mistake::DroppedNotesPassForNone) {
            self.complete_after = self.complete_after.map(|index| index.max(owner.last));
        }
    }

    fn drop_oldest_notes(&mut self, class: usize) {
        let (id, applied_at) = self.classes[class].oldest().expect("the class has an owner");
        let owner = self.owners.get_mut(&id).expect("an owner in a class is kept");
        self.classes[class].remove(id, owner);
        owner.notes = Submission::default();
        if !planted::is(Mistake::DroppedNotesPassForNone) {
            owner.lost_until = owner.last;
        }
        self.classes[owner.class()].insert(id, owner, applied_at);
    }
}

impl<O> Owner<O> {
    fn new() -> Box<Self> {
        Box::new(Owner { submission: 0, notes: Submission::default(), last: Index::ZERO, lost_until: Index::ZERO })
    }

    fn add(&mut self, command: Executed<O>, codec: &Codec<O>, scratch: &mut Vec<u8>) {
        if self.submission < command.submission {
            self.notes.clear();
            self.lost_until = Index::ZERO;
        }
        self.submission = command.submission;
        self.last = command.index;

        match command.note {
            Some(note) => self.notes.push(command.index, note, command.bytes, codec, scratch),
            None => self.lost_until = command.index,
        }
    }

    fn bytes(&self) -> usize {
        ENTRIES_BYTES + size_of::<Self>() + self.notes.bytes()
    }

    fn class(&self) -> usize {
        let bytes = self.notes.bytes().saturating_sub(self.notes.count() * SMALL_NOTE_BYTES);
        let class = (bytes / FIRST_CLASS_BYTES).checked_ilog(8).map_or(0, |log| log as usize + 1);
        class.min(CLASSES_COUNT - 1)
    }
}

impl Class {
    fn oldest(&self) -> Option<(u64, Instant)> {
        self.oldest_first.first_key_value().map(|((_, id), applied_at)| (*id, *applied_at))
    }

    fn insert<O>(&mut self, id: u64, owner: &Owner<O>, applied_at: Instant) {
        self.oldest_first.insert((owner.last, id), applied_at);
        self.bytes += owner.bytes();
    }

    /// A new owner is in no class yet.
    fn remove<O>(&mut self, id: u64, owner: &Owner<O>) {
        if self.oldest_first.remove(&(owner.last, id)).is_some() {
            self.bytes -= owner.bytes();
        }
    }
}

#[cfg(test)]
mod tests;
