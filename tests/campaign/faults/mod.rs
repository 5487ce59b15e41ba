//! Makes the faults, and observes whether they bite.
//!
//! Faults come in rounds, each with every kind, in a random order. A fault lasts a random time, and
//! longer if it has not bitten yet. The next one comes as soon as all workloads make progress
//! again, so it often meets a node that is still catching up.
//!
//! A new kind is a variant of [`Fault`], and a method in `nodes`, `shards` or `mistakes` that
//! makes and heals it. `aim` chooses its victims and its moment. With `--grow`, `growth` decides
//! when faults come.

mod aim;
mod growth;
mod mistakes;
mod nodes;
mod shards;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use fastrand::Rng;

use self::aim::Aim;
use self::growth::HeldOrder;
use crate::client::Tally;
use crate::options::name;
use crate::report::Bites;
use crate::resharding::{MOVES, Operator};
use crate::servers::{POLL_INTERVAL, SHARD_SIZE, Servers};
use crate::stage::Stage;
use crate::workloads::Kind;

pub(crate) const DURING_MOVES: &str = "faults during a move";
/// A fault that has not bitten after this time ends.
const BITE_TIMEOUT: Duration = Duration::from_secs(8);
/// On shards, the next fault waits up to this long for a move to end.
const CALM_TIME_MAX: Duration = Duration::from_millis(2500);
/// A kind of fault that has not bitten so many times makes the run inconclusive.
const ATTEMPTS_MAX: u64 = 5;
/// How much each workload must achieve between two faults.
const PROGRESS_MIN: u64 = 3;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Fault {
    /// SIGKILL for one server, or all of a shard
    Kill,
    /// SIGTERM for one server, or all of a shard
    Stop,
    /// SIGSTOP for one server
    Pause,
    /// One server is cut off from one or all others, in one or both directions
    Partition,
    /// 5 to 40 % of the packets between servers are dropped
    Loss,
    /// The clock of one server jumps by seconds or hours, and back
    Clock,
    /// One server, or all of a shard, lose what they have not synced
    Power,
    /// The disk of one server, or of all of a shard, is full
    Disk,
    /// A new node joins, and another is removed
    Members,
    /// The source of a move is cut off from its target
    Split,
    /// The command that moves slots is killed
    Interrupt,
    /// A move is rolled back with `kv-node shard cancel`
    Cancel,
    /// A shard is added and one is removed, each during another fault
    Shards,
    /// Mistake: a shard starts with empty directories
    Wipe,
    /// Mistake: a shard gets its directories from before some moves
    PutBack,
    /// Mistake: a shard is recovered at new addresses, and its old nodes return
    RestoreOne,
    /// Mistake: all shards but one are recovered, and the old nodes of one return
    RestoreSome,
    /// Mistake: all shards are recovered at new addresses
    RestoreAll,
    /// Mistake: a backup is restored beside the running cluster
    Copy,
    /// Mistake: a shard of another cluster gets the address of one that is down
    Address,
    /// Mistake: a removed shard returns, before and after another gets its number
    Number,
    /// Mistake: a dead shard is removed by force, and returns
    DeadShard,
}

impl Fault {
    pub(crate) fn needs_shards(self) -> bool {
        matches!(self, Fault::Split | Fault::Interrupt | Fault::Cancel | Fault::Shards) || self.is_mistake()
    }

    /// The mistakes of an operator take long, so a run makes them only if they are named.
    pub(crate) fn is_mistake(self) -> bool {
        let is_restore = matches!(self, Fault::RestoreOne | Fault::RestoreSome | Fault::RestoreAll | Fault::Copy);
        is_restore || matches!(self, Fault::Wipe | Fault::PutBack | Fault::Address | Fault::Number | Fault::DeadShard)
    }

    /// How many hosts it needs besides those of the members.
    pub(crate) fn spare_hosts(self) -> usize {
        match self {
            Fault::Members => 1,
            Fault::Shards => SHARD_SIZE,
            _ => 0,
        }
    }

    /// Why this fault cannot be made here.
    pub(crate) fn obstacle(self, servers: &Servers) -> Option<String> {
        if self.needs_shards() && !servers.is_sharded {
            return Some("it needs --shards".to_owned());
        }
        match self {
            Fault::Kill | Fault::Stop | Fault::Pause | Fault::Interrupt => None,
            Fault::Partition | Fault::Loss | Fault::Split => servers.hosts.filters.clone().err(),
            Fault::Clock => servers.hosts.clocks.clone().err(),
            Fault::Power | Fault::Disk => servers.hosts.disks.clone().err(),
            Fault::RestoreSome if servers.shards.len() < 3 => Some("it needs three shards".to_owned()),
            _ => servers.is_redis.then(|| "it is implemented only for kv-node".to_owned()),
        }
    }
}

/// Its methods fail if the cluster does not recover.
pub(crate) struct Faults<'a, 'h> {
    pub(crate) servers: &'a mut Servers<'h>,
    pub(crate) stage: &'a Stage,
    /// Only a sharded cluster has one.
    pub(crate) operator: Option<&'a Operator<'a>>,
    pub(crate) tallies: Vec<(Kind, &'a Tally)>,
    pub(crate) kinds: Vec<Fault>,
    pub(crate) random: Rng,
    pub(crate) bites: BTreeMap<String, Bites>,
    pub(crate) held_order: Option<HeldOrder>,
}

impl<'a> Faults<'a, '_> {
    /// Makes faults for this long, and then those that have not bitten yet. Leaves a whole cluster.
    /// With `grows_to`, an unsharded cluster grows to so many shards first, and shrinks afterwards.
    pub(crate) fn make_for(&mut self, duration: Duration, grows_to: Option<u64>) -> Result<(), String> {
        self.bites = self.kinds.iter().map(|fault| (name(fault), Bites::default())).collect();
        self.await_progress()?;
        if self.kinds.iter().any(|fault| fault.is_mistake()) {
            self.prepare_mistakes()?;
        }
        match grows_to {
            Some(shards_count) => self.grow_and_shrink(shards_count, duration),
            None => self.make_rounds(duration),
        }
    }

    fn make_rounds(&mut self, duration: Duration) -> Result<(), String> {
        if self.operator.is_some() {
            self.servers.await_that("the first move", |_| (self.stage.count_of(MOVES) > 0).then_some(()))?;
        }
        let started = Instant::now();
        let is_due = |faults: &Self, fault: &Fault| started.elapsed() < duration || faults.is_unproven(*fault);
        let mut round: Vec<Fault> = self.kinds.iter().flat_map(|fault| vec![*fault; self.per_round(*fault)]).collect();
        while round.iter().any(|fault| is_due(self, fault)) {
            self.random.shuffle(&mut round);
            for fault in &round {
                if is_due(self, fault) {
                    self.make(*fault)?;
                    self.let_a_move_end();
                    self.await_progress()?;
                    self.stage.end_outage();
                }
            }
        }
        self.await_whole()
    }

    fn await_whole(&mut self) -> Result<(), String> {
        self.servers.await_that("every member catches up", |servers| servers.is_whole().then_some(()))
    }

    /// Without this pause, a fault would come before the operator has repaired the last one's harm.
    fn let_a_move_end(&self) {
        let started = Instant::now();
        let before = self.stage.count_of(MOVES);
        while self.operator.is_some() && self.stage.count_of(MOVES) == before && started.elapsed() < CALM_TIME_MAX {
            sleep(POLL_INTERVAL);
        }
    }

    /// On shards, a kill has three [aims](Faults::aim).
    fn per_round(&self, fault: Fault) -> usize {
        if fault == Fault::Kill && self.servers.is_sharded { 3 } else { 1 }
    }

    /// Whether the run must go on for this fault, although its time is over.
    fn is_unproven(&self, fault: Fault) -> bool {
        let Bites { made, bitten } = self.bites_of(fault);
        let has_missed_moves = self.servers.is_sharded && self.stage.count_of(DURING_MOVES) == 0;
        made < self.per_round(fault) as u64 || ((bitten == 0 || has_missed_moves) && made < ATTEMPTS_MAX)
    }

    fn bites_of(&self, fault: Fault) -> Bites {
        self.bites[&name(&fault)]
    }

    fn make(&mut self, fault: Fault) -> Result<(), String> {
        let leaders = self.servers.await_that("a leader is elected", |servers| servers.leaders())?;
        self.make_against(fault, &leaders)
    }

    fn make_against(&mut self, fault: Fault, leaders: &BTreeMap<u64, usize>) -> Result<(), String> {
        let Aim { leader, victim, victims, source, target } = self.aim(fault, leaders)?;
        self.release_order();
        let phase = self.phase_under_fault();
        self.stage.note(&format!("FAULT {} begins; the leader is {}", name(&fault), self.servers.address(leader)));
        let shard = self.servers.shard_of(victim);
        if victims.len() > 1 && matches!(fault, Fault::Kill | Fault::Stop | Fault::Power | Fault::Disk) {
            self.stage.begin_outage();
        }
        let has_bitten = match fault {
            Fault::Kill => self.kill(&victims, leader)?,
            Fault::Stop => self.stop(&victims, leader)?,
            Fault::Pause => self.pause(victim, leader)?,
            Fault::Partition => self.partition(victim, leader)?,
            Fault::Loss => self.lose_packets()?,
            Fault::Clock => self.shift_clock(victim)?,
            Fault::Power => self.cut_power(&victims)?,
            Fault::Disk => self.fill_disks(&victims, leader)?,
            Fault::Members => self.replace(victim)?,
            Fault::Split => self.split(source, target)?,
            Fault::Interrupt => self.interrupt()?,
            Fault::Cancel => self.cancel()?,
            Fault::Shards => self.replace_shard()?,
            Fault::Wipe => self.wipe(shard)?,
            Fault::PutBack => self.put_back()?,
            Fault::RestoreOne => self.restore(shard, 1)?,
            Fault::RestoreSome => self.restore(shard, self.servers.shards.len() - 1)?,
            Fault::RestoreAll => self.restore(shard, self.servers.shards.len())?,
            Fault::Copy => self.copy(shard)?,
            Fault::Address => self.reuse_address(victim)?,
            Fault::Number => self.reuse_number(victim)?,
            Fault::DeadShard => self.remove_dead_shard()?,
        };
        self.stage.note(&format!("FAULT {} ends; it has bitten: {has_bitten}", name(&fault)));
        let bites = self.bites.entry(name(&fault)).or_default();
        bites.made += 1;
        bites.bitten += u64::from(has_bitten);
        if let Some(phase) = phase {
            self.stage.count(&phase.faults(), u64::from(has_bitten));
        }
        Ok(())
    }

    /// Makes a fault during another one, if the run has any of these kinds.
    fn make_one_of(&mut self, fitting: &[Fault]) -> Result<(), String> {
        // Under heavy packet loss, leaders come and go, so a wait for all of them might never end.
        match (self.choose(fitting), self.servers.leaders()) {
            (Some(fault), Some(leaders)) => self.make_against(fault, &leaders),
            _ => Ok(()),
        }
    }

    /// One of these kinds that the run has.
    fn choose(&mut self, fitting: &[Fault]) -> Option<Fault> {
        let chosen: Vec<Fault> = fitting.iter().copied().filter(|fault| self.kinds.contains(fault)).collect();
        self.random.choice(chosen)
    }

    /// A test of whether, from now on, the leader has changed or a request to a victim has failed.
    fn disturbance(&self, victims: &[usize], leader: usize) -> impl Fn(&Servers) -> bool + use<'a> {
        let (stage, addresses): (_, Vec<_>) = (self.stage, victims.iter().map(|v| self.servers.address(*v)).collect());
        let failures = move || addresses.iter().map(|address| stage.failures_at(*address)).sum::<u64>();
        let before = failures();
        move |servers| failures() > before || servers.leader(servers.shard_of(leader)).is_some_and(|now| now != leader)
    }

    /// Lets a fault last for up to this long, and then until it bites. Returns whether it has.
    fn hold(&mut self, ms_max: u64, bites: impl Fn(&Servers) -> bool) -> Result<bool, String> {
        let (started, duration) = (Instant::now(), Duration::from_millis(self.random.u64(..ms_max)));
        let mut has_bitten = false;
        loop {
            has_bitten |= bites(self.servers);
            if started.elapsed() > if has_bitten { duration } else { BITE_TIMEOUT } {
                return Ok(has_bitten);
            }
            sleep(POLL_INTERVAL);
            self.servers.supervise()?;
        }
    }

    fn await_progress(&mut self) -> Result<(), String> {
        let goal = |(kind, tally): &(Kind, &'a Tally)| (name(kind), *tally, tally.progress.load(Relaxed));
        for (name, tally, before) in self.tallies.iter().map(goal).collect::<Vec<_>>() {
            let has_progressed = |_: &Servers| (tally.progress.load(Relaxed) >= before + PROGRESS_MIN).then_some(());
            self.servers.await_that(&format!("the workload {name} makes progress"), has_progressed)?;
        }
        Ok(())
    }

    fn note(&self, what: &str, hosts: &[usize]) {
        let addresses: Vec<_> = hosts.iter().map(|host| self.servers.address(*host)).collect();
        self.stage.note(&format!("FAULT {what} {addresses:?}"));
    }
}
