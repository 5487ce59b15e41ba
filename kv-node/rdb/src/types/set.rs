//! Sets.

use std::io;

use bytes::Bytes;
use kv_store::Kind;
use kv_store::journal::Edit;
use kv_store::unstable::description::Piece;
use kv_store::values::set::SetRef;

use super::{Encoding, KindCommands, slices};
use crate::commands::KeyCommands;
use crate::fetch::{BOUNDED_COUNT_MAX, Reading, bulk};
use crate::read::gathered::Gathered;
use crate::read::packed::Packing;
use crate::read::{ReadError, Reader};
use crate::write::encoder::Encoder;

const PLAIN: u8 = 2;
const INTSET: u8 = 11;
const LISTPACK: u8 = 20;

pub(super) const ENCODING: Encoding = Encoding { code: PLAIN, version: 6 };

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::Set,
    removal: Some("SREM"),
    length: "SCARD",
    bounded_length_max: BOUNDED_COUNT_MAX,
    fetch,
    fetch_outline: |_| {},
};

fn piece(members: Vec<Bytes>) -> Piece {
    Piece::Edit(Edit::Members(members))
}

pub(super) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    let all = &mut Gathered::new(|members| vec![piece(members)]);
    match code {
        PLAIN => reader.repeat(|reader| reader.gather_one(all))?,
        INTSET => reader.gather_packed(Packing::Intset, all)?,
        LISTPACK => reader.gather_packed(Packing::Listpack, all)?,
        _ => return Ok(false),
    }
    all.pass_on(reader).map(|()| true)
}

pub(super) fn write(out: &mut Encoder<'_>, set: SetRef<'_>) -> io::Result<()> {
    out.counted(set.iter(), Encoder::string)
}

pub(super) fn add(out: &mut KeyCommands<'_>, members: &[Bytes]) {
    out.add_elements("SADD", slices(members));
}

fn fetch(reading: &mut Reading) {
    reading.scan("SSCAN", "0".into(), |reading, page| reading.add(piece(page.iter().map(bulk).collect())));
}
