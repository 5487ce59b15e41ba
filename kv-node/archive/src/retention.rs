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

use std::collections::BTreeMap;

use kv_node_util::hex::hex;

use super::History;
use super::names::{CopyName, HistoryId, Object};
use super::place::Location;
use super::survey::is_complete;
use super::writer::WriteError;

/// Removes what only states before `oldest_ms` need. Returns the number of removed objects.
pub(super) async fn clean(place: Location, current: HistoryId, oldest_ms: u64) -> Result<usize, WriteError> {
    let names = place.list(&hex(&current.cluster)).await?;
    let histories = History::of_names(names.iter().map(String::as_str));
    let Some(history) = histories.get(&current) else { return Ok(0) };
    let Some(base) = base(history, oldest_ms) else { return Ok(0) };
    if !is_complete(&place, current, base).await? {
        return Err(WriteError::Incomplete(place.full_name(&format!("{current}/{base}"))));
    }
    // First what makes copies whole: if this is interrupted, no copy seems whole that is not.
    let (wholes, rest): (Vec<_>, Vec<_>) =
        unneeded(&histories, current, base).into_iter().partition(|(_, object)| matches!(object, Object::Whole(_)));
    for objects in [&wholes, &rest] {
        let names: Vec<String> = objects.iter().map(|(id, object)| format!("{id}/{object}")).collect();
        place.delete(&names).await?;
    }
    Ok(wholes.len() + rest.len())
}

/// The copy from which the oldest kept state is restored.
fn base(history: &History, oldest_ms: u64) -> Option<CopyName> {
    history.copies.iter().rfind(|copy| copy.clock_ms <= oldest_ms).copied()
}

/// What is not needed if `base` is the first copy that is.
fn unneeded(histories: &BTreeMap<HistoryId, History>, current: HistoryId, base: CopyName) -> Vec<(HistoryId, Object)> {
    let mut unneeded = Vec::new();
    // An earlier history that has gone on is that of the cluster of which this one is a copy.
    let has_ended = |history: &History| history.spans().iter().all(|span| span.to.clock_ms <= base.clock_ms);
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
        unneeded.extend(objects.map(|object| (*id, object)));
    }
    unneeded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::history;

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
        let unneeded = base(&all, oldest_ms).map_or(Vec::new(), |base| unneeded(&histories, id(2), base));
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
}
