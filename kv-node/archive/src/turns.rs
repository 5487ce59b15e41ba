//! Which node writes the archive: one at a time, preferably a follower.
//!
//! Every node with an archive reports to the leader now and then. The leader answers whether it is
//! that node's turn, and how far the archive is, so that all nodes keep what it lacks in their
//! logs. A node that does not report any more loses its turn. For a moment two nodes may write:
//! that does no harm, because objects are never replaced.
//!
//! The position that the writer has found in the archive is *verified*. It replaces what other
//! nodes remember, even if it is lower: objects may have been removed.
//!
//! ```text
//! report := 97:u8  id:u64  flags:u8  applied:u64  first kept:u64  position
//! flags  := 1: can write, 2: leads, 4: verified
//! answer := 1:u8   is its turn:u8  position  verified:u8
//! position := last:u64  is restorable:u8
//! ```
//!
//! Numbers are little-endian.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_store::Index;
use parking_lot::Mutex;

/// Tells a report from other requests between nodes.
const REPORT: u8 = 97;
const ANSWER: u8 = 1;
/// The pause between two reports.
pub(crate) const REPORT_PAUSE: Duration = Duration::from_secs(2);
/// A report counts for this long. It is also how long the leader waits for followers, before it
/// writes the archive itself.
const REPORT_COUNTS_FOR: Duration = Duration::from_secs(7);

/// How far an archive is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// The last entry in it.
    pub(crate) last: Index,
    /// Whether a state with that entry can be restored. Otherwise a copy of the state is missing.
    pub(crate) is_restorable: bool,
}

/// What a node tells the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    pub(crate) id: u64,
    /// Whether it reaches the archive, and its state is right.
    pub(crate) can_write: bool,
    pub(crate) is_leader: bool,
    pub(crate) applied: Index,
    /// The first entry in its log.
    pub(crate) first_kept: Index,
    /// How far the archive is, as far as it knows.
    pub(crate) archived: Position,
    /// Whether it has checked that position in its present turn.
    pub(crate) is_verified: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) is_your_turn: bool,
    pub(crate) archived: Position,
    /// Whether the position comes from a writer that has checked it.
    pub(crate) is_verified: bool,
}

/// What a leader knows of the nodes that have an archive.
#[derive(Debug, Default)]
pub struct Turns(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    reports: BTreeMap<u64, (Instant, Report)>,
    /// When this node began to get reports.
    since: Option<Instant>,
    chosen: Option<u64>,
    archived: Position,
    is_verified: bool,
}

impl Turns {
    /// Notes a report, and answers it. Only the leader may call this. `has_peers` says whether
    /// there are other nodes that may report.
    pub(crate) fn answer(&self, report: Report, has_peers: bool, now: Instant) -> Answer {
        let known = &mut *self.0.lock();
        known.note_position(&report);
        known.reports.retain(|_, (at, _)| now.duration_since(*at) < REPORT_COUNTS_FOR);
        if known.reports.is_empty() {
            // It has just begun to lead, or nobody has asked for long.
            (known.since, known.chosen) = (Some(now), None);
        }
        known.reports.insert(report.id, (now, report));
        let has_waited = known.since.is_some_and(|since| now.duration_since(since) >= REPORT_COUNTS_FOR);
        let waits = has_peers && !has_waited;
        known.chosen = known.choose(waits);
        Answer {
            is_your_turn: known.chosen == Some(report.id),
            archived: known.archived,
            is_verified: known.is_verified,
        }
    }

    /// This node does not lead: others know better.
    pub(crate) fn forget(&self) {
        *self.0.lock() = Known::default();
    }
}

impl Known {
    fn note_position(&mut self, report: &Report) {
        let is_writer = self.chosen == Some(report.id);
        if is_writer && report.is_verified {
            (self.archived, self.is_verified) = (report.archived, true);
        } else if (is_writer || !self.is_verified) && report.archived > self.archived {
            (self.archived, self.is_verified) = (report.archived, false);
        }
    }

    fn choose(&self, waits_for_followers: bool) -> Option<u64> {
        let next = self.archived.last.next();
        // A log that no longer has the next entry would leave a gap.
        let value = |report: &Report| (report.first_kept <= next, !report.is_leader, report.applied);
        let able = self.reports.values().map(|(_, report)| report).filter(|report| report.can_write);
        let best = able.max_by_key(|report| (value(report), std::cmp::Reverse(report.id)))?;
        let present = self.chosen.and_then(|id| self.reports.get(&id)).map(|(_, report)| report);
        if let Some(present) = present.filter(|present| present.can_write)
            && (value(present).0, value(present).1) >= (value(best).0, value(best).1)
        {
            return Some(present.id);
        }
        (!best.is_leader || !waits_for_followers).then_some(best.id)
    }
}

impl Report {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(REPORT);
        out.put_u64_le(self.id);
        out.put_u8(u8::from(self.can_write) | u8::from(self.is_leader) << 1 | u8::from(self.is_verified) << 2);
        out.put_u64_le(self.applied.get());
        out.put_u64_le(self.first_kept.get());
        self.archived.put(&mut out);
        out.freeze()
    }

    /// The report; `None` if it is another request.
    pub(crate) fn decode(mut from: &[u8]) -> Option<Report> {
        if from.try_get_u8().ok()? != REPORT {
            return None;
        }
        let id = from.try_get_u64_le().ok()?;
        let flags = from.try_get_u8().ok()?;
        let applied = from.try_get_u64_le().ok()?;
        let first_kept = from.try_get_u64_le().ok()?;
        Some(Report {
            id,
            can_write: flags & 1 != 0,
            is_leader: flags & 2 != 0,
            applied: Index::new(applied),
            first_kept: Index::new(first_kept),
            archived: Position::take(&mut from)?,
            is_verified: flags & 4 != 0,
        })
    }
}

impl Answer {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(ANSWER);
        out.put_u8(self.is_your_turn.into());
        self.archived.put(&mut out);
        out.put_u8(self.is_verified.into());
        out.freeze()
    }

    /// The answer; `None` if the leader does not know archives.
    pub(crate) fn decode(mut from: &[u8]) -> Option<Answer> {
        if from.try_get_u8().ok()? != ANSWER {
            return None;
        }
        let is_your_turn = from.try_get_u8().ok()? != 0;
        let archived = Position::take(&mut from)?;
        Some(Answer { is_your_turn, archived, is_verified: from.try_get_u8().ok()? != 0 })
    }
}

impl Position {
    fn put(self, out: &mut BytesMut) {
        out.put_u64_le(self.last.get());
        out.put_u8(self.is_restorable.into());
    }

    fn take(from: &mut &[u8]) -> Option<Position> {
        let last = Index::new(from.try_get_u64_le().ok()?);
        Some(Position { last, is_restorable: from.try_get_u8().ok()? != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(id: u64, first_kept: u64) -> Report {
        let archived = Position { last: Index::new(50), is_restorable: true };
        let (applied, first_kept) = (Index::new(100), Index::new(first_kept));
        Report { id, can_write: true, is_leader: id == 1, applied, first_kept, archived, is_verified: false }
    }

    /// Reports come in this order, each some seconds after the first. The last one is answered with
    /// `expected`.
    fn check(reports: &[(u64, Report)], expected: bool) {
        let (turns, start) = (Turns::default(), Instant::now());
        let answers = reports.iter().map(|(s, report)| turns.answer(*report, true, start + Duration::from_secs(*s)));
        let last = answers.last().expect("a report");
        assert_eq!((last.is_your_turn, last.archived.last), (expected, Index::new(50)), "{reports:?}");
    }

    #[test]
    fn a_follower_writes_and_another_one_takes_over() {
        let (leader, two, three) = (report(1, 1), report(2, 1), report(3, 1));
        check(&[(0, leader)], false);
        check(&[(0, leader), (1, two)], true);
        check(&[(0, leader), (1, two), (1, three)], false);
        check(&[(0, leader), (1, two), (1, three), (4, three)], false);
        check(&[(0, leader), (1, two), (1, three), (4, three), (9, three)], true);
        check(&[(0, leader), (3, leader), (6, leader), (9, leader)], true);
        check(&[(0, leader), (3, leader), (6, leader), (9, leader), (10, two)], true);
        assert!(Turns::default().answer(leader, false, Instant::now()).is_your_turn, "there are no followers");
    }

    #[test]
    fn a_node_that_would_leave_a_gap_or_cannot_write_is_the_last_choice() {
        let (two, late) = (report(2, 1), report(3, 60));
        check(&[(0, late)], true);
        check(&[(0, late), (1, two)], true);
        check(&[(0, two), (1, Report { can_write: false, ..two })], false);
        check(&[(0, two), (1, Report { can_write: false, ..two }), (2, late)], true);
    }

    #[test]
    fn only_the_writer_can_lower_the_position() {
        let (turns, now) = (Turns::default(), Instant::now());
        let hear = |id, last, is_verified| {
            let archived = Position { last: Index::new(last), is_restorable: true };
            turns.answer(Report { archived, is_verified, ..report(id, 1) }, true, now).archived.last.get()
        };
        assert_eq!(hear(2, 50, false), 50);
        assert_eq!(hear(3, 40, true), 50, "it is not the writer");
        assert_eq!(hear(2, 30, true), 30);
        assert_eq!(hear(3, 50, false), 30, "an outdated position does not come back");
        assert_eq!(hear(2, 60, false), 60, "the writer can raise it before it has verified it");
    }

    #[test]
    fn reports_and_answers_arrive_as_they_were() {
        let answer = Answer { is_your_turn: true, archived: report(2, 1).archived, is_verified: true };
        let report = Report { is_verified: true, ..report(2, 7) };
        assert_eq!(Report::decode(&report.encode()), Some(report));
        assert_eq!(Answer::decode(&answer.encode()), Some(answer));
        for end in 0..answer.encode().len() {
            assert_eq!(
                (Answer::decode(&answer.encode()[..end]), Report::decode(&answer.encode()[..end])),
                (None, None)
            );
        }
    }
}
