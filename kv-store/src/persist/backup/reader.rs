//! Reads a backup, and verifies all of it: checksums, limits, key order, count, size, hash, and the
//! end of the stream.
//!
//! Memory is allocated only for data that has arrived, never for a length that a field claims.

use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::sync::Arc;

use crate::backup::format::{
    self, BLOCK_HEADER_BYTES, Content, FOOTER_BYTES, HEADER_BYTES, Header, KIND_FOOTER, KIND_PAIRS,
    KIND_PAIRS_OF_SPACE, KIND_SETTINGS, MAGIC,
};
use crate::backup::{BackupError, BackupSummary};
use crate::base::space::Space;
use crate::base::wire::Reader;
use crate::checkpoint::format::BLOCK_BYTES_MAX;
use crate::keyspace::item::Item;
use crate::keyspace::loading::Loading;
use crate::keyspace::read_view::ReadView;
use crate::keyspace::settings::Settings;
use crate::keyspace::store::Store;
use crate::storage::digest::Secret;
use crate::storage::value::{KEY_OVERHEAD_BYTES, StoredValueRef};

/// Size of the read buffer.
const INPUT_BYTES: usize = 128 << 10;

/// Reads a backup from `input`, up to its end, and verifies every byte. Returns a store with its
/// pairs, clock and memory limit. `secret` is the key of the new store's state hash: see
/// [`Store::new`]. See [`Backup`](super::Backup) for an example.
///
/// # Errors
///
/// Reading failed, the data is not a whole and intact backup, or this release does not read its
/// format.
pub fn read(input: &mut dyn Read, secret: [u8; 32]) -> Result<(Store, BackupSummary), BackupError> {
    let mut input = Input::new(input);
    let header = input.header()?;
    let (empty, crc) = input.empty_state(&header, Some(Secret::new(secret)))?;
    let mut loading = Loading::new(empty);
    let summary = scan(input, &header, crc, |item| match item {
        Some((space, item)) => loading.push(space, item),
        None => loading.close_collection(),
    })?;
    Ok((loading.finish(), summary))
}

/// Like [`read`], but it gives `visit` one small store after the other, each with the settings and
/// the next whole keys. So it needs little more memory than the largest key. Only its result tells
/// whether the backup was intact.
///
/// # Errors
///
/// As for [`read`].
pub fn read_in_parts(input: &mut dyn Read, mut visit: impl FnMut(Store)) -> Result<BackupSummary, BackupError> {
    const PART_BYTES: u64 = 1 << 20;

    let mut input = Input::new(input);
    let header = input.header()?;
    let (empty, crc) = input.empty_state(&header, Some(Secret::new([0; 32])))?;
    let mut loading = Loading::new(empty.clone());
    let mut part_bytes = 0;
    scan(input, &header, crc, |item| {
        let is_complete = item.is_none_or(|(_, item)| matches!(item, Item::Pair(..)) && part_bytes >= PART_BYTES);
        if is_complete {
            if !loading.close_collection() {
                return false;
            }
            visit(std::mem::replace(&mut loading, Loading::new(empty.clone())).finish());
            part_bytes = 0;
        }

        item.is_none_or(|(space, item)| {
            let (Item::Pair(key, StoredValueRef { value, .. }) | Item::Element(key, value, _)) = item;
            part_bytes += (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES;
            loading.push(space, item)
        })
    })
}

/// Reads a backup from `input`, up to its end, verifies every byte, and keeps none of them. See
/// [`Backup`](super::Backup) for an example.
///
/// # Errors
///
/// As for [`read`].
pub fn verify(input: &mut dyn Read) -> Result<BackupSummary, BackupError> {
    let mut input = Input::new(input);
    let header = input.header()?;
    let (_, crc) = input.empty_state(&header, None)?;
    scan(input, &header, crc, |_| true)
}

/// Reads only the beginning of a backup. Returns a view without keys that has its
/// [settings](ReadView::setting). It may consume more of `input` than those take.
///
/// # Errors
///
/// As for [`read`], as far as the beginning shows it.
pub fn read_settings(input: &mut dyn Read) -> Result<ReadView, BackupError> {
    let mut input = Input::new(input);
    let header = input.header()?;
    Ok(input.empty_state(&header, None)?.0)
}

/// Reads only the first and the last bytes of a backup, which say what is in it. The pairs may be
/// corrupt: [`verify`] finds out.
///
/// ```
/// use std::io::Cursor;
///
/// use kv_store::backup::Backup;
/// use kv_store::{EntryId, Store, backup};
///
/// let backup = Backup::new(Store::new([7; 32]).view(), EntryId::ZERO, [0; 32]);
/// let mut file = Cursor::new(backup.flatten().collect::<Vec<u8>>());
/// assert_eq!(backup::inspect(&mut file)?.pairs_count, 0);
/// # Ok::<(), backup::BackupError>(())
/// ```
///
/// # Errors
///
/// As for [`read`], as far as the two ends show it.
pub fn inspect(file: &mut (impl Read + Seek)) -> Result<BackupSummary, BackupError> {
    let bytes = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(0))?;
    let Header { summary: header, crc: header_crc, .. } = Input::new(&mut *file).header()?;
    let offset = bytes.saturating_sub(FOOTER_BYTES as u64).max(HEADER_BYTES as u64);
    file.seek(SeekFrom::Start(offset))?;
    let mut footer = Vec::new();
    file.take(FOOTER_BYTES as u64).read_to_end(&mut footer)?;
    let footer = footer.first_chunk().and_then(|footer| format::read_footer(footer, &header, header_crc));
    footer.ok_or(BackupError::Incomplete { bytes })
}

/// Reads and verifies a backup after its settings, up to which it has the checksum `crc`. It gives
/// each item to `take`, and then `None`. `take` returns whether that is valid.
fn scan(
    mut input: Input<&mut dyn Read>,
    header: &Header,
    mut crc: u32,
    mut take: impl FnMut(Option<(Space, Item<'_>)>) -> bool,
) -> Result<BackupSummary, BackupError> {
    let Header { summary: header, crc: header_crc, is_extended, .. } = *header;
    let mut content = Content::default();
    let mut body = Vec::new();
    let mut before = None::<(Space, Vec<u8>)>;
    loop {
        let offset = input.offset;
        let damaged = || BackupError::Damaged { offset };
        let [kind] = input.array()?;
        match kind {
            KIND_PAIRS => crc = input.block(crc, kind, &mut body)?,
            KIND_PAIRS_OF_SPACE if is_extended => crc = input.block(crc, kind, &mut body)?,
            KIND_FOOTER => {
                let footer = input.footer()?;
                let computed = format::footer(&content.complete(header), header_crc, crc);
                let summary =
                    format::read_footer(&footer, &header, header_crc).filter(|_| footer == computed && take(None));
                return summary.ok_or_else(damaged).and_then(|summary| input.end(summary));
            }
            _ => return Err(damaged()),
        }
        let mut pairs = Reader::new(&body);
        let space = Space::new(if kind == KIND_PAIRS { 0 } else { pairs.u32().ok_or_else(damaged)? });
        while pairs.remaining() > 0 {
            let item = Item::read(&mut pairs, is_extended).ok_or_else(damaged)?;
            if let Item::Pair(key, stored) = item {
                let is_next = before.as_ref().is_none_or(|before| (before.0, &before.1[..]) < (space, key));
                if !is_next || stored.version.index > header.last.index {
                    return Err(damaged());
                }
                let before = before.get_or_insert_default();
                before.0 = space;
                key.clone_into(&mut before.1);
            }
            if !take(Some((space, item))) {
                return Err(damaged());
            }
            content.add(space, &item);
        }
    }
}

/// The stream, with the number of bytes that were read from it.
struct Input<R> {
    input: BufReader<R>,
    offset: u64,
}

impl<R: Read> Input<R> {
    fn new(input: R) -> Self {
        Input { input: BufReader::with_capacity(INPUT_BYTES, input), offset: 0 }
    }

    /// Reads the settings behind the header. Returns a state that lacks only the keys, and the
    /// checksum so far.
    fn empty_state(&mut self, header: &Header, secret: Option<Secret>) -> Result<(ReadView, u32), BackupError> {
        let mut state = ReadView::empty(secret, header.summary.clock_ms, header.summary.memory_limit_bytes);
        state.is_extended = header.is_extended;
        let mut crc = header.crc;
        if header.has_settings {
            state.settings = Some(Arc::new(self.settings(&mut crc)?));
        }
        Ok((state, crc))
    }

    /// Appends so many bytes to `to`.
    fn take(&mut self, count: usize, to: &mut Vec<u8>) -> Result<(), BackupError> {
        let read = self.input.by_ref().take(count as u64).read_to_end(to)?;
        self.offset += read as u64;
        if read == count { Ok(()) } else { Err(BackupError::Incomplete { bytes: self.offset }) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = Vec::with_capacity(N);
        self.take(N, &mut bytes)?;
        Ok(bytes.try_into().expect("so many were read"))
    }

    /// Reads the block with the settings, which continues the checksum `crc`.
    fn settings(&mut self, crc: &mut u32) -> Result<Settings, BackupError> {
        let damaged = BackupError::Damaged { offset: self.offset };
        let mut body = Vec::new();
        let [KIND_SETTINGS] = self.array()? else { return Err(damaged) };
        *crc = self.block(*crc, KIND_SETTINGS, &mut body)?;
        Settings::decode(&body).filter(|settings| settings.rules() == kv_wal::Index::ZERO).ok_or(damaged)
    }

    fn header(&mut self) -> Result<Header, BackupError> {
        let mut header = Vec::with_capacity(HEADER_BYTES);
        let taken = self.take(HEADER_BYTES, &mut header);
        let magic = &header[..header.len().min(MAGIC.len())];
        if !MAGIC.starts_with(magic) {
            return Err(BackupError::NotABackup);
        }
        taken?;
        format::read_header(header.first_chunk().expect("it is complete"))
    }

    /// Reads the rest of a block into `body`, after its kind, and returns its checksum.
    fn block(&mut self, before: u32, kind: u8, body: &mut Vec<u8>) -> Result<u32, BackupError> {
        let damaged = BackupError::Damaged { offset: self.offset - 1 };
        let rest = self.array::<{ BLOCK_HEADER_BYTES - 1 }>()?;
        let mut reader = Reader::new(&rest);
        let (Some(length), Some(crc)) = (reader.u32(), reader.u32()) else { return Err(damaged) };
        if length == 0 || length as usize > BLOCK_BYTES_MAX {
            return Err(damaged);
        }
        body.clear();
        self.take(length as usize, body)?;
        if format::block_checksum(before, kind, body) == crc { Ok(crc) } else { Err(damaged) }
    }

    /// Reads the rest of the footer, after its kind.
    fn footer(&mut self) -> Result<[u8; FOOTER_BYTES], BackupError> {
        let mut footer = vec![KIND_FOOTER];
        self.take(FOOTER_BYTES - 1, &mut footer)?;
        Ok(footer.try_into().expect("so many were read"))
    }

    /// Returns the summary if nothing follows.
    fn end(mut self, summary: BackupSummary) -> Result<BackupSummary, BackupError> {
        match self.input.read(&mut [0]) {
            Ok(0) => Ok(summary),
            Ok(_) => Err(BackupError::Trailing { offset: self.offset }),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.end(summary),
            Err(error) => Err(error.into()),
        }
    }
}
