//! fjall: concurrent puts share a batch, which is durable when it has committed.

use std::path::Path;

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::Keys;
use crate::group_commit::{Batches, GroupCommit};
use crate::{Rival, Shape};

/// `fdatasync`, which kv-store and redb call, too.
const MODE: PersistMode = PersistMode::SyncData;

struct Fjall {
    database: Database,
    keyspace: Keyspace,
    keys: Keys,
}

pub(super) fn start(dir: &Path, _: Shape) -> Box<dyn Rival> {
    let database = Database::builder(dir).open().expect("database opens");
    let keyspace = database.keyspace("pairs", KeyspaceCreateOptions::default).expect("keyspace opens");
    GroupCommit::start(Fjall { database, keyspace, keys: Keys::default() })
}

impl Batches for Fjall {
    fn commit_synced(&self, values: &[Bytes]) {
        let mut batch = self.database.batch().durability(Some(MODE));
        for value in values {
            batch.insert(&self.keyspace, self.keys.draw(), &value[..]);
        }
        batch.commit().expect("committed");
    }
}
