//! An outcome with the collections that it shares, which [`Outcome::encode`] leaves out.
//!
//! ```text
//! whole      := bytes(outcome)  collection...          one for each value that is no string, in order
//! collection := seen:varint  count:varint  count x bytes(op)
//! ```
//!
//! The ops build the collection at the time `seen`, at which it was read. A value that was read
//! without its elements has none.

use std::convert::Infallible;
use std::slice;

use bytes::Bytes;
use kv_wal::Index;

use super::value::describe;
use crate::base::kind::Kind;
use crate::base::wire::{Reader, Sink};
use crate::keyspace::store::Store;
use crate::outcome::Outcome;
use crate::storage::value::{StoredValue, StoredValueRef};
use crate::types::piece::Extent;

/// The key and the level of the ops.
const KEY: &[u8] = b"k";
const LEVEL: u16 = 8;
/// A longer string is cheaper to share than to copy.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// Whether an outcome shares a collection or a long string with the store. Any other is whole after
/// [`Outcome::encode`], which takes time in proportion to the work of its op.
pub fn shares_much(outcome: &Outcome) -> bool {
    parts(outcome).iter().any(|part| match part {
        Outcome::Value(Some(stored)) => stored.kind != Kind::String || stored.as_ref().value.len() > COPIED_BYTES_MAX,
        Outcome::Previous { value: Some(value), .. } => value.len() > COPIED_BYTES_MAX,
        Outcome::Pairs(_) => true,
        _ => false,
    })
}

/// The most memory that an outcome keeps alive, once the store has replaced all that it shares.
pub fn size_bytes(outcome: &Outcome) -> u64 {
    let listed_bytes = if let Outcome::Transaction { outcomes, .. } = outcome { size_of_val(&outcomes[..]) } else { 0 };
    let shared_bytes: u64 = collections(outcome).map(|stored| stored.size_bytes()).sum();
    (outcome.encoded_bytes() + listed_bytes) as u64 + shared_bytes
}

/// Appends an outcome to `out`. That takes time in proportion to its [size](size_bytes).
pub fn encode(outcome: &Outcome, out: &mut Vec<u8>) {
    out.varint(outcome.encoded_bytes() as u64);
    outcome.encode(out);

    for stored in collections(outcome) {
        let seen_ms = stored.seen_ms();
        let mut ops = Vec::new();
        if stored.elements().is_some() {
            let Ok(()) = describe::<Infallible>(stored, Extent::Whole, &mut |piece| {
                piece.for_each_op(KEY, LEVEL, seen_ms, &mut |op| {
                    ops.push(op.encode().expect("a piece is within the limits"));
                    Ok(())
                })
            });
        }
        out.number(seen_ms).many(&ops, |out, op| out.bytes(op));
    }
}

/// Decodes exactly these bytes. `None` if [`encode`] has not made them.
pub fn decode(bytes: &Bytes) -> Option<Outcome> {
    let mut reader = Reader::new(bytes);
    let mut outcome = Outcome::decode(&bytes.slice_ref(read_bytes(&mut reader)?)).ok()?;

    let parts =
        if let Outcome::Transaction { outcomes, .. } = &mut outcome { outcomes } else { slice::from_mut(&mut outcome) };
    for part in parts {
        if let Outcome::Value(Some(stored)) = part
            && stored.kind != Kind::String
        {
            add_elements(stored, &mut reader)?;
        }
    }
    (reader.remaining() == 0).then_some(outcome)
}

fn parts(outcome: &Outcome) -> &[Outcome] {
    if let Outcome::Transaction { outcomes, .. } = outcome { outcomes } else { slice::from_ref(outcome) }
}

fn collections(outcome: &Outcome) -> impl Iterator<Item = StoredValueRef<'_>> {
    parts(outcome).iter().filter_map(|part| match part {
        Outcome::Value(Some(stored)) if stored.kind != Kind::String => Some(stored.as_ref()),
        _ => None,
    })
}

fn add_elements(stored: &mut StoredValue, reader: &mut Reader<'_>) -> Option<()> {
    let seen_ms = reader.varint()?;
    let mut store = Store::new([0; 32]);
    // At an earlier level, a wide hash would lose its order.
    store.set_level(Store::LEVEL_MAX);
    for index in 1..=reader.varint()? {
        if store.apply(Index::new(index), seen_ms, read_bytes(reader)?).is_failure() {
            return None;
        }
    }
    stored.held = store.get(KEY).and_then(|built| built.to_stored_with_elements().held);
    Some(())
}

fn read_bytes<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let count = usize::try_from(reader.varint()?).ok()?;
    reader.bytes(count)
}
