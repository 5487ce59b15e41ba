//! Reads the secret of a cluster from one of its data directories.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kv_wal::fs::RealFs;

use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::handle::replica::Replica;
use crate::driver::state::bootstrap::{BootstrapRecord, short};
use crate::driver::traits::StateMachine;

impl<S: StateMachine> Replica<S> {
    /// The secret that the state machines of this cluster were [created](StateMachine::create)
    /// with, from a data directory of any age. A [`Replay`](crate::unstable::Replay) needs it for
    /// commands whose effect depends on it. Clients must not learn it.
    ///
    /// It changes nothing, and the node may be running.
    ///
    /// # Errors
    ///
    /// The directory belongs to another cluster, or neither a checkpoint nor the first entry of the
    /// log can be read.
    pub(crate) fn read_secret(dir: &Path, cluster: [u8; 32]) -> io::Result<[u8; 32]> {
        let checkpoints = CheckpointDir::for_reading(&dir.join("checkpoints"), Arc::new(RealFs));
        let in_checkpoint = checkpoints.newest_replication_state().ok().flatten().and_then(|state| state.bootstrap());
        let record = match in_checkpoint {
            Some(record) => record,
            None => {
                let log = kv_wal::scan(&dir.join("log")).map_err(io::Error::other)?;
                let first = log.entry(BootstrapRecord::ENTRY_ID.index).map_err(io::Error::other)?;
                BootstrapRecord::decode(&first.payload()).ok_or(io::ErrorKind::InvalidData)?
            }
        };
        if record.cluster_id() != cluster {
            let found = short(&record.cluster_id());
            let wanted = short(&cluster);
            return Err(io::Error::other(format!("it belongs to cluster {found}, not to cluster {wanted}")));
        }
        Ok(record.secret)
    }
}
