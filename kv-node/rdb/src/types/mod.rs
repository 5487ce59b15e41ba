//! The data types. Each has a file or folder with all its forms: its encodings in RDB, the commands
//! that write it, and those that read it.
//!
//! This file hands a value, piece or edit to its type, without a catch-all. A new type does not
//! compile until it has an answer to each, and the tests name what else it lacks.

pub(crate) mod hash;
pub(crate) mod json;
mod list;
mod set;
mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;
use kv_store::journal::Edit;
use kv_store::unstable::description::{Piece, Value, changes_in};
use kv_store::{Kind, StoredValueRef};

use crate::commands::KeyCommands;
use crate::fetch::Reading;
use crate::ops::Unfit;
use crate::read::module::ModuleType;
use crate::read::{ReadError, Reader};
use crate::write::Dialect;
use crate::write::encoder::Encoder;

/// The form in which RDB has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Encoding {
    /// The byte that precedes the value.
    pub(crate) code: u8,
    /// The first version that has it, or the first one with `DUMP`.
    pub(crate) version: u16,
}

/// Data that only some servers can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extension {
    Documents,
    FieldTtls,
}

impl Extension {
    /// What a server needs to load a value.
    pub fn of_value(stored: StoredValueRef<'_>) -> Option<Extension> {
        match Value::of(stored) {
            Value::Json(_) => Some(Extension::Documents),
            Value::Hash(_) => hash::earliest_expiry_ms(stored).map(|_| Extension::FieldTtls),
            Value::String(_) | Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Stream(_) => None,
        }
    }

    /// What a server needs to run the commands for an edit, beyond what the key has needed so far.
    pub fn of_edit(edit: &Edit) -> Option<Extension> {
        if let Edit::Replaced(stored, _) = edit {
            return Extension::of_value(stored.as_ref());
        }
        matches!(edit, Edit::FieldExpiry(_, Some(_), _)).then_some(Extension::FieldTtls)
    }

    /// A command that only a server with the extension knows. It reads this key, which is absent.
    pub fn probe(self, key: &str) -> Vec<&str> {
        match self {
            Extension::Documents => vec!["JSON.TYPE", key],
            Extension::FieldTtls => vec!["HPTTL", key, "FIELDS", "1", key],
        }
    }

    /// The name of the data, and of the servers that can hold them.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            Extension::Documents => ("JSON documents", "a server with the JSON module"),
            Extension::FieldTtls => ("hash fields with TTLs", "Redis 7.4, Valkey 9 or a later release"),
        }
    }
}

/// What is needed of a type when only its kind or its name is known.
pub(crate) struct KindCommands {
    kind: Kind,
    /// The command that removes elements by their names, if they have any.
    removal: Option<&'static str>,
    /// The command that returns the length.
    pub(crate) length: &'static str,
    /// The greatest length at which a bounded reading takes the whole value.
    pub(crate) bounded_length_max: u64,
    /// Asks for the whole value.
    pub(crate) fetch: fn(&mut Reading),
    /// Asks for what a bounded reading takes of a longer value.
    pub(crate) fetch_outline: fn(&mut Reading),
}

/// [`Kind`] cannot be matched exhaustively here, so a test checks that each has its row.
static KINDS: &[KindCommands] =
    &[string::KIND, hash::KIND, list::KIND, set::KIND, sorted_set::KIND, stream::KIND, json::KIND];

/// The type for which `TYPE` replies with this name.
pub(crate) fn named(name: &str) -> Option<&'static KindCommands> {
    KINDS.iter().find(|row| row.kind.name() == name)
}

/// Reads a value with this code. Returns `false`, and has read nothing, if no type has the code.
pub(crate) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    Ok(string::read(reader, code)?
        || hash::read(reader, code)?
        || list::read(reader, code)?
        || set::read(reader, code)?
        || sorted_set::read(reader, code)?
        || stream::read::read(reader, code)?)
}

/// Reads the data of a module's value, but not their end. Returns `false`, and has read nothing, if
/// no type has the id.
pub(crate) fn read_of_module<E: From<ReadError>>(reader: &mut Reader<'_, E>, id: ModuleType) -> Result<bool, E> {
    json::read(reader, id)
}

/// The plain encodings are written: a server packs small collections itself, by its own settings.
pub(crate) fn encoding(stored: StoredValueRef<'_>, dialect: Dialect) -> Encoding {
    match Value::of(stored) {
        Value::String(_) => string::ENCODING,
        Value::Hash(_) => hash::encoding(stored, dialect),
        Value::List(_) => list::ENCODING,
        Value::Set(_) => set::ENCODING,
        Value::SortedSet(_) => sorted_set::ENCODING,
        Value::Stream(stream) => stream::write::encoding(stream, dialect),
        Value::Json(_) => json::ENCODING,
    }
}

/// Writes a value in its [`encoding`].
pub(crate) fn write(out: &mut Encoder<'_>, stored: StoredValueRef<'_>, dialect: Dialect) -> io::Result<()> {
    match Value::of(stored) {
        Value::String(bytes) => string::write(out, bytes),
        Value::Hash(hash) => hash::write(out, stored, hash, dialect),
        Value::List(list) => list::write(out, list),
        Value::Set(set) => set::write(out, set),
        Value::SortedSet(set) => sorted_set::write(out, set),
        Value::Stream(stream) => stream::write::write(out, stream, dialect),
        Value::Json(document) => json::write(out, document),
    }
}

/// Whether the store needs a piece that was read. Fails if it exceeds a limit that the encoding of
/// its ops does not check.
pub(crate) fn admit(piece: &Piece) -> Result<bool, Unfit> {
    match piece {
        Piece::Edit(Edit::Stream(edit)) => stream::admit_edit(edit),
        Piece::Stream(piece) => stream::admit(piece),
        Piece::Edit(_) | Piece::String { .. } | Piece::Json(_) => Ok(true),
    }
}

/// The bytes of the elements that a piece adds: a lower bound of what it takes in the store.
pub fn data_bytes(piece: &Piece) -> usize {
    let edit = match piece {
        Piece::String { value, .. } => return value.len(),
        Piece::Stream(_) => return 0,
        Piece::Json(piece) => return piece.parts().1.added_bytes(),
        Piece::Edit(edit) => edit,
    };
    match edit {
        Edit::Fields(fields) => flat(fields).map(<[u8]>::len).sum(),
        Edit::Members(members) => members.iter().map(Bytes::len).sum(),
        Edit::Scores(members) => members.iter().map(|(member, _)| member.len()).sum(),
        Edit::List(edit) => list::data_bytes(edit),
        Edit::Stream(edit) => stream::data_bytes(edit),
        Edit::Replaced(..) | Edit::Removed | Edit::Expired | Edit::Copied { .. } | Edit::Expiry(..) => 0,
        Edit::Bytes(..) | Edit::FieldExpiry(..) | Edit::FieldsExpired(_) => 0,
        Edit::NamesRemoved(..) | Edit::RanksRemoved(_) => 0,
    }
}

pub(crate) fn add_piece(out: &mut KeyCommands<'_>, piece: &Piece) {
    match piece {
        Piece::Edit(edit) => add_edit(out, edit),
        Piece::String { value, deadline_ms } => string::set(out, value, *deadline_ms, false),
        Piece::Stream(piece) => stream::commands::add_piece(out, piece),
        Piece::Json(piece) => json::add_piece(out, piece),
    }
}

pub(crate) fn add_edit(out: &mut KeyCommands<'_>, edit: &Edit) {
    let is_understood = |piece: &Piece| match piece {
        Piece::Json(piece) => json::is_understood(out.dialect(), piece),
        Piece::Edit(_) | Piece::String { .. } | Piece::Stream(_) => true,
    };
    if let Some(pieces) = changes_in(edit).filter(|pieces| pieces.iter().all(is_understood)) {
        return pieces.iter().for_each(|piece| add_piece(out, piece));
    }
    match edit {
        Edit::Replaced(stored, _) => out.replace(stored.as_ref()),
        Edit::Removed | Edit::Expired => out.add("DEL", &[]),
        Edit::Copied { space, key, removes_source } => out.copy(*space, key, *removes_source),
        Edit::Expiry(at_ms, _) => out.expire(*at_ms),
        Edit::Bytes(offset, bytes) => string::set_range(out, *offset, bytes),
        Edit::Fields(fields) => hash::set(out, fields),
        Edit::FieldExpiry(name, at_ms, _) => hash::expire(out, name, *at_ms),
        Edit::FieldsExpired(names) => remove_names(out, Kind::Hash, names),
        Edit::Members(members) => set::add(out, members),
        Edit::Scores(members) => sorted_set::add(out, members),
        Edit::NamesRemoved(kind, names) => remove_names(out, *kind, names),
        Edit::RanksRemoved(ranks) => sorted_set::remove_ranks(out, ranks),
        Edit::List(edit) => list::add_edit(out, edit),
        Edit::Stream(edit) => stream::commands::add_edit(out, edit),
    }
}

fn remove_names(out: &mut KeyCommands<'_>, kind: Kind, names: &[Bytes]) {
    let removal = named(kind.name()).and_then(|row| row.removal).expect("its elements have names");
    out.add_elements(removal, slices(names));
}

pub(crate) fn add_at_once(out: &mut KeyCommands<'_>, stored: StoredValueRef<'_>, if_absent: bool) -> bool {
    match Value::of(stored) {
        Value::String(bytes) => string::set(out, bytes, stored.deadline_ms, if_absent),
        Value::Hash(_) | Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Stream(_) | Value::Json(_) => {
            return false;
        }
    }
    true
}

pub(crate) fn complete(out: &mut KeyCommands<'_>, stored: StoredValueRef<'_>) {
    match Value::of(stored) {
        Value::Stream(stream) => stream::commands::complete(out, stream),
        Value::String(_) | Value::Hash(_) | Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Json(_) => {}
    }
}

pub(crate) fn have_all_elements_expired(stored: StoredValueRef<'_>, now_ms: u64) -> bool {
    match Value::of(stored) {
        Value::Hash(hash) => hash::has_expired(hash, now_ms),
        Value::String(_) | Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Stream(_) | Value::Json(_) => {
            false
        }
    }
}

fn slices(all: &[Bytes]) -> impl Iterator<Item = &[u8]> {
    all.iter().map(|one| &one[..])
}

/// Names and values in turn.
fn flat(fields: &[(Bytes, Bytes)]) -> impl Iterator<Item = &[u8]> {
    fields.iter().flat_map(|(name, value)| [&name[..], &value[..]])
}
