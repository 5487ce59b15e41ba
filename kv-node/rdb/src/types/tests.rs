//! A value of each kind, through RDB and commands.

use std::convert::Infallible;

use kv_store::journal::{ExpirySource, GroupEdit, ListEdit, StreamEdit};
use kv_store::unstable::description::{Extent, StreamPiece, describe};
use kv_store::unstable::json::{Binary, JsonChange, JsonPiece, PathRef};
use kv_store::values::End;
use kv_store::values::sorted_set::Score;
use kv_store::values::stream::{Deduplication, StreamId};
use kv_store::{Expiry, Index, Space, Store};

use super::*;
use crate::commands::{Command, Receiver};
use crate::ops::Builder;
use crate::read::{Part, Payload};
use crate::write::payload;

const KEY: &[u8] = b"k";

/// The pieces of a small value; `None` for a kind that has no sample yet.
fn sample(kind: Kind) -> Option<Vec<Piece>> {
    let edits = match kind {
        Kind::String => return Some(vec![Piece::String { value: "v".into(), deadline_ms: None }]),
        Kind::Hash => vec![
            Edit::Fields(vec![("f".into(), "v".into())]),
            Edit::FieldExpiry("f".into(), Some(9000), ExpirySource::Fixed),
        ],
        Kind::List => vec![Edit::List(ListEdit::Pushed(End::Back, vec!["b".into(), "a".into()]))],
        Kind::Set => vec![Edit::Members(vec!["b".into(), "a".into()])],
        Kind::SortedSet => vec![Edit::Scores(vec![("m".into(), Score::ONE)])],
        Kind::Stream => return Some(stream_sample()),
        Kind::Json => {
            let value = Binary::parse(br#"{"b":[1,0.1],"a":"\n"}"#).unwrap();
            return Some(vec![Piece::Json(JsonPiece::new(PathRef::ROOT, JsonChange::set(value.as_ref())))]);
        }
        _ => return None,
    };
    Some(edits.into_iter().map(Piece::Edit).collect())
}

/// A stream with a released entry, and the idempotency key of a deleted one.
fn stream_sample() -> Vec<Piece> {
    let [first, last] = [1, 2].map(|ms| StreamId { ms, sequence: 0 });
    let edits = [
        StreamEdit::Added(first, vec![("f".into(), "v".into())]),
        StreamEdit::Last { last, added_count: 2, greatest_removed: Some(last) },
        StreamEdit::Group("g".into(), GroupEdit::Position { last_delivered: first, read_count: Some(1), is_new: true }),
        StreamEdit::Remembered(last, "p".into(), "m".into()),
    ];
    let mut deduplication = Deduplication::default();
    deduplication.added_count = 7;
    deduplication.repeated_count = 3;
    let pending = vec![(first, 0, 4)];
    let others = [
        StreamPiece::Consumer { group: "g".into(), name: "".into(), seen_ms: 0, active_ms: None, pending },
        StreamPiece::Counters { deduplication, last },
    ];
    let edits = edits.into_iter().map(|edit| Piece::Edit(Edit::Stream(Box::new(edit))));
    edits.chain(others.map(Piece::Stream)).collect()
}

fn store_of(pieces: Vec<Piece>) -> Store {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    for (op, index) in ops_of(pieces).iter().zip(1..) {
        store.apply(Index::new(index), 0, op);
    }
    store
}

fn ops_of(pieces: Vec<Piece>) -> Vec<Vec<u8>> {
    let mut builder = Builder::new(Space::ZERO, KEY, Expiry::None);
    pieces.into_iter().for_each(|piece| builder.add(Part::Piece(piece)).unwrap());
    builder.take_ops().collect()
}

fn description(store: &Store) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let Ok(()) = describe::<Infallible>(store.view().get(KEY).unwrap(), Extent::Whole, &mut |piece| {
        pieces.push(piece);
        Ok(())
    });
    pieces
}

/// The pieces that are read from the `DUMP` payload of the key.
fn dumped(store: &Store, dialect: Dialect) -> Vec<Piece> {
    let bytes = payload(store.view().get(KEY).unwrap(), dialect);
    let mut pieces = Vec::new();
    let read = Payload::new(&bytes).unwrap().read::<ReadError>(&mut |part| {
        let Part::Piece(piece) = part else { panic!("{part:?}") };
        pieces.push(piece);
        Ok(())
    });
    read.map_or(Vec::new(), |()| pieces)
}

#[test]
fn every_kind_has_all_its_forms() {
    let mut lacking = Vec::new();
    for kind in Kind::ALL {
        if named(kind.name()).is_none() {
            lacking.push(format!("{kind:?} has no row in KINDS"));
        }
        let Some(store) = sample(kind).map(store_of) else {
            lacking.push(format!("{kind:?} has no sample in this file"));
            continue;
        };
        match dumped(&store, Dialect::Redis8) {
            pieces if pieces.is_empty() => lacking.push(format!("{kind:?} is missing in types::read")),
            pieces => assert_eq!(description(&store_of(pieces)), description(&store), "{kind:?}"),
        }
    }
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));
}

#[test]
fn released_entries_have_no_owner_after_a_plain_dump() {
    let owner = stream_sample().into_iter().find(|piece| matches!(piece, Piece::Stream(StreamPiece::Consumer { .. })));
    assert_eq!(dumped(&store_of(stream_sample()), Dialect::Redis).pop(), owner);
}

#[test]
fn a_large_collection_is_read_in_bounded_pieces() {
    let sizes = |count, bytes| {
        let values = vec![Bytes::from(vec![7; bytes]); count];
        let store = store_of(vec![Piece::Edit(Edit::List(ListEdit::Pushed(End::Back, values)))]);
        dumped(&store, Dialect::Redis).iter().map(|piece| data_bytes(piece) / bytes).collect::<Vec<_>>()
    };
    assert_eq!(sizes(2001, 1), [1000, 1000, 1]);
    assert_eq!(sizes(5, 32 << 10), [2, 2, 1]);
    assert_eq!(sizes(2, 65 << 10), [1, 1]);
}

#[test]
fn a_cluster_gets_newer_commands_with_their_fallbacks() {
    let store = store_of(stream_sample());
    let view = store.view();
    let mut lines = Vec::new();
    let out = &mut |command: Command<'_>| {
        let line = |words: &[&[u8]]| String::from_utf8(words.join(&b' ')).unwrap();
        let fallback = command.fallback.map(|words| format!(" or [{}]", line(words)));
        lines.push(line(command.words) + &fallback.unwrap_or_default());
    };
    let receiver = Receiver::Cluster { source: view.get(KEY).unwrap(), now_ms: 0 };
    let mut commands = KeyCommands { out, receiver, space: Space::ZERO, key: KEY };
    description(&store).iter().for_each(|piece| commands.add_piece(piece));
    let expected = [
        "XADD k 1-0 f v",
        "XSETID k 2-0 ENTRIESADDED 2 MAXDELETEDID 2-0",
        "XCFGSET k IDMP-DURATION 100 IDMP-MAXSIZE 100",
        "KV.XIDMPRECORD k p m 2-0",
        "XGROUP CREATE k g 1-0 MKSTREAM ENTRIESREAD 1",
        "XNACK k g FAIL IDS 1 1-0 RETRYCOUNT 4 FORCE or [XCLAIM k g  0 1-0 TIME 0 RETRYCOUNT 4 FORCE JUSTID]",
    ];
    assert_eq!(lines, expected);
}
