//! A follower's watch of its leader, and the turns of the voters when they have lost it.

use std::time::Duration;

use super::id;
use super::lone::{SECOND, durable_at, elect, follower, follower_with, granted, heartbeat, outputs, vote};
use super::sim::member;
use crate::message::{LeaseWaiver, Message, Proposal, VoteReply, VoteRequest};
use crate::raft::{Cause, Options, Raft, Role};
use crate::types::{Term, kind};

const MS: Duration = Duration::from_millis(1);
const LEADER: usize = 2;

/// A heartbeat with a waiver arrives.
fn hear(raft: &mut Raft, now: Duration, round_trip: Duration) {
    let Message::AppendEntries(mut append) = heartbeat(1, id(1, 3), 0) else { unreachable!() };
    append.waiver = Some(LeaseWaiver::new(round_trip, Duration::ZERO, false));
    raft.handle_message(now, member(LEADER), Message::AppendEntries(append));
    outputs(raft, now);
}

fn watching(now: Duration) -> Raft {
    let mut raft = follower(3);
    hear(&mut raft, now, Duration::ZERO);
    raft
}

fn see_death(raft: &mut Raft, now: Duration) {
    raft.handle_disconnected(now, member(LEADER));
    raft.handle_unreachable(now, member(LEADER).id);
}

/// Lets time pass until the next pre-vote, and returns that time.
fn next_pre_vote(raft: &mut Raft) -> Duration {
    loop {
        let now = raft.poll_timeout().expect("a voter has a timer");
        raft.handle_timeout(now);
        if matches!(outputs(raft, now).0[..], [Message::PreVote(_), ..]) {
            return now;
        }
    }
}

/// Whether it grants a pre-vote to the other follower, whose log ends at `last`.
fn grants(raft: &mut Raft, now: Duration, last: u64) -> bool {
    let request = VoteRequest { term: Term::new(2), last: id(1, last), is_ordered: false };
    raft.handle_message(now, member(1), Message::PreVote(request));
    matches!(outputs(raft, now).0[..], [Message::PreVoteReply(VoteReply { granted: true, .. })])
}

#[test]
fn only_a_closed_connection_and_a_failed_attempt_together_lose_the_leader() {
    let mut raft = watching(SECOND);
    raft.handle_unreachable(SECOND, member(LEADER).id);
    assert!(!grants(&mut raft, SECOND, 3), "no connection has closed");
    raft.handle_disconnected(SECOND, member(LEADER));
    raft.handle_unreachable(SECOND, member(1).id);
    assert!(!grants(&mut raft, SECOND, 3), "the attempt was to another node");
    raft.handle_unreachable(SECOND, member(LEADER).id);
    assert!(grants(&mut raft, SECOND, 3));

    hear(&mut raft, SECOND + MS, Duration::ZERO);
    assert!(!grants(&mut raft, SECOND + MS, 3), "the leader may be alive");
    raft.handle_unreachable(SECOND + MS * 20, member(LEADER).id);
    assert!(grants(&mut raft, SECOND + MS * 20, 3), "that was its last message");
    hear(&mut raft, SECOND * 2, Duration::ZERO);
    raft.handle_unreachable(SECOND * 2, member(LEADER).id);
    assert!(!grants(&mut raft, SECOND * 2, 3), "only the way to the leader is broken");
}

#[test]
fn a_pre_vote_is_repeated_quickly_for_a_second() {
    let mut raft = watching(SECOND);
    see_death(&mut raft, SECOND);
    for turn in 0..=50 {
        assert_eq!(next_pre_vote(&mut raft), SECOND + MS * 20 * turn);
    }
    assert!(next_pre_vote(&mut raft) >= SECOND * 2 + MS * 500);
    assert_eq!((raft.term(), raft.cause()), (Term::new(1), Cause::LeaderUnreachable { leader: member(LEADER).id }));
}

#[test]
fn a_pre_candidate_gives_way_to_a_longer_log_but_not_to_a_higher_id() {
    let mut raft = watching(SECOND);
    see_death(&mut raft, SECOND);
    next_pre_vote(&mut raft);
    assert!(!grants(&mut raft, SECOND, 3));
    assert!(grants(&mut raft, SECOND, 4));
    let yes = VoteReply { term: Term::new(2), granted: true };
    raft.handle_message(SECOND, member(1), Message::PreVoteReply(yes));
    assert_eq!(raft.role(), Role::Follower, "two candidates would split the votes");
    assert_eq!(next_pre_vote(&mut raft), SECOND + MS * 40, "the other node has not begun a term");
}

#[test]
fn the_turns_end_with_the_term() {
    let mut raft = watching(SECOND);
    see_death(&mut raft, SECOND);
    raft.handle_message(SECOND, member(1), vote(2, id(1, 2)));
    let (at_once, later) = outputs(&mut raft, SECOND);
    assert_eq!(granted(&[at_once, later].concat()), [false], "its log is behind");
    assert!(next_pre_vote(&mut raft) >= SECOND + MS * 500, "others may elect it");
}

#[test]
fn followers_are_warned_of_a_long_entry() {
    let (mut raft, now) = (elect(follower(5)), SECOND * 3);
    outputs(&mut raft, now);
    durable_at(&mut raft, 1, 6);
    outputs(&mut raft, now);
    raft.propose(now, 0, &[Proposal { kind: kind::COMMAND, payload: vec![0; 2 << 20].into() }]).expect("it leads");
    let appends = outputs(&mut raft, now).0.into_iter().filter_map(|sent| match sent {
        Message::AppendEntries(append) if append.connection == 1 => {
            Some((append.entries.len(), append.waiver?.silence()))
        }
        _ => None,
    });
    assert_eq!(appends.collect::<Vec<_>>(), [(0, MS * 500), (1, Duration::ZERO)]);
}

/// As a leader that serves lease reads.
#[test]
fn a_leader_without_a_waiver_gets_the_whole_timeout() {
    let mut raft = follower(3);
    raft.handle_message(SECOND, member(LEADER), heartbeat(1, id(1, 3), 0));
    outputs(&mut raft, SECOND);
    see_death(&mut raft, SECOND);
    assert!(!grants(&mut raft, SECOND + MS * 499, 3));
    assert!(next_pre_vote(&mut raft) >= SECOND + MS * 500);
}

#[test]
fn a_follower_with_configured_timeouts_ignores_a_waiver() {
    let mut raft = follower_with(3, Options { election_timeout_min: MS * 800, ..Options::default() });
    hear(&mut raft, SECOND, Duration::ZERO);
    see_death(&mut raft, SECOND);
    assert!(!grants(&mut raft, SECOND + MS * 799, 3));
    assert!(next_pre_vote(&mut raft) >= SECOND + MS * 800);
}

/// The process before may have answered a later leader with a lease, before that term was durable.
#[test]
fn a_waiver_does_not_end_the_wait_after_a_start() {
    let mut raft = follower_with(3, Options { lease: Some(MS * 400), ..Options::default() });
    hear(&mut raft, MS, Duration::ZERO);
    see_death(&mut raft, MS);
    assert!(!grants(&mut raft, MS * 499, 3));
    assert_eq!(next_pre_vote(&mut raft), MS * 500);
}

#[test]
fn the_timeout_follows_the_round_trip_and_the_longest_silence() {
    for (round_trip_ms, silence_ms, timeout_ms) in
        [(1, 50, 200), (100, 50, 300), (0, 180, 360), (0, 900, 1000), (5000, 50, 1000), (0, 3000, 200)]
    {
        let (mut raft, now) = (watching(SECOND), SECOND + MS * silence_ms);
        hear(&mut raft, now, MS * round_trip_ms);
        assert_eq!(next_pre_vote(&mut raft) - now, MS * timeout_ms, "{round_trip_ms} ms, {silence_ms} ms");
    }
}

#[test]
fn a_long_silence_is_forgotten_within_a_minute() {
    for (calm_seconds, timeout_ms) in [(29, 600), (60, 200)] {
        let (mut raft, mut now) = (watching(SECOND), SECOND + MS * 300);
        hear(&mut raft, now, Duration::ZERO);
        for _ in 0..calm_seconds * 20 {
            now += MS * 50;
            hear(&mut raft, now, Duration::ZERO);
        }
        assert_eq!(next_pre_vote(&mut raft) - now, MS * timeout_ms);
    }
}

#[test]
fn the_end_of_the_timeout_counts_only_while_the_follower_runs() {
    let mut raft = watching(SECOND);
    raft.handle_timeout(SECOND + MS * 400);
    raft.handle_timeout(SECOND + MS * 800);
    assert!(!grants(&mut raft, SECOND + MS * 800, 3), "it was paused twice");
    assert_eq!(next_pre_vote(&mut raft), SECOND + MS * 850);

    let mut raft = watching(SECOND);
    (1..=4).for_each(|step| raft.handle_timeout(SECOND + MS * 300 * step));
    assert_eq!(raft.role(), Role::PreCandidate, "timers that are always late do not prevent an election");
}

#[test]
fn a_short_promise_outlasts_the_connection_of_its_leader() {
    let mut raft = follower(3);
    let Message::AppendEntries(mut append) = heartbeat(1, id(1, 3), 0) else { unreachable!() };
    append.waiver = Some(LeaseWaiver::new(Duration::ZERO, Duration::ZERO, true));
    raft.handle_message(SECOND, member(LEADER), Message::AppendEntries(append));
    outputs(&mut raft, SECOND);
    see_death(&mut raft, SECOND + MS);
    assert!(!grants(&mut raft, SECOND + MS * 39, 3));
    assert!((SECOND + MS * 40..SECOND + MS * 60).contains(&next_pre_vote(&mut raft)));
}

#[test]
fn a_node_that_campaigns_at_its_start_does_so_until_it_hears_a_leader() {
    let mut raft = follower_with(3, Options { campaigns_at_start: true, ..Options::default() });
    assert_eq!(next_pre_vote(&mut raft), Duration::ZERO);
    raft.handle_connected(MS, member(1), 1);
    assert_eq!(next_pre_vote(&mut raft), MS, "the first request may have had no connection");
    hear(&mut raft, 2 * MS, Duration::ZERO);
    raft.handle_connected(3 * MS, member(1), 2);
    assert!(next_pre_vote(&mut raft) > 200 * MS);
}
