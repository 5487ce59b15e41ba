//! Each flaw of a node has its finding, and no other.

use kv_node_archive::ArchiveStatus;
use kv_server::unstable::auth::peers::PeerProtection;
use kv_server::unstable::status::memory::MemoryStatus;
use kv_server::unstable::status::setup::{SeenProxy, Setup, Storage};
use kv_store::integrity::HashFunction;
use serde_json::json;

use super::*;
use crate::cli::doctor::Level;

fn good_node(id: u64) -> Node {
    let mut memory = MemoryStatus::default();
    memory.limit_bytes = Some(1 << 30);
    let mut archive = ArchiveStatus::default();
    archive.last = 9;
    let report = NodeReport {
        peer_protection: Some(PeerProtection::Key),
        cluster_keys: Some(vec!["aa".to_owned()]),
        open_to: Some("nobody".to_owned()),
        memory: Some(memory),
        archive: Some(archive),
        upgrade_on_request: Some(false),
        version: Some("0.1.6".to_owned()),
        members: Some([1, 2, 3].map(|id| (id, "voter".to_owned())).into()),
        hash_index: Some(9),
        ..NodeReport::unknown(id, String::new())
    };
    let setup = Setup {
        settings: [("databases", "16"), ("archive", "/a")].map(|(name, value)| (name.into(), value.into())).into(),
        hash_function: Some(HashFunction::Highway.name().to_owned()),
        archive_directory: Some(Storage::Network),
        protections: Protections { memory_bytes: Some(2 << 30), ..Protections::default() },
        ..Setup::default()
    };
    Node { report, setup: Some(setup) }
}

fn setup(node: &mut Node) -> &mut Setup {
    node.setup.as_mut().unwrap()
}

fn protections(node: &mut Node) -> &mut Protections {
    &mut setup(node).protections
}

fn local(identity: &str) -> Option<Storage> {
    Some(Storage::Local { identity: identity.to_owned() })
}

fn raise(node: &mut Node, name: &str, severity: &str) {
    let conditions = json!([{ "name": name, "severity": severity, "message": "it is so" }]);
    node.report.conditions = serde_json::from_value(conditions).unwrap();
}

/// The findings of this level, each as `check: text`.
fn found(nodes: impl Into<Vec<Node>>, level: Level) -> Vec<String> {
    let findings = judge(Survey { nodes: nodes.into(), ..Survey::default() });
    let findings = findings.iter().filter(|finding| finding.level == level);
    findings.map(|finding| format!("{}: {}", finding.check, finding.found)).collect()
}

#[test]
fn each_host_with_a_proxy_is_listed_once() {
    let proxy = |host: &str, learns_members, is_refused| SeenProxy {
        host: host.into(),
        learns_members,
        is_refused,
        keeps_to: None,
    };
    let nodes = || {
        let mut nodes = [1, 2, 3].map(good_node);
        setup(&mut nodes[0]).proxies = Some(vec![proxy("a", true, false), proxy("b", false, false)]);
        setup(&mut nodes[1]).proxies = Some(vec![proxy("a", true, false), proxy("c", true, true)]);
        setup(&mut nodes[2]).proxies = Some(vec![proxy("a", false, false)]);
        nodes[2].report.problems = Some(vec!["it is loading".to_owned()]);
        nodes
    };
    assert!(found(nodes(), Level::Ok).contains(&"proxies: proxies are connected from a, b, c".to_owned()));
    let expected = [
        "proxies: the cluster serves no clients of a proxy on c",
        "proxies: a proxy on b has no valid login, so it learns only the leader's address",
    ];
    assert_eq!(found(nodes(), Level::Warning), expected);
}

#[test]
fn each_flaw_is_one_risk() {
    type Flaw = fn(&mut Node);
    let flaws: &[(Flaw, &str)] = &[
        (|node| node.report.peer_protection = Some(PeerProtection::Open), "peer port: node 2: any machine"),
        (|node| node.report.peer_protection = Some(PeerProtection::Transition), "peer port: node 2: --peer-transition"),
        (|node| node.report.peer_protection = Some(PeerProtection::Unknown), "peer port: node 2: this binary"),
        (|node| node.report.open_to = Some("loopback".into()), "access: node 2: there is no password"),
        (|node| node.report.open_to = Some("anyone".into()), "access: node 2: there is no password"),
        (|node| node.report.memory = Some(MemoryStatus::default()), "maxmemory: node 2: there is no memory limit"),
        (|node| protections(node).memory_bytes = Some(5 << 28), "maxmemory: node 2: the limit of 1"),
        (|node| protections(node).open_users = vec!["trial".into()], "access: node 2: any password logs in as trial"),
        (|node| protections(node).exposed_files = vec!["/key".into()], "secrets: node 2: other accounts"),
        (|node| protections(node).recovery_flags = vec!["--a".into()], "settings: node 2: --a is still set"),
        (|node| node.report.members.as_mut().unwrap().extend([(3, "learner".into())]), "voters: node 2: there are"),
        (|node| node.report.archive = None, "backup: node 2: there is no archive"),
        (|node| node.report.archive.as_mut().unwrap().behind = true, "backup: node 2: the archive lacks"),
        (|node| node.report.archive.as_mut().unwrap().problem = Some("x".into()), "backup: node 2: the archive does"),
        (|node| setup(node).archive_directory = local("a"), "backup: node 2: the archive is a local directory"),
        (|node| setup(node).archive_directory = Some(Storage::Unknown), "backup: node 2: the archive's directory"),
        (|node| node.report.upgrade_on_request = Some(true), "upgrade: node 2: --hold-upgrade is set"),
        (|node| setup(node).hash_function = Some(HashFunction::Sha256.name().into()), "state hash: node 2: "),
        (|node| raise(node, "certificate_expiring", "warning"), "certificates: it is so"),
        (|node| raise(node, "disk_full", "critical"), "conditions: it is so"),
        (|node| node.report.version = Some("0.1.7".into()), "differences: version is "),
        (|node| node.report.cluster_keys = Some(vec!["aa".into(), "bb".into()]), "differences: cluster-key-file is "),
        (
            |node| setup(node).settings.extend([("databases".into(), "4".into())]),
            r#"differences: databases is "16" on nodes 1, 3, but "4" on node 2"#,
        ),
    ];

    assert_eq!(found([1, 2, 3].map(good_node), Level::Risk), [""; 0]);
    for (flaw, expected) in flaws {
        let mut nodes = [1, 2, 3].map(good_node);
        flaw(&mut nodes[1]);
        let risks = found(nodes, Level::Risk);
        assert!(matches!(&risks[..], [risk] if risk.starts_with(expected)), "{expected}: {risks:?}");
    }
}

#[test]
fn the_shards_on_one_machine_share_its_memory() {
    for (second_host, risks_count) in [("a", 1), ("b", 0)] {
        let mut nodes = [1, 2].map(good_node);
        for (node, (shard, host)) in nodes.iter_mut().zip([(1, "a"), (2, second_host)]) {
            node.report.shard = Some(shard);
            node.report.addr = Some(format!("{host}:700{shard}"));
        }
        let risks = found(nodes, Level::Risk);
        assert_eq!(risks.len(), risks_count, "{risks:?}");
        assert!(risks.iter().all(|risk| risk.contains("for each of 2 shards on the machine")), "{risks:?}");
    }
}

#[test]
fn states_are_compared_only_at_the_same_index() {
    for (hash_index, risks_count) in [(9, 2), (10, 0)] {
        let mut nodes = [1, 2, 3].map(good_node);
        nodes[1].report.hash_index = Some(hash_index);
        nodes[1].report.state_hash = Some("other".into());
        assert_eq!(found(nodes, Level::Risk).len(), risks_count);
    }
}

#[test]
fn a_local_archive_passes_only_if_several_nodes_and_no_others_share_it() {
    for (identities, level, expected) in [
        (&["a"][..], Level::Risk, "backup: node 1: the archive is a local directory"),
        (&["a", "a", "b"], Level::Risk, "backup: nodes 1, 2, 3: the archive is a local directory"),
        (&["a", "a", "a"], Level::Warning, "backup: nodes 1, 2, 3: only one disk has the archive"),
    ] {
        let mut nodes: Vec<Node> = (1..).take(identities.len()).map(good_node).collect();
        for (node, identity) in nodes.iter_mut().zip(identities) {
            setup(node).archive_directory = local(identity);
        }
        let findings = found(nodes, level);
        assert!(matches!(&findings[..], [one] if one.starts_with(expected)), "{identities:?}: {findings:?}");
    }
}

#[test]
fn writes_count_as_archived_only_once_their_shard_has_a_full_copy() {
    let mut nodes = [1, 2, 1, 2].map(good_node);
    for (node, (shard, last)) in nodes.iter_mut().zip([(1, 9), (1, 0), (2, 0), (2, 0)]) {
        node.report.shard = Some(shard);
        node.report.archive.as_mut().unwrap().last = last;
    }

    assert_eq!(found(nodes, Level::Warning), ["backup: nodes 1, 2 of shard 2: the archive has no full copy yet"]);
}

#[test]
fn an_unfinished_rotation_of_the_key_is_a_warning() {
    let mut nodes = [1, 2, 3].map(good_node);
    for node in &mut nodes {
        node.report.cluster_keys = Some(vec!["bb".into(), "aa".into()]);
    }

    assert_eq!(found(nodes, Level::Warning), ["peer port: nodes 1, 2, 3: peers may use either of two cluster keys"]);
}

#[test]
fn shards_may_have_archives_of_their_own_but_not_databases() {
    let mut nodes = [1, 1].map(good_node);
    for (node, shard) in nodes.iter_mut().zip(1..) {
        node.report.shard = Some(shard);
        node.report.addr = Some(format!("10.0.0.{shard}:7001"));
    }
    setup(&mut nodes[1]).settings.values_mut().for_each(|value| value.push('0'));

    let expected = r#"differences: databases is "16" on node 1 of shard 1, but "160" on node 1 of shard 2"#;
    assert_eq!(found(nodes, Level::Risk), [expected]);
}
