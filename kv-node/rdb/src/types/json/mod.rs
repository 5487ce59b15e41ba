//! JSON documents. Redis and Valkey have them as a type of a module, whose data is one string: the
//! JSON text, or since Redis 8.8 [CBOR](cbor).

mod cbor;
mod exact;
mod half;
mod rounding;

use std::io;

use kv_node_resp::Frame;
use kv_store::Kind;
use kv_store::unstable::JsonRefExt;
use kv_store::unstable::description::Piece;
use kv_store::unstable::json::{Binary, JsonChange, JsonPiece, PathRef, Step, Writer};
use kv_store::values::json::{DOCUMENT_BYTES_MAX, JsonKind, JsonRef, Number};

use self::cbor::CborError;
pub use self::exact::DocumentText;
pub use self::rounding::first_rounded_number;
use super::{Encoding, KindCommands};
use crate::commands::{Command, KeyCommands, Receiver, text};
use crate::fetch::Reading;
use crate::read::module::{END, ModuleType, STRING};
use crate::read::{Cause, MODULE, Part, ReadError, Reader};
use crate::write::Dialect;
use crate::write::encoder::Encoder;

const VERSION: u16 = 3;
/// This version has the same text, and then the name of an index that nothing uses.
const VERSION_WITH_INDEX: u16 = 2;
const VERSION_WITH_CBOR: u16 = 4;

/// The longest text of a document that can be stored. An escape takes six bytes.
const TEXT_BYTES_MAX: u64 = 6 * DOCUMENT_BYTES_MAX;

/// The command that returns the text of a document.
pub const DOCUMENT_COMMAND: &str = "JSON.GET";

pub(super) const ENCODING: Encoding = Encoding { code: MODULE, version: 8 };

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::Json,
    removal: None,
    // No command tells a size on which all servers agree, so every reading takes the whole
    // document.
    length: "EXISTS",
    bounded_length_max: 1,
    fetch,
    fetch_outline: |_| {},
};

pub(super) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, id: ModuleType) -> Result<bool, E> {
    if id.name() != Kind::Json.name() {
        return Ok(false);
    }
    if has_unknown_version(id) {
        let what = format!("a value of the module type {} in its version {}", id.name(), id.version());
        return reader.part(Part::Unsupported(&what)).map(|()| true);
    }

    let is_string = reader.input.length()? == u64::from(STRING);
    reader.input.require(is_string, "JSON document")?;
    let data = match reader.input.string_up_to(TEXT_BYTES_MAX)? {
        Ok(data) => data,
        Err(length) => {
            return reader.part(Part::Unsupported(&format!("a JSON document of {length} bytes"))).map(|()| true);
        }
    };

    let is_cbor = id.version() == VERSION_WITH_CBOR;
    let bytes_max = reader.document_bytes_max.unwrap_or(DOCUMENT_BYTES_MAX as usize);
    match if is_cbor { parse_cbor(&data, bytes_max) } else { parse(&data, bytes_max) } {
        Ok(value) => {
            let rounded = if is_cbor { None } else { first_rounded_number(&data) };
            describe(&value, rounded, &mut |part| reader.part(part))?;
        }
        Err(Unreadable::TooLarge) if reader.document_bytes_max.is_some() => {
            return Err(reader.input.error(Cause::TooLarge).into());
        }
        Err(unreadable) => reader.part(Part::Unsupported(&unreadable.to_string()))?,
    }
    Ok(true)
}

/// What a document is that cannot be stored.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error("a JSON document of more than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("a JSON document with the error \"{0}\"")]
    Invalid(String),
}

fn parse(text: &[u8], bytes_max: usize) -> Result<Binary, Unreadable> {
    match Binary::parse_within(text, bytes_max) {
        Ok(value) => value.ok_or(Unreadable::TooLarge),
        Err(error) => Err(Unreadable::Invalid(error.to_string())),
    }
}

fn parse_cbor(data: &[u8], bytes_max: usize) -> Result<Binary, Unreadable> {
    match cbor::to_text(data, bytes_max) {
        Ok(text) => parse(&text, bytes_max),
        Err(CborError::TooLarge) => Err(Unreadable::TooLarge),
        Err(error) => Err(Unreadable::Invalid(error.to_string())),
    }
}

/// Whether this is the type of documents, in an encoding that cannot be read.
pub(crate) fn has_unknown_version(id: ModuleType) -> bool {
    id.name() == Kind::Json.name() && ![VERSION_WITH_INDEX, VERSION, VERSION_WITH_CBOR].contains(&id.version())
}

/// Calls `visit` with the parts of the document that has this JSON text.
pub fn read_text<E>(text: &[u8], visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>) -> Result<(), E> {
    match parse(text, DOCUMENT_BYTES_MAX as usize) {
        Ok(value) => describe(&value, first_rounded_number(text), visit),
        Err(unreadable) => visit(Part::Unsupported(&unreadable.to_string())),
    }
}

fn describe<E>(
    value: &Binary,
    rounded: Option<&str>,
    visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>,
) -> Result<(), E> {
    if let Some(number) = rounded {
        visit(Part::Rounded(number))?;
    }
    value.json().describe(&mut |piece| visit(Part::Piece(Piece::Json(piece))))
}

pub(super) fn write(out: &mut Encoder<'_>, document: JsonRef<'_>) -> io::Result<()> {
    out.lengths([ModuleType::new(Kind::Json.name(), VERSION).0, STRING.into()])?;
    out.string(&document.to_text())?;
    out.byte(END)
}

pub(super) fn add_piece(out: &mut KeyCommands<'_>, piece: &JsonPiece) {
    let (plain, change) = piece.parts();
    let path = &path_text(plain)[..];
    match change {
        JsonChange::Set { value, if_present: None } => out.add("JSON.SET", &[path, &value.json().to_text()]),
        JsonChange::Extend(members) => set_members(out, plain, members.json()),
        JsonChange::Remove => out.add("JSON.DEL", &[path]),
        JsonChange::Append(more) => {
            let quoted = Binary::of(|out| out.string(more.as_bytes())).json().to_text();
            out.add("JSON.STRAPPEND", &[path, &quoted]);
        }
        JsonChange::Insert { index, items } => {
            let items = items.json().children().map(|(_, item)| item.to_text());
            let rest: Vec<Vec<u8>> = index.map(text).into_iter().chain(items).collect();
            let arguments: Vec<&[u8]> = [path].into_iter().chain(rest.iter().map(Vec::as_slice)).collect();
            out.add(if index.is_some() { "JSON.ARRINSERT" } else { "JSON.ARRAPPEND" }, &arguments);
        }
        JsonChange::Pop(index) => out.add("JSON.ARRPOP", &[path, &text(index)]),
        JsonChange::Trim { first, last } => out.add("JSON.ARRTRIM", &[path, &text(first), &text(last)]),
        JsonChange::Set { .. }
        | JsonChange::Merge(_)
        | JsonChange::Clear
        | JsonChange::Toggle
        | JsonChange::Add(_)
        | JsonChange::Multiply(_) => unreachable!("a piece has no condition, and computes nothing"),
    }
}

/// `JSON.MERGE` would drop the members that are `null`.
fn set_members(out: &mut KeyCommands<'_>, object: PathRef<'_>, members: JsonRef<'_>) {
    for (name, value) in members.children() {
        let path = path_text(object.join(Step::Member(name)).as_ref());
        let elements = [out.key, &path, &value.to_text()];
        match out.receiver {
            // A cluster takes each triple after the one before it, so it can get many at once.
            Receiver::Cluster { .. } => {
                (out.out)(Command { space: out.space, words: &[b"JSON.MSET"], elements: &elements, fallback: None });
            }
            Receiver::Replica(_) => out.add("JSON.SET", &elements[1..]),
        }
    }
}

/// Whether the receiver is certain to read the paths in the commands for a piece. Modules differ
/// in escapes: that of Valkey refuses a control character, and a name that ends with a backslash.
pub(super) fn is_understood(dialect: Dialect, piece: &JsonPiece) -> bool {
    let is_simple = |name: &[u8]| !name.iter().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\'));
    let (path, change) = piece.parts();
    let has_simple_members = match change {
        JsonChange::Extend(members) => members.json().children().all(|(name, _)| is_simple(name)),
        _ => true,
    };
    let has_simple_path = path.steps().all(|step| !matches!(step, Step::Member(name) if !is_simple(name)));
    // Among replicas, only the importer of another cluster asks for this dialect.
    dialect == Dialect::Redis8 || has_simple_path && has_simple_members
}

/// A plain path as JSONPath.
fn path_text(path: PathRef<'_>) -> Vec<u8> {
    let mut out = b"$".to_vec();
    for step in path.steps() {
        match step {
            Step::Item(index) => out.extend(format!("[{index}]").bytes()),
            Step::Member(name) => {
                out.extend(b"[\"");
                for &byte in name {
                    if matches!(byte, b'"' | b'\\') {
                        out.push(b'\\');
                    }
                    out.push(byte);
                }
                out.extend(b"\"]");
            }
        }
    }
    out
}

fn fetch(reading: &mut Reading) {
    reading.is_document = true;
    reading.ask(DOCUMENT_COMMAND, Vec::new(), |reading, reply| {
        let Frame::Bulk(text) = reply else { return };
        let Ok(value) = Binary::parse(text) else {
            // It differs from every document that can be stored here.
            return reading.add(Piece::String { value: text.clone(), deadline_ms: None });
        };
        reading.is_rounded = first_rounded_number(text).is_some();
        let Ok(()) = comparable(value.json()).json().describe(&mut |piece| {
            reading.add(Piece::Json(piece));
            Ok::<_, std::convert::Infallible>(())
        });
    });
}

/// After the same commands, servers may differ in the order of members, and in whether a whole
/// number has a fraction of zero.
fn comparable(value: JsonRef<'_>) -> Binary {
    Binary::of(|out| write_comparable(out, value))
}

fn write_comparable(out: &mut Writer, value: JsonRef<'_>) {
    match (value.kind(), value.number()) {
        (kind @ JsonKind::Array, _) => {
            out.container(kind, |out| value.children().for_each(|(_, item)| write_comparable(out, item)));
        }
        (kind @ JsonKind::Object, _) => out.container(kind, |out| {
            let mut members: Vec<_> = value.children().collect();
            members.sort_unstable_by_key(|(name, _)| *name);
            for (name, member) in members {
                out.name(name);
                write_comparable(out, member);
            }
        }),
        (_, Some(number)) if number.integer().is_none() && number.to_double().fract() == 0.0 => {
            out.number(Number::of_integer(number.to_double() as i128).unwrap_or(number));
        }
        _ => out.copy(value),
    }
}
