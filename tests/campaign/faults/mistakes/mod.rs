//! The mistakes of an operator. Each is made, its symptoms are checked, and then it is healed
//! without the loss of a confirmed write, so that all checkers of the workloads still apply.
//!
//! `data` has the mistakes with a shard's directories and backups, and `roster` those with its
//! address and number. This file has the checks that they share. A mistake always bites: it fails
//! the run if its symptoms are missing.

mod data;
mod roster;

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Faults;
use crate::client::{Client, Tally};
use crate::cluster::PATIENCE;
use crate::entrance::addresses;
use crate::resharding::{Freedom, owners};
use crate::servers::POLL_INTERVAL;
use crate::slots::Tag;
use crate::wire::{Reply, Wire, probe, probe_json, words};

/// A user of the cluster under test, which must reach no other.
const USER: &str = "insider";
/// The errors with which a shard refuses a key that it does not serve.
const REFUSALS: [&str; 4] = ["CLUSTERDOWN", "MOVED", "LOADING", "TRYAGAIN"];
/// How long something that must never happen is watched for. A shard waits 3 s for silent ones.
const WATCH_TIME: Duration = Duration::from_secs(6);

impl Faults<'_, '_> {
    pub(super) fn prepare_mistakes(&mut self) -> Result<(), String> {
        self.call(&format!("ACL SETUSER {USER} on")).map(drop)
    }

    /// Sends a request as the workloads do, until it is confirmed.
    fn call(&mut self, request: &str) -> Result<Reply, String> {
        let tally = Tally::default();
        let mut client = Client::new(self.stage, &tally, "operator".into(), 0);
        self.servers.await_that(request, |_| client.call(request).result.ok())
    }

    /// Fails unless a client of the cluster reads this value. Nil is the empty text.
    fn expect_value(&mut self, key: &str, value: &str) -> Result<(), String> {
        let found = self.call(&format!("GET {key}"))?;
        ensure(found.text() == value, || format!("{key} is {found:?} instead of {value:?}"))
    }

    /// Has the operator run `kv-node` until it succeeds.
    fn carry_out(&mut self, arguments: &str) -> Result<(), String> {
        self.operator().order(arguments.to_owned());
        self.await_orders()
    }

    /// Runs `kv-node`, which must exit with an error.
    fn expect_failure(&self, arguments: &str) -> Result<(), String> {
        let operator = self.operator();
        match operator.run_tool(operator.kv_node(arguments)) {
            Ok(output) => Err(format!("kv-node {arguments} has succeeded: {output}")),
            Err(_) => Ok(()),
        }
    }

    /// Returns when the operator has ended its own command, and no move is under way.
    pub(super) fn hold_moves(&mut self) -> Result<(), String> {
        let operator = self.operator();
        *operator.freedom.lock() = Freedom::OrdersOnly;
        self.carry_out("shard status")?;
        self.servers.await_ok(PATIENCE, |_| operator.check_settled())
    }

    /// Ends a mistake: the cluster must be healthy, and the operator is free again.
    fn expect_health(&mut self) -> Result<bool, String> {
        // Its command may wait for a minute at an address that is gone.
        self.operator().must_interrupt.store(true, Relaxed);
        self.servers.await_that("every member serves again", |servers| servers.is_whole().then_some(()))?;
        self.carry_out("shard status --check")?;
        *self.operator().freedom.lock() = Freedom::Full;
        Ok(true)
    }

    /// Waits until these nodes are in this stage and refuse the key. They must never serve it.
    fn expect_halt(&mut self, nodes: &[SocketAddr], stage: &str, key: &str) -> Result<(), String> {
        self.servers.await_ok(PATIENCE, |_| {
            let mut waiting = Ok(());
            for node in nodes {
                match refuses(*node, key) {
                    Ok(true) => waiting = waiting.and_then(|()| check_stage(*node, stage)),
                    Ok(false) => waiting = Err(format!("{node} does not answer")),
                    Err(violation) => return Ok(Err(format!("{violation}, but should be {stage}"))),
                }
            }
            waiting.map(Ok)
        })?
    }

    /// Repeats a check for [`WATCH_TIME`]. A slow machine can only make it miss a violation.
    fn watch(&mut self, check: impl Fn() -> Result<(), String>) -> Result<(), String> {
        let started = Instant::now();
        while started.elapsed() < WATCH_TIME {
            check()?;
            sleep(POLL_INTERVAL);
            self.servers.supervise()?;
        }
        Ok(())
    }

    /// The shard of each slot, from the first map in which every slot has one.
    pub(super) fn await_owners(&mut self) -> Result<Vec<u64>, String> {
        self.servers.await_that("every slot has an owner", |servers| {
            let layout = servers.layout();
            let mut maps = addresses(&layout).into_iter().filter_map(|node| owners(&layout, node));
            Some(maps.find(|map| map.len() == usize::from(kv_store::unstable::SLOTS_COUNT))?.into_values().collect())
        })
    }

    /// A key from the middle of a shard's slots, which no move takes away.
    fn key_of_shard(&mut self, shard: u64) -> Result<String, String> {
        let owners = self.await_owners()?;
        let slots: Vec<u16> = (0..).zip(owners).filter(|(_, owner)| *owner == shard).map(|(slot, _)| slot).collect();
        Ok(key_in(slots[slots.len() / 2]))
    }

    fn addresses_of(&self, hosts: &[usize]) -> Vec<SocketAddr> {
        hosts.iter().map(|host| self.servers.address(*host)).collect()
    }

    /// The hosts of all shards but this one.
    fn hosts_beside(&self, shard: u64) -> Vec<usize> {
        self.servers.members().into_iter().filter(|host| self.servers.shard_of(*host) != shard).collect()
    }

    fn run_all(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.servers.run(*host));
    }

    /// The id of the sharded cluster that a node belongs to.
    fn await_cluster_id(&mut self, node: SocketAddr) -> Result<Value, String> {
        self.servers.await_that(&format!("{node} is in a cluster"), |_| {
            let ownership = &shard_status(node)["ownership"];
            ownership.is_object().then(|| ownership["roster"]["id"].clone())
        })
    }

    /// Waits until a node accepts a request.
    fn await_reply(&mut self, node: SocketAddr, request: &str) -> Result<(), String> {
        self.servers.await_ok(PATIENCE, |_| match ask(node, request) {
            Some(reply) if reply.error().is_none() => Ok(()),
            other => Err(format!("{node} answers {request} with {other:?}")),
        })
    }
}

/// A key that no workload uses.
fn key_in(slot: u16) -> String {
    format!("{}mistake", Tag(slot))
}

/// Unlike a probe, it also returns errors, and waits for a node that holds the request.
fn ask(node: SocketAddr, request: &str) -> Option<Reply> {
    let mut wire = Wire::open(node).ok()?;
    wire.send(&[words(request)]).ok()?;
    wire.await_input(PATIENCE).and_then(|_| wire.read()).ok()
}

fn shard_status(node: SocketAddr) -> Value {
    probe_json(node, "KV.SHARD STATUS")
}

fn check_stage(node: SocketAddr, stage: &str) -> Result<(), String> {
    let found = &shard_status(node)["stage"];
    ensure(found == stage, || format!("{node} is {found} instead of {stage}"))
}

/// Fails if a node serves a key. Returns false if it does not answer.
fn refuses(node: SocketAddr, key: &str) -> Result<bool, String> {
    let Some(reply) = ask(node, &format!("GET {key}")) else {
        // With `--drop-in`, a node closes the connection in place of `CLUSTERDOWN`.
        return Ok(ask(node, "PING").is_some());
    };
    let is_refusal = reply.error().is_some_and(|error| REFUSALS.contains(&words(error)[0]));
    ensure(is_refusal, || format!("{node} answers GET {key} with {reply:?}")).map(|()| true)
}

/// Fails if the reply to a request has this text.
fn check_lacks(node: SocketAddr, request: &str, text: &str) -> Result<(), String> {
    let reply = format!("{:?}", probe(node, request));
    ensure(!reply.contains(text), || format!("{node} has {text} in its reply to {request}"))
}

/// Fails if the map of a node sends clients to any of these addresses.
fn check_map_lacks(node: SocketAddr, foreign: &[SocketAddr]) -> Result<(), String> {
    foreign.iter().try_for_each(|address| check_lacks(node, "CLUSTER NODES", &format!("{address}@")))
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}
