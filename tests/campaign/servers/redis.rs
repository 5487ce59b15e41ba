//! Redis for comparison: a master with two replicas under Sentinels, or a Redis Cluster of such.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use kv_store::unstable::SLOTS_COUNT;

use super::{Server, Servers};
use crate::cluster::Process;
use crate::wire::probe;

/// The most durable settings of Redis.
const REDIS_SETTINGS: &str = "protected-mode no\nappendonly yes\nappendfsync always\nsave \"\"\n\
    repl-diskless-sync-delay 0\nenable-debug-command yes\n";
/// A failover about as quick as ours.
const SENTINEL_SETTINGS: &str = "protected-mode no\nsentinel down-after-milliseconds main 1000\n\
    sentinel failover-timeout main 3000\n";
/// A failover about as quick as ours, and replicas that stay in their shard.
const CLUSTER_SETTINGS: &str = "cluster-enabled yes\ncluster-node-timeout 1000\ncluster-require-full-coverage no\n\
    cluster-replica-validity-factor 0\ncluster-allow-replica-migration no\n";

impl Servers<'_> {
    /// Writes the configurations, and starts the Sentinel. Only faults of the network hit that.
    pub(super) fn prepare_redis(&mut self, host: usize) {
        let Server { address, second_address, id, .. } = self.servers[&host];
        let master = format!("{} {}", self.address(0).ip(), self.address(0).port());
        let listen = |address: SocketAddr| format!("bind {}\nport {}\n", address.ip(), address.port());
        let role = match (self.is_sharded, host) {
            (true, _) => format!("cluster-port {}\n{CLUSTER_SETTINGS}", second_address.port()),
            (false, 0) => String::new(),
            (false, _) => format!("replicaof {master}\n"),
        };
        let settings = format!("{}dir {:?}\n{role}{REDIS_SETTINGS}", listen(address), self.hosts.disk(host));
        fs::write(self.configuration(host), settings).expect("written");
        if self.is_sharded {
            return;
        }
        let file = self.dir.join(format!("sentinel{id}.conf"));
        let settings = format!("{}sentinel monitor main {master} 2\n{SENTINEL_SETTINGS}", listen(second_address));
        fs::write(&file, settings).expect("written");
        let mut command = self.hosts.command(host, &self.program);
        self.sentinels.push(Process::start_logged(command.arg(&file).arg("--sentinel"), &file.with_extension("log")));
    }

    fn configuration(&self, host: usize) -> PathBuf {
        self.dir.join(format!("redis{}.conf", self.servers[&host].id))
    }

    pub(super) fn redis_command(&self, host: usize) -> Command {
        let mut command = self.hosts.command_with_clock(host, &self.program);
        command.arg(self.configuration(host));
        command
    }

    /// Makes a Redis Cluster of the running servers, with the slots that our shards would have.
    pub(crate) fn found_redis_cluster(&mut self) -> Result<(), String> {
        let first_slot = |shard: u64| (shard - 1) * u64::from(SLOTS_COUNT) / self.last_shard;
        let shares: Vec<_> = self.shards.keys().map(|shard| (first_slot(*shard), first_slot(shard + 1) - 1)).collect();
        let Server { address, second_address, .. } = self.servers[&0];
        let meet = format!("MEET {} {} {}", address.ip(), address.port(), second_address.port());
        let shards = self.shards.clone();
        let mut order = |host: usize, words: &str| {
            let request = format!("CLUSTER {words}");
            self.await_that(&request, |servers| probe(servers.address(host), &request))
        };
        for ((shard, members), (first, last)) in shards.iter().zip(shares) {
            order(members[0], &format!("ADDSLOTSRANGE {first} {last}"))?;
            order(members[0], &format!("SET-CONFIG-EPOCH {shard}"))?;
            let master = order(members[0], "MYID")?;
            for host in members {
                order(*host, &meet)?;
            }
            for host in &members[1..] {
                order(*host, &format!("REPLICATE {}", master.text()))?;
            }
        }
        Ok(())
    }

    /// In a cluster, the master with the highest epoch. Otherwise the one that two Sentinels name.
    pub(super) fn master(&self, shard: u64) -> Option<usize> {
        let master = if self.is_sharded {
            master_among(&self.layout()[&shard])?
        } else {
            let named: Vec<_> = self.servers.values().filter_map(|server| master_by(server.second_address)).collect();
            *named.iter().find(|one| named.iter().filter(|other| other == one).count() > 1)?
        };
        self.shards[&shard].iter().copied().find(|host| self.address(*host) == master)
    }

    /// Whether a server is this master or follows it, and is ready for a failover.
    pub(super) fn agrees_on_master(&self, host: usize, master: usize) -> bool {
        let Server { address, second_address, .. } = self.servers[&host];
        let Some(role) = probe(address, "ROLE") else { return false };
        let follows = role.at(2).number() == u64::from(self.address(master).port()) && role.at(3).text() == "connected";
        let has_role = if host == master { role.at(0).text() == "master" } else { follows };
        if self.is_sharded {
            let is_complete = cluster_info(address, "cluster_slots_ok") == Some(SLOTS_COUNT.to_string());
            return has_role && is_complete && cluster_info(address, "cluster_state").as_deref() == Some("ok");
        }
        let knows_two = |what| probe(second_address, what).is_some_and(|known| known.items().len() >= 2);
        has_role
            && master_by(second_address) == Some(self.address(master))
            && knows_two("SENTINEL REPLICAS main")
            && knows_two("SENTINEL SENTINELS main")
    }

    pub(super) fn compare_digests(&self) -> Result<(), String> {
        self.layout().iter().try_for_each(|(shard, servers)| {
            let digests: Vec<_> = servers.iter().map(|server| probe(*server, "DEBUG DIGEST")).collect();
            let are_equal = digests.iter().all(|digest| digest.is_some() && *digest == digests[0]);
            if are_equal { Ok(()) } else { Err(format!("the servers of shard {shard} differ: {digests:?}")) }
        })
    }
}

pub(crate) fn master_by(sentinel: SocketAddr) -> Option<SocketAddr> {
    let master = probe(sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME main")?;
    format!("{}:{}", master.at(0).text(), master.at(1).text()).parse().ok()
}

pub(crate) fn is_master(server: SocketAddr) -> bool {
    probe(server, "ROLE").is_some_and(|role| role.at(0).text() == "master")
}

/// The master with the highest epoch among the servers of one shard.
pub(crate) fn master_among(servers: &[SocketAddr]) -> Option<SocketAddr> {
    let epoch = |server: &SocketAddr| cluster_info(*server, "cluster_my_epoch")?.parse::<u64>().ok();
    servers.iter().copied().filter(|server| is_master(*server)).max_by_key(epoch)
}

fn cluster_info(server: SocketAddr, field: &str) -> Option<String> {
    let info = probe(server, "CLUSTER INFO")?;
    info.text().lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned()))
}

pub(super) fn has_wrong_clock(server: SocketAddr) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a right clock").as_secs();
    probe(server, "TIME").is_some_and(|time| time.at(0).number().abs_diff(now) > 1)
}
