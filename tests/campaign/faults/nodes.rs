//! The faults of processes, networks, clocks and disks. Each returns whether it has bitten.

use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use super::{Fault, Faults};
use crate::servers::Servers;

/// The faults that can come during one that leaves all servers running.
pub(super) const SECOND_FAULTS: [Fault; 5] = [Fault::Kill, Fault::Stop, Fault::Pause, Fault::Partition, Fault::Power];

impl Faults<'_, '_> {
    pub(super) fn kill(&mut self, victims: &[usize], leader: usize) -> Result<bool, String> {
        self.note("kills", victims);
        let is_disturbed = self.disturbance(victims, leader);
        self.servers.kill(victims);
        let has_bitten = self.hold(2500, is_disturbed)?;
        victims.iter().for_each(|host| self.servers.run(*host));
        Ok(has_bitten)
    }

    pub(super) fn stop(&mut self, victims: &[usize], leader: usize) -> Result<bool, String> {
        self.note("stops", victims);
        let is_disturbed = self.disturbance(victims, leader);
        self.servers.stop(victims)?;
        let has_bitten = self.hold(2500, is_disturbed)?;
        victims.iter().for_each(|host| self.servers.run(*host));
        Ok(has_bitten)
    }

    pub(super) fn pause(&mut self, victim: usize, leader: usize) -> Result<bool, String> {
        self.note("pauses", &[victim]);
        let is_disturbed = self.disturbance(&[victim], leader);
        self.servers.signal(victim, Signal::STOP);
        let has_bitten = self.hold(4000, is_disturbed)?;
        self.servers.signal(victim, Signal::CONT);
        Ok(has_bitten)
    }

    /// Clients still reach every server. The first partition of a run isolates its victim.
    pub(super) fn partition(&mut self, victim: usize, leader: usize) -> Result<bool, String> {
        let mut others = self.servers.members();
        others.retain(|host| *host != victim);
        // The servers of its own shard come first.
        others.sort_by_key(|host| self.servers.shard_of(*host) != self.servers.shard_of(victim));
        let is_first = self.bites_of(Fault::Partition).made == 0;
        let (inward, outward) = ((victim, others.clone()), others.iter().map(|other| (*other, vec![victim])));
        let (shape, cuts): (&str, Vec<(usize, Vec<usize>)>) = match self.random.u8(if is_first { 3..6 } else { 0..6 }) {
            0 => ("drops all packets to", vec![inward]),
            1 => ("drops all packets from", outward.collect()),
            2 => ("cuts one link of", vec![(victim, vec![others[0]]), (others[0], vec![victim])]),
            _ => ("isolates", [inward].into_iter().chain(outward).collect()),
        };
        self.note(shape, &[victim]);
        let is_disturbed = self.disturbance(&[victim, others[0]], leader);
        cuts.iter().for_each(|(host, senders)| self.servers.hosts.drop_packets("cut", *host, senders, 100));
        let has_bitten = self.hold(5000, is_disturbed)?;
        cuts.iter().for_each(|(host, _)| self.servers.hosts.pass_packets("cut", *host));
        Ok(has_bitten)
    }

    pub(super) fn lose_packets(&mut self) -> Result<bool, String> {
        let (members, percent) = (self.servers.members(), self.random.u32(5..=40));
        self.note(&format!("drops {percent} % of the packets between"), &members);
        members.iter().for_each(|host| self.servers.hosts.drop_packets("loss", *host, &members, percent));
        let has_dropped =
            |servers: &Servers| members.iter().any(|host| servers.hosts.has_dropped_packets("loss", *host));
        let has_bitten = self.hold(4000, has_dropped)?;
        self.perhaps_make_another()?;
        members.iter().for_each(|host| self.servers.hosts.pass_packets("loss", *host));
        Ok(has_bitten)
    }

    pub(super) fn shift_clock(&mut self, victim: usize) -> Result<bool, String> {
        let seconds = self.random.choice([-7200, -60, -3, 3, 60, 7200]).expect("some offsets");
        self.note(&format!("shifts by {seconds} s the clock of"), &[victim]);
        self.servers.hosts.set_clock(victim, seconds);
        let has_bitten = self.hold(3000, |servers| servers.has_wrong_clock(victim))?;
        self.perhaps_make_another()?;
        self.servers.hosts.set_clock(victim, 0);
        // TTLs are guaranteed only while a majority of the clocks is right.
        sleep(Duration::from_secs(2));
        Ok(has_bitten)
    }

    pub(super) fn cut_power(&mut self, victims: &[usize]) -> Result<bool, String> {
        self.note("cuts the power of", victims);
        self.servers.kill(victims);
        let lost: Vec<bool> = victims.iter().map(|host| self.servers.hosts.lose_power(*host)).collect();
        let has_bitten = self.hold(2000, |_| lost.contains(&true))?;
        victims.iter().for_each(|host| self.servers.run(*host));
        Ok(has_bitten)
    }

    pub(super) fn fill_disks(&mut self, victims: &[usize], leader: usize) -> Result<bool, String> {
        self.note("fills the disks of", victims);
        let is_disturbed = self.disturbance(victims, leader);
        let has_bitten = self.hold(5000, |servers| {
            // Again and again, because the server frees space.
            victims.iter().for_each(|host| servers.hosts.fill(*host));
            let is_full = |host: &usize| servers.status(*host)["disk_full"] == true;
            if servers.is_redis { is_disturbed(servers) } else { victims.iter().any(is_full) }
        })?;
        victims.iter().for_each(|host| self.servers.hosts.make_room(*host));
        Ok(has_bitten)
    }

    pub(super) fn replace(&mut self, victim: usize) -> Result<bool, String> {
        let shard = self.servers.shard_of(victim);
        self.note("replaces", &[victim]);
        let new = self.add_node_beside(victim)?;
        let stage = self.stage;
        let attempt = |result: Result<(), String>| result.inspect_err(|error| stage.note(error)).ok();
        self.servers.await_that("a node is removed", |servers| attempt(servers.remove_member(victim, new)))?;
        self.servers.shards.entry(shard).or_default().retain(|host| *host != victim);
        // The removed node still has clients.
        self.hold(2000, |_| true)?;
        *stage.entrance.lock() = self.servers.entrance();
        self.servers.kill(&[victim]);
        Ok(true)
    }

    /// Adds a node to the shard of a member, and returns its host.
    pub(super) fn add_node_beside(&mut self, member: usize) -> Result<usize, String> {
        let shard = self.servers.shard_of(member);
        let new = self.servers.plan_server(shard);
        self.servers.run(new);
        self.note("adds", &[new]);
        let stage = self.stage;
        let attempt = |servers: &Servers| servers.add_member(new, member).inspect_err(|error| stage.note(error)).ok();
        self.servers.await_that("a node is added", attempt)?;
        self.servers.shards.entry(shard).or_default().push(new);
        *stage.entrance.lock() = self.servers.entrance();
        Ok(new)
    }

    fn perhaps_make_another(&mut self) -> Result<(), String> {
        if self.random.bool() { self.make_one_of(&SECOND_FAULTS) } else { Ok(()) }
    }
}
