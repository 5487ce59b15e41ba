//! Finds out where an archive ends, and whether its newest state can be restored.
//!
//! Only the newest complete copy and the entries after it are listed, so the cost does not grow
//! with the age of the archive.

use kv_node_util::hex::hex;
use kv_repl::types::EntryId;
use kv_store::Index;

use super::format::Copy;
use super::names::{COPIES, CopyName, ENTRIES, HistoryId, Object, PieceName, SLOTS};
use super::place::Location;
use super::{History, PlaceError};

/// Pieces sort by their first entry, and the piece with the entry after a copy may begin before the
/// copy. The listing starts this many entries earlier, with a wider margin until it has that piece.
const MARGINS: [u64; 4] = [1 << 10, 1 << 15, 1 << 20, u64::MAX];

/// The end of a history.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) id: HistoryId,
    /// The newest complete copy, if there is one, and at least the pieces after it.
    pub(super) tail: History,
}

impl Survey {
    pub(super) async fn of(place: &Location, id: HistoryId) -> Result<Survey, PlaceError> {
        Ok(Survey { id, tail: tail(place, id).await?.unwrap_or_default() })
    }

    /// Surveys the newest history of a cluster.
    pub(super) async fn take(place: &Location, cluster: [u8; 32]) -> Result<Survey, PlaceError> {
        for number in numbers_of(place, cluster).await?.into_iter().rev() {
            let id = HistoryId { cluster, number };
            if let Some(tail) = tail(place, id).await? {
                return Ok(Survey { id, tail });
            }
        }
        Ok(Survey { id: HistoryId { cluster, number: 1 }, tail: History::default() })
    }

    /// The last entry in the archive; zero if it is empty.
    pub(super) fn last(&self) -> EntryId {
        self.tail.last().unwrap_or(EntryId::ZERO)
    }

    /// The last entry that can be restored from the newest complete copy.
    pub(super) fn restorable(&self) -> Option<EntryId> {
        let copy = self.tail.copies.last()?;
        Some(self.tail.pieces_after(copy.last.index).last().map_or(copy.last, |piece| piece.last))
    }

    /// The piece that ends with this entry.
    pub(super) fn piece_ending_at(&self, last: EntryId) -> Option<PieceName> {
        self.tail.pieces.iter().find(|piece| piece.last == last).copied()
    }
}

/// The numbers of the histories of a cluster, in order. Some may have no objects.
pub(super) async fn numbers_of(place: &Location, cluster: [u8; 32]) -> Result<Vec<u32>, PlaceError> {
    let folders = place.children(&hex(&cluster)).await?;
    let mut numbers: Vec<u32> = folders.iter().filter_map(|name| name.parse().ok()).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Only the newest complete copy of a history, and the records of slots after it. `None` if it has
/// no such copy.
pub(super) async fn last_copy(place: &Location, id: HistoryId) -> Result<Option<History>, PlaceError> {
    let Some(copy) = newest_complete(place, id, &copies_of(place, id).await?).await? else { return Ok(None) };
    let mut names = place.list_after(&format!("{id}/{SLOTS}"), &format!("{:020}", copy.last.index.get())).await?;
    names.push(format!("{id}/{}", Object::Whole(copy)));
    Ok(History::of_names(names.iter().map(String::as_str)).remove(&id))
}

/// All copies that were begun, in order.
async fn copies_of(place: &Location, id: HistoryId) -> Result<Vec<CopyName>, PlaceError> {
    let folders = place.children(&format!("{id}/{COPIES}")).await?;
    let mut copies: Vec<CopyName> = folders.iter().filter_map(|name| CopyName::parse(name)).collect();
    copies.sort_unstable();
    Ok(copies)
}

async fn newest_complete(place: &Location, id: HistoryId, copies: &[CopyName]) -> Result<Option<CopyName>, PlaceError> {
    for copy in copies.iter().rev() {
        if is_complete(place, id, *copy).await? {
            return Ok(Some(*copy));
        }
    }
    Ok(None)
}

/// `None` if the history has no objects.
async fn tail(place: &Location, id: HistoryId) -> Result<Option<History>, PlaceError> {
    let copies = copies_of(place, id).await?;
    let base = newest_complete(place, id, &copies).await?;
    let next = base.map_or(Index::ZERO, |base| base.last.index.next());
    let mut tail = History::default();
    for margin in MARGINS {
        let from = next.get().saturating_sub(margin);
        let mut names = place.list_after(&format!("{id}/{ENTRIES}"), &format!("{from:020}")).await?;
        names.extend(base.map(|base| format!("{id}/{}", Object::Whole(base))));
        tail = History::of_names(names.iter().map(String::as_str)).remove(&id).unwrap_or_default();
        if from == 0 || (tail.cut().is_none() && tail.pieces.first().is_some_and(|piece| piece.first <= next)) {
            break;
        }
    }
    Ok((!copies.is_empty() || !tail.pieces.is_empty()).then_some(tail))
}

/// Whether a copy was finished and still has all its parts. The parts are not read.
pub(super) async fn is_complete(place: &Location, id: HistoryId, copy: CopyName) -> Result<bool, PlaceError> {
    let whole = match place.get(&format!("{id}/{}", Object::Whole(copy))).await {
        Err(object_store::Error::NotFound { .. }) => return Ok(false),
        object => Copy::decode(object?),
    };
    let Ok(whole) = whole else { return Ok(false) };
    let mut names = place.list(&format!("{id}/{copy}")).await?;
    names.sort_unstable();
    let has_part = |number| names.binary_search(&format!("{id}/{}", Object::Part(copy, number))).is_ok();
    Ok((0..whole.parts.len() as u32).all(has_part))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kv_store::Term;

    use super::*;
    use crate::Address;
    use crate::format::Part;

    const CLUSTER: [u8; 32] = [7; 32];

    fn entry(index: u64) -> EntryId {
        EntryId::new(Term::new(1), Index::new(index))
    }

    /// Writes a copy of two parts. Returns the names of its objects.
    async fn put_copy(place: &Location, number: u32, index: u64) -> Vec<String> {
        let (id, name) = (HistoryId { cluster: CLUSTER, number }, CopyName { last: entry(index), clock_ms: 1, run: 1 });
        let (parts, state, settings) = (vec![Part::of(b""); 2], Bytes::new(), Bytes::new());
        let whole = Copy { cluster: CLUSTER, last: name.last, clock_ms: 1, parts, state, settings }.encode();
        let objects = [Object::Part(name, 0), Object::Part(name, 1), Object::Whole(name)];
        let names = objects.map(|object| format!("{id}/{object}")).to_vec();
        for name in &names {
            place.put(name, whole.clone()).await.expect("written");
        }
        names
    }

    async fn put_piece(place: &Location, first: u64, last: u64) -> String {
        let piece = PieceName { first: Index::new(first), last: entry(last), clock_ms: 1, hash: 1 };
        let name = format!("{}/{}", HistoryId { cluster: CLUSTER, number: 1 }, Object::Piece(piece));
        place.put(&name, Bytes::new()).await.expect("written");
        name
    }

    /// The history, its last entry, the last restorable one, and how many pieces were listed.
    async fn found(place: &Location) -> (u32, u64, Option<u64>, usize) {
        let survey = Survey::take(place, CLUSTER).await.expect("listed");
        let restorable = survey.restorable().map(|last| last.index.get());
        (survey.id.number, survey.last().index.get(), restorable, survey.tail.pieces.len())
    }

    #[tokio::test]
    async fn only_the_end_is_listed_and_missing_objects_are_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        let place = Address::Directory(dir.path().into()).open(false).expect("opened");
        assert_eq!(found(&place).await, (1, 0, None, 0));
        let old = put_copy(&place, 1, 5).await;
        put_piece(&place, 6, 100_000).await;
        put_piece(&place, 100_001, 120_000).await;
        let new = put_copy(&place, 1, 110_000).await;
        let middle = put_piece(&place, 120_001, 120_005).await;
        put_piece(&place, 120_006, 120_009).await;
        assert_eq!(found(&place).await, (1, 120_009, Some(120_009), 3));

        place.delete(&new[1..2]).await.expect("removed");
        assert_eq!(found(&place).await, (1, 120_009, Some(120_009), 4), "from the older copy");
        place.delete(&[middle]).await.expect("removed");
        assert_eq!(found(&place).await, (1, 120_009, Some(120_000), 3));
        place.delete(&old[2..]).await.expect("removed");
        assert_eq!(found(&place).await, (1, 120_009, None, 3));

        put_copy(&place, 9, 3).await;
        put_copy(&place, 10, 4).await;
        assert_eq!(found(&place).await, (10, 4, Some(4), 0));
    }
}
