//! What an archive has, from the names of its objects: copies of the state, and entries after them.
//!
//! ```text
//! copies    C             C                    C
//! entries   [----][-----------][--]    [----]    [-----
//! points    |=======================|          |=======   that can be restored
//!                                     gap
//! ```

use std::collections::BTreeMap;
use std::fmt;

use kv_node_util::utc::Utc;
use kv_store::Index;

use super::names::{CopyName, HashName, HistoryId, Object, PieceName, StepName};

/// The objects of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Whole copies, in the order of their last entries.
    pub copies: Vec<CopyName>,
    /// Pieces, in the order of their first entries. They may overlap.
    pub pieces: Vec<PieceName>,
    /// All objects of copies, whole or not.
    pub(crate) parts: Vec<(CopyName, Object)>,
    /// Recorded state hashes, in the order of their entries.
    pub(crate) hashes: Vec<HashName>,
    /// The entries after which the slots of a shard were recorded, in order.
    pub(crate) slots: Vec<Index>,
    /// Entries with a time at which they were still the last one, in order.
    pub(crate) quiet: Vec<Point>,
    /// The steps of the time, in order.
    pub(crate) steps: Vec<StepName>,
    /// For each piece, the one that leads furthest among it and those before it.
    furthest: Vec<usize>,
}

/// A position in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub index: Index,
    /// The replicated clock there.
    pub clock_ms: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {} ({})", self.index, Utc(self.clock_ms))
    }
}

/// The points from `from` to `to` can all be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub from: Point,
    pub to: Point,
}

impl CopyName {
    pub fn point(&self) -> Point {
        Point { index: self.last.index, clock_ms: self.clock_ms }
    }
}

impl History {
    /// Sorts the names of objects by their histories.
    pub(crate) fn of_names<'a>(names: impl IntoIterator<Item = &'a str>) -> BTreeMap<HistoryId, History> {
        let mut histories = BTreeMap::<_, History>::new();
        for name in names {
            let Some((at, _)) = name.match_indices('/').nth(1) else { continue };
            let Some(id) = HistoryId::parse(&name[..at]) else { continue };
            let Some(object) = Object::parse(&name[at + 1..]) else { continue };
            let history = histories.entry(id).or_default();
            match object {
                Object::Piece(piece) => history.pieces.push(piece),
                Object::Hash(hash) => history.hashes.push(hash),
                Object::Slots(index) => history.slots.push(index),
                Object::Quiet(point) => history.quiet.push(point),
                Object::Step(step) => history.steps.push(step),
                Object::Part(copy, _) => history.parts.push((copy, object)),
                Object::Whole(copy) => {
                    history.copies.push(copy);
                    history.parts.push((copy, object));
                }
            }
        }
        for history in histories.values_mut() {
            history.copies.sort();
            history.pieces.sort();
            history.hashes.sort();
            history.slots.sort();
            history.quiet.sort();
            history.steps.sort();
            history.compare_pieces();
        }
        histories
    }

    fn compare_pieces(&mut self) {
        let mut best = 0;
        let furthest = |(at, piece): (usize, &PieceName)| {
            if piece.last.index > self.pieces[best].last.index {
                best = at;
            }
            best
        };
        self.furthest = self.pieces.iter().enumerate().map(furthest).collect();
    }

    /// Removes a piece that is of no use.
    pub(crate) fn forget(&mut self, name: &PieceName) {
        self.pieces.retain(|piece| piece != name);
        self.compare_pieces();
    }

    /// The piece that leads furthest from the entry `next` on.
    pub(crate) fn piece_from(&self, next: Index) -> Option<&PieceName> {
        let may_begin = self.pieces.partition_point(|piece| piece.first <= next);
        let furthest = &self.pieces[self.furthest[may_begin.checked_sub(1)?]];
        (furthest.last.index >= next).then_some(furthest)
    }

    /// The pieces after the entry `after`, up to the first gap.
    pub(crate) fn pieces_after(&self, after: Index) -> impl Iterator<Item = &PieceName> {
        std::iter::successors(self.piece_from(after.next()), |piece| self.piece_from(piece.last.index.next()))
    }

    /// The points that can be restored, in order, with a gap between each two spans.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for copy in &self.copies {
            let from = copy.point();
            // A copy within the last span is only a shorter way to the same points.
            if let Some(span) = spans.last_mut().filter(|span| from.index <= span.to.index.next()) {
                if from.index <= span.to.index {
                    continue;
                }
                span.to = self.end_after(from);
                continue;
            }
            spans.push(Span { from, to: self.end_after(from) });
        }
        spans
    }

    /// The last point that the entries after `from` lead to, at the latest time that it held.
    fn end_after(&self, from: Point) -> Point {
        let end = self.pieces_after(from.index).fold(from, |to, piece| {
            let has_step = self.has_step_between(to.index, piece.last.index);
            let clock_ms = if has_step { piece.clock_ms } else { to.clock_ms.max(piece.clock_ms) };
            Point { index: piece.last.index, clock_ms }
        });
        self.quiet.iter().rfind(|quiet| quiet.index == end.index).map_or(end, |quiet| end.max(*quiet))
    }

    /// Whether the time has stepped after the entry `after`, up to and including `last`.
    pub(crate) fn has_step_between(&self, after: Index, last: Index) -> bool {
        self.steps.iter().any(|step| after < step.index && step.index <= last)
    }

    /// The last entry, if no state with it can be restored: entries before it are missing.
    pub fn cut(&self) -> Option<Index> {
        let last = self.last()?.index;
        let end = self.spans().last().map_or(Index::ZERO, |span| span.to.index);
        (last > end).then_some(last)
    }

    /// The last entry that any object has.
    pub fn last(&self) -> Option<kv_repl::types::EntryId> {
        let copies = self.copies.iter().map(|copy| copy.last);
        copies.chain(self.pieces.iter().map(|piece| piece.last)).max_by_key(|last| last.index)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use kv_repl::types::EntryId;
    use kv_store::Term;

    use super::*;

    fn id(index: u64) -> EntryId {
        EntryId::new(Term::new(1), Index::new(index))
    }

    /// A history with copies at these indexes, and pieces from the first to the last of each key.
    /// The clock is ten times the index.
    pub(crate) fn history(copies: &[u64], pieces: &[(u64, u64)]) -> History {
        let copies = copies.iter().map(|index| CopyName { last: id(*index), clock_ms: index * 10, run: *index });
        let pieces = pieces.iter().map(|(first, last)| {
            Object::Piece(PieceName { first: Index::new(*first), last: id(*last), clock_ms: last * 10, hash: 1 })
        });
        let history = HistoryId { cluster: [7; 32], number: 1 };
        let objects = copies.flat_map(|copy| [Object::Part(copy, 0), Object::Whole(copy)]).chain(pieces);
        let names: Vec<String> = objects.map(|object| format!("{history}/{object}")).collect();
        History::of_names(names.iter().map(String::as_str)).remove(&history).unwrap_or_default()
    }

    #[test]
    fn spans_end_at_gaps() {
        for (copies, pieces, expected) in [
            (&[][..], &[(1, 9)][..], &[][..]),
            (&[5], &[], &[(5, 5)]),
            (&[5], &[(1, 9), (10, 12), (14, 20)], &[(5, 12)]),
            (&[5], &[(7, 9)], &[(5, 5)]),
            (&[5, 8], &[(6, 9), (10, 12)], &[(5, 12)]),
            (&[5, 13], &[(6, 9), (10, 12), (14, 20)], &[(5, 20)]),
            (&[5, 15], &[(6, 9), (10, 12), (14, 20)], &[(5, 12), (15, 20)]),
            (&[5], &[(6, 9), (6, 7), (8, 15), (16, 16)], &[(5, 16)]),
            (&[5], &[(6, 90), (7, 8), (9, 10), (11, 12), (91, 95)], &[(5, 95)]),
        ] {
            let spans = history(copies, pieces).spans();
            let found: Vec<_> = spans.iter().map(|span| (span.from.index.get(), span.to.index.get())).collect();
            assert_eq!(found, expected, "copies {copies:?}, pieces {pieces:?}");
            assert!(spans.iter().all(|span| span.to.clock_ms == span.to.index.get() * 10));
        }
    }

    #[test]
    fn a_quiet_time_extends_only_the_span_that_ends_with_its_entry() {
        let mut history = history(&[5, 20], &[(6, 12), (21, 25)]);
        let quiet = [(12, 130), (12, 140), (20, 205), (26, 900)];
        history.quiet = quiet.map(|(index, clock_ms)| Point { index: Index::new(index), clock_ms }).to_vec();
        assert_eq!(history.spans().iter().map(|span| span.to.clock_ms).collect::<Vec<_>>(), [140, 250]);
    }

    #[test]
    fn an_unfinished_copy_and_other_files_do_not_count() {
        let copy = CopyName { last: id(5), clock_ms: 1, run: 1 };
        let part = format!("{}/1/{}", "07".repeat(32), Object::Part(copy, 0));
        let names = [&part, "README", "a/b/c", &format!("{}/x/whole", "07".repeat(32))];
        let histories = History::of_names(names);
        assert_eq!(histories.len(), 1);
        let history = histories.values().next().expect("one");
        assert_eq!((history.copies.len(), history.parts.len(), history.last()), (0, 1, None));
    }
}
