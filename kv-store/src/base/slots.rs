//! The hash slots of Redis Cluster, by which several stores can divide the keys among them.

use std::fmt;
use std::ops::{BitAnd, BitOr, RangeInclusive, Sub};
use std::str::FromStr;

use thiserror::Error;

/// How many hash slots there are.
pub const SLOTS_COUNT: u16 = 16_384;

/// The name of the [setting](crate::Op::SetSetting) whose first line has the [`Slots`] that a store
/// [owns](crate::unstable::ReadViewExt::owns). Further lines are the program's, and the last one
/// can be a [`HandOver`](crate::unstable::HandOver). Write it only at [level 5](crate::Op#levels)
/// or later: earlier releases ignore it.
pub const SLOTS_SETTING: &[u8] = b"slots";

const WORDS_COUNT: usize = SLOTS_COUNT as usize / 64;

/// CRC-16/XMODEM of each byte.
const CRC_TABLE: [u16; 256] = {
    let mut table = [0; 256];
    let mut step = 0;
    while step < 8 * 256 {
        let crc = if step % 8 == 0 { (step as u16 / 8) << 8 } else { table[step / 8] };
        table[step / 8] = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
        step += 1;
    }
    table
};

/// The hash slot of a key. If it has a [hash tag](hash_tag), only that counts.
///
/// ```
/// use kv_store::unstable::slot_of;
///
/// assert_eq!(slot_of(b"foo"), 12_182);
/// assert_eq!(slot_of(b"{foo}:cart"), 12_182);
/// ```
pub fn slot_of(key: &[u8]) -> u16 {
    let step = |crc: u16, byte: &u8| crc << 8 ^ CRC_TABLE[usize::from((crc >> 8) as u8 ^ byte)];
    hash_tag(key).unwrap_or(key).iter().fold(0, step) % SLOTS_COUNT
}

/// The first part of a key in braces, unless that is empty.
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let start = key.iter().position(|byte| *byte == b'{')? + 1;
    let length = key[start..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &key[start..start + length])
}

/// A set of hash slots. Its text is a list of ranges.
///
/// ```
/// use kv_store::unstable::Slots;
///
/// let (some, few): (Slots, Slots) = ("0-99,200".parse()?, "50-59".parse()?);
/// assert_eq!((&some - &few).to_string(), "0-49,60-99,200");
/// assert_eq!((&some & &few).len(), 10);
/// # Ok::<(), kv_store::unstable::SlotsError>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Slots(Box<[u64; WORDS_COUNT]>);

/// A text is not that of [`Slots`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected slots from 0 to 16383, such as 0-99,200")]
#[non_exhaustive]
pub struct SlotsError;

impl Slots {
    /// All slots.
    pub fn all() -> Slots {
        Slots(Box::new([u64::MAX; WORDS_COUNT]))
    }

    /// Whether it has this slot.
    pub fn contains(&self, slot: u16) -> bool {
        self.0.get(usize::from(slot / 64)).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Its slots, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = u16> {
        (0..SLOTS_COUNT).filter(|slot| self.contains(*slot))
    }

    /// Its runs of consecutive slots, in ascending order.
    pub fn ranges(&self) -> Vec<RangeInclusive<u16>> {
        let mut ranges = Vec::new();
        let mut first = None;
        let mut carry = 0;
        for (base, word) in (0..).step_by(64).zip(self.0.iter().chain([&0])) {
            // A bit for each slot that differs from the one before it.
            let mut edges = word ^ (word << 1 | carry);
            carry = word >> 63;
            while edges != 0 {
                let slot = base + edges.trailing_zeros() as u16;
                edges &= edges - 1;
                match first.take() {
                    Some(first) => ranges.push(first..=slot - 1),
                    None => first = Some(slot),
                }
            }
        }
        ranges
    }

    fn combine(&self, other: &Slots, combine: impl Fn(u64, u64) -> u64) -> Slots {
        Slots(Box::new(std::array::from_fn(|at| combine(self.0[at], other.0[at]))))
    }
}

impl Default for Slots {
    fn default() -> Slots {
        Slots(Box::new([0; WORDS_COUNT]))
    }
}

/// Numbers from [`SLOTS_COUNT`] on are left out.
impl FromIterator<u16> for Slots {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> Slots {
        let mut all = Slots::default();
        for slot in slots.into_iter().filter(|slot| *slot < SLOTS_COUNT) {
            all.0[usize::from(slot / 64)] |= 1 << (slot % 64);
        }
        all
    }
}

impl BitOr for &Slots {
    type Output = Slots;

    fn bitor(self, other: &Slots) -> Slots {
        self.combine(other, |one, other| one | other)
    }
}

impl BitAnd for &Slots {
    type Output = Slots;

    fn bitand(self, other: &Slots) -> Slots {
        self.combine(other, |one, other| one & other)
    }
}

impl Sub for &Slots {
    type Output = Slots;

    fn sub(self, other: &Slots) -> Slots {
        self.combine(other, |one, other| one & !other)
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |range: RangeInclusive<u16>| match range.into_inner() {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        f.pad(&self.ranges().into_iter().map(text).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

impl FromStr for Slots {
    type Err = SlotsError;

    fn from_str(text: &str) -> Result<Slots, SlotsError> {
        let slot = |text: &str| text.trim().parse::<usize>().ok().filter(|slot| *slot < SLOTS_COUNT.into());
        let mut all = Slots::default();
        for range in text.split(',').filter(|range| !range.trim().is_empty()) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = slot(first).zip(slot(last)).filter(|(first, last)| first <= last).ok_or(SlotsError)?;
            for word in first / 64..=last / 64 {
                let below = first.saturating_sub(word * 64);
                let above = (word * 64 + 63).saturating_sub(last);
                all.0[word] |= u64::MAX << below & u64::MAX >> above;
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // The check value of the checksum, which the specification of Redis Cluster names, too.
        assert_eq!(slot_of(b"123456789"), 0x31C3);
        assert_eq!([slot_of(b""), slot_of(b"somekey")], [0, 11_058]);
    }

    #[test]
    fn only_the_first_braces_count() {
        for (key, tag) in [("{user1000}.following", "user1000"), ("a{b}c{d}", "b"), ("foo{{bar}}zap", "{bar")] {
            assert_eq!(slot_of(key.as_bytes()), slot_of(tag.as_bytes()), "{key}");
        }
        ["foo{}{bar}", "a{b", "a}b{"].iter().for_each(|key| assert_eq!(hash_tag(key.as_bytes()), None, "{key}"));
    }

    #[test]
    fn only_ranges_of_slots_are_read() {
        assert_eq!(" 0 - 16383 ,".parse(), Ok(Slots::all()));
        assert_eq!((Slots::all().to_string(), "".parse()), ("0-16383".to_owned(), Ok(Slots::default())));
        ["16384", "5-4", "-1", "a", "1-2-3"].iter().for_each(|text| assert!(text.parse::<Slots>().is_err(), "{text}"));
    }

    proptest! {
        #[test]
        fn text_and_ranges_have_the_same_slots(runs in proptest::collection::vec((0..SLOTS_COUNT, 0..200u16), 0..9)) {
            let slots: Slots = runs.iter().flat_map(|(first, more)| *first..=first + more).collect();
            prop_assert!(slots.ranges().into_iter().flatten().eq(slots.iter()));
            prop_assert_eq!(slots.to_string().parse(), Ok(slots));
        }
    }
}
