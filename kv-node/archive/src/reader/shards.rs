//! Reads which slots a shard had at some point of its history, without a replay where possible.

use bytes::Bytes;
use futures::StreamExt;
use kv_store::unstable::{SLOTS_SETTING, StoreExt};
use kv_store::{Index, Store};

use super::{ReadError, Reader, Seen};
use crate::format::{Copy, SlotsRecord};
use crate::names::{CopyName, Object};
use crate::replay::{Compared, Replaying};
use crate::{Address, Hints, History, HistoryId, PlaceError, Point, Target};

/// The value of [`SLOTS_SETTING`] in one state. It is empty for an unsharded cluster.
#[derive(Clone, Debug)]
pub struct SlotsAt {
    pub point: Point,
    pub setting: Bytes,
}

impl Reader {
    /// Opens an archive, and those in its folders `shard-NUMBER`, where the Helm chart puts them.
    pub fn open_with_shards(address: &Address) -> Result<Vec<Reader>, ReadError> {
        let root = Reader::open(address)?;
        let folders = root.runtime.block_on(root.place.children("")).map_err(PlaceError::from)?;

        let mut readers = vec![root];
        for folder in folders {
            if folder.strip_prefix("shard-").is_some_and(|number| number.parse::<u64>().is_ok()) {
                readers.push(Reader::open(&address.join(&folder))?);
            }
        }
        Ok(readers)
    }

    /// The latest known value of [`SLOTS_SETTING`], which is empty for an unsharded cluster. It
    /// reads one small object.
    pub fn slots_setting(&self, id: HistoryId, history: &History) -> Result<Bytes, ReadError> {
        let copy = history.copies.last();
        if let Some(index) = history.slots.last().filter(|index| copy.is_none_or(|copy| copy.last.index < **index)) {
            return self.read_slots(id, *index);
        }
        copy.map_or(Ok(Bytes::new()), |copy| self.slots_of_copy(id, *copy))
    }

    /// The value of [`SLOTS_SETTING`] in a full copy. It reads one small object.
    pub fn slots_of_copy(&self, id: HistoryId, name: CopyName) -> Result<Bytes, ReadError> {
        let whole = Object::Whole(name);
        let object = self.runtime.block_on(self.get(id, whole))?;
        let copy = Copy::decode(object).map_err(|error| self.unusable(id, whole, error))?;
        let mut store = Store::new([0; 32]);
        if !store.replace_settings(&copy.settings) {
            return Err(self.damaged(id, whole, "malformed settings"));
        }
        Ok(store.setting(SLOTS_SETTING).cloned().unwrap_or_default())
    }

    /// The slots in the state that a restore to this target yields.
    pub fn slots_at(&self, id: HistoryId, history: &History, target: Target) -> Result<SlotsAt, ReadError> {
        match self.recorded_slots_at(id, history, target) {
            Ok(Some(found)) => return Ok(found),
            Err(error) if !error.is_damage() => return Err(error),
            // A replay can do without some damaged objects.
            Ok(None) | Err(_) => {}
        }
        let mut all = self.replay_slots(id, history, target, target)?;
        Ok(all.pop().expect("a replay has at least one state"))
    }

    /// Each value that the slots have had, in order, with the last state that had it. The replay
    /// begins at the full copy for `from`, and ends at `to` or at the first gap.
    pub fn replay_slots(
        &self,
        id: HistoryId,
        history: &History,
        from: Target,
        to: Target,
    ) -> Result<Vec<SlotsAt>, ReadError> {
        let mut seen = Seen::default();
        let replay = self.load_best(id, history, from, ([0; 32], &Hints::default()), &mut seen)?;
        let mut state = Replaying::new(replay, &[], Compared::Last);
        state.slots = Some(Vec::new());
        state.note_slots();
        self.follow(id, history, &mut state, to, &mut seen)?;
        Ok(state.slots.unwrap_or_default())
    }

    /// The slots according to the last record or copy. Not every change has a record, so this
    /// returns `None` if a later entry contains the name of the setting.
    fn recorded_slots_at(
        &self,
        id: HistoryId,
        history: &History,
        target: Target,
    ) -> Result<Option<SlotsAt>, ReadError> {
        let target = target.within(history);
        let copy = target.copies(history)?[0];
        let mut point = copy.point();
        let mut last_named = None;

        let mut pieces = self.pieces(id, history.pieces_after(point.index).copied().collect());
        'pieces: while let Some((_, piece)) = self.runtime.block_on(pieces.next()) {
            let before = point.index;
            for entry in piece?.entries.iter().filter(|entry| entry.index() > before) {
                if !target.includes(entry.index(), entry.stamp_ms()) {
                    break 'pieces;
                }
                point = Point { index: entry.index(), clock_ms: entry.stamp_ms() };
                if entry.frame().windows(SLOTS_SETTING.len()).any(|bytes| bytes == SLOTS_SETTING) {
                    last_named = Some(entry.index());
                }
            }
        }

        let record = history.slots.iter().rfind(|index| **index <= point.index);
        let setting = match (last_named, record) {
            (None, _) => self.slots_of_copy(id, copy)?,
            (Some(named), Some(record)) if *record >= named => self.read_slots(id, *record)?,
            (Some(_), _) => return Ok(None),
        };
        Ok(Some(SlotsAt { point, setting }))
    }

    pub(super) fn read_slots(&self, id: HistoryId, index: Index) -> Result<Bytes, ReadError> {
        let name = Object::Slots(index);
        let record = SlotsRecord::decode(self.runtime.block_on(self.get(id, name))?);
        record.map(|record| record.setting).map_err(|error| self.unusable(id, name, error))
    }
}
