//! Reads the pairs of a prefix in pages.

use bytes::Bytes;

use super::read_view::ReadView;
use crate::storage::value::StoredValue;

/// A page ends after the key with which its keys and values have this many bytes, even if it has
/// fewer keys than were asked for.
pub const PAGE_BYTES_MAX: usize = 4 << 20;

/// Some of the pairs of a prefix. [`ReadView::page`] returns it.
///
/// ```
/// use kv_store::{Index, Op, PutManyCondition, Store};
///
/// let mut store = Store::new([7; 32]);
/// let pairs = vec![(&b"user:1"[..], &b"ada"[..]), (b"user:2", b"grace"), (b"user:3", b"joan"), (b"visits", b"41")];
/// store.apply(Index::new(1), 0, &Op::PutMany { pairs, condition: PutManyCondition::Always }.encode()?);
///
/// let (view, mut names) = (store.view(), Vec::new());
/// let mut page = view.page(b"user:", b"", 2);
/// loop {
///     names.extend(page.pairs.into_iter().map(|(_, pair)| pair.value));
///     let Some(next) = page.next else { break };
///     page = view.page(b"user:", &next, 2);
/// }
/// assert_eq!(names, ["ada", "grace", "joan"]);
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The keys and their values, in key order.
    pub pairs: Vec<(Bytes, StoredValue)>,
    /// The first key of the next page; `None` if this is the last one.
    pub next: Option<Bytes>,
}

impl ReadView {
    /// The live keys that begin with `prefix`, from the key `from` on. Returns at most
    /// `limit` keys, but at least one if there is any, and about [`PAGE_BYTES_MAX`] bytes.
    ///
    /// Begin with an empty `from`, and continue with [`Page::next`]. All pages of one view show the
    /// same moment.
    pub fn page(&self, prefix: &[u8], from: &[u8], limit: usize) -> Page {
        let end = crate::end_of_prefix(prefix);
        let mut live = self.range(from.max(prefix), end.as_deref());
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for (key, stored) in live.by_ref() {
            bytes += key.len() + stored.value.len();
            pairs.push((Bytes::copy_from_slice(key), stored.to_stored()));
            if pairs.len() >= limit || bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        Page { pairs, next: live.next().map(|(key, _)| Bytes::copy_from_slice(key)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Index, Op, Store};

    /// All pages of a prefix: how many keys each has, and their names.
    fn pages(store: &Store, prefix: &[u8], limit: usize) -> (Vec<usize>, Vec<Bytes>) {
        let (mut counts, mut keys, mut from) = (Vec::new(), Vec::new(), Some(Bytes::new()));
        while let Some(key) = from {
            let page = store.page(prefix, &key, limit);
            counts.push(page.pairs.len());
            keys.extend(page.pairs.into_iter().map(|(key, _)| key));
            from = page.next;
        }
        (counts, keys)
    }

    #[test]
    fn pages_have_each_pair_once_whatever_their_limit() {
        let mut store = Store::new([7; 32]);
        let keys = ["a", "b", "b1", "b2", "b3", "b\u{7f}", "c"];
        for (index, key) in (1..).zip(keys) {
            store.apply(Index::new(index), 0, &Op::Append { key: key.as_bytes(), value: b"v" }.encode().unwrap());
        }
        for (limit, counts) in [(0, vec![1; 5]), (1, vec![1; 5]), (2, vec![2, 2, 1]), (5, vec![5]), (9, vec![5])] {
            assert_eq!(pages(&store, b"b", limit), (counts, keys[1..6].iter().map(|key| Bytes::from(*key)).collect()));
        }
        assert_eq!(pages(&store, b"d", 3), (vec![0], vec![]));
        assert_eq!(pages(&store, b"", 100).1.len(), keys.len());
        assert_eq!(store.page(b"b", b"a", 1).pairs[0].0, "b", "a key before the prefix begins with the prefix");
    }

    #[test]
    fn a_page_of_large_values_ends_early() {
        let mut store = Store::new([7; 32]);
        let value = vec![7; PAGE_BYTES_MAX / 2];
        for index in 1..=5_u64 {
            let key = index.to_be_bytes();
            store.apply(Index::new(index), 0, &Op::Append { key: &key, value: &value }.encode().unwrap());
        }
        assert_eq!(pages(&store, b"", 100).0, [2, 2, 1]);
    }
}
