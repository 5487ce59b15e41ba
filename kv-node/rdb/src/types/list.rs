//! Lists.

use std::io;

use bytes::Bytes;
use kv_store::Kind;
use kv_store::journal::{Edit, ListEdit};
use kv_store::unstable::description::Piece;
use kv_store::values::End;
use kv_store::values::list::ListRef;

use super::{Encoding, KindCommands, slices};
use crate::commands::{KeyCommands, text};
use crate::fetch::{BOUNDED_COUNT_MAX, PAGE_COUNT, Reading, argument, bulk, items};
use crate::read::gathered::Gathered;
use crate::read::packed::Packing;
use crate::read::{ReadError, Reader};
use crate::write::encoder::Encoder;

const PLAIN: u8 = 1;
const ZIPLIST: u8 = 10;
const OF_ZIPLISTS: u8 = 14;
/// Each node is one large element, or a listpack.
const OF_NODES: u8 = 18;

pub(super) const ENCODING: Encoding = Encoding { code: PLAIN, version: 6 };

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::List,
    removal: None,
    length: "LLEN",
    bounded_length_max: BOUNDED_COUNT_MAX,
    fetch: |reading| fetch_from(reading, 0),
    fetch_outline: |_| {},
};

fn piece(values: Vec<Bytes>) -> Piece {
    Piece::Edit(Edit::List(ListEdit::Pushed(End::Back, values)))
}

pub(super) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    let all = &mut Gathered::new(|values| vec![piece(values)]);
    match code {
        PLAIN => reader.repeat(|reader| reader.gather_one(all))?,
        ZIPLIST => reader.gather_packed(Packing::Ziplist, all)?,
        OF_ZIPLISTS => reader.repeat(|reader| reader.gather_packed(Packing::Ziplist, all))?,
        OF_NODES => reader.repeat(|reader| match reader.input.length()? {
            1 => reader.gather_one(all),
            2 => reader.gather_packed(Packing::Listpack, all),
            _ => Err(reader.input.corrupt("node of a list").into()),
        })?,
        _ => return Ok(false),
    }
    all.pass_on(reader).map(|()| true)
}

pub(super) fn write(out: &mut Encoder<'_>, list: ListRef<'_>) -> io::Result<()> {
    out.counted(list.range(0..u64::MAX), Encoder::string)
}

pub(super) fn data_bytes(edit: &ListEdit) -> usize {
    if let ListEdit::Pushed(_, values) = edit { values.iter().map(Bytes::len).sum() } else { 0 }
}

pub(super) fn add_edit(out: &mut KeyCommands<'_>, edit: &ListEdit) {
    match edit {
        ListEdit::Pushed(End::Front, values) => out.add_elements("LPUSH", slices(values)),
        ListEdit::Pushed(End::Back, values) => out.add_elements("RPUSH", slices(values)),
        ListEdit::Popped(End::Front, count) => out.add("LTRIM", &[&text(count), b"-1"]),
        ListEdit::Popped(End::Back, count) => out.add("LTRIM", &[b"0", &text(-1 - i128::from(*count))]),
        ListEdit::Replaced(rank, value) => out.add("LSET", &[&text(rank), value]),
        ListEdit::Inserted { side: End::Front, pivot, value } => out.add("LINSERT", &[b"BEFORE", pivot, value]),
        ListEdit::Inserted { side: End::Back, pivot, value } => out.add("LINSERT", &[b"AFTER", pivot, value]),
        ListEdit::EqualRemoved(End::Front, count, value) => out.add("LREM", &[&text(count), value]),
        ListEdit::EqualRemoved(End::Back, count, value) => out.add("LREM", &[&text(-i128::from(*count)), value]),
    }
}

fn fetch_from(reading: &mut Reading, first: usize) {
    reading.ask("LRANGE", vec![argument(first), argument(first + PAGE_COUNT - 1)], move |reading, reply| {
        reading.add(piece(items(reply).iter().map(bulk).collect()));
        if items(reply).len() == PAGE_COUNT {
            fetch_from(reading, first + PAGE_COUNT);
        }
    });
}
