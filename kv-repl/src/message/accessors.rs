//! What all kinds of messages have: a term, entries and a name.

use super::{FetchEntriesReply, FetchResult, Message};
use crate::types::{Entries, Entry, Term};

impl Message {
    /// The sender's term. For a pre-vote, the term that it would begin. Zero for messages without a
    /// term.
    pub fn term(&self) -> Term {
        match self {
            Message::PreVote(request) | Message::RequestVote(request) => request.term,
            Message::PreVoteReply(reply) | Message::RequestVoteReply(reply) => reply.term,
            Message::TimeoutNow(order) => order.term,
            Message::AppendEntries(append) => append.term,
            Message::AppendEntriesReply(reply) => reply.term,
            Message::InstallSnapshot(piece) => piece.term,
            Message::InstallSnapshotReply(reply) => reply.term,
            Message::Marked(marked) => marked.term,
            Message::FetchEntries(request) => request.term,
            Message::FetchEntriesReply(reply) => reply.term,
            Message::ReadIndex(request) => request.term,
            Message::ReadIndexReply(reply) => reply.term,
            Message::Forward(forward) => forward.term,
            Message::CommitGrant(grant) => grant.term,
            Message::Introduce(_)
            | Message::IntroduceReply(_)
            | Message::Call(_)
            | Message::CallReply(_)
            | Message::ChangeMember(_)
            | Message::ReadClock(_)
            | Message::ReadClockReply(_)
            | Message::Removed(_)
            | Message::HeldBlocks(_) => Term::ZERO,
        }
    }

    /// The log entries in the message. They are sent as they are in the log.
    pub fn entries(&self) -> &[Entry] {
        match self {
            Message::AppendEntries(append) => &append.entries,
            Message::FetchEntriesReply(FetchEntriesReply { result: FetchResult::Entries(entries), .. }) => entries,
            _ => &[],
        }
    }

    /// The log entries in the message, to change them. `None` if its kind has none.
    pub(crate) fn entries_mut(&mut self) -> Option<&mut Entries> {
        match self {
            Message::AppendEntries(append) => Some(&mut append.entries),
            Message::FetchEntriesReply(FetchEntriesReply { result: FetchResult::Entries(entries), .. }) => {
                Some(entries)
            }
            _ => None,
        }
    }

    /// The name of the message in logs and transcripts.
    pub fn name(&self) -> &'static str {
        match self {
            Message::PreVote(_) => "PreVote",
            Message::PreVoteReply(_) => "PreVoteReply",
            Message::RequestVote(_) => "RequestVote",
            Message::RequestVoteReply(_) => "RequestVoteReply",
            Message::TimeoutNow(_) => "TimeoutNow",
            Message::AppendEntries(_) => "AppendEntries",
            Message::AppendEntriesReply(_) => "AppendEntriesReply",
            Message::InstallSnapshot(_) => "InstallSnapshot",
            Message::InstallSnapshotReply(_) => "InstallSnapshotReply",
            Message::Marked(_) => "Marked",
            Message::FetchEntries(_) => "FetchEntries",
            Message::FetchEntriesReply(_) => "FetchEntriesReply",
            Message::ReadIndex(_) => "ReadIndex",
            Message::ReadIndexReply(_) => "ReadIndexReply",
            Message::Forward(_) => "Forward",
            Message::CommitGrant(_) => "CommitGrant",
            Message::Introduce(_) => "Introduce",
            Message::IntroduceReply(_) => "IntroduceReply",
            Message::Call(_) => "Call",
            Message::CallReply(_) => "CallReply",
            Message::ChangeMember(_) => "ChangeMember",
            Message::ReadClock(_) => "ReadClock",
            Message::ReadClockReply(_) => "ReadClockReply",
            Message::Removed(_) => "Removed",
            Message::HeldBlocks(_) => "HeldBlocks",
        }
    }
}
