//! Lets every reader of backups take both formats, if the state machine is the store.
//!
//! `Backups::write_to` writes the format of [`backup`], which suits any state machine.
//! `ReplicatedStore::backup` and kv-node write that of kv-store, which has no secret.

use std::any::{Any, TypeId};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use bytes::{Buf, Bytes};
use kv_store::Store;
use kv_store::backup::{Backup, BackupError, BackupSummary};

use super::backup::{self, BackupInfo};
use crate::driver::traits::{BoxError, StateMachine};

/// The first bytes of kv-store's format.
const MAGIC: &[u8] = b"KVBACKUP";

fn head(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.take(backup::NAME.len() as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Whether a file has kv-store's format.
pub(crate) fn is_one(file: &Path) -> io::Result<bool> {
    Ok(head(&mut File::open(file)?)?.starts_with(MAGIC))
}

pub(super) fn verify(file: &Path) -> io::Result<BackupInfo> {
    let summary = kv_store::backup::verify(&mut File::open(file)?).map_err(|error| match error {
        BackupError::Io(error) => error,
        newer @ BackupError::UnknownVersion { .. } => io::Error::new(io::ErrorKind::Unsupported, newer),
        invalid => io::Error::new(io::ErrorKind::InvalidData, invalid),
    })?;
    let BackupSummary { last, clock_ms, cluster, hash, .. } = summary;
    Ok(BackupInfo { level: 1, last, clock_ms, cluster, founding_mark: [0; 8], checksum: hash })
}

/// Loads a file of kv-store's format, if `S` is the store.
pub(crate) fn load<S: StateMachine>(file: &Path, secret: [u8; 32]) -> Result<(S, BackupSummary), BoxError> {
    if TypeId::of::<S>() != TypeId::of::<Store>() {
        return Err(format!("{} is a backup of a key-value store, not of this state machine", file.display()).into());
    }
    let (store, summary) = kv_store::backup::read(&mut File::open(file)?, secret)?;
    let store: Box<dyn Any> = Box::new(store);
    Ok((*store.downcast().expect("it is the store"), summary))
}

/// Reads any backup of a store in the format of [`kv_store::backup`], which `DurableStore::restore`
/// needs. A file of [`Backups::write_to`](crate::backups::Backups::write_to) is loaded into memory,
/// and keeps only these [settings](crate::Op::SetSetting). Other input is passed through.
///
/// ```
#[doc = include_str!("../../doc/store.md")]
/// store.put(b"greeting", b"hello").await?;
/// let file = dir.path().join("backup");
/// store.backups().write_to(&file).await?;
///
/// let mut converted = kv_repl::backups::convert(std::fs::File::open(file)?, &[])?;
/// assert_eq!(kv_repl::kv_store::backup::verify(&mut converted)?.pairs_count, 1);
#[doc = include_str!("../../doc/store_end.md")]
/// ```
///
/// # Errors
///
/// The input cannot be read, or is a corrupt file of `Backups::write_to`.
pub fn convert<'a>(mut input: impl Read + 'a, settings: &[&[u8]]) -> io::Result<Box<dyn Read + 'a>> {
    let head = head(&mut input)?;
    let is_other = head == backup::NAME;
    let input = Read::chain(io::Cursor::new(head), input);
    if !is_other {
        return Ok(Box::new(input));
    }
    let (store, info) = backup::read(BufReader::new(input), |data| <Store as StateMachine>::load(data))?;
    let backup = Backup::new(store.view(), info.last, info.cluster).with_settings(settings);
    Ok(Box::new(Pieces { backup, piece: Bytes::new() }))
}

struct Pieces {
    backup: Backup,
    piece: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(next) = self.backup.next() else { break };
            self.piece = next;
        }
        (&mut self.piece).reader().read(buffer)
    }
}
