//! The mistakes with the data of shards: it is wiped, put back, restored or copied.

use std::net::SocketAddr;
use std::process::Command;
use std::slice;

use kv_store::unstable::Slots;

use super::{USER, check_lacks, check_map_lacks, ensure, key_in, refuses, shard_status};
use crate::cluster::PATIENCE;
use crate::faults::Faults;
use crate::hosts::execute;
use crate::resharding::Freedom;
use crate::servers::SHARD_SIZE;
use crate::servers::outsiders::Outsider;
use crate::slots::{BUSY_SLOTS, QUIET_SLOT};

impl Faults<'_, '_> {
    /// A shard starts with empty directories, and later with its own again.
    pub(in crate::faults) fn wipe(&mut self, shard: u64) -> Result<bool, String> {
        let key = self.key_of_shard(shard)?;
        let hosts = self.servers.shards[&shard].clone();
        let nodes = self.addresses_of(&hosts);
        self.note("wipes", &hosts);
        self.servers.kill(&hosts);
        let saved = self.servers.save_directories(shard)?;
        self.servers.delete_directories(shard)?;
        self.run_all(&hosts);

        self.expect_halt(&nodes, "lost", &key)?;
        self.expect_failure("shard status --check")?;
        self.watch(|| {
            nodes.iter().try_for_each(|node| refuses(*node, &key).and_then(|_| check_lacks(*node, "ACL USERS", USER)))
        })?;

        self.servers.kill(&hosts);
        self.servers.put_directories_back(shard, &saved)?;
        self.run_all(&hosts);
        self.expect_health()
    }

    /// A shard gets its directories from before it gave away the busy slots and got the quiet one.
    /// The clients avoid it from the copy until then, so that it forgets none of their writes.
    pub(in crate::faults) fn put_back(&mut self) -> Result<bool, String> {
        self.hold_moves()?;
        let owners = self.await_owners()?;
        let shard = owners[usize::from(BUSY_SLOTS.start)];
        let other = self.servers.shard_of(self.hosts_beside(shard)[0]);
        let leaving: Slots = BUSY_SLOTS.filter(|slot| owners[usize::from(*slot)] == shard).collect();
        let key = key_in(BUSY_SLOTS.start);
        self.carry_out(&format!("shard move {QUIET_SLOT} --to {other}"))?;
        self.call(&format!("SET {key} old"))?;
        self.hold_moves()?;

        let hosts = self.servers.shards[&shard].clone();
        let nodes = self.addresses_of(&hosts);
        self.note("copies the directories of", &hosts);
        self.stage.avoided.lock().clone_from(&nodes);
        self.servers.kill(&hosts);
        let saved = self.servers.save_directories(shard)?;
        self.run_all(&hosts);
        self.carry_out(&format!("shard move {leaving} --to {other}"))?;
        self.carry_out(&format!("shard move {QUIET_SLOT} --to {shard}"))?;
        self.call(&format!("SET {key} new"))?;
        self.hold_moves()?;

        self.note("puts back the directories of", &hosts);
        self.servers.kill(&hosts);
        self.servers.put_directories_back(shard, &saved)?;
        self.stage.avoided.lock().clear();
        self.run_all(&hosts);
        self.expect_halt(&nodes, "member", &key)?;
        self.servers.await_ok(PATIENCE, |_| {
            let withheld = &shard_status(nodes[0])["ownership"]["withheld"];
            ensure(*withheld == leaving.to_string(), || format!("shard {shard} withholds {withheld}, not {leaving}"))
        })?;
        self.expect_failure("shard status --check")?;

        self.carry_out(&format!("shard discard {shard}"))?;
        self.expect_halt(&self.addresses_of(&self.servers.members()), "member", &key_in(QUIET_SLOT))?;
        self.expect_failure("shard status --check")?;
        self.carry_out(&format!("shard assign {QUIET_SLOT} --to {shard}"))?;
        self.expect_value(&key, "new")?;
        self.expect_health()
    }

    /// So many shards, beginning with `first`, are killed and recovered at new addresses. They keep
    /// the id of the cluster unless none is left. Then the old nodes of `first` start again.
    pub(in crate::faults) fn restore(&mut self, first: u64, count: usize) -> Result<bool, String> {
        let key = self.key_of_shard(first)?;
        let mut shards: Vec<u64> = self.servers.shards.keys().copied().collect();
        let is_all = count == shards.len();
        shards.sort_by_key(|shard| *shard != first);
        shards.truncate(count);
        let hosts: Vec<usize> = shards.iter().flat_map(|shard| self.servers.shards[shard].clone()).collect();
        let old_id = self.await_cluster_id(self.servers.address(hosts[0]))?;
        self.note("restores", &hosts);
        self.servers.kill(&hosts);
        let predecessors = shards.iter().map(|shard| self.servers.recover(*shard)).collect::<Result<Vec<_>, _>>()?;
        let recovered: Vec<usize> = shards.iter().map(|shard| self.servers.shards[shard][0]).collect();
        self.run_all(&recovered);
        *self.stage.entrance.lock() = self.servers.entrance();

        self.servers.await_that("the restored shards serve", |servers| servers.is_whole().then_some(()))?;
        // The predecessors of all shards would be a cluster of their own.
        if !is_all {
            let old = &predecessors[0];
            let listed = self.hosts_beside(first);
            let _running: Vec<_> = old.iter().map(|node| self.servers.run_outsider(node, old, &listed)).collect();
            self.expect_halt(&old.iter().map(|node| node.address).collect::<Vec<_>>(), "replaced", &key)?;
        }
        for host in recovered {
            (1..SHARD_SIZE).try_for_each(|_| self.add_node_beside(host).map(drop))?;
            let id = self.await_cluster_id(self.servers.address(host))?;
            ensure((id != old_id) == is_all, || {
                format!("the cluster {old_id} is {id} after the restore of {shards:?}")
            })?;
        }
        self.expect_health()
    }

    /// A backup is restored beside the cluster: first one shard, and then all.
    pub(in crate::faults) fn copy(&mut self, shard: u64) -> Result<bool, String> {
        let key = self.key_of_shard(shard)?;
        self.call(&format!("SET {key} original"))?;
        self.hold_moves()?;
        let backup = tempfile::tempdir_in(&self.servers.dir).expect("a directory");
        let files = backup.path().join("backup");
        let original = self.servers.address(self.servers.members()[0]);
        let mut command = Command::new(&self.servers.program);
        execute(command.args(["backup", "--all-shards", "--addr", &original.to_string(), "--to"]).arg(&files))?;
        *self.operator().freedom.lock() = Freedom::Full;
        let restore = |shard: &u64| {
            let node = self.servers.plan_outsider("copy", *shard);
            let file = files.join(format!("shard-{shard}.backup"));
            execute(Command::new(&self.servers.program).arg("restore").arg(file).arg("--dir").arg(&node.dir))?;
            Ok(node)
        };
        let twin = restore(&shard)?;
        let copies = self.servers.shards.keys().map(restore).collect::<Result<Vec<_>, String>>()?;

        self.run_twin(&twin, &key)?;
        self.run_drill(&copies, shard, &key)?;
        self.move_copy_to_original(copies, shard)?;
        self.expect_value(&key, "original")?;
        self.expect_health()
    }

    /// The copy of one shard lists the live others. Its original answers, so it must wait.
    fn run_twin(&mut self, twin: &Outsider, key: &str) -> Result<(), String> {
        self.stage.note(&format!("FAULT starts a copy of shard {} at {}", twin.shard, twin.address));
        let members = self.addresses_of(&self.servers.members());
        let _running = self.servers.run_outsider(twin, slice::from_ref(twin), &self.hosts_beside(twin.shard));
        self.expect_halt(&[twin.address], "restored", key)?;
        self.watch(|| {
            refuses(twin.address, key)?;
            members.iter().try_for_each(|member| check_map_lacks(*member, &[twin.address]))
        })
    }

    /// The copies of all shards list only each other. They become a cluster, which is then flushed.
    fn run_drill(&mut self, copies: &[Outsider], shard: u64, key: &str) -> Result<(), String> {
        let nodes: Vec<_> = copies.iter().map(|copy| copy.address).collect();
        self.stage.note(&format!("FAULT starts a copy of all shards at {nodes:?}"));
        let members = self.addresses_of(&self.servers.members());
        let (owner, others): (Vec<_>, Vec<_>) = copies.iter().partition(|copy| copy.shard == shard);
        // While it is alone, the only shards that it could reach are those of the original.
        let _first = self.servers.run_outsider(owner[0], copies, &[]);
        self.expect_halt(&[owner[0].address], "restored", key)?;
        self.watch(|| refuses(owner[0].address, key).map(drop))?;
        let _others: Vec<_> = others.iter().map(|copy| self.servers.run_outsider(copy, copies, &[])).collect();

        self.await_reply(owner[0].address, &format!("SET {key} drill"))?;
        self.await_reply(owner[0].address, "ACL SETUSER driller on")?;
        let original_id = self.await_cluster_id(members[0])?;
        for node in &nodes {
            let id = self.await_cluster_id(*node)?;
            ensure(id != original_id, || format!("the copy at {node} has the id of its original"))?;
            check_map_lacks(*node, &members)?;
            self.await_reply(*node, "FLUSHALL")?;
            // Its next address is not on loopback.
            self.await_reply(*node, "CONFIG SET protected-mode no")?;
        }
        check_untouched(&members, copies)
    }

    /// While a shard is down, its copy gets one of its addresses, which the live shards dial. The
    /// copy must stop serving their slots.
    fn move_copy_to_original(&mut self, mut copies: Vec<Outsider>, shard: u64) -> Result<(), String> {
        let hosts = self.servers.shards[&shard].clone();
        let others = self.hosts_beside(shard);
        let other = self.servers.shard_of(others[0]);
        let key = self.key_of_shard(other)?;
        self.note("gives the copy the peer address of", &hosts[..1]);
        self.servers.kill(&hosts);
        for copy in copies.iter_mut().filter(|copy| copy.shard == shard) {
            let dir = copy.dir.clone();
            *copy = self.servers.plan_outsider_at("copy", hosts[0]);
            copy.dir = dir;
        }
        let running: Vec<_> = copies.iter().map(|copy| self.servers.run_outsider(copy, &copies, &[])).collect();
        let contested = copies.iter().find(|copy| copy.shard == other).expect("a copy of each shard").address;
        self.servers.await_that("the copy withholds the slots of a live shard", |_| {
            let has_withheld = shard_status(contested)["ownership"]["withheld"].is_string();
            (has_withheld && refuses(contested, &key) == Ok(true)).then_some(())
        })?;
        check_untouched(&self.addresses_of(&others), &copies)?;
        drop(running);
        self.run_all(&hosts);
        Ok(())
    }
}

/// Fails if a member has the user of the drill, or sends clients to a copy.
fn check_untouched(members: &[SocketAddr], copies: &[Outsider]) -> Result<(), String> {
    let foreign: Vec<SocketAddr> = copies.iter().map(|copy| copy.address).collect();
    for member in members {
        check_lacks(*member, "ACL USERS", "driller")?;
        check_map_lacks(*member, &foreign)?;
    }
    Ok(())
}
