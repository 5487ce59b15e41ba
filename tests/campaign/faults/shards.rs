//! The faults that only a sharded cluster can have. Each returns whether it has bitten.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Fault, Faults};
use crate::resharding::Operator;
use crate::servers::Servers;

/// Thousands of slots move, in several moves.
const ORDERS_TIME_MAX: Duration = Duration::from_secs(240);
/// The faults that can come while a shard is filled or emptied.
pub(super) const SECOND_FAULTS: [Fault; 8] = [
    Fault::Kill,
    Fault::Stop,
    Fault::Pause,
    Fault::Partition,
    Fault::Power,
    Fault::Split,
    Fault::Interrupt,
    Fault::Cancel,
];

impl<'a> Faults<'a, '_> {
    pub(super) fn operator(&self) -> &'a Operator<'a> {
        self.operator.expect("a sharded cluster has one")
    }

    /// Both shards keep their quorum and their clients.
    pub(super) fn split(&mut self, source: u64, target: u64) -> Result<bool, String> {
        let [source, target] = [source, target].map(|shard| self.servers.shards[&shard].clone());
        let both = [&target[..], &source].concat();
        self.note("cuts the first three off from the others of", &both);
        target.iter().for_each(|host| self.servers.hosts.drop_packets("cut", *host, &source, 100));
        source.iter().for_each(|host| self.servers.hosts.drop_packets("cut", *host, &target, 100));
        let has_dropped = |servers: &Servers| both.iter().any(|host| servers.hosts.has_dropped_packets("cut", *host));
        let has_bitten = self.hold(5000, has_dropped)?;
        both.iter().for_each(|host| self.servers.hosts.pass_packets("cut", *host));
        Ok(has_bitten)
    }

    pub(super) fn interrupt(&mut self) -> Result<bool, String> {
        let must_interrupt = &self.operator().must_interrupt;
        must_interrupt.store(true, Relaxed);
        let has_bitten = self.hold(1, |_| !must_interrupt.load(Relaxed))?;
        must_interrupt.store(false, Relaxed);
        Ok(has_bitten)
    }

    /// It comes too late for a move that has released its slots, and then tries the next one.
    pub(super) fn cancel(&mut self) -> Result<bool, String> {
        let operator = self.operator();
        let has_cancelled = Cell::new(false);
        self.hold(1, |_| {
            if !has_cancelled.get() {
                let output = operator.run_tool(operator.kv_node("shard cancel"));
                has_cancelled.set(output.is_ok_and(|output| !output.contains("rolled back 0 ")));
            }
            has_cancelled.get()
        })
    }

    /// Adds a shard and gives it its share of the slots. Then removes any shard, also the new one.
    pub(super) fn replace_shard(&mut self) -> Result<bool, String> {
        let hosts = self.start_shard()?;
        self.operator().order(format!("shard add {}", self.servers.as_shard_peers(&hosts)));
        self.operator().order("shard rebalance".to_owned());
        self.disturb_orders()?;
        *self.stage.entrance.lock() = self.servers.entrance();
        self.await_progress()?;

        let (old, hosts) = self.random.choice(self.servers.shards.clone()).expect("some shards");
        self.note(&format!("removes shard {old} on"), &hosts);
        self.operator().order(format!("shard remove {old}"));
        self.disturb_orders()?;
        self.retire_shard(old)?;
        Ok(true)
    }

    /// Starts the nodes of a new shard, and returns their hosts. Clients do not know them yet.
    pub(super) fn start_shard(&mut self) -> Result<Vec<usize>, String> {
        let new = self.servers.plan_shard();
        let hosts = self.servers.shards[&new].clone();
        self.note(&format!("adds shard {new} on"), &hosts);
        hosts.iter().for_each(|host| self.servers.run(*host));
        self.servers.await_that("the new shard elects a leader", |servers| servers.leaders())?;
        Ok(hosts)
    }

    /// Ends the nodes of a shard that `kv-node shard remove` has removed.
    pub(super) fn retire_shard(&mut self, old: u64) -> Result<(), String> {
        let hosts = self.servers.shards.remove(&old).expect("a shard of the layout");
        *self.stage.entrance.lock() = self.servers.entrance();
        // The removed shard still has clients.
        self.hold(2000, |_| true)?;
        // Its clients lose their connections, also those of a proxy.
        self.stage.begin_outage();
        self.servers.kill(&hosts);
        Ok(())
    }

    /// Makes another fault, and waits until the operator's orders have succeeded.
    fn disturb_orders(&mut self) -> Result<(), String> {
        self.make_one_of(&SECOND_FAULTS)?;
        self.await_orders()
    }

    pub(super) fn await_orders(&mut self) -> Result<(), String> {
        let operator = self.operator();
        self.servers.await_ok(ORDERS_TIME_MAX, |_| {
            operator.open_order().map_or(Ok(()), |words| Err(format!("kv-node {words}")))
        })
    }
}
