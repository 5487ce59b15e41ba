//! What all shards have in common: users, functions, settings, and the directory of shards.
//!
//! A client changes these *items* on any shard. That shard's leader stamps each changed item with
//! the time, and sends its items to all others, where the newer stamp wins. A shard that was out of
//! reach gets them from its neighbour, with which it compares a digest every second.
//!
//! ```text
//! stamp:ITEM := time:u64  hash of the value:u64       a key of the system space; 0 if it was removed
//! ```

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_store::{Failure as OnFailure, Index, Op, Outcome, PutManyCondition, ReadView, SLOTS_SETTING, Space};
use tokio::time::sleep;
use tracing::{debug, info};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::moves::calls::{Answer, Failure, Message, Reply, Request};
use super::moves::host::{CALL_TIME_MAX, Host};
use super::{Shards, directory};
use crate::auth::users::{self, DEFAULT_USER, User, Users};
use crate::node::access::protection;
use crate::node::replication::settings::KEPT;
use crate::resp::parse_integer;

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
const STAMP: &[u8] = b"stamp:";
/// The names of items, and how they begin. Keys of the system space keep theirs.
const USER: &[u8] = b"user:";
const SETTING: &[u8] = b"setting:";
const MEMORY_LIMIT: &[u8] = b"maxmemory";
const KEY_PREFIXES: [&[u8]; 3] = [b"function:", b"function-name/", directory::PREFIX.as_bytes()];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Item {
    /// Its time and hash. The greater one wins.
    stamp: [u8; 16],
    value: Option<Bytes>,
}

type Items = BTreeMap<Bytes, Item>;

fn hash_of(value: Option<&Bytes>) -> [u8; 8] {
    value.map_or(0, |value| xxh3_64(value).max(1)).to_be_bytes()
}

fn digest_of(items: &Items) -> u64 {
    let mut digest = Xxh3::new();
    items.iter().for_each(|(name, item)| [&name[..], &item.stamp].into_iter().for_each(|part| digest.update(part)));
    digest.digest()
}

/// The name, stamp and value of each.
fn encode(items: &Items) -> Vec<Bytes> {
    let parts = |(name, item): (&Bytes, &Item)| {
        [name.clone(), Bytes::copy_from_slice(&item.stamp), item.value.clone().unwrap_or_default()]
    };
    items.iter().flat_map(parts).collect()
}

fn decode(parts: &[Bytes]) -> Result<Items, Failure> {
    let item = |[name, stamp, value]: &[Bytes; 3]| {
        let stamp: [u8; 16] = stamp[..].try_into().map_err(|_| Failure::malformed())?;
        Ok((name.clone(), Item { stamp, value: (stamp[8..] != hash_of(None)).then(|| value.clone()) }))
    };
    parts.as_chunks().0.iter().map(item).collect()
}

fn setting_names() -> impl Iterator<Item = &'static [u8]> {
    KEPT.into_iter().filter(|name| *name != SLOTS_SETTING).chain([protection::SETTING.as_bytes()])
}

impl Shards {
    /// The values of a state. The user `default` is an item only once it was changed.
    fn values(&self, state: &ReadView) -> BTreeMap<Bytes, Bytes> {
        let (system, rules, initial) = (state.space(Space::SYSTEM), self.access.rules_of(state), Users::default());
        let name = |prefix: &[u8], name: &[u8]| Bytes::from([prefix, name].concat());
        let users = rules.iter().filter(|(name, user)| initial.get(name) != Some(user));
        let settings = setting_names().filter_map(|one| Some((name(SETTING, one), state.setting(one)?.clone())));
        let keys = KEY_PREFIXES.into_iter().flat_map(|prefix| system.prefix(prefix));
        users
            .map(|(one, user)| (name(USER, one), user.describe().into()))
            .chain(settings)
            .chain(state.memory_limit_bytes().map(|bytes| (MEMORY_LIMIT.into(), bytes.to_string().into())))
            .chain(keys.map(|(key, stored)| (name(b"", key), stored.value_bytes())))
            .collect()
    }

    /// The items of a state, and those among them that have changed since they were stamped.
    fn items(&self, state: &ReadView) -> (Items, Items) {
        let (system, mut values) = (state.space(Space::SYSTEM), self.values(state));
        let stamps =
            system.prefix(STAMP).map(|(key, stored)| (Bytes::copy_from_slice(&key[STAMP.len()..]), stored.value));
        let mut all: Items = values.keys().map(|name| (name.clone(), Item { stamp: [0; 16], value: None })).collect();
        all.extend(
            stamps.map(|(name, stamp)| (name, Item { stamp: stamp.try_into().unwrap_or_default(), value: None })),
        );
        let mut changed = Items::new();
        for (name, item) in &mut all {
            item.value = values.remove(name);
            let ([time, hash], new_hash) =
                (item.stamp.as_chunks_mut().0.as_mut_array().expect("two"), hash_of(item.value.as_ref()));
            if *hash != new_hash {
                (*time, *hash) = (self.clock_ms().max(u64::from_be_bytes(*time) + 1).to_be_bytes(), new_hash);
                changed.insert(name.clone(), item.clone());
            }
        }
        (all, changed)
    }

    /// Stamps this shard's changes, and takes those of `theirs` that are newer, or all if they
    /// `prevail`. Returns the items, and whether it has stamped any.
    async fn merge(&self, theirs: &Items, prevail: bool) -> Result<(Items, bool), Failure> {
        let _alone = self.merging.lock().await;
        loop {
            let state = self.current().await?;
            let ((mut all, mut written), mut rules) = (self.items(&state), state.rules());
            let has_stamped = !written.is_empty();
            let wins = |(name, item): &(&Bytes, &Item)| {
                all.get(*name).is_none_or(|own| own.stamp < item.stamp || prevail && own.stamp != item.stamp)
            };
            let taken: Items = theirs.iter().filter(wins).map(|(name, item)| (name.clone(), item.clone())).collect();
            let differs = |(name, item): &(&Bytes, &Item)| {
                all.get(*name).and_then(|own| own.value.as_ref()) != item.value.as_ref()
            };
            let new_values: Items =
                taken.iter().filter(differs).map(|(name, item)| (name.clone(), item.clone())).collect();
            if let Some(op) = self.users_op(&state, &new_values)? {
                if !self.write_all(vec![op], rules).await? {
                    continue;
                }
                rules = self.local().rules();
            }
            written.extend(taken.clone());
            // Other rules must not make it stamp the users that it has just taken as its own.
            let ops = ops_for(&new_values, &written);
            while !self.write_all(ops.clone(), rules).await? {
                rules = self.local().rules();
            }
            if !new_values.is_empty() {
                let items: Vec<_> = new_values.keys().collect();
                info!(?items, "took changes of users, functions or settings from another shard");
            }
            all.extend(taken);
            return Ok((all, has_stamped));
        }
    }

    /// Returns `false` if other rules were in force.
    async fn write_all(&self, ops: Vec<Bytes>, rules: Index) -> Result<bool, Failure> {
        match self
            .submit(ops, rules)
            .await?
            .into_iter()
            .find(|outcome| outcome.is_failure() || *outcome == Outcome::OtherRules)
        {
            None => Ok(true),
            Some(Outcome::OtherRules) => Ok(false),
            Some(refusal) => {
                Err(Failure::Refused(format!("users, functions or settings cannot be stored: {refusal:?}")))
            }
        }
    }

    fn users_op(&self, state: &ReadView, items: &Items) -> Result<Option<Bytes>, Failure> {
        let before = self.access.rules_of(state);
        let mut all = Users::clone(&before);
        for (name, item) in items.iter().filter_map(|(name, item)| Some((name.strip_prefix(USER)?, item))) {
            match &item.value {
                Some(text) => {
                    let user = all.entry(name);
                    *user = User::described(self.access.catalog, user.since, text).ok_or_else(Failure::malformed)?;
                }
                None if name == DEFAULT_USER => *all.entry(name) = Users::default().entry(name).clone(),
                None => drop(all.remove(name)),
            }
        }
        let text = all.encode();
        let op = Op::SetSetting { name: users::SETTING, value: Some(&text), is_rule: true };
        (all != **before).then(|| Ok(op.encode().map_err(Failure::interrupted)?.into())).transpose()
    }

    pub(super) async fn answer_exchange(&self, digest: Option<u64>, theirs: &[Bytes]) -> Reply {
        self.host().live_in(&self.local())?;
        let (items, _) = self.merge(&decode(theirs)?, false).await?;
        let items = if digest == Some(digest_of(&items)) { Vec::new() } else { encode(&items) };
        Ok(Message { head: Answer::Done, items })
    }

    pub(super) async fn take_items_of(&self, shard: u64) -> Result<(), Failure> {
        let answer = self.call(shard, Request::Exchange { digest: None }.into(), CALL_TIME_MAX).await?;
        self.merge(&decode(&answer.items)?, true).await.map(drop)
    }

    /// Sends the items to all other shards, as the leader. Returns those that have not confirmed.
    pub(crate) async fn spread_as_leader(&self) -> Result<Vec<u64>, Failure> {
        self.host().live_in(&self.local())?;
        let (items, _) = self.merge(&Items::new(), false).await?;
        let request = Message { head: Request::Exchange { digest: Some(digest_of(&items)) }, items: encode(&items) };
        let send = async |shard| self.call(shard, request.clone(), CALL_TIME_MAX).await.is_err().then_some(shard);
        Ok(join_all(self.registered_others().into_iter().map(send)).await.into_iter().flatten().collect())
    }

    /// Keeps the items of this shard equal to those of the others, while this node leads.
    pub(crate) async fn keep_in_common(&self) -> Infallible {
        loop {
            sleep(COMPARE_INTERVAL).await;
            if self.is_leader()
                && let Err(failure) = self.compare_with_neighbour().await
            {
                debug!(reason = %failure, "cannot compare users, functions and settings with another shard");
            }
        }
    }

    /// The neighbour is the next shard that answers, by number.
    async fn compare_with_neighbour(&self) -> Result<(), Failure> {
        self.host().live_in(&self.local())?;
        let (items, changed) = self.items(&self.local());
        if !changed.is_empty() {
            return self.spread_as_leader().await.map(drop);
        }
        let mut others = self.registered_others();
        let before_count = others.partition_point(|shard| *shard < self.options.shard);
        others.rotate_left(before_count);
        for shard in others {
            let request = Request::Exchange { digest: Some(digest_of(&items)) };
            if let Ok(answer) = self.call(shard, request.into(), CALL_TIME_MAX).await {
                return if answer.items.is_empty() {
                    Ok(())
                } else {
                    self.merge(&decode(&answer.items)?, false).await.map(drop)
                };
            }
        }
        Ok(())
    }
}

/// The ops that store new values other than users, and then stamps. The keys of a library change
/// together, also at the memory limit.
fn ops_for(values: &Items, stamped: &Items) -> Vec<Bytes> {
    let (mut ops, mut pairs, mut removed) = (Vec::new(), Vec::new(), Vec::new());
    for (name, Item { value, .. }) in values {
        let value = value.as_deref();
        if let Some(name) = name.strip_prefix(SETTING).filter(|name| setting_names().any(|known| known == *name)) {
            ops.push(Op::SetSetting { name, value, is_rule: false });
        } else if name == MEMORY_LIMIT {
            ops.push(Op::SetMemoryLimit { bytes: value.and_then(parse_integer).map(i64::unsigned_abs) });
        } else if KEY_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            match value {
                Some(value) => pairs.push((&name[..], value)),
                None => removed.push(&name[..]),
            }
        }
    }
    let keys: Vec<Vec<u8>> = stamped.keys().map(|name| [STAMP, name].concat()).collect();
    pairs.extend(keys.iter().zip(stamped.values()).map(|(key, item)| (&key[..], &item.stamp[..])));
    let deletions = removed.into_iter().map(|key| Op::Delete { keys: vec![key] });
    let puts = pairs.into_iter().map(|pair| Op::PutMany { pairs: vec![pair], condition: PutManyCondition::Always });
    let writes: Vec<Op<'_>> = deletions.chain(puts).map(|op| op.in_space(Space::SYSTEM)).collect();
    let together = |then: &[Op<'_>]| {
        let (then, failure) = (then.to_vec(), OnFailure::UndoWithoutMemoryLimit);
        Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure }.encode()
    };
    let mut encoded: Vec<Vec<u8>> = ops.iter().filter_map(|op| op.encode().ok()).collect();
    match together(&writes) {
        _ if writes.is_empty() => {}
        Ok(op) => encoded.push(op),
        // A new shard can get more than fits into one entry.
        Err(_) => encoded.extend(writes.chunks(1).filter_map(|one| together(one).ok())),
    }
    encoded.into_iter().map(Bytes::from).collect()
}
