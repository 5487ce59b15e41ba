//! What clients were promised during random [acts](super::acts), and the property that must hold:
//! **either every confirmed key, user and setting that no act gave up is served by exactly one
//! owner, or the check fails.**
//!
//! An act gives up the keys of a disk that it overwrites, of slots that it assigns or discards, and
//! of a shard that it removes or replaces. Starting a backup replaces a silent shard, unless the
//! backup is foreign, or was refused before that shard confirmed more writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_store::unstable::{Slots, slot_of};
use kv_store::{Index, Op, PutManyCondition, ReadView};

use super::acts::{Machine, Mode};
use super::checks::change_on_all_shards;
use super::process::Process;
use super::world::World;
use crate::replication::settings::{IDLE_TIMEOUT, SCRIPT_TIMEOUT};
use crate::shards::host::Host;
use crate::shards::ownership::{Ownership, Roster, Seat, SlotState, Stage};
use crate::users::acl::{self, Lines, Users};

/// The hash tags of all keys. Each half of the slots has two.
const TAGS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Setting(&'static str),
    User(&'static str),
}

#[derive(Default)]
pub(super) struct Ledger {
    /// By the id of the sharded cluster.
    promises: BTreeMap<String, Promises>,
    /// By the id of their Raft cluster: the restored shards that no operator has admitted.
    copies: BTreeMap<String, Restored>,
}

#[derive(Default)]
struct Promises {
    keys: BTreeSet<String>,
    /// The values that each item may have. There are several after a change that was not confirmed.
    values: BTreeMap<Item, BTreeSet<Option<Bytes>>>,
    /// The Raft clusters that had these values when they were last observed.
    keepers: BTreeSet<String>,
    /// Whether a shard has served after it was given up. The cluster has two histories then, and
    /// only the number of owners can be checked.
    is_split: bool,
}

struct Restored {
    /// The cluster of its backup.
    origin: Option<String>,
    /// Whether its predecessor has confirmed a write after a refusal.
    is_overtaken: bool,
}

pub(super) fn tag_slots() -> Slots {
    TAGS.iter().map(|tag| slot_of(tag.as_bytes())).collect()
}

impl Item {
    pub(super) const ALL: [Item; 4] =
        [Item::Setting(IDLE_TIMEOUT), Item::Setting(SCRIPT_TIMEOUT), Item::User("ada"), Item::User("bob")];

    fn value_in(self, state: &ReadView) -> Option<Bytes> {
        match self {
            Item::Setting(name) => state.setting(name.as_bytes()).cloned(),
            Item::User(name) => users_of(state).0.remove(name.as_bytes()).map(|(_, rules)| rules),
        }
    }

    fn value_with(self, number: u64) -> Bytes {
        match self {
            Item::Setting(_) => number.to_string().into(),
            Item::User(_) => format!("on ~{number}").into(),
        }
    }

    fn store(self, process: &Process, value: &Bytes) {
        let state = process.local();
        let (name, text) = match self {
            Item::Setting(name) => (name.as_bytes(), value.to_vec()),
            Item::User(name) => {
                let mut all = users_of(&state);
                all.0.insert(name.into(), (Index::ZERO, value.clone()));
                (acl::SETTING, all.encode())
            }
        };
        let op = Op::SetSetting { name, value: Some(&text), is_rule: name == acl::SETTING };
        process.apply(&op.encode().expect("valid"), state.rules());
    }
}

fn users_of(state: &ReadView) -> Lines {
    let text = state.setting(acl::SETTING).cloned().unwrap_or_else(|| Users::default().encode().into());
    Lines::decode(&text).expect("valid")
}

/// The cluster for which a disk has served. An unsharded one has the id that it would get.
fn cluster_of(process: &Process) -> String {
    let confirmed = process.roster_id().filter(|_| process.own().confirmed_by == process.cluster());
    confirmed.unwrap_or_else(|| Roster::new(&process.raft_id(), [], BTreeMap::new()).id)
}

impl Machine {
    fn serves(&self, slot: u16) -> bool {
        self.mode == Mode::Unsharded || self.is_member() && self.process.own().state_of(slot) == SlotState::Served
    }
}

impl Ledger {
    fn promises_of(&mut self, process: &Process) -> &mut Promises {
        self.promises.entry(cluster_of(process)).or_default()
    }

    pub(super) fn note_restore(&mut self, process: &Process) {
        self.copies.insert(process.raft_id(), Restored { origin: process.roster_id(), is_overtaken: false });
    }

    pub(super) fn note_order_to_admit(&mut self, process: &Process) {
        self.copies.remove(&process.raft_id());
    }

    /// An unsharded cluster ends when it starts as a restored shard.
    pub(super) fn note_start(&mut self, process: &Process) {
        if process.host().stage() == Stage::Restored {
            self.promises.remove(&cluster_of(process));
        }
    }

    pub(super) fn give_up_slots(&mut self, process: &Process, slots: &Slots) {
        self.promises_of(process).keys.retain(|key| !slots.contains(slot_of(key.as_bytes())));
    }

    pub(super) fn give_up_keys_of(&mut self, process: &Process) {
        let state = process.local();
        self.promises_of(process).keys.retain(|key| state.get(key.as_bytes()).is_none());
    }

    /// Changes a user or a setting. On a shard outside of a cluster, that promises nothing.
    pub(super) async fn change(&mut self, world: &World, machine: &Machine, item: Item) {
        let process = &machine.process;
        let value = item.value_with(world.count("values"));
        let is_inside = machine.mode == Mode::Unsharded || process.host().stage() == Stage::Member;
        let is_confirmed = if machine.is_member() {
            change_on_all_shards(process, || item.store(process, &value)).await
        } else {
            item.store(process, &value);
            process.own().other_holders().is_empty()
        };
        world.tell(format!("sets {item:?} to {value:?}, confirmed: {}", is_inside && is_confirmed));

        if is_inside {
            let values = self.promises_of(process).values.entry(item).or_default();
            if is_confirmed {
                values.clear();
            }
            values.insert(Some(value));
        }
    }

    /// Notes new clusters, and the shards that acts have removed or replaced.
    pub(super) fn observe(&mut self, machines: &[Machine]) {
        // The last disk with the values may also have been the last to know that a shard was given
        // up. That shard looks like a member again, but has missed changes. Only an act replaces a
        // disk, so the product cannot end a promise here.
        let disks: BTreeSet<String> = machines.iter().map(|machine| machine.process.raft_id()).collect();
        for promises in self.promises.values_mut() {
            if std::mem::take(&mut promises.keepers).is_disjoint(&disks) {
                promises.values.clear();
            }
        }

        let rosters: Vec<Roster> = machines.iter().filter_map(|machine| machine.process.own().roster.clone()).collect();
        let known: BTreeSet<String> =
            self.promises.iter().filter(|(_, known)| !known.values.is_empty()).map(|(id, _)| id.clone()).collect();

        for machine @ Machine { process, mode } in machines {
            let id = cluster_of(process);
            let shard = process.own().shard;
            let seats = rosters.iter().filter(|roster| roster.id == id);
            let latest =
                seats.filter_map(|roster| Some((roster.seats.get(&shard)?, roster))).max_by_key(|(seat, _)| *seat);
            let is_member = process.host().stage() == Stage::Member;

            match latest {
                Some((seat, roster)) if !seat.is_held_by(&process.raft_id()) && !self.is_usurped(roster, seat) => {
                    self.give_up_keys_of(process);
                    self.promises_of(process).is_split |= machine.is_member() || *mode == Mode::Unsharded;
                }
                _ if is_member || *mode == Mode::Unsharded => {
                    if !known.contains(&id) {
                        self.allow_values_of(process, &id);
                    }
                    self.promises_of(process).keepers.insert(process.raft_id());
                }
                _ => {}
            }

            // The users and settings of all founders count.
            let is_founded_with = |roster: &&Roster| {
                roster.seats.get(&shard).is_some_and(|seat| seat.is_founding() && seat.is_held_by(&process.raft_id()))
            };
            if let Some(roster) =
                rosters.iter().find(is_founded_with).filter(|_| process.own().confirmed_by != process.cluster())
            {
                self.allow_values_of(process, &roster.id);
            }
        }

        // Users and settings are given up with the last shard that has them.
        for promises in self.promises.values_mut().filter(|promises| promises.keepers.is_empty()) {
            promises.values.clear();
        }
    }

    /// Whether a restored shard has taken this seat, although no act has meant that.
    fn is_usurped(&self, roster: &Roster, seat: &Seat) -> bool {
        let copy = seat.holder.as_ref().filter(|_| seat.is_held()).and_then(|raft| self.copies.get(raft));
        let is_ours = |origin: &String| *origin == roster.id || roster.origins.contains(origin);
        copy.is_some_and(|copy| copy.is_overtaken || !copy.origin.as_ref().is_some_and(is_ours))
    }

    fn allow_values_of(&mut self, process: &Process, id: &str) {
        let values = &mut self.promises.entry(id.to_owned()).or_default().values;
        for item in Item::ALL {
            values.entry(item).or_default().insert(item.value_in(&process.local()));
        }
    }

    /// Writes a new key with each tag on each shard that serves it.
    pub(super) fn write_keys(&mut self, world: &World, machines: &[Machine]) {
        for machine @ Machine { process, .. } in machines {
            for tag in TAGS.iter().filter(|tag| machine.serves(slot_of(tag.as_bytes()))) {
                let key = format!("{{{tag}}}{}", world.count("writes"));
                let put = Op::PutMany { pairs: vec![(key.as_bytes(), b"")], condition: PutManyCondition::Always };
                process.apply(&put.encode().expect("valid"), process.local().rules());
                self.promises_of(process).keys.insert(key);

                // Without --shard, it tells no other shard of its writes.
                let refusals = world.refusals.lock();
                for (copy, _) in
                    refusals.iter().filter(|(_, holder)| *holder == process.raft_id() && machine.is_member())
                {
                    self.copies.entry(copy.clone()).and_modify(|copy| copy.is_overtaken = true);
                }
            }

            // The reports on the bus have this digest.
            for follower in world.running().iter().filter(|other| machine.is_member() && other.seats(process)) {
                follower.host().note_keys(process.shard(), &process.raft_id(), process.host().keys_digest());
            }
        }
    }

    /// Checks the property through every machine.
    pub(super) fn check(&mut self, world: &World, machines: &[Machine]) {
        for through in machines {
            let Some(shards) = shards_if_check_passes(through, machines) else {
                world.count("failed checks");
                continue;
            };
            world.count("passed checks");

            let process = &through.process;
            let report =
                |fault: String| world.report(format!("the check passes on {}, but {fault}", process.address()));
            let promises = self.promises_of(process);
            let rivals = machines.iter().filter(|other| through.is_member() && is_rival(process, other));
            let candidates: Vec<&Machine> = shards.iter().copied().chain(rivals).collect();
            for key in &promises.keys {
                match candidates.iter().filter(|one| one.serves(slot_of(key.as_bytes()))).collect::<Vec<_>>()[..] {
                    [owner] if promises.is_split || owner.process.local().get(key.as_bytes()).is_some() => {}
                    [] | [_] => report(format!("the key {key} is lost")),
                    _ => report(format!("the key {key} has two owners")),
                }
            }

            for (item, allowed) in promises.values.iter().filter(|_| !promises.is_split) {
                let mut values = shards.iter().map(|shard| item.value_in(&shard.process.local()));
                if let Some(value) = values.find(|value| !allowed.contains(value)) {
                    report(format!("{item:?} has become {value:?} instead of one of {allowed:?}"));
                }
            }
        }
    }
}

/// Whether a shard without a seat answers where a member expects its number. One of another cluster
/// counts only if it is listed, and no shard has taken its place.
fn is_rival(member: &Process, other: &Machine) -> bool {
    let Machine { process: other, mode: Mode::Sharded } = other else { return false };
    let is_superseded = member.own().seat(other.shard()).is_some_and(Seat::is_held);
    let is_same_cluster = member.roster_id() == other.roster_id() && member.finds(other);
    let is_expected = is_same_cluster || member.lists(other) && !is_superseded;
    is_expected && other.shard() != member.shard() && !member.seats(other)
}

/// What `shard status --check` demands, through one machine. Returns the shards of its cluster.
fn shards_if_check_passes<'a>(through: &'a Machine, machines: &'a [Machine]) -> Option<Vec<&'a Machine>> {
    if !through.is_member() {
        return (through.mode == Mode::Unsharded).then(|| vec![through]);
    }

    let first = &through.process;
    let mut shards = Vec::new();
    let mut served = Slots::default();
    for shard in first.own().roster.as_ref()?.registered() {
        let is_it = |Machine { process, .. }: &&Machine| {
            process.shard() == shard && first.seats(process) && first.finds(process)
        };
        let machine = machines.iter().filter(|machine| machine.is_member()).find(is_it)?;
        let own = machine.process.own();
        let Ownership { slots, withheld, .. } = &*own;
        let is_well = withheld.is_empty() && machine.process.host().conflicts().is_empty();
        if !is_well || own.paused().is_some() || !(&served & slots).is_empty() {
            return None;
        }
        served = &served | slots;
        shards.push(machine);
    }
    (served == Slots::all()).then_some(shards)
}
