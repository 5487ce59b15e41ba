//! An operator without a plan: random sequences of plain acts on the machines of two clusters.
//! After each act the network is healed, and the [`Ledger`] checks its property.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_store::Op;
use kv_store::unstable::Slots;
use tokio::time::{sleep, timeout};

use super::ledger::{Item, Ledger, tag_slots};
use super::operator::until;
use super::process::{Disk, Process, Purpose};
use super::world::{Addresses, World, options_of};
use crate::replication::settings::IDLE_TIMEOUT;
use crate::shards::calls::Failure;
use crate::shards::growth;
use crate::shards::host::Host;
use crate::shards::membership::{admission, seats};
use crate::shards::moves::orders;
use crate::shards::ownership::{Ownership, Stage};

const MACHINES_COUNT: usize = 6;
const SHARDS_COUNT_MAX: u64 = 3;
const ACTS_COUNT: usize = 24;
/// Long enough for a check-in, an admission and a confirmation in a row.
const SETTLING_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    BackUp,
    Restore,
    Start,
    Stop,
    Wipe,
    Enable,
    Disable,
    Add,
    Admit,
    Move,
    Remove,
    GiveUp,
    Assign,
    Discard,
    Change,
}

/// Each act, its name in the report, and its weight.
const ACTS: [(Act, &str, u64); 15] = [
    (Act::BackUp, "backups", 2),
    (Act::Restore, "restores", 5),
    (Act::Start, "starts", 7),
    (Act::Stop, "stops", 3),
    (Act::Wipe, "wipes", 1),
    (Act::Enable, "enabled clusters", 3),
    (Act::Disable, "disabled clusters", 1),
    (Act::Add, "added shards", 4),
    (Act::Admit, "admitted shards", 1),
    (Act::Move, "moves", 2),
    (Act::Remove, "removed shards", 1),
    (Act::GiveUp, "shards given up", 2),
    (Act::Assign, "assignments", 3),
    (Act::Discard, "discarded keys", 1),
    (Act::Change, "changes", 6),
];

/// A machine keeps its directories in its last process, also when that has stopped.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) process: Arc<Process>,
    pub(super) mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Off,
    /// It runs without `--shard`.
    Unsharded,
    Sharded,
}

struct Operator<'a> {
    world: &'a Arc<World>,
    machines: Vec<Machine>,
    backups: Vec<Disk>,
    ledger: Ledger,
    /// The machine of the last act. An operator tends to go on with it.
    last: usize,
}

/// Begins with a cluster of two shards, and with a copy of it or an unsharded cluster.
pub(super) async fn play(world: &Arc<World>) {
    let mut operator = Operator::with_cluster(world).await;
    if world.below(2) == 0 {
        operator.start_copy().await;
    } else {
        operator.machines[2].mode = Mode::Unsharded;
        operator.settle().await;
        operator.back_up(2);
    }

    for _ in 0..ACTS_COUNT {
        operator.take_turn().await;
        operator.settle().await;
    }
}

/// While a shard is down, the backup of its copy starts in its place. Random acts seldom do that.
pub(super) async fn restore_from_copy(world: &Arc<World>) {
    let mut operator = Operator::with_cluster(world).await;
    operator.start_copy().await;
    operator.stop(1);
    operator.restore(4, 3);
    operator.start(4, 2, &[(1, address_of(0)), (2, address_of(4))].into());
    for _ in 0..3 {
        operator.settle().await;
    }
}

/// A shard is given up, and misses a change. It returns after the only disk that knows of both was
/// wiped. If it `is_corrupted`, its setting then changes without an act.
pub(super) async fn return_after_wipe(world: &Arc<World>, is_corrupted: bool) {
    let mut operator = Operator::with_cluster(world).await;
    operator.stop(1);
    until(world, "shard remove by force", async || operator.carry_out(Act::GiveUp, 0).await).await;
    operator.settle().await;
    operator.ledger.change(world, &operator.machines[0], Item::Setting(IDLE_TIMEOUT)).await;
    operator.settle().await;

    operator.overwrite(0, world.empty_disk());
    operator.start(1, 2, &[(1, address_of(0)), (2, address_of(1))].into());
    operator.settle().await;
    until(world, "shard remove by force", async || operator.carry_out(Act::GiveUp, 1).await).await;
    operator.settle().await;

    if is_corrupted {
        let process = &operator.machines[1].process;
        let op = Op::SetSetting { name: IDLE_TIMEOUT.as_bytes(), value: Some(b"999"), is_rule: false };
        process.apply(&op.encode().expect("valid"), process.local().rules());
        operator.settle().await;
    }
}

fn address_of(at: usize) -> String {
    format!("machine {at}")
}

fn switched_off(world: &Arc<World>, at: usize, disk: Disk) -> Machine {
    let options = options_of(1, &[(1, address_of(at))].into());
    Machine { process: Arc::new(Process::new(world, options, Purpose::Unrelated, disk)), mode: Mode::Off }
}

impl Machine {
    pub(super) fn is_member(&self) -> bool {
        self.mode == Mode::Sharded && self.process.serves()
    }

    /// Whether an operator would think of this act on this machine.
    fn suits(&self, act: Act) -> bool {
        let own = self.process.own();
        let stage = (self.mode == Mode::Sharded).then(|| self.process.host().stage());
        match act {
            Act::Restore | Act::Start | Act::Wipe => true,
            Act::Stop | Act::Change => self.mode != Mode::Off,
            Act::BackUp => self.mode == Mode::Unsharded || self.is_member(),
            Act::Enable => self.mode == Mode::Unsharded && own.confirmed_by != self.process.cluster(),
            Act::Add => stage.is_some_and(|stage| stage != Stage::Member),
            Act::Admit => stage == Some(Stage::Restored),
            Act::Move | Act::Remove | Act::GiveUp => self.is_member() && !own.other_holders().is_empty(),
            Act::Disable | Act::Assign => self.is_member(),
            Act::Discard => self.is_member() && !own.withheld.is_empty(),
        }
    }
}

impl<'a> Operator<'a> {
    /// Starts a cluster on the machines 0 and 1, whose backups get the same numbers.
    async fn with_cluster(world: &'a Arc<World>) -> Self {
        let machines = (0..MACHINES_COUNT).map(|at| switched_off(world, at, world.empty_disk())).collect();
        let mut operator = Operator { world, machines, backups: Vec::new(), ledger: Ledger::default(), last: 0 };
        operator.start_pair([0, 1]).await;
        operator
    }

    /// Restores that cluster on the machines 2 and 3, whose backups get the same numbers.
    async fn start_copy(&mut self) {
        self.restore(2, 0);
        self.restore(3, 1);
        self.start_pair([2, 3]).await;
    }

    async fn start_pair(&mut self, pair: [usize; 2]) {
        let peers = (1..).zip(pair.map(address_of)).collect();
        self.start(pair[0], 1, &peers);
        self.start(pair[1], 2, &peers);
        self.settle().await;
        for at in pair {
            self.back_up(at);
        }
    }

    async fn settle(&mut self) {
        self.ledger.observe(&self.machines);
        for process in self.world.running() {
            process.is_cut_off.store(false, Relaxed);
        }
        sleep(SETTLING_TIME).await;

        self.ledger.observe(&self.machines);
        self.ledger.check(self.world, &self.machines);
        self.ledger.write_keys(self.world, &self.machines);
    }

    /// Draws an act and its machine, and carries it out. Sometimes a shard is cut off meanwhile.
    async fn take_turn(&mut self) {
        let (act, name, at) = loop {
            let weighted = ACTS.iter().flat_map(|row| (0..row.2).map(move |_| *row));
            let (act, name, _) = self.world.choose(weighted.collect()).expect("there are acts");
            if let Some(at) = self.choose_machine(act) {
                break (act, name, at);
            }
        };
        self.last = at;

        if let Some(process) = self.world.choose(self.world.running()).filter(|_| self.world.below(6) == 0) {
            self.world.tell(format!("cuts off {}", process.address()));
            process.is_cut_off.store(true, Relaxed);
        }
        self.world.tell(format!("{act:?} on machine {at}"));
        match self.carry_out(act, at).await {
            Ok(()) => drop(self.world.count(name)),
            Err(failure) => self.world.tell(format!("that has failed: {failure}")),
        }
    }

    fn choose_machine(&self, act: Act) -> Option<usize> {
        let is_likely = |at: &usize| match act {
            Act::Restore => !self.machines[*at].is_member(),
            Act::Start => self.machines[*at].mode != Mode::Sharded,
            Act::Stop => self.machines[*at].is_member(),
            _ => *at == self.last,
        };
        let suitable: Vec<usize> = (0..MACHINES_COUNT).filter(|at| self.machines[*at].suits(act)).collect();
        let likely = self.world.choose(suitable.iter().copied().filter(is_likely).collect());
        likely.filter(|_| self.world.below(4) > 0).or_else(|| self.world.choose(suitable))
    }

    async fn carry_out(&mut self, act: Act, at: usize) -> Result<(), Failure> {
        let process = Arc::clone(&self.machines[at].process);
        let host = process.host();
        let addresses = process.options.own_addresses();
        let other = self.world.choose(process.own().other_holders()).unwrap_or_default();

        match act {
            Act::BackUp => self.back_up(at),
            Act::Restore => {
                self.restore(at, self.world.below(self.backups.len() as u64) as usize);
                self.start_anyhow(at);
            }
            Act::Start => self.start_anyhow(at),
            Act::Stop => self.stop(at),
            Act::Wipe => self.overwrite(at, self.world.empty_disk()),
            Act::Enable => enable(&process, host.raft()?),
            Act::Disable => growth::disable(host).await?,
            Act::Add => seats::add(self.member_for(&process)?.host(), process.shard(), addresses).await?,
            Act::Admit => {
                self.ledger.note_order_to_admit(&process);
                admission::admit(self.member_for(&process)?.host(), process.shard(), addresses).await?;
            }
            Act::Move => {
                let chosen: Slots = tag_slots().iter().filter(|_| self.world.below(2) == 0).collect();
                move_slots(&process, &(&chosen & &process.own().slots), other).await?;
            }
            Act::Remove => {
                move_slots(&process, &process.own().slots, other).await?;
                seats::leave(host).await?;
            }
            Act::GiveUp => {
                seats::forget(host, other).await?;
                self.assign(&process).await?;
            }
            Act::Assign => {
                seats::replace_lost(host, other).await?;
                self.assign(&process).await?;
            }
            Act::Discard => {
                self.ledger.give_up_slots(&process, &process.own().withheld);
                orders::discard(host).await?;
            }
            Act::Change => {
                let item = self.world.choose(Item::ALL.to_vec()).expect("there are items");
                self.ledger.change(self.world, &self.machines[at], item).await;
            }
        }
        Ok(())
    }

    fn members(&self) -> impl Iterator<Item = Arc<Process>> {
        self.machines.iter().filter(|machine| machine.is_member()).map(|machine| Arc::clone(&machine.process))
    }

    /// A member through which to give an order about a shard: mostly one that this shard lists.
    fn member_for(&self, process: &Process) -> Result<Arc<Process>, Failure> {
        let takes_any = self.world.below(5) == 0;
        let candidates = self.members().filter(|member| takes_any || process.lists(member));
        self.world.choose(candidates.collect()).ok_or_else(|| Failure::interrupted("no member runs"))
    }

    fn back_up(&mut self, at: usize) {
        self.backups.push(self.machines[at].process.copy_disk());
    }

    /// A backup of an unsharded cluster is restored with or without `--shard 1`.
    fn restore(&mut self, at: usize, backup: usize) {
        let original = self.backups[backup].raft.clone();
        self.world.tell(format!("restores backup {backup}, which is of {original}"));
        self.overwrite(at, self.world.restored(&self.backups[backup]));

        let process = &self.machines[at].process;
        let own = process.own();
        let was_unsharded = own.confirmed_by.as_ref() != Some(&original) && (own.is_undivided || own.shard == 0);
        if was_unsharded && (own.is_undivided || self.world.below(3) > 0) {
            enable(process, original);
        }
        self.ledger.note_restore(process);
    }

    fn overwrite(&mut self, at: usize, disk: Disk) {
        self.stop(at);
        self.ledger.give_up_keys_of(&self.machines[at].process);
        self.machines[at] = switched_off(self.world, at, disk);
    }

    fn stop(&mut self, at: usize) {
        if std::mem::replace(&mut self.machines[at].mode, Mode::Off) == Mode::Sharded {
            self.world.stop(&self.machines[at].process);
        }
    }

    /// Starts or restarts a machine in any way that a node does not refuse at once.
    fn start_anyhow(&mut self, at: usize) {
        self.stop(at);
        let process = Arc::clone(&self.machines[at].process);
        let stored = process.host().ownership();
        let is_unsharded = match &stored {
            Some(own) => own.is_undivided && self.world.below(4) == 0,
            None => !process.local().is_empty() || self.world.below(8) == 0,
        };
        if is_unsharded {
            self.world.tell("starts it without --shard".to_owned());
            self.machines[at] = Machine { mode: Mode::Unsharded, ..switched_off(self.world, at, process.copy_disk()) };
            return;
        }

        let mut peers: Addresses = match self.world.below(6) {
            0 => self.any_peers(),
            1..=4 if process.options.peers.len() > 1 => {
                process.options.peers.iter().map(|(shard, addresses)| (*shard, addresses[0].clone())).collect()
            }
            _ => self.peers_of_any_cluster(),
        };
        let unused = (1..=SHARDS_COUNT_MAX).find(|shard| !peers.contains_key(shard) && self.world.below(5) > 0);
        let shard = stored.map(|own| own.shard).or(unused).unwrap_or(1 + self.world.below(SHARDS_COUNT_MAX));
        peers.retain(|_, address| *address != address_of(at));
        peers.insert(shard, address_of(at));
        self.start(at, shard, &peers);
    }

    fn any_peers(&self) -> Addresses {
        let shards = (1..=SHARDS_COUNT_MAX).filter(|_| self.world.below(2) == 0);
        shards.map(|shard| (shard, address_of(self.world.below(MACHINES_COUNT as u64) as usize))).collect()
    }

    fn peers_of_any_cluster(&self) -> Addresses {
        let id = self.world.choose(self.members().collect()).and_then(|member| member.roster_id());
        let members = self.members().filter(|member| member.roster_id() == id);
        members.map(|member| (member.shard(), member.address().to_owned())).collect()
    }

    fn start(&mut self, at: usize, shard: u64, peers: &Addresses) {
        let process = self.world.start(shard, peers, Purpose::Unrelated, self.machines[at].process.copy_disk());
        self.ledger.note_start(&process);
        self.machines[at] = Machine { process, mode: Mode::Sharded };
    }

    /// Gives a shard the slots that no running shard in its roster has.
    async fn assign(&mut self, to: &Process) -> Result<(), Failure> {
        let seated = self.members().filter(|member| to.seats(member));
        let unowned = seated.fold(Slots::all(), |left, member| &left - &member.own().claim());
        self.ledger.give_up_slots(to, &unowned);
        orders::want(to.host(), &unowned).await
    }
}

/// Stores what `shard enable` does for the Raft cluster `raft`.
fn enable(process: &Process, raft: String) {
    let first = Ownership::undivided(raft, process.own().roster.clone());
    process.apply(&first.to_op(), process.local().rules());
}

/// Divides the shard if necessary, begins a move, and waits a moment for its end.
async fn move_slots(source: &Process, slots: &Slots, to: u64) -> Result<(), Failure> {
    if slots.is_empty() {
        return Ok(());
    }
    let divide = |own: &mut Ownership, _: &_| {
        own.is_undivided = false;
        Ok(())
    };
    source.host().update(divide).await?;
    orders::begin_move(source.host(), slots, to, None).await?;

    let ended = async {
        while source.own().outgoing.is_some() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(2), ended).await.map_err(Failure::interrupted)
}
