//! Writes RDB files and `DUMP` payloads.
//!
//! ```text
//! file    := magic and version  property?  function*
//!            (database  sizes  (expiry time?  type  key  value)*)*  end  checksum
//! payload := type  value  version:u16  checksum
//! ```
//!
//! A server refuses a version that is newer than its own, so each file and payload has the oldest
//! one that can hold its data. Nothing is compressed. A file is written key by key and element by
//! element, so it needs no memory beyond its view.

pub(crate) mod encoder;
pub mod joined;
pub(crate) mod listpack;

use std::io::{self, Write};

use kv_store::{Kind, ReadView, Space, StoredValueRef};

use self::encoder::Encoder;
use crate::types;
pub use crate::types::stream::write::has_deduplication;

/// Function libraries are stored in the system space, under this and their name.
pub const LIBRARY_PREFIX: &[u8] = b"function:";

/// A property that servers ignore. It follows the version of a file that has JSON documents.
const NEEDS_MODULE: &[u8] = b"\xfa\x0fkv-needs-module\x04json";
/// The length of the magic and the version.
const MAGIC_BYTES: usize = 9;
/// So many bytes at the start of a file say which servers load it.
pub const HEAD_BYTES: usize = MAGIC_BYTES + NEEDS_MODULE.len();

const FUNCTION: u8 = 245;
const SIZES: u8 = 251;
const EXPIRY_TIME: u8 = 252;
const DATABASE: u8 = 254;
const END: u8 = 255;

/// The first version with [`SIZES`], without which a server grows its tables while it loads.
const VERSION_OF_SIZES: u16 = 7;
const VERSION_OF_FUNCTIONS: u16 = 10;
/// Valkey's own versions begin here, and their files have another magic.
pub(crate) const VERSION_OF_VALKEY: u16 = 80;

/// The server that will load the data. They differ in field TTLs, in the idempotency keys of
/// streams, and in a detail of listpacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Any release of Redis, so streams have no idempotency keys.
    #[default]
    Redis,
    /// Redis 8.6 and later, or this server.
    Redis8,
    Valkey,
}

/// An RDB file with the data of a view.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub view: ReadView,
    pub dialect: Dialect,
    /// Otherwise it has only the function libraries.
    pub has_keys: bool,
}

/// How many keys of a database are live, and how many of these have a TTL.
#[derive(Clone, Copy, Default)]
struct Sizes {
    keys_count: u64,
    expiring_count: u64,
}

impl Snapshot {
    /// All data of a view.
    pub fn of(view: ReadView, dialect: Dialect) -> Snapshot {
        Snapshot { view, dialect, has_keys: true }
    }

    /// Whether only a server with the JSON module loads the file. O(keys).
    pub fn needs_json_module(&self) -> bool {
        self.databases().any(|space| self.view.space(space).iter().any(|(_, stored)| needs_json_module(stored)))
    }

    fn databases(&self) -> impl Iterator<Item = Space> {
        self.view.spaces().map(|(space, _)| space).filter(|space| self.has_keys && *space != Space::SYSTEM)
    }

    /// Writes the file in small parts, so `out` should have a buffer. The bytes are the same each
    /// time.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let system = self.view.space(Space::SYSTEM);
        let libraries = || system.prefix(LIBRARY_PREFIX).map(|(_, library)| library.value);
        let mut version = if libraries().next().is_some() { VERSION_OF_FUNCTIONS } else { VERSION_OF_SIZES };
        let mut databases = Vec::new();
        let mut needs_module = false;
        for space in self.databases() {
            let mut sizes = Sizes::default();
            for (_, stored) in &self.view.space(space) {
                version = version.max(types::encoding(stored, self.dialect).version);
                needs_module |= needs_json_module(stored);
                sizes.keys_count += 1;
                sizes.expiring_count += u64::from(stored.deadline_ms.is_some());
            }
            databases.push((space, sizes));
        }

        let out = &mut Encoder::new(out);
        write_head(out, version, needs_module, libraries())?;
        for (space, sizes) in databases {
            write_selection(out, space, sizes)?;
            for (key, stored) in &self.view.space(space) {
                write_pair(out, key, stored, self.dialect)?;
            }
        }
        out.byte(END)?;
        out.checksum()
    }
}

/// Writes the magic, the version and the sources of the function libraries.
fn write_head<'a>(
    out: &mut Encoder<'_>,
    version: u16,
    needs_module: bool,
    mut libraries: impl Iterator<Item = &'a [u8]>,
) -> io::Result<()> {
    let magic = if version < VERSION_OF_VALKEY { format!("REDIS{version:04}") } else { format!("VALKEY{version:03}") };
    out.raw(magic.as_bytes())?;
    if needs_module {
        out.raw(NEEDS_MODULE)?;
    }
    libraries.try_for_each(|source| out.byte(FUNCTION).and_then(|()| out.string(source)))
}

/// Selects the database of the following keys.
fn write_selection(out: &mut Encoder<'_>, space: Space, sizes: Sizes) -> io::Result<()> {
    out.byte(DATABASE)?;
    out.length(space.get().into())?;
    out.byte(SIZES)?;
    out.lengths([sizes.keys_count, sizes.expiring_count])
}

fn write_pair(out: &mut Encoder<'_>, key: &[u8], stored: StoredValueRef<'_>, dialect: Dialect) -> io::Result<()> {
    if let Some(deadline_ms) = stored.deadline_ms {
        out.byte(EXPIRY_TIME)?;
        out.time(deadline_ms)?;
    }
    out.byte(types::encoding(stored, dialect).code)?;
    out.string(key)?;
    types::write(out, stored, dialect)
}

/// The sources of libraries as `FUNCTION DUMP` returns them.
pub fn libraries_payload<'a>(sources: impl Iterator<Item = &'a [u8]>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let out = &mut Encoder::new(&mut bytes);
    for source in sources {
        out.byte(FUNCTION)?;
        out.string(source)?;
    }
    out.raw(&VERSION_OF_FUNCTIONS.to_le_bytes())?;
    out.checksum()?;
    Ok(bytes)
}

/// The value of a pair as `DUMP` returns it.
pub fn payload(stored: StoredValueRef<'_>, dialect: Dialect) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_payload(&mut Encoder::new(&mut bytes), stored, dialect).expect("a vector takes all bytes");
    bytes
}

fn write_payload(out: &mut Encoder<'_>, stored: StoredValueRef<'_>, dialect: Dialect) -> io::Result<()> {
    let encoding = types::encoding(stored, dialect);
    out.byte(encoding.code)?;
    types::write(out, stored, dialect)?;
    out.raw(&encoding.version.to_le_bytes())?;
    out.checksum()
}

/// The version of a file that begins with these bytes.
pub fn version_of(file: &[u8]) -> Option<u16> {
    let magic = std::str::from_utf8(file.get(..MAGIC_BYTES)?).ok()?;
    magic.strip_prefix("REDIS").or(magic.strip_prefix("VALKEY"))?.parse().ok()
}

/// Whether a server needs the JSON module for a value.
pub fn needs_json_module(stored: StoredValueRef<'_>) -> bool {
    stored.kind() == Kind::Json
}

/// Whether a file that was written here and begins with these bytes needs the JSON module.
pub fn file_needs_json_module(file: &[u8]) -> bool {
    file.get(MAGIC_BYTES..HEAD_BYTES) == Some(NEEDS_MODULE)
}

/// The servers that load a file of a version that is written here.
pub fn readers_of(version: u16) -> &'static str {
    match version {
        ..=9 => "Redis 4.0 and later, and Valkey",
        10 => "Redis 7.0 and later, and Valkey",
        11 => "Redis 7.2 and later, and Valkey",
        12 => "Redis 7.4 and later",
        13..VERSION_OF_VALKEY => "Redis 8.6 and later",
        _ => "Valkey 9 and later",
    }
}
