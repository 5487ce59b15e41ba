//! Sums up the keys of one database by prefix, in memory that hardly grows with their number.
//!
//! The keys come in order, so only the prefixes of the last one are open. A prefix that ends is
//! kept if it has a hundredth of the bytes so far. That loses none that has a hundredth of all, and
//! keeps at most `100 ln(bytes)` of each depth.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Key;

/// A prefix is shown if it has this share of its database.
const SHARE_DIVISOR: u64 = 100;
/// Limits of a prefix.
const DEPTH_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 256;

/// The result for one database.
pub(super) struct Database {
    pub(super) number: u32,
    /// The empty prefix.
    pub(super) all: Prefix,
    /// The largest first.
    pub(super) largest: Vec<Key>,
}

/// The keys that begin with `text`.
#[derive(Debug, Default)]
pub(super) struct Prefix {
    pub(super) text: Vec<u8>,
    pub(super) sum: Sum,
    /// The largest first.
    pub(super) children: Vec<Prefix>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) bytes: u64,
    pub(super) keys_count: u64,
    pub(super) with_ttl_count: u64,
}

pub(super) struct Tally<'a> {
    separators: &'a [u8],
    /// The empty prefix, and those of the last key. Each has the keys of those behind it too.
    open: Vec<Prefix>,
    /// The smallest on top.
    largest: BinaryHeap<(Reverse<u64>, Key)>,
    largest_count: usize,
}

impl<'a> Tally<'a> {
    pub(super) fn new(separators: &'a [u8], largest_count: usize) -> Tally<'a> {
        Tally { separators, open: vec![Prefix::default()], largest: BinaryHeap::new(), largest_count }
    }

    /// Adds a key, which must not precede an earlier one.
    pub(super) fn add(&mut self, key: Key) {
        self.close_from(self.open.partition_point(|prefix| key.name.starts_with(&prefix.text)));
        let start = self.open.last().expect("the empty prefix stays").text.len();
        for end in start + 1..=key.name.len().min(PREFIX_BYTES_MAX) {
            if self.separators.contains(&key.name[end - 1]) && self.open.len() <= DEPTH_MAX {
                self.open.push(Prefix { text: key.name[..end].to_vec(), ..Prefix::default() });
            }
        }

        for Prefix { sum, .. } in &mut self.open {
            sum.bytes += key.bytes;
            sum.keys_count += 1;
            sum.with_ttl_count += u64::from(key.has_ttl);
        }
        self.largest.push((Reverse(key.bytes), key));
        if self.largest.len() > self.largest_count {
            self.largest.pop();
        }
    }

    pub(super) fn finish(mut self, number: u32) -> Database {
        self.close_from(1);
        let mut all = self.open.pop().expect("the empty prefix stays");
        all.prune(all.sum.bytes.div_ceil(SHARE_DIVISOR));
        Database { number, all, largest: self.largest.into_sorted_vec().into_iter().map(|(_, key)| key).collect() }
    }

    /// Ends the open prefixes from this depth on.
    fn close_from(&mut self, depth: usize) {
        let bytes_min = self.open[0].sum.bytes.div_ceil(SHARE_DIVISOR);
        while self.open.len() > depth {
            let mut prefix = self.open.pop().expect("it has more than the empty prefix");
            // A step that divides nothing, as in `django.contrib.sessions.`, needs no line.
            if matches!(&prefix.children[..], [only] if only.sum == prefix.sum) {
                prefix = prefix.children.remove(0);
            }
            // A single key is among the largest ones.
            if prefix.sum.bytes >= bytes_min && prefix.sum.keys_count > 1 {
                self.open.last_mut().expect("the empty prefix stays").children.push(prefix);
            }
        }
    }
}

impl Prefix {
    /// Its keys that are in none of its children.
    pub(super) fn rest(&self) -> Sum {
        self.children.iter().fold(self.sum, |rest, Prefix { sum, .. }| Sum {
            bytes: rest.bytes - sum.bytes,
            keys_count: rest.keys_count - sum.keys_count,
            with_ttl_count: rest.with_ttl_count - sum.with_ttl_count,
        })
    }

    fn prune(&mut self, bytes_min: u64) {
        self.children.retain(|child| child.sum.bytes >= bytes_min);
        self.children.sort_by_key(|child| Reverse(child.sum.bytes));
        for child in &mut self.children {
            child.prune(bytes_min);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key(name: &str, bytes: u64) -> Key {
        Key { database: 0, name: name.to_owned().into(), kind: "string".into(), bytes, has_ttl: bytes % 2 == 1 }
    }

    fn all_of(prefix: &Prefix) -> Vec<&Prefix> {
        prefix.children.iter().flat_map(all_of).chain([prefix]).collect()
    }

    proptest! {
        #[test]
        fn each_large_prefix_is_shown_with_its_exact_sum(
            keys in proptest::collection::btree_map("[ab:]{0,7}", prop_oneof![9 => 1..99u64, 1 => 1..9999u64], 1..400),
        ) {
            let mut tally = Tally::new(b":", 3);
            keys.iter().for_each(|(name, bytes)| tally.add(key(name, *bytes)));
            let Database { all, largest, .. } = tally.finish(0);

            let sum_of = |prefix: &[u8]| {
                let sizes = keys.iter().filter(|(name, _)| name.as_bytes().starts_with(prefix)).map(|(_, bytes)| *bytes);
                let with_ttl_count = sizes.clone().filter(|bytes| bytes % 2 == 1).count() as u64;
                Sum { bytes: sizes.clone().sum(), keys_count: sizes.count() as u64, with_ttl_count }
            };
            let shown: BTreeMap<&[u8], Sum> = all_of(&all).iter().map(|one| (&one.text[..], one.sum)).collect();
            prop_assert!(shown.iter().all(|(text, sum)| *sum == sum_of(text)));
            for prefix in keys.keys().flat_map(|name| name.match_indices(':').map(|(at, _)| &name.as_bytes()[..=at])) {
                let sum = sum_of(prefix);
                let is_shown = shown.iter().any(|(text, other)| text.starts_with(prefix) && !text.is_empty() && *other == sum);
                prop_assert_eq!(is_shown, sum.bytes * SHARE_DIVISOR >= all.sum.bytes && sum.keys_count > 1);
            }

            let mut sizes: Vec<u64> = keys.values().copied().collect();
            sizes.sort_by_key(|bytes| Reverse(*bytes));
            prop_assert!(largest.iter().map(|key| key.bytes).eq(sizes.into_iter().take(3)));
        }
    }

    #[test]
    fn many_small_prefixes_take_little_memory() {
        let mut tally = Tally::new(b":", 10);
        for user in 0..50_000 {
            tally.add(key(&format!("user:{user:06}:cart"), 100));
            tally.add(key(&format!("user:{user:06}:name"), 100));
        }
        assert!(tally.open.iter().flat_map(all_of).count() < 200);
        let all = tally.finish(0).all;
        assert_eq!(all_of(&all).iter().map(|one| &one.text[..]).collect::<Vec<_>>(), [&b"user:"[..], b""]);
    }
}
