//! Values, by the byte of their type. Most begin with the number of their elements, or are one
//! [packed](super::packed) string.

use super::packed::{Element, Encoding, Packed};
use super::{Part, ReadError, Reader, module};

pub(super) const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET_WITH_TEXTS: u8 = 3;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
/// Only the module can find the end of such a value.
const OPAQUE_MODULE: u8 = 6;
const MODULE: u8 = 7;
const HASH_ZIPMAP: u8 = 9;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const STREAM_1: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
const STREAM_2: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_3: u8 = 21;
/// Of Valkey 9, or in another form of the release candidates of Redis 7.4.
const HASH_WITH_TTLS: u8 = 22;
const HASH_LISTPACK_WITH_TTLS: u8 = 23;
/// These two begin with the earliest expiry time.
const HASH_WITH_EARLIEST: u8 = 24;
const HASH_LISTPACK_WITH_EARLIEST: u8 = 25;
const STREAM_4: u8 = 26;
const STREAM_5: u8 = 27;
const ARRAY: u8 = 28;
/// These four are hashes with a [template](super::template).
const HASH_LISTPACK_WITH_TEMPLATE: u8 = 29;
const HASH_LISTPACK_OF_TEMPLATE: u8 = 30;
const HASH_WITH_TEMPLATE: u8 = 31;
const HASH_OF_TEMPLATE: u8 = 32;

pub(super) fn is_known(kind: u8, is_valkey: bool) -> bool {
    kind <= if is_valkey { HASH_WITH_TTLS } else { HASH_OF_TEMPLATE }
}

/// What the elements of a packed string are.
#[derive(Clone, Copy)]
enum Shape {
    List,
    Set,
    /// Member and score in turn.
    SortedSet,
    /// Field and value in turn.
    Hash,
    /// Field, value, and expiry time or 0.
    HashWithTtls,
}

/// Where a hash that is not packed has the expiry times of its fields.
#[derive(Clone, Copy)]
enum Deadlines {
    None,
    /// Before the field, as a length that counts from this time. 0 means none.
    Before(u64),
    After,
}

impl<E: From<ReadError>> Reader<'_, E> {
    pub(super) fn value(&mut self, kind: u8) -> Result<(), E> {
        match kind {
            STRING => self.single(|bytes| Part::String(bytes)),
            LIST => self.repeat(|reader| reader.single(|bytes| Part::ListElement(bytes))),
            LIST_ZIPLIST => self.packed(Encoding::Ziplist, Shape::List),
            LIST_OF_ZIPLISTS => self.repeat(|reader| reader.packed(Encoding::Ziplist, Shape::List)),
            LIST_OF_LISTPACKS => self.repeat(Self::list_node),
            SET => self.repeat(|reader| reader.single(|bytes| Part::SetMember(bytes))),
            SET_INTSET => self.packed(Encoding::Intset, Shape::Set),
            SET_LISTPACK => self.packed(Encoding::Listpack, Shape::Set),
            SORTED_SET | SORTED_SET_WITH_TEXTS => self.repeat(|reader| reader.scored(kind == SORTED_SET)),
            SORTED_SET_ZIPLIST => self.packed(Encoding::Ziplist, Shape::SortedSet),
            SORTED_SET_LISTPACK => self.packed(Encoding::Listpack, Shape::SortedSet),
            HASH => self.hash(Deadlines::None),
            HASH_ZIPMAP => self.packed(Encoding::Zipmap, Shape::Hash),
            HASH_ZIPLIST => self.packed(Encoding::Ziplist, Shape::Hash),
            HASH_LISTPACK => self.packed(Encoding::Listpack, Shape::Hash),
            STREAM_1 => self.stream(1),
            STREAM_2 => self.stream(2),
            STREAM_3 => self.stream(3),
            MODULE => {
                let what = module::describe_value(&mut self.input)?;
                module::skip_data(&mut self.input)?;
                self.part(Part::Unsupported(&what))
            }
            OPAQUE_MODULE => {
                let what = module::describe_value(&mut self.input)?;
                Err(self.input.unsupported(what).into())
            }
            HASH_WITH_TTLS if self.is_valkey => self.hash(Deadlines::After),
            _ if self.is_valkey => Err(self.input.corrupt("type of a value").into()),
            HASH_WITH_TTLS => self.hash(Deadlines::Before(0)),
            HASH_WITH_EARLIEST => {
                let earliest_ms = self.input.optional_time()?.unwrap_or(0);
                self.hash(Deadlines::Before(earliest_ms.saturating_sub(1)))
            }
            HASH_LISTPACK_WITH_TTLS => self.packed(Encoding::Listpack, Shape::HashWithTtls),
            HASH_LISTPACK_WITH_EARLIEST => {
                self.input.optional_time()?;
                self.packed(Encoding::Listpack, Shape::HashWithTtls)
            }
            STREAM_4 => self.stream(4),
            STREAM_5 => self.stream(5),
            ARRAY => self.skip_array(),
            HASH_LISTPACK_WITH_TEMPLATE => self.packed_hash_with_template(),
            HASH_LISTPACK_OF_TEMPLATE => self.packed_hash_of_template(),
            HASH_WITH_TEMPLATE => self.hash_with_template(),
            HASH_OF_TEMPLATE => self.hash_of_template(),
            _ => Err(self.input.corrupt("type of a value").into()),
        }
    }

    /// Reads a count, and then so many things.
    pub(super) fn repeat(&mut self, mut read: impl FnMut(&mut Self) -> Result<(), E>) -> Result<(), E> {
        (0..self.input.length()?).try_for_each(|_| read(self))
    }

    fn single(&mut self, part: fn(&[u8]) -> Part<'_>) -> Result<(), E> {
        self.element()?.map_or(Ok(()), |bytes| self.part(part(&bytes)))
    }

    fn list_node(&mut self) -> Result<(), E> {
        match self.input.length()? {
            1 => self.single(|bytes| Part::ListElement(bytes)),
            2 => self.packed(Encoding::Listpack, Shape::List),
            _ => Err(self.input.corrupt("node of a list").into()),
        }
    }

    fn scored(&mut self, is_binary: bool) -> Result<(), E> {
        let member = self.element()?.unwrap_or_default();
        let score = match is_binary {
            true => Some(f64::from_le_bytes(self.input.array()?)),
            false => match self.input.byte()? {
                253 => None,
                254 => Some(f64::INFINITY),
                255 => Some(f64::NEG_INFINITY),
                length => score_of(Element::Bytes(&self.input.bytes(length.into())?)),
            },
        };
        let score = score.filter(|score| !score.is_nan()).ok_or_else(|| self.input.corrupt("score"))?;
        self.part(Part::Scored(&member, score))
    }

    fn hash(&mut self, deadlines: Deadlines) -> Result<(), E> {
        self.repeat(|reader| {
            let mut deadline_ms = None;
            if let Deadlines::Before(base_ms) = deadlines {
                deadline_ms = Some(reader.input.length()?).filter(|ms| *ms != 0).map(|ms| base_ms.saturating_add(ms));
            }
            let name = reader.element()?.unwrap_or_default();
            let value = reader.element()?.unwrap_or_default();
            if let Deadlines::After = deadlines {
                deadline_ms = reader.input.optional_time()?;
            }
            reader.part(Part::Field { name: &name, value: &value, deadline_ms })
        })
    }

    fn packed(&mut self, encoding: Encoding, shape: Shape) -> Result<(), E> {
        let Some(bytes) = self.element()? else { return Ok(()) };
        let mut packed = Packed::new(encoding, &bytes).ok_or_else(|| self.input.corrupt(encoding.name()))?;
        while let Some(first) = packed.next() {
            let first = first.bytes();
            let corrupt = || self.input.corrupt(encoding.name());
            match shape {
                Shape::List => self.part(Part::ListElement(&first))?,
                Shape::Set => self.part(Part::SetMember(&first))?,
                Shape::SortedSet => {
                    let score = packed.next().and_then(score_of).ok_or_else(corrupt)?;
                    self.part(Part::Scored(&first, score))?;
                }
                Shape::Hash | Shape::HashWithTtls => {
                    let value = packed.next().ok_or_else(corrupt)?.bytes();
                    let deadline_ms = match shape {
                        Shape::Hash => 0,
                        _ => packed.next().and_then(|ms| u64::try_from(ms.integer()?).ok()).ok_or_else(corrupt)?,
                    };
                    let deadline_ms = (deadline_ms != 0).then_some(deadline_ms);
                    self.part(Part::Field { name: &first, value: &value, deadline_ms })?;
                }
            }
        }
        Ok(())
    }

    /// An array of Redis 8.8: the count, an optional cursor, and index, tag and value of each item.
    fn skip_array(&mut self) -> Result<(), E> {
        let count = self.input.length()?;
        let cursors_count = self.input.length()?;
        self.input.skip_lengths(cursors_count)?;
        for _ in 0..count {
            self.input.skip_lengths(1)?;
            match self.input.length()? {
                0 | 3 => self.input.skip_string()?,
                1 | 2 => _ = self.input.array::<8>()?,
                _ => return Err(self.input.corrupt("item of an array").into()),
            }
        }
        self.part(Part::Unsupported("a value of the type array"))
    }
}

fn score_of(element: Element<'_>) -> Option<f64> {
    match element {
        Element::Integer(number) => Some(number as f64),
        Element::Bytes(text) => str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan()),
    }
}
