//! Rewrites a checkpoint with valid checksums, to simulate silent divergence.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_wal::fs::RealFs;

use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::file;
use crate::driver::traits::StateMachine;

/// Changes the state in a checkpoint of a stopped node, as a bug or faulty memory would. The new
/// file has valid checksums, so only a comparison with other replicas can reveal the change.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// node.checkpoint().await?;
/// node.shutdown().await;
/// let newest = unstable::testing::newest_checkpoint(&config.dir).expect("it has just been written");
/// unstable::testing::alter_checkpoint::<Ledger>(&newest, |ledger| ledger.0.clear())?;
/// let node = Replica::<Ledger>::open(config, network.transport("one")).await?;
/// assert!(node.local(|ledger, _| ledger.0.is_empty()), "the change went unnoticed");
#[doc = include_str!("../doc/end.md")]
/// ```
///
/// # Errors
///
/// The file is not a valid checkpoint, or cannot be written.
pub fn alter_checkpoint<S: StateMachine>(path: &Path, alter: impl FnOnce(&mut S)) -> io::Result<()> {
    let (mut machine, meta) = file::read::<S>(&mut BufReader::new(File::open(path)?))?;
    alter(&mut machine);
    let mut altered = Vec::new();
    file::write::<S>(machine.view(), &meta, &mut altered)?;
    fs::write(path, altered)
}

/// The newest checkpoint in the data directory of a node. [`alter_checkpoint`] has an example.
///
/// ```
/// assert_eq!(kv_repl::unstable::testing::newest_checkpoint("no/such/node".as_ref()), None);
/// ```
pub fn newest_checkpoint(dir: &Path) -> Option<PathBuf> {
    let checkpoints = CheckpointDir::for_reading(&dir.join("checkpoints"), Arc::new(RealFs));
    Some(checkpoints.path(*checkpoints.list().ok()?.first()?))
}
