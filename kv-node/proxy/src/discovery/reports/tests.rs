//! Which leaders follow from a sequence of reports.

use std::io;
use std::sync::LazyLock;

use super::choice::LEADERLESS_TIME;
use super::*;
use crate::discovery::Route;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn status(cluster: &str, term: u64, leads: bool) -> Report {
    Ok((Status { cluster: cluster.into(), term, leads, ..Status::default() }, None))
}

fn naming(report: Report, address: &str, members: &[&str]) -> Report {
    let members = members.iter().map(|member| member.to_string()).collect();
    report.map(|(status, endpoint)| (Status { address: address.into(), members, ..status }, endpoint))
}

fn down() -> Report {
    Err(io::Error::other("down").into())
}

/// The address of the leader after each report.
fn leaders(reports: &mut Reports, arrivals: Vec<(&str, Report)>) -> Vec<String> {
    leaders_at(reports, *START, arrivals)
}

fn leaders_at(reports: &mut Reports, now: Instant, arrivals: Vec<(&str, Report)>) -> Vec<String> {
    let after = |(address, report): (&str, Report)| {
        reports.add(address.to_owned(), report, now);
        if let Leadership::Known(leader) = reports.leaders().any { leader.address } else { "-".to_owned() }
    };
    arrivals.into_iter().map(after).collect()
}

fn three() -> Reports {
    Reports::new(&["a", "b", "c"].map(String::from))
}

#[test]
fn only_a_leader_shows_that_a_login_is_missing_or_wrong() {
    let mut reports = three();
    let leader = naming(status("x", 1, true), "a", &["b", "c"]);
    leaders(&mut reports, vec![("a", leader), ("b", status("x", 1, false)), ("c", status("", 0, false))]);
    assert_eq!(["a", "b", "c"].map(|address| reports.warning(address, true)), [None, None, None]);

    leaders(&mut reports, vec![("a", status("x", 1, true))]);
    assert!(reports.warning("a", true).is_some_and(|warning| warning.contains("refused the login")));
    assert!(reports.warning("a", false).is_some_and(|warning| warning.contains("--password-file")));
}

#[test]
fn a_later_leader_replaces_one_that_is_silent() {
    let arrivals = vec![("a", status("x", 1, true)), ("b", status("x", 1, false)), ("c", status("x", 2, true))];
    assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "c"]);
}

#[test]
fn a_wrong_address_is_never_used_even_if_it_answers_first_or_alone() {
    let arrivals = vec![
        ("a", status("wrong", 9, true)),
        ("b", status("x", 1, true)),
        ("c", status("x", 1, false)),
        ("b", down()),
        ("c", down()),
    ];
    assert_eq!(leaders(&mut three(), arrivals), ["-", "-", "b", "-", "-"]);
}

/// The same node, after its cluster was declared the successor of `cluster`.
fn succeeding(report: Report, cluster: &str) -> Report {
    report.map(|(status, endpoint)| (Status { predecessors: Some(vec![cluster.into()]), ..status }, endpoint))
}

/// A proxy whose cluster `x` has had a leader, and does not answer any more.
fn stranded() -> Reports {
    let mut reports = three();
    let mut arrivals = vec![("a", status("x", 5, true)), ("b", status("x", 5, false))];
    arrivals.extend(["c", "b", "a"].map(|address| (address, down())));
    assert_eq!(leaders(&mut reports, arrivals), ["-", "a", "a", "a", "-"]);
    reports
}

fn problem(reports: &Reports) -> String {
    let Leadership::Unknown(problem) = reports.leaders().any else { panic!("clients do not wait") };
    problem
}

#[test]
fn a_new_cluster_is_followed_only_once_it_is_declared_the_successor() {
    let mut reports = stranded();
    let arrivals = vec![("a", status("new", 1, true)), ("b", status("new", 1, false))];
    assert_eq!(leaders(&mut reports, arrivals), ["-", "-"]);
    assert!(problem(&reports).contains("run kv-node declare-successor x there, or restart the proxies"));
    assert_eq!(reports.passed_over()["a"], "x");

    // The last report is that of a drill from a backup of the successor.
    let arrivals = vec![
        ("b", down()),
        ("a", succeeding(status("new", 1, true), "staging")),
        ("a", succeeding(status("new", 1, true), "x")),
        ("b", status("x", 6, true)),
        ("c", status("drill", 9, true)),
    ];
    assert_eq!(leaders(&mut reports, arrivals), ["-", "-", "a", "a", "a"]);
    assert_eq!(destinations(&reports, &[route(None, Some("x")), route(None, None)]), "!a");
    assert_eq!(reports.passed_over(), PassedOver::new());
}

#[test]
fn a_successor_that_has_run_beside_the_cluster_is_never_followed() {
    let arrivals = vec![
        ("a", status("x", 5, true)),
        ("b", status("x", 5, false)),
        ("c", succeeding(status("drill", 1, true), "x")),
        ("a", status("x", 5, true)),
        ("a", down()),
        ("b", down()),
    ];
    let mut reports = three();
    assert_eq!(leaders(&mut reports, arrivals), ["-", "a", "a", "a", "-", "-"]);
    assert!(problem(&reports).contains("stop the wrong cluster"));
    assert_eq!(leaders(&mut reports, vec![("b", succeeding(status("recovered", 1, true), "x"))]), ["b"]);
}

#[test]
fn the_last_status_of_a_silent_leader_only_delays_its_successor() {
    let arrivals = vec![
        ("a", status("x", 5, true)),
        ("b", status("x", 5, false)),
        ("b", down()),
        ("c", succeeding(status("new", 1, true), "x")),
        ("a", down()),
    ];
    assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "a", "a", "c"]);
}

#[test]
fn neither_of_two_successors_is_followed() {
    let mut reports = stranded();
    let arrivals = vec![
        ("c", status("x", 5, false)),
        ("a", succeeding(status("one", 1, true), "x")),
        ("b", succeeding(status("other", 1, true), "x")),
        ("c", down()),
        ("a", down()),
    ];
    assert_eq!(leaders(&mut reports, arrivals), ["-"; 5]);
}

#[test]
fn a_proxy_that_starts_beside_a_cluster_and_its_successor_serves_only_if_the_first_is_gone() {
    let successor = || ("a", succeeding(status("new", 1, true), "x"));
    let start = || {
        let mut reports = three();
        let old = naming(status("x", 5, false), "b", &["d"]);
        assert_eq!(leaders(&mut reports, vec![successor(), ("b", old), ("c", down()), successor()]), ["-"; 4]);
        reports
    };
    let later = *START + LEADERLESS_TIME;

    let mut beside_a_minority = start();
    assert_eq!(leaders(&mut beside_a_minority, vec![("d", down())]), ["-"]);
    assert_eq!(leaders_at(&mut beside_a_minority, later, vec![successor()]), ["a"]);

    let arrivals = vec![successor(), ("d", naming(status("x", 5, true), "d", &["b"])), successor(), ("a", down())];
    assert_eq!(leaders_at(&mut start(), later, arrivals), ["-"; 4], "the successor may only be restarting");
}

#[test]
fn a_proxy_that_starts_beside_two_clusters_serves_neither() {
    let arrivals = vec![("a", status("drill", 1, true)), ("b", status("x", 5, false)), ("c", down())];
    assert_eq!(leaders(&mut three(), arrivals), ["-"; 3]);
}

#[test]
fn members_are_learned_and_forgotten() {
    let mut reports = Reports::new(&["a".to_owned()]);
    let arrivals =
        vec![("a", naming(status("x", 1, false), "a", &["b", "c"])), ("b", naming(status("x", 1, true), "b", &["d"]))];
    assert_eq!(leaders(&mut reports, arrivals), ["-", "b"]);
    assert_eq!(Vec::from_iter(reports.addresses()), ["a", "b", "d"]);
}

#[test]
fn without_a_login_a_follower_leads_to_the_successor_of_a_silent_leader() {
    let arrivals = vec![
        ("a", naming(status("x", 1, true), "", &["a"])),
        ("b", naming(status("x", 2, false), "", &["d"])),
        ("d", naming(status("x", 2, true), "", &["d"])),
        ("a", down()),
    ];
    assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "d", "d"]);
}

#[test]
fn clients_are_refused_once_most_nodes_require_tls() {
    let mut reports = three();
    for (address, is_refused) in [("a", false), ("b", true)] {
        reports.add(address.to_owned(), Err(LinkError::RequiresTls), *START);
        assert_eq!(matches!(reports.leaders().any, Leadership::Refused(_)), is_refused);
    }
}

/// The leader of a Raft cluster, with a roster of these seats. The only member of the Raft cluster
/// `x` is at the address `x`.
fn of_shard(cluster: &str, seats: &[(u64, u64, bool, &str)]) -> Report {
    let seat = |&(shard, generation, is_removed, cluster): &(u64, u64, bool, &str)| {
        (shard, Seat { generation, is_removed, cluster: cluster.into(), addresses: vec![cluster.into()] })
    };
    let roster = Some(Roster { id: "sharded".into(), seats: seats.iter().map(seat).collect() });
    naming(status(cluster, 1, true), cluster, &[]).map(|(status, endpoint)| (Status { roster, ..status }, endpoint))
}

fn route(shard: Option<u64>, cluster: Option<&str>) -> Route {
    Route { shard, cluster: cluster.map(str::to_owned) }
}

/// Where each of these routes leads: to an address, to `-` for a wait, or to `!` for a refusal.
fn destinations(reports: &Reports, routes: &[Route]) -> String {
    let leaders = reports.leaders();
    let destination = |route| match leaders.on(route) {
        Leadership::Known(leader) => &leader.address[..],
        Leadership::Unknown(_) => "-",
        Leadership::Refused(_) => "!",
    };
    routes.iter().map(destination).collect()
}

#[test]
fn a_cluster_is_followed_into_shards_and_back() {
    let mut reports = Reports::new(&["a".to_owned()]);
    let routes = [route(None, None), route(Some(1), None), route(Some(2), None), route(None, Some("a"))];
    let both = [(1, 1, false, "a"), (2, 1, false, "b")];
    for (address, report, expected) in [
        ("a", status("a", 1, true), "aa!a"),
        ("a", of_shard("a", &[(1, 1, false, "a"), (2, 1, false, "")]), "aa-a"),
        ("a", of_shard("a", &both), "aa-a"),
        ("b", of_shard("b", &both), "aaba"),
        ("a", down(), "b-b-"),
        ("a", of_shard("a", &both), "aaba"),
        // The clients of a removed shard stay until its nodes stop.
        ("b", of_shard("b", &[(1, 1, true, "a"), (2, 1, false, "b")]), "b!ba"),
        ("a", down(), "b!b!"),
        ("a", status("wiped", 1, true), "b!b!"),
        ("a", down(), "b!b!"),
        // The last shard runs as an unsharded cluster.
        ("b", naming(status("b", 2, true), "b", &[]), "b!b!"),
    ] {
        reports.add(address.to_owned(), report, *START);
        assert_eq!(destinations(&reports, &routes), expected);
    }
    assert_eq!(Vec::from_iter(reports.leaders().shard_numbers()), [2]);
}

#[test]
fn a_wiped_shard_is_ignored_and_a_restored_one_is_followed_once_it_has_its_seat() {
    let mut reports = Reports::new(&["a".to_owned()]);
    let routes = [route(Some(1), None), route(Some(2), None), route(None, Some("a"))];
    let both = [(1, 1, false, "a"), (2, 1, false, "b")];
    for (address, report, expected) in [
        ("a", of_shard("a", &both), "a-a"),
        ("b", of_shard("b", &both), "aba"),
        ("a", status("wiped", 1, true), "-b-"),
        ("a", status("restored", 1, true), "-b-"),
        ("b", of_shard("b", &[(1, 2, false, "restored"), (2, 1, false, "b")]), "ab!"),
        // A node that lags does not bring the former shard back.
        ("b", of_shard("b", &both), "ab!"),
    ] {
        reports.add(address.to_owned(), report, *START);
        assert_eq!(destinations(&reports, &routes), expected);
    }
}

#[test]
fn a_client_that_another_shard_has_served_at_a_port_is_closed_once_that_has_its_shard() {
    let mut reports = Reports::new(&["a".to_owned()]);
    let routes = [route(Some(2), Some("a")), route(Some(1), Some("a"))];
    reports.add("a".to_owned(), of_shard("a", &[(1, 1, false, "a")]), *START);
    assert_eq!(destinations(&reports, &routes), "aa");
    reports.add("a".to_owned(), of_shard("a", &[(1, 1, false, "a"), (2, 1, false, "b")]), *START);
    assert_eq!(destinations(&reports, &routes), "!a");
}

#[test]
fn the_addresses_of_all_shards_vote_together() {
    let all = [(1, 1, false, "a"), (2, 1, false, "b"), (3, 1, false, "c")];
    assert_eq!(leaders(&mut three(), vec![("c", of_shard("c", &all)), ("b", of_shard("b", &all))]), ["-", "b"]);
}

#[test]
fn a_node_of_a_removed_shard_does_not_stop_a_proxy_that_starts() {
    let shrunk = [(1, 1, false, "a"), (2, 1, true, "b")];
    for (remaining, removed) in [
        (of_shard("a", &shrunk), status("b", 1, false)),
        (of_shard("a", &shrunk), of_shard("b", &shrunk)),
        (status("restored", 1, true), of_shard("b", &shrunk)),
    ] {
        assert_eq!(leaders(&mut three(), vec![("b", removed), ("c", down()), ("a", remaining)]).pop().unwrap(), "a");
    }
}

#[test]
fn shards_that_were_restored_together_are_followed_once_one_is_declared() {
    let mut reports = Reports::new(&["a", "b"].map(String::from));
    let routes = [route(Some(1), None), route(Some(2), None)];
    let old = [(1, 1, false, "a"), (2, 1, false, "b")];
    let restored = |cluster| {
        let (mut status, endpoint) = of_shard(cluster, &[(1, 1, false, "c"), (2, 1, false, "d")])?;
        status.roster.as_mut().unwrap().id = "restored".into();
        Ok((status, endpoint))
    };
    for (address, report, expected) in [
        ("a", of_shard("a", &old), "--"),
        ("b", of_shard("b", &old), "ab"),
        ("a", restored("c"), "-b"),
        ("b", restored("d"), "--"),
        ("b", succeeding(restored("d"), "b"), "ab"),
    ] {
        reports.add(address.to_owned(), report, *START);
        assert_eq!(destinations(&reports, &routes), expected);
    }
    assert_eq!(destinations(&reports, &[route(None, Some("a"))]), "!");
}
