//! A follower does not receive the blocks of a checkpoint that it has already.
//!
//! Most followers that need a checkpoint have an older one, or one of a state that differs in a few
//! pairs. kv-store writes a block for each small range of keys. So blocks are equal if the pairs in
//! them are, and only the ranges that differ are sent.
//!
//! ```text
//!   follower                                             leader
//!     | <--------------- an empty first piece ------------- |
//!     | -- HeldBlocks: digests of the blocks that I have -> |
//!     | <- pieces of the file, with numbers in place of held blocks -- |
//! ```
//!
//! The follower puts the blocks in, and has the same file as without this. Each number comes with
//! the checksum that the block has in the leader's file. So a wrong block is found, and the file is
//! requested again, in full.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::directory::CheckpointDir;
use super::file::{self, BLOCK_HEADER_BYTES, FIRST_BLOCK_AT};
use crate::message::HeldBlocks;
use crate::types::EntryId;

/// The digest of a block's data.
type Digest = [u8; 16];

/// In place of the length of a block's data: the rest is the number of a held block. Only the
/// checksum follows.
const HELD: u32 = 1 << 31;

/// The most blocks in one message.
const TOLD_MAX: usize = 1 << 16;
/// A follower stops to look for blocks when so many more pieces had none than had some.
const PATIENCE: u32 = 64;

fn digest(seed: u64, data: &[u8]) -> Digest {
    xxh3_128_with_seed(data, seed).to_le_bytes()
}

/// On a leader: the blocks that a follower has said to have.
#[derive(Debug)]
pub(super) struct TheirBlocks {
    seed: u64,
    numbers: HashMap<Digest, u32>,
}

impl TheirBlocks {
    pub(super) fn new(seed: u64) -> TheirBlocks {
        TheirBlocks { seed, numbers: HashMap::new() }
    }

    /// Adds more blocks. Those of another list take the place of the present ones.
    pub(super) fn add(&mut self, held: &HeldBlocks) {
        if held.seed != self.seed {
            *self = TheirBlocks::new(held.seed);
        }
        let (digests, _) = held.digests.as_chunks();
        self.numbers.extend(digests.iter().copied().zip(held.first..HELD));
    }

    /// Takes whole blocks from the begin of `data`: as many as have `bytes_max` bytes, at least
    /// one. Returns their length, and the bytes to send in their place, if the follower has some of
    /// them.
    pub(super) fn shorten(&self, data: &[u8], bytes_max: usize) -> (usize, Option<Bytes>) {
        let mut short = Vec::new();
        let mut copied = 0;
        let mut taken = 0;
        while let Some((header, block, after)) = file::split_block(&data[taken..]) {
            let end = data.len() - after.len();
            if taken > 0 && end > bytes_max {
                break;
            }
            if let Some(number) = self.numbers.get(&digest(self.seed, block)).filter(|_| !block.is_empty()) {
                short.extend_from_slice(&data[copied..taken]);
                short.extend_from_slice(&(HELD | number).to_le_bytes());
                short.extend_from_slice(&header[4..]);
                copied = end;
            }
            taken = end;
        }
        if short.is_empty() {
            return (taken, None);
        }
        short.extend_from_slice(&data[copied..taken]);
        (taken, Some(short.into()))
    }
}

/// A block of this node's own checkpoint.
struct OwnBlock {
    /// Where its data begins.
    at: u64,
    bytes: u32,
    digest: Digest,
}

/// On a follower: the blocks of its own newest checkpoint.
pub(super) struct OwnBlocks {
    /// Reads the blocks in their order.
    input: BufReader<File>,
    /// Reads single blocks.
    file: File,
    file_bytes: u64,
    seed: u64,
    /// Where the next block begins that has not been read yet.
    read_bytes: u64,
    blocks: Vec<OwnBlock>,
    /// How many of them the leader knows.
    told: usize,
    /// The end of the last block that was put in, and the pieces since then that had none.
    reused_until: u64,
    fruitless_pieces: u64,
    patience: u32,
    reused_bytes: u64,
}

impl OwnBlocks {
    /// The blocks of the newest checkpoint, if there is one.
    pub(super) fn open(checkpoints: &CheckpointDir) -> io::Result<Option<OwnBlocks>> {
        let Some(newest) = checkpoints.list()?.first().copied() else { return Ok(None) };
        let input = File::open(checkpoints.path(newest))?;
        let file = File::open(checkpoints.path(newest))?;
        let mut input = BufReader::with_capacity(1 << 20, input);
        if !file::is_known(&mut input)? {
            return Ok(None);
        }
        let file_bytes = file.metadata()?.len();
        Ok(Some(OwnBlocks {
            input,
            file,
            file_bytes,
            seed: RandomState::new().hash_one(file_bytes),
            read_bytes: FIRST_BLOCK_AT as u64,
            blocks: Vec::new(),
            told: 0,
            reused_until: 0,
            fruitless_pieces: 0,
            patience: PATIENCE,
            reused_bytes: 0,
        }))
    }

    /// The next blocks for the leader to know of.
    ///
    /// Both files are in the order of the keys. So the next equal block is soon after the last one
    /// that was put in, unless many keys were added or removed there. This node reads its own file
    /// while it receives the other: `ahead` bytes after that place, and further the longer it finds
    /// nothing.
    pub(super) fn next(&mut self, last: EntryId, ahead: u64) -> io::Result<Option<HeldBlocks>> {
        let until = self.reused_until.saturating_add(ahead.saturating_mul(1 + self.fruitless_pieces));
        let until = until.min(self.read_bytes + ahead).min(self.file_bytes);
        while self.read_bytes < until && self.patience > 0 && self.read_block()? {}
        let told = &self.blocks[self.told..][..TOLD_MAX.min(self.blocks.len() - self.told)];
        let digests: Vec<u8> = told.iter().flat_map(|block| block.digest).collect();
        let first = self.told as u32;
        self.told += told.len();
        Ok((!digests.is_empty()).then(|| HeldBlocks { last, first, seed: self.seed, digests: digests.into() }))
    }

    /// Reads the next block. Returns false at the end of the file.
    fn read_block(&mut self) -> io::Result<bool> {
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.input.read_exact(&mut header)?;
        let Some(bytes @ 1..) = file::data_bytes_of(&header) else {
            // The last block, or a corrupt one.
            self.end();
            return Ok(false);
        };
        let mut block = vec![0; bytes];
        self.input.read_exact(&mut block)?;
        let at = self.read_bytes + BLOCK_HEADER_BYTES as u64;
        self.blocks.push(OwnBlock { at, bytes: bytes as u32, digest: digest(self.seed, &block) });
        self.read_bytes = at + bytes as u64;
        Ok(true)
    }

    /// No more blocks are read.
    pub(super) fn end(&mut self) {
        self.read_bytes = self.file_bytes;
    }

    /// The leader begins to send again, and may have forgotten what it knew.
    pub(super) fn tell_again(&mut self) {
        self.told = self.blocks.partition_point(|block| block.at < self.reused_until);
    }

    /// A piece has arrived that has none of these blocks.
    pub(super) fn none_found(&mut self) {
        self.fruitless_pieces += 1;
        self.patience = self.patience.saturating_sub(1);
    }

    /// The bytes that did not have to be received.
    pub(super) fn reused_bytes(&self) -> u64 {
        self.reused_bytes
    }

    /// Puts the held blocks into a piece. It must not become longer than `bytes_max`.
    pub(super) fn complete(&mut self, short: &[u8], bytes_max: u64) -> io::Result<Bytes> {
        let mut whole = Vec::new();
        let mut rest = short;
        while !rest.is_empty() {
            match rest.split_first_chunk::<BLOCK_HEADER_BYTES>() {
                Some(([number @ .., _, _, _, _], after)) if u32::from_le_bytes(*number) & HELD != 0 => {
                    let number = u32::from_le_bytes(*number) & !HELD;
                    let block = self.blocks.get(number as usize).ok_or_else(unknown_block)?;
                    whole.extend_from_slice(&block.bytes.to_le_bytes());
                    whole.extend_from_slice(&rest[4..BLOCK_HEADER_BYTES]);
                    let begin = whole.len();
                    whole.resize(begin + block.bytes as usize, 0);
                    self.file.read_exact_at(&mut whole[begin..], block.at)?;
                    self.reused_until = block.at + u64::from(block.bytes);
                    rest = after;
                }
                _ => {
                    let (_, _, after) = file::split_block(rest).ok_or_else(unknown_block)?;
                    whole.extend_from_slice(&rest[..rest.len() - after.len()]);
                    rest = after;
                }
            }
            if whole.len() as u64 > bytes_max {
                return Err(unknown_block());
            }
        }
        self.fruitless_pieces = 0;
        self.patience = self.patience.saturating_add(1);
        self.reused_bytes += (whole.len() - short.len()) as u64;
        Ok(whole.into())
    }
}

impl Drop for OwnBlocks {
    fn drop(&mut self) {
        kv_wal::fs::File::forget_cached(&self.file);
    }
}

fn unknown_block() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it refers to a block that this node does not have")
}

#[cfg(test)]
mod tests;
