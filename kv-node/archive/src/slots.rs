//! Records the slots of a shard in its archive, so that a reader can tell which part of a cluster
//! the archive holds. A full copy has them too, but it may be a day old.

use std::time::Duration;

use bytes::Bytes;
use kv_repl::Replica;
use kv_store::unstable::SLOTS_SETTING;
use kv_store::{Index, Store};
use tokio::time::sleep;

use super::format::SlotsRecord;
use super::names::{HistoryId, Object};
use super::place::Location;
use super::writer::WriteError;

/// How often the writer looks for a change of the slots between two uploads.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns when the slots of a shard may have changed after the entry `archived`. Such a change is
/// uploaded early, because `kv-node shard move` waits for it.
pub(super) async fn changed_after(replica: &Replica<Store>, archived: Index) {
    loop {
        sleep(LOOK_INTERVAL).await;
        if replica.local(|store, _| store.setting(SLOTS_SETTING).is_some() && store.rules() > archived) {
            return;
        }
    }
}

#[derive(Default)]
pub(super) struct SlotsRecorder {
    /// The history that this node has last written a record to, and the setting in that record.
    recorded: Option<(HistoryId, Bytes)>,
}

impl SlotsRecorder {
    /// Uploads the setting if it has changed, once the archive has the entry of that change.
    pub(super) async fn upload(
        &mut self,
        replica: &Replica<Store>,
        place: &Location,
        history: HistoryId,
        archived: Index,
    ) -> Result<(), WriteError> {
        let (setting, changed) = replica.local(|store, _| (store.setting(SLOTS_SETTING).cloned(), store.rules()));
        let is_unsharded = setting.is_none() && self.recorded.is_none();
        let current = (history, setting.unwrap_or_default());
        if is_unsharded || changed > archived || self.recorded.as_ref() == Some(&current) {
            return Ok(());
        }
        let record = SlotsRecord { setting: current.1.clone() };
        place.put(&format!("{history}/{}", Object::Slots(changed)), record.encode()).await?;
        self.recorded = Some(current);
        Ok(())
    }
}
