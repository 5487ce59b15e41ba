//! Writes and reads the fields of ops on collections. One function of each op lists its fields,
//! both to encode them and to check their limits.

use super::Score;
use crate::op::{OpError, decode, limits};
use crate::wire::{Reader, Sink};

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

    pub(super) fn u8(&mut self, byte: u8) -> &mut Self {
        self.raw(|out| out.u8(byte))
    }

    pub(super) fn number(&mut self, number: u64) -> &mut Self {
        self.raw(|out| out.varint(number))
    }

    pub(super) fn signed(&mut self, number: i64) -> &mut Self {
        self.raw(|out| out.signed(number))
    }

    pub(super) fn score(&mut self, score: Score) -> &mut Self {
        self.raw(|out| out.put(&score.to_bytes()))
    }

    pub(super) fn key(&mut self, key: &[u8]) -> &mut Self {
        self.checked = self.checked.and(limits::check_key(key.len()));
        self.raw(|out| out.bytes(key))
    }

    /// A field, a member or a value.
    pub(super) fn value(&mut self, value: &[u8]) -> &mut Self {
        self.checked = self.checked.and(limits::check_value(value.len()));
        self.raw(|out| out.bytes(value))
    }

    pub(super) fn many<T>(
        &mut self,
        items: &[T],
        write: impl for<'f> Fn(&'f mut Self, &T) -> &'f mut Self,
    ) -> &mut Self {
        self.checked = self.checked.and(limits::check_key_count(items.len()));
        self.items_count += items.len();
        items.iter().fold(self.number(items.len() as u64), write)
    }

    pub(super) fn optional<T>(&mut self, item: Option<T>, write: impl FnOnce(&mut Self, T) -> &mut Self) -> &mut Self {
        match item {
            Some(item) => write(self.u8(1), item),
            None => self.u8(0),
        }
    }

    pub(super) fn raw(&mut self, write: impl FnOnce(&mut S)) -> &mut Self {
        write(self.out);
        self
    }
}

/// The undecoded fields of an op.
pub(super) struct Source<'r, 'a>(pub(super) &'r mut Reader<'a>);

impl<'a> Source<'_, 'a> {
    pub(super) fn u8(&mut self) -> Result<u8, OpError> {
        self.0.u8().ok_or(OpError::Malformed)
    }

    /// One of these, by its position.
    pub(super) fn one_of<T: Copy>(&mut self, choices: &[T]) -> Result<T, OpError> {
        let found = self.u8()?;
        choices.get(usize::from(found)).copied().ok_or(OpError::UnknownFlags { found })
    }

    pub(super) fn flag(&mut self) -> Result<bool, OpError> {
        self.one_of(&[false, true])
    }

    pub(super) fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, OpError>,
    ) -> Result<Option<T>, OpError> {
        self.flag()?.then(|| read(self)).transpose()
    }

    pub(super) fn number(&mut self) -> Result<u64, OpError> {
        self.0.varint().ok_or(OpError::Malformed)
    }

    pub(super) fn signed(&mut self) -> Result<i64, OpError> {
        self.0.signed().ok_or(OpError::Malformed)
    }

    pub(super) fn score(&mut self) -> Result<Score, OpError> {
        self.0.array().and_then(Score::from_bytes).ok_or(OpError::Malformed)
    }

    pub(super) fn key(&mut self) -> Result<&'a [u8], OpError> {
        decode::read_key(self.0)
    }

    pub(super) fn value(&mut self) -> Result<&'a [u8], OpError> {
        decode::read_value(self.0)
    }

    pub(super) fn many<T>(
        &mut self,
        read: impl Fn(&mut Source<'_, 'a>) -> Result<T, OpError>,
    ) -> Result<Vec<T>, OpError> {
        decode::read_many(self.0, limits::check_key_count, |reader| read(&mut Source(reader)))
    }
}
