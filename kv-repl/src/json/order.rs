//! Reads the keys of a collection in order: integers by their value, then all others by their JSON.
//!
//! Keys are stored as JSON, which all releases read, so the store has `10` before `2`. But it has
//! the integers of one sign and length in order, or in reverse if they are negative. So these
//! *runs* are read one after the other. The store finds the keys of a run by their [`KeyShape`],
//! without reading the others.

use std::iter;
use std::ops::RangeInclusive;

use kv_store::unstable::{KeyShape, range_of_shape};
use kv_store::{ReadView, StoredValueRef, end_of_prefix};

/// The keys of a run. The variants and their values are in the order of reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Run {
    /// Integers with this number of digits. It is negative if they are.
    Integers(isize),
    Others,
}

impl Run {
    fn of(json: &[u8]) -> Run {
        let (sign, digits) = json.strip_prefix(b"-").map_or((1, json), |digits| (-1, digits));
        let is_integer = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
        if is_integer { Run::Integers(sign * digits.len() as isize) } else { Run::Others }
    }
}

type Pair<'a> = (&'a [u8], StoredValueRef<'a>);
type Pairs<'a> = Box<dyn Iterator<Item = Pair<'a>> + 'a>;

/// The pairs of a collection at one moment.
#[derive(Clone, Copy)]
pub(super) struct Collection<'a> {
    pub(super) view: &'a ReadView,
    pub(super) prefix: &'a [u8],
}

impl<'a> Collection<'a> {
    /// The entries in order, from the key with the JSON `from` on.
    pub(super) fn pairs(self, from: Option<&[u8]>) -> impl Iterator<Item = Pair<'a>> + use<'a> {
        let first = from.map(|from| self.read(Run::of(from), Some(from)));
        let mut last = from.map_or(Run::Integers(isize::MIN), Run::of);
        let later = iter::from_fn(move || {
            let Run::Integers(digits) = last else { return None };
            last = self.run_after(digits);
            Some(self.read(last, None))
        });
        first.into_iter().chain(later).flatten()
    }

    /// The first run with keys after the integers with this number of digits.
    fn run_after(self, digits: isize) -> Run {
        let mut found = None;
        // Each key that is found narrows the search, until no run is left in between.
        while let Some((key, _)) = self.integers_between(digits, found.unwrap_or(isize::MAX)) {
            let Run::Integers(nearer) = Run::of(&key[self.prefix.len()..]) else { unreachable!("it is an integer") };
            found = Some(nearer);
        }
        found.map_or(Run::Others, Run::Integers)
    }

    /// Any integer whose run is after that of `after` digits, and before that of `before` digits.
    fn integers_between(self, after: isize, before: isize) -> Option<Pair<'a>> {
        let magnitude = |digits: isize| digits.min(0).unsigned_abs();
        let negative = magnitude(before) + 1..=magnitude(after + 1);
        let positive = after.max(0).unsigned_abs() + 1..=(before - 1).max(0).unsigned_abs();
        self.integers(b"-", negative, b"-0", b"-:").next().or_else(|| self.integers(b"", positive, b"0", b":").next())
    }

    fn read(self, run: Run, from: Option<&[u8]>) -> Pairs<'a> {
        match run {
            Run::Integers(digits @ ..0) => {
                let count = digits.unsigned_abs();
                let end = from.map_or_else(|| b"-:".to_vec(), |from| [from, b"\0"].concat());
                Box::new(self.integers(b"-", count..=count, b"-0", &end).rev())
            }
            Run::Integers(digits) => {
                let count = digits.unsigned_abs();
                Box::new(self.integers(b"", count..=count, from.unwrap_or(b"0"), b":"))
            }
            Run::Others => self.others(from.unwrap_or_default()),
        }
    }

    /// The integers with this sign and so many digits, in a range of keys that begin like them.
    fn integers(
        self,
        sign: &[u8],
        digits_count: RangeInclusive<usize>,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = Pair<'a>> + use<'a> {
        // The prefix may end in digits too.
        let (stem_bytes, own_count) = KeyShape::lengths_of(&self.key(sign));
        let digits_count = digits_count.start() + own_count..=digits_count.end().saturating_add(own_count);
        let shape = KeyShape { stem_bytes: stem_bytes..=stem_bytes, digits_count };
        range_of_shape(self.view, &self.key(from), &self.key(to), shape)
    }

    /// The keys from `from` on that are no integers.
    fn others(self, from: &[u8]) -> Pairs<'a> {
        let start = |first: &[u8]| self.key(first.max(from));
        let all = |first: &[u8], end: Option<Vec<u8>>| self.view.range(&start(first), end.as_deref());
        // Among the integers, these are the keys with anything but digits after their sign.
        let among_integers = |sign: &[u8], first: &[u8], end: &[u8]| {
            let stem_bytes = self.prefix.len() + sign.len() + 1..=usize::MAX;
            let shape = KeyShape { stem_bytes, digits_count: 0..=usize::MAX };
            range_of_shape(self.view, &start(first), &self.key(end), shape)
        };
        Box::new(
            all(b"", Some(self.key(b"-0")))
                .chain(among_integers(b"-", b"-0", b"-:"))
                .chain(all(b"-:", Some(self.key(b"0"))))
                .chain(among_integers(b"", b"0", b":"))
                .chain(all(b":", end_of_prefix(self.prefix))),
        )
    }

    fn key(self, json: &[u8]) -> Vec<u8> {
        [self.prefix, json].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kv_store::{Index, Op, Store};
    use proptest::prelude::*;

    use super::Collection;

    /// Integers of all lengths, and many short ones.
    fn integer() -> impl Strategy<Value = i128> {
        prop_oneof![-120..120i128, (any::<i128>(), 0..128u32).prop_map(|(number, shift)| number >> shift)]
    }

    proptest! {
        #[test]
        fn integers_come_by_value_and_then_other_keys(
            integers in prop::collection::btree_set(integer(), 0..60),
            others in prop::collection::btree_set("-|-?[./x]1|-?1x|\"[a1]{0,2}\"|-?[19]\\.5|\\[1\\]", 0..5),
            from in integer(),
            prefix in "n[:1]",
        ) {
            let texts = |integers: &BTreeSet<i128>| -> Vec<String> {
                integers.iter().map(i128::to_string).chain(others.iter().cloned()).collect()
            };
            let mut store = Store::new([7; 32]);
            let keys = texts(&integers).into_iter().map(|json| format!("{prefix}{json}")).chain(["n".into(), "n2".into(), "n;1".into()]);
            for (key, index) in keys.zip(1..) {
                store.apply(Index::new(index), 0, &Op::Append { key: key.as_bytes(), value: b"v" }.encode().unwrap());
            }
            let view = store.view();
            let read = |from: Option<&String>| -> Vec<String> {
                let pairs = Collection { view: &view, prefix: prefix.as_bytes() }.pairs(from.map(String::as_bytes));
                pairs.map(|(key, _)| String::from_utf8_lossy(&key[2..]).into_owned()).collect()
            };
            let all = texts(&integers);
            prop_assert_eq!(&read(None), &all);
            prop_assert_eq!(read(Some(&from.to_string())), texts(&integers.range(from..).copied().collect()));
            for (at, from) in all.iter().enumerate().step_by(5) {
                prop_assert_eq!(&read(Some(from))[..], &all[at..]);
            }
        }
    }
}
