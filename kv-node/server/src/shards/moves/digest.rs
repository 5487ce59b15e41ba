//! The digests by which the source and the target of a move compare their keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_store::ReadView;
use kv_store::unstable::description::{Extent, Shift, digest};
use kv_store::unstable::{Slots, slot_of};

/// A larger value is hashed while other tasks have another thread.
const IN_PLACE_BYTES_MAX: u64 = 256 << 10;

/// The byte that asks the target for the digest of a key. The bytes 0 and 1 must not be reused:
/// release 0.1.6 takes them for another kind of digest.
pub(super) fn byte_of(extent: Extent) -> u8 {
    match extent {
        Extent::Whole => 2,
        Extent::Outline => 3,
    }
}

pub(super) fn extent_of(byte: u8) -> Option<Extent> {
    [Extent::Whole, Extent::Outline].into_iter().find(|extent| byte_of(*extent) == byte)
}

/// The digest of a key after the shift with which it was sent. Empty if the key is absent.
pub(super) fn of_key(state: &ReadView, key: &[u8], extent: Extent, shift: Shift) -> Bytes {
    let Some(stored) = state.get(key) else { return Bytes::new() };
    let compute = || digest(stored, extent, shift, state.clock_ms());
    let takes_long = extent == Extent::Whole && stored.size_bytes() > IN_PLACE_BYTES_MAX;
    let total = if takes_long { block(compute) } else { compute() };
    Bytes::copy_from_slice(&total.to_be_bytes())
}

/// The digests of the whole keys of some slots in a range.
pub(super) fn of_range(
    state: &ReadView,
    slots: &Slots,
    (from, to): (&[u8], Option<&[u8]>),
    shift: Shift,
) -> BTreeMap<Bytes, Bytes> {
    let moving = state.range(from, to).filter(|(key, _)| slots.contains(slot_of(key)));
    moving.map(|(key, _)| (Bytes::copy_from_slice(key), of_key(state, key, Extent::Whole, shift))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Golden bytes: shards of neighbouring releases exchange them.
    #[test]
    fn two_bytes_ask_for_a_digest() {
        let known: Vec<_> = (0..=u8::MAX).filter_map(|byte| Some((byte, extent_of(byte)?))).collect();
        assert_eq!(known, [(2, Extent::Whole), (3, Extent::Outline)]);
    }
}
