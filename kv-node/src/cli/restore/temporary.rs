//! The name under which `kv-node restore --into` builds a collection.

use std::sync::LazyLock;

use kv_store::unstable::{SLOTS_COUNT, hash_tag, slot_of};

const ENDING_BYTES: usize = 8;

/// For each slot, a number whose [`ending`] is in that slot.
static ENDINGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut numbers = vec![None; SLOTS_COUNT.into()];
    let mut missing_count = numbers.len();
    let mut number = 0;
    while missing_count > 0 {
        if numbers[usize::from(slot_of(&ending(number)))].replace(number).is_none() {
            missing_count -= 1;
        }
        number += 1;
    }
    numbers.into_iter().flatten().collect()
});

fn ending(number: u32) -> [u8; ENDING_BYTES] {
    std::array::from_fn(|at| b"0123456789abcdef"[((number >> (4 * at)) & 15) as usize])
}

/// A random name in the slot of `key`, because a shard renames keys only within a slot. It begins
/// with the key's `prefix`, so that a user who may write only those keys can use it.
pub(super) fn name(prefix: &[u8], key: &[u8]) -> Vec<u8> {
    let start = [prefix, format!(":kv-restore:{:024x}", fastrand::u128(..1 << 96)).as_bytes()].concat();
    if hash_tag(prefix).is_some() {
        return start;
    }
    // Braces in the prefix can make a hash tag of our own void. But the checksum is linear: the
    // slot of a name is that of its start followed by zeros, XOR that of its ending.
    let difference = slot_of(&[&start[..], &[0; ENDING_BYTES]].concat()) ^ slot_of(key);
    [&start[..], &ending(ENDINGS[usize::from(difference)])].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_prefix_and_the_slot_of_its_key() {
        for key in ["plain", "{tag}key", "a{tag}b{other}", "{}{void}", "open{", "}{x}"].map(str::as_bytes) {
            for prefix in (0..=key.len()).map(|end| &key[..end]) {
                let name = name(prefix, key);
                assert!(name.starts_with(prefix) && slot_of(&name) == slot_of(key), "{}", name.escape_ascii());
            }
        }
    }
}
