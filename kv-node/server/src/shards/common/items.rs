//! The items of a state, their stamps, and the ops that store them.
//!
//! ```text
//! stamp:ITEM := stamp [announced stamp]                    a key of the system space
//! stamp      := changed:u64  created:u64  hash:u64         the hash is 0 without a value
//! ```
//!
//! `changed` is a logical time: it is above that of the value that was replaced. A clock can only
//! raise it further.
//!
//! No op stores a setting together with a key. So the stamp of another shard's value is *announced*
//! before that is stored. Otherwise a crash could make it look like a new change of this shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_node_resp::parse_integer;
use kv_node_search::{aliases, catalog};
use kv_store::transactions::Failure as OnFailure;
use kv_store::unstable::SLOTS_SETTING;
use kv_store::{Op, PutManyCondition, ReadView, Space, end_of_prefix};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::node::startup::given_options;
use crate::replication::settings::{KEPT, in_safe_order};
use crate::shards::calls::Failure;
use crate::shards::directory;
use crate::users::acl::{self, DEFAULT_USER, Lines, Users};
use crate::users::protection;

const STAMP: &[u8] = b"stamp:";
/// The names of items, and how they begin. Keys of the system space keep theirs.
const USER: &[u8] = b"user:";
const SETTING: &[u8] = b"setting:";
const MEMORY_LIMIT: &[u8] = b"maxmemory";
const KEY_PREFIXES: [&[u8]; 5] =
    [b"function:", b"function-name/", directory::PREFIX.as_bytes(), catalog::KEY_PREFIX, aliases::KEY_PREFIX];

/// The common settings that a restore leaves out.
const UNKEPT: [&[u8]; 2] = [protection::SETTING.as_bytes(), given_options::RECORD];

/// The greater one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    changed: u64,
    /// Tells a user from an earlier one of the same name. For the memory limit, it breaks ties.
    created: u64,
    hash: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) stamp: Stamp,
    pub(super) value: Option<Bytes>,
}

pub(super) type Items = BTreeMap<Bytes, Item>;

impl Stamp {
    fn to_bytes(self) -> Vec<u8> {
        [self.changed, self.created, self.hash].map(u64::to_be_bytes).concat()
    }

    fn all_of(bytes: &[u8]) -> impl DoubleEndedIterator<Item = Stamp> {
        bytes.as_chunks::<8>().0.as_chunks::<3>().0.iter().map(|numbers| {
            let [changed, created, hash] = numbers.map(u64::from_be_bytes);
            Stamp { changed, created, hash }
        })
    }
}

fn setting_names() -> impl Iterator<Item = &'static [u8]> {
    KEPT.into_iter().filter(|name| *name != SLOTS_SETTING).chain(UNKEPT)
}

fn joined(prefix: &[u8], name: &[u8]) -> Bytes {
    [prefix, name].concat().into()
}

/// The users as they are stored. Their rules may name commands that this release does not know.
fn users_of(state: &ReadView) -> Result<Lines, Failure> {
    let text = state.setting(acl::SETTING).cloned().unwrap_or_else(|| Users::default().encode().into());
    Lines::decode(&text).ok_or_else(|| Failure::Refused("the users were written by a newer release".to_owned()))
}

fn initial_rules() -> Bytes {
    Users::default().entry(DEFAULT_USER).describe().into()
}

/// The user `default` is an item only once it was changed.
fn values_of(state: &ReadView) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
    let system = state.space(Space::SYSTEM);
    let initial = initial_rules();
    let users = users_of(state)?.0.into_iter().filter(|(name, (_, rules))| name != DEFAULT_USER || *rules != initial);
    let settings = setting_names().filter_map(|name| Some((joined(SETTING, name), state.setting(name)?.clone())));
    let limit = state.memory_limit_bytes().map(|bytes| (MEMORY_LIMIT.into(), bytes.to_string().into()));
    let keys = KEY_PREFIXES.into_iter().flat_map(|prefix| system.prefix(prefix));
    let keys = keys.map(|(key, stored)| (Bytes::copy_from_slice(key), stored.value_bytes()));
    Ok(users.map(|(name, (_, rules))| (joined(USER, &name), rules)).chain(settings).chain(limit).chain(keys).collect())
}

/// The items of a state, and those among them whose stamps are not stored like that. A value that
/// has changed gets a stamp with `now_ms`. Without that, the change may be old, and gets the least
/// stamp that beats the value before it.
pub(super) fn of(state: &ReadView, now_ms: Option<u64>) -> Result<(Items, Items), Failure> {
    let system = state.space(Space::SYSTEM);
    let mut values = values_of(state)?;
    let mut stamps: BTreeMap<Bytes, &[u8]> = values.keys().map(|name| (name.clone(), &[][..])).collect();
    stamps
        .extend(system.prefix(STAMP).map(|(key, stored)| (Bytes::copy_from_slice(&key[STAMP.len()..]), stored.value)));
    let mut all = Items::new();
    let mut unstamped = Items::new();
    for (name, stored) in stamps {
        let value = values.remove(&name);
        let hash = value.as_ref().map_or(0, |value| xxh3_64(value).max(1));
        let stamp = Stamp::all_of(stored).rfind(|stamp| stamp.hash == hash).unwrap_or_else(|| {
            let last = Stamp::all_of(stored).max().unwrap_or_default();
            let changed = now_ms.map_or(last.changed + 1, |now_ms| now_ms.max(last.changed + 2));
            let created = match value.as_deref().filter(|_| name == MEMORY_LIMIT).and_then(parse_integer) {
                // Of the limits that founders take from their containers, only the lowest fits all.
                Some(bytes) => u64::MAX - bytes.unsigned_abs(),
                None if last.hash == 0 => changed,
                None => last.created,
            };
            Stamp { changed, created, hash }
        });
        if stamp.to_bytes() != stored {
            unstamped.insert(name.clone(), Item { stamp, value: value.clone() });
        }
        all.insert(name, Item { stamp, value });
    }
    Ok((all, unstamped))
}

/// Whether a merge has stored stamps, but not the rule with which it ends.
pub(super) fn has_unclosed_merge(state: &ReadView) -> bool {
    state.space(Space::SYSTEM).prefix(STAMP).any(|(_, stored)| stored.version.index > state.rules())
}

pub(super) fn keep_newer(items: &mut Items, others: Items) {
    for (name, other) in others {
        if items.get(&name).is_none_or(|item| item.stamp < other.stamp) {
            items.insert(name, other);
        }
    }
}

pub(super) fn digest(items: &Items) -> u64 {
    let mut digest = Xxh3::new();
    items.iter().for_each(|(name, item)| digest.update(&[&name[..], &item.stamp.to_bytes()].concat()));
    digest.digest()
}

/// The name, stamp and value of each.
pub(super) fn encode(items: &Items) -> Vec<Bytes> {
    let parts = |(name, item): (&Bytes, &Item)| {
        [name.clone(), item.stamp.to_bytes().into(), item.value.clone().unwrap_or_default()]
    };
    items.iter().flat_map(parts).collect()
}

/// Leaves out the items that only a newer release knows. They would look removed here.
pub(super) fn decode(parts: &[Bytes]) -> Result<Items, Failure> {
    let is_known = |[name, ..]: &&[Bytes; 3]| match name.strip_prefix(SETTING) {
        Some(name) => setting_names().any(|known| known == name),
        None => name == MEMORY_LIMIT || name.starts_with(USER) || is_key(name),
    };
    let item = |[name, stamp, value]: &[Bytes; 3]| {
        let stamp = Stamp::all_of(stamp).next().ok_or_else(Failure::malformed)?;
        Ok((name.clone(), Item { stamp, value: (stamp.hash != 0).then(|| value.clone()) }))
    };
    parts.as_chunks().0.iter().filter(is_known).map(item).collect()
}

fn is_key(name: &[u8]) -> bool {
    KEY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The text of the users with those among `taken`, if that differs. `own` has the present items.
pub(super) fn users_with(state: &ReadView, own: &Items, taken: &Items) -> Result<Option<Vec<u8>>, Failure> {
    let before = users_of(state)?;
    let mut all = before.clone();
    for (item_name, item) in taken.iter().filter(|(name, _)| name.starts_with(USER)) {
        let name = item_name.slice(USER.len()..);
        let is_same =
            name == DEFAULT_USER || own.get(item_name).is_some_and(|own| own.stamp.created == item.stamp.created);
        // Another `since` ends the connections of the earlier user.
        let since = all.0.remove(&name).filter(|_| is_same).map_or(state.rules(), |(since, _)| since);
        let rules = item.value.clone().or_else(|| (name == DEFAULT_USER).then(initial_rules));
        all.0.extend(rules.map(|rules| (name, (since, rules))));
    }
    Ok((all != before).then(|| all.encode()))
}

/// The ops that store the stamps of `own` items, and announce those of `taken` ones.
pub(super) fn announcing_ops(own: &Items, names: &Items, taken: &Items) -> Vec<Bytes> {
    let stamps = |name: &Bytes| {
        let stamps =
            [Some(own.get(name).map(|item| item.stamp).unwrap_or_default()), taken.get(name).map(|item| item.stamp)];
        (joined(STAMP, name), Some(stamps.into_iter().flatten().flat_map(Stamp::to_bytes).collect()))
    };
    writing_ops(&names.keys().chain(taken.keys()).map(stamps).collect())
}

/// The ops that store the values of these items, and then their stamps. Users are left out: their
/// stamps stay announced until the next merge.
pub(super) fn storing_ops(own: &Items, taken: &Items) -> Vec<Bytes> {
    let mut settings = Vec::new();
    let mut keys = BTreeMap::new();
    for (name, Item { value, stamp }) in taken.iter().filter(|(name, _)| !name.starts_with(USER)) {
        keys.insert(joined(STAMP, name), Some(stamp.to_bytes().into()));
        if own.get(name).and_then(|own| own.value.as_ref()) == value.as_ref() {
            continue;
        }
        match name.strip_prefix(SETTING) {
            Some(name) => settings.push(Op::SetSetting { name, value: value.as_deref(), is_rule: false }),
            None if name == MEMORY_LIMIT => {
                settings.push(Op::SetMemoryLimit {
                    bytes: value.as_deref().and_then(parse_integer).map(i64::unsigned_abs),
                });
            }
            None if is_key(name) => drop(keys.insert(name.clone(), value.clone())),
            None => {}
        }
    }
    in_safe_order(settings)
        .iter()
        .filter_map(|op| op.encode().ok())
        .map(Bytes::from)
        .chain(writing_ops(&keys))
        .collect()
}

/// The ops that write or delete keys of the system space, also at the memory limit. That is one op
/// if it fits, so that the keys of a library change together.
pub(in crate::shards) fn writing_ops(keys: &BTreeMap<Bytes, Option<Bytes>>) -> Vec<Bytes> {
    let writes = keys.iter().map(|(key, value)| match value {
        Some(value) => Op::PutMany { pairs: vec![(key, value)], condition: PutManyCondition::Always },
        None => Op::Delete { keys: vec![key] },
    });
    let writes: Vec<Op<'_>> = writes.map(|op| op.in_space(Space::SYSTEM)).collect();
    let together = |then: &[Op<'_>]| {
        let then = then.to_vec();
        let failure = OnFailure::UndoWithoutMemoryLimit;
        Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure }.encode().map(Bytes::from).ok()
    };
    match together(&writes).filter(|_| !writes.is_empty()) {
        Some(op) => vec![op],
        None => writes.chunks(1).filter_map(together).collect(),
    }
}

/// Whether any shard has ever stamped a setting.
pub(crate) fn has_settings(state: &ReadView) -> bool {
    state.space(Space::SYSTEM).prefix(&joined(STAMP, SETTING)).next().is_some()
}

/// The prefix of the keys that have the stamps of users.
pub(crate) fn user_stamps_prefix() -> Bytes {
    joined(STAMP, USER)
}

/// The ops that remove the stamps of what a restore leaves out. With them, that would count as
/// removed, on all shards.
pub fn forgetting_ops() -> impl Iterator<Item = Vec<u8>> {
    let settings = UNKEPT.map(|name| joined(&joined(STAMP, SETTING), name));
    [user_stamps_prefix()].into_iter().chain(settings).map(|from| {
        let end = end_of_prefix(&from);
        Op::DeleteRange { from: &from, to: end.as_deref() }.in_space(Space::SYSTEM).encode().expect("it is short")
    })
}

#[cfg(test)]
mod tests {
    use kv_store::unstable::StoreExt;
    use kv_store::{Index, Store};

    use super::*;

    fn store_with(ops: impl IntoIterator<Item = Bytes>) -> Store {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        store.ignore_rules();
        (1..).zip(ops).for_each(|(index, op)| drop(store.apply(Index::new(index), 0, &op)));
        store
    }

    fn users_op(text: &[u8]) -> Bytes {
        Op::SetSetting { name: acl::SETTING, value: Some(text), is_rule: true }.encode().unwrap().into()
    }

    #[test]
    fn a_crash_at_any_op_leaves_a_taken_value_with_its_own_stamp() {
        let limit = Op::SetMemoryLimit { bytes: Some(1 << 30) }.encode().unwrap().into();
        let (taken, _) = of(&store_with([users_op(b"1\nuser ada 0 on +@all -newer.command"), limit]), Some(5)).unwrap();
        let (own, text) = (Items::new(), users_with(&store_with([]), &Items::new(), &taken).unwrap().unwrap());
        let ops = [announcing_ops(&own, &own, &taken), storing_ops(&own, &taken), vec![users_op(&text)]].concat();
        for count in 0..=ops.len() {
            let (items, _) = of(&store_with(ops[..count].to_vec()), Some(99)).unwrap();
            assert!(items.values().all(|item| item.stamp.changed <= 5), "after {count} ops: {items:?}");
            assert!(count < ops.len() || items == taken);
            assert_eq!(has_unclosed_merge(&store_with(ops[..count].to_vec())), (1..ops.len()).contains(&count));
        }
    }

    #[test]
    fn a_stamp_is_taken_although_the_value_stays() {
        let ada = users_op(b"1\nuser ada 0 on");
        let (own, _) = of(&store_with([ada.clone()]), Some(5)).unwrap();
        let (mut taken, _) = of(&store_with([ada.clone()]), Some(9)).unwrap();
        taken.insert("user:deleted".into(), Item { stamp: Stamp { changed: 7, created: 6, hash: 0 }, value: None });
        let ops = [vec![ada], announcing_ops(&own, &own, &taken), storing_ops(&own, &taken)].concat();
        assert_eq!(of(&store_with(ops), None).unwrap().0, taken);
    }

    #[test]
    fn the_lowest_first_memory_limit_wins() {
        let stamp = |bytes| {
            let limit = Op::SetMemoryLimit { bytes: Some(bytes) }.encode().unwrap().into();
            of(&store_with([limit]), None).unwrap().0[MEMORY_LIMIT].stamp
        };
        assert!((20..30).all(|bits| stamp(1 << bits) > stamp(2 << bits)));
    }

    #[test]
    fn users_that_cannot_be_read_do_not_count_as_removed() {
        assert!(of(&store_with([users_op(b"2\nsomething new")]), None).is_err());
    }

    #[test]
    fn a_user_that_was_created_again_is_another_one() {
        let state = store_with([users_op(b"1\nuser ada 0 on")]);
        let ((own, _), (again, _)) = (of(&state, Some(5)).unwrap(), of(&state, Some(9)).unwrap());
        assert_eq!(users_with(&state, &own, &own), Ok(None));
        assert_eq!(users_with(&state, &own, &again), Ok(Some(b"1\nuser ada 1 on".to_vec())));
    }
}
