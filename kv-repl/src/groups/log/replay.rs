//! Reads the records of a shared log in order, and finds out what each group has lost.
//!
//! Each record names its group's previous one, so a *gap* shows that the group has lost records.
//! The group's next status in a [summary](super::summary) closes the gap:
//!
//! | the status shows that the lost records | so |
//! |---|---|
//! | appended entries | those up to the last one that no record holds are lost |
//! | removed entries once | older records of these entries do not count |
//! | removed entries several times | the same, and for the entries that they may have overwritten: see [`Gap`] |
//! | had a newer state | its copy counts. Without one, the state is missing until a later record has it |
//!
//! A summary also shows that the groups that it does not name have no record in its range. At the
//! end, lost records may be left that no summary describes. They concern each group of which no
//! later record or status proves that it has lost nothing:
//!
//! | the newest batch header | the group |
//! |---|---|
//! | describes these records, and does not name the group | has lost nothing |
//! | says that it has only appended entries | has lost at most one entry with each of them |
//! | says that it has changed more, or does not describe them | may have lost its newest state |

use std::collections::{BTreeMap, BTreeSet};

use super::group::{EntriesEdit, Group};
use super::record::{Content, Recent, Record, Status};
use crate::driver::traits::LogError;
use crate::planted::{self, Mistake};
use crate::types::{Entry, EntryId, Index};

/// The log as replayed so far.
pub(super) struct Replay {
    /// The last record that was cut.
    base: Index,
    groups: BTreeMap<u64, Found>,
    /// All lost records, in order.
    lost: Vec<Index>,
    /// Those that no summary describes.
    unexplained: Vec<Index>,
    ends_with_list: bool,
}

/// The result of a replay.
pub(super) struct Replayed {
    pub(super) groups: BTreeMap<u64, Group>,
    /// The groups whose newest state or last entry is lost, if no summary has said so.
    pub(super) beyond_repair: Vec<u64>,
    /// Whether the last record is a summary that lists all groups.
    pub(super) ends_with_list: bool,
}

/// A group as replayed so far.
#[derive(Default)]
struct Found {
    group: Group,
    /// The effect of all of its records up to this one is known.
    known_upto: Index,
    gap: Option<Gap>,
    /// A status has named a state record that is not there.
    is_state_missing: bool,
}

/// The lost records of a group since its `known_upto`.
///
/// A status names only the last two cuts, so any lost record before these may be a cut too. But a
/// log grows by one entry with each record. If the log reaches up to entry `i` after `n` lost
/// records, these have overwritten nothing before entry `i - n + 1`. A lost reset may have removed
/// more, but only entries up to the base of the group's state.
#[derive(Clone, Copy)]
struct Gap {
    /// The first and the last lost record that were named as the group's previous one.
    first: Index,
    last: Index,
    /// The lowest entry that an intact record has appended since `first`.
    lowest_entry: Index,
}

impl Replay {
    /// Begins with the record after `base`.
    pub(super) fn after(base: Index) -> Replay {
        Replay { base, groups: BTreeMap::new(), lost: Vec::new(), unexplained: Vec::new(), ends_with_list: false }
    }

    /// Takes the next record.
    pub(super) fn see(&mut self, entry: &Entry) -> Result<(), LogError> {
        let at = entry.index();
        let bytes = entry.frame().len() as u64;
        self.ends_with_list = false;
        match Record::decode(entry) {
            Some(Record::Group { group, content: Content::Removed, .. }) => drop(self.groups.remove(&group)),
            Some(Record::Group { group, previous, content }) => {
                self.found_after(group, previous).see_record(at, content, bytes);
            }
            Some(Record::Summary { from, groups }) => self.see_summary(at, from, groups),
            Some(Record::Groups(list)) => self.see_list_of_version_1(at, &list),
            Some(Record::Lost) => {
                self.lost.push(at);
                self.unexplained.push(at);
            }
            None => return Err(LogError::new(format!("record {at} of the shared log was written by a newer release"))),
        }
        Ok(())
    }

    /// The group, whose last record so far is `previous`. Notes a gap if that was not found.
    fn found_after(&mut self, group: u64, previous: Index) -> &mut Found {
        if previous == Index::ZERO {
            // It begins anew. The record of its removal may be lost.
            self.groups.remove(&group);
        }
        let found = self.groups.entry(group).or_default();
        let last_record = std::mem::replace(&mut found.group.last_record, previous);
        // Records that were cut are not needed: later ones have taken their place.
        let is_cut = last_record == Index::ZERO && previous <= self.base;
        if previous != last_record && !is_cut {
            let new = Gap { first: previous, last: previous, lowest_entry: Index::new(u64::MAX) };
            found.gap.get_or_insert(new).last = previous;
        }
        found
    }

    fn see_summary(&mut self, at: Index, from: Index, groups: Vec<Status>) {
        if from == Index::ZERO {
            self.keep_only(&groups.iter().map(|status| status.group).collect());
            self.ends_with_list = true;
        }
        for status in groups {
            if status.last_record == Index::ZERO {
                self.groups.remove(&status.group);
            } else {
                let known_upto = self.found_after(status.group, status.last_record).known_upto;
                let lost_count = self.lost.len() - self.lost.partition_point(|lost| *lost <= known_upto);
                self.groups.get_mut(&status.group).expect("it was just found").see_status(
                    at,
                    status,
                    lost_count as u64,
                );
            }
        }
        self.unexplained.truncate(self.unexplained.partition_point(|lost| *lost < from));
    }

    /// Such a list shows gaps, but cannot close them.
    fn see_list_of_version_1(&mut self, at: Index, list: &[(u64, Index)]) {
        self.keep_only(&list.iter().map(|(group, _)| *group).collect());
        for (group, last_record) in list {
            self.found_after(*group, *last_record).advance(at);
        }
        self.unexplained.clear();
    }

    /// The removal of the groups that a list does not name is lost.
    fn keep_only(&mut self, listed: &BTreeSet<u64>) {
        self.groups.retain(|group, _| listed.contains(group));
    }

    /// Ends the replay. `known` are the groups of which the node has other files, and `recent` is
    /// from the newest batch header.
    pub(super) fn finish(mut self, known: &BTreeSet<u64>, recent: &Recent) -> Replayed {
        // All records of a group may be lost.
        known.iter().for_each(|group| _ = self.groups.entry(*group).or_default());
        let mut groups = BTreeMap::new();
        let mut beyond_repair = Vec::new();
        for (id, mut found) in self.groups {
            if found.finish(id, &self.unexplained, recent) {
                beyond_repair.push(id);
            } else if found.group.last_record == Index::ZERO {
                continue;
            }
            groups.insert(id, found.group);
        }
        Replayed { groups, ends_with_list: self.ends_with_list && beyond_repair.is_empty(), beyond_repair }
    }
}

impl Found {
    fn advance(&mut self, at: Index) {
        if self.gap.is_none() {
            self.known_upto = at;
        }
    }

    fn see_record(&mut self, at: Index, content: Content, bytes: u64) {
        if let Content::State { is_reset, .. } = content {
            self.is_state_missing = false;
            // Nothing before a reset matters.
            self.gap = self.gap.filter(|_| !is_reset);
        }
        if let (Content::Entry(entry), Some(gap)) = (&content, &mut self.gap) {
            gap.lowest_entry = gap.lowest_entry.min(entry.index());
        }
        self.group.note(at, content, bytes);
        self.group.publish();
        self.advance(at);
    }

    /// `lost_count` records of any group are lost since `known_upto`.
    fn see_status(&mut self, at: Index, status: Status, lost_count: u64) {
        let Status { last, state_record, cuts, state, .. } = status;
        self.is_state_missing = state.is_none() && (self.is_state_missing || state_record != self.group.state_record);
        if let Some(gap) = self.gap.take() {
            self.forget_before(cuts.record, cuts.index);
            if cuts.earlier_record > self.known_upto {
                let overwritten = gap.lowest_entry.min(last.index.next()).get().saturating_sub(lost_count);
                // Without the state, the base of a lost reset is unknown.
                let first = if self.is_state_missing { Index::ZERO } else { Index::new(overwritten) };
                self.forget_before(cuts.earlier_record.min(gap.last), first);
            }
        }
        let group = &mut self.group;
        if let Some(state) = state {
            group.unsynced.push(EntriesEdit::Rebase(state.base));
            group.state = state;
        }
        (group.last, group.state_record, group.cuts) = (last, state_record, cuts);
        group.publish();
        self.advance(at);
    }

    /// Forgets the entries from `first` on that are in records before `record`.
    fn forget_before(&mut self, record: Index, first: Index) {
        let mut places = self.group.places.write();
        for stale in places.entries_in(std::slice::from_ref(&(Index::ZERO..record))) {
            if stale.end > first {
                places.forget(&(stale.start.max(first)..stale.end));
            }
        }
    }

    /// Decides what the lost records that no summary describes mean for this group. Returns whether
    /// they have put it beyond repair.
    fn finish(&mut self, id: u64, unexplained: &[Index], recent: &Recent) -> bool {
        let after = |record: Index| &unexplained[unexplained.partition_point(|lost| *lost <= record)..];
        let earliest = after(self.known_upto).first().copied().into_iter().chain(self.gap.map(|gap| gap.first)).min();
        let may_have_changed = earliest.is_some_and(|lost| lost < recent.from || recent.changed.may_contain(id));
        let group = &mut self.group;
        let is_in_doubt = may_have_changed || self.is_state_missing;
        // The first record of a group counts as a change.
        let has_appended = recent.appended.may_contain(id) && group.last_record > Index::ZERO;
        let appended = if has_appended { after(group.last_record).len() as u64 } else { 0 };
        group.state.is_in_doubt |= is_in_doubt;
        // A checkpoint that ends before this bound does not make up for the loss.
        group.last.index = group.last.index.plus(if is_in_doubt { 0 } else { appended });
        if planted::is(Mistake::LostEndOfGroupUnnoticed) {
            let places = group.places.read();
            let end = places.held().last().and_then(|held| Some((places.get(held.end.prev())?.0, held.end.prev())));
            group.last = end.map_or(group.state.base, |(term, index)| EntryId::new(term, index));
        }
        group.publish();
        is_in_doubt || appended > 0
    }
}
