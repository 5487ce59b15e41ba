//! Reads at their position in the log.

use bytes::Bytes;

use crate::base::limits::{OUTCOME_BYTES_MAX, SCAN_PAIRS_MAX};
use crate::keyspace::applying::{Applying, OUTCOME_HEADER_BYTES_MAX};
use crate::outcome::{self, Outcome};
use crate::storage::chunks::CHUNKED_BYTES_MIN;

impl Applying<'_> {
    pub(crate) fn get(&mut self, key: &[u8]) -> Outcome {
        let pair = self.live(key).map(|pair| pair.to_pair());
        if let Some(length) = pair.as_ref().map(|pair| pair.value.len())
            && length >= CHUNKED_BYTES_MIN
            && self.counts_copies
        {
            self.shared_bytes += length;
            self.lent_bytes += length;
        }
        Outcome::Value(pair)
    }

    /// A packed collection is copied, and counts like the result of a scan.
    pub(crate) fn get_elements(&mut self, key: &[u8]) -> Outcome {
        let Some(pair) = self.live(key).filter(|pair| pair.elements().is_some()) else { return self.get(key) };
        let (copied_bytes, pair) = (pair.stored_bytes().len(), pair.to_pair_with_elements());
        self.scanned_bytes += copied_bytes;
        if self.scanned_bytes > OUTCOME_BYTES_MAX { Outcome::TooLarge } else { Outcome::Value(Some(pair)) }
    }

    pub(crate) fn get_range(&self, key: &[u8], first: i64, last: i64) -> Outcome {
        Outcome::Value(self.live(key).map(|pair| pair.part(first, last).to_pair()))
    }

    pub(crate) fn scan(&mut self, from: &[u8], to: Option<&[u8]>, limit: u32) -> Outcome {
        let mut stored = self.store.stored_range(from, to);
        let mut pairs = Vec::new();
        while pairs.len() < limit as usize
            && let Some((key, pair)) = stored.next()
        {
            self.scanned_pairs += 1;
            if self.scanned_pairs > SCAN_PAIRS_MAX {
                return Outcome::TooLarge;
            }
            let Some(pair) = pair.seen_at(self.store.clock_ms()) else { continue };
            self.scanned_bytes += outcome::item_bytes(key, &pair);
            if OUTCOME_HEADER_BYTES_MAX + self.scanned_bytes > OUTCOME_BYTES_MAX {
                return Outcome::TooLarge;
            }
            pairs.push((Bytes::copy_from_slice(key), pair.to_pair()));
        }
        Outcome::Pairs(pairs)
    }
}
