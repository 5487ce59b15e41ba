//! `kv-node shard`: shows the shards of a cluster, adds and removes them, and moves slots.
//!
//! The plan is made here, and each of its moves is carried out by a shard. If this program ends,
//! the running move is finished, and the same command goes on with the rest.

mod archives;
mod capacity;
mod detecting_clients;
mod growth;
mod plan;
mod repair;
pub(super) mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use kv_node_resp::Frame;
use kv_server::unstable::ownership::{Ownership, Seat};
use kv_server::unstable::shards::moves::progress::Progress;
use kv_store::unstable::Slots;
use serde_json::json;

use self::capacity::Sizes;
use self::plan::Move;
use self::report::Report;
use super::remote::access::Access;
use super::remote::shards::{ASK_AGAIN_AFTER, Fleet, ShardError};
use super::serve::parse_peer;
use super::settings::units::some_bytes;
use super::{addresses, print_error, print_line};

/// Time between two lines about a move that goes on.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct ShardArgs {
    #[command(subcommand)]
    command: ShardCommand,
}

#[derive(Debug, Subcommand)]
enum ShardCommand {
    /// Show the leader, slots and size of every shard. The command also shows the moves that are
    /// under way.
    Status {
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
        /// Exit with 1 if a shard or a slot has a problem. That is so if a shard is unavailable or
        /// halted, or if a slot has no owner or two.
        #[arg(long)]
        check: bool,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Turn an unsharded cluster into shard 1, in place. Then restart its nodes one by one with
    /// --shard. The command warns about clients that would switch to cluster mode by themselves.
    Enable(Cluster),
    /// Make the last shard unsharded again. Then restart its nodes one by one without --shard.
    Disable(Cluster),
    /// Add a shard that was started with a new --shard number. It has no slots until a rebalance.
    Add {
        /// Add the shard at these peer addresses, each with its number.
        #[arg(value_name = "SHARD=ADDR,...", required = true, value_delimiter = ',', value_parser = parse_peer)]
        peers: Vec<(u64, String)>,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Admit a restored shard that the cluster has refused. It replaces the shard with its number,
    /// whose keys are given up. Stop the machines of that shard first.
    Admit {
        /// Admit the shard at these peer addresses, each with its number.
        #[arg(value_name = "SHARD=ADDR,...", required = true, value_delimiter = ',', value_parser = parse_peer)]
        peers: Vec<(u64, String)>,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Move all slots of a shard to the others, and remove it. Stop its nodes afterwards.
    Remove {
        /// Use the shard with this number.
        shard: u64,
        /// Remove a shard that is lost for good. Its slots go to the other shards without their
        /// keys. Stop its machines first.
        #[arg(long)]
        give_up_keys: bool,
        /// Succeed even if the cluster has never had this shard.
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        moving: Moving,
    },
    /// Move slots to a shard.
    Move {
        /// List the slots here, as in 0-99,200.
        slots: Slots,
        /// Give the slots to the shard with this number.
        #[arg(long, value_name = "SHARD")]
        to: u64,
        #[command(flatten)]
        moving: Moving,
    },
    /// Move slots until all shards have equally many.
    Rebalance(Moving),
    /// Roll back the moves that are under way.
    Cancel(Cluster),
    /// After a disaster, give a shard the slots that no shard has. They begin without keys, unless
    /// that shard has kept them.
    Assign {
        /// List the slots here, as in 0-99,200.
        slots: Slots,
        /// Give the slots to the shard with this number.
        #[arg(long, value_name = "SHARD")]
        to: u64,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Delete the keys that a shard keeps but does not serve.
    Discard {
        /// Use the shard with this number.
        shard: u64,
        #[command(flatten)]
        cluster: Cluster,
    },
}

#[derive(Debug, Args)]
struct Cluster {
    /// Connect to the node at this client address. Any node of any shard will do. With a
    /// comma-separated list, the command also works while some nodes are down.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, Args)]
struct Moving {
    /// Print the plan, and move nothing.
    #[arg(long)]
    dry_run: bool,
    /// Copy keys at this rate at most, such as 20mb. By default, there is no limit.
    #[arg(long, value_name = "BYTES", value_parser = some_bytes)]
    bytes_per_second: Option<u64>,
    /// Do not ask for confirmation. The command asks only before the first move of a cluster that
    /// was unsharded.
    #[arg(long)]
    yes: bool,
    /// Move slots although their keys do not fit below maxmemory of the target. With an eviction
    /// policy, the target then evicts keys. Without one, the move is rolled back.
    #[arg(long)]
    allow_eviction: bool,
    #[command(flatten)]
    cluster: Cluster,
}

type Owned = BTreeMap<u64, Slots>;

pub(super) fn run(args: &ShardArgs) -> ExitCode {
    let result = match &args.command {
        ShardCommand::Status { json, check, cluster } => status(cluster, *json, *check),
        ShardCommand::Enable(cluster) => growth::enable(cluster),
        ShardCommand::Disable(cluster) => growth::disable(cluster),
        ShardCommand::Add { peers, cluster } => add(cluster, peers),
        ShardCommand::Admit { peers, cluster } => repair::admit(cluster, peers),
        ShardCommand::Remove { shard, give_up_keys, if_exists, moving } => {
            moving.cluster.discover().and_then(|fleet| {
                let is_unknown = fleet.roster.as_ref().is_some_and(|roster| !roster.seats.contains_key(shard));
                check(!is_unknown || *if_exists, || {
                    format!("nothing was removed: the cluster has never had a shard {shard}")
                })?;
                if *give_up_keys { repair::give_up(moving, fleet, *shard) } else { remove(moving, fleet, *shard) }
            })
        }
        ShardCommand::Move { slots, to, moving } => gather(moving, slots, *to),
        ShardCommand::Rebalance(moving) => moving.cluster.discover().and_then(|mut fleet| {
            let plan = plan::balance(&moving.owned(&mut fleet)?, None);
            moving.carry_out(&mut fleet, &plan)
        }),
        ShardCommand::Cancel(cluster) => cancel(cluster),
        ShardCommand::Assign { slots, to, cluster } => repair::assign(cluster, slots, *to),
        ShardCommand::Discard { shard, cluster } => repair::discard(cluster, *shard),
    };
    result.map_err(print_error).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn check(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), ShardError> {
    if holds { Ok(()) } else { Err(ShardError::Other(otherwise())) }
}

impl Cluster {
    fn discover(&self) -> Result<Fleet<'_>, ShardError> {
        Ok(Fleet::discover(addresses::choose(&self.addr, &self.access), &self.access)?)
    }
}

fn status(cluster: &Cluster, as_json: bool, checks: bool) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    let report = Report::of(&mut fleet);
    let undivided = fleet.undivided.and_then(|shard| Some((shard, growth::obstacles(&mut fleet, shard)?)));
    if as_json {
        let mut all = json!(report);
        all["undivided"] = json!(undivided.map(|(shard, obstacles)| json!({ "shard": shard, "obstacles": obstacles })));
        print_line(all);
    } else {
        report.lines().iter().for_each(print_line);
        undivided.iter().for_each(|(shard, obstacles)| growth::print_obstacles(*shard, obstacles));
    }
    check(!checks || report.is_well(), || "not all shards and slots are available".to_owned())
}

fn add(cluster: &Cluster, peers: &[(u64, String)]) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    let shard = one_shard(peers)?;
    let through = fleet.any_available(None)?;

    // A seat for a shard that never answers would make every check of the cluster fail.
    let probed = order_with_peers(&mut fleet, through, "PROBE", peers);
    probed.map_err(|error| ShardError::Other(format!("nothing was added: {error}")))?;

    if let Err(error) = order_with_peers(&mut fleet, through, "ADD", peers) {
        let own = fleet.status(through).and_then(|status| status.ownership);
        if !own.is_some_and(|own| is_reserved(&own, shard)) {
            return Err(error);
        }

        let advice = format!("start it, add it again with the right addresses, or use kv-node shard remove {shard}");
        return Err(ShardError::Other(format!("shard {shard} has not answered: {advice}")));
    }

    let count = fleet.await_status(shard)?.ownership.map_or(0, |own| own.slots.len());
    let advice = if count == 0 { ": give it some with kv-node shard rebalance" } else { "" };
    print_line(format_args!("shard {shard} is in the cluster, and has {count} slots{advice}"));
    Ok(())
}

/// The number that all these peers have.
fn one_shard(peers: &[(u64, String)]) -> Result<u64, ShardError> {
    let shard = peers[0].0;
    check(peers.iter().all(|(one, _)| *one == shard), || "add one shard at a time".to_owned())?;
    Ok(shard)
}

fn order_with_peers(
    fleet: &mut Fleet<'_>,
    through: u64,
    order: &str,
    peers: &[(u64, String)],
) -> Result<Frame, ShardError> {
    let number = peers[0].0.to_string();
    let addresses = peers.iter().map(|(_, address)| &address[..]);
    fleet.order(through, &[order, &number].into_iter().chain(addresses).collect::<Vec<_>>())
}

fn is_reserved(own: &Ownership, shard: u64) -> bool {
    own.seat(shard).is_some_and(Seat::is_reserved)
}

/// Moves slots to a shard. It needs only the shards that have them.
fn gather(moving: &Moving, slots: &Slots, to: u64) -> Result<(), ShardError> {
    let mut fleet = moving.cluster.discover()?;
    check(fleet.registered.contains(&to), || format!("shard {to} is not in the cluster: use kv-node shard add"))?;
    let mut involved = BTreeSet::new();
    let mut unfound = slots.clone();
    for shard in fleet.registered.clone() {
        let Some(own) = fleet.status(shard).and_then(|status| status.ownership) else { continue };
        if !(slots & &own.claim()).is_empty() {
            involved.insert(shard);
            involved.extend(
                own.outgoing.iter().filter(|moving| !(slots & &moving.slots).is_empty()).map(|moving| moving.to),
            );
        }
        unfound = &unfound - &own.claim();
    }
    fleet.await_status(to)?;
    let shards = if unfound.is_empty() { involved } else { fleet.registered.clone() };
    let owned = moving.owned_by(&mut fleet, shards)?;
    let unowned = owned.values().fold(slots.clone(), |left, own| &left - own);
    check(unowned.is_empty(), || format!("no shard has the slots {unowned}: see kv-node shard status"))?;
    moving.carry_out(&mut fleet, &plan::gather(&owned, slots, to))
}

fn remove(moving: &Moving, mut fleet: Fleet<'_>, shard: u64) -> Result<(), ShardError> {
    if fleet.roster.as_ref().and_then(|roster| roster.seats.get(&shard)).is_some_and(Seat::is_reserved) {
        // It has never answered, so it has no keys.
        if moving.dry_run {
            return moving.carry_out(&mut fleet, &[]);
        }
        let through = fleet.any_available(Some(shard))?;
        fleet.order(through, &["FORGET", &shard.to_string()])?;
    } else if fleet.registered.contains(&shard) {
        check(fleet.registered.len() > 1, || "the last shard cannot be removed".to_owned())?;
        let owned = moving.owned(&mut fleet).map_err(|error| match error {
            ShardError::Unavailable(down) if down == shard => {
                ShardError::Other(format!("{error}: start it or, if it is lost for good, use --give-up-keys"))
            }
            error => error,
        })?;
        let plan = plan::balance(&owned, Some(shard));
        moving.carry_out(&mut fleet, &plan)?;
        if moving.dry_run {
            return Ok(());
        }
        fleet.order(shard, &["LEAVE"])?;
    }
    print_line(format_args!("shard {shard} is not in the cluster any more: stop its nodes now"));
    print_line(format_args!("if its files are from kv-node init, run: kv-node init --remove-shard {shard}"));
    Ok(())
}

fn cancel(cluster: &Cluster) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    let mut count = 0;
    for shard in fleet.registered.clone() {
        match fleet.status(shard) {
            Some(_) => count += usize::from(fleet.order(shard, &["CANCEL"])? == Frame::Integer(1)),
            None => print_error(ShardError::Unavailable(shard)),
        }
    }
    print_line(format_args!("rolled back {count} of the moves"));
    Ok(())
}

/// Waits until a shard has carried out its order, and shows its progress meanwhile.
fn await_idle(fleet: &mut Fleet<'_>, shard: u64) -> Result<(Ownership, Progress), ShardError> {
    let mut reported_at = Instant::now();
    loop {
        let status = fleet.await_status(shard)?;
        match status.ownership.filter(|own| own.outgoing.is_none() && own.wanted.is_empty()) {
            Some(own) => return Ok((own, status.progress)),
            None if reported_at.elapsed() >= REPORT_INTERVAL => {
                print_line(format_args!("  shard {shard}: {}", report::show(&status.progress)));
                reported_at = Instant::now();
            }
            None => {}
        }
        sleep(ASK_AGAIN_AFTER);
    }
}

impl Moving {
    /// The slots of each shard, once the moves that are under way have ended.
    fn owned(&self, fleet: &mut Fleet<'_>) -> Result<Owned, ShardError> {
        self.owned_by(fleet, fleet.registered.clone())
    }

    fn owned_by(&self, fleet: &mut Fleet<'_>, shards: BTreeSet<u64>) -> Result<Owned, ShardError> {
        for shard in shards.iter().filter(|_| !self.dry_run) {
            await_idle(fleet, *shard)?;
        }
        let slots_of = |shard| Ok((shard, fleet.await_status(shard)?.ownership.unwrap_or_default().slots));
        shards.into_iter().map(slots_of).collect()
    }

    fn carry_out(&self, fleet: &mut Fleet<'_>, plan: &[Move]) -> Result<(), ShardError> {
        let count: usize = plan.iter().map(|one| one.slots.len()).sum();
        print_line(format_args!("plan: {count} slots to move"));
        for Move { slots, from, to } in plan {
            print_line(format_args!("  {slots} from shard {from} to shard {to}"));
        }
        let access = &self.cluster.access;
        let sizes = Sizes::measure(fleet, if self.allow_eviction { &[] } else { plan }, access)?;
        sizes.check_room(fleet, plan, access)?;

        let archived = archives::check_targets(fleet, plan, access);
        if let Some(shard) = fleet.undivided.filter(|_| !plan.is_empty()) {
            growth::divide(self, fleet, shard)?;
        }
        for (number, one) in (1..).zip(plan).filter(|_| !self.dry_run) {
            // Clients may have filled the target meanwhile.
            sizes.check_room(fleet, std::slice::from_ref(one), access)?;
            let Progress { keys_copied, bytes_sent, paused_ms, .. } = self.move_slots(fleet, one)?;
            let details =
                paused_ms.map(|ms| format!(": {keys_copied} keys, {}, paused for {ms} ms", HumanBytes(bytes_sent)));
            let slots = &one.slots;
            let details = details.unwrap_or_default();
            print_line(format_args!("{number} of {}: moved {slots} to shard {}{details}", plan.len(), one.to));
        }
        if !self.dry_run {
            archives::await_uploads(fleet, &archived, access);
        }
        Ok(())
    }

    fn move_slots(&self, fleet: &mut Fleet<'_>, Move { slots, from, to }: &Move) -> Result<Progress, ShardError> {
        let words = [Some(slots.to_string()), Some(to.to_string()), self.bytes_per_second.map(|rate| rate.to_string())];
        let arguments: Vec<&str> = ["MOVE"].into_iter().chain(words.iter().flatten().map(String::as_str)).collect();
        // If the reply was lost, a second order may find that the first one is carried out.
        let ordered = fleet.order(*from, &arguments);
        let (source, progress) = await_idle(fleet, *from)?;
        if (slots - &fleet.await_status(*to)?.ownership.unwrap_or_default().slots).is_empty() {
            return Ok(progress);
        }
        ordered?;
        let reason = source.failure.unwrap_or_else(|| "another command has moved them".to_owned());
        Err(ShardError::Other(format!("the move of the slots {slots} to shard {to} was rolled back: {reason}")))
    }
}
