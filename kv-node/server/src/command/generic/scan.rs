//! `SCAN`: returns all keys in order, a few with each call.
//!
//! A scan returns every key that exists during the whole scan, whichever nodes get its calls. It
//! returns no key twice, unless no node knows its [cursor](crate::clients::cursors) any more.
//! Then it starts over, because any other position could leave out keys.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use kv_node_resp::Frame;
use kv_node_util::glob;
use kv_store::ReadView;

use crate::clients::cursors::ask_for_cursor;
use crate::command::args::Arguments;
use crate::command::{Action, Read, integer};
use crate::node::client::Client;
use crate::spec::CommandError;

/// Most keys that one call visits, even if its `COUNT` is higher.
const VISITED_COUNT_MAX: usize = 10_000;
/// A reply ends when its keys have this many bytes together.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Keys that a call visits without `COUNT`.
pub(crate) const COUNT_DEFAULT: usize = 10;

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
    let known = if cursor == 0 { Some(Bytes::new()) } else { node.cursors.next_key(cursor) };
    let from = Arc::new(known.map_or_else(OnceLock::new, OnceLock::from));
    let preparation = from.get().is_none().then(|| {
        let node = Arc::clone(&node);
        let from = Arc::clone(&from);
        async move { _ = from.set(ask_for_cursor(&*node.backend, cursor).await.unwrap_or_default()) }.boxed()
    });
    let id = node.replication.id();
    let mut read = Read::new(step.count, move |view| {
        let (keys, next_key) = step.take(&view.database(), from.get_or_init(Bytes::new));
        let cursor = next_key.map_or(0, |key| node.cursors.remember(id, key));
        let keys = keys.into_iter().map(Frame::Bulk).collect();
        Frame::Array(vec![Frame::text(cursor.to_string()), Frame::Array(keys)])
    });
    read.preparation = preparation;
    Ok(Action::Read(read))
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

    /// The keys that this call returns, and the key where the next call continues, unless the scan
    /// is finished.
    fn take(&self, view: &ReadView, from: &[u8]) -> (Vec<Bytes>, Option<Bytes>) {
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (visited_count, (key, stored)) in view.range(from, None).enumerate() {
            if visited_count == self.count || bytes >= REPLY_BYTES_MAX {
                return (keys, Some(Bytes::copy_from_slice(key)));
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
            let mut from = Bytes::new();
            loop {
                let (keys, next_key) = ScanCall { pattern: None, count, kind: None }.take(&store, &from);
                keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
                let Some(next_key) = next_key else { break };
                from = next_key;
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
