//! The commands that make an unsharded cluster a shard, and unsharded again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, stdin};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_server::unstable::shards::census::Sighting;

use super::{Cluster, Moving, check, detecting_clients};
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::shards::{ANSWER_TIME_MAX, ASK_AGAIN_AFTER, Fleet, ShardError};
use crate::cli::{addresses, print_error, print_line};

/// How long the nodes may take to record that they can run without `--shard`.
const RECORDING_TIME_MAX: Duration = Duration::from_secs(10);

pub(super) fn enable(cluster: &Cluster) -> Result<(), ShardError> {
    let mut client =
        Client::connect_with(addresses::choose(&cluster.addr, &cluster.access), ANSWER_TIME_MAX, &cluster.access)?;
    let shard = match client.call(&["KV.SHARD", "ENABLE"]) {
        Ok(Frame::Integer(shard)) => shard,
        Ok(_) => return Err(client.nonsense("not a number").into()),
        Err(ClientError::Refused { text, .. }) if text.starts_with("ERR ") => {
            return Err(ShardError::Other(text["ERR ".len()..].to_owned()));
        }
        Err(error) => return Err(error.into()),
    };
    print_line(format_args!(
        "this cluster is shard {shard}: restart its nodes one by one with --shard {shard} --shard-peers \
         {shard}=ADDR,{shard}=ADDR,..., which lists the addresses of --peers"
    ));

    // Clients notice nothing until the nodes restart, so the warnings come in time.
    for warning in detecting_clients::warnings(&mut client, &cluster.access) {
        print_error(format_args!("warning: {warning}"));
    }
    Ok(())
}

pub(super) fn disable(cluster: &Cluster) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    let shard = fleet.any_available(None)?;
    fleet.order(shard, &["DISABLE"])?;
    let deadline = Instant::now() + RECORDING_TIME_MAX;
    loop {
        let late = fleet.ask_each_node(shard).into_iter().find(|(_, answer)| match answer {
            Ok(status) => status.needs_option,
            Err(error) => !runs_unsharded(error),
        });
        let Some((address, _)) = late else { break };
        check(Instant::now() < deadline, || {
            format!("the node at {address} does not know of the change yet: start it, and run this command again")
        })?;
        sleep(ASK_AGAIN_AFTER);
    }
    print_line("the cluster is not divided any more: restart its nodes one by one without --shard and --shard-peers");
    Ok(())
}

fn runs_unsharded(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { text, .. } if text.ends_with("is not sharded"))
}

/// What stands in the way of dividing a shard, one sentence each. `None` if it is divided.
pub(super) fn obstacles(fleet: &mut Fleet<'_>, shard: u64) -> Option<Vec<String>> {
    let databases = fleet.status(shard)?.census?.databases;
    let mut lines: Vec<String> = databases
        .iter()
        .map(|(number, count)| format!("database {number} has {count} keys, but shards have only database 0"))
        .collect();
    let mut several_slots = BTreeMap::new();
    let mut key_users = BTreeMap::new();
    let mut map_readers = BTreeSet::new();
    for (address, answer) in fleet.ask_each_node(shard) {
        match answer.map(|status| status.census.unwrap_or_default()) {
            Ok(findings) => {
                add_up(&mut several_slots, findings.several_slots);
                add_up(&mut key_users, findings.key_users);
                map_readers.extend(findings.map_readers.into_keys());
            }
            Err(error) if runs_unsharded(&error) => lines.push(format!("the node at {address} runs without --shard")),
            Err(_) => lines.push(format!("the node at {address} does not answer")),
        }
    }
    let seen = |Sighting { count, last_seconds_ago }| format!("{count} in all, last seen {last_seconds_ago} s ago");
    lines.extend(
        several_slots.into_iter().map(|(what, one)| format!("{what} uses keys of several slots: {}", seen(one))),
    );
    key_users.retain(|source, _| !map_readers.contains(source));
    for (source, one) in key_users {
        lines.push(format!("connections from {source} show no sign of a cluster client: {}", seen(one)));
    }
    Some(lines)
}

fn add_up(all: &mut BTreeMap<String, Sighting>, more: BTreeMap<String, Sighting>) {
    for (name, new) in more {
        let sum = all.entry(name).or_insert(Sighting { count: 0, ..new });
        sum.count += new.count;
        sum.last_seconds_ago = sum.last_seconds_ago.min(new.last_seconds_ago);
    }
}

pub(super) fn print_obstacles(shard: u64, obstacles: &[String]) {
    print_line(format_args!(
        "shard {shard} is undivided. After its first move, only cluster clients work, with keys of one slot in each \
         request{}",
        if obstacles.is_empty() { ". Nothing was seen that would break" } else { ". This would break:" }
    ));
    obstacles.iter().for_each(|line| print_line(format_args!("  {line}")));
}

/// Divides a shard before its first move, if the operator agrees.
pub(super) fn divide(moving: &Moving, fleet: &mut Fleet<'_>, shard: u64) -> Result<(), ShardError> {
    let Some(obstacles) = obstacles(fleet, shard) else { return Ok(()) };
    print_obstacles(shard, &obstacles);
    if moving.dry_run {
        return Ok(());
    }
    check(moving.yes || is_confirmed(), || "nothing was moved: confirm the first move, or use --yes".to_owned())?;
    fleet.order(shard, &["DIVIDE"]).map(drop)
}

fn is_confirmed() -> bool {
    if !stdin().is_terminal() {
        return false;
    }
    print_line("Type yes to go on.");
    let mut answer = String::new();
    stdin().read_line(&mut answer).is_ok() && ["yes", "y"].iter().any(|word| answer.trim().eq_ignore_ascii_case(word))
}
