//! The format of a backup of any state machine: a checkpoint without the state of replication.
//!
//! ```text
//!  file    | "kv-repl backup" | version:u16 | checkpoint file | SHA-256 of all before it |
//!  header  | level:u16 | clock_ms:u64 | cluster id: 32 bytes | founding mark: 8 bytes |
//! ```
//!
//! The checkpoint (see `file`) has the last entry, the header in place of a replication state, and
//! the state machine's data. All integers are little-endian. Equal states of one cluster at one
//! entry give equal files.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use bytes::{Buf, BufMut, BytesMut};
use sha2::{Digest, Sha256};

use super::file;
use crate::driver::state::replicated::{ReplicationState, newer_version};
use crate::driver::traits::{BoxError, StateMachine};
use crate::types::EntryId;

pub(super) const NAME: &[u8; 14] = b"kv-repl backup";
const VERSION: u16 = 1;

/// What a backup file contains. See [`Backups::write_to`](crate::backups::Backups::write_to) for an
/// example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The [feature level](StateMachine::set_level) at which the state machine saved its state.
    pub level: u16,
    /// The last entry that the state contains.
    pub last: EntryId,
    /// The replicated clock at that entry, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The id of the cluster, as in
    /// [`ReplicaStatus::cluster`](crate::status::ReplicaStatus::cluster).
    pub cluster: [u8; 32],
    /// The [mark](crate::Replica::bootstrap_mark) of the cluster.
    pub founding_mark: [u8; 8],
    /// The last 32 bytes of the file: the SHA-256 of all before them.
    pub checksum: [u8; 32],
}

impl BackupInfo {
    /// Reads a whole backup file and verifies its checksums. It needs no state machine, and little
    /// memory. The call blocks.
    ///
    /// It also takes a backup of `ReplicatedStore::backup` or `kv-node backup`. That has level 1,
    /// no mark, and the hash of its contents as the checksum.
    ///
    /// # Errors
    ///
    /// [`InvalidData`](io::ErrorKind::InvalidData) if the file is truncated, corrupt or no backup.
    /// [`Unsupported`](io::ErrorKind::Unsupported) if a newer version has written it. Otherwise the
    /// error of the system.
    pub fn verify(file: &Path) -> io::Result<BackupInfo> {
        #[cfg(feature = "store")]
        if super::store_backup::is_one(file)? {
            return super::store_backup::verify(file);
        }
        read(BufReader::new(File::open(file)?), |_| Ok(())).map(|((), info)| info)
    }

    fn header(&self) -> ReplicationState {
        let mut blob = BytesMut::new();
        blob.put_u16_le(self.level);
        blob.put_u64_le(self.clock_ms);
        blob.put_slice(&self.cluster);
        blob.put_slice(&self.founding_mark);
        ReplicationState { last: self.last, blob: blob.freeze() }
    }

    fn of_header(ReplicationState { last, mut blob }: ReplicationState, checksum: [u8; 32]) -> Option<BackupInfo> {
        let level = blob.try_get_u16_le().ok()?;
        let clock_ms = blob.try_get_u64_le().ok()?;
        let (cluster, mark) = blob.split_first_chunk()?;
        Some(BackupInfo { level, last, clock_ms, cluster: *cluster, founding_mark: mark.try_into().ok()?, checksum })
    }
}

/// Writes a backup of `view`, and returns `info` with its checksum.
pub(crate) fn write<S: StateMachine>(view: S::View, info: BackupInfo, out: impl Write) -> io::Result<BackupInfo> {
    let mut out = Hashed { inner: out, hash: Sha256::new() };
    out.write_all(NAME)?;
    out.write_all(&VERSION.to_le_bytes())?;
    file::write::<S>(view, &info.header(), &mut out)?;
    let checksum: [u8; 32] = out.hash.finalize().into();
    out.inner.write_all(&checksum)?;
    out.inner.flush()?;
    Ok(BackupInfo { checksum, ..info })
}

/// Loads the state from a file that was verified.
pub(crate) fn load<S: StateMachine>(file: &Path, verified: &BackupInfo) -> io::Result<S> {
    if verified.level > S::LEVEL_MAX {
        let level = verified.level;
        let known = S::LEVEL_MAX;
        return Err(newer_version(format!("it has feature level {level}, and this state machine supports {known}")));
    }
    let (machine, info) = read(BufReader::new(File::open(file)?), |data| S::load(data))?;
    if info == *verified { Ok(machine) } else { Err(invalid("the file was replaced while it was read")) }
}

pub(super) fn read<M>(
    mut input: impl Read,
    load: impl FnOnce(&mut dyn Read) -> Result<M, BoxError>,
) -> io::Result<(M, BackupInfo)> {
    let mut name = [0; NAME.len()];
    let mut version = [0; 2];
    input.read_exact(&mut name).and_then(|()| input.read_exact(&mut version)).map_err(name_truncation)?;
    if name != *NAME {
        return Err(invalid("this is not a file of `Replica::backup_to`"));
    }
    match (u16::from_le_bytes(version), read_contents(input, load).map_err(name_truncation)) {
        (VERSION, read) => read,
        // The checksum matches that of this version, so only the number is corrupt.
        (0, _) | (_, Ok(_)) => Err(invalid("corrupt version number")),
        (newer, Err(_)) => Err(newer_version(format!("a newer release has written this backup (version {newer})"))),
    }
}

fn read_contents<M>(
    input: impl Read,
    load: impl FnOnce(&mut dyn Read) -> Result<M, BoxError>,
) -> io::Result<(M, BackupInfo)> {
    let hash = Sha256::new().chain_update(NAME).chain_update(VERSION.to_le_bytes());
    let mut input = Hashed { inner: input, hash };
    let (machine, header) = file::read_with(&mut input, load)?;
    let mut checksum = [0; 32];
    input.inner.read_exact(&mut checksum)?;
    if input.hash.finalize()[..] != checksum {
        return Err(invalid("checksum mismatch"));
    }
    if input.inner.read(&mut [0])? > 0 {
        return Err(invalid("there is data after the end of the backup"));
    }
    Ok((machine, BackupInfo::of_header(header, checksum).ok_or_else(|| invalid("corrupt header"))?))
}

fn name_truncation(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof { invalid("the backup is truncated") } else { error }
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Hashes the bytes that are read or written.
struct Hashed<T> {
    inner: T,
    hash: Sha256,
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|count| self.hash.update(&buffer[..*count]))
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.inner.write(data).inspect(|count| self.hash.update(&data[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::bootstrap::hex;
    use crate::testing::Counter;
    use crate::types::{Index, Term};

    fn sample() -> (Vec<u8>, BackupInfo) {
        let last = EntryId::new(Term::new(3), Index::new(900));
        let info =
            BackupInfo { level: 2, last, clock_ms: 5, cluster: [7; 32], founding_mark: [8; 8], checksum: [0; 32] };
        let mut bytes = Vec::new();
        let info = write::<Counter>(41, info, &mut bytes).expect("written");
        (bytes, info)
    }

    fn count_in(bytes: &[u8]) -> io::Result<(u64, BackupInfo)> {
        read(bytes, |data| Counter::load(data)).map(|(counter, info)| (counter.count(), info))
    }

    /// If the checksum changes, the format has changed, and needs another version.
    #[test]
    fn golden_bytes() {
        let (bytes, info) = sample();
        assert_eq!(count_in(&bytes).expect("whole"), (41, info));
        assert_eq!(hex(&info.checksum), "c49c7738d2e04ad1e50ba2542b198c59ade4d4c4b6ee09cd0116c63526a4dfb4");
    }

    #[test]
    fn every_cut_and_every_flipped_bit_is_refused_as_corruption() {
        let (bytes, _) = sample();
        for at in 0..bytes.len() {
            assert_eq!(count_in(&bytes[..at]).expect_err("cut").to_string(), "the backup is truncated");
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                let error = count_in(&flipped).expect_err("flipped");
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}: {error}");
            }
        }
        assert!(count_in(&[&bytes[..], b"\0"].concat()).is_err());
        let newer = count_in(b"kv-repl backup\x02\0 in another form").expect_err("unknown");
        assert_eq!(newer.kind(), io::ErrorKind::Unsupported);
    }
}
