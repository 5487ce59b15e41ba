//! Removes from an archive what no state needs that must still be restorable.
//!
//! ```text
//! copies    C      C      C      C      C
//! entries   [-----------------------------]
//!           removed  |    ^ oldest time that is kept
//!                    the newest copy before that time stays, with everything after it
//! ```
//!
//! If there is no such copy, nothing is removed.
//!
//! Ages count only the time in which the archive shows that the cluster was running. So neither a
//! step of the time nor a start with a wrong clock makes a copy older, and an outage does not.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_node_util::hex::hex;

use super::names::{CopyName, HistoryId, Object};
use super::place::Location;
use super::quiet::SILENCE_MAX;
use super::survey::is_complete;
use super::writer::WriteError;
use super::{History, Point};

/// Removes what only states that are older than `keep` need. Returns the number of removed objects.
pub(super) async fn clean(
    place: Location,
    current: HistoryId,
    keep: Duration,
    interval: Duration,
) -> Result<usize, WriteError> {
    let names = place.list(&hex(&current.cluster)).await?;
    let histories = History::of_names(names.iter().map(String::as_str));
    let Some(history) = histories.get(&current) else { return Ok(0) };
    let silence_max = SILENCE_MAX.saturating_add(interval.saturating_mul(2));
    let Some(base) = base(history, keep, silence_max) else { return Ok(0) };
    if !is_complete(&place, current, base).await? {
        return Err(WriteError::Incomplete(place.full_name(&format!("{current}/{base}"))));
    }
    // First what makes copies whole: if this is interrupted, no copy seems whole that is not.
    let (wholes, rest): (Vec<_>, Vec<_>) = unneeded(&histories, current, base, keep)
        .into_iter()
        .partition(|(_, object)| matches!(object, Object::Whole(_)));
    for objects in [&wholes, &rest] {
        let names: Vec<String> = objects.iter().map(|(id, object)| format!("{id}/{object}")).collect();
        place.delete(&names).await?;
    }
    Ok(wholes.len() + rest.len())
}

/// The copy from which the oldest kept state is restored.
fn base(history: &History, keep: Duration, silence_max: Duration) -> Option<CopyName> {
    let running = running_times(history, silence_max);
    let oldest = running.last_key_value()?.1.checked_sub(keep)?;
    history.copies.iter().rfind(|copy| running[&copy.point()] <= oldest).copied()
}

/// For the point of each copy, piece and record: how long the cluster had run since the first one.
fn running_times(history: &History, silence_max: Duration) -> BTreeMap<Point, Duration> {
    let pieces = history.pieces.iter().map(|piece| Point { index: piece.last.index, clock_ms: piece.clock_ms });
    let points = pieces.chain(history.copies.iter().map(CopyName::point)).chain(history.quiet.iter().copied());
    let mut running: BTreeMap<Point, Duration> = points.map(|point| (point, Duration::ZERO)).collect();

    let mut total = Duration::ZERO;
    let mut before: Option<Point> = None;
    for (point, time) in &mut running {
        // A copy with a held clock can be later than the piece after it.
        let before_ms = before.filter(|before| !history.has_step_between(before.index, point.index));
        let before_ms = before_ms.map_or(point.clock_ms, |before| before.clock_ms);
        let passed = Duration::from_millis(point.clock_ms.saturating_sub(before_ms));

        // A start appends an entry, so the cluster has run for as long as one stayed the last.
        if passed <= silence_max || before.is_some_and(|before| before.index == point.index) {
            total += passed;
        }
        *time = total;
        before = Some(Point { index: point.index, clock_ms: point.clock_ms.max(before_ms) });
    }
    running
}

/// What is not needed if `base` is the first copy that is.
fn unneeded(
    histories: &BTreeMap<HistoryId, History>,
    current: HistoryId,
    base: CopyName,
    keep: Duration,
) -> Vec<(HistoryId, Object)> {
    let mut unneeded = Vec::new();
    // The time of the base may be that of a clock that was ahead.
    let now_ms = histories[&current].spans().last().map_or(0, |span| span.to.clock_ms);
    let old_ms = base.clock_ms.min(now_ms.saturating_sub(keep.as_millis() as u64));
    // An earlier history that has gone on is that of the cluster of which this one is a copy.
    let has_ended = |history: &History| history.spans().iter().all(|span| span.to.clock_ms <= old_ms);
    for (id, history) in histories.range(..=current).filter(|(id, history)| **id == current || has_ended(history)) {
        let is_past = *id < current;
        let parts = history.parts.iter().filter(|(copy, _)| is_past || copy.last.index < base.last.index);
        let pieces = history.pieces.iter().filter(|piece| is_past || piece.last.index <= base.last.index);
        let objects = parts.map(|(_, object)| *object).chain(pieces.map(|piece| Object::Piece(*piece)));
        let hashes = history.hashes.iter().filter(|hash| is_past || hash.last.index <= base.last.index);
        let objects = objects.chain(hashes.map(|hash| Object::Hash(*hash)));
        let slots = history.slots.iter().filter(|index| is_past || **index <= base.last.index);
        let objects = objects.chain(slots.map(|index| Object::Slots(*index)));
        let quiet = history.quiet.iter().filter(|point| is_past || point.index < base.last.index);
        let objects = objects.chain(quiet.map(|point| Object::Quiet(*point)));
        let steps = history.steps.iter().filter(|step| is_past || step.index <= base.last.index);
        let objects = objects.chain(steps.map(|step| Object::Step(*step)));
        unneeded.extend(objects.map(|object| (*id, object)));
    }
    unneeded
}

#[cfg(test)]
mod tests {
    use kv_store::Index;

    use super::*;
    use crate::catalog::tests::history;
    use crate::names::StepName;

    /// What is left of copies and pieces if states from `oldest_ms` on are kept. The clock is ten
    /// times the index.
    fn check(oldest_ms: u64, copies: &[u64], pieces: &[(u64, u64)]) {
        let all = history(&[5, 10, 20], &[(6, 10), (11, 14), (15, 25)]);
        let id = |number| HistoryId { cluster: [7; 32], number };
        let histories = BTreeMap::from([
            (id(0), history(&[3], &[(4, 90)])),
            (id(1), history(&[3], &[(4, 4)])),
            (id(2), all.clone()),
        ]);
        let keep = Duration::from_millis(250_u64.saturating_sub(oldest_ms));
        let unneeded = base(&all, keep, SILENCE_MAX).map_or(Vec::new(), |base| unneeded(&histories, id(2), base, keep));
        let is_left = |object: Object| !unneeded.contains(&(id(2), object));
        let left_copies: Vec<u64> = all
            .copies
            .iter()
            .filter(|copy| is_left(Object::Whole(**copy)) && is_left(Object::Part(**copy, 0)))
            .map(|copy| copy.last.index.get())
            .collect();
        let left_pieces: Vec<(u64, u64)> = all
            .pieces
            .iter()
            .filter(|piece| is_left(Object::Piece(**piece)))
            .map(|piece| (piece.first.get(), piece.last.index.get()))
            .collect();
        assert_eq!((&left_copies[..], &left_pieces[..]), (copies, pieces), "from {oldest_ms} ms on");
        let of_first = unneeded.iter().filter(|(history, _)| *history == id(1)).count();
        assert_eq!(of_first, if unneeded.is_empty() { 0 } else { 3 }, "an earlier history goes as a whole");
        assert!(unneeded.iter().all(|(history, _)| *history != id(0)), "one that has gone on stays");
    }

    #[test]
    fn only_what_no_kept_state_needs_is_removed() {
        let all = [(6, 10), (11, 14), (15, 25)];
        check(0, &[5, 10, 20], &all);
        check(49, &[5, 10, 20], &all);
        check(50, &[5, 10, 20], &all);
        check(99, &[5, 10, 20], &all);
        check(100, &[10, 20], &all[1..]);
        check(199, &[10, 20], &all[1..]);
        check(200, &[20], &all[2..]);
        check(u64::MAX, &[20], &all[2..]);
    }

    #[test]
    fn a_copy_with_a_clock_that_was_ahead_ends_no_other_history() {
        let id = |number| HistoryId { cluster: [7; 32], number };
        let mut own = history(&[5], &[(6, 25)]);
        own.copies[0].clock_ms = 9000;
        own.steps.push(StepName { index: Index::new(6), from_ms: 9000, to_ms: 60 });
        let base = own.copies[0];
        let histories = BTreeMap::from([(id(0), history(&[3], &[(4, 25)])), (id(1), own)]);
        assert_eq!(unneeded(&histories, id(1), base, Duration::from_millis(100)), []);
    }

    const MINUTE_MS: u64 = 60_000;

    /// The oldest copy that stays if 25 minutes are kept. Entries 1 to 6 have a piece and a copy
    /// each.
    fn oldest_kept(minutes: [u64; 6], change: impl FnOnce(&mut History)) -> u64 {
        let mut all = history(&[1, 2, 3, 4, 5, 6], &[(1, 1), (2, 2), (3, 3), (4, 4), (5, 5), (6, 6)]);
        for (at, minute) in minutes.into_iter().enumerate() {
            (all.copies[at].clock_ms, all.pieces[at].clock_ms) = (minute * MINUTE_MS, minute * MINUTE_MS);
        }
        change(&mut all);
        base(&all, Duration::from_secs(25 * 60), SILENCE_MAX).map_or(1, |base| base.last.index.get())
    }

    #[test]
    fn only_time_in_which_the_cluster_has_run_makes_a_copy_older() {
        let step = |from: u64, to: u64| {
            let step = StepName { index: Index::new(6), from_ms: from * MINUTE_MS, to_ms: to * MINUTE_MS };
            move |all: &mut History| all.steps.push(step)
        };
        assert_eq!(oldest_kept([10, 20, 30, 40, 50, 60], |_| {}), 3);
        assert_eq!(oldest_kept([10, 20, 30, 40, 50, 60], step(50, 60)), 2, "a step forward");
        assert_eq!(oldest_kept([10, 20, 30, 40, 50, 1], step(50, 1)), 2, "a step back");
        assert_eq!(oldest_kept([10, 20, 30, 40, 50, 9000], |_| {}), 2, "a start with a clock that is ahead");

        let quiet = Point { index: Index::new(5), clock_ms: 8999 * MINUTE_MS };
        assert_eq!(oldest_kept([10, 20, 30, 40, 50, 9000], |all| all.quiet.push(quiet)), 5, "days without a write");
    }
}
