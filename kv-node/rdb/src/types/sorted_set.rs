//! Sorted sets.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use kv_store::Kind;
use kv_store::journal::Edit;
use kv_store::unstable::description::Piece;
use kv_store::values::sorted_set::{Score, SortedSetRef};

use super::{Encoding, KindCommands};
use crate::commands::{KeyCommands, text};
use crate::fetch::{BOUNDED_COUNT_MAX, PAGE_COUNT, Reading, argument, items, pairs};
use crate::read::gathered::Gathered;
use crate::read::packed::{Element, Packing};
use crate::read::{ReadError, Reader};
use crate::write::encoder::Encoder;

/// Each score is a short text.
const WITH_TEXTS: u8 = 3;
const PLAIN: u8 = 5;
/// The packed forms have member and score in turn.
const ZIPLIST: u8 = 12;
const LISTPACK: u8 = 17;

pub(super) const ENCODING: Encoding = Encoding { code: PLAIN, version: 8 };

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::SortedSet,
    removal: Some("ZREM"),
    length: "ZCARD",
    bounded_length_max: BOUNDED_COUNT_MAX,
    fetch: |reading| fetch_from(reading, 0),
    fetch_outline: |_| {},
};

type Members = Gathered<(Bytes, Score)>;

fn piece(members: Vec<(Bytes, Score)>) -> Piece {
    Piece::Edit(Edit::Scores(members))
}

pub(super) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    let all = &mut Members::new(|members| vec![piece(members)]);
    match code {
        PLAIN | WITH_TEXTS => reader.repeat(|reader| read_member(reader, code == PLAIN, all))?,
        ZIPLIST => read_packed(reader, Packing::Ziplist, all)?,
        LISTPACK => read_packed(reader, Packing::Listpack, all)?,
        _ => return Ok(false),
    }
    all.pass_on(reader).map(|()| true)
}

fn read_member<E: From<ReadError>>(reader: &mut Reader<'_, E>, is_binary: bool, all: &mut Members) -> Result<(), E> {
    let member = reader.element()?.unwrap_or_default();
    let score = match is_binary {
        true => Score::new(f64::from_le_bytes(reader.input.array()?)),
        false => match reader.input.byte()? {
            253 => None,
            254 => Score::new(f64::INFINITY),
            255 => Score::new(f64::NEG_INFINITY),
            length => parse_score(&reader.input.bytes(length.into())?),
        },
    };
    let score = score.ok_or_else(|| reader.input.corrupt("score"))?;
    let bytes = member.len();
    all.add(reader, (member, score), bytes)
}

fn read_packed<E: From<ReadError>>(reader: &mut Reader<'_, E>, packing: Packing, all: &mut Members) -> Result<(), E> {
    reader.packed(packing, |reader, member, rest| {
        let score = match rest.next() {
            Some(Element::Integer(number)) => Score::new(number as f64),
            Some(Element::Bytes(text)) => parse_score(text),
            None => None,
        };
        let score = score.ok_or_else(|| reader.input.corrupt(packing.name()))?;
        let bytes = member.len();
        all.add(reader, (member, score), bytes)
    })
}

fn parse_score(text: &[u8]) -> Option<Score> {
    Score::new(str::from_utf8(text).ok()?.parse().ok()?)
}

pub(super) fn write(out: &mut Encoder<'_>, set: SortedSetRef<'_>) -> io::Result<()> {
    // A skip list is built fastest from its end.
    out.counted(set.range(0..u64::MAX).rev(), |out, (member, score)| {
        out.string(member)?;
        out.raw(&score.get().to_le_bytes())
    })
}

pub(super) fn add(out: &mut KeyCommands<'_>, members: &[(Bytes, Score)]) {
    // This is the shortest text that reads back as the same number.
    let scores: Vec<String> = members.iter().map(|(_, score)| format!("{:?}", score.get())).collect();
    let scored = scores.iter().zip(members).flat_map(|(score, (member, _))| [score.as_bytes(), &member[..]]);
    out.add_elements("ZADD", scored);
}

pub(super) fn remove_ranks(out: &mut KeyCommands<'_>, ranks: &Range<u64>) {
    out.add("ZREMRANGEBYRANK", &[&text(ranks.start), &text(ranks.end - 1)]);
}

/// Servers write a score with more or fewer digits, and zero with or without a sign. As a [`Score`]
/// it is the same.
fn fetch_from(reading: &mut Reading, first: usize) {
    let arguments = vec![argument(first), argument(first + PAGE_COUNT - 1), "WITHSCORES".into()];
    reading.ask("ZRANGE", arguments, move |reading, reply| {
        let page = pairs(items(reply));
        if page.len() == PAGE_COUNT {
            fetch_from(reading, first + PAGE_COUNT);
        }
        let scored = page.into_iter().filter_map(|(member, score)| Some((member, parse_score(&score)?)));
        reading.add(piece(scored.collect()));
    });
}
