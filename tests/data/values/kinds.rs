//! For each kind, how its values are written and read. A new kind needs a row in both tables.

use kv_store::Kind;

use super::replies::{self, Reader};
use super::writer::Form;
use super::{forms, json, streams};

const GENERATORS: &[(Kind, &[Form])] = &[
    (Kind::String, forms::STRINGS),
    (Kind::Hash, forms::HASHES),
    (Kind::List, forms::LISTS),
    (Kind::Set, forms::SETS),
    (Kind::SortedSet, forms::SORTED_SETS),
    (Kind::Stream, streams::FORMS),
    (Kind::Json, json::FORMS),
];

/// Sends the commands that show a value, and notes their replies.
type Read = fn(&mut Reader<'_>);

const READERS: &[(Kind, Read)] = &[
    (Kind::String, replies::string),
    (Kind::Hash, replies::hash),
    (Kind::List, replies::list),
    (Kind::Set, replies::set),
    (Kind::SortedSet, replies::sorted_set),
    (Kind::Stream, replies::stream),
    (Kind::Json, replies::json),
];

fn row<T: Copy>(table: &[(Kind, T)], kind: Kind) -> Option<T> {
    table.iter().find(|(of, _)| *of == kind).map(|(_, row)| *row)
}

pub(super) fn forms_of(kind: Kind) -> &'static [Form] {
    row(GENERATORS, kind).unwrap_or_default()
}

pub(super) fn reader_of(kind: Kind) -> Read {
    row(READERS, kind).unwrap_or_else(|| panic!("{kind:?} lacks reading commands"))
}

#[test]
fn every_kind_is_written_and_read() {
    let mut lacking = Vec::new();
    for kind in Kind::ALL {
        if forms_of(kind).is_empty() {
            lacking.push(format!("{kind:?} lacks a generator: a row in GENERATORS, with forms of its values"));
        }
        if row(READERS, kind).is_none() {
            lacking.push(format!("{kind:?} lacks reading commands: a row in READERS"));
        }
    }
    assert!(lacking.is_empty(), "in {}:\n{}", file!(), lacking.join("\n"));
}
