//! Rewrites a checkpoint with valid checksums, to simulate silent divergence.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;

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
/// for file in std::fs::read_dir(config.dir.join("checkpoints"))? {
///     let path = file?.path();
///     if path.extension().is_some_and(|extension| extension == "checkpoint") {
///         testing::alter_checkpoint::<Ledger>(&path, |ledger| ledger.0.clear())?;
///     }
/// }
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
