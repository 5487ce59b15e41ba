//! `SCAN`: returns all keys in order, a few with each call.
//!
//! A scan returns every key that exists during the whole scan, whichever nodes get its calls. It
//! returns no key twice, unless no node knows its [cursor](crate::clients::cursors) any more.
//! Then it starts over, because any other position could leave out keys.
//!
//! Keys with rising names can arrive ahead of a scan as fast as it goes, even if their number stays
//! the same. So a scan that has visited more keys than exist takes ever larger pages.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use kv_node_resp::Frame;
use kv_node_util::glob;
use kv_store::unstable::ReadViewExt;
use kv_store::{ReadView, end_of_prefix};

use crate::clients::cursors::{Position, ask_for_cursor};
use crate::command::args::Arguments;
use crate::command::read::Cost;
use crate::command::spec::CommandError;
use crate::command::{Action, Read, integer};
use crate::node::client::Client;

/// Most keys that one call visits, even if its `COUNT` is higher.
const VISITED_COUNT_MAX: usize = 10_000;
/// A reply ends when its keys have this many bytes together.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Keys that a call visits without `COUNT`.
pub(crate) const COUNT_DEFAULT: usize = 10;
/// The page of a scan that lags doubles so often while it visits as many keys as exist.
const DOUBLINGS_PER_PASS: u64 = 4;

/// The arguments of one call.
struct ScanCall {
    pattern: Option<Bytes>,
    count: usize,
    /// The name of the only type that is wanted.
    kind: Option<Bytes>,
}

pub(crate) fn scan(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let cursor = parse_cursor(&request[1])?;
    let step = ScanCall::read(&request[2..])?;
    let node = Arc::clone(&client.node);
    let known = if cursor == 0 { Some(Position::default()) } else { node.cursors.position(cursor) };
    let from = Arc::new(known.map_or_else(OnceLock::new, OnceLock::from));
    let preparation = from.get().is_none().then(|| {
        let node = Arc::clone(&node);
        let from = Arc::clone(&from);
        async move { _ = from.set(ask_for_cursor(&*node.backend, cursor).await.unwrap_or_default()) }.boxed()
    });
    let id = node.replication.id();
    let cost = cost(step.count, &from);
    let mut read = Read::new(cost, move |view| {
        let (keys, next) = step.take(&view.database(), from.get_or_init(Position::default));
        let cursor = next.map_or(0, |next| node.cursors.remember(id, next));
        let keys = keys.into_iter().map(Frame::Bulk).collect();
        Frame::Array(vec![Frame::text(cursor.to_string()), Frame::Array(keys)])
    });
    read.preparation = preparation;
    Ok(Action::Read(read))
}

/// The cost of a call, whose position may yet have to come from another node.
fn cost(count: usize, from: &Arc<OnceLock<Position>>) -> Cost {
    if let Some(from) = from.get() {
        return Cost::Fixed(page_count(count, from));
    }
    let from = Arc::clone(from);
    Cost::measured(move |_, _| from.get().map_or(count, |from| page_count(count, from)))
}

/// The number of keys that a call with this `COUNT` visits.
///
/// The measure is the most keys that the scan has seen, so a client that removes what it gets keeps
/// its pages.
fn page_count(count: usize, from: &Position) -> usize {
    let excess_count = from.visited_count.saturating_sub(from.keys_count_max);
    let doublings = excess_count.saturating_mul(DOUBLINGS_PER_PASS).div_ceil(from.keys_count_max.max(1));
    let factor = 2usize.saturating_pow(u32::try_from(doublings).unwrap_or(u32::MAX));
    count.saturating_mul(factor).min(VISITED_COUNT_MAX)
}

pub(crate) fn parse_cursor(argument: &[u8]) -> Result<u64, CommandError> {
    let cursor = str::from_utf8(argument).ok().and_then(|cursor| cursor.parse().ok());
    cursor.ok_or(CommandError::other("ERR invalid cursor"))
}

/// The number of keys or elements that a call visits.
pub(crate) fn parse_count(argument: &[u8]) -> Result<usize, CommandError> {
    let count = usize::try_from(integer(argument)?).ok().filter(|count| *count > 0);
    Ok(count.ok_or(CommandError::Syntax)?.min(VISITED_COUNT_MAX))
}

impl ScanCall {
    fn read(options: &[Bytes]) -> Result<ScanCall, CommandError> {
        let mut step = ScanCall { pattern: None, count: COUNT_DEFAULT, kind: None };
        let mut options = Arguments::new(options);
        while let Some(option) = options.keyword() {
            let value = options.value()?;
            match option.upper() {
                b"MATCH" => step.pattern = Some(value.clone()),
                b"COUNT" => step.count = parse_count(value)?,
                b"TYPE" => step.kind = Some(value.clone()),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(step)
    }

    /// The keys that this call returns, and where the next call continues, unless the scan is
    /// finished.
    fn take(&self, view: &ReadView, from: &Position) -> (Vec<Bytes>, Option<Position>) {
        let count = page_count(self.count, from);
        let mut keys = Vec::new();
        let mut bytes = 0;
        // The keys are in order, so only those with the pattern's prefix are visited.
        let prefix = self.pattern.as_deref().map(glob::prefix).unwrap_or_default();
        let end = end_of_prefix(&prefix);
        let first = std::cmp::max(&from.next_key[..], &prefix[..]);
        if end.as_deref().is_some_and(|end| end <= first) {
            return (keys, None);
        }

        for (visited_count, (key, stored)) in view.range(first, end.as_deref()).enumerate() {
            if visited_count == count || bytes >= REPLY_BYTES_MAX {
                let next = Position {
                    next_key: Bytes::copy_from_slice(key),
                    visited_count: from.visited_count.saturating_add(visited_count as u64),
                    keys_count_max: from.keys_count_max.max(view.len()),
                };
                return (keys, Some(next));
            }
            let is_wanted = |kind: &Bytes| kind.eq_ignore_ascii_case(stored.kind().name().as_bytes());
            if view.owns(key)
                && self.kind.as_ref().is_none_or(is_wanted)
                && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key))
            {
                bytes += key.len();
                keys.push(Bytes::copy_from_slice(key));
            }
        }
        (keys, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kv_store::{Index, Op, PutManyCondition, Store};
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn put(key: &[u8]) -> Op<'_> {
        Op::PutMany { pairs: vec![(key, b"v")], condition: PutManyCondition::Always }
    }

    fn apply(store: &mut Store, index: u64, op: &Op<'_>) {
        store.apply(Index::new(index), 0, &op.encode().unwrap());
    }

    /// The sizes of the pages of a scan over 400 keys. After each call, the oldest keys are
    /// removed, and keys with higher numbers are added.
    fn pages(removed_count: usize, added_count: usize) -> Vec<usize> {
        let mut store = Store::new([1; 32]);
        let mut names = (0..).map(|number| format!("job:{number:09}"));
        let mut oldest = names.clone();
        names.by_ref().take(400).for_each(|name| apply(&mut store, 1, &put(name.as_bytes())));

        let mut pages = Vec::new();
        let mut from = Position::default();
        for index in 2..200 {
            let (keys, next) = ScanCall { pattern: None, count: COUNT_DEFAULT, kind: None }.take(&store, &from);
            pages.push(keys.len());
            let Some(next) = next else { return pages };
            from = next;
            names.by_ref().take(added_count).for_each(|name| apply(&mut store, index, &put(name.as_bytes())));
            for name in oldest.by_ref().take(removed_count) {
                apply(&mut store, index, &Op::Delete { keys: vec![name.as_bytes()] });
            }
        }
        panic!("the scan does not end");
    }

    #[test]
    fn a_scan_ends_beside_rising_names() {
        for count in [10, 11, 100] {
            assert!(pages(count, count).iter().sum::<usize>() <= 4 * 400, "{count}");
        }
    }

    #[test]
    fn pages_keep_their_size_without_new_keys_even_if_the_client_removes_them() {
        assert_eq!(pages(0, 0), [COUNT_DEFAULT; 40]);
        assert_eq!(pages(COUNT_DEFAULT, 0), [COUNT_DEFAULT; 40]);
    }

    #[test]
    fn a_page_grows_up_to_the_limit_of_a_call() {
        let after = |visited_count| Position { visited_count, keys_count_max: 100, ..Position::default() };
        let counts = [100, 101, 125, 126, 200, 400, u64::MAX].map(|visited| page_count(10, &after(visited)));
        assert_eq!(counts, [10, 20, 20, 40, 160, VISITED_COUNT_MAX, VISITED_COUNT_MAX]);
    }

    #[test]
    fn a_scan_visits_only_the_keys_with_the_prefix_of_its_pattern() {
        let mut store = Store::new([1; 32]);
        for (index, key) in (1..).zip(["a", "b", "user", "user:1", "user:2", "user;", "x", "y"]) {
            apply(&mut store, index, &put(key.as_bytes()));
        }
        let call = ScanCall { pattern: Some("user:*".into()), count: 2, kind: None };
        let (keys, next) = call.take(&store, &Position::default());
        assert_eq!((keys, next.is_none()), (vec!["user:1".into(), "user:2".into()], true));

        let behind = Position { next_key: "x".into(), ..Position::default() };
        assert!(matches!(call.take(&store, &behind), (keys, None) if keys.is_empty()));
    }

    proptest! {
        /// While keys are added and removed between the calls, a scan returns each of the others
        /// exactly once.
        #[test]
        fn a_scan_returns_every_lasting_key_once(
            stays in proptest::collection::btree_set("[a-c]{1,4}", 0..30),
            changes in proptest::collection::vec(("[a-c]{1,4}", any::<bool>()), 0..60),
            count in 1usize..5,
        ) {
            let (mut store, mut index) = (Store::new([1; 32]), 0);
            for key in &stays {
                index += 1;
                apply(&mut store, index, &put(key.as_bytes()));
            }
            let mut changes = changes.into_iter().filter(|(key, _)| !stays.contains(key));
            let mut seen: BTreeMap<Bytes, usize> = BTreeMap::new();
            let mut from = Position::default();
            loop {
                let (keys, next) = ScanCall { pattern: None, count, kind: None }.take(&store, &from);
                keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
                let Some(next) = next else { break };
                from = next;
                for (key, present) in changes.by_ref().take(2) {
                    index += 1;
                    let key = key.as_bytes();
                    apply(&mut store, index, &if present { put(key) } else { Op::Delete { keys: vec![key] } });
                }
            }
            prop_assert!(seen.values().all(|times| *times == 1));
            let seen: BTreeSet<&[u8]> = seen.keys().map(|key| &key[..]).collect();
            prop_assert!(stays.iter().all(|key| seen.contains(key.as_bytes())));
        }
    }
}
