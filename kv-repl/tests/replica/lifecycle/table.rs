//! What each call of a node does while it is starting, serving, removed, failed, stopped, dropped.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use kv_repl::collections::Codec;
use kv_repl::concurrency::{Election, Leadership, Lease, LeaseError, Mutex, MutexGuard};
use kv_repl::json::{TypedStore, TypedTransaction};
use kv_repl::machine::StateCorruption;
use kv_repl::types::Index;
use kv_repl::{Condition, Consistency, Op, ReplicatedStore, Role, Space, Transaction, Version};

use super::{MOMENT, Row, Scene};
use crate::{NEVER, put};

const HOUR: Duration = Duration::from_secs(3600);

const REQUEST: &str = "NoLeader Ok NoLeader Stopped Stopped";
/// The call returns, and its assertion holds.
const ALWAYS: &str = "() () () () ()";
/// Nothing writes the watched key.
const WATCH: &str = "waits waits waits None None None";
const NOT_HALTED: &str = "NotHalted NotHalted NotHalted NotHalted NotHalted";
/// A lease of a removed node retries its writes until it expires.
const UNDER_LEASE: &str = "NoLeader Ok waits Stopped Stopped";
const LOSS: &str = "NoLeader waits waits Stopped Stopped";

/// A closure names the fields of the [`Scene`] that it needs. If there are two, the first runs
/// before the node enters the state, and the second gets its result.
macro_rules! row {
    ($names:expr, $expected:expr, |$($field:ident),*| $call:expr) => {
        row!($names, $expected, |$($field),*| (), |()| $call)
    };
    ($names:expr, $expected:expr, |$($field:ident),*| $before:expr, |$held:pat_param| $call:expr) => {
        Row {
            names: $names,
            expected: $expected,
            prepare: |Scene { $($field,)* .. }| Box::pin(async move {
                let $held = $before;
                Ok(async move { format!("{:?}", $call) }.boxed_local())
            }),
        }
    };
}

pub(super) fn rows() -> Vec<Row> {
    [replica(), members(), health(), store(), watches(), typed_store(), leases(), guards()]
        .into_iter()
        .flatten()
        .collect()
}

/// The calls that stop the node, and so come last.
pub(super) fn ending_rows() -> Vec<Row> {
    vec![
        row!("Replica::shutdown", ALWAYS, |node| node.shutdown().await),
        row!("Health::report_corruption", ALWAYS, |node| node
            .health()
            .report_corruption(&StateCorruption::new("a flipped bit"))),
    ]
}

fn replica() -> Vec<Row> {
    vec![
        row!("Replica::write", REQUEST, |node| node.write(put("key", "")).await),
        row!("Replica::write_all", REQUEST, |node| node.write_all([put("key", "")]).await),
        row!("Replica::write_all_with_indexes", REQUEST, |node| node.write_all_with_indexes([put("key", "")]).await),
        row!("Replica::read", REQUEST, |node| node.read(Consistency::Lease, |_| ()).await),
        row!("Replica::barrier", REQUEST, |node| node.barrier(Consistency::Lease).await),
        row!("Replica::wait_ready", "waits Ok Removed Stopped Stopped", |node| node.wait_ready(NEVER).await),
        row!("Replica::local", "() () () panics ()", |node| node.local(|_, _| ())),
        row!("Replica::allow_block_in_place", ALWAYS, |node| node.allow_block_in_place()),
        row!("Replica::has_bootstrapped", "false true true true true", |node| node.has_bootstrapped()),
        row!("Replica::bootstrap_mark", "None Some Some Some Some", |node| node.bootstrap_mark()),
        row!("Replica::clock_ms", ALWAYS, |node| assert!(node.clock_ms() > 0)),
        row!("Replica::stats", "false true true true true", |node| node.stats().entries_applied > 0),
        row!("Replica::summary", "None Some None None None", |node| node.summary().leader),
        row!("Replica::status", "false true false false false", |node| node.status().role == Role::Leader),
        row!("Replica::watch", "waits waits waits Follower Follower Follower", |node| node.watch(), |held| held
            .collect::<Vec<_>>()
            .await
            .pop()),
        row!("Replica::changes", "waits waits waits () () ()", |node| node.changes(Index::new(1)), |held| held
            .map(drop)
            .collect::<()>()
            .await),
        row!("Replica::checkpoint", "NotRunning Ok Ok NotRunning NotRunning", |node| node.checkpoint().await),
        row!("Replica::stopped", "waits waits waits told None", |node| node.stopped().await),
    ]
}

fn members() -> Vec<Row> {
    vec![
        row!("Replica::members, Members::add", "Stopped Ok NotLeader Stopped Stopped", |node| node
            .members()
            .add(1, "one")
            .await),
        row!("Members::add_learner", "Stopped LastVoter NotLeader Stopped Stopped", |node| node
            .members()
            .add_learner(1, "one")
            .await),
        row!("Members::remove", "Stopped NeverAMember NotLeader Stopped Stopped", |node| node
            .members()
            .remove(9)
            .await),
        row!("Members::raise_level", "NotRunning Ok NotLeader NotRunning NotRunning", |node| node
            .members()
            .raise_level()
            .await),
        row!("Members::transfer_leadership", "NotLeader Refused NotLeader Stopped Stopped", |node| node
            .members()
            .transfer_leadership(2.into())
            .await),
        row!("Members::transfer_to_successor", "NotLeader Refused NotLeader Stopped Stopped", |node| node
            .members()
            .transfer_to_successor()
            .await),
        row!("Replica::calls, Calls::serve", ALWAYS, |node| node.calls().serve(|_, request| async { request }.boxed())),
        row!("Calls::send", "NotConnected NotConnected NotConnected Stopped Stopped", |node, key| node
            .calls()
            .send(9.into(), key)
            .await),
        row!("Calls::send_within", "NotConnected Ok Ok Stopped Stopped", |node, key| node
            .calls()
            .send_within(1.into(), key, NEVER)
            .await),
    ]
}

fn health() -> Vec<Row> {
    vec![
        row!("Replica::health, Health::obstacle", "NotFounded None Removed Stopped Stopped", |node| node
            .health()
            .obstacle()),
        row!("Health::try_local", "Ok Ok Ok Stopped Ok", |node| node.health().try_local(|_, _| ())),
        row!("Health::is_diverged", ALWAYS, |node| assert!(!node.health().is_diverged())),
        row!("Health::is_short_of_disk", ALWAYS, |node| assert!(!node.health().is_short_of_disk())),
        row!("Health::is_cluster_short_of_disk", ALWAYS, |node| assert!(!node.health().is_cluster_short_of_disk())),
        row!("Health::starts_again", ALWAYS, |node| assert!(!node.health().starts_again())),
        row!("Health::halt", ALWAYS, |node| assert!(node.health().halt().is_none())),
        row!("Health::plan_skip", NOT_HALTED, |node| node.health().plan_skip(Index::new(1)).await),
        row!("Health::skip_entry", NOT_HALTED, |node| node.health().skip_entry(Index::new(1)).await),
        row!("Replica::backups, Backups::write_to", REQUEST, |node, file| node.backups().write_to(&file).await),
        row!("Backups::write_local_to", "NoState Ok Ok Stopped Ok", |node, file| node
            .backups()
            .write_local_to(&file)
            .await),
        row!("Replica::marks, Marks::add", REQUEST, |node| node.marks().add().await),
        row!("Marks::compare", REQUEST, |node| node.marks().compare().await),
        row!("Marks::confirm", REQUEST, |node| node.marks().confirm().await),
        row!("Marks::release", REQUEST, |node| node.marks().release(Index::new(1)).await),
        row!("Marks::get", "NoLeader true true true true", |node| node.marks().add().await?, |held| node
            .marks()
            .get(held)
            .is_some()),
        row!("Marks::hashes", "true false false false false", |node| node.marks().hashes().is_empty()),
    ]
}

fn store() -> Vec<Row> {
    vec![
        row!("ReplicatedStore::apply", REQUEST, |node, key| node.apply(&Op::Get { key: &key }).await),
        row!("ReplicatedStore::put", REQUEST, |node, key| node.put(&key, b"").await),
        row!("ReplicatedStore::put_if", REQUEST, |node, key| node.put_if(&key, b"", Condition::IfAbsent).await),
        row!("ReplicatedStore::put_versioned", REQUEST, |node, key| node.put_versioned(&key, b"").await),
        row!("ReplicatedStore::put_with_ttl", REQUEST, |node, key| node.put_with_ttl(&key, b"", HOUR).await),
        row!("ReplicatedStore::compare_and_set", REQUEST, |node, key| node
            .compare_and_set(&key, Version::default(), b"")
            .await),
        row!("ReplicatedStore::delete", REQUEST, |node, key| node.delete(&key).await),
        row!("ReplicatedStore::delete_prefix", REQUEST, |node, key| node.delete_prefix(&key).await),
        row!("ReplicatedStore::increment", REQUEST, |node, key| node.increment(&key, 1).await),
        row!("ReplicatedStore::transact", REQUEST, |node, key| node.transact(&Transaction::new().put(&key, b"")).await),
        row!("ReplicatedStore::get", REQUEST, |node, key| node.get(&key).await),
        row!("ReplicatedStore::get_stored", REQUEST, |node, key| node.get_stored(&key).await),
        row!("ReplicatedStore::scan_prefix", REQUEST, |node, key| node.scan_prefix(&key, b"", 1).await),
        row!("ReplicatedStore::list", REQUEST, |node, key| node.list(key).push_back("job").await),
        row!("ReplicatedStore::hash", REQUEST, |node, key| node.hash(key).len().await),
        row!("ReplicatedStore::set", REQUEST, |node, key| node.set(key).insert("ada").await),
        row!("ReplicatedStore::sorted_set", REQUEST, |node, key| node.sorted_set(key).len().await),
        row!("ReplicatedStore::stream", REQUEST, |node, key| node.stream(key).len().await),
        row!("ReplicatedStore::document", REQUEST, |node, key| node.document(key).get().await),
        row!("ReplicatedStore::view", REQUEST, |node| node.view().await.map(drop)),
        row!("ReplicatedStore::queue", "NoLeader waits NoLeader Stopped Stopped", |node, key| node
            .queue(key, HOUR)
            .take(HOUR)
            .await
            .map(drop)),
        row!("ReplicatedStore::compact", ALWAYS, |node| while node.compact(0, u32::MAX) == Some(0) {}),
        row!("ReplicatedStore::backup", "true true true panics true", |node| node.backup().count() > 0),
    ]
}

fn watches() -> Vec<Row> {
    vec![
        row!("ReplicatedStore::watch_key, Watch::next", WATCH, |node, key| node.watch_key(&key), |held| { held }
            .next()
            .await),
        row!("ReplicatedStore::watch_prefix, Watch::into_stream", WATCH, |node, key| node.watch_prefix(&key), |held| {
            held.into_stream().next().await
        }),
        row!(
            "ReplicatedStore::watch_prefix_in, Watch::require_leader",
            "NotFounded waits Removed None None None",
            |node, key| node.watch_prefix_in(Space::ZERO, &key),
            |held| held.require_leader(MOMENT).next().await
        ),
        row!("Watch::after position", ALWAYS, |node, key| assert_eq!(
            node.watch_key(&key).after(Index::new(7)).position().get(),
            7
        )),
        row!("ReplicatedStore::keep_history", ALWAYS, |node| node.keep_history()),
        row!("ReplicatedStore::may_have_written", ALWAYS, |node, key| node.watch_key(&key).position(), |held| assert!(
            !node.may_have_written(&[(Space::ZERO, &key[..])].into(), held)
        )),
        row!(
            "ReplicatedStore::track_key, KeyTracker::with_removals written",
            "waits waits waits () () ()",
            |node, key| node.track_key(Space::ZERO, &key),
            |held| held.with_removals().written().await
        ),
        row!(
            "KeyTracker::unwritten_until",
            "Some Some Some Some Some Some",
            |node, key| node.track_key(Space::ZERO, &key),
            |held| held.unwritten_until()
        ),
        row!("ReplicatedStore::watch_elements", REQUEST, |node, key| node.watch_elements(&key).await),
        row!(
            "ElementWatch::next",
            "NoLeader waits waits None None None",
            |node, key| node.watch_elements(&key).await?.1,
            |held| { held }.next().await
        ),
        row!("ReplicatedStore::channel, Channel::with publish", REQUEST, |node, key| node
            .channel(key)
            .with(Codec::<String>::text())
            .publish("news")
            .await),
        row!("Channel::plan", ALWAYS, |node, key| assert!(node.channel(key).plan().publish("news").is_ok())),
        row!("Channel::subscribe, Subscription::next", WATCH, |node, key| node.channel(key).subscribe(), |held| {
            held
        }
        .next()
        .await),
    ]
}

fn typed_store() -> Vec<Row> {
    vec![
        row!("TypedStore::get", REQUEST, |node, key| typed(&node, &key).get(&1).await),
        row!("TypedStore::get_versioned", REQUEST, |node, key| typed(&node, &key).get_versioned(&1).await),
        row!("TypedStore::put", REQUEST, |node, key| typed(&node, &key).put(&1, &2).await),
        row!("TypedStore::put_with_ttl", REQUEST, |node, key| typed(&node, &key).put_with_ttl(&1, &2, HOUR).await),
        row!("TypedStore::update", REQUEST, |node, key| typed(&node, &key).update(&1, |_| Some(2)).await),
        row!("TypedStore::delete", REQUEST, |node, key| typed(&node, &key).delete(&1).await),
        row!("TypedStore::all", REQUEST, |node, key| typed(&node, &key).all().await),
        row!("TypedStore::all_readable", REQUEST, |node, key| typed(&node, &key).all_readable().await),
        row!("TypedStore::page", REQUEST, |node, key| typed(&node, &key).page(None, 1).await),
        row!("TypedStore::transact", REQUEST, |node, key| typed(&node, &key).transact(TypedTransaction::new()).await),
        row!("TypedStore::all_and_watch", REQUEST, |node, key| typed(&node, &key).all_and_watch().await.map(drop)),
        row!("TypedStore::all_readable_and_watch", REQUEST, |node, key| typed(&node, &key)
            .all_readable_and_watch()
            .await
            .map(drop)),
        row!("TypedStore::new key overlaps", ALWAYS, |node, key| typed(&node, &key), |held| assert!(
            held.key(&1).is_ok() && held.overlaps(&held)
        )),
        row!("TypedStore::page_in", "NoLeader Ok Ok Ok Ok", |node, key| node.view().await?, |held| typed(&node, &key)
            .page_in(&held, None, 1)),
        row!(
            "TypedStore::watch, TypedWatch::require_leader next",
            "NotFounded waits Removed None None None",
            |node, key| typed(&node, &key).watch(),
            |held| held.require_leader(MOMENT).next().await
        ),
        row!(
            "TypedStore::watch_key, TypedWatch::into_stream",
            WATCH,
            |node, key| typed(&node, &key).watch_key(&1)?,
            |held| held.into_stream().next().await
        ),
        row!("TypedWatch::after position", ALWAYS, |node, key| assert_eq!(
            typed(&node, &key).watch().after(Index::new(7)).position().get(),
            7
        )),
    ]
}

fn leases() -> Vec<Row> {
    vec![
        row!("Lease::grant ttl", REQUEST, |node| Lease::grant(&node, HOUR).await.map(|lease| lease.ttl())),
        row!("Lease::put", UNDER_LEASE, |node, key| Lease::grant(&node, HOUR).await?, |held| held.put(&key, b"").await),
        row!("Lease::revoke", UNDER_LEASE, |node| Lease::grant(&node, HOUR).await?, |held| held.revoke().await),
        row!("Lease::lost is_held", LOSS, |node| Lease::grant(&node, HOUR).await?, |held| (
            held.lost().await,
            assert!(!held.is_held())
        )),
        row!("Mutex::new lock", UNDER_LEASE, |node, key| Lease::grant(&node, HOUR).await?, |held| Mutex::new(
            &held, &key
        )
        .lock()
        .await),
        row!("Mutex::try_lock", REQUEST, |node, key| Lease::grant(&node, HOUR).await?, |held| Mutex::new(&held, &key)
            .try_lock()
            .await),
        row!("Election::new campaign", UNDER_LEASE, |node, key| Lease::grant(&node, HOUR).await?, |held| {
            Election::new(&node, &key).campaign(&held, b"").await
        }),
        row!("Election::leader", REQUEST, |node, key| Election::new(&node, &key).leader().await),
        row!("Election::observe", REQUEST, |node, key| Election::new(&node, &key).observe().next().await),
    ]
}

fn guards() -> Vec<Row> {
    vec![
        row!("MutexGuard::unlock", UNDER_LEASE, |node, key| locked(&node, &key).await?, |held| held.unlock().await),
        row!("MutexGuard::lost is_held", LOSS, |node, key| locked(&node, &key).await?, |held| (
            held.lost().await,
            assert!(!held.is_held())
        )),
        row!(
            "MutexGuard::token fence key",
            "NoLeader true true true true",
            |node, key| locked(&node, &key).await?,
            |held| (held.token() > 0, held.fence(), held.key())
        ),
        row!("MutexGuard::transaction", REQUEST, |node, key| locked(&node, &key).await?, |held| node
            .transact(&held.transaction())
            .await),
        row!("Leadership::proclaim", UNDER_LEASE, |node, key| elected(&node, &key).await?, |held| held
            .proclaim(b"")
            .await),
        row!("Leadership::resign", UNDER_LEASE, |node, key| elected(&node, &key).await?, |held| held.resign().await),
        row!("Leadership::lost is_held", LOSS, |node, key| elected(&node, &key).await?, |held| (
            held.lost().await,
            assert!(!held.is_held())
        )),
        row!(
            "Leadership::token fence",
            "NoLeader true true true true",
            |node, key| elected(&node, &key).await?,
            |held| (held.token() > 0, held.fence())
        ),
        row!("Leadership::transaction", REQUEST, |node, key| elected(&node, &key).await?, |held| node
            .transact(&held.transaction())
            .await),
    ]
}

fn typed(node: &ReplicatedStore, prefix: &[u8]) -> TypedStore<u8, u8> {
    TypedStore::new(node, prefix)
}

async fn locked(node: &ReplicatedStore, name: &[u8]) -> Result<MutexGuard, LeaseError> {
    Mutex::new(&Lease::grant(node, HOUR).await?, name).lock().await
}

async fn elected(node: &ReplicatedStore, name: &[u8]) -> Result<Leadership, LeaseError> {
    Election::new(node, name).campaign(&Lease::grant(node, HOUR).await?, b"").await
}
