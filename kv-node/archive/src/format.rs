//! The bytes of the objects in an archive. Only this file knows them.
//!
//! ```text
//! object  := magic:8  version:u32  sha256:32  body
//!
//! entries := KVENTRYS  cluster:32  term:u64  index:u64  count:u32  frame*
//! copy    := KVCOPIED  cluster:32  term:u64  index:u64  clock:u64
//!            count:u32  (bytes:u64  sha256:32)*  length:u32  state
//!            length:u32  settings
//! slots   := KVSLOTOF  setting
//! ```
//!
//! All numbers are little-endian. The SHA-256 of an object covers everything else in it. `term` and
//! `index` of entries name the entry before the first one. Each frame is an entry as in the log.
//! The parts, `state` and `settings` of a copy are described at [`Copy`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_repl::types::{Entry, EntryId, kind};
use kv_store::{Index, Term};
use sha2::{Digest as _, Sha256};
use thiserror::Error;

/// The version of these formats that this release writes, and the only one that it reads.
pub(crate) const FORMAT_VERSION: u32 = 1;

const ENTRIES: &[u8; 8] = b"KVENTRYS";
const COPY: &[u8; 8] = b"KVCOPIED";
const SLOTS: &[u8; 8] = b"KVSLOTOF";
const HEADER_BYTES: usize = 8 + 4 + 32;

/// Consecutive entries of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) cluster: [u8; 32],
    /// The entry before the first one.
    pub(crate) before: EntryId,
    pub(crate) entries: Vec<Entry>,
}

/// A backup in parts, which is whole when this object is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Copy {
    pub(crate) cluster: [u8; 32],
    /// The last entry in the copied state.
    pub(crate) last: EntryId,
    /// The replicated clock after that entry.
    pub(crate) clock_ms: u64,
    /// The parts in their order. Together they are the backup.
    pub(crate) parts: Vec<Part>,
    /// The replication state, without which later entries cannot be applied.
    pub(crate) state: Bytes,
    /// The settings of the store, which a backup does not have. Without them, later entries could
    /// have another outcome.
    pub(crate) settings: Bytes,
}

/// A part of a backup, which is an object of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) bytes: u64,
    pub(crate) sha256: [u8; 32],
}

impl Part {
    pub(crate) fn of(bytes: &[u8]) -> Part {
        Part { bytes: bytes.len() as u64, sha256: Sha256::digest(bytes).into() }
    }
}

/// The value of [`kv_store::unstable::SLOTS_SETTING`]; empty if the cluster is no longer sharded.
pub(crate) struct SlotsRecord {
    pub(crate) setting: Bytes,
}

impl SlotsRecord {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = begin(SLOTS, self.setting.len());
        out.put_slice(&self.setting);
        seal(out)
    }

    pub(crate) fn decode(object: Bytes) -> Result<SlotsRecord, FormatError> {
        Ok(SlotsRecord { setting: open(SLOTS, object)? })
    }
}

/// Why an object cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum FormatError {
    #[error("it is corrupt")]
    Damaged,
    #[error(
        "unsupported format version {found} (this release reads only version {FORMAT_VERSION}): use the release that \
         wrote it, or a newer one"
    )]
    Newer { found: u32 },
}

impl Piece {
    /// # Panics
    ///
    /// If the secret of the cluster is among the entries. An archive begins after it.
    pub(crate) fn encode(&self) -> Bytes {
        assert!(self.entries.iter().all(|entry| entry.kind() != kind::FOUNDING), "the secret stays in the cluster");
        let frames_bytes: usize = self.entries.iter().map(|entry| entry.frame().len()).sum();
        let mut out = begin(ENTRIES, 32 + 8 + 8 + 4 + frames_bytes);
        out.put_slice(&self.cluster);
        put_id(&mut out, self.before);
        out.put_u32_le(self.entries.len() as u32);
        self.entries.iter().for_each(|entry| out.put_slice(entry.frame()));
        seal(out)
    }

    pub(crate) fn decode(object: Bytes) -> Result<Piece, FormatError> {
        let mut body = open(ENTRIES, object)?;
        Self::read(&mut body).filter(|_| body.is_empty()).ok_or(FormatError::Damaged)
    }

    fn read(from: &mut Bytes) -> Option<Piece> {
        let cluster = take_hash(from)?;
        let before = take_id(from)?;
        let count = from.try_get_u32_le().ok()?;
        let mut last = before;
        let mut next = |_| {
            let entry = Entry::split_from(from).ok()?;
            let follows = entry.index() == last.index.next() && entry.term() >= last.term;
            last = entry.id();
            follows.then_some(entry)
        };
        let entries: Vec<Entry> = (0..count).map(&mut next).collect::<Option<_>>()?;
        Some(Piece { cluster, before, entries })
    }
}

impl Copy {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = begin(COPY, 64 + 40 * self.parts.len() + self.state.len() + self.settings.len());
        out.put_slice(&self.cluster);
        put_id(&mut out, self.last);
        out.put_u64_le(self.clock_ms);
        out.put_u32_le(self.parts.len() as u32);
        for part in &self.parts {
            out.put_u64_le(part.bytes);
            out.put_slice(&part.sha256);
        }
        for field in [&self.state, &self.settings] {
            out.put_u32_le(field.len() as u32);
            out.put_slice(field);
        }
        seal(out)
    }

    pub(crate) fn decode(object: Bytes) -> Result<Copy, FormatError> {
        Self::read(&mut open(COPY, object)?).ok_or(FormatError::Damaged)
    }

    fn read(from: &mut Bytes) -> Option<Copy> {
        let cluster = take_hash(from)?;
        let last = take_id(from)?;
        let clock_ms = from.try_get_u64_le().ok()?;
        let count = from.try_get_u32_le().ok()?;
        let mut part = |_| Some(Part { bytes: from.try_get_u64_le().ok()?, sha256: take_hash(from)? });
        let parts = (0..count).map(&mut part).collect::<Option<_>>()?;
        let mut field = || {
            let length = from.try_get_u32_le().ok()? as usize;
            (length <= from.len()).then(|| from.split_to(length))
        };
        let state = field()?;
        let settings = field()?;
        from.is_empty().then_some(Copy { cluster, last, clock_ms, parts, state, settings })
    }
}

/// The first bytes of the hash of an object, for its name.
pub(crate) fn short_hash(object: &[u8]) -> u64 {
    Sha256::digest(object).first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

fn begin(magic: &[u8; 8], body_bytes: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + body_bytes);
    out.put_slice(magic);
    out.put_u32_le(FORMAT_VERSION);
    out.put_bytes(0, 32);
    out
}

fn seal(mut object: BytesMut) -> Bytes {
    let hash = hash_of(FORMAT_VERSION, &object);
    object[12..HEADER_BYTES].copy_from_slice(&hash);
    object.freeze()
}

/// The hash of an object as if it had this version.
fn hash_of(version: u32, object: &[u8]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(&object[..8]);
    hash.update(version.to_le_bytes());
    hash.update(&object[HEADER_BYTES..]);
    hash.finalize().into()
}

/// Verifies an object, and returns its body.
fn open(magic: &[u8; 8], mut object: Bytes) -> Result<Bytes, FormatError> {
    if object.len() < HEADER_BYTES || object[..8] != magic[..] {
        return Err(FormatError::Damaged);
    }
    let version = (&object[8..12]).get_u32_le();
    let is_whole = hash_of(FORMAT_VERSION, &object)[..] == object[12..HEADER_BYTES];
    match version {
        FORMAT_VERSION if is_whole => Ok(object.split_off(HEADER_BYTES)),
        // If only the version differs, the version is corrupt. It is not another format.
        _ if is_whole || version == FORMAT_VERSION => Err(FormatError::Damaged),
        found => Err(FormatError::Newer { found }),
    }
}

fn put_id(out: &mut BytesMut, id: EntryId) {
    out.put_u64_le(id.term.get());
    out.put_u64_le(id.index.get());
}

fn take_id(from: &mut Bytes) -> Option<EntryId> {
    let term = Term::new(from.try_get_u64_le().ok()?);
    Some(EntryId::new(term, Index::new(from.try_get_u64_le().ok()?)))
}

fn take_hash(from: &mut Bytes) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    from.try_copy_to_slice(&mut hash).ok()?;
    Some(hash)
}

#[cfg(test)]
mod tests {
    use kv_node_util::hex::hex;

    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), Index::new(index))
    }

    fn piece() -> Piece {
        let mut buffer = BytesMut::new();
        let mut entry = |id, payload: &[u8]| Entry::encode(&mut buffer, id, 1_700_000_000_000, kind::COMMAND, payload);
        let entries = vec![entry(id(2, 8), b"a"), entry(id(3, 9), b"")];
        Piece { cluster: [7; 32], before: id(2, 7), entries }
    }

    fn copy() -> Copy {
        let parts = vec![Part { bytes: 5, sha256: [1; 32] }, Part { bytes: 1, sha256: [2; 32] }];
        let state = Bytes::from_static(b"state");
        let settings = Bytes::from_static(b"settings");
        Copy { cluster: [7; 32], last: id(2, 7), clock_ms: 1_700_000_000_000, parts, state, settings }
    }

    /// Objects may be kept for years.
    #[test]
    fn the_bytes_never_change() {
        let golden = include_str!("../testdata/archive.txt").lines().collect::<Vec<_>>();
        assert_eq!([hex(&piece().encode()), hex(&copy().encode())], golden[..]);
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_found() {
        assert_eq!(Piece::decode(piece().encode()), Ok(piece()));
        assert_eq!(Copy::decode(copy().encode()), Ok(copy()));
        let damaged = |object: &[u8]| {
            let object = Bytes::copy_from_slice(object);
            let errors = [Piece::decode(object.clone()).err(), Copy::decode(object).err()];
            assert_eq!(errors, [Some(FormatError::Damaged); 2]);
        };
        for whole in [piece().encode(), copy().encode()] {
            for bit in 0..whole.len() * 8 {
                let mut object = whole.to_vec();
                object[bit / 8] ^= 1 << (bit % 8);
                damaged(&object);
            }
            (0..whole.len()).for_each(|end| damaged(&whole[..end]));
            damaged(&[&whole[..], b"x"].concat());
        }
    }

    #[test]
    fn a_newer_version_is_refused_by_name() {
        let mut object = copy().encode().to_vec();
        object[8] = 2;
        let hash = hash_of(2, &object);
        object[12..HEADER_BYTES].copy_from_slice(&hash);
        assert_eq!(Copy::decode(object.into()), Err(FormatError::Newer { found: 2 }));
    }

    #[test]
    #[should_panic(expected = "the secret stays in the cluster")]
    fn the_secret_is_never_archived() {
        let founding = Entry::encode(&mut BytesMut::new(), id(1, 1), 0, kind::FOUNDING, b"secret");
        Piece { cluster: [7; 32], before: EntryId::ZERO, entries: vec![founding] }.encode();
    }
}
