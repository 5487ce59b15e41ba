//! The digests by which the source and the target of a move compare their keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_store::ReadView;
use kv_store::description::{Extent, Shift, digest, first_digest};
use kv_store::internal::{Slots, slot_of};

/// A larger value is hashed while other tasks have another thread.
const IN_PLACE_BYTES_MAX: u64 = 256 << 10;

/// Which digest the shards compare. The source chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Check {
    pub(super) extent: Extent,
    /// Whether it is the digest of the description, which needs store level 6 on both shards.
    /// Otherwise it is that of release 0.1.3.
    pub(super) is_described: bool,
}

impl Check {
    /// The byte that asks the target for it.
    pub(super) fn byte(self) -> u8 {
        u8::from(self.extent == Extent::Outline) | u8::from(self.is_described) << 1
    }

    pub(super) fn of_byte(byte: u8) -> Option<Check> {
        let extent = if byte & 1 == 0 { Extent::Whole } else { Extent::Outline };
        (byte < 4).then_some(Check { extent, is_described: byte & 2 != 0 })
    }

    /// The digest of a key after the shift with which it was sent. Empty if the key is absent.
    pub(super) fn of_key(self, state: &ReadView, key: &[u8], shift: Shift) -> Bytes {
        let Some(stored) = state.get(key) else { return Bytes::new() };
        let compute = || {
            if self.is_described {
                digest(stored, self.extent, shift, state.clock_ms())
            } else {
                first_digest(stored, self.extent, shift.by_ms)
            }
        };
        let takes_long = self.extent == Extent::Whole && stored.size_bytes() > IN_PLACE_BYTES_MAX;
        let total = if takes_long { block(compute) } else { compute() };
        Bytes::copy_from_slice(&total.to_be_bytes())
    }

    /// The digests of the keys of some slots in a range.
    pub(super) fn of_range(
        self,
        state: &ReadView,
        slots: &Slots,
        (from, to): (&[u8], Option<&[u8]>),
        shift: Shift,
    ) -> BTreeMap<Bytes, Bytes> {
        let moving = state.range(from, to).filter(|(key, _)| slots.contains(slot_of(key)));
        moving.map(|(key, _)| (Bytes::copy_from_slice(key), self.of_key(state, key, shift))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_0_1_3_asks_with_the_first_two_bytes() {
        assert_eq!(Check::of_byte(0), Some(Check { extent: Extent::Whole, is_described: false }));
        assert_eq!(Check::of_byte(1), Some(Check { extent: Extent::Outline, is_described: false }));
        let known: Vec<u8> = (0..=u8::MAX).filter_map(Check::of_byte).map(Check::byte).collect();
        assert_eq!(known, [0, 1, 2, 3]);
    }
}
