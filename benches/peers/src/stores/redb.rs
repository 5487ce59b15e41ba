//! redb: concurrent puts share a transaction, which is durable when it has committed.

use std::path::Path;

use bytes::Bytes;
use redb::{Database, Durability, TableDefinition};

use super::Keys;
use crate::group_commit::{Batches, GroupCommit};
use crate::{Rival, Shape};

const TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("pairs");

struct Redb {
    database: Database,
    keys: Keys,
}

pub(super) fn start(dir: &Path, _: Shape) -> Box<dyn Rival> {
    let database = Database::create(dir.join("redb")).expect("database opens");
    GroupCommit::start(Redb { database, keys: Keys::default() })
}

impl Batches for Redb {
    fn commit_synced(&self, values: &[Bytes]) {
        let mut transaction = self.database.begin_write().expect("transaction begins");
        transaction.set_durability(Durability::Immediate).expect("the default");

        let mut table = transaction.open_table(TABLE).expect("table opens");
        for value in values {
            table.insert(&self.keys.draw()[..], &value[..]).expect("inserted");
        }
        drop(table);
        transaction.commit().expect("committed");
    }
}
