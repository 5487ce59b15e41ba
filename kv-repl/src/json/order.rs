//! Reads the keys of a collection in order: integers by their value, then all others by their JSON.
//!
//! Keys are stored as JSON, which all releases read, so the store has `10` before `2`. But it has
//! the integers of one sign and length in order, or in reverse if they are negative. So these
//! *runs* are read one after the other. Finding the next run takes a pass over the keys, unless it
//! is just one digit longer than the last one.

use std::iter;

use kv_store::{LiveRange, ReadView, StoredValueRef, end_of_prefix};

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

type Pairs<'a> = Box<dyn Iterator<Item = (&'a [u8], StoredValueRef<'a>)> + 'a>;

/// The pairs of a collection at one moment.
#[derive(Clone, Copy)]
pub(super) struct Collection<'a> {
    pub(super) view: &'a ReadView,
    pub(super) prefix: &'a [u8],
}

impl<'a> Collection<'a> {
    /// The entries in order, from the key with the JSON `from` on.
    pub(super) fn pairs(self, from: Option<&[u8]>) -> impl Iterator<Item = (&'a [u8], StoredValueRef<'a>)> + use<'a> {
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
        let last = Run::Integers(digits);
        let mut found = Run::Others;
        let negative = (digits < -1).then(|| self.range(b"-", b".")).into_iter().flatten();
        let nearest = negative.map(|(key, _)| self.run_of(key)).filter(|run| *run > last).min();
        if let Some(run @ Run::Integers(_)) = nearest {
            return run;
        }
        for run in self.range(b"0", b":").map(|(key, _)| self.run_of(key)).filter(|run| *run > last) {
            found = found.min(run);
            if found == Run::Integers(digits.max(0) + 1) {
                break;
            }
        }
        found
    }

    fn read(self, run: Run, from: Option<&[u8]>) -> Pairs<'a> {
        let is_in_run = move |(key, _): &(&[u8], StoredValueRef<'_>)| self.run_of(key) == run;
        match run {
            Run::Integers(..0) => {
                let end = from.map_or_else(|| b".".to_vec(), |from| [from, b"\0"].concat());
                Box::new(self.range(b"-", &end).rev().filter(is_in_run))
            }
            Run::Integers(digits) => {
                Box::new(self.skipping_longer(digits.unsigned_abs(), from.unwrap_or(b"0")).filter(is_in_run))
            }
            Run::Others => {
                let from = [self.prefix, from.unwrap_or_default()].concat();
                Box::new(self.view.range(&from, end_of_prefix(self.prefix).as_deref()).filter(is_in_run))
            }
        }
    }

    /// The keys from `from` on that begin with a digit, and have at most `bytes_max` bytes of JSON.
    fn skipping_longer(self, bytes_max: usize, from: &[u8]) -> Pairs<'a> {
        let mut rest = self.range(from, b":");
        Box::new(iter::from_fn(move || {
            loop {
                let (key, stored) = rest.next()?;
                let json = &key[self.prefix.len()..];
                if json.len() <= bytes_max {
                    return Some((key, stored));
                }
                // All further keys with this beginning are longer too.
                rest = self.range(&end_of_prefix(&json[..bytes_max])?, b":");
            }
        }))
    }

    fn run_of(self, key: &[u8]) -> Run {
        Run::of(&key[self.prefix.len()..])
    }

    fn range(self, from: &[u8], to: &[u8]) -> LiveRange<'a> {
        self.view.range(&[self.prefix, from].concat(), Some(&[self.prefix, to].concat()))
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
            others in prop::collection::btree_set("-|\"[a1]{0,2}\"|-?[19]\\.5|\\[1\\]", 0..5),
            from in integer(),
        ) {
            let texts = |integers: &BTreeSet<i128>| -> Vec<String> {
                integers.iter().map(i128::to_string).chain(others.iter().cloned()).collect()
            };
            let mut store = Store::new([7; 32]);
            let keys = texts(&integers).into_iter().map(|json| format!("n:{json}")).chain(["n".into(), "n;1".into()]);
            for (key, index) in keys.zip(1..) {
                store.apply(Index::new(index), 0, &Op::Append { key: key.as_bytes(), value: b"v" }.encode().unwrap());
            }
            let view = store.view();
            let read = |from: Option<&String>| -> Vec<String> {
                let pairs = Collection { view: &view, prefix: b"n:" }.pairs(from.map(String::as_bytes));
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
