//! Reads arbitrary bytes as an RDB file, and as a `DUMP` payload with the right checksum.

#![no_main]

use kv_node_rdb::crc64_after;
use kv_node_rdb::read::{Item, Part, Payload, ReadError, read_file};
use kv_store::journal::{Edit, StreamEdit};
use kv_store::unstable::description::Piece;
use kv_store::values::stream::StreamId;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut rest = data;
    let read = read_file(&mut rest, &mut |item| if let Item::Part(part) = item { check(&part) } else { Ok(()) });
    let taken_bytes = (data.len() - rest.len()) as u64;
    match read {
        Ok(length) => assert_eq!(length, taken_bytes),
        Err(error) => assert!(error.offset <= taken_bytes),
    }
    let payload = [data, &crc64_after(0, data).to_le_bytes()].concat();
    if let Some(payload) = Payload::new(&payload) {
        let _ = payload.read(&mut |part| check(&part));
    }
});

/// What the builder of ops relies on.
fn check(part: &Part<'_>) -> Result<(), ReadError> {
    if let Part::Piece(Piece::Edit(Edit::Stream(edit))) = part
        && let StreamEdit::Added(id, _) = **edit
    {
        assert!(id > StreamId::ZERO);
    }
    Ok(())
}
