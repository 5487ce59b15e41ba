//! The encoding of a backup. Only this file knows it; `FORMAT.md` describes it with the reasons.
//!
//! ```text
//! backup := header  block*  footer
//!
//! header, 81 bytes
//!  0          8         12       16     24      32      40       48        49        81
//!  +----------+---------+--------+------+-------+-------+--------+---------+---------+
//!  | KVBACKUP | version | crc32c | term | index | clock | limit  | limited | cluster |
//!  +----------+---------+--------+------+-------+-------+--------+---------+---------+
//!       8         u32      u32     u64     u64     u64     u64     u8 (0|1)    32
//!
//! block, 9 bytes and its body
//!  0         1        5        9
//!  +---------+--------+--------+-------+
//!  | kind: 1 | length | crc32c | pairs |      pairs as in a checkpoint
//!  +---------+--------+--------+-------+
//!      u8       u32      u32    `length` bytes
//!
//! footer, 57 bytes, and nothing after it
//!  0         1       9       17     49     53       57
//!  +---------+-------+-------+------+------+--------+
//!  | kind: 2 | count | bytes | hash | last | crc32c |
//!  +---------+-------+-------+------+------+--------+
//!      u8       u64     u64     32    u32     u32
//! ```
//!
//! All integers are little-endian. The crc32c of a block continues from that of the block before
//! it, and the first from that of the header. The footer repeats that of the last block, and its
//! own continues from that of the header: so the two ends of a file can be checked without the
//! rest.
//!
//! Version 2 has what level 4 brings. After the blocks of space 0, blocks of kind 3 have the number
//! of another space (u32) before their pairs. Values may be chunked or collections, as in a
//! checkpoint.
//!
//! Version 3 adds settings. Its first block is of kind 4, and has them as a checkpoint does.
//!
//! Version 4 adds JSON documents. It has settings only if bit 1 of `limited` is set.
//!
//! Version 5 is the same, and adds long hashes. Version 6 adds wide hashes and sets.

use kv_wal::{EntryId, Index, Term};
use sha2::{Digest as _, Sha256};

use crate::backup::{BackupError, BackupSummary};
use crate::base::kind::Kind;
use crate::base::levels::{LONG_HASHES_SINCE, WIDE_SINCE};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::space::Space;
use crate::base::wire::Reader;
use crate::keyspace::item::Item;
use crate::keyspace::read_view::ReadView;
use crate::storage::value::StoredValueRef;

/// The newest version of this format. This release reads all versions.
pub const FORMAT_VERSION: u32 = 6;
/// The version for a backup with long hashes, and without wide ones.
const FORMAT_VERSION_LONG: u32 = 5;
/// The version for a backup with JSON documents, and without long hashes.
const FORMAT_VERSION_JSON: u32 = 4;
/// The version for a backup with settings, and without JSON documents.
const FORMAT_VERSION_SETTINGS: u32 = 3;
/// The version for a backup without either.
const FORMAT_VERSION_EXTENDED: u32 = 2;
/// The version for a state with nothing of level 4, which every release reads.
const FORMAT_VERSION_PLAIN: u32 = 1;

/// The bit of `limited` that announces settings, from version 4 on.
const HAS_SETTINGS: u8 = 2;

pub(super) const MAGIC: [u8; 8] = *b"KVBACKUP";
pub(super) const HEADER_BYTES: usize = 81;
pub(super) const BLOCK_HEADER_BYTES: usize = 9;
pub(super) const FOOTER_BYTES: usize = 57;

pub(super) const KIND_PAIRS: u8 = 1;
pub(super) const KIND_FOOTER: u8 = 2;
pub(super) const KIND_PAIRS_OF_SPACE: u8 = 3;
pub(super) const KIND_SETTINGS: u8 = 4;

/// The number, size and hash of the pairs so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    pairs_count: u64,
    bytes: u64,
    hash: Sha256,
    /// The space of the last pair.
    space: Space,
}

impl Content {
    pub(super) fn add(&mut self, space: Space, item: &Item<'_>) {
        if space != std::mem::replace(&mut self.space, space) {
            // No key has this length.
            self.hash.update(u32::MAX.to_le_bytes());
            self.hash.update(space.get().to_le_bytes());
        }
        // The highest bits of the value's length tell strings, collections and elements apart.
        let (key, value, form, deadline_ms) = match *item {
            Item::Pair(key, stored) if stored.kind() == Kind::String => (key, stored.value, 0, stored.deadline_ms),
            Item::Pair(key, stored) => (key, stored.stored_bytes(), form_of(stored.kind()), stored.deadline_ms),
            Item::Element(key, value, deadline_ms) => (key, value, 1 << 31, deadline_ms),
        };
        if space != Space::SYSTEM {
            self.pairs_count += u64::from(matches!(item, Item::Pair(..)));
            self.bytes += (key.len() + value.len()) as u64;
        }
        self.hash.update((key.len() as u32).to_le_bytes());
        self.hash.update((value.len() as u32 | form).to_le_bytes());
        self.hash.update(deadline_ms.unwrap_or(0).to_le_bytes());
        self.hash.update(key);
        self.hash.update(value);
    }

    /// Adds the count, size and hash to a summary.
    pub(super) fn complete(self, header: BackupSummary) -> BackupSummary {
        let Content { pairs_count, bytes, hash, .. } = self;
        BackupSummary { pairs_count, bytes, hash: hash.finalize().into(), ..header }
    }
}

/// The bits for a kind beside the length of a value: its lower three from bit 28 on, and its higher
/// three from bit 25 on.
fn form_of(kind: Kind) -> u32 {
    const { assert!(VALUE_BYTES_MAX < 1 << 25 && Kind::COUNT_MAX == 1 << 6) };
    (kind as u32 & 7) << 28 | (kind as u32 >> 3) << 25
}

/// The lowest version that holds the live pairs of a view. O(keys).
fn version_for(view: &ReadView, has_settings: bool) -> u32 {
    let has = |is_wanted: fn(StoredValueRef<'_>) -> bool| {
        view.spaces().any(|(space, _)| view.space(space).iter().any(|(_, stored)| is_wanted(stored)))
    };
    if view.packed_level >= WIDE_SINCE && has(|stored| stored.packed_level() == WIDE_SINCE) {
        return FORMAT_VERSION;
    }
    if view.packed_level >= LONG_HASHES_SINCE && has(|stored| stored.packed_level() == LONG_HASHES_SINCE) {
        return FORMAT_VERSION_LONG;
    }

    let has_new_kind = view.is_extended && has(|stored| stored.kind() as u8 > Kind::Stream as u8);
    match (has_new_kind, has_settings, view.is_extended) {
        (true, ..) => FORMAT_VERSION_JSON,
        (false, true, _) => FORMAT_VERSION_SETTINGS,
        (false, false, true) => FORMAT_VERSION_EXTENDED,
        (false, false, false) => FORMAT_VERSION_PLAIN,
    }
}

/// Encodes the header for a backup of `view`, and returns its checksum too.
pub(super) fn header(summary: &BackupSummary, view: &ReadView, has_settings: bool) -> ([u8; HEADER_BYTES], u32) {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    let version = version_for(view, has_settings);
    header[8..12].copy_from_slice(&version.to_le_bytes());
    header[16..24].copy_from_slice(&summary.last.term.get().to_le_bytes());
    header[24..32].copy_from_slice(&summary.last.index.get().to_le_bytes());
    header[32..40].copy_from_slice(&summary.clock_ms.to_le_bytes());
    header[40..48].copy_from_slice(&summary.memory_limit_bytes.unwrap_or(0).to_le_bytes());
    header[48] = u8::from(summary.memory_limit_bytes.is_some());
    if has_settings && version > FORMAT_VERSION_SETTINGS {
        header[48] |= HAS_SETTINGS;
    }
    header[49..].copy_from_slice(&summary.cluster);
    let crc = header_checksum(&header);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    (header, crc)
}

/// A decoded header.
pub(super) struct Header {
    /// Without what the footer has.
    pub(super) summary: BackupSummary,
    pub(super) crc: u32,
    /// Whether the backup may have what level 4 brings.
    pub(super) is_extended: bool,
    pub(super) has_settings: bool,
}

/// Checks the version before the checksum, because another version may store that elsewhere.
pub(super) fn read_header(header: &[u8; HEADER_BYTES]) -> Result<Header, BackupError> {
    let damaged = BackupError::Damaged { offset: 0 };
    let mut reader = Reader::new(&header[MAGIC.len()..]);
    let mut number = || reader.u32().expect("the header is longer");
    let version = number();
    let crc = number();
    let known = FORMAT_VERSION_PLAIN..=FORMAT_VERSION;
    if !known.contains(&version) {
        let fits = |version: u32| {
            let mut ours = *header;
            ours[8..12].copy_from_slice(&version.to_le_bytes());
            header_checksum(&ours) == crc
        };
        // If only the version differs, the version is corrupt. It is not another format.
        return Err(if known.into_iter().any(fits) { damaged } else { BackupError::UnknownVersion { found: version } });
    }
    if header_checksum(header) != crc {
        return Err(damaged);
    }
    let mut number = || reader.u64().expect("the header is longer");
    let term = number();
    let index = number();
    let clock_ms = number();
    let limit_bytes = number();
    let flags = reader.u8().expect("the header is longer");
    let settings_flag = if version > FORMAT_VERSION_SETTINGS { flags & HAS_SETTINGS } else { 0 };
    let memory_limit_bytes = match (flags - settings_flag, limit_bytes) {
        (0, 0) => None,
        (1, bytes) => Some(bytes),
        _ => return Err(damaged),
    };
    let cluster = reader.array().expect("the header ends with it");
    let last = EntryId::new(Term::new(term), Index::new(index));
    let summary =
        BackupSummary { last, clock_ms, memory_limit_bytes, cluster, pairs_count: 0, bytes: 0, hash: [0; 32] };
    Ok(Header {
        summary,
        crc,
        is_extended: version >= FORMAT_VERSION_EXTENDED,
        has_settings: version == FORMAT_VERSION_SETTINGS || settings_flag != 0,
    })
}

fn header_checksum(header: &[u8; HEADER_BYTES]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..])
}

/// Sets the kind, length and checksum of a block whose body is complete, and returns the checksum.
/// `before` is that of the block before it.
pub(super) fn seal_block(block: &mut [u8], kind: u8, before: u32) -> u32 {
    let (header, body) = block.split_first_chunk_mut::<BLOCK_HEADER_BYTES>().expect("a block has a header");
    let crc = block_checksum(before, kind, body);
    header[0] = kind;
    header[1..5].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[5..].copy_from_slice(&crc.to_le_bytes());
    crc
}

pub(super) fn block_checksum(before: u32, kind: u8, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(before, &[kind]);
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &(body.len() as u32).to_le_bytes()), body)
}

/// Encodes the footer. `header_crc` is the checksum of the header, `last_crc` that of the last
/// block, or of the header if there is none.
pub(super) fn footer(summary: &BackupSummary, header_crc: u32, last_crc: u32) -> [u8; FOOTER_BYTES] {
    let mut footer = [KIND_FOOTER; FOOTER_BYTES];
    footer[1..9].copy_from_slice(&summary.pairs_count.to_le_bytes());
    footer[9..17].copy_from_slice(&summary.bytes.to_le_bytes());
    footer[17..49].copy_from_slice(&summary.hash);
    footer[49..53].copy_from_slice(&last_crc.to_le_bytes());
    let crc = crc32c::crc32c_append(header_crc, &footer[..53]);
    footer[53..].copy_from_slice(&crc.to_le_bytes());
    footer
}

/// Decodes a footer, and adds it to what the header says. Returns `None` if it is corrupt, or
/// belongs to another header.
pub(super) fn read_footer(
    footer: &[u8; FOOTER_BYTES],
    header: &BackupSummary,
    header_crc: u32,
) -> Option<BackupSummary> {
    let mut reader = Reader::new(&footer[1..]);
    let pairs_count = reader.u64()?;
    let bytes = reader.u64()?;
    let hash = reader.array()?;
    let summary = BackupSummary { pairs_count, bytes, hash, ..*header };
    let last_crc = reader.u32()?;
    (*footer == self::footer(&summary, header_crc, last_crc)).then_some(summary)
}
