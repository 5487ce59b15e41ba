//! The mistakes about which shards belong to the cluster: an address or a number is used again, or
//! a removed shard returns.
//!
//! A shard that is added here has one node and only the quiet slot. So its keys can be given up.

use std::slice;

use super::{USER, ask, check_lacks, check_map_lacks, ensure, key_in, refuses, shard_status};
use crate::cluster::PATIENCE;
use crate::cluster::Process;
use crate::faults::Faults;
use crate::resharding::{Freedom, MOVES};
use crate::servers::outsiders::Outsider;
use crate::slots::QUIET_SLOT;

impl Faults<'_, '_> {
    /// While a shard is down, the same shard of another cluster listens at one of its addresses.
    pub(in crate::faults) fn reuse_address(&mut self, victim: usize) -> Result<bool, String> {
        let shard = self.servers.shard_of(victim);
        let hosts = self.servers.shards[&shard].clone();
        let others = self.hosts_beside(shard);
        self.note("gives another cluster the peer address of", &[victim]);
        self.servers.kill(&hosts);
        let plan = |number: &u64| match *number == shard {
            true => self.servers.plan_outsider_at("stranger", victim),
            false => self.servers.plan_outsider("stranger", *number),
        };
        let strangers: Vec<Outsider> = self.servers.shards.keys().map(plan).collect();
        let running: Vec<_> = strangers.iter().map(|node| self.servers.run_outsider(node, &strangers, &[])).collect();
        let foreign: Vec<_> = strangers.iter().map(|node| node.address).collect();
        self.await_reply(foreign[0], "ACL SETUSER stranger on")?;
        self.await_reply(foreign[0], "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru")?;
        // A node that starts has only addresses to go by.
        self.servers.kill(&others);
        self.run_all(&others);
        let members = self.addresses_of(&others);
        members.iter().try_for_each(|member| self.await_reply(*member, "DBSIZE"))?;

        self.watch(|| {
            for member in &members {
                check_lacks(*member, "ACL USERS", "stranger")?;
                check_lacks(*member, "CONFIG GET maxmemory-policy", "allkeys-lru")?;
                check_map_lacks(*member, &foreign)?;
            }
            foreign.iter().try_for_each(|node| {
                check_lacks(*node, "ACL USERS", USER).and_then(|()| check_map_lacks(*node, &members))
            })
        })?;
        self.servers.await_that("a node reports the stranger", |servers| {
            others.iter().find(|host| {
                let is_named = shard_status(servers.address(**host))["strangers"][0].is_string();
                is_named && servers.status(**host)["conditions"].to_string().contains("shard_stranger")
            })
        })?;

        drop(running);
        self.run_all(&hosts);
        self.expect_health()
    }

    /// A shard is removed and returns. Then another gets its number, and it returns again.
    pub(in crate::faults) fn reuse_number(&mut self, victim: usize) -> Result<bool, String> {
        let shard = self.servers.new_shard_number();
        let key = key_in(QUIET_SLOT);
        let old = self.servers.plan_outsider("removed", shard);
        let running = self.add_shard(&old, "first")?;
        self.carry_out(&format!("shard remove {shard}"))?;
        drop(running);
        let running = self.run_alone(&old);
        self.expect_halt(&[old.address], "removed", &key)?;
        drop(running);

        let new = self.servers.plan_outsider("successor", shard);
        let _successor = self.add_shard(&new, "second")?;
        let _returned = self.run_alone(&old);
        // After a restart, a shard hears from both, in any order.
        let other = self.servers.shard_of(victim);
        let hosts = self.servers.shards[&other].clone();
        self.servers.kill(&hosts);
        self.run_all(&hosts);
        self.expect_value(&key, "second")?;
        let members = self.addresses_of(&self.servers.members());
        self.watch(|| members.iter().try_for_each(|member| check_map_lacks(*member, &[old.address])))?;
        self.expect_halt(&[old.address], "removed", &key)?;
        self.expect_failure(&format!("shard assign {QUIET_SLOT} --to {other}"))?;

        self.carry_out(&format!("shard remove {shard}"))?;
        self.expect_value(&key, "second")?;
        self.expect_health()
    }

    /// A shard dies, and is removed with its keys. Then it returns, and does not know that.
    pub(in crate::faults) fn remove_dead_shard(&mut self) -> Result<bool, String> {
        let shard = self.servers.new_shard_number();
        let key = key_in(QUIET_SLOT);
        let node = self.servers.plan_outsider("dead", shard);
        let running = self.add_shard(&node, "given-up")?;
        let removal = format!("shard remove {shard} --give-up-keys");
        self.expect_failure(&removal)?;
        self.expect_value(&key, "given-up")?;

        drop(running);
        // The first of the two may have begun before.
        let goal = self.stage.count_of(MOVES) + 2;
        let stage = self.stage;
        self.servers.await_that("slots move beside a dead shard", |_| (stage.count_of(MOVES) >= goal).then_some(()))?;
        self.expect_failure("shard status --check")?;
        self.carry_out(&removal)?;
        self.expect_value(&key, "")?;
        self.call(&format!("SET {key} later"))?;

        let returned = self.run_alone(&node);
        self.expect_halt(&[node.address], "removed", &key)?;
        self.watch(|| refuses(node.address, &key).map(drop))?;
        self.expect_value(&key, "later")?;

        // As long as it runs, the check tells the operator that its keys can still be saved.
        let operator = self.operator();
        self.servers.await_that("the check fails because of the returned shard", |_| {
            operator.run_tool(operator.kv_node("shard status --check")).err()
        })?;
        drop(returned);
        self.expect_health()
    }

    /// Starts and adds a shard, gives it the quiet slot, and writes this value there.
    fn add_shard(&mut self, node: &Outsider, value: &str) -> Result<Process, String> {
        *self.operator().freedom.lock() = Freedom::NoRebalance;
        let key = key_in(QUIET_SLOT);
        let running = self.run_alone(node);
        self.watch(|| check_lacks(node.address, "ACL USERS", USER))?;
        self.expect_halt(&[node.address], "not_added", &key)?;
        self.carry_out(&format!("shard add {}", node.as_shard_peer()))?;
        self.carry_out(&format!("shard move {QUIET_SLOT} --to {}", node.shard))?;
        self.await_reply(node.address, &format!("SET {key} {value}"))?;
        self.servers.await_ok(PATIENCE, |_| {
            let users = format!("{:?}", ask(node.address, "ACL USERS"));
            ensure(users.contains(USER), || format!("the added shard has the users {users}"))
        })?;
        Ok(running)
    }

    /// Starts a shard of one node, which lists all members.
    fn run_alone(&self, node: &Outsider) -> Process {
        self.stage.note(&format!("FAULT starts shard {} at {}", node.shard, node.address));
        self.servers.run_outsider(node, slice::from_ref(node), &self.servers.members())
    }
}
