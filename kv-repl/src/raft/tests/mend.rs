//! Entries that the disk loses while the node runs.

use std::time::Duration;

use super::lone::{SECOND, append, durable_at, elected, heartbeat, outputs, results};
use super::sim::member;
use super::{entries, id, index};
use crate::message::{AppendResult, FetchEntries, FetchEntriesReply, FetchResult, InstallSnapshot, Message};
use crate::planted::{Mistake, assert_found};
use crate::raft::{Apply, Boot, Cause, LogRead, LogReadResult, Options, Output, Raft, ReadLog, Role, SnapshotProgress};
use crate::types::{Configuration, Entry, EntryId, HardState, Term};

const NOW: Duration = SECOND.saturating_mul(3);

/// A follower with entries 1 to 9 of term 1 on its disk alone, of which none is known to be
/// committed.
fn follower() -> Raft {
    let boot = Boot {
        hard_state: HardState { term: Term::new(1), voted_for: None },
        terms: vec![id(1, 1)],
        last: index(9),
        ..Boot::first(Configuration::new((0..3).map(member).collect()))
    };
    let mut raft = Raft::new(member(0), Options::default(), boot, Duration::ZERO);
    (1..3).for_each(|peer| raft.handle_connected(SECOND, member(peer), peer as u64));
    raft
}

/// What one poll asks the driver to do.
#[derive(Default)]
struct Asked {
    sent: Vec<Message>,
    stored: Vec<Entry>,
    applied: Vec<(u64, u64)>,
    read: Option<ReadLog>,
    pieces: usize,
    restored: Option<EntryId>,
}

fn poll(raft: &mut Raft) -> Asked {
    let mut asked = Asked::default();
    while let Some(output) = raft.poll_output() {
        match output {
            Output::Send { message, .. } => asked.sent.push(message),
            Output::StoreAgain(entries) => asked.stored.extend(entries.iter().cloned()),
            Output::ReadLog(read) => asked.read = Some(read),
            Output::SnapshotPiece { .. } => asked.pieces += 1,
            Output::Restore { last } => asked.restored = Some(last),
            Output::Apply(Apply::Stored { first, last }) => asked.applied.push((first.get(), last.get())),
            Output::Write(write) => raft.handle_durable(NOW, write.into_durable()),
            _ => {}
        }
    }
    raft.invariants();
    asked
}

fn question(messages: &[Message]) -> Option<FetchEntries> {
    messages.iter().find_map(|message| match message {
        Message::FetchEntries(question) => Some(*question),
        _ => None,
    })
}

fn answer(raft: &mut Raft, token: u64, found: Vec<Entry>) -> Vec<Entry> {
    let result = FetchResult::Entries(found.into());
    let reply = FetchEntriesReply { term: raft.term(), token, result };
    raft.handle_message(NOW, member(2), Message::FetchEntriesReply(reply));
    poll(raft).stored
}

#[test]
fn a_lost_entry_comes_from_another_node() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(4)..index(6), index(8)..index(9)]);
    let asked = question(&poll(&mut raft).sent).expect("it asks");
    assert_eq!((asked.first, asked.next), (index(4), id(1, 6)));
    assert!(answer(&mut raft, asked.token + 1, entries(1, 4..=5)).is_empty(), "this answers another request");
    assert!(answer(&mut raft, asked.token, entries(2, 4..=5)).is_empty(), "these are of another log");
    raft.handle_timeout(NOW + SECOND);
    let asked = question(&poll(&mut raft).sent).expect("it asks again");
    assert_eq!(answer(&mut raft, asked.token, entries(1, 4..=5)), entries(1, 4..=5));
    raft.handle_stored_again(NOW + SECOND, &entries(1, 4..=5));
    let asked = question(&poll(&mut raft).sent).expect("it asks for the other range");
    assert_eq!((asked.first, asked.next), (index(8), id(1, 9)));
    raft.handle_unreadable(NOW + SECOND, &[]);
    raft.handle_timeout(NOW + SECOND * 2);
    assert!(question(&poll(&mut raft).sent).is_none(), "nothing is lost any more");
}

/// Another node could count this copy for the commitment of the entry.
fn acknowledges_only_what_it_can_read() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(4)..index(5)]);
    poll(&mut raft);
    raft.handle_message(NOW, member(1), append(2, id(1, 9), 9, 10..=12));
    let asked = poll(&mut raft);
    assert_eq!(results(&asked.sent).last(), Some(&AppendResult::Durable(index(3))));
    assert_eq!((raft.committed(), &asked.applied[..]), (index(9), &[(1, 3)][..]), "it applies what it can read");
    raft.handle_stored_again(NOW, &entries(1, 4..=4));
    let asked = poll(&mut raft);
    assert_eq!(results(&asked.sent), [AppendResult::Durable(index(12))]);
    assert_eq!(asked.applied, [(4, 9)]);
}

#[test]
fn an_entry_that_cannot_be_read_is_not_acknowledged() {
    assert_found(Mistake::UnreadableCountsAsDurable, "Durable", acknowledges_only_what_it_can_read);
}

#[test]
fn a_node_that_lacks_an_entry_to_apply_does_not_stand_for_election() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(4)..index(5)]);
    raft.handle_timeout(NOW * 10);
    poll(&mut raft);
    assert_eq!(raft.role(), Role::Follower);
    raft.handle_stored_again(NOW * 10, &entries(1, 4..=4));
    raft.handle_timeout(NOW * 20);
    assert_eq!(raft.role(), Role::PreCandidate);
}

/// Node 0 leads term 2. It has entries 1 to 5 of term 1 on the disk alone, and entry 6 in memory.
#[test]
fn a_leader_goes_on_unless_it_lacks_an_entry_to_apply() {
    let mut raft = elected();
    outputs(&mut raft, NOW);
    raft.handle_unreadable(NOW, &[index(6)..index(7)]);
    assert_eq!((raft.role(), poll(&mut raft).stored.len()), (Role::Leader, 1), "it has a copy in memory");
    raft.handle_unreadable(NOW, &[index(2)..index(3)]);
    assert_eq!((raft.role(), raft.cause()), (Role::Follower, Cause::EntryLost));

    let mut raft = elected();
    outputs(&mut raft, NOW);
    durable_at(&mut raft, 1, 6);
    outputs(&mut raft, NOW);
    assert_eq!(raft.committed(), index(6));
    raft.handle_unreadable(NOW, &[index(2)..index(3)]);
    assert_eq!(raft.role(), Role::Leader, "the state has the effect of the entry");
    assert!(question(&poll(&mut raft).sent).is_some(), "it gets the entry back");
}

#[test]
fn entries_that_replace_lost_ones_end_the_search() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(7)..index(9)]);
    let asked = question(&poll(&mut raft).sent).expect("it asks");
    raft.handle_message(NOW, member(1), append(3, id(1, 5), 0, 6..=9));
    let stored = answer(&mut raft, asked.token, entries(1, 7..=8));
    assert!(stored.is_empty(), "this log does not have them any more");
    raft.handle_message(NOW, member(1), heartbeat(3, EntryId::ZERO, 0));
    raft.handle_timeout(NOW + SECOND);
    assert!(question(&poll(&mut raft).sent).is_none());
}

#[test]
fn a_checkpoint_takes_the_place_of_an_entry_that_no_log_has() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(4)..index(5)]);
    raft.handle_message(NOW, member(1), append(2, id(1, 9), 9, 10..=12));
    assert_eq!(poll(&mut raft).applied, [(1, 3)]);
    let mut offered = |last: EntryId| {
        let (term, data) = (Term::new(2), bytes::Bytes::from_static(b"state"));
        let piece = InstallSnapshot { term, connection: 1, last, file_bytes: 5, offset: 0, data, is_short: false };
        raft.handle_message(NOW, member(1), Message::InstallSnapshot(piece));
        if poll(&mut raft).pieces == 0 {
            return None;
        }
        let configuration = Configuration::new((0..3).map(member).collect());
        raft.handle_snapshot(NOW, member(1), SnapshotProgress::Received { last, stamp_ms: 0, configuration });
        Some(poll(&mut raft))
    };
    assert!(offered(id(1, 3)).is_none(), "it has the effect of these entries");
    let asked = offered(id(1, 6)).expect("it takes the checkpoint");
    assert_eq!((asked.restored, &asked.applied[..]), (Some(id(1, 6)), &[(7, 9)][..]));
    assert!(offered(id(1, 6)).is_none());
    assert_eq!(raft.last(), id(2, 12), "the log stays");
}

#[test]
fn entries_between_stored_copies_are_still_lost() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(4)..index(5), index(6)..index(9)]);
    let copies: Vec<Entry> = [3, 5, 9].into_iter().flat_map(|at| entries(1, at..=at)).collect();
    raft.handle_stored_again(NOW, &copies);
    raft.handle_message(NOW, member(1), heartbeat(2, id(1, 9), 9));
    let asked = poll(&mut raft);
    assert_eq!(
        (results(&asked.sent).last(), &asked.applied[..]),
        (Some(&AppendResult::Durable(index(3))), &[(1, 3)][..])
    );
    raft.handle_stored_again(NOW, &entries(1, 4..=4));
    assert_eq!(poll(&mut raft).applied, [(4, 5)]);
}

#[test]
fn a_failed_read_counts_until_the_entry_can_be_read() {
    let mut raft = follower();
    raft.handle_read_failure(NOW, index(8));
    raft.handle_unreadable(NOW, &[index(4)..index(5)]);
    raft.handle_unreadable(NOW, &[]);
    raft.handle_message(NOW, member(1), heartbeat(2, id(1, 9), 9));
    let ReadLog { peer, token, from, .. } = poll(&mut raft).read.expect("it tries again");
    assert_eq!((raft.lacks_entry_to_apply(), from), (Some(index(8)), index(8)));
    raft.handle_log_read(NOW, LogRead { peer, token, result: LogReadResult::Gone });
    assert_eq!(poll(&mut raft).applied, []);
    raft.handle_timeout(NOW + SECOND * 2);
    let ReadLog { peer, token, .. } = poll(&mut raft).read.expect("it tries again");
    raft.handle_log_read(NOW, LogRead { peer, token, result: LogReadResult::Entries(entries(1, 8..=8).into()) });
    assert_eq!(poll(&mut raft).applied, [(8, 9)]);
}

/// Otherwise copies would gather in memory while the disk hangs.
#[test]
fn nothing_is_fetched_while_a_copy_is_written() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(4)..index(5)]);
    let asked = question(&poll(&mut raft).sent).expect("it asks");
    let copies = answer(&mut raft, asked.token, entries(1, 4..=4));
    assert_eq!(copies.len(), 1);
    let later = NOW + SECOND * 100;
    raft.handle_unreadable(later, &[index(4)..index(5), index(6)..index(7)]);
    raft.handle_timeout(later);
    assert_eq!(question(&poll(&mut raft).sent), None);
    raft.handle_not_stored(later, &copies);
    assert_eq!(question(&poll(&mut raft).sent), None, "the disk is still full");
    raft.handle_timeout(later + SECOND * 2);
    assert!(question(&poll(&mut raft).sent).is_some());
}

/// The entry after the lost one is needed to fetch that, and comes only after such an answer.
#[test]
fn a_leader_that_probes_at_a_lost_entry_learns_what_is_durable() {
    let mut raft = follower();
    raft.handle_unreadable(NOW, &[index(9)..index(10)]);
    for connection in 1..=2 {
        let mut probe = heartbeat(2, id(1, 9), 0);
        if let Message::AppendEntries(probe) = &mut probe {
            probe.connection = connection;
        }
        raft.handle_message(NOW, member(1), probe);
        assert_eq!(results(&poll(&mut raft).sent).last(), Some(&AppendResult::Durable(index(8))));
    }
}

/// A leader without the entry offers a checkpoint each time.
#[test]
fn an_applied_entry_that_no_node_has_is_rarely_asked_for() {
    let mut raft = follower();
    raft.handle_message(NOW, member(1), heartbeat(2, id(1, 9), 9));
    assert_eq!(poll(&mut raft).applied, [(1, 9)]);
    raft.handle_unreadable(NOW, &[index(4)..index(5)]);
    let mut asked = 0;
    for second in 0..60 {
        let now = NOW + SECOND * second;
        raft.handle_timeout(now);
        while let Some(request) = question(&poll(&mut raft).sent) {
            asked += 1;
            let reply = FetchEntriesReply { term: raft.term(), token: request.token, result: FetchResult::Absent };
            raft.handle_message(now, member(2), Message::FetchEntriesReply(reply));
        }
    }
    assert_eq!(asked, 2, "each node once");
}
