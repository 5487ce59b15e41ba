//! Writes and reads the fields of ops on collections. One function of each op lists its fields,
//! both to encode them and to check their limits.

use super::limits::{self, OpError};
use super::score::Score;
use super::wire::{Reader, Sink};

/// Receives the fields of an op.
pub(crate) struct Fields<'a, S> {
    out: &'a mut S,
    /// The number of items in its lists.
    pub(crate) items_count: usize,
    /// The first limit that it exceeds.
    pub(crate) checked: Result<(), OpError>,
}

impl<'a, S: Sink> Fields<'a, S> {
    pub(crate) fn new(out: &'a mut S) -> Self {
        Fields { out, items_count: 0, checked: Ok(()) }
    }

    pub(crate) fn u8(&mut self, byte: u8) -> &mut Self {
        self.raw(|out| out.u8(byte))
    }

    pub(crate) fn number(&mut self, number: u64) -> &mut Self {
        self.raw(|out| out.varint(number))
    }

    pub(crate) fn signed(&mut self, number: i64) -> &mut Self {
        self.raw(|out| out.signed(number))
    }

    pub(crate) fn score(&mut self, score: Score) -> &mut Self {
        self.raw(|out| out.put(&score.to_bytes()))
    }

    pub(crate) fn key(&mut self, key: &[u8]) -> &mut Self {
        self.checked = self.checked.and(limits::check_key(key.len()));
        self.raw(|out| out.bytes(key))
    }

    /// A field, a member or a value.
    pub(crate) fn value(&mut self, value: &[u8]) -> &mut Self {
        self.checked = self.checked.and(limits::check_value(value.len()));
        self.raw(|out| out.bytes(value))
    }

    pub(crate) fn many<T>(
        &mut self,
        items: &[T],
        write: impl for<'f> Fn(&'f mut Self, &T) -> &'f mut Self,
    ) -> &mut Self {
        self.checked = self.checked.and(limits::check_key_count(items.len()));
        self.items_count += items.len();
        items.iter().fold(self.number(items.len() as u64), write)
    }

    pub(crate) fn optional<T>(&mut self, item: Option<T>, write: impl FnOnce(&mut Self, T) -> &mut Self) -> &mut Self {
        match item {
            Some(item) => write(self.u8(1), item),
            None => self.u8(0),
        }
    }

    pub(crate) fn raw(&mut self, write: impl FnOnce(&mut S)) -> &mut Self {
        write(self.out);
        self
    }
}

/// The undecoded fields of an op.
pub(crate) struct Source<'r, 'a> {
    pub(crate) reader: &'r mut Reader<'a>,
    /// Set if only the head of the op is read: the length of its first list, once that is known.
    pub(crate) skipped_count: Option<u64>,
}

impl<'r, 'a> Source<'r, 'a> {
    pub(crate) fn new(reader: &'r mut Reader<'a>) -> Self {
        Source { reader, skipped_count: None }
    }

    /// A source that reads only the head of an op, in O(1) and without an allocation. Lists come
    /// out empty, and the fields after the first one have no meaning.
    pub(crate) fn of_head(reader: &'r mut Reader<'a>) -> Self {
        Source { reader, skipped_count: Some(0) }
    }

    pub(crate) fn u8(&mut self) -> Result<u8, OpError> {
        self.reader.u8().ok_or(OpError::Malformed)
    }

    /// One of these, by its position.
    pub(crate) fn one_of<T: Copy>(&mut self, choices: &[T]) -> Result<T, OpError> {
        let found = self.u8()?;
        choices.get(usize::from(found)).copied().ok_or(OpError::UnknownFlags { found })
    }

    pub(crate) fn flag(&mut self) -> Result<bool, OpError> {
        self.one_of(&[false, true])
    }

    pub(crate) fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, OpError>,
    ) -> Result<Option<T>, OpError> {
        self.flag()?.then(|| read(self)).transpose()
    }

    pub(crate) fn number(&mut self) -> Result<u64, OpError> {
        self.reader.varint().ok_or(OpError::Malformed)
    }

    pub(crate) fn signed(&mut self) -> Result<i64, OpError> {
        self.reader.signed().ok_or(OpError::Malformed)
    }

    pub(crate) fn score(&mut self) -> Result<Score, OpError> {
        self.reader.array().and_then(Score::from_bytes).ok_or(OpError::Malformed)
    }

    pub(crate) fn key(&mut self) -> Result<&'a [u8], OpError> {
        read_key(self.reader)
    }

    pub(crate) fn value(&mut self) -> Result<&'a [u8], OpError> {
        read_value(self.reader)
    }

    pub(crate) fn many<T>(
        &mut self,
        read: impl Fn(&mut Source<'_, 'a>) -> Result<T, OpError>,
    ) -> Result<Vec<T>, OpError> {
        if let Some(count) = self.skipped_count {
            self.skipped_count = Some(if count == 0 { self.number()? } else { count });
            return Ok(Vec::new());
        }
        read_many(self.reader, limits::check_key_count, |reader| read(&mut Source::new(reader)))
    }
}

pub(crate) fn read_key<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], OpError> {
    read_bytes(reader, limits::check_key)
}

pub(crate) fn read_value<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], OpError> {
    read_bytes(reader, limits::check_value)
}

pub(crate) fn read_bytes<'a>(
    reader: &mut Reader<'a>,
    check: fn(usize) -> Result<(), OpError>,
) -> Result<&'a [u8], OpError> {
    let bytes = read_count(reader)?;
    check(bytes)?;
    some(reader.bytes(bytes))
}

/// Reads a count, then that many items, each of at least one byte.
pub(crate) fn read_many<'a, T>(
    reader: &mut Reader<'a>,
    check: impl Fn(usize) -> Result<(), OpError>,
    mut read: impl FnMut(&mut Reader<'a>) -> Result<T, OpError>,
) -> Result<Vec<T>, OpError> {
    let count = read_count(reader)?;
    check(count)?;
    if reader.remaining() < count {
        return Err(OpError::Malformed);
    }
    (0..count).map(|_| read(reader)).collect()
}

fn read_count(reader: &mut Reader<'_>) -> Result<usize, OpError> {
    Ok(usize::try_from(some(reader.varint())?).unwrap_or(usize::MAX))
}

pub(crate) fn some<T>(read: Option<T>) -> Result<T, OpError> {
    read.ok_or(OpError::Malformed)
}
