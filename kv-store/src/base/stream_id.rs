//! The ids of the entries of streams.

use std::fmt;

use super::fields::{Fields, Source};
use super::limits::OpError;
use super::wire::Sink;

/// The id of an entry of a stream. No entry has the default, 0-0.
///
/// ```
/// use kv_store::values::stream::StreamId;
///
/// let id = StreamId { ms: 7, sequence: u64::MAX };
/// assert_eq!(id.next().map(|next| next.to_string()).as_deref(), Some("8-0"));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// Usually the time at which the entry was added, in milliseconds since 1970.
    pub ms: u64,
    /// Orders the entries of one millisecond.
    pub sequence: u64,
}

impl StreamId {
    /// The least id.
    pub const ZERO: StreamId = StreamId { ms: 0, sequence: 0 };
    /// The greatest id.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, sequence: u64::MAX };

    /// The id right after this one.
    pub fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    /// The id right before this one.
    pub fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }

    fn number(self) -> u128 {
        u128::from(self.ms) << u64::BITS | u128::from(self.sequence)
    }

    fn of_number(number: u128) -> StreamId {
        StreamId { ms: (number >> u64::BITS) as u64, sequence: number as u64 }
    }

    /// `prefix`, followed by bytes that sort like the ids: of each number its length, and its
    /// digits to the base 256.
    pub(crate) fn key_after(self, mut prefix: Vec<u8>) -> Vec<u8> {
        self.with_key(|key| prefix.extend_from_slice(key));
        prefix
    }

    /// Calls `visit` with the same bytes, without a prefix and an allocation.
    pub(crate) fn with_key<T>(self, visit: impl FnOnce(&[u8]) -> T) -> T {
        let mut key = [0; 2 + size_of::<StreamId>()];
        let mut end = 0;
        for number in [self.ms, self.sequence] {
            let digits = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
            key[end] = digits.len() as u8;
            key[end + 1..][..digits.len()].copy_from_slice(digits);
            end += 1 + digits.len();
        }
        visit(&key[..end])
    }

    /// `None` unless [`key_after`](StreamId::key_after) appends exactly these bytes for an id.
    pub(crate) fn of_key(mut key: &[u8]) -> Option<StreamId> {
        let mut number = || {
            let length = usize::from(*key.split_off_first()?);
            let digits = key.split_off(..length).filter(|digits| length <= 8 && digits.first() != Some(&0))?;
            Some(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
        };
        let id = StreamId { ms: number()?, sequence: number()? };
        key.is_empty().then_some(id)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

impl<S: Sink> Fields<'_, S> {
    pub(crate) fn id(&mut self, id: StreamId) -> &mut Self {
        self.number(id.ms).number(id.sequence)
    }
}

impl Source<'_, '_> {
    pub(crate) fn id(&mut self) -> Result<StreamId, OpError> {
        Ok(StreamId { ms: self.number()?, sequence: self.number()? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_sort_like_their_ids(parts in proptest::array::uniform4((any::<u64>(), 0..64u32))) {
            let [a, b, c, d] = parts.map(|(number, shift)| number >> shift >> 1 << 1);
            let ids = [StreamId { ms: a, sequence: b }, StreamId { ms: c, sequence: d }, StreamId { ms: a, sequence: d }];
            for (one, other) in ids.iter().flat_map(|one| ids.map(|other| (*one, other))) {
                let [key, other_key] = [one, other].map(|id| id.key_after(Vec::new()));
                prop_assert_eq!((key.cmp(&other_key), StreamId::of_key(&key)), (one.cmp(&other), Some(one)));
            }
        }
    }
}
