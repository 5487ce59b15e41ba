//! Checks for arbitrary input bytes (feature `testing`). The fuzz targets and the crate's own tests
//! call them.

use bytes::Bytes;
use kv_wal::Index;

use crate::checkpoint::{self, CheckpointMeta, reseal};
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::outcome::Outcome;
use crate::types::json::{Binary, BinaryRef};

/// Applies entries made of `data`: one byte by which the clock advances, two bytes with the length
/// of a command, and the command. Checks that each command that decodes has only this encoding,
/// that the store stays valid, and that it survives a checkpoint.
///
/// # Panics
///
/// If a check fails, which is a bug in this crate.
pub fn exercise_ops(data: &[u8]) {
    let mut store = Store::new([1; 32]);
    store.set_level(Store::LEVEL_MAX);
    // Otherwise nothing would be applied after the first rule.
    store.ignore_rules();
    let (mut rest, mut index) = (data, Index::ZERO);
    while let Some(([time, length @ ..], after)) = rest.split_first_chunk::<3>() {
        let length = usize::from(u16::from_le_bytes(*length)).min(after.len());
        let (command, after) = after.split_at(length);
        (rest, index) = (after, index.next());
        let stamp_ms = store.clock_ms() + u64::from(*time);
        apply(&mut store, index, stamp_ms, command);
    }
    let mut bytes = Vec::new();
    checkpoint::write(&store, &CheckpointMeta::default(), &mut bytes).expect("memory");
    let (mut again, _) = checkpoint::read(&mut &bytes[..]).expect("undamaged");
    again.set_level(Store::LEVEL_MAX);
    // Both stores must also agree after one more entry.
    for store in [&mut store, &mut again] {
        store.apply(index.next(), store.clock_ms() + 100, b"no op");
        store.invariants();
    }
    assert_eq!(again.digest(), store.digest());
}

fn apply(store: &mut Store, index: Index, stamp_ms: u64, command: &[u8]) {
    let op = Op::decode(command);
    if let Ok(op) = &op {
        assert_eq!(op.encode().as_deref(), Ok(command), "an op has one encoding");
        assert_eq!(Op::level_of(command), op.level());
    }
    let mut before = store.fork();
    let outcome = store.apply(index, stamp_ms, command);
    assert_eq!(outcome == Outcome::Invalid, op.is_err());
    if outcome.is_failure() {
        before.advance_clock(stamp_ms);
        assert_eq!(store.digest(), before.digest(), "an op that failed has changed nothing");
    }
    let mut bytes = Vec::new();
    outcome.encode(&mut bytes);
    assert_eq!(bytes.len(), outcome.encoded_bytes());
    assert_eq!(Outcome::decode(&Bytes::from(bytes)), Ok(outcome));
    store.invariants();
}

/// Decodes an outcome, and checks that it has only this encoding.
///
/// # Panics
///
/// If a check fails, which is a bug in this crate.
pub fn exercise_outcome(data: &[u8]) {
    if let Ok(outcome) = Outcome::decode(&Bytes::copy_from_slice(data)) {
        let mut bytes = Vec::new();
        outcome.encode(&mut bytes);
        assert_eq!(bytes, data, "an outcome has one encoding");
    }
}

/// Parses a JSON text. Checks that its value is valid, and that its text reads back as the same
/// one.
///
/// # Panics
///
/// If a check fails, which is a bug in this crate.
pub fn exercise_json(data: &[u8]) {
    if let Ok(value) = Binary::parse(data) {
        assert_eq!(BinaryRef::new(value.as_ref().as_bytes()), Some(value.as_ref()));
        assert_eq!(Binary::parse(&value.json().to_text()), Ok(value));
    }
}

/// Reads a checkpoint twice: as it is, and with all checksums corrected. Checks that every accepted
/// checkpoint gives a valid store.
///
/// # Panics
///
/// If a check fails, which is a bug in this crate.
pub fn exercise_checkpoint(data: &[u8]) {
    let mut sealed = data.to_vec();
    reseal::reseal(&mut sealed);
    for bytes in [data, &sealed] {
        if let Ok((store, meta)) = checkpoint::read(&mut &*bytes) {
            store.invariants();
            let mut again = Vec::new();
            checkpoint::write(&store, &meta, &mut again).expect("memory");
            assert_eq!(checkpoint::read(&mut &again[..]).expect("undamaged").0.digest(), store.digest());
        }
    }
}

#[cfg(test)]
mod tests;
