//! Which leaders follow from a sequence of reports.

use std::io;

use super::*;
use crate::discovery::Route;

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
    let after = |(address, report): (&str, Report)| {
        reports.add(address.to_owned(), report);
        if let Leadership::Known(leader) = reports.leaders().any { leader.address } else { "-".to_owned() }
    };
    arrivals.into_iter().map(after).collect()
}

fn three() -> Reports {
    Reports::new(&["a", "b", "c"].map(String::from))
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

#[test]
fn a_restored_cluster_is_followed_once_most_addresses_lead_to_it() {
    let arrivals = vec![
        ("a", status("x", 5, true)),
        ("b", status("x", 5, false)),
        ("a", status("restored", 1, true)),
        ("b", status("restored", 1, false)),
    ];
    assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "-", "a"]);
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
        reports.add(address.to_owned(), Err(LinkError::RequiresTls));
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
        ("a", status("a", 1, true), "aaaa"),
        ("a", of_shard("a", &[(1, 1, false, "a"), (2, 1, false, "")]), "aaaa"),
        ("a", of_shard("a", &both), "aa-a"),
        ("b", of_shard("b", &both), "aaba"),
        ("a", down(), "b-b-"),
        ("a", of_shard("a", &both), "aaba"),
        // The clients of a removed shard stay until its nodes stop.
        ("b", of_shard("b", &[(1, 1, true, "a"), (2, 1, false, "b")]), "bbba"),
        ("a", down(), "bbb!"),
        ("a", status("wiped", 1, true), "bbb!"),
        ("a", down(), "bbb!"),
        // The last shard runs as an unsharded cluster.
        ("b", naming(status("b", 2, true), "b", &[]), "bbb!"),
    ] {
        reports.add(address.to_owned(), report);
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
        reports.add(address.to_owned(), report);
        assert_eq!(destinations(&reports, &routes), expected);
    }
}

#[test]
fn a_client_that_another_shard_has_served_at_a_port_is_closed_once_that_has_its_shard() {
    let mut reports = Reports::new(&["a".to_owned()]);
    let routes = [route(Some(2), Some("a")), route(Some(1), Some("a"))];
    reports.add("a".to_owned(), of_shard("a", &[(1, 1, false, "a")]));
    assert_eq!(destinations(&reports, &routes), "aa");
    reports.add("a".to_owned(), of_shard("a", &[(1, 1, false, "a"), (2, 1, false, "b")]));
    assert_eq!(destinations(&reports, &routes), "!a");
}

#[test]
fn the_addresses_of_all_shards_vote_together() {
    let all = [(1, 1, false, "a"), (2, 1, false, "b"), (3, 1, false, "c")];
    assert_eq!(leaders(&mut three(), vec![("c", of_shard("c", &all)), ("b", of_shard("b", &all))]), ["-", "b"]);
}
