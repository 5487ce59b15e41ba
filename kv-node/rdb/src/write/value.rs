//! The value of one key. The plain encodings are used: a server packs small collections itself,
//! by its own settings.

use std::io;

use kv_store::{HashRef, Kind, ListRef, SetRef, SortedSetRef, StoredValueRef, StreamRef};

use super::encoder::Encoder;
use super::{Dialect, VERSION_OF_VALKEY, has_deduplication, stream};

const CHECKED: &str = "the encoding was chosen by the type";

/// An encoding, with its number in RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    String = 0,
    List = 1,
    Set = 2,
    Hash = 4,
    SortedSet = 5,
    Stream = 19,
    ValkeyHashWithTtls = 22,
    RedisHashWithTtls = 24,
    StreamWithProducers = 26,
}

impl Encoding {
    pub(super) fn of(stored: StoredValueRef<'_>, dialect: Dialect) -> io::Result<Encoding> {
        Ok(match (stored.kind(), dialect) {
            (Kind::String, _) => Encoding::String,
            (Kind::List, _) => Encoding::List,
            (Kind::Set, _) => Encoding::Set,
            (Kind::SortedSet, _) => Encoding::SortedSet,
            (Kind::Stream, Dialect::Redis8) if has_deduplication(stored) => Encoding::StreamWithProducers,
            (Kind::Stream, _) => Encoding::Stream,
            (Kind::Hash, _) if first_field_expiry_ms(stored).is_none() => Encoding::Hash,
            (Kind::Hash, Dialect::Redis | Dialect::Redis8) => Encoding::RedisHashWithTtls,
            (Kind::Hash, Dialect::Valkey) => Encoding::ValkeyHashWithTtls,
            (other, _) => return Err(io::Error::other(format!("RDB has no encoding for the type {other:?}"))),
        })
    }

    /// The first version that has it, or the first one with `DUMP`.
    pub(super) fn version(self) -> u16 {
        match self {
            Encoding::String | Encoding::List | Encoding::Set | Encoding::Hash => 6,
            Encoding::SortedSet => 8,
            Encoding::Stream => 10,
            Encoding::RedisHashWithTtls => 12,
            Encoding::StreamWithProducers => 13,
            Encoding::ValkeyHashWithTtls => VERSION_OF_VALKEY,
        }
    }

    pub(super) fn write(self, out: &mut Encoder<'_>, stored: StoredValueRef<'_>, dialect: Dialect) -> io::Result<()> {
        let present = Some(stored);
        match self {
            Encoding::String => out.string(stored.value),
            Encoding::List => counted(out, ListRef::of(present).expect(CHECKED).range(0..u64::MAX), Encoder::string),
            Encoding::Set => counted(out, SetRef::of(present).expect(CHECKED).iter(), Encoder::string),
            Encoding::SortedSet => {
                // A skip list is built fastest from its end.
                let members = SortedSetRef::of(present).expect(CHECKED).range(0..u64::MAX).rev();
                counted(out, members, |out, (member, score)| {
                    out.string(member)?;
                    out.raw(&score.get().to_le_bytes())
                })
            }
            Encoding::Hash => counted(out, HashRef::of(present).expect(CHECKED).iter(), field),
            Encoding::RedisHashWithTtls => redis_hash_with_ttls(out, stored),
            Encoding::ValkeyHashWithTtls => valkey_hash_with_ttls(out, stored),
            Encoding::Stream => stream::write(out, StreamRef::of(present).expect(CHECKED), dialect),
            Encoding::StreamWithProducers => stream::write_with_producers(out, StreamRef::of(present).expect(CHECKED)),
        }
    }
}

fn counted<'a, T>(
    out: &mut Encoder<'a>,
    mut elements: impl ExactSizeIterator<Item = T>,
    write: impl Fn(&mut Encoder<'a>, T) -> io::Result<()>,
) -> io::Result<()> {
    out.length(elements.len() as u64)?;
    elements.try_for_each(|element| write(out, element))
}

fn field(out: &mut Encoder<'_>, (name, value): (&[u8], &[u8])) -> io::Result<()> {
    out.string(name)?;
    out.string(value)
}

fn first_field_expiry_ms(mut stored: StoredValueRef<'_>) -> Option<u64> {
    stored.deadline_ms = None;
    stored.next_expiry_ms()
}

fn expiry_ms_of(hash: HashRef<'_>, name: &[u8]) -> Option<u64> {
    hash.get_with_expiry(name)?.1
}

/// The earliest expiry time comes first. Each field then begins with one more than its distance
/// from that, or with 0 if it has no TTL.
fn redis_hash_with_ttls(out: &mut Encoder<'_>, stored: StoredValueRef<'_>) -> io::Result<()> {
    let hash = HashRef::of(Some(stored)).expect(CHECKED);
    let first_ms = first_field_expiry_ms(stored).expect(CHECKED);
    out.time(first_ms)?;
    counted(out, hash.iter(), |out, (name, value)| {
        out.length(expiry_ms_of(hash, name).map_or(0, |deadline_ms| deadline_ms - first_ms + 1))?;
        field(out, (name, value))
    })
}

/// Each field ends with its expiry time, or with -1.
fn valkey_hash_with_ttls(out: &mut Encoder<'_>, stored: StoredValueRef<'_>) -> io::Result<()> {
    let hash = HashRef::of(Some(stored)).expect(CHECKED);
    counted(out, hash.iter(), |out, (name, value)| {
        field(out, (name, value))?;
        out.optional_time(expiry_ms_of(hash, name))
    })
}
