//! Reads a checkpoint, and verifies all of it: checksums, limits, key order, count, sum, hash, and
//! the end of the stream.
//!
//! Memory is allocated only for data that has arrived, never for a length that a field claims.

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::space::Space;
use crate::base::wire::Reader;
use crate::checkpoint::format::{
    self, BLOB_BYTES_MAX, BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, FOOTER_BODY_BYTES, Header, Kind,
};
use crate::checkpoint::{CheckpointError, CheckpointMeta, Part};
use crate::keyspace::item::Item;
use crate::keyspace::loading::Loading;
use crate::keyspace::settings::Settings;
use crate::keyspace::store::Store;
use crate::storage::digest::spaces_hash;

/// Size of the read buffer.
const INPUT_BYTES: usize = 128 << 10;

/// Reads a checkpoint from `input`, up to its end, and verifies every byte. Returns the state and
/// the caller's data. See [`write()`](super::write()) for an example.
///
/// # Errors
///
/// Reading failed, the stream is not a complete and intact checkpoint, or this release does not
/// read its format.
pub fn read(input: &mut dyn Read) -> Result<(Store, CheckpointMeta), CheckpointError> {
    let mut input = Input(BufReader::with_capacity(INPUT_BYTES, input));
    let header = input.array()?;
    let Header { last, empty, has_settings } = format::read_header(&header)?;
    let is_extended = empty.is_extended;
    let mut content =
        Content { loading: Loading::new(empty), space: Space::ZERO, blob: Vec::new(), settings: Vec::new() };
    let mut body = Vec::new();
    let mut before = Kind::Blob;
    for part in (0..).map(Part::Block) {
        let malformed = || CheckpointError::Malformed { part };
        let kind = Kind::of_byte(input.array::<1>()?[0]).ok_or_else(malformed)?;
        match (before, kind) {
            // Settings come before pairs and footer, if the header says that there are some.
            (Kind::Blob, Kind::Pairs | Kind::Footer) if has_settings => return Err(malformed()),
            (Kind::Space, Kind::Space | Kind::Footer) => return Err(malformed()),
            (_, Kind::Footer) if !content.loading.close_collection() => return Err(malformed()),
            (_, Kind::Footer) => break,
            (_, Kind::Space) | (Kind::Blob, Kind::Settings) if is_extended => input.block(part, kind, &mut body)?,
            (Kind::Blob, Kind::Blob) | (_, Kind::Pairs) => input.block(part, kind, &mut body)?,
            (Kind::Blob, Kind::Settings) if has_settings => input.block(part, kind, &mut body)?,
            _ => return Err(malformed()),
        }
        content.take(part, kind, &body)?;
        before = kind;
    }
    let footer = input.array::<FOOTER_BODY_BYTES>()?;
    let hash = input.array()?;
    let store = content.loading.finish();
    if hash != format::hash(&header, &content.blob, &content.settings, &footer, spaces_hash(store.spaces())) {
        return Err(CheckpointError::Hash);
    }
    input.end()?;
    format::check_footer(&footer, &store.tree.total())?;
    Ok((store, CheckpointMeta { last, blob: Bytes::from(content.blob) }))
}

/// The parts that have been read.
struct Content {
    loading: Loading,
    /// The space of the next pairs.
    space: Space,
    blob: Vec<u8>,
    settings: Vec<u8>,
}

impl Content {
    fn take(&mut self, part: Part, kind: Kind, body: &[u8]) -> Result<(), CheckpointError> {
        match kind {
            Kind::Blob => self.take_blob(part, body),
            Kind::Settings => self.take_settings(part, body),
            Kind::Pairs => self.take_pairs(part, body),
            Kind::Space => self.take_space(part, body),
            Kind::Footer => unreachable!("the footer is not a block"),
        }
    }

    fn take_blob(&mut self, part: Part, piece: &[u8]) -> Result<(), CheckpointError> {
        if self.blob.len() + piece.len() > BLOB_BYTES_MAX {
            return Err(CheckpointError::Malformed { part });
        }
        self.blob.extend_from_slice(piece);
        Ok(())
    }

    fn take_settings(&mut self, part: Part, body: &[u8]) -> Result<(), CheckpointError> {
        let settings = Settings::decode(body).ok_or(CheckpointError::Malformed { part })?;
        self.loading.state.settings = Some(Arc::new(settings));
        self.settings.extend_from_slice(body);
        Ok(())
    }

    fn take_pairs(&mut self, part: Part, body: &[u8]) -> Result<(), CheckpointError> {
        let mut reader = Reader::new(body);
        while reader.remaining() > 0 {
            let item =
                Item::read(&mut reader, self.loading.state.is_extended).ok_or(CheckpointError::Malformed { part })?;
            if !self.loading.push(self.space, item) {
                return Err(CheckpointError::Order { part });
            }
        }
        Ok(())
    }

    fn take_space(&mut self, part: Part, body: &[u8]) -> Result<(), CheckpointError> {
        let space = body.try_into().map(u32::from_le_bytes).ok().map(Space::new);
        self.space = space.filter(|space| *space > self.space).ok_or(CheckpointError::Malformed { part })?;
        Ok(())
    }
}

struct Input<'a>(BufReader<&'a mut dyn Read>);

impl Input<'_> {
    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the rest of a block into `body`, after its kind.
    fn block(&mut self, part: Part, kind: Kind, body: &mut Vec<u8>) -> Result<(), CheckpointError> {
        let rest = self.array::<{ BLOCK_HEADER_BYTES - 1 }>()?;
        let mut reader = Reader::new(&rest);
        let (Some(length), Some(crc)) = (reader.u32(), reader.u32()) else {
            return Err(CheckpointError::Malformed { part });
        };
        if length == 0 || length as usize > BLOCK_BYTES_MAX {
            return Err(CheckpointError::Malformed { part });
        }
        body.clear();
        if self.0.by_ref().take(u64::from(length)).read_to_end(body)? < length as usize {
            return Err(CheckpointError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        format::check(part, crc, format::block_checksum(kind, body))
    }

    fn end(mut self) -> Result<(), CheckpointError> {
        match self.0.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(CheckpointError::Trailing),
        }
    }
}
