//! When the request of a follower confirms its own read (see `raft::read_index`).

use super::scenario::play;
use crate::planted::{Mistake, assert_found};

/// Nodes 2 and 3 commit an entry of a later term, and node 1 does not notice.
const DEPOSE: &str = "cut 1 2; cut 1 3; wait 1000; elect 2";

fn is_stale_with(mistake: Mistake, commands: &str) {
    assert_found(mistake, "stale read", || drop(play(commands)));
}

#[test]
fn one_voter_of_three_gets_its_answer_and_the_commit_index_in_one_trip() {
    play(
        "nodes 3 commits 2; elect 1; propose 1 a; run; expect 2 applied 1;
         read 2; deliver 2 1; deliver 1 2; reads answered 1; expect 2 applied 2",
    );
}

#[test]
fn a_learner_or_a_removed_node_does_not_confirm_its_read() {
    for removal in ["", "change 1 voters 1,2,3; run;"] {
        let commands = format!(
            "nodes 3 spares 1; elect 1; change 1 voters 1,2,3 learners 4; run; {removal}
             cut 2 4; {DEPOSE}; read 4; run; reads waiting 1"
        );
        is_stale_with(Mistake::AnyRequestConfirmsItself, &commands);
    }
}

#[test]
fn one_voter_of_five_does_not_confirm_its_read() {
    let commands = format!("nodes 5; elect 1; cut 1 4; cut 2 5; {DEPOSE}; read 5; run; reads waiting 1");
    is_stale_with(Mistake::AnyRequestConfirmsItself, &commands);
}

#[test]
fn a_new_disk_does_not_confirm_its_read_in_the_name_of_the_old_one() {
    assert_found(Mistake::AnyRequestConfirmsItself, "reads answered 0", || {
        play(
            "nodes 3; elect 1; wipe 3; beat 1 1; expect 3 learners 3;
             read 3; deliver 3 1; deliver 1 3; reads answered 0; run; reads answered 1",
        );
    });
}

#[test]
fn a_request_confirms_itself_only_with_a_quorum_of_both_halves() {
    for (reader, answered_count) in [(2, 1), (3, 0), (4, 0)] {
        play(&format!(
            "nodes 3 spares 1; elect 1; change 1 voters 1,2,3 learners 4; run;
             change 1 voters 1,2,4; expect 1 outgoing 1,2,3;
             read {reader}; deliver {reader} 1; deliver 1 {reader}; reads answered {answered_count}"
        ));
    }
}

#[test]
fn a_delayed_request_confirms_no_later_read() {
    is_stale_with(
        Mistake::RequestConfirmsOtherReads,
        "nodes 3; elect 1; read 3; timeout 2; deliver 2 3; deliver 3 2; sync 2; deliver 2 3; sync 3; deliver 3 2;
         leader 2; sync 2; deliver 2 3; sync 3; deliver 3 2; expect 2 committed 2;
         read 1; deliver 3 1; reads answered 0",
    );
}

#[test]
fn a_request_renews_no_lease() {
    assert_found(Mistake::RequestConfirmsOtherReads, "expect 1 lease false", || {
        play("nodes 3 lease 400; elect 1; read 2; wait 450; timeout 1; deliver 2 1; expect 1 lease false");
    });
}

#[test]
fn a_request_waits_for_the_first_commit_of_the_term() {
    is_stale_with(
        Mistake::ReadBeforeFirstCommit,
        "nodes 3 commits 2; elect 1; propose 1 a; run; crash 1;
         timeout 2; deliver 2 3; deliver 3 2; sync 2; deliver 2 3; sync 3; deliver 3 2; leader 2; deliver 2 3;
         read 3; deliver 3 2; deliver 2 3; reads answered 0; run; reads answered 1",
    );
}
