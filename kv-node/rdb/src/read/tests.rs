//! Encodings that today's Redis no longer writes, and corrupt input. `tests/data/import` has the
//! data of a real server.

use kv_store::journal::{Edit, ListEdit, StreamEdit};
use kv_store::unstable::description::StreamPiece;
use proptest::prelude::*;

use super::*;

/// Types with a value, and the parts that it has.
const SAMPLES: &[(&[u8], &str)] = &[
    (b"\x00\xc0\xfb", "-5"),
    (b"\x00\xc1\xe8\x03", "1000"),
    (b"\x00\xc2\xa0\x86\x01\x00", "100000"),
    (b"\x00\xc3\x05\x0a\x01ab\xc0\x01", "ababababab"),
    (b"\x01\x02\x01a\xc0\x07", "a 7"),
    (b"\x03\x02\x01a\x031.5\x01b\xff", "a=1.5 b=-inf"),
    (b"\x09\x0d\x02\x01a\x01\x01b_\x01c\x01\x00d\xff", "a=b c=d"),
    (b"\x0a\x15\x15\0\0\0\x0f\0\0\0\x03\0\0\x01a\x03\xf3\x02\xf0\xff\xff\xff\xff", "a 2 -1"),
    (b"\x0b\x0c\x02\0\0\0\x02\0\0\0\xfe\xff\x01\0", "-2 1"),
    (b"\x11\x0d\x0d\0\0\0\x02\0\x81a\x02\xdf\xff\x02\xff", "a=-1"),
    (b"\x16\x01\x09\x01a\x01b", "a=b a@9"),
    (b"\x18\x05\0\0\0\0\0\0\0\x02\x02\x01a\x01b\x00\x01c\x01d", "a=b c=d a@6"),
    (b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x00\x02\x01\x05\x01a\x00", "a value of the module type ReJSON-RL in its version 0"),
    (b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x08\xa1\x61a\xd8\x48\x42\x01\xff\x00", r#"[] JSON.SET {"a":[1,-1]}"#),
    (b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x01\xa1\x00", r#"a JSON document with the error "invalid CBOR""#),
    (b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x08[1e-400]\x00", "1e-400 [] JSON.SET [0.0]"),
    (b"\x1d\x00\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff\x0e\x0e\0\0\0\x03\0\x09\x01\x07\x01\x81x\x02\xff", "a=7 b=x"),
    (b"\x1f\x01\x02\x01a\x01b\xc0\x07\x01x", "a=7 b=x"),
    (b"\x1a\0\0\x05\0\0\0\0\0\x01\0\x09\x02\x01\x01p\x01\x01m\x05\0\x01\0", "empty end 9s*2 p/m=5-0 1+0"),
    (b"\x1c\x01\x01\x00\x00\x03\x01x", "a value of the type array"),
    (
        b"\x0f\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\x1d\x1d\0\0\0\x0a\0\x01\x01\x00\x01\x01\x01\x81a\x02\x00\x01\
          \x02\x01\x00\x01\x00\x01\x81b\x02\x04\x01\xff\x01\x01\x01\x01\x01g\x01\x01\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\
          \x07\0\0\0\0\0\0\0\x02\x01\x01c\x08\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01",
        "1-1:a=b end g c:1",
    ),
];

fn file(header: &str, value: &[u8]) -> Vec<u8> {
    let mut file = [header.as_bytes(), &value[..1], b"\x01k", &value[1..], &[END]].concat();
    file.extend(crc64(&file).to_le_bytes());
    file
}

fn read(mut file: &[u8]) -> Result<String, ReadError> {
    let mut words = Vec::new();
    read_file::<ReadError>(&mut file, &mut |item| {
        match item {
            Item::Part(Part::Piece(piece)) => words.push(shown(&piece)),
            Item::Part(Part::Unsupported(what) | Part::Rounded(what)) => words.push(what.to_owned()),
            _ => {}
        }
        Ok(())
    })?;
    Ok(words.join(" "))
}

fn shown(piece: &Piece) -> String {
    fn each<T>(all: &[T], show: impl Fn(&T) -> String) -> String {
        all.iter().map(show).collect::<Vec<_>>().join(" ")
    }
    let text = |bytes: &Bytes| bytes.escape_ascii().to_string();
    let field = |(name, value): &(Bytes, Bytes)| format!("{}={}", text(name), text(value));
    match piece {
        Piece::String { value, .. } => text(value),
        Piece::Edit(Edit::Members(all) | Edit::List(ListEdit::Pushed(_, all))) => each(all, text),
        Piece::Edit(Edit::Scores(all)) => each(all, |(member, score)| format!("{}={}", text(member), score.get())),
        Piece::Edit(Edit::Fields(all)) => each(all, field),
        Piece::Edit(Edit::FieldExpiry(name, Some(at_ms), _)) => format!("{}@{at_ms}", text(name)),
        Piece::Edit(Edit::Stream(edit)) => match &**edit {
            StreamEdit::Added(id, fields) => format!("{id}:{}", each(fields, field)),
            StreamEdit::Last { .. } => "end".to_owned(),
            StreamEdit::Group(name, _) => text(name),
            StreamEdit::Deduplicated(seconds, count) => format!("{seconds}s*{count}"),
            StreamEdit::Remembered(id, producer, message) => format!("{}/{}={id}", text(producer), text(message)),
            other => panic!("no description has {other:?}"),
        },
        Piece::Stream(StreamPiece::Empty) => "empty".to_owned(),
        Piece::Stream(StreamPiece::Consumer { name, pending, .. }) => format!("{}:{}", text(name), pending.len()),
        Piece::Stream(StreamPiece::Counters { deduplication, .. }) => {
            format!("{}+{}", deduplication.added_count, deduplication.repeated_count)
        }
        Piece::Edit(other) => panic!("no description has {other:?}"),
        Piece::Json(piece) => format!("{piece:?}"),
    }
}

#[test]
fn old_and_foreign_encodings_are_read() {
    for (value, expected) in SAMPLES {
        assert_eq!(read(&file("REDIS0012", value)).unwrap(), *expected);
    }
    let of_valkey = b"\x16\x02\x01a\x01b\x09\0\0\0\0\0\0\0\x01c\x01d\xff\xff\xff\xff\xff\xff\xff\xff";
    assert_eq!(read(&file("VALKEY080", of_valkey)).unwrap(), "a=b c=d a@9");
    let newer = read(&file("REDIS0099", of_valkey)).unwrap_err();
    assert_eq!(newer.to_string(), "at offset 9: RDB version 99 is not supported");
}

#[test]
fn the_opcode_of_redis_enterprise_is_skipped_and_an_unknown_one_is_named() {
    let with_opcode = |opcode| read(&[&b"REDIS0012"[..], &[opcode], b"\x40\x43\0\x01k\x01v", &[END], &[0; 8]].concat());
    assert_eq!(with_opcode(107).unwrap(), "v");
    assert_eq!(with_opcode(108).unwrap_err().to_string(), "corrupt at offset 10: invalid type of a value");
}

#[test]
fn a_template_with_too_many_names_is_refused() {
    let empty_names = [&b"REDIS0015\xf2\x01\x80\x00\x11\x00\x00"[..], &[0; 0x11_0000]].concat();
    assert!(read(&empty_names).unwrap_err().to_string().ends_with("expands to too many bytes"));
}

#[test]
fn hashes_get_their_names_from_the_templates_of_their_file() {
    let with_templates = |value: &[u8]| {
        let templates = b"REDIS0015\xf2\x09\x02\x01a\x01b\xf2\x03\x01\x01c";
        read(&[&templates[..], &value[..1], b"\x01k", &value[1..], &[END], &[0; 8]].concat())
    };
    let packed = |id| [&b"\x1e\x0e\x0e\0\0\0\x03\0"[..], &[id], b"\x01\x07\x01\x81x\x02\xff"].concat();
    assert_eq!(with_templates(&packed(9)).unwrap(), "a=7 b=x");
    assert_eq!(with_templates(b"\x20\x03\x01x").unwrap(), "c=x");
    assert!(with_templates(&packed(3)).unwrap_err().to_string().ends_with("number of values of a hash"));
    assert!(with_templates(&packed(4)).unwrap_err().to_string().ends_with("id of a hash template"));
}

#[test]
fn only_newer_payloads_may_lack_a_checksum_or_have_an_unknown_type() {
    let raw = |kind: u8, version: u8| [&[kind, 1, b'v', version, 0][..], &[0; 8]].concat();
    let is_unsupported = |payload: &[u8]| {
        let mut is_unsupported = false;
        let read = Payload::new(payload)?.read::<ReadError>(&mut |part| {
            is_unsupported = matches!(part, Part::Unsupported(_));
            Ok(())
        });
        read.ok().map(|()| is_unsupported)
    };
    let results = [raw(0, 14), raw(0, 15), raw(0, 16), raw(40, 15), raw(40, 16)].map(|one| is_unsupported(&one));
    assert_eq!(results, [None, Some(false), Some(false), None, Some(true)]);
}

#[test]
fn every_cut_and_every_changed_byte_is_refused() {
    for file in SAMPLES.iter().map(|(value, _)| file("REDIS0012", value)) {
        for at in 0..file.len() {
            assert_eq!(read(&file[..at]).unwrap_err().to_string(), format!("truncated at offset {at}"));
            let mut changed = file.clone();
            changed[at] ^= 0x80;
            assert!(read(&changed).is_err(), "byte {at} of {}", file.escape_ascii());
        }
    }
}

#[test]
fn compressed_strings_share_the_budget_of_their_payload() {
    let payload = Payload { typed_value: b"\x01\x02\xc3\x05\x0a\x01ab\xc0\x01\xc3\x05\x0a\x01ab\xc0\x01", version: 12 };
    let read = |decompressed_bytes| {
        payload.read_within::<ReadError>(Budget { decompressed_bytes, document_bytes: 0 }, &mut |_| Ok(()))
    };
    assert!(read(20).is_ok());
    assert!(matches!(read(19).unwrap_err().cause, Cause::TooLarge));
}

#[test]
fn a_document_beyond_the_budget_is_refused_before_its_first_piece() {
    let documents: [(u8, &[u8]); _] = [(3, b"[1.0,1.0,1.0]"), (4, b"\xd8\x54\x46\x00\x3c\x00\x3c\x00\x3c")];
    for (version, data) in documents {
        let value = [b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c", &[version, 5, data.len() as u8][..], data, &[0]].concat();
        let payload = Payload { typed_value: &value, version: 14 };
        let within = |document_bytes| Budget { decompressed_bytes: 0, document_bytes };
        assert!(payload.read_within::<ReadError>(within(26), &mut |_| Ok(())).is_ok());
        let refused = payload.read_within::<ReadError>(within(25), &mut |part| panic!("{part:?}"));
        assert!(matches!(refused.unwrap_err().cause, Cause::TooLarge));
    }
}

#[test]
fn a_stream_cannot_have_removed_an_id_after_its_last_one() {
    let stream = |removed_ms| file("REDIS0012", &[19, 0, 0, 5, 0, 0, 0, removed_ms, 0, 1, 0]);
    assert_eq!(read(&stream(5)).unwrap(), "empty end");
    assert!(read(&stream(6)).unwrap_err().to_string().ends_with("invalid end of a stream"));
}

proptest! {
    /// The checksum is right, so it hides no panic.
    #[test]
    fn any_changed_value_is_read_or_refused(changes: [(usize, u8); 3]) {
        for (value, _) in SAMPLES {
            let mut value = value.to_vec();
            for (at, byte) in changes {
                let at = at % value.len();
                value[at] = byte;
                let _ = read(&file("REDIS0012", &value));
            }
        }
    }
}
