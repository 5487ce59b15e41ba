//! `kv-node status`: a table of all nodes with their roles, log positions and state hashes.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::process::ExitCode;

use clap::Args;
use indicatif::HumanBytes;
use kv_node_util::units::show_seconds;
use kv_server::unstable::status::conditions::Condition;
use kv_server::unstable::status::memory::MemoryStatus;
use kv_store::unstable::LEVEL_FLOOR;
use serde_json::json;

use super::doctor::is_loopback;
use super::remote::access::Access;
use super::remote::nodes::{NodeReport, discover};
use super::remote::shards::Fleet;
use super::shard::report::Report;
use super::{addresses, print_error, print_line};

pub(super) use kv_server::unstable::status::conditions::CLOCK_DIFFERENCE_MS_MAX;

/// The reason of a candidate that knew of no leader, as after the start of a cluster. Its present
/// tense would read like a problem of a node that has long been the leader.
const NO_LEADER_HEARD: &str = "this node has not heard from a leader";

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
    /// down.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Exit with 1 unless the cluster is healthy. It is healthy if it has a leader, every node can
    /// serve clients, and no disk refuses writes.
    #[arg(long)]
    check: bool,
    /// Like --check, and also exit with 1 while any condition is critical.
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &StatusArgs) -> ExitCode {
    let address = addresses::choose(&args.addr, &args.access);
    let nodes = match discover(address, &args.access) {
        Ok(nodes) => nodes,
        Err(error) => {
            let is_down = error.is_unreachable();
            let advice =
                if is_down { "; is a node running there? Otherwise try the address of another node" } else { "" };
            print_error(format_args!("{error}{advice}"));
            return ExitCode::FAILURE;
        }
    };
    let shard = nodes.iter().find_map(|node| node.shard);
    let fleet = shard.and_then(|_| Fleet::discover(address, &args.access).ok());
    let shards = fleet.map(|mut fleet| Report::of(&mut fleet));
    if args.json {
        print_line(
            shards.map_or_else(|| json!({ "nodes": nodes }), |all| json!({ "nodes": nodes, "shards": all.shards })),
        );
    } else {
        shard.inspect(|shard| print_line(format_args!("nodes of shard {shard}:")));
        table(TITLES, &nodes.iter().map(row).collect::<Vec<_>>()).iter().for_each(print_line);
        upgrade(&nodes).iter().for_each(print_line);
        last_election(&nodes).iter().for_each(print_line);
        memory(&nodes).iter().for_each(print_line);
        nodes.iter().filter_map(problems).for_each(print_line);
        nodes.iter().filter_map(NodeReport::separation).for_each(print_line);
        lost_majority(&nodes).iter().for_each(print_line);
        conditions(&nodes).iter().for_each(print_line);
        archive(&nodes).iter().for_each(print_line);
        without_password(&nodes).iter().for_each(print_line);
        shards.iter().for_each(|shards| print_line(format_args!("\n{}", shards.lines().join("\n"))));
    }
    let fails = (args.check || args.strict) && !is_healthy(&nodes) || args.strict && nodes.iter().any(is_critical);
    if fails { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn is_healthy(nodes: &[NodeReport]) -> bool {
    let Some(leader) = leader(nodes) else { return false };

    // After a restore or a recovery, `--peers` may still list a machine that was retired.
    let is_member = |node: &NodeReport| leader.members.as_ref().is_none_or(|members| members.contains_key(&node.id));
    let counts = |node: &&NodeReport| is_member(node) || node.runs();
    nodes.iter().filter(counts).all(|node| can_serve(node) && node.disk_full != Some(true))
}

fn is_critical(node: &NodeReport) -> bool {
    node.conditions.iter().flatten().any(|condition| condition.severity == "critical")
}

const COLUMNS: usize = 13;
const TITLES: [&str; COLUMNS] = [
    "id",
    "address",
    "pid",
    "role",
    "term",
    "last",
    "committed",
    "applied",
    "state hash @ index",
    "lag",
    "uptime",
    "version",
    "disk free",
];

pub(super) fn table<const N: usize>(titles: [&str; N], rows: &[[String; N]]) -> Vec<String> {
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].len()).chain([titles[column].len()]).max().unwrap_or(0)
    });
    let line = |cells: &[String; N]| {
        let cells = cells.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    std::iter::once(&titles.map(str::to_owned)).chain(rows).map(line).collect()
}

fn row(node: &NodeReport) -> [String; COLUMNS] {
    let hash = node.state_hash.as_ref().zip(node.hash_index);
    [
        node.id.to_string(),
        node.addr.clone().unwrap_or_else(|| format!("peers: {}", node.peer_addr)),
        cell(node.pid),
        role(node).to_owned(),
        cell(node.term),
        cell(node.last),
        cell(node.committed),
        cell(node.applied),
        hash.map_or_else(|| "-".to_owned(), |(hash, index)| format!("{} @ {index}", hash.get(..16).unwrap_or(hash))),
        // A node without a leader cannot know that it lacks nothing.
        cell(node.lag.filter(|lag| *lag > 0 || node.leader.is_some())),
        cell(node.uptime_s.map(show_seconds)),
        cell(node.version.as_ref()),
        cell(node.disk_free_bytes.map(in_gib)),
    ]
}

/// The role to show: a follower without a vote is a learner.
fn role(node: &NodeReport) -> &str {
    match (node.role.as_deref(), node.member.as_deref()) {
        (None, _) => node.silent_role(),
        _ if node.removed == Some(true) => "removed",
        (Some("follower"), Some("learner")) => "learner",
        (Some("follower"), None) => "not a member",
        (Some(role), _) => role,
    }
}

/// The leader of the latest term.
pub(super) fn leader(nodes: &[NodeReport]) -> Option<&NodeReport> {
    nodes.iter().filter(|node| node.role.as_deref() == Some("leader")).max_by_key(|node| node.term)
}

/// Why the leader was elected. It reports the reason that it had as a candidate.
fn last_election(nodes: &[NodeReport]) -> Option<String> {
    let leader = leader(nodes)?;
    let reason = leader.role_reason.as_deref()?;
    let reason = if reason == NO_LEADER_HEARD { "the cluster had no leader until then" } else { reason };
    Some(format!("node {} was elected in term {}: {reason}", leader.id, cell(leader.term)))
}

/// The counts matter to an operator who has a limit, or who may switch the formula.
fn memory(nodes: &[NodeReport]) -> Option<String> {
    let MemoryStatus { formula, bytes_by_formula, limit_bytes, .. } = leader(nodes)?.memory.as_ref()?;
    let used_bytes = *bytes_by_formula.get(formula)?;
    let others = bytes_by_formula.iter().filter(|(other, _)| *other != formula);
    if limit_bytes.is_none() && others.clone().all(|(_, bytes)| *bytes <= used_bytes) {
        return None;
    }
    let limit = limit_bytes.map(|bytes| format!(" of {}", HumanBytes(bytes))).unwrap_or_default();
    let others: Vec<_> = others.map(|(other, bytes)| format!("{} by formula {other}", HumanBytes(*bytes))).collect();
    Some(format!("memory: {}{limit} by maxmemory-formula {formula} ({})", HumanBytes(used_bytes), others.join(", ")))
}

fn can_serve(node: &NodeReport) -> bool {
    node.reachable && node.problems.as_ref().is_none_or(Vec::is_empty)
}

fn problems(node: &NodeReport) -> Option<String> {
    if let Some(refusal) = &node.refusal {
        return Some(format!("node {} runs, but its status is unknown: {refusal}", node.id));
    }
    let problems = node.problems.as_ref().filter(|problems| !problems.is_empty())?;
    Some(format!("node {} cannot serve clients: {}", node.id, problems.join("; ")))
}

/// Names the way out if so many voters have lost their data that no leader can ever be elected.
pub(super) fn lost_majority(nodes: &[NodeReport]) -> Option<String> {
    let survivor = nodes.iter().filter(|node| node.member.is_some()).max_by_key(|node| (node.term, node.last))?;
    let members = survivor.members.as_ref().filter(|_| leader(nodes).is_none())?;
    let voters: Vec<u64> = members.iter().filter(|(_, place)| *place == "voter").map(|(id, _)| *id).collect();
    let is_empty =
        |node: &&NodeReport| node.role.as_deref().is_some_and(|role| role != "loading") && node.member.is_none();
    let empty = nodes.iter().filter(is_empty).filter(|node| voters.contains(&node.id));
    let empty: Vec<String> = empty.map(|node| node.id.to_string()).collect();
    (!empty.is_empty() && 2 * empty.len() >= voters.len()).then(|| {
        format!(
            "no leader can be elected: {} of {} voters have no data (node {}). If their disks are lost, stop all nodes \
             and run `kv-node recover plan --dir DIR` on node {}; see Lose two nodes in docs/runbooks.md",
            empty.len(),
            voters.len(),
            empty.join(", node "),
            survivor.id,
        )
    })
}

/// The conditions of all nodes. One that concerns the cluster has one line.
fn conditions(nodes: &[NodeReport]) -> Vec<String> {
    let line = |Condition { severity, message, .. }: &Condition| format!("{severity}: {message}");
    let all = nodes.iter().flat_map(|node| node.conditions.iter().flatten());
    // Those of the archive are in its own lines.
    let lines = all.filter(|one| !one.name.starts_with("archive_")).map(line);
    let mut seen = BTreeSet::new();
    lines.filter(|line| seen.insert(line.clone())).collect()
}

/// What an unfinished upgrade still needs: the nodes to upgrade or start, or a call of `kv-node
/// upgrade`. The leader does the rest by itself, also after the start of a new cluster.
pub(super) fn upgrade(nodes: &[NodeReport]) -> Option<String> {
    let leader = leader(nodes)?;
    if leader.is_below_floor() {
        return Some(format!(
            "the cluster is below level {LEVEL_FLOOR}, so nodes newer than 0.1.6 serve no clients: if that lasts, \
             start all nodes and run kv-node upgrade"
        ));
    }

    let level = leader.feature_level?;
    let known = nodes.iter().filter_map(|node| node.feature_level_known).max()?;
    let store_known = nodes.iter().filter_map(|node| node.store_level_known).max();
    let is_behind = |node: &&NodeReport| {
        node.member.is_some() && (node.feature_level_known < Some(known) || node.store_level_known < store_known)
    };
    let behind = nodes.iter().filter(is_behind).map(|node| node.id);
    let holding: BTreeSet<u64> = behind.chain(leader.upgrade_held_by.iter().flatten().copied()).collect();
    let holding: Vec<String> = holding.iter().map(u64::to_string).collect();
    let reason = match &holding[..] {
        [] if leader.upgrade_on_request == Some(false) => "the leader is raising it".to_owned(),
        [] => "all nodes support a higher level; run kv-node upgrade to enable it".to_owned(),
        [one] => format!("node {one} is unreachable or runs an older release"),
        several => format!("nodes {} are unreachable or run older releases", several.join(", ")),
    };
    if level < known {
        return Some(format!("feature level {level} of {known}: {reason}"));
    }
    let (level, known) = leader.store_level.zip(store_known)?;
    (level < known).then(|| format!("store level {level} of {known}: {reason}"))
}

/// How far the archive is, as the node that writes it knows it, or the one that is best informed.
fn archive(nodes: &[NodeReport]) -> Option<String> {
    let known = nodes.iter().filter_map(|node| Some((node.id, node.archive.as_ref()?)));
    let (id, archive) = known.max_by_key(|(_, archive)| (archive.writes, archive.last))?;
    let problems = nodes.iter().filter_map(|node| Some((node.id, node.archive.as_ref()?.problem.as_ref()?)));
    let problems: Vec<String> = problems.map(|(id, problem)| format!("\n  node {id}: {problem}")).collect();
    let written = if archive.writes { format!("uploaded by node {id}") } else { "no node is uploading".to_owned() };
    let state = match (archive.behind, archive.last) {
        (true, _) => {
            format!("behind for {}: unarchived writes will be lost if all nodes are lost", show_seconds(archive.lag_s))
        }
        (false, 0) => "the latest state cannot be restored until a full copy completes".to_owned(),
        (false, last) => format!("up to index {last}"),
    };
    Some(format!("archive: {written}, {state}{}", problems.concat()))
}

/// Says which clients need no password, if some of the nodes are meant for other machines. This
/// command itself may be refused by them.
fn without_password(nodes: &[NodeReport]) -> Option<String> {
    let is_elsewhere = |node: &NodeReport| node.addr.as_deref().is_some_and(|address| !is_loopback(address));
    let is_open_to = |name| nodes.iter().any(|node| node.open_to.as_deref() == Some(name));
    if !nodes.iter().any(is_elsewhere) {
        return None;
    }
    let text = if is_open_to("anyone") {
        "no password: any machine that reaches the client ports can change all data. Set --password-file, or run \
         CONFIG SET protected-mode yes"
    } else if is_open_to("loopback") {
        "protected mode: without a password, each node serves only local clients. Set --password-file"
    } else {
        return None;
    };
    Some(text.to_owned())
}

fn in_gib(bytes: u64) -> String {
    format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30))
}

fn cell(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use kv_repl::NodeId;
    use kv_repl::raft::Cause;

    use super::*;

    #[test]
    fn the_last_election_is_described_as_past() {
        let mut node = NodeReport::unknown(1, "127.0.0.1:7101".to_owned());
        node.role = Some("leader".to_owned());
        node.term = Some(2);
        let leader = Some(NodeId::new(3));
        let silence = Some(std::time::Duration::from_millis(400));
        for (cause, reason) in [
            (Cause::LeaderSilent { leader: None, silence: None }, "the cluster had no leader until then"),
            (Cause::LeaderSilent { leader: None, silence }, "the cluster had no leader until then"),
            (Cause::LeaderSilent { leader, silence }, "the leader, node 3, was silent for 400 ms"),
            (Cause::HandedOver { leader }, "node 3 transferred its leadership"),
        ] {
            node.role_reason = Some(cause.to_string());
            assert_eq!(last_election(&[node.clone()]), Some(format!("node 1 was elected in term 2: {reason}")));
        }
    }

    #[test]
    fn times_have_two_units() {
        for (seconds, text) in
            [(0, "0s"), (59, "59s"), (61, "1m 1s"), (3_600, "1h 0m"), (7_384, "2h 3m"), (90_061, "1d 1h")]
        {
            assert_eq!(show_seconds(seconds), text);
        }
    }

    #[test]
    fn a_node_that_is_unreachable_or_has_a_problem_cannot_serve() {
        let mut node = NodeReport::unknown(3, "127.0.0.1:7103".to_owned());
        assert_eq!((can_serve(&node), problems(&node)), (false, None));
        node.reachable = true;
        node.problems = Some(Vec::new());
        assert!(can_serve(&node));
        node.problems = Some(vec!["no leader".to_owned(), "no disk".to_owned()]);
        let expected = "node 3 cannot serve clients: no leader; no disk";
        assert_eq!((can_serve(&node), problems(&node).as_deref()), (false, Some(expected)));
    }

    #[test]
    fn a_full_disk_is_not_healthy() {
        let leader =
            NodeReport { reachable: true, role: Some("leader".into()), ..NodeReport::unknown(1, "a:1".into()) };
        for (disk_full, expected) in [(None, true), (Some(false), true), (Some(true), false)] {
            assert_eq!(is_healthy(&[NodeReport { disk_full, ..leader.clone() }]), expected, "{disk_full:?}");
        }
    }

    #[test]
    fn a_listed_node_that_is_no_member_counts_only_while_it_runs() {
        let members = Some([(1, "voter".to_owned())].into());
        let role = Some("leader".to_owned());
        let leader = NodeReport { reachable: true, role, members, ..NodeReport::unknown(1, "a:1".into()) };
        for awaits_addition in [false, true] {
            let listed = NodeReport { awaits_addition, ..NodeReport::unknown(2, "b:1".into()) };
            assert_eq!(is_healthy(&[leader.clone(), listed]), !awaits_addition);
        }
    }

    #[test]
    fn an_unfinished_upgrade_names_the_next_step() {
        let mut node = NodeReport::unknown(1, "127.0.0.1:7101".to_owned());
        (node.role, node.member) = (Some("leader".to_owned()), Some("voter".to_owned()));
        node.feature_level = Some(8);
        node.feature_level_known = Some(9);
        node.store_level = Some(8);
        node.store_level_known = Some(8);
        for (on_request, advice) in [
            (false, "the leader is raising it"),
            (true, "all nodes support a higher level; run kv-node upgrade to enable it"),
        ] {
            node.upgrade_on_request = Some(on_request);
            assert_eq!(upgrade(&[node.clone()]), Some(format!("feature level 8 of 9: {advice}")));
        }
        node.feature_level = Some(9);
        assert_eq!(upgrade(&[node.clone()]), None);

        let upgraded = NodeReport { id: 2, role: None, store_level_known: Some(9), ..node.clone() };
        let advice = "store level 8 of 9: node 1 is unreachable or runs an older release";
        assert_eq!(upgrade(&[node.clone(), upgraded.clone()]).as_deref(), Some(advice));

        node.store_level = Some(7);
        assert!(upgrade(&[node, upgraded]).is_some_and(|advice| advice.ends_with("run kv-node upgrade")));
    }

    #[test]
    fn nodes_for_other_machines_should_have_a_password() {
        let mut node = NodeReport::unknown(1, "10.0.0.1:7101".to_owned());
        for (address, open_to, words) in [
            ("10.0.0.1:7001", "anyone", Some("no password: ")),
            ("10.0.0.1:7001", "loopback", Some("protected mode: ")),
            ("10.0.0.1:7001", "nobody", None),
            ("127.0.0.1:7001", "anyone", None),
        ] {
            (node.addr, node.open_to) = (Some(address.to_owned()), Some(open_to.to_owned()));
            let said = without_password(&[node.clone()]);
            assert_eq!(said.is_some(), words.is_some(), "{address} {open_to}");
            assert!(said.unwrap_or_default().starts_with(words.unwrap_or_default()), "{address} {open_to}");
        }
    }
}
