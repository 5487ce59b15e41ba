//! A single core. The test plays the other nodes.

use std::time::Duration;

use super::sim::member;
use super::{entries, id, index};
use crate::message::{AppendEntries, AppendEntriesReply, AppendResult, Message, VoteReply, VoteRequest};
use crate::raft::{Boot, Options, Output, Raft, Role};
use crate::types::{Configuration, Entries, EntryId, HardState, Term};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Node 0 of three, with entries of term 1 up to `last` on its disk.
pub(super) fn follower(last: u64) -> Raft {
    follower_with(last, Options::default())
}

pub(super) fn follower_with(last: u64, options: Options) -> Raft {
    let terms = if last > 0 { vec![id(1, 1)] } else { Vec::new() };
    let boot = Boot {
        hard_state: HardState { term: Term::new(1), voted_for: None },
        terms,
        last: index(last),
        ..Boot::first(Configuration::new((0..3).map(member).collect()))
    };
    Raft::new(member(0), options, boot, Duration::ZERO)
}

/// Carries out all outputs. Returns the messages that were sent at once, and those that were sent
/// after the sync.
pub(super) fn outputs(raft: &mut Raft, now: Duration) -> (Vec<Message>, Vec<Message>) {
    let (mut before, mut done) = (Vec::new(), Vec::new());
    while let Some(output) = raft.poll_output() {
        match output {
            Output::Send { message, .. } => before.push(message),
            Output::Write(write) => done.push(write.into_durable()),
            _ => {}
        }
    }
    done.into_iter().for_each(|durable| raft.handle_durable(now, durable));
    let mut after = Vec::new();
    while let Some(output) = raft.poll_output() {
        if let Output::Send { message, .. } = output {
            after.push(message);
        }
    }
    (before, after)
}

pub(super) fn append(term: u64, prev: EntryId, committed: u64, new: std::ops::RangeInclusive<u64>) -> Message {
    let (term, entries) = (Term::new(term), entries(term, new).into());
    Message::AppendEntries(AppendEntries::new(term, prev, index(committed), 1, 1, entries))
}

/// AppendEntries without entries.
pub(super) fn heartbeat(term: u64, prev: EntryId, committed: u64) -> Message {
    let mut message = append(term, prev, committed, 1..=1);
    *message.entries_mut().expect("it has some") = Entries::default();
    message
}

pub(super) fn vote(term: u64, last: EntryId) -> Message {
    Message::RequestVote(VoteRequest { term: Term::new(term), last, is_ordered: false })
}

pub(super) fn granted(messages: &[Message]) -> Vec<bool> {
    let granted = |message: &Message| match message {
        Message::RequestVoteReply(VoteReply { granted, .. }) => Some(*granted),
        _ => None,
    };
    messages.iter().filter_map(granted).collect()
}

pub(super) fn results(messages: &[Message]) -> Vec<AppendResult> {
    let result = |message: &Message| match message {
        Message::AppendEntriesReply(AppendEntriesReply { result, .. }) => Some(*result),
        _ => None,
    };
    messages.iter().filter_map(result).collect()
}

/// A core that has won its election. It leads in term 2, and its no-op is entry 6.
pub(super) fn elected() -> Raft {
    elected_with(Options::default())
}

pub(super) fn elected_with(options: Options) -> Raft {
    elect(follower_with(5, options))
}

pub(super) fn elect(mut raft: Raft) -> Raft {
    let later = SECOND * 3;
    raft.handle_connected(later, member(1), 1);
    raft.handle_connected(later, member(2), 2);
    raft.handle_timeout(later);
    let (asked, _) = outputs(&mut raft, later);
    assert!(matches!(asked[0], Message::PreVote(_)), "thesis 9.6: a pre-vote comes first");
    let yes = VoteReply { term: Term::new(2), granted: true };
    raft.handle_message(later, member(1), Message::PreVoteReply(yes));
    outputs(&mut raft, later);
    raft.handle_message(later, member(1), Message::RequestVoteReply(yes));
    assert_eq!(raft.role(), Role::Leader);
    assert_eq!(raft.last(), id(2, 6), "section 8: a leader begins with a no-op");
    raft
}

pub(super) fn durable_at(raft: &mut Raft, from: usize, at: u64) {
    let result = AppendResult::Durable(index(at));
    let connection = from as u64;
    let reply = AppendEntriesReply { term: raft.term(), round: 1, connection, result };
    raft.handle_message(SECOND * 3, member(from), Message::AppendEntriesReply(reply));
}
