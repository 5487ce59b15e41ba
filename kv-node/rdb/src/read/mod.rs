//! Reads RDB files and `DUMP` payloads of Redis 2 to 8 and Valkey, as a stream of [`Item`]s.
//!
//! ```text
//! file    := "REDIS" 4 digits | "VALKEY" 3 digits,  record*,  FF,  CRC-64 (since version 5)
//! record  := opcode and its operands | type  string(key)  value
//! payload := type  value  version (2 bytes)  CRC-64
//! ```
//!
//! A collection comes in bounded pieces, so memory does not depend on its size. The reader takes
//! no byte after the end of a file: an AOF or a replication stream goes on there. The checksum is
//! last, so items may come before the error that disowns them.
//!
//! Each type reads its own encodings, in `types/`.

pub(crate) mod gathered;
pub(crate) mod input;
pub(crate) mod module;
pub(crate) mod packed;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io::{self, Read};
use std::ops::RangeInclusive;

use bytes::Bytes;
use kv_store::unstable::description::Piece;

use self::gathered::Gathered;
use self::input::Input;
use self::module::ModuleType;
use self::packed::{Packed, Packing};
use crate::checksum::crc64;
use crate::types;
use crate::types::hash::Templates;
pub use crate::types::json::read_text as read_document;

const REDIS_VERSIONS: RangeInclusive<u16> = 1..=15;
/// Valkey 9 has its own numbers for what it has added. Earlier releases write Redis' version 11.
const VALKEY_VERSION: u16 = 80;
const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;
/// From this version on, Redis leaves out the checksum of the payloads that it logs and replicates.
const FIRST_VERSION_WITH_RAW_PAYLOADS: u16 = 15;

/// The codes of values that no type has for itself. Only its module can find the end of the first
/// one.
const OPAQUE_MODULE: u8 = 6;
pub(crate) const MODULE: u8 = 7;
const ARRAY: u8 = 28;
/// The greatest code of a value in the versions that are read.
const REDIS_CODE_MAX: u8 = 32;
const VALKEY_CODE_MAX: u8 = 22;

/// Redis Enterprise writes how recently a key in RAM was used.
const RAM_RECENCY: u8 = 0x6b;
const TEMPLATE: u8 = 0xf2;
/// In Redis, data that modules attach to a key. In Valkey, the state of a slot migration.
const KEY_METADATA: u8 = 0xf3;
const SLOT_SIZES: u8 = 0xf4;
const FUNCTION: u8 = 0xf5;
const MODULE_STATE: u8 = 0xf7;
const IDLE_TIME: u8 = 0xf8;
const FREQUENCY: u8 = 0xf9;
const PROPERTY: u8 = 0xfa;
const DATABASE_SIZES: u8 = 0xfb;
const EXPIRY_MS: u8 = 0xfc;
const EXPIRY_SECONDS: u8 = 0xfd;
const DATABASE: u8 = 0xfe;
const END: u8 = 0xff;

/// What a file has, in its order.
#[derive(Debug)]
pub enum Item<'a> {
    /// A property of the file, such as `redis-ver`.
    Property {
        name: &'a [u8],
        value: &'a [u8],
    },
    /// The source text of a function library.
    Library(&'a [u8]),
    /// The server had search indexes. Their format is private to the module, and is skipped.
    Indexes,
    /// Other data of a module that is not the value of a key, with a description.
    Unsupported(&'a str),
    /// Begins a key. Its parts follow, and then [`Item::KeyEnd`].
    Key {
        database: u64,
        name: &'a [u8],
        deadline_ms: Option<u64>,
    },
    Part(Part<'a>),
    KeyEnd,
}

/// A part of a value.
#[derive(Debug)]
pub enum Part<'a> {
    /// A piece of its description. The expiry time of the key is not among them.
    Piece(Piece),
    /// The text of the first number in a JSON document that its pieces do not have exactly.
    Rounded(&'a str),
    /// The reader has skipped what this describes. The other parts of the value mean nothing.
    Unsupported(&'a str),
}

/// Why reading has stopped, and after how many bytes.
#[derive(Debug)]
pub struct ReadError {
    pub offset: u64,
    pub cause: Cause,
}

#[derive(Debug)]
pub enum Cause {
    Io(io::Error),
    Truncated,
    /// This part is not what the format allows.
    Corrupt(&'static str),
    /// What this describes may be valid, but cannot even be skipped.
    Unsupported(String),
    /// A later release of Redis or Valkey has written the file.
    UnknownVersion(u16),
    /// A payload expands to more than its reader allows.
    TooLarge,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.offset;
        match &self.cause {
            Cause::Io(error) => write!(f, "cannot read at offset {offset}: {error}"),
            Cause::Truncated => write!(f, "truncated at offset {offset}"),
            Cause::Corrupt(what) => write!(f, "corrupt at offset {offset}: invalid {what}"),
            Cause::Unsupported(what) => write!(f, "at offset {offset}: {what} is not supported"),
            Cause::UnknownVersion(version) => write!(f, "at offset {offset}: RDB version {version} is not supported"),
            Cause::TooLarge => write!(f, "at offset {offset}: the value expands to too many bytes"),
        }
    }
}

/// Whether a file that begins with these bytes is an RDB file.
pub fn is_rdb(start: &[u8]) -> bool {
    start.starts_with(b"REDIS") || start.starts_with(b"VALKEY")
}

/// Reads a file to its end, or to the first error of `visit`. Returns its length.
pub fn read_file<E: From<ReadError>>(
    source: &mut dyn Read,
    visit: &mut dyn FnMut(Item<'_>) -> Result<(), E>,
) -> Result<u64, E> {
    let mut input = Input::new(source);
    let version = read_version(&mut input)?;
    let is_valkey = version == VALKEY_VERSION;
    let mut reader = Reader { input, is_valkey, templates: Templates::default(), document_bytes_max: None, visit };
    reader.records()?;
    let Reader { mut input, .. } = reader;
    if version >= FIRST_VERSION_WITH_CHECKSUM {
        let expected = input.checksum();
        // `rdbchecksum no` writes a zero.
        if ![0, expected].contains(&u64::from_le_bytes(input.array()?)) {
            return Err(input.corrupt("checksum of all bytes up to here").into());
        }
    }
    Ok(input.offset())
}

/// How far a payload may expand. These limits cover what is expanded before it becomes parts, or
/// never does, like the removed entries of a stream.
#[derive(Clone, Copy)]
pub struct Budget {
    /// All its compressed strings together.
    pub decompressed_bytes: u64,
    /// The stored form of a JSON document.
    pub document_bytes: usize,
}

/// A `DUMP` payload whose checksum is right, if it has one.
#[derive(Clone, Copy)]
pub struct Payload<'a> {
    typed_value: &'a [u8],
    version: u16,
}

impl<'a> Payload<'a> {
    pub fn new(bytes: &'a [u8]) -> Option<Payload<'a>> {
        let (content, sum) = bytes.split_last_chunk()?;
        let (typed_value, version) = content.split_last_chunk()?;
        let sum = u64::from_le_bytes(*sum);
        let version = u16::from_le_bytes(*version);
        let is_raw = sum == 0 && (FIRST_VERSION_WITH_RAW_PAYLOADS..VALKEY_VERSION).contains(&version);
        (is_raw || crc64(content) == sum).then_some(Payload { typed_value, version })
    }

    /// Calls `visit` with the sources in a payload of `FUNCTION DUMP`, which says whether they
    /// still fit. Returns `false` if the payload has something else.
    pub fn libraries(self, visit: &mut dyn FnMut(Vec<u8>) -> bool) -> Result<bool, ReadError> {
        let mut source = self.typed_value;
        let mut input = Input::new(&mut source);
        while input.offset() < self.typed_value.len() as u64 {
            if input.byte()? != FUNCTION {
                return Ok(false);
            }
            let fits = visit(input.string()?);
            input.require(fits, "size of the libraries")?;
        }
        Ok(true)
    }

    pub fn is_string(self) -> bool {
        self.typed_value.first() == Some(&types::string::ENCODING.code)
    }

    /// Whether these bytes begin like a JSON document in an encoding that cannot be read.
    pub fn is_unknown_document(bytes: &[u8]) -> bool {
        let Some(mut rest) = bytes.strip_prefix(&[MODULE]) else { return false };
        Input::new(&mut rest).length().is_ok_and(|id| types::json::has_unknown_version(ModuleType(id)))
    }

    /// The type of a module's value, and the string of up to `bytes_max` with which its data begin.
    pub(crate) fn module_string(self, bytes_max: u64) -> Option<(ModuleType, Vec<u8>)> {
        let mut rest = self.typed_value.strip_prefix(&[MODULE])?;
        let mut input = Input::new(&mut rest);
        let id = ModuleType(input.length().ok()?);
        if input.length().ok()? != u64::from(module::STRING) {
            return None;
        }
        Some((id, input.string_up_to(bytes_max).ok()?.ok()?))
    }

    /// Calls `visit` with its parts. A value beyond the limits of the store is among them as
    /// [`Part::Unsupported`].
    pub fn read<E: From<ReadError>>(self, visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>) -> Result<(), E> {
        self.read_with(None, visit)
    }

    /// The same, but it ends with [`Cause::TooLarge`] as soon as it exceeds the budget.
    pub fn read_within<E: From<ReadError>>(
        self,
        budget: Budget,
        visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.read_with(Some(budget), visit)
    }

    fn read_with<E: From<ReadError>>(
        self,
        budget: Option<Budget>,
        visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut source = self.typed_value;
        let visit = &mut |item: Item<'_>| if let Item::Part(part) = item { visit(part) } else { Ok(()) };
        let mut reader = Reader {
            input: Input::with_budget(&mut source, budget.map_or(u64::MAX, |budget| budget.decompressed_bytes)),
            is_valkey: self.version >= VALKEY_VERSION,
            templates: Templates::default(),
            document_bytes_max: budget.map(|budget| budget.document_bytes),
            visit,
        };
        let code = reader.input.byte()?;
        let is_newer = self.version > *REDIS_VERSIONS.end() && self.version != VALKEY_VERSION;
        if is_newer && !reader.knows(code) {
            return reader.part(Part::Unsupported(&format!("a value of type {code} in RDB version {}", self.version)));
        }
        reader.value(code)?;
        Ok(reader.input.require(reader.input.offset() == self.typed_value.len() as u64, "end of the value")?)
    }
}

fn read_version(input: &mut Input<'_>) -> Result<u16, ReadError> {
    let header: [u8; 9] = input.array()?;
    let number = |digits: &[u8]| str::from_utf8(digits).ok()?.parse::<u16>().ok();
    let redis = header.strip_prefix(b"REDIS");
    let valkey = header.strip_prefix(b"VALKEY");
    match (redis.and_then(number), valkey.and_then(number)) {
        (Some(version), _) if REDIS_VERSIONS.contains(&version) => Ok(version),
        (_, Some(VALKEY_VERSION)) => Ok(VALKEY_VERSION),
        (Some(version), _) | (_, Some(version)) => {
            Err(ReadError { offset: input.offset(), cause: Cause::UnknownVersion(version) })
        }
        (None, None) => Err(ReadError { offset: 0, cause: Cause::Corrupt("header") }),
    }
}

pub(crate) struct Reader<'a, E> {
    pub(crate) input: Input<'a>,
    pub(crate) is_valkey: bool,
    pub(crate) templates: Templates,
    /// That of the [`Budget`], if it has one.
    pub(crate) document_bytes_max: Option<usize>,
    visit: &'a mut dyn FnMut(Item<'_>) -> Result<(), E>,
}

impl<E: From<ReadError>> Reader<'_, E> {
    fn records(&mut self) -> Result<(), E> {
        let mut database = 0;
        let mut deadline_ms = None;
        loop {
            match self.input.byte()? {
                END => return Ok(()),
                DATABASE => database = self.input.length()?,
                EXPIRY_MS => deadline_ms = self.input.optional_time()?,
                EXPIRY_SECONDS => {
                    deadline_ms = Some(u64::from(u32::from_le_bytes(self.input.array()?)) * 1000);
                }
                FREQUENCY => _ = self.input.byte()?,
                IDLE_TIME | RAM_RECENCY => self.input.skip_lengths(1)?,
                DATABASE_SIZES => self.input.skip_lengths(2)?,
                SLOT_SIZES => self.input.skip_lengths(3)?,
                PROPERTY => {
                    let name = self.input.string()?;
                    let value = self.input.string()?;
                    (self.visit)(Item::Property { name: &name, value: &value })?;
                }
                FUNCTION => (self.visit)(Item::Library(&self.input.string()?))?,
                MODULE_STATE => match module::skip_state(&mut self.input)?.as_deref() {
                    Some(module::INDEXES) => (self.visit)(Item::Indexes)?,
                    Some(name) => (self.visit)(Item::Unsupported(&format!("the state of the module type {name}")))?,
                    None => {}
                },
                TEMPLATE if !self.is_valkey => self.templates.read(&mut self.input)?,
                KEY_METADATA if self.is_valkey => {
                    self.input.skip_string()?;
                    let ranges_count = self.input.length()?;
                    self.input.skip_lengths(ranges_count.saturating_mul(2))?;
                }
                KEY_METADATA => (self.visit)(Item::Unsupported(module::skip_key_metadata(&mut self.input)?))?,
                code => {
                    // What follows an unknown opcode is no name.
                    self.input.require(self.knows(code), "type of a value")?;
                    let name = self.input.string()?;
                    (self.visit)(Item::Key { database, name: &name, deadline_ms: deadline_ms.take() })?;
                    self.value(code)?;
                    (self.visit)(Item::KeyEnd)?;
                }
            }
        }
    }

    fn knows(&self, code: u8) -> bool {
        code <= if self.is_valkey { VALKEY_CODE_MAX } else { REDIS_CODE_MAX }
    }

    fn value(&mut self, code: u8) -> Result<(), E> {
        if self.knows(code) && types::read(self, code)? {
            return Ok(());
        }
        match code {
            MODULE => {
                let id = ModuleType(self.input.length()?);
                if !types::read_of_module(self, id)? {
                    self.part(Part::Unsupported(&id.describe_value()))?;
                }
                Ok(module::skip_data(&mut self.input).map(drop)?)
            }
            OPAQUE_MODULE => {
                let what = ModuleType(self.input.length()?).describe_value();
                Err(self.input.unsupported(what).into())
            }
            ARRAY if self.knows(code) => {
                let what = module::skip_array(&mut self.input)?;
                self.part(Part::Unsupported(what))
            }
            _ => Err(self.input.corrupt("type of a value").into()),
        }
    }

    pub(crate) fn part(&mut self, part: Part<'_>) -> Result<(), E> {
        (self.visit)(Item::Part(part))
    }

    pub(crate) fn piece(&mut self, piece: Piece) -> Result<(), E> {
        self.part(Part::Piece(piece))
    }

    /// A string within a value. One that is too long is reported, and is `None`.
    pub(crate) fn element(&mut self) -> Result<Option<Bytes>, E> {
        match self.input.string_or_length()? {
            Ok(bytes) => Ok(Some(bytes.into_boxed_slice().into())),
            Err(length) => self.part(Part::Unsupported(&format!("a value of {length} bytes"))).map(|()| None),
        }
    }

    /// Reads a count, and then so many things.
    pub(crate) fn repeat(&mut self, mut read: impl FnMut(&mut Self) -> Result<(), E>) -> Result<(), E> {
        (0..self.input.length()?).try_for_each(|_| read(self))
    }

    /// Reads a packed string. `read` gets its next element, and takes those that belong to it.
    pub(crate) fn packed(
        &mut self,
        packing: Packing,
        mut read: impl FnMut(&mut Self, Bytes, &mut Packed<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(bytes) = self.element()? else { return Ok(()) };
        let mut packed = Packed::new(packing, &bytes).ok_or_else(|| self.input.corrupt(packing.name()))?;
        while let Some(first) = packed.next() {
            read(self, first.to_bytes(), &mut packed)?;
        }
        Ok(())
    }

    /// Reads one string of a collection whose elements are single strings.
    pub(crate) fn gather_one(&mut self, all: &mut Gathered<Bytes>) -> Result<(), E> {
        let Some(element) = self.element()? else { return Ok(()) };
        let bytes = element.len();
        all.add(self, element, bytes)
    }

    /// Reads a packed string of a collection whose elements are single strings.
    pub(crate) fn gather_packed(&mut self, packing: Packing, all: &mut Gathered<Bytes>) -> Result<(), E> {
        self.packed(packing, |reader, element, _| {
            let bytes = element.len();
            all.add(reader, element, bytes)
        })
    }
}
