//! Reads at their position in the log.

use bytes::Bytes;

use crate::base::kind::{Kind, WrongType};
use crate::base::limits::{OUTCOME_BYTES_MAX, SCAN_KEYS_MAX};
use crate::keyspace::applying::{Applying, OUTCOME_HEADER_BYTES_MAX};
use crate::outcome::{self, Outcome};
use crate::storage::chunks::CHUNKED_BYTES_MIN;
use crate::storage::large::flat;
use crate::storage::value::StoredValueRef;
use crate::types::hash::HashRef;
use crate::types::stream::StreamRef;

/// A large collection counts as copied within these bounds, whatever its layout. They are part of
/// the state machine.
const COPIED_COUNT_MAX: u64 = 128;
const COPIED_BYTES_MAX: usize = 8192;
const _: () = {
    let mut at = 0;
    while at < Kind::ALL.len() {
        assert!(
            flat::count_max(Kind::ALL[at]) <= COPIED_COUNT_MAX && flat::bytes_max(Kind::ALL[at]) <= COPIED_BYTES_MAX
        );
        at += 1;
    }
};

/// The number of bytes of a string, or of the elements of a collection. An absent key has none.
///
/// # Errors
///
/// The value has another type than `kind`, or is a JSON document.
pub fn length_of(stored: Option<StoredValueRef<'_>>, kind: Kind) -> Result<u64, WrongType> {
    let Some(present) = stored else { return Ok(0) };
    match kind {
        _ if present.kind() != kind => Err(WrongType),
        Kind::String => Ok(present.value.len() as u64),
        Kind::List | Kind::Set | Kind::SortedSet => Ok(present.elements_count()),
        Kind::Hash => HashRef::of(stored).map(HashRef::len),
        Kind::Stream => StreamRef::of(stored).map(StreamRef::len),
        Kind::Json => Err(WrongType),
    }
}

impl Applying<'_> {
    pub(crate) fn get(&mut self, key: &[u8]) -> Outcome {
        let stored = self.live(key).map(|stored| stored.to_stored());
        if let Some(length) = stored.as_ref().map(|stored| stored.value.len())
            && length >= CHUNKED_BYTES_MIN
            && self.counts_copies
        {
            self.shared_bytes += length;
            self.lent_bytes += length;
        }
        Outcome::Value(stored)
    }

    /// A small collection is copied, and counts like the result of a scan.
    pub(crate) fn get_elements(&mut self, key: &[u8]) -> Outcome {
        let Some(stored) = self.live(key).filter(|stored| stored.elements().is_some()) else { return self.get(key) };
        let mut copied_bytes = 0;
        if stored.is_packed() {
            copied_bytes = stored.size_bytes() as usize;
        } else if stored.elements_count() <= COPIED_COUNT_MAX {
            copied_bytes = COPIED_BYTES_MAX.min(stored.size_bytes() as usize);
        }
        let stored = stored.to_stored_with_elements();
        self.scanned_bytes += copied_bytes;
        if self.scanned_bytes > OUTCOME_BYTES_MAX { Outcome::TooLarge } else { Outcome::Value(Some(stored)) }
    }

    pub(crate) fn get_length(&self, key: &[u8], kind: Kind) -> Outcome {
        match self.live(key) {
            None => Outcome::Value(None),
            present => length_of(present, kind).map_or(Outcome::WrongType, Outcome::Length),
        }
    }

    pub(crate) fn get_range(&self, key: &[u8], first: i64, last: i64) -> Outcome {
        Outcome::Value(self.live(key).map(|stored| stored.part(first, last).to_stored()))
    }

    pub(crate) fn scan(&mut self, from: &[u8], to: Option<&[u8]>, limit: u32) -> Outcome {
        let mut stored = self.store.stored_range(from, to);
        let mut pairs = Vec::new();
        while pairs.len() < limit as usize
            && let Some((key, pair)) = stored.next()
        {
            self.scanned_keys += 1;
            if self.scanned_keys > SCAN_KEYS_MAX {
                return Outcome::TooLarge;
            }
            let Some(pair) = pair.seen_at(self.store.clock_ms()) else { continue };
            self.scanned_bytes += outcome::item_bytes(key, &pair);
            if OUTCOME_HEADER_BYTES_MAX + self.scanned_bytes > OUTCOME_BYTES_MAX {
                return Outcome::TooLarge;
            }
            pairs.push((Bytes::copy_from_slice(key), pair.to_stored()));
        }
        Outcome::Pairs(pairs)
    }
}
