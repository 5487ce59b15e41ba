//! The format of a checkpoint file: a stream in blocks. Each block is verified before its data is
//! used.
//!
//! ```text
//!  file    | "kv-repl checkpoint" | version:u16 | block | block | ... | last block, without data |
//!  block   | data_bytes:u32 | crc32c:u32 | data |
//!  stream  | term:u64 | index:u64 | blob_bytes:u32 | replication state | state machine's data |
//! ```
//!
//! All integers are little-endian. The checksum covers the length and the data, and continues from
//! the checksum of the previous block: so a missing, repeated or exchanged block is detected. A
//! file without the last block is incomplete.
//!
//! Where a block ends depends on the writes of the state machine, so that parts of the state that
//! stay as they are have the same blocks in the next file: see `reuse`.

use std::io::{self, Read, Write};

use bytes::Bytes;
use thiserror::Error;

use crate::driver::state::replicated::{ReplicationState, newer_version};
use crate::driver::traits::{BoxError, StateMachine};
use crate::types::{EntryId, Index, Term};

const NAME: &[u8; 18] = b"kv-repl checkpoint";
const VERSION: u16 = 1;
/// Where the first block begins.
pub(super) const FIRST_BLOCK_AT: usize = NAME.len() + 2;
pub(super) const BLOCK_HEADER_BYTES: usize = 8;
pub(super) const BLOCK_BYTES_MAX: usize = 128 << 10;
/// A write of at least this length ends a block. It also begins one, if the block before has that
/// length.
const PART_BYTES_MIN: usize = 1 << 10;
/// The longest replication state that is accepted. It usually has a few kilobytes.
const BLOB_BYTES_MAX: usize = 16 << 20;

/// Writes a checkpoint of `view`.
pub(crate) fn write<S: StateMachine>(view: S::View, meta: &ReplicationState, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(NAME)?;
    out.write_all(&VERSION.to_le_bytes())?;
    let mut blocks = BlockWriter { out, block: Vec::with_capacity(BLOCK_HEADER_BYTES + BLOCK_BYTES_MAX), crc: 0 };
    blocks.begin();
    blocks.write_all(&meta.last.term.get().to_le_bytes())?;
    blocks.write_all(&meta.last.index.get().to_le_bytes())?;
    blocks.write_all(&(meta.blob.len() as u32).to_le_bytes())?;
    blocks.write_all(&meta.blob)?;
    S::save_owned(view, &mut blocks)?;
    blocks.finish()
}

/// Reads a checkpoint and verifies all of it.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn read<S: StateMachine>(input: &mut dyn Read) -> io::Result<(S, ReplicationState)> {
    read_with(input, |data| S::load(data))
}

/// Reads a checkpoint and verifies all of it. `load` reads the state machine's data.
///
/// # Errors
///
/// [`io::ErrorKind::Unsupported`] if a newer version has written the file, or if it is not corrupt
/// and the state machine cannot load it. Any other error: it is corrupt or unreadable.
pub(crate) fn read_with<M>(
    input: &mut dyn Read,
    load: impl FnOnce(&mut dyn Read) -> Result<M, BoxError>,
) -> io::Result<(M, ReplicationState)> {
    let version = read_version(input)?;
    match (version, read_blocks(input, load)) {
        (VERSION, read) => read,
        // No checksum covers the version number. If all blocks are valid, only the number is
        // corrupt.
        (0, _) | (_, Ok(_)) => Err(invalid("corrupt version number")),
        (newer, Err(_)) => Err(newer_version(format!("checkpoint file of version {newer}"))),
    }
}

/// Verifies all of a file that this version has written or received.
pub(crate) fn verify(input: &mut dyn Read) -> io::Result<()> {
    let version = read_version(input)?;
    io::copy(&mut BlockReader::new(input), &mut io::sink())?;
    if version == VERSION { Ok(()) } else { Err(invalid("corrupt version number")) }
}

/// Reads only the replication state, from the begin of the file.
pub(crate) fn read_replication_state(input: &mut dyn Read) -> io::Result<ReplicationState> {
    match read_version(input)? {
        VERSION => take_replication_state(&mut BlockReader::new(input)),
        other => Err(invalid_version(other)),
    }
}

/// Whether the file has the blocks of this version. Reads up to the first one.
pub(super) fn is_known(input: &mut dyn Read) -> io::Result<bool> {
    Ok(read_version(input)? == VERSION)
}

fn invalid_version(found: u16) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("checkpoint file of version {found}"))
}

fn read_version(input: &mut dyn Read) -> io::Result<u16> {
    let mut name = [0; NAME.len()];
    let mut version = [0; 2];
    input.read_exact(&mut name)?;
    input.read_exact(&mut version)?;
    if name != *NAME {
        return Err(invalid("this is not a checkpoint file"));
    }
    Ok(u16::from_le_bytes(version))
}

fn read_blocks<M>(
    input: &mut dyn Read,
    load: impl FnOnce(&mut dyn Read) -> Result<M, BoxError>,
) -> io::Result<(M, ReplicationState)> {
    let mut blocks = BlockReader::new(input);
    let state = take_replication_state(&mut blocks)?;
    let machine = load(&mut blocks);
    // Verifies the rest of the file too, which the state machine may not have read.
    io::copy(&mut blocks, &mut io::sink())?;
    match machine {
        // The state machine has ignored an error of reading.
        Ok(_) if !blocks.is_whole => Err(invalid("corrupt block")),
        Ok(machine) => Ok((machine, state)),
        Err(error) if !blocks.is_whole => Err(of_machine(error)),
        Err(error) => Err(unloadable(error)),
    }
}

/// The state machine refuses bytes whose checksums are valid, so they are not corrupt: this version
/// of the state machine does not know their form. The program has to change, not the disk.
#[derive(Debug, Error)]
#[error("the state machine cannot load it, although its checksums are valid: {0}")]
pub(crate) struct Unloadable(BoxError);

/// Like data of a newer version, this must not be skipped.
fn unloadable(error: BoxError) -> io::Error {
    match error.downcast::<io::Error>() {
        Ok(newer) if newer.kind() == io::ErrorKind::Unsupported => *newer,
        Ok(error) => io::Error::new(io::ErrorKind::Unsupported, Unloadable(error)),
        Err(error) => io::Error::new(io::ErrorKind::Unsupported, Unloadable(error)),
    }
}

/// Whether an error is of this kind.
pub(crate) fn is_unloadable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Unloadable>())
}

fn take_replication_state(blocks: &mut BlockReader<'_>) -> io::Result<ReplicationState> {
    let term = Term::new(blocks.number()?);
    let index = Index::new(blocks.number()?);
    let mut blob_bytes = [0; 4];
    blocks.read_exact(&mut blob_bytes)?;
    let blob_bytes = u32::from_le_bytes(blob_bytes) as usize;
    if blob_bytes > BLOB_BYTES_MAX {
        return Err(invalid("its replication state is too long"));
    }
    let mut blob = vec![0; blob_bytes];
    blocks.read_exact(&mut blob)?;
    Ok(ReplicationState { last: EntryId::new(term, index), blob: Bytes::from(blob) })
}

/// Keeps an I/O error of the state machine, which may say that a newer version has written its
/// state.
fn of_machine(error: BoxError) -> io::Error {
    error.downcast::<io::Error>().map_or_else(io::Error::other, |error| *error)
}

/// Splits the first block off: its header, its data and the rest. `None` if it is not complete, or
/// if no block begins here.
pub(super) fn split_block(bytes: &[u8]) -> Option<(&[u8; BLOCK_HEADER_BYTES], &[u8], &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<BLOCK_HEADER_BYTES>()?;
    let data_bytes = data_bytes_of(header).filter(|data_bytes| *data_bytes <= rest.len())?;
    let (data, rest) = rest.split_at(data_bytes);
    Some((header, data, rest))
}

/// The length of the data of a block. `None` if this is not the header of a block.
pub(super) fn data_bytes_of(header: &[u8; BLOCK_HEADER_BYTES]) -> Option<usize> {
    let data_bytes = u32::from_le_bytes(*header.first_chunk().expect("it is longer")) as usize;
    (data_bytes <= BLOCK_BYTES_MAX).then_some(data_bytes)
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Writes data in blocks.
struct BlockWriter<'a> {
    out: &'a mut dyn Write,
    /// Space for the header, followed by the data.
    block: Vec<u8>,
    crc: u32,
}

impl BlockWriter<'_> {
    fn begin(&mut self) {
        self.block.clear();
        self.block.resize(BLOCK_HEADER_BYTES, 0);
    }

    fn end(&mut self) -> io::Result<()> {
        let data_bytes = (self.block.len() - BLOCK_HEADER_BYTES) as u32;
        self.crc = checksum(self.crc, data_bytes, &self.block[BLOCK_HEADER_BYTES..]);
        self.block[..4].copy_from_slice(&data_bytes.to_le_bytes());
        self.block[4..BLOCK_HEADER_BYTES].copy_from_slice(&self.crc.to_le_bytes());
        self.out.write_all(&self.block)?;
        self.begin();
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if self.block.len() > BLOCK_HEADER_BYTES {
            self.end()?;
        }
        self.end()
    }
}

impl Write for BlockWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let is_part = data.len() >= PART_BYTES_MIN;
        if is_part && self.block.len() >= BLOCK_HEADER_BYTES + PART_BYTES_MIN {
            self.end()?;
        }
        let room = BLOCK_HEADER_BYTES + BLOCK_BYTES_MAX - self.block.len();
        let taken = data.len().min(room);
        self.block.extend_from_slice(&data[..taken]);
        if is_part || taken == room {
            self.end()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the data of valid blocks.
struct BlockReader<'a> {
    input: &'a mut dyn Read,
    block: Vec<u8>,
    taken: usize,
    crc: u32,
    /// The end was reached, or a block was corrupt. No more data follows.
    is_at_end: bool,
    /// The last block was read.
    is_whole: bool,
}

impl<'a> BlockReader<'a> {
    fn new(input: &'a mut dyn Read) -> BlockReader<'a> {
        BlockReader { input, block: Vec::new(), taken: 0, crc: 0, is_at_end: false, is_whole: false }
    }

    fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn next_block(&mut self) -> io::Result<()> {
        // If this fails, further reads return no data.
        (self.taken, self.is_at_end) = (0, true);
        let mut block = std::mem::take(&mut self.block);
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.input.read_exact(&mut header)?;
        let data_bytes = data_bytes_of(&header).ok_or_else(|| invalid("corrupt block"))?;
        let crc = u32::from_le_bytes(*header.last_chunk().expect("it is longer"));
        // Reuses the memory, and clears it only where it grows.
        block.resize(data_bytes, 0);
        self.input.read_exact(&mut block)?;
        self.crc = checksum(self.crc, data_bytes as u32, &block);
        if self.crc != crc {
            return Err(invalid("corrupt block"));
        }
        self.block = block;
        (self.is_at_end, self.is_whole) = (data_bytes == 0, data_bytes == 0);
        Ok(())
    }
}

impl Read for BlockReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.block.len() && !self.is_at_end && !buffer.is_empty() {
            self.next_block()?;
        }
        let count = buffer.len().min(self.block.len() - self.taken);
        buffer[..count].copy_from_slice(&self.block[self.taken..][..count]);
        self.taken += count;
        Ok(count)
    }
}

fn checksum(before: u32, data_bytes: u32, data: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(before, &data_bytes.to_le_bytes()), data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::traits::BoxError;

    /// Its state is the bytes that were written.
    #[derive(Debug, PartialEq)]
    struct Text(Vec<u8>);

    impl StateMachine for Text {
        type Command = Bytes;
        type Outcome = ();
        type View = Vec<u8>;

        fn create(_secret: [u8; 32]) -> Text {
            Text(Vec::new())
        }

        fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
            self.0.extend_from_slice(command);
        }

        fn view(&self) -> Vec<u8> {
            self.0.clone()
        }

        fn digest(&self) -> [u8; 32] {
            [0; 32]
        }

        fn save(view: &Vec<u8>, out: &mut dyn Write) -> io::Result<()> {
            view.chunks(1000).try_for_each(|chunk| out.write_all(chunk))
        }

        fn load(input: &mut dyn Read) -> Result<Text, BoxError> {
            let mut text = Vec::new();
            // Ignores errors, as a careless state machine may.
            let _ = input.read_to_end(&mut text);
            Ok(Text(text))
        }
    }

    fn meta() -> ReplicationState {
        ReplicationState { last: EntryId::new(Term::new(3), Index::new(70)), blob: Bytes::from_static(b"blob") }
    }

    fn file(state_bytes: usize) -> (Vec<u8>, Vec<u8>) {
        let state: Vec<u8> = (0..state_bytes).map(|at| (at % 251) as u8).collect();
        let mut file = Vec::new();
        write::<Text>(state.clone(), &meta(), &mut file).expect("memory");
        (state, file)
    }

    #[test]
    fn states_of_any_length_round_trip() {
        let first_block = BLOCK_BYTES_MAX - 24;
        for state_bytes in [0, 1, first_block - 1, first_block, first_block + 1, 3 * BLOCK_BYTES_MAX] {
            let (state, file) = file(state_bytes);
            assert_eq!(read::<Text>(&mut &file[..]).expect("whole"), (Text(state), meta()));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_found() {
        let (_, file) = file(100);
        for at in 0..file.len() {
            assert!(read::<Text>(&mut &file[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut damaged = file.clone();
                damaged[at] ^= 1 << bit;
                assert!(read::<Text>(&mut &damaged[..]).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    /// Otherwise a program with a mistake would set all its checkpoints aside, one by one.
    #[test]
    fn a_state_that_cannot_be_loaded_is_distinguished_from_damage() {
        let (_, file) = file(3 * BLOCK_BYTES_MAX);
        let refuse = |_: &mut dyn Read| Err::<(), _>("unknown form".into());
        let error = read_with(&mut &file[..], refuse).expect_err("it is refused");
        assert!(error.kind() == io::ErrorKind::Unsupported && is_unloadable(&error), "{error}");
        let mut damaged = file;
        let last = damaged.len() - 1;
        damaged[last] ^= 1;
        let error = read_with(&mut &damaged[..], refuse).expect_err("it is damaged");
        assert_ne!(error.kind(), io::ErrorKind::Unsupported, "{error}");
    }

    #[test]
    fn a_missing_and_an_exchanged_block_are_found() {
        let (_, file) = file(4 * BLOCK_BYTES_MAX);
        let block = BLOCK_HEADER_BYTES + BLOCK_BYTES_MAX;
        let start = NAME.len() + 2;
        let (first, second) = (start..start + block, start + block..start + 2 * block);
        let missing = [&file[..second.start], &file[second.end..]].concat();
        assert!(read::<Text>(&mut &missing[..]).is_err());
        let exchanged = [&file[..start], &file[second.clone()], &file[first], &file[second.end..]].concat();
        assert!(read::<Text>(&mut &exchanged[..]).is_err());
    }

    /// A node must not skip the data of a newer version, and must not refuse to start because of a
    /// flipped bit.
    #[test]
    fn a_newer_version_is_distinguished_from_a_damaged_number() {
        let (_, mut file) = file(100);
        let kind = |file: &[u8]| read::<Text>(&mut &file[..]).expect_err("not of this version").kind();
        file[NAME.len()] = 2;
        assert_eq!(kind(&file), io::ErrorKind::InvalidData, "the rest of the file is valid version 1");
        let header_bytes = NAME.len() + 2;
        let newer = [&file[..header_bytes], b"another layout"].concat();
        assert_eq!(kind(&newer), io::ErrorKind::Unsupported);
    }

    /// Golden bytes: a later release must read them.
    #[test]
    fn the_format_is_unchanged() {
        let mut file = Vec::new();
        write::<Text>(b"state".to_vec(), &meta(), &mut file).expect("memory");
        let mut expected = b"kv-repl checkpoint\x01\x00".to_vec();
        let data = [&3u64.to_le_bytes()[..], &70u64.to_le_bytes(), &[4, 0, 0, 0], b"blobstate"].concat();
        let crc = crc32c::crc32c(&[&[29, 0, 0, 0][..], &data].concat());
        expected.extend([&[29, 0, 0, 0][..], &crc.to_le_bytes(), &data].concat());
        expected.extend([&[0; 4][..], &crc32c::crc32c_append(crc, &[0; 4]).to_le_bytes()].concat());
        assert_eq!(file, expected);
    }
}
