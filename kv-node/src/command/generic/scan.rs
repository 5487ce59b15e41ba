//! `SCAN`: returns all keys in order, a few with each call.
//!
//! The cursor that a client passes from call to call is a number, and a key does not fit in one.
//! The position of a key would fit, but it changes when an earlier key is removed, and the scan
//! would then skip keys. So the node remembers the next key for each cursor that it has returned.
//! The cursors are random, so that another node or a later process does not mistake one for its
//! own.
//!
//! A scan returns every key that exists during the whole scan exactly once, and a key that is added
//! or removed meanwhile at most once. A cursor may be used again, for example after a lost reply.
//! The node refuses a cursor that it does not know, because the scan began at another node, or so
//! long ago that the cursor was forgotten. Any other reply could leave out keys.

use std::sync::Arc;

use bytes::Bytes;
use kv_store::ReadView;

use crate::command::args::Arguments;
use crate::command::{Action, integer};
use crate::node::client::Client;
use crate::resp::{Frame, parse_integer};
use crate::spec::CommandError;
use crate::util::glob;

/// Most keys that one call visits, even if its `COUNT` is higher.
const VISITED_COUNT_MAX: usize = 10_000;
/// A reply ends when its keys have this many bytes together.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Keys that a call visits without `COUNT`.
const COUNT_DEFAULT: usize = 10;

/// The arguments of one call.
struct Step {
    from: Bytes,
    pattern: Option<Bytes>,
    count: usize,
    /// Whether keys of the type string are wanted. There are no others.
    wants_strings: bool,
}

pub(crate) fn scan(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let cursors = Arc::clone(&client.node.cursors);
    let from = match parse_integer(&request[1]).map(u64::try_from) {
        Some(Ok(0)) => Bytes::new(),
        Some(Ok(cursor)) => cursors.next_key(cursor).ok_or(CommandError::other(
            "ERR unknown cursor: continue the scan on the node where it started, or restart it with cursor 0",
        ))?,
        _ => return Err(CommandError::other("ERR invalid cursor")),
    };
    let step = Step::read(from, &request[2..])?;
    Ok(Action::read(step.count, move |view| {
        let (keys, next_key) = step.take(view);
        let cursor = next_key.map_or(0, |key| cursors.remember(key));
        let keys = keys.into_iter().map(Frame::Bulk).collect();
        Frame::Array(vec![Frame::text(cursor.to_string()), Frame::Array(keys)])
    }))
}

impl Step {
    fn read(from: Bytes, options: &[Bytes]) -> Result<Step, CommandError> {
        let mut step = Step { from, pattern: None, count: COUNT_DEFAULT, wants_strings: true };
        let mut options = Arguments::new(options);
        while let Some(option) = options.keyword() {
            let value = options.value()?;
            match option.upper() {
                b"MATCH" => step.pattern = Some(value.clone()),
                b"COUNT" => {
                    let count = usize::try_from(integer(value)?).ok().filter(|count| *count > 0);
                    step.count = count.ok_or(CommandError::Syntax)?.min(VISITED_COUNT_MAX);
                }
                b"TYPE" => step.wants_strings = value.eq_ignore_ascii_case(b"string"),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(step)
    }

    /// The keys that this call returns, and the key where the next call continues, unless the scan
    /// is finished.
    fn take(&self, view: &ReadView) -> (Vec<Bytes>, Option<Bytes>) {
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (visited_count, (key, _)) in view.range(&self.from, None).enumerate() {
            if visited_count == self.count || bytes >= REPLY_BYTES_MAX {
                return (keys, Some(Bytes::copy_from_slice(key)));
            }
            if self.wants_strings && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key)) {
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
    use crate::node::cursors::Cursors;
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
            let cursors = Cursors::default();
            let mut changes = changes.into_iter().filter(|(key, _)| !stays.contains(key));
            let mut seen: BTreeMap<Bytes, usize> = BTreeMap::new();
            let mut from = Bytes::new();
            loop {
                let (keys, next_key) = Step { from, pattern: None, count, wants_strings: true }.take(&store);
                keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
                let Some(next_key) = next_key else { break };
                from = cursors.next_key(cursors.remember(next_key)).unwrap();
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
