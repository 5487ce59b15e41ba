//! An in-memory store with a given number of pairs.

#[path = "setting.rs"]
mod setting;

use kv_store::{Condition, Expiry, Index, Op, Store};

use self::setting::setting;

/// The numbers of keys and lengths of values to measure: a million and 128, unless `KV_BENCH_KEYS`
/// and `KV_BENCH_VALUES` are set, for example to `1000000,10000000` and `16,128,1024`.
pub(crate) fn sizes() -> Vec<(u64, usize)> {
    let is_brief = std::env::var_os("KV_BENCH_BRIEF").is_some();
    let keys = setting("KV_BENCH_KEYS", &[if is_brief { 10_000 } else { 1_000_000 }]);
    let values = setting("KV_BENCH_VALUES", &[128]);
    keys.iter().flat_map(|keys| values.iter().map(|value| (*keys, *value as usize))).collect()
}

/// A key of 16 bytes for each number, spread over the whole range.
pub(crate) fn key(number: u64) -> [u8; 16] {
    let mut key = [b'k'; 16];
    key[..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    key
}

/// A command that puts a value of `value_bytes` bytes, all of them `fill`.
pub(crate) fn put(number: u64, value_bytes: usize, fill: u8) -> Vec<u8> {
    let (condition, deadline) = (Condition::Always, Expiry::None);
    let op = Op::Put { key: &key(number), value: &vec![fill; value_bytes], condition, deadline, want_previous: false };
    op.encode().expect("within limits")
}

/// A store with the keys of all numbers below `keys`.
pub(crate) fn filled(keys: u64, value_bytes: usize) -> Store {
    let mut store = Store::new([1; 32]);
    for number in 0..keys {
        store.apply(Index::new(number + 1), 0, &put(number, value_bytes, number as u8));
    }
    store
}
