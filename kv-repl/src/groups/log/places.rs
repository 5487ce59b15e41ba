//! Where the entries of a group are in the shared log.
//!
//! Entries that were appended together have consecutive records, so a span stands for all of them.
//! An entry up to the last one that no span has is lost.

use std::collections::VecDeque;
use std::ops::Range;

use crate::types::{EntryId, Index, Term};

/// The entries of a group, with the records that hold them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Places {
    base: EntryId,
    /// It may be lost.
    last: EntryId,
    /// In the order of their entries, and never empty.
    spans: VecDeque<Span>,
}

/// Consecutive entries of one term in consecutive records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first: Index,
    pub(super) count: u64,
    pub(super) record: Index,
    term: Term,
    /// The bytes of the entries. After a cut, this is an estimate.
    bytes: u64,
}

impl Span {
    fn end(&self) -> Index {
        self.first.plus(self.count)
    }

    /// Takes the next span in, if it continues this one.
    fn join(&mut self, next: &Span) -> bool {
        let fits = self.term == next.term && self.end() == next.first && self.record.plus(self.count) == next.record;
        if fits {
            self.count += next.count;
            self.bytes += next.bytes;
        }
        fits
    }

    /// The part of this span that is in `range`.
    fn within(&self, range: &Range<Index>) -> Option<Span> {
        let first = self.first.max(range.start);
        let end = self.end().min(range.end);
        let count = end.since(first);
        let record = self.record.plus(first.since(self.first));
        (count > 0).then(|| Span { first, count, record, bytes: self.bytes * count / self.count, ..*self })
    }
}

impl Places {
    pub(super) fn base(&self) -> EntryId {
        self.base
    }

    /// The last entry, or the base if there is none.
    pub(super) fn last(&self) -> EntryId {
        self.last
    }

    /// The bytes of all entries, about.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes_after(self.base.index)
    }

    /// The bytes of the entries after `index`, about.
    pub(super) fn bytes_after(&self, index: Index) -> u64 {
        let range = index.next()..self.last().index.next();
        self.spans.iter().rev().map_while(|span| span.within(&range)).map(|span| span.bytes).sum()
    }

    /// The oldest record with an entry.
    pub(super) fn oldest_record(&self) -> Option<Index> {
        self.spans.iter().map(|span| span.record).min()
    }

    /// The first entry of each run of equal terms.
    pub(super) fn term_runs(&self) -> Vec<EntryId> {
        let mut runs: Vec<EntryId> = self.spans.iter().map(|span| EntryId::new(span.term, span.first)).collect();
        runs.dedup_by_key(|run| run.term);
        runs
    }

    /// The entry that a record holds at this index: its term, and that record.
    pub(super) fn get(&self, index: Index) -> Option<(Term, Index)> {
        let span = self.spans.get(self.position(index))?.within(&(index..index.next()))?;
        Some((span.term, span.record))
    }

    /// The position of the first span that ends after `index`.
    fn position(&self, index: Index) -> usize {
        self.spans.partition_point(|span| span.end() <= index)
    }

    /// The entries that records hold, in ascending ranges.
    pub(super) fn held(&self) -> Vec<Range<Index>> {
        merged(self.spans.iter().map(|span| span.first..span.end()))
    }

    /// The lost entries, in ascending ranges.
    pub(super) fn lost(&self) -> Vec<Range<Index>> {
        let held = self.held();
        let end = self.last.index.next();
        let firsts = [self.base.index.next()].into_iter().chain(held.iter().map(|range| range.end));
        let ends = held.iter().map(|range| range.start).chain([end]);
        firsts.zip(ends).map(|(first, end)| first..end).filter(|range| !range.is_empty()).collect()
    }

    /// The entries that these records hold, in ascending ranges. The records are in order too.
    pub(super) fn entries_in(&self, records: &[Range<Index>]) -> Vec<Range<Index>> {
        let parts = |span: Span| {
            let entry = move |record: Index| span.first.plus(record.since(span.record).min(span.count));
            records.iter().map(move |records| entry(records.start)..entry(records.end))
        };
        merged(self.spans.iter().copied().flat_map(parts).filter(|range| !range.is_empty()))
    }

    /// Adds an entry, in place of those from its index on.
    pub(super) fn push(&mut self, id: EntryId, record: Index, bytes: u64) {
        self.end_with(id);
        self.put(id, record, bytes);
    }

    /// Notes the record of an entry, which may be lost or have another record.
    pub(super) fn put(&mut self, id: EntryId, record: Index, bytes: u64) {
        let span = Span { first: id.index, count: 1, record, term: id.term, bytes };
        let is_new_end = self.spans.back().is_none_or(|last| last.end() <= id.index);
        let at = if is_new_end { self.spans.len() } else { self.forget(&(id.index..id.index.next())) };
        if at == 0 || !self.spans[at - 1].join(&span) {
            self.spans.insert(at, span);
        }
    }

    /// These entries are lost. Returns the position of the first span after them.
    pub(super) fn forget(&mut self, range: &Range<Index>) -> usize {
        let mut at = self.position(range.start);
        while let Some(span) = self.spans.get(at).copied().filter(|span| span.first < range.end) {
            self.spans.remove(at);
            if let Some(after) = span.within(&(range.end..Index::new(u64::MAX))) {
                self.spans.insert(at, after);
            }
            if let Some(before) = span.within(&(Index::ZERO..range.start)) {
                self.spans.insert(at, before);
                at += 1;
            }
        }
        at
    }

    /// Makes this the last entry, whether a record holds it or not.
    pub(super) fn end_with(&mut self, last: EntryId) {
        if self.spans.back().is_some_and(|span| span.end() > last.index.next()) {
            self.forget(&(last.index.next()..Index::new(u64::MAX)));
        }
        self.last = last;
    }

    /// Removes the entries up to `base`, after which the next one follows.
    pub(super) fn rebase(&mut self, base: EntryId) {
        self.forget(&(Index::ZERO..base.index.next()));
        self.base = base;
    }

    /// Removes all entries.
    pub(super) fn reset(&mut self, base: EntryId) {
        *self = Places { base, last: base, spans: VecDeque::new() };
    }

    /// The records for the first entries of `range`, as many as have `bytes_max` bytes or a few
    /// more, up to a lost one. `None` if the first entry is not there.
    pub(super) fn locate(&self, range: &Range<Index>, bytes_max: usize) -> Option<Vec<Span>> {
        let at = self.position(range.start);
        self.spans.get(at).filter(|span| span.first <= range.start)?;
        let mut bytes = 0;
        let mut next = range.start;
        let fits = |span: &Span| {
            let is_due = bytes <= bytes_max as u64 && span.first == next;
            (bytes, next) = (bytes + span.bytes, span.end());
            is_due
        };
        Some(self.spans.range(at..).map_while(|span| span.within(range)).take_while(fits).collect())
    }
}

/// Joins ascending ranges that touch.
fn merged(ranges: impl Iterator<Item = Range<Index>>) -> Vec<Range<Index>> {
    let mut all: Vec<Range<Index>> = Vec::new();
    for range in ranges {
        match all.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => all.push(range),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum EntriesEdit {
        Append { back: u64, count: u64, term: u64, skipped: u64 },
        Rebase { nth: u64 },
        Reset { index: u64 },
        Copy { nth: usize, count: usize },
    }

    fn change() -> impl Strategy<Value = EntriesEdit> {
        prop_oneof![
            6 => (0..4u64, 1..6u64, 0..2u64, 0..3u64)
                .prop_map(|(back, count, term, skipped)| EntriesEdit::Append { back, count, term, skipped }),
            2 => (0..6u64).prop_map(|nth| EntriesEdit::Rebase { nth }),
            2 => (0..9usize, 1..4usize).prop_map(|(nth, count)| EntriesEdit::Copy { nth, count }),
            1 => (0..40u64).prop_map(|index| EntriesEdit::Reset { index }),
        ]
    }

    proptest! {
        #[test]
        fn places_behave_like_a_map(changes in proptest::collection::vec(change(), 0..40)) {
            let (mut places, mut map) = (Places::default(), BTreeMap::<Index, (Term, Index)>::new());
            let (mut base, mut record, mut term) = (EntryId::ZERO, 0, 1);
            for change in changes {
                let last = map.last_key_value().map_or(base.index, |(last, _)| *last);
                match change {
                    EntriesEdit::Append { back, count, term: newer, skipped } => {
                        (record, term) = (record + skipped, term + newer);
                        let first = Index::new((last.get() + 1).saturating_sub(back).max(base.index.get() + 1));
                        map.split_off(&first);
                        for at in 0..count {
                            record += 1;
                            let id = EntryId::new(Term::new(term), first.plus(at));
                            places.push(id, Index::new(record), 10);
                            map.insert(id.index, (id.term, Index::new(record)));
                        }
                    }
                    EntriesEdit::Rebase { nth } => {
                        let Some((index, (term, _))) = map.iter().nth(nth as usize) else { continue };
                        base = EntryId::new(*term, *index);
                        map = map.split_off(&base.index.next());
                        places.rebase(base);
                    }
                    EntriesEdit::Copy { nth, count } => {
                        for (index, (term, place)) in map.iter_mut().skip(nth).take(count) {
                            record += 1;
                            *place = Index::new(record);
                            places.put(EntryId::new(*term, *index), *place, 10);
                        }
                    }
                    EntriesEdit::Reset { index } => {
                        (base, map) = (EntryId::new(Term::new(term), Index::new(index)), BTreeMap::new());
                        places.reset(base);
                    }
                }
                let last = map.last_key_value().map_or(base, |(index, (term, _))| EntryId::new(*term, *index));
                prop_assert_eq!((places.base(), places.last()), (base, last));
                prop_assert_eq!(places.bytes(), 10 * map.len() as u64);
                prop_assert_eq!(places.oldest_record(), map.values().map(|(_, record)| *record).min());
                prop_assert_eq!(places.lost(), []);
                prop_assert!(map.iter().all(|(index, place)| places.get(*index) == Some(*place)));
                let mut runs: Vec<EntryId> = map.iter().map(|(index, (term, _))| EntryId::new(*term, *index)).collect();
                runs.dedup_by_key(|run| run.term);
                prop_assert_eq!(places.term_runs(), runs);
                let all = places.locate(&(base.index.next()..last.index.next()), usize::MAX).unwrap_or_default();
                let found = all.iter().flat_map(|span| (0..span.count).map(|at| (span.first.plus(at), span.record.plus(at))));
                prop_assert!(found.eq(map.iter().map(|(index, (_, record))| (*index, *record))));
                prop_assert_eq!(places.locate(&(base.index..last.index.next()), 1), None);
            }
        }
    }

    #[test]
    fn entries_without_a_record_are_lost_until_they_get_one() {
        let id = |index| EntryId::new(Term::new(1), Index::new(index));
        let range = |first, end| Index::new(first)..Index::new(end);
        let mut places = Places::default();
        (2..=7).for_each(|index| places.push(id(index), Index::new(10 + index), 1));
        places.end_with(id(9));
        assert_eq!(places.entries_in(&[range(0, 13), range(14, 16), range(18, 30)]), [range(2, 3), range(4, 6)]);
        places.forget(&range(4, 6));
        assert_eq!(places.lost(), [range(1, 2), range(4, 6), range(8, 10)]);
        assert_eq!((places.get(Index::new(4)), places.locate(&range(4, 8), 100)), (None, None));
        assert_eq!(places.locate(&range(2, 8), 100).expect("entry 2 is there").len(), 1, "it ends before entry 4");
        [1, 4, 5].into_iter().for_each(|index| places.put(id(index), Index::new(20 + index), 1));
        assert_eq!((places.held(), places.last()), (vec![range(1, 8)], id(9)));
    }
}
