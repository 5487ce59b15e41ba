//! The encoding of a checkpoint. Only this file knows it; `FORMAT.md` describes it with the
//! reasons.
//!
//! ```text
//! checkpoint := header  block(blob)*  [block(settings)]  block(pairs)*  (block(space)  block(pairs)+)*  footer
//!
//! header, 81 bytes
//!  0           8          12        16       24        32                64         72            80          81
//!  +-----------+----------+---------+--------+---------+-----------------+----------+-------------+-----------+
//!  | KVCKPT\r\n| version  | crc32c  |  term  |  index  |     secret      |  clock   |  limit      |  limited  |
//!  +-----------+----------+---------+--------+---------+-----------------+----------+-------------+-----------+
//!       8          u32        u32      u64       u64          32             u64         u64         u8 (0|1)
//!
//! block, 9 bytes and its body
//!  0      1          5         9
//!  +------+----------+---------+----------------+
//!  | kind |  length  | crc32c  |  body          |       kind: 1 a piece of the blob, 2 pairs, 4 settings, 5 space
//!  +------+----------+---------+----------------+
//!     u8      u32        u32     `length` bytes
//!
//! footer, 73 bytes, and nothing after it
//!  0          1         9          41           73
//!  +----------+---------+----------+------------+
//!  | kind: 3  |  count  |   sum    |   SHA-256  |       over header, blob, settings, count and sum
//!  +----------+---------+----------+------------+
//!      u8         u64       32          32
//! ```
//!
//! All integers are little-endian. Each crc32c covers all other bytes of its header or block. A
//! pair without an expiry time has 0 there, and so has a state without a memory limit. A state
//! without settings has version 2 and no block for them. With settings it has version 3.
//!
//! Version 4 may have settings, and has what level 4 brings. A block with the number of a space
//! (u32) precedes its pairs, unless that is 0. The footer has count and sum of space 0, and its
//! SHA-256 ends with the hash of the other spaces. Values may be chunked, or be collections.
//!
//! Version 5 is the same, but its sums are made with HighwayHash.
//!
//! Version 6 may also have long hashes. Its sums are made with HighwayHash if bit 1 of `limited` is
//! set. Version 7 is the same, and adds wide hashes and sets.
//!
//! `keyspace/item.rs` has the encoding of pairs.

use kv_wal::{EntryId, Index, Term};
use sha2::{Digest as _, Sha256};

use crate::base::levels::{LONG_HASHES_SINCE, WIDE_SINCE};
use crate::base::wire::Reader;
use crate::checkpoint::{CheckpointError, Part};
use crate::keyspace::item::ITEM_BYTES_MAX;
use crate::keyspace::read_view::ReadView;
use crate::storage::digest::{HashFunction, RangeDigest, Secret, Sum};

/// The newest version of this format that this release reads. It writes the lowest one that has
/// room for the state.
pub const FORMAT_VERSION: u32 = 7;

/// The version for a state with long hashes, but without wide ones.
const FORMAT_VERSION_LONG: u32 = 6;

/// The version for a state without long hashes, and with sums of HighwayHash.
const FORMAT_VERSION_HIGHWAY: u32 = 5;

/// The version for a state with something of level 4, and sums of SHA-256.
const FORMAT_VERSION_EXTENDED: u32 = 4;

/// The version for a state with settings, but with nothing of level 4.
const FORMAT_VERSION_WITH_SETTINGS: u32 = 3;

/// The version without settings.
const FORMAT_VERSION_PLAIN: u32 = 2;

/// The bit of `limited` that announces sums of HighwayHash, from version 6 on.
const IS_HIGHWAY: u8 = 2;

/// Longest blob, in bytes.
pub const BLOB_BYTES_MAX: usize = 1 << 30;

/// A block ends at the latest with the first pair that brings its body to this many bytes.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// The usual length of the body of a block of pairs.
const BLOCK_BYTES_USUAL: u64 = 8 << 10;

/// Longest body of a block: one byte less than the limit above, followed by the longest item.
pub(crate) const BLOCK_BYTES_MAX: usize = BLOCK_BYTES + ITEM_BYTES_MAX;

const _: () = assert!(BLOCK_BYTES_MAX <= u32::MAX as usize);
const _: () = assert!(crate::keyspace::settings::ENCODED_BYTES_MAX <= BLOCK_BYTES_MAX);

const MAGIC: [u8; 8] = *b"KVCKPT\r\n";

pub(super) const HEADER_BYTES: usize = 81;
pub(super) const BLOCK_HEADER_BYTES: usize = 9;
/// The length of the footer between its kind and its hash.
pub(super) const FOOTER_BODY_BYTES: usize = 40;

const KIND_BLOB: u8 = 1;
const KIND_PAIRS: u8 = 2;
const KIND_FOOTER: u8 = 3;
const KIND_SETTINGS: u8 = 4;
const KIND_SPACE: u8 = 5;

/// The kinds of parts after the header. The first byte of a part says which it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Blob,
    Settings,
    Pairs,
    /// The number of the space of the following pairs.
    Space,
    Footer,
}

impl Kind {
    pub(super) fn byte(self) -> u8 {
        match self {
            Kind::Blob => KIND_BLOB,
            Kind::Settings => KIND_SETTINGS,
            Kind::Pairs => KIND_PAIRS,
            Kind::Space => KIND_SPACE,
            Kind::Footer => KIND_FOOTER,
        }
    }

    pub(super) fn of_byte(byte: u8) -> Option<Kind> {
        match byte {
            KIND_BLOB => Some(Kind::Blob),
            KIND_SETTINGS => Some(Kind::Settings),
            KIND_PAIRS => Some(Kind::Pairs),
            KIND_SPACE => Some(Kind::Space),
            KIND_FOOTER => Some(Kind::Footer),
            _ => None,
        }
    }
}

pub(super) fn header(last: EntryId, view: &ReadView) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    let is_highway = view.secret().function() == HashFunction::Highway;
    let version = match view.settings {
        _ if view.packed_level >= WIDE_SINCE => FORMAT_VERSION,
        _ if view.packed_level >= LONG_HASHES_SINCE => FORMAT_VERSION_LONG,
        _ if is_highway => FORMAT_VERSION_HIGHWAY,
        _ if view.is_extended => FORMAT_VERSION_EXTENDED,
        Some(_) => FORMAT_VERSION_WITH_SETTINGS,
        None => FORMAT_VERSION_PLAIN,
    };
    header[8..12].copy_from_slice(&version.to_le_bytes());
    header[16..24].copy_from_slice(&last.term.get().to_le_bytes());
    header[24..32].copy_from_slice(&last.index.get().to_le_bytes());
    header[32..64].copy_from_slice(view.secret().bytes());
    header[64..72].copy_from_slice(&view.clock_ms.to_le_bytes());
    header[72..80].copy_from_slice(&view.memory_limit_bytes.unwrap_or(0).to_le_bytes());
    header[80] = u8::from(view.memory_limit_bytes.is_some());
    if is_highway && version > FORMAT_VERSION_HIGHWAY {
        header[80] |= IS_HIGHWAY;
    }
    seal_header(&mut header);
    header
}

/// Computes and sets the checksum.
pub(super) fn seal_header(header: &mut [u8; HEADER_BYTES]) {
    let crc = header_checksum(header);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
}

/// What a header says of the rest.
pub(super) struct Header {
    /// The last entry that the state includes.
    pub(super) last: EntryId,
    /// The state without its settings and pairs.
    pub(super) empty: ReadView,
    pub(super) has_settings: bool,
}

/// Checks the version before the checksum, because another version may store its checksum
/// elsewhere.
pub(super) fn read_header(header: &[u8; HEADER_BYTES]) -> Result<Header, CheckpointError> {
    let fields = HeaderFields::read(&mut Reader::new(header)).expect("the header is as long as its fields");
    if fields.magic != MAGIC {
        return Err(CheckpointError::NotACheckpoint { found: fields.magic });
    }
    let versions = FORMAT_VERSION_PLAIN..=FORMAT_VERSION;
    if !versions.contains(&fields.version) {
        // If only the version differs, the version is corrupt. It is not another format.
        let is_damaged = versions.into_iter().any(|ours| header_checksum(&with_version(header, ours)) == fields.crc);
        return Err(if is_damaged {
            CheckpointError::Malformed { part: Part::Header }
        } else {
            CheckpointError::UnknownVersion { found: fields.version }
        });
    }
    check(Part::Header, fields.crc, header_checksum(header))?;
    let memory_limit_bytes = match (fields.limited - fields.highway_flag(), fields.limit_bytes) {
        (0, 0) => None,
        (1, bytes) => Some(bytes),
        _ => return Err(CheckpointError::Malformed { part: Part::Header }),
    };
    let mut empty = ReadView::empty(Some(secret_of(header)), fields.clock_ms, memory_limit_bytes);
    empty.is_extended = fields.version >= FORMAT_VERSION_EXTENDED;
    empty.packed_level = match fields.version {
        FORMAT_VERSION => WIDE_SINCE,
        FORMAT_VERSION_LONG => LONG_HASHES_SINCE,
        _ => 0,
    };
    let last = EntryId::new(Term::new(fields.term), Index::new(fields.index));
    Ok(Header { last, empty, has_settings: fields.version == FORMAT_VERSION_WITH_SETTINGS })
}

/// The secret in a header, with the function of its sums.
pub(super) fn secret_of(header: &[u8; HEADER_BYTES]) -> Secret {
    let fields = HeaderFields::read(&mut Reader::new(header)).expect("the header is as long as its fields");
    let is_highway = fields.version == FORMAT_VERSION_HIGHWAY || fields.highway_flag() != 0;
    let function = if is_highway { HashFunction::Highway } else { HashFunction::Sha256 };
    Secret::new(fields.secret).with_function(function)
}

fn with_version(header: &[u8; HEADER_BYTES], version: u32) -> [u8; HEADER_BYTES] {
    let mut ours = *header;
    ours[8..12].copy_from_slice(&version.to_le_bytes());
    ours
}

struct HeaderFields {
    magic: [u8; 8],
    version: u32,
    crc: u32,
    term: u64,
    index: u64,
    secret: [u8; 32],
    clock_ms: u64,
    limit_bytes: u64,
    limited: u8,
}

impl HeaderFields {
    fn highway_flag(&self) -> u8 {
        if self.version > FORMAT_VERSION_HIGHWAY { self.limited & IS_HIGHWAY } else { 0 }
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(HeaderFields {
            magic: reader.array()?,
            version: reader.u32()?,
            crc: reader.u32()?,
            term: reader.u64()?,
            index: reader.u64()?,
            secret: reader.array()?,
            clock_ms: reader.u64()?,
            limit_bytes: reader.u64()?,
            limited: reader.u8()?,
        })
    }
}

/// Encodes the kind, length and checksum of a block.
pub(super) fn block_header(kind: Kind, body: &[u8]) -> [u8; BLOCK_HEADER_BYTES] {
    let length = (body.len() as u32).to_le_bytes();
    let crc = block_checksum(kind, body).to_le_bytes();
    let mut header = [kind.byte(); BLOCK_HEADER_BYTES];
    header[1..5].copy_from_slice(&length);
    header[5..9].copy_from_slice(&crc);
    header
}

/// Compares the checksum in the checkpoint with the computed one.
pub(super) fn check(part: Part, found: u32, computed: u32) -> Result<(), CheckpointError> {
    if found == computed { Ok(()) } else { Err(CheckpointError::Checksum { part, found, computed }) }
}

pub(super) fn block_checksum(kind: Kind, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&[kind.byte()]);
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &(body.len() as u32).to_le_bytes()), body)
}

fn header_checksum(header: &[u8; HEADER_BYTES]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..])
}

/// Whether a block ends with this pair. That depends on nothing but the pair: if other pairs are
/// added or removed, most blocks stay as they are, and a replica that has them need not receive
/// them again.
pub(super) fn ends_block(key: &[u8], counted_bytes: usize) -> bool {
    // The product spreads the checksums of similar keys. That of the empty key is zero.
    let random = u64::from((!crc32c::crc32c(key)).wrapping_mul(0x9e37_79b1));
    random * BLOCK_BYTES_USUAL < (counted_bytes as u64) << 32
}

pub(super) fn footer_body(total: &RangeDigest) -> [u8; FOOTER_BODY_BYTES] {
    let mut body = [0; FOOTER_BODY_BYTES];
    body[..8].copy_from_slice(&total.count.to_le_bytes());
    body[8..].copy_from_slice(&total.sum.to_bytes());
    body
}

/// Computes the hash over header, blob, settings, count and sum. It covers the pairs through the
/// sum, which consists of a hash of each pair. The settings are empty if there are none.
pub(super) fn hash(
    header: &[u8; HEADER_BYTES],
    blob: &[u8],
    settings: &[u8],
    footer: &[u8; FOOTER_BODY_BYTES],
    spaces: Option<[u8; 32]>,
) -> [u8; 32] {
    let hash = Sha256::new().chain_update(header).chain_update(blob).chain_update(settings);
    hash.chain_update(footer).chain_update(spaces.as_ref().map_or(&[][..], |spaces| spaces)).finalize().into()
}

/// Compares the count and the sum in a footer with those of the pairs that were read.
pub(super) fn check_footer(body: &[u8; FOOTER_BODY_BYTES], total: &RangeDigest) -> Result<(), CheckpointError> {
    let (count, sum) = body.split_first_chunk::<8>().expect("the footer is longer than a count");
    let found = u64::from_le_bytes(*count);
    if found != total.count {
        return Err(CheckpointError::Count { found, computed: total.count });
    }
    let sum = Sum::from_bytes(sum.try_into().expect("the rest is the sum"));
    if sum == total.sum { Ok(()) } else { Err(CheckpointError::Sum) }
}
