//! How a leader sends its state to a replica that differs. The test plays the other nodes.

use std::time::Duration;

use super::agreement::durable_at_time;
use super::lone::{SECOND, elected, follower, heartbeat, outputs};
use super::sim::member;
use super::{id, index};
use crate::message::{InstallSnapshotReply, Marked, Message, SnapshotResult};
use crate::raft::{ChangeError, Output, Raft};
use crate::types::Configuration;

/// In [`pass`], node 2 gives this answer on a new connection.
const RESTARTED: SnapshotResult = SnapshotResult::Continue { offset: 0 };

/// Each node reports its state hash at a mark. Nodes 0 and 1 have the same.
fn compare(raft: &mut Raft, now: Duration, at: u64, hash: u8) {
    raft.handle_marked(now, index(at), [1; 32]);
    for (from, hash) in [(1, 1), (2, hash)] {
        report(raft, now, from, at, hash);
    }
}

fn report(raft: &mut Raft, now: Duration, from: usize, at: u64, hash: u8) {
    let marked = Marked { term: raft.term(), index: index(at), hash: [hash; 32] };
    raft.handle_message(now, member(from), Message::Marked(marked));
}

/// A second passes, in which node 2 gives `results` to the pieces that it is sent. Returns whether
/// a transfer has begun.
fn pass(raft: &mut Raft, now: &mut Duration, results: &mut dyn Iterator<Item = SnapshotResult>) -> bool {
    *now += SECOND;
    (1..=2).for_each(|from| durable_at_time(raft, from, *now));
    let mut has_begun = false;
    while let Some(output) = raft.poll_output() {
        let Output::SendSnapshot(request) = output else { continue };
        assert_eq!(request.to, member(2));
        has_begun |= request.wanted.is_none();
        let Some(result) = results.next() else { continue };
        if result == RESTARTED {
            raft.handle_disconnected(*now, member(2));
            raft.handle_connected(*now, member(2), request.connection);
        }
        answer(raft, *now, result);
    }
    has_begun
}

/// Node 2 answers a piece of the checkpoint at mark 10.
fn answer(raft: &mut Raft, now: Duration, result: SnapshotResult) {
    let reply = InstallSnapshotReply { term: raft.term(), connection: 2, last: id(2, 10), result };
    raft.handle_message(now, member(2), Message::InstallSnapshotReply(reply));
}

#[test]
fn a_late_answer_to_the_first_piece_does_not_pause_a_transfer() {
    let (mut raft, mut now) = (elected(), SECOND * 3);
    compare(&mut raft, now, 10, 2);
    while !pass(&mut raft, &mut now, &mut std::iter::empty()) {}
    for offset in [0, 100, 0, 200] {
        answer(&mut raft, now, SnapshotResult::Continue { offset });
    }
    let wanted = std::iter::from_fn(|| raft.poll_output()).find_map(|output| match output {
        Output::SendSnapshot(request) => request.wanted,
        _ => None,
    });
    assert_eq!(wanted, Some((id(2, 10), 200)));
}

/// It has no room for the checkpoint, or ends each time. Nothing is written meanwhile.
#[test]
fn a_transfer_that_fails_is_repeated_ever_more_rarely() {
    let ends = [SnapshotResult::Continue { offset: 100 }, RESTARTED];
    for results in [&[SnapshotResult::Failed][..], &ends] {
        let (mut raft, mut now, mut results) = (elected(), SECOND * 3, results.iter().copied().cycle());
        compare(&mut raft, now, 10, 2);
        let begun: Vec<i32> = (0..4000).filter(|_| pass(&mut raft, &mut now, &mut results)).collect();
        let pauses: Vec<i32> = begun.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(pauses.is_sorted() && (5..12).contains(&pauses.len()), "{pauses:?}");
    }
}

/// It got a checkpoint for another reason, or is of a release that does not take it. In an idle
/// cluster there is no other mark.
#[test]
fn a_replica_that_needs_no_state_is_compared_again() {
    let (mut raft, mut now) = (elected(), SECOND * 3);
    compare(&mut raft, now, 10, 2);
    while !pass(&mut raft, &mut now, &mut [SnapshotResult::Installed].into_iter()) {
        assert!(!raft.wants_mark());
    }
    assert!(raft.wants_mark());
    // The replica is slow: it reports a mark when a later one is agreed on already.
    for at in [20, 30] {
        raft.handle_marked(now, index(at), [1; 32]);
        report(&mut raft, now, 1, at, 1);
    }
    assert!(raft.wants_mark());
    report(&mut raft, now, 2, 20, 1);
    assert!(!raft.wants_mark());
}

/// Of nodes 0 and 2 alone, none could prove that its state is the right one.
#[test]
fn a_replica_that_differs_keeps_the_majority_that_repairs_it() {
    let (mut raft, now) = (elected(), SECOND * 3);
    outputs(&mut raft, now);
    (1..=2).for_each(|from| durable_at_time(&mut raft, from, now));
    outputs(&mut raft, now);
    let without = |removed: usize| Configuration::new((0..3).filter(|node| *node != removed).map(member).collect());
    compare(&mut raft, now, 10, 2);
    let refused = raft.change_membership(now, &without(1));
    assert_eq!(refused, Err(ChangeError::StateDiffers { member: member(2) }));
    report(&mut raft, now, 2, 10, 1);
    raft.handle_marked(now, index(20), [1; 32]);
    (1..=2).for_each(|from| report(&mut raft, now, from, 20, 1));
    assert!(raft.change_membership(now, &without(1)).is_ok(), "its state is right again");

    let mut raft = elected();
    outputs(&mut raft, now);
    (1..=2).for_each(|from| durable_at_time(&mut raft, from, now));
    outputs(&mut raft, now);
    compare(&mut raft, now, 10, 2);
    assert!(raft.change_membership(now, &without(2)).is_ok(), "it may be removed itself");
}

/// Otherwise it would refuse service until the next write.
#[test]
fn a_replica_that_differs_repeats_its_report_on_a_new_connection() {
    let (mut raft, now) = (follower(5), SECOND);
    let reports = |raft: &mut Raft| {
        raft.handle_connected(now, member(1), 7);
        let (sent, _) = outputs(raft, now);
        sent.iter().filter(|message| matches!(message, Message::Marked(_))).count()
    };
    raft.handle_message(now, member(1), heartbeat(2, id(1, 5), 5));
    raft.handle_marked(now, index(4), [2; 32]);
    outputs(&mut raft, now);
    assert_eq!(reports(&mut raft), 0);
    raft.handle_diverged(now, true);
    assert_eq!(reports(&mut raft), 1);
}

#[test]
fn a_replica_that_differs_is_the_last_choice_for_the_next_leader() {
    let (mut raft, now) = (elected(), SECOND * 3);
    (1..=2).for_each(|from| durable_at_time(&mut raft, from, now));
    assert_eq!(raft.successor(), Some(member(2).id));
    compare(&mut raft, now, 10, 2);
    assert_eq!(raft.successor(), Some(member(1).id));
}

/// The operator has to know, since none of the states can be replaced.
#[test]
fn a_leader_knows_that_no_majority_has_the_same_state() {
    let (mut raft, now) = (elected(), SECOND * 3);
    raft.handle_marked(now, index(10), [1; 32]);
    assert_eq!(raft.undecided_mark(), None);
    report(&mut raft, now, 1, 10, 2);
    assert_eq!(raft.undecided_mark(), Some(index(10)));
    report(&mut raft, now, 2, 10, 1);
    assert_eq!(raft.undecided_mark(), None, "node 1 is wrong");
}
