//! The clients of a simulation, and what must hold at any time.
//!
//! - No slot has two owners.
//! - A key has its last value. It may have an earlier one only after the operator has rolled back
//!   its shard, and be absent only after the operator has given it up.
//! - No shard answers one of another cluster, and a copy never dials its original.
//! - A shard that serves has the last confirmed setting, or a later one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kv_node_resp::parse_integer;
use kv_store::unstable::{Slots, slot_of};
use kv_store::{Condition, Expiry, Op};
use tokio::time::sleep;

use super::process::{Process, Purpose};
use super::world::World;
use crate::replication::settings::IDLE_TIMEOUT;
use crate::shards::calls::Request;
use crate::shards::common::change::Change;
use crate::shards::host::Host;
use crate::shards::ownership::SlotState;
use crate::users::acl;

const KEYS_COUNT: u64 = 12;

#[derive(Default)]
pub(super) struct Expectations {
    /// The last value of each key, and how much of it the operator has given up since.
    keys: BTreeMap<String, (u64, Loss)>,
    /// The last value of the setting that all shards have confirmed.
    pub(super) setting: u64,
    /// How often the operator has given up the setting, and with it any change that was under way.
    resets_count: u64,
    /// Whether the operator has rolled back a shard, or given one up, since all was in order.
    pub(super) may_lose_slots: bool,
    /// Whether the operator waits for all moves and changes to end.
    pub(super) is_resting: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    None,
    RecentWrites,
    Keys,
}

impl Expectations {
    pub(super) fn give_up_setting(&mut self) {
        self.setting = 0;
        self.resets_count += 1;
    }

    pub(super) fn accept(&mut self, slots: &Slots, loss: Loss) {
        self.may_lose_slots = true;
        for (_, (_, accepted)) in self.keys.iter_mut().filter(|(key, _)| slots.contains(slot_of(key.as_bytes()))) {
            *accepted = loss.max(*accepted);
        }
    }
}

pub(super) fn keys() -> impl Iterator<Item = String> {
    (0..KEYS_COUNT).map(|number| format!("key {number}"))
}

/// Runs the checks until one fails.
pub(super) async fn watch(world: &Arc<World>) {
    while !world.has_violations() {
        sleep(Duration::from_millis(20)).await;
        for process in world.running() {
            while let Some(ended) = process.tasks.lock().try_join_next() {
                ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            }
        }
        check_owners(world);
        let confirmed = world.expectations.lock().setting;
        for process in world.serving().into_iter().filter(|process| setting_of(process) < confirmed) {
            let (shard, found) = (process.shard(), setting_of(&process));
            world
                .report(format!("shard {shard} has the setting {found} after the change to {confirmed} was confirmed"));
        }
    }
}

pub(super) fn check_owners(world: &World) {
    let mut served = Slots::default();
    for process in world.serving() {
        let own = process.own();
        let twice = &served & &own.slots;
        if !twice.is_empty() {
            world.report(format!("each of the slots {twice} has two owners"));
        }
        served = &served | &own.slots;
    }
}

pub(super) fn check_dial(world: &World, caller: &Process, callee: &Process) {
    let is_listed = caller.options.peers.values().flatten().any(|address| address == callee.address());
    if caller.purpose == Purpose::Copy && callee.purpose == Purpose::Production && !is_listed {
        world.report(format!("a copy has dialed the original at {}", callee.address()));
    }
}

pub(super) fn check_answer(world: &World, caller: Purpose, callee: &Process, request: &Request) {
    let is_warning = matches!(request, Request::Warn { .. }) && callee.purpose == Purpose::Copy;
    if caller != callee.purpose && !is_warning {
        world.report(format!("shard {} of another cluster has answered {request:?}", callee.shard()));
    }
}

/// Reads and writes each key that some shard serves.
pub(super) fn visit_keys(world: &World) {
    let serving = world.serving();
    for key in keys() {
        let slot = slot_of(key.as_bytes());
        let Some(process) = serving.iter().find(|process| process.own().state_of(slot) == SlotState::Served) else {
            continue;
        };
        let state = process.local();
        let found = state.get(key.as_bytes()).and_then(|stored| parse_integer(stored.value)).map(i64::unsigned_abs);
        let (last, loss) = world.expectations.lock().keys.get(&key).copied().unwrap_or((0, Loss::Keys));
        match found {
            None if loss < Loss::Keys => world.report(format!("{key} is absent on shard {}", process.shard())),
            Some(found) if found != last && loss == Loss::None => {
                world.report(format!("{key} is {found} on shard {} instead of {last}", process.shard()));
            }
            _ => {}
        }
        let number = world.count("writes");
        let (value, condition, deadline) = (number.to_string(), Condition::Always, Expiry::None);
        let put = Op::Put { key: key.as_bytes(), value: value.as_bytes(), condition, deadline, want_previous: false };
        process.apply(&put.encode().expect("valid"), state.rules());
        world.expectations.lock().keys.insert(key, (number, Loss::None));
    }
}

pub(super) async fn use_keys(world: &World) -> Infallible {
    loop {
        world.pause(100).await;
        visit_keys(world);
    }
}

pub(super) fn setting_of(process: &Process) -> u64 {
    let state = process.local();
    state.setting(IDLE_TIMEOUT.as_bytes()).and_then(|text| parse_integer(text)).map_or(0, i64::unsigned_abs)
}

/// Does what a session does around a change of users or settings. Returns whether all shards have
/// confirmed it.
pub(super) async fn change_on_all_shards(process: &Process, change: impl FnOnce()) -> bool {
    let begun = Change::begin(process).await;
    if process.current().await.is_err() {
        return false;
    }
    change();
    begun.finish(process).await.is_ok()
}

/// Does what `CONFIG SET` does. Returns whether all shards have confirmed it.
pub(super) async fn change_setting(process: &Process, value: u64) -> bool {
    let change = || {
        let value = value.to_string();
        let op = Op::SetSetting { name: IDLE_TIMEOUT.as_bytes(), value: Some(value.as_bytes()), is_rule: false };
        process.apply(&op.encode().expect("valid"), process.local().rules());

        // A user comes and goes with it, so that equal values get different stamps.
        let users = if value.ends_with(['0', '2', '4', '6', '8']) { "1\nuser ada 0 on" } else { "1" };
        let op = Op::SetSetting { name: acl::SETTING, value: Some(users.as_bytes()), is_rule: true };
        process.apply(&op.encode().expect("valid"), process.local().rules());
    };
    change_on_all_shards(process, change).await
}

/// Raises a setting, one change after the other, each time on any shard.
pub(super) async fn change_settings(world: &World) -> Infallible {
    loop {
        world.pause(400).await;
        let is_resting = world.expectations.lock().is_resting;
        let Some(process) = world.choose(world.serving()).filter(|_| !is_resting) else { continue };
        let value = world.count("changes");
        // A shard that keeps running may confirm a change just after the others have stored it and
        // stopped. Their backups are older, so the cluster that is restored from them lacks it.
        let resets_count = || world.expectations.lock().resets_count;
        let resets_before = resets_count();
        if change_setting(&process, value).await && resets_count() == resets_before {
            world.count("confirmed changes");
            world.expectations.lock().setting = value;
        }
    }
}
