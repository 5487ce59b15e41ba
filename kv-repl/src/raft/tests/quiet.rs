//! Idle groups: when they go quiet, what wakes them, and random faults between quiet times.

use std::time::Duration;

use super::random::{Counts, disturb, factor, recover, settled};
use super::sim::{Sim, position_of};
use crate::planted::{Mistake, assert_found};
use crate::raft::quiet::{QUIET_INTERVAL, QUIET_TIMEOUT};
use crate::raft::{Options, Raft, Role};

const SECOND: Duration = Duration::from_secs(1);

fn with_lease() -> Options {
    Options { lease: Some(Duration::from_millis(450)), ..Options::default() }
}

/// A cluster with monitored connections that has gone quiet, and its leader.
fn quiet(voters: usize, spares: usize, seed: u64, options: Options) -> (Sim, usize) {
    let mut sim = Sim::with_options(voters, spares, seed, options);
    sim.is_monitored = true;
    for node in 0..voters + spares {
        sim.crash(node);
        sim.start(node);
    }
    sim.pass(SECOND * 2);
    let leader = sim.elect();
    sim.run_until("all are quiet", SECOND, is_quiet);
    (sim, leader)
}

/// Whether all running members are quiet under one leader, and have applied everything.
fn is_quiet(sim: &Sim) -> bool {
    let Some(configuration) = settled(sim) else { return false };
    let leader = sim.leader().map(|leader| sim.nodes[leader].me.id);
    configuration.members().map(|member| &sim.nodes[position_of(member)]).all(|node| {
        let is_done = |raft: &Raft| raft.is_quiet() && raft.leader() == leader;
        node.raft.as_ref().is_none_or(|raft| is_done(raft) && node.applied.len() == sim.committed.len())
    })
}

fn has_other_leader(sim: &Sim, old: usize) -> bool {
    sim.leader().is_some_and(|leader| leader != old)
}

/// Cuts a node off, and tells no node about it.
fn isolate_unnoticed(sim: &mut Sim, node: usize) {
    sim.is_monitored = false;
    sim.isolate(node);
    sim.is_monitored = true;
}

#[test]
fn a_quiet_group_sends_only_the_rare_heartbeat_and_keeps_its_leader() {
    for options in [Options::default(), with_lease()] {
        let (mut sim, leader) = quiet(3, 0, 1, options);
        let (messages, term) = (sim.messages, sim.raft(leader).term());
        sim.pass(QUIET_INTERVAL * 2 + SECOND);
        assert_eq!((sim.messages - messages, sim.raft(leader).term()), (2 * 4, term));
        sim.read_by_lease(leader);
        assert_eq!(sim.lease_reads, 0, "the lease has run out");
        let follower = sim.raft((leader + 1) % 3).poll_timeout();
        assert!(follower > Some(sim.now + QUIET_INTERVAL), "no timer of a follower runs");
    }
}

#[test]
fn a_group_stays_awake_with_a_connection_that_is_not_monitored() {
    let (mut sim, leader) = quiet(3, 0, 1, Options::default());
    sim.is_monitored = false;
    sim.cut(leader, (leader + 1) % 3);
    sim.heal_all();
    sim.pass(SECOND);
    assert!((0..3).all(|node| !sim.raft(node).is_quiet()));
}

#[test]
fn requests_wake_a_group_without_an_election() {
    let (mut sim, leader) = quiet(3, 1, 1, Options::default());
    let term = sim.raft(leader).term();
    for reader in 0..3 {
        sim.pass(SECOND * 2);
        sim.read(reader);
        sim.run_until("the read", SECOND / 20, |sim| sim.reads_answered == reader as u64 + 1);
    }
    sim.pass(SECOND * 2);
    assert!(sim.propose(leader, "write"));
    let committed = sim.committed.len() + 1;
    sim.run_until("the write", SECOND / 20, |sim| sim.committed.len() == committed);

    sim.pass(SECOND * 2);
    let learner = sim.nodes[3].me;
    let target = sim.raft(leader).configuration().with_learner(learner);
    assert!(!sim.change(leader, &target), "it does not know which voters are available");
    sim.pass(SECOND / 20);
    assert!(sim.change(leader, &target));
    sim.run_until("all are quiet again", SECOND, is_quiet);
    assert_eq!(sim.raft(leader).term(), term);
}

#[test]
fn a_follower_that_is_away_keeps_no_group_awake_and_causes_no_election() {
    for options in [Options::default(), with_lease()] {
        let (mut sim, leader) = quiet(3, 0, 1, options);
        let (term, away) = (sim.raft(leader).term(), (leader + 1) % 3);
        for is_missing_a_write in [true, false] {
            sim.crash(away);
            assert!(!is_missing_a_write || sim.propose(leader, "missed"));
            sim.pass(SECOND * 2);
            assert!(is_quiet(&sim));
            sim.start(away);
            sim.run_until("it is quiet too", SECOND / 4, is_quiet);
        }
        // Only the way from the leader is cut, so its pre-votes reach both others.
        sim.cut(leader, away);
        sim.pass(SECOND * 5);
        assert_eq!((sim.leader(), sim.raft(leader).term()), (Some(leader), term));
    }
}

/// A node that has just started ignores the leader until its disk is accepted. A learner would not
/// even campaign afterwards.
#[test]
fn a_connected_follower_that_has_not_answered_keeps_the_group_awake() {
    let (mut sim, leader) = quiet(3, 0, 1, Options::default());
    let follower = (leader + 1) % 3;
    sim.pass(SECOND * 2);
    sim.crash(follower);
    sim.start(follower);
    isolate_unnoticed(&mut sim, follower);
    sim.pass(SECOND * 2);
    assert!(!sim.raft(leader).is_quiet());
}

#[test]
fn a_short_silence_costs_a_heartbeat_and_no_election() {
    let (mut sim, leader) = quiet(3, 0, 1, Options::default());
    let (now, member, term) = (sim.now, sim.nodes[leader].me, sim.raft(leader).term());
    (1..3).for_each(|other| sim.raft((leader + other) % 3).handle_silence(now, member));
    sim.run_until("all are quiet again", SECOND / 10, is_quiet);
    assert_eq!(sim.raft(leader).term(), term);
}

#[test]
fn a_leader_that_is_cut_off_is_replaced_and_steps_down() {
    assert_found(Mistake::SilenceIgnoredWhileQuiet, "another leader", || {
        let (mut sim, leader) = quiet(3, 0, 1, Options::default());
        sim.pass(SECOND * 2);
        sim.isolate(leader);
        sim.run_until("another leader", SECOND / 2, |sim| has_other_leader(sim, leader));
        sim.pass(SECOND);
        assert_ne!(sim.raft(leader).role(), Role::Leader);
    });
}

/// As when only the task of this group hangs.
#[test]
fn a_leader_that_fails_unnoticed_is_replaced_after_a_request_or_the_rare_heartbeat() {
    for (reads, bound) in [(true, SECOND), (false, QUIET_TIMEOUT + SECOND)] {
        let (mut sim, leader) = quiet(3, 0, 1, Options::default());
        isolate_unnoticed(&mut sim, leader);
        sim.pass(SECOND * 2);
        assert!(is_quiet(&sim));
        if reads {
            sim.read((leader + 1) % 3);
        }
        sim.run_until("another leader", bound, |sim| has_other_leader(sim, leader));
    }
}

#[test]
fn a_quiet_follower_promises_nothing_to_the_leader_of_an_earlier_term() {
    let (mut sim, leader) = quiet(3, 0, 1, Options::default());
    sim.pass(SECOND * 2);
    let (now, other) = (sim.now, sim.nodes[(leader + 2) % 3].me);
    let follower = sim.raft((leader + 1) % 3);
    follower.note_input(now);
    follower.follow_later_term(other, follower.term().next());
    assert!(!follower.is_quiet() && !follower.hears_a_leader());
    assert!(follower.election_at > now, "it does not campaign at once");
}

#[test]
fn a_plain_leader_announces_no_quiet_if_its_outputs_are_polled_late() {
    let mut sim = Sim::with_options(3, 0, 1, Options::default());
    let leader = sim.elect();
    let (now, raft) = (sim.now, sim.raft(leader));
    raft.quiet.is_allowed = false;
    (1..=2).for_each(|beat| raft.handle_timeout(now + Options::default().heartbeat_interval * beat));
    assert!(raft.role() == Role::Leader && !raft.is_resting());
}

/// Short bursts of faults and requests, with pauses in which the cluster can go quiet. Returns how
/// many bursts met a quiet leader.
fn run(seed: u64) -> usize {
    let (voters, spares) = (if seed.is_multiple_of(4) { 5 } else { 3 }, if seed.is_multiple_of(3) { 2 } else { 0 });
    let (mut sim, _) = quiet(voters, spares, seed, if seed % 2 == 1 { with_lease() } else { Options::default() });
    let (mut counts, mut quiet_bursts) = (Counts::default(), 0);
    sim.faults = true;
    for burst in 0..20 {
        if let Some(leader) = sim.leader().filter(|leader| sim.raft(*leader).is_quiet()) {
            quiet_bursts += 1;
            match sim.draw(8) {
                0 => sim.isolate(leader),
                1 => {
                    isolate_unnoticed(&mut sim, leader);
                    sim.read((leader + 1) % voters);
                    sim.pass(SECOND * 2);
                }
                _ => {}
            }
        }
        (0..voters + spares).for_each(|node| sim.read_by_lease(node));
        for step in 0..sim.draw(20) {
            disturb(&mut sim, burst * 20 + step, &mut counts);
            sim.step();
        }
        let pause = Duration::from_millis(sim.draw(1500));
        sim.pass(pause);
    }
    sim.faults = false;
    sim.heal_all();
    let down: Vec<usize> = (0..sim.nodes.len()).filter(|node| sim.nodes[*node].raft.is_none()).collect();
    down.into_iter().for_each(|node| sim.start(node));
    // No request helps. A removed node may campaign for ever, so it is stopped, as by its driver.
    sim.run_until("a leader", QUIET_TIMEOUT * 2, |sim| settled(sim).is_some());
    sim.pass(SECOND * 3);
    sim.run_until("a lasting leader", QUIET_TIMEOUT * 2, |sim| settled(sim).is_some());
    let configuration = settled(&sim).expect("just waited for it");
    let others: Vec<usize> =
        (0..sim.nodes.len()).filter(|node| !configuration.is_member(sim.nodes[*node].me)).collect();
    others.into_iter().for_each(|node| sim.crash(node));
    sim.run_until("all are quiet", QUIET_TIMEOUT * 2, is_quiet);
    recover(&mut sim);
    quiet_bursts
}

#[test]
#[ignore = "runs many seeds"]
fn quiet_groups_are_safe_under_faults_and_quiet_again_after_them() {
    let seeds: Vec<u64> = match std::env::var("KV_CORE_SEED") {
        Ok(seed) => vec![seed.parse().expect("KV_CORE_SEED is a number")],
        Err(_) => (1..=30 * factor()).collect(),
    };
    let run = |seed: &u64| {
        std::panic::catch_unwind(|| run(*seed)).unwrap_or_else(|_| {
            panic!(
                "seed {seed} failed; again: KV_CORE_SEED={seed} cargo test -p kv-repl --lib quiet_groups -- --ignored"
            )
        })
    };
    let quiet_bursts: usize = seeds.iter().map(run).sum();
    assert!(seeds.len() == 1 || quiet_bursts > 4 * seeds.len(), "only {quiet_bursts} bursts met a quiet leader");
}

#[test]
#[ignore = "searches for a planted mistake"]
fn random_faults_find_a_lease_that_runs_while_quiet() {
    assert_found(Mistake::LeaseRunsWhileQuiet, "stale read by lease", || {
        (1..12).step_by(2).for_each(|seed| _ = run(seed));
    });
}
