//! The packed form of a small collection. It is hashed and saved as these bytes.
//!
//! ```text
//! packed := kind:u8  count:u8  count x (bytes(key)  bytes(value))
//! ```

use std::ops::Range;

use crate::base::kind::{Kind, Layout};
use crate::base::score::Score;
use crate::base::wire::{Reader, Sink};

/// Most elements. This and the next limit are part of the replicated state machine.
pub(crate) const COUNT_MAX: u64 = 128;
/// Most bytes.
pub(crate) const BYTES_MAX: usize = 2048;

pub(super) const HEADER_BYTES: usize = 2;

/// A collection without elements.
pub(crate) fn empty(kind: Kind) -> &'static [u8] {
    static ALL: [[u8; HEADER_BYTES]; Kind::ALL.len()] = {
        let mut all = [[0; HEADER_BYTES]; Kind::ALL.len()];
        let mut at = 0;
        while at < all.len() {
            all[at][0] = at as u8;
            at += 1;
        }
        all
    };
    &ALL[kind as usize]
}

pub(crate) fn kind(packed: &[u8]) -> Kind {
    Kind::of_byte(packed[0]).expect("a packed collection has a kind")
}

pub(crate) fn count(packed: &[u8]) -> u64 {
    packed[1].into()
}

/// The keys and values.
pub(crate) fn entries(packed: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut reader = Reader::new(&packed[HEADER_BYTES..]);
    std::iter::from_fn(move || read_entry(&mut reader))
}

fn read_entry<'a>(reader: &mut Reader<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let mut bytes = || reader.varint_u32().and_then(|length| reader.bytes(length as usize));
    Some((bytes()?, bytes()?))
}

/// Replaces the elements of these ranks by one, or by none.
pub(crate) fn splice(packed: &mut Vec<u8>, ranks: Range<u64>, new: Option<(&[u8], &[u8])>) {
    let mut reader = Reader::new(&packed[HEADER_BYTES..]);
    let [start, end] = [ranks.start, ranks.end - ranks.start].map(|skipped| {
        (0..skipped).for_each(|_| _ = read_entry(&mut reader));
        packed.len() - reader.remaining()
    });
    let rest = packed.split_off(end);
    packed.truncate(start);
    new.iter().flat_map(|(key, value)| [key, value]).for_each(|bytes| packed.bytes(bytes));
    packed.extend_from_slice(&rest);
    packed[1] = packed[1] - (ranks.end - ranks.start) as u8 + u8::from(new.is_some());
}

/// Whether bytes from a file are a packed collection.
pub(crate) fn is_valid(packed: &[u8]) -> bool {
    let Some((&[kind, count], body)) = packed.split_first_chunk() else { return false };
    let mut reader = Reader::new(body);
    let Some(entries) = (0..count).map(|_| read_entry(&mut reader)).collect::<Option<Vec<_>>>() else { return false };
    let are_distinct = |skipped: usize| {
        let mut names: Vec<&[u8]> = entries.iter().map(|(key, _)| &key[skipped..]).collect();
        names.sort_unstable();
        names.is_sorted_by(|a, b| a < b)
    };
    let has_no_values = entries.iter().all(|(_, value)| value.is_empty());
    let is_whole = reader.remaining() == 0 && (1..=COUNT_MAX).contains(&count.into()) && packed.len() <= BYTES_MAX;
    is_whole
        && match Kind::of_byte(kind).map(Kind::layout) {
            None | Some(Layout::Bytes | Layout::Records) => false,
            Some(Layout::NamedValues) => are_distinct(0),
            Some(Layout::Sequence) => entries.iter().all(|(key, _)| key.is_empty()),
            Some(Layout::Keyed) => entries.is_sorted_by(|a, b| a.0 < b.0),
            Some(Layout::Names) => has_no_values && are_distinct(0),
            Some(Layout::ScoredNames) => {
                let has_scores = entries.iter().all(|(key, _)| Score::split_key(key).is_some());
                has_no_values && has_scores && entries.is_sorted() && are_distinct(Score::BYTES)
            }
        }
}
