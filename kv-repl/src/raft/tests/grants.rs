//! When a follower commits by a grant, and what that means for reads (see `raft::grant`).

use super::index;
use super::scenario::play;
use super::sim::member;
use crate::message::{CommitGrant, Message};
use crate::planted::{Mistake, assert_found};
use crate::types::Term;

const THREE: &str = "nodes 3; elect 1";
/// Node 2 confirms entry 2. Node 1 has not heard of that, and node 3 has heard nothing at all.
const CONFIRM: &str = "forward 2 1 a; sync 1; deliver 1 2; sync 2; expect 2 applied 2; expect 1 committed 1";
const NO_QUORUM: &str = "and durable on";

fn fails_with(mistake: Mistake, expected: &str, commands: &str) {
    assert_found(mistake, expected, || drop(play(commands)));
}

#[test]
fn a_follower_commits_when_both_disks_have_the_entry_in_either_order() {
    play(&format!("{THREE}; {CONFIRM}; run; expect 1 applied 2; expect 3 applied 2"));
    play(&format!("{THREE}; forward 2 1 a; deliver 1 2; sync 2; sync 1; double 1 2; deliver 1 2; expect 2 applied 2"));
}

#[test]
fn only_the_follower_whose_client_waits_gets_a_grant() {
    play(&format!("{THREE}; {CONFIRM}; deliver 1 3; sync 3; expect 3 committed 1"));
    play(&format!("{THREE}; propose 1 a; sync 1; deliver 1 2; sync 2; expect 2 committed 1"));
}

#[test]
fn each_side_counts_only_what_is_durable() {
    fails_with(Mistake::GrantBeforeSync, NO_QUORUM, &format!("{THREE}; forward 2 1 a; deliver 1 2; sync 2"));
    fails_with(Mistake::GrantUsedBeforeSync, NO_QUORUM, &format!("{THREE}; forward 2 1 a; sync 1; deliver 1 2"));
}

#[test]
fn a_learner_or_one_voter_of_five_gets_no_grant() {
    for cluster in ["nodes 3 spares 1; elect 1; change 1 voters 1,2,3 learners 4", "nodes 5; elect 1"] {
        let commands = format!("{cluster}; run; forward 4 1 a; sync 1; deliver 1 4; sync 4");
        fails_with(Mistake::GrantWithoutQuorum, NO_QUORUM, &commands);
    }
}

#[test]
fn there_is_no_grant_during_a_change_of_members() {
    let write = "forward 2 1 a; sync 1; deliver 1 2; sync 2";
    let with_learner = "nodes 3 spares 1; elect 1; change 1 voters 1,2,3 learners 4";
    for (change, check) in [("", "expect 2 committed 1"), ("run; change 1 voters 1,2,4;", "expect 2 committed 2")] {
        fails_with(Mistake::GrantDuringChange, check, &format!("{with_learner}; {change} {write}; {check}"));
    }
    play(&format!("{with_learner}; run; {write}; expect 2 committed 3"));
}

/// Copies of an entry of an earlier term prove nothing (Raft paper, figure 8).
#[test]
fn an_entry_of_an_earlier_term_is_not_committed_by_a_grant() {
    fails_with(
        Mistake::GrantBeforeFirstCommit,
        "expect 2 committed 0",
        "nodes 3; log 1 1,2 term 3; log 2 1,2 term 3; log 3 1,2 term 3;
         timeout 1; deliver 1 2; deliver 2 1; sync 1; deliver 1 3; sync 3; deliver 1 2; sync 2;
         hang 2; hang 3; run; leader 1; beat 1 1; expect 1 match:2 2; expect 1 match:3 2;
         forward 2 1 a; run; expect 2 committed 0",
    );
}

#[test]
fn a_leader_with_a_lease_grants_nothing() {
    fails_with(
        Mistake::GrantBesideLease,
        "stale read by lease",
        "nodes 3 lease 400; elect 1; forward 2 1 a; sync 1; deliver 1 2; sync 2; expect 1 lease true; lease 1",
    );
}

#[test]
fn a_grant_counts_only_in_its_term_and_for_its_disk() {
    let later_term = "wait 1000; crash 1; restart 1; elect 1; expect 1 term 2";
    let deliver = |commands: &str, grant: CommitGrant| {
        let mut sim = play(commands);
        let now = sim.now;
        sim.raft(1).handle_message(now, member(0), Message::CommitGrant(grant));
        sim.drain(1);
    };
    let grant = CommitGrant { term: Term::new(1), to: member(1).incarnation, upto: index(9), read: None };

    assert_found(Mistake::GrantOfEarlierTerm, NO_QUORUM, || {
        deliver(&format!("{THREE}; {later_term}; propose 1 a; deliver 1 2; sync 2"), grant);
    });
    assert_found(Mistake::GrantForAnotherDisk, NO_QUORUM, || {
        let commands =
            format!("{THREE}; wipe 2; beat 1 1; expect 2 learners 2; propose 1 a; sync 1; deliver 1 2; sync 2");
        deliver(&commands, grant);
    });
}

#[test]
fn a_read_on_any_node_sees_what_only_the_follower_knows_to_be_committed() {
    // Node 3 confirms the leader's round before it has the entry on its disk.
    let on_leader = "drop 2 1; cut 1 2; read 1; wait 10; timeout 1; deliver 1 3; deliver 3 1";
    let on_follower = "read 3; deliver 3 1; deliver 1 3";
    for read in [on_leader, on_follower] {
        let commands = format!("{THREE}; {CONFIRM}; {read}; reads answered 0; run; reads answered 1");
        fails_with(Mistake::ReadIndexWithoutGrants, "stale read", &commands);
    }
}

#[test]
fn a_follower_reads_at_a_granted_index_in_one_trip() {
    play(&format!(
        "{THREE}; {CONFIRM}; read 3; deliver 3 1; deliver 1 3; sync 3; reads answered 1; expect 3 applied 2"
    ));
}

#[test]
fn a_read_at_a_granted_index_waits_for_the_commit() {
    for reader in 1..=3 {
        let commands = format!(
            "{THREE}; hang 2; hang 3; forward 2 1 a; run; read {reader}; run; reads waiting 1;
             unhang 3; run; reads answered 1"
        );
        fails_with(Mistake::ReadBeforeGrantIsCommitted, "is not committed", &commands);
    }
}

#[test]
fn such_a_read_is_refused_when_its_time_or_its_term_ends() {
    for reader in 1..=3 {
        let waiting = format!("{THREE}; hang 2; hang 3; forward 2 1 a; run; read {reader}; run; reads waiting 1");
        play(&format!("{waiting}; beat 1 15; tick {reader}; reads waiting 0; reads answered 0"));
    }

    // The granted entry is lost with its term.
    play(&format!(
        "{THREE}; forward 2 1 a; sync 1; drop 1 2; drop 1 3; read 1; drop 1 2; drop 1 3;
         cut 1 2; cut 1 3; wait 600; elect 2; reads waiting 1; heal; beat 2 1; reads waiting 0; reads answered 0"
    ));
}

#[test]
fn reads_go_on_while_one_follower_can_store_the_granted_entry() {
    for reader in 1..=3 {
        play(&format!("{THREE}; hang 2; forward 2 1 a; run; read {reader}; run; reads answered 1"));
    }
}

#[test]
fn reads_go_on_without_any_follower_disk_if_that_was_known_before() {
    let stalled = format!("{THREE}; hang 2; hang 3; propose 1 a; beat 1 6");
    let short = format!("{THREE}; short 1; hang 2; hang 3");
    for cluster in [stalled, short] {
        play(&format!("{cluster}; forward 2 1 b; run; read 1; read 2; read 3; run; reads answered 3"));
    }
}

/// Node 1 syncs a write after `own_ms`, and has the followers' acknowledgements `lag_ms` later.
fn timed_write(own_ms: u64, lag_ms: u64) -> String {
    format!("propose 1 a; wait {own_ms}; sync 1; wait {lag_ms}; run")
}

/// Whether node 2 gets a grant for its next write after these commands.
fn grants_after(commands: &str) -> bool {
    let before = play(commands).grants;
    play(&format!("{commands}; forward 2 1 a; sync 1")).grants > before
}

#[test]
fn grants_need_commits_within_about_a_sync_and_a_round_trip() {
    // The followers answer a heartbeat after 40 ms.
    let far = format!("{THREE}; timeout 1; wait 40; run");
    for (cluster, own_ms, lag_ms, expected) in [
        (THREE, 1, 2, true),
        (THREE, 1, 20, false),
        (THREE, 1, 200, false),
        (THREE, 200, 0, true),
        (THREE, 200, 200, true),
        (THREE, 50, 150, false),
        (far.as_str(), 1, 45, true),
        (far.as_str(), 1, 240, false),
    ] {
        let commands = format!("{cluster}; {}", timed_write(own_ms, lag_ms));
        assert_eq!(grants_after(&commands), expected, "{commands}");
    }
}

#[test]
fn there_is_no_grant_while_a_commit_is_overdue() {
    assert!(grants_after(&format!("{THREE}; propose 1 a; sync 1; wait 2")));
    assert!(!grants_after(&format!("{THREE}; propose 1 a; sync 1; wait 20")));
}

#[test]
fn grants_come_back_after_one_timely_commit_or_after_four_if_the_last_was_very_late() {
    for (lag_ms, needed_count) in [(8, 1), (200, 4)] {
        let mut commands = format!("{THREE}; {}", timed_write(1, lag_ms));
        for _ in 0..needed_count {
            assert!(!grants_after(&commands), "{commands}");
            commands = format!("{commands}; {}", timed_write(1, 1));
        }
        assert!(grants_after(&commands), "{commands}");
    }
}

#[test]
fn reads_go_on_if_one_follower_is_behind_and_the_other_fails() {
    let behind = format!("{THREE}; hang 3; propose 1 a; beat 1 6");
    play(&format!("{behind}; forward 2 1 b; sync 1; crash 2; read 1; beat 1 1; reads answered 1"));
}

#[test]
fn a_durable_entry_of_the_leader_is_visible_once_it_is_committed_or_granted() {
    for (write, last) in [("propose 1 a; sync 1", 1), ("propose 1 a; run", 2), (CONFIRM, 2)] {
        assert_eq!(play(&format!("{THREE}; {write}")).raft(0).durable_and_visible(), index(last), "{write}");
    }
}
