//! `kv-node verify`: checks that all nodes hold the same state, and lists what differs.
//!
//! 1. A mark is written to the log. Every node records its state hash at the mark's index, and
//!    keeps that state.
//! 2. Every node is asked for its record, and computes the hash again from every stored byte (the
//!    audit).
//! 3. Equal hashes, each confirmed by its audit: the states are equal.
//! 4. Otherwise the state that most nodes hold is the reference, and the keys in which each other
//!    node differs are found by bisection over the kept states.
//! 5. The kept states are released, unless they differ: then the operator may want to read them.
//!
//! There are three results: equal, different, and "could not tell" if a node did not answer. A node
//! that does not answer never counts as equal.

mod audit;
mod compare;

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use kv_node_resp::Frame;
use kv_node_util::hex::hex;
use kv_store::{Index, Space};
use serde::Serialize;
use serde_json::{Value, json};

use super::remote::access::Access;
use super::remote::client::{Client, ClientError};
use super::remote::nodes::{NodeReport, discover};
use super::remote::shards::Fleet;
use super::shard::report::Report;
use super::{print_error, print_line};
use audit::{MarkRecord, record_at};
use compare::differences;

/// Most differing keys that are listed for a node.
const DIFFERENCES_COUNT_MAX: usize = 100;
/// How long a reply may take. It is long because an audit reads the whole state.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(120);
const COULD_NOT_TELL: u8 = 2;

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
    /// down.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Verify only the shard of --addr.
    #[arg(long)]
    this_shard: bool,
    #[command(flatten)]
    access: Access,
}

/// A difference between two nodes, or between a node's data and its own hashes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Difference {
    /// A key that only one of the two nodes has, or whose value or version differs.
    Key { node: u64, reference: u64, db: u32, key: String, how: &'static str },
    /// There may be more keys than are listed.
    MoreKeys { node: u64, listed: usize },
    /// The keys are equal, and what the store keeps beside them differs: settings, such as the
    /// users, the memory limit or the clock.
    Settings { node: u64, reference: u64 },
    /// The state of replication, such as members and sessions, differs.
    ReplicationState { node: u64, reference: u64 },
    /// The stored keys do not match the digest that the node keeps of them.
    Audit { node: u64 },
    /// The node's digests do not combine to the state hash that it recorded.
    Hash { node: u64 },
}

/// The result of a comparison.
struct Verdict {
    index: Index,
    nodes: Vec<NodeReport>,
    differences: Vec<Difference>,
    /// Why some nodes could not be compared.
    obstacles: Vec<String>,
}

pub(super) fn run(args: &VerifyArgs) -> ExitCode {
    let address = super::addresses::choose(&args.addr, &args.access);
    let (matches, json) = match Fleet::of_sharded(address, &args.access) {
        Ok(Some(mut fleet)) if !args.this_shard => verify_shards(&mut fleet, args),
        Err(error) if error.is_unreachable() => show(Err(error), args, ""),
        _ => show(verify(address, &args.access), args, ""),
    };
    if args.json {
        print_line(json);
    }
    match matches {
        Some(true) => ExitCode::SUCCESS,
        Some(false) => ExitCode::FAILURE,
        None => ExitCode::from(COULD_NOT_TELL),
    }
}

/// Prints a result, unless JSON is wanted. Returns whether the nodes match, and the JSON.
fn show(verdict: Result<Verdict, ClientError>, args: &VerifyArgs, prefix: &str) -> (Option<bool>, Value) {
    match verdict {
        Ok(verdict) => {
            if !args.json {
                verdict.to_string().lines().for_each(|line| print_line(format_args!("{prefix}{line}")));
            }
            (verdict.matches(), verdict.to_json())
        }
        Err(error) => {
            print_error(format_args!("{prefix}could not verify: {error}"));
            (None, json!({ "nodes": [], "match": null, "differences": [], "error": error.to_string() }))
        }
    }
}

fn verify_shards(fleet: &mut Fleet<'_>, args: &VerifyArgs) -> (Option<bool>, Value) {
    let faults = Report::of(fleet).faults();
    let verify_one = |shard: &u64| {
        let verdict = verify(super::addresses::choose(&fleet.address_list(*shard), &args.access), &args.access);
        let (matches, mut json) = show(verdict, args, &format!("shard {shard}: "));
        json["shard"] = json!(shard);
        (matches, json)
    };
    let (results, shards): (Vec<Option<bool>>, Vec<Value>) = fleet.registered.iter().map(verify_one).unzip();
    let matches = [Some(false), None].into_iter().find(|worst| results.contains(worst)).unwrap_or(Some(true));
    let matches = if faults.is_empty() { matches } else { Some(false) };
    if !args.json {
        faults.iter().for_each(print_line);
    }
    (matches, json!({ "match": matches, "shards": shards, "faults": faults }))
}

fn verify(address: &str, access: &Access) -> Result<Verdict, ClientError> {
    let mut client = Client::connect_with(address, ANSWER_TIME_MAX, access)?;
    let index = match client.call(&["KV.MARK"])? {
        Frame::Integer(index) => Index::new(index.unsigned_abs()),
        _ => return Err(client.nonsense("KV.MARK returned no index")),
    };
    // After the mark, so that a node that has just come up is among them.
    let verdict = discover(address, access).map(|nodes| Verdict::of(index, nodes, access));
    if !verdict.as_ref().is_ok_and(|verdict| verdict.matches() == Some(false)) {
        // The verdict stands even if this fails.
        let _ = client.call(&["KV.UNMARK", &index.to_string()]);
    }
    verdict
}

/// What each node recorded at the mark. All are asked at once, because an audit of a large state
/// takes long.
fn records_at(nodes: &[NodeReport], index: Index, access: &Access) -> Vec<Result<MarkRecord, String>> {
    std::thread::scope(|scope| {
        let asked: Vec<_> =
            nodes.iter().map(|node| (node, scope.spawn(move || record_at(node, index, access)))).collect();
        let answers = asked.into_iter().map(|(node, answer)| {
            let answer = answer.join().unwrap_or_else(|_| Err("the comparison panicked".to_owned()));
            answer.map_err(|error| format!("{}: {error}", node.name()))
        });
        answers.collect()
    })
}

impl Verdict {
    /// Asks these nodes for their records of the mark at `index`, and compares them.
    fn of(index: Index, nodes: Vec<NodeReport>, access: &Access) -> Verdict {
        let mut verdict = Verdict { index, nodes, differences: Vec::new(), obstacles: Vec::new() };
        let mut records = Vec::new();
        for result in records_at(&verdict.nodes, index, access) {
            match result {
                Ok(record) => {
                    verdict.show(&record);
                    records.push(record);
                }
                Err(obstacle) => verdict.obstacles.push(obstacle),
            }
        }
        verdict.compare(&mut records);
        verdict
    }

    /// Replaces the hash in the report on a node, which is newer, by the one at the mark.
    fn show(&mut self, record: &MarkRecord) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.id == record.id) {
            (node.hash_index, node.state_hash) = (Some(self.index.get()), Some(hex(&record.hash)));
        }
    }

    fn compare(&mut self, records: &mut [MarkRecord]) {
        for node in records.iter() {
            self.differences.extend(node.contradictions(self.index));
        }
        let Some(reference) = most_common(records) else { return };
        for other in 0..records.len() {
            if let Ok([reference, other]) = records.get_disjoint_mut([reference, other]) {
                match differences(reference, other, self.index, DIFFERENCES_COUNT_MAX) {
                    Ok(found) => self.differences.extend(found),
                    Err(error) => {
                        self.obstacles.push(format!("node {} against node {}: {error}", other.id, reference.id));
                    }
                }
            }
        }
    }

    /// `None`: could not tell.
    fn matches(&self) -> Option<bool> {
        match (self.differences.is_empty(), self.obstacles.is_empty()) {
            (false, _) => Some(false),
            (true, true) => Some(true),
            (true, false) => None,
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "nodes": self.nodes,
            "index": self.index.get(),
            "match": self.matches(),
            "differences": self.differences,
            "obstacles": self.obstacles,
        })
    }
}

/// The first of those whose hash most nodes share.
fn most_common(records: &[MarkRecord]) -> Option<usize> {
    let shared_by = |hash: &[u8; 32]| records.iter().filter(|node| node.hash == *hash).count();
    (0..records.len()).rev().max_by_key(|number| shared_by(&records[*number].hash))
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for difference in &self.differences {
            writeln!(f, "{difference}")?;
        }
        for obstacle in &self.obstacles {
            writeln!(f, "{obstacle}")?;
        }
        let count = self.nodes.len();
        let index = self.index;
        match self.matches() {
            Some(true) => {
                write!(
                    f,
                    "MATCH at index {index}: {count} of {count} nodes hold the same state, every stored byte audited"
                )
            }
            Some(false) => write!(f, "DIFFERENT at index {index}"),
            None => write!(f, "COULD NOT TELL at index {index}: not every node answered"),
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Key { node, reference, db, key, how } => {
                let place = match Space::new(*db) {
                    Space::ZERO => String::new(),
                    Space::SYSTEM => " among the loaded scripts and parked elements".to_owned(),
                    _ => format!(" in database {db}"),
                };
                write!(f, "node {node}: key \"{key}\"{place}: {how} (compared with node {reference})")
            }
            Difference::MoreKeys { node, listed } => {
                write!(f, "node {node}: more than the {listed} listed keys may differ")
            }
            Difference::Settings { node, reference } => {
                write!(
                    f,
                    "node {node}: its keys match those of node {reference}, but its users, limits or clock differ"
                )
            }
            Difference::ReplicationState { node, reference } => {
                write!(f, "node {node}: its replication state differs from that of node {reference}")
            }
            Difference::Audit { node } => {
                write!(f, "node {node}: its stored data does not match its own digest; restart it")
            }
            Difference::Hash { node } => {
                write!(f, "node {node}: its digests do not match the state hash that it recorded")
            }
        }
    }
}

#[cfg(test)]
mod tests;
