//! Takes an unsharded cluster to several shards and back, as the manual says, with faults in
//! every [phase](Phase).
//!
//! An order that moves many slots is slowed down, and its faults aim at the moves. Any other order
//! takes milliseconds, so it is held back until its fault is aimed at a leader.

use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::{ATTEMPTS_MAX, Fault, Faults, nodes, shards};
use crate::cluster::PATIENCE;
use crate::phases::Phase;
use crate::resharding::Freedom;

/// A fault comes up to this long after the start of a short order.
const ORDER_DELAY_MICROS_MAX: u64 = 20_000;
/// At this rate, a shard's share of the ballast takes some seconds.
const SLOWLY: &str = "--bytes-per-second 100kb";
/// So many faults come during an order that moves many slots, if it lasts.
const FAULTS_PER_ORDER: u64 = 2;
const REPEATED: &str = "orders that were repeated because a fault had missed them";

/// An order that is given just before the next fault.
pub(crate) struct HeldOrder {
    words: String,
    /// The time from the start of its command to the fault.
    delay: Duration,
}

impl Faults<'_, '_> {
    /// The cluster has all its shards for `duration`. Leaves a whole, unsharded cluster.
    pub(super) fn grow_and_shrink(&mut self, shards_count: u64, duration: Duration) -> Result<(), String> {
        for &phase in Phase::value_variants() {
            let result = self.enter(phase).and_then(|()| self.go_through(phase, shards_count, duration));
            result.and_then(|()| self.leave(phase)).map_err(|problem| format!("in {}: {problem}", phase.title()))?;
        }
        Ok(())
    }

    /// Returns when only those clients are left that work in this phase.
    fn enter(&mut self, phase: Phase) -> Result<(), String> {
        let growth = self.stage.growth.as_ref().expect("the run has --grow");
        self.stage.note(&format!("GROWTH enters {}", phase.title()));
        {
            let mut growth = growth.lock();
            growth.phase = phase;
            growth.since = self.stage.now();
        }
        self.servers.await_ok(PATIENCE, |_| growth.lock().check_switched())
    }

    fn go_through(&mut self, phase: Phase, shards_count: u64, duration: Duration) -> Result<(), String> {
        match phase {
            Phase::Unsharded | Phase::Undivided | Phase::UndividedAgain | Phase::UnshardedAgain => {
                let fitting: Vec<Fault> = self.kinds.iter().copied().filter(|fault| !fault.needs_shards()).collect();
                self.disturb(phase, &fitting)
            }
            Phase::Enable => self.disturb_short_order(phase, "shard enable"),
            Phase::RestartWith => self.restart_nodes(phase, true),
            Phase::Add => (1..shards_count).try_for_each(|_| self.add_empty_shard(phase)),
            Phase::Divide => self.disturb_short_order(phase, "shard move 0 --to 2 --yes"),
            Phase::Rebalance => {
                self.disturb_long_order(phase, "shard rebalance")?;
                self.expect_slots_on_all_shards()
            }
            Phase::Sharded => {
                *self.operator().freedom.lock() = Freedom::Full;
                self.make_rounds(duration)?;
                self.hold_moves()
            }
            Phase::Remove => self.remove_shards(phase),
            Phase::Disable => self.disturb_short_order(phase, "shard disable"),
            Phase::RestartWithout => self.restart_nodes(phase, false),
        }
    }

    /// Returns when the cluster is whole, and each kind of client has written in this phase.
    fn leave(&mut self, phase: Phase) -> Result<(), String> {
        for event in phase.client_kinds().iter().map(|kind| phase.writes(*kind)) {
            self.servers.await_that(&event, |_| (self.stage.count_of(&event) > 0).then_some(()))?;
        }
        self.await_whole()
    }

    /// The faults come while only some nodes have the option, and the last one is still starting.
    fn restart_nodes(&mut self, phase: Phase, has_shard_option: bool) -> Result<(), String> {
        let mut hosts = self.servers.members();
        self.random.shuffle(&mut hosts);
        for (number, host) in (1..).zip(&hosts) {
            self.await_whole()?;
            self.note("restarts", &[*host]);
            self.servers.restart(*host, has_shard_option)?;
            if number < hosts.len() {
                self.disturb(phase, &nodes::SECOND_FAULTS)?;
            }
        }
        Ok(())
    }

    fn add_empty_shard(&mut self, phase: Phase) -> Result<(), String> {
        let hosts = self.start_shard()?;
        self.disturb_short_order(phase, &format!("shard add {}", self.servers.as_shard_peers(&hosts)))?;
        *self.stage.entrance.lock() = self.servers.entrance();
        Ok(())
    }

    fn expect_slots_on_all_shards(&mut self) -> Result<(), String> {
        let owners = self.await_owners()?;
        match self.servers.shards.keys().find(|shard| !owners.contains(shard)) {
            Some(shard) => Err(format!("shard {shard} has no slots")),
            None => Ok(()),
        }
    }

    /// Any shard may be the one that stays.
    fn remove_shards(&mut self, phase: Phase) -> Result<(), String> {
        while self.servers.shards.len() > 1 {
            let old = *self.random.choice(self.servers.shards.keys()).expect("some shards");
            self.disturb_long_order(phase, &format!("shard remove {old}"))?;
            self.retire_shard(old)?;
        }
        let operator = self.operator();
        self.servers.await_ok(PATIENCE, |_| operator.check_settled())
    }

    /// Makes faults until one more has bitten in this phase.
    fn disturb(&mut self, phase: Phase, fitting: &[Fault]) -> Result<(), String> {
        let before = self.stage.count_of(&phase.faults());
        for _ in 0..ATTEMPTS_MAX {
            self.make_any(fitting)?;
            self.await_progress()?;
            if self.stage.count_of(&phase.faults()) > before {
                break;
            }
        }
        Ok(())
    }

    /// If the order succeeds before its fault, it is given again, and the fault comes at once.
    fn disturb_short_order(&mut self, phase: Phase, words: &str) -> Result<(), String> {
        let before = self.stage.count_of(&phase.faults());
        let mut delay = Duration::from_micros(self.random.u64(..ORDER_DELAY_MICROS_MAX));
        for _ in 0..ATTEMPTS_MAX {
            self.held_order = Some(HeldOrder { words: words.to_owned(), delay });
            self.make_any(&nodes::SECOND_FAULTS)?;
            // The run may have none of these faults.
            self.release_order();
            self.await_orders()?;
            self.await_progress()?;
            if self.stage.count_of(&phase.faults()) > before {
                break;
            }
            self.stage.count(REPEATED, 1);
            delay = Duration::ZERO;
        }
        Ok(())
    }

    fn disturb_long_order(&mut self, phase: Phase, words: &str) -> Result<(), String> {
        let goal = self.stage.count_of(&phase.faults()) + FAULTS_PER_ORDER;
        self.operator().order(format!("{words} {SLOWLY}"));
        for _ in 0..ATTEMPTS_MAX {
            if self.operator().open_order().is_some() && self.stage.count_of(&phase.faults()) < goal {
                self.make_any(&shards::SECOND_FAULTS)?;
            }
        }
        self.await_orders()?;
        self.await_progress()
    }

    /// Unlike [`Faults::make_one_of`], it waits for leaders.
    fn make_any(&mut self, fitting: &[Fault]) -> Result<(), String> {
        self.choose(fitting).map_or(Ok(()), |fault| self.make(fault))
    }

    /// Gives the order that waits for a fault, if any, and returns at the moment for that fault.
    pub(super) fn release_order(&mut self) {
        let Some(HeldOrder { words, delay }) = self.held_order.take() else { return };
        let operator = self.operator();
        let before = operator.attempts_count.load(Relaxed);
        operator.order(words);
        let started = Instant::now();
        while operator.attempts_count.load(Relaxed) == before && started.elapsed() < PATIENCE {
            sleep(Duration::from_millis(1));
        }
        sleep(delay);
    }

    /// The phase for which a fault counts that begins now.
    pub(super) fn phase_under_fault(&self) -> Option<Phase> {
        let phase = self.stage.growth.as_ref()?.lock().phase;
        (!phase.has_orders() || self.operator().open_order().is_some()).then_some(phase)
    }
}
