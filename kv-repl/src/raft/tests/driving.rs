//! What the driver can rely on when it calls the core's methods.

use super::lone::{SECOND, append, durable_at, elected, elected_with, follower, heartbeat, outputs};
use super::sim::member;
use super::{entries, id, index};
use crate::message::{InstallSnapshot, InstallSnapshotReply, Message, Proposal, SnapshotResult, VoteReply};
use crate::raft::progress::{Peer, Progress, SnapshotTransfer};
use crate::raft::{LogRead, LogReadResult, Options, Output, ProposeError, Raft, Role, SnapshotProgress};
use crate::types::{EntryId, Incarnation, Index, Member, kind};

const NOW: std::time::Duration = SECOND.saturating_mul(3);

fn command() -> Proposal {
    Proposal { kind: kind::COMMAND, payload: "count".into() }
}

#[test]
fn a_timeout_before_its_time_does_nothing() {
    let mut raft = follower(0);
    let at = raft.poll_timeout().expect("it waits for a leader");
    assert!(at >= Options::default().election_timeout_min);
    raft.handle_timeout(at - std::time::Duration::from_nanos(1));
    assert_eq!(raft.role(), Role::Follower);
    raft.handle_timeout(at);
    assert_eq!(raft.role(), Role::PreCandidate);
}

#[test]
fn proposals_between_two_polls_are_one_message_to_each_peer() {
    let mut raft = elected();
    outputs(&mut raft, NOW);
    durable_at(&mut raft, 1, 6);
    durable_at(&mut raft, 2, 6);
    outputs(&mut raft, NOW);
    for _ in 0..2 {
        raft.propose(NOW, 0, &[command()]).expect("it leads");
    }
    let (sent, _) = outputs(&mut raft, NOW);
    assert_eq!(sent.iter().map(|message| message.entries().len()).collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn a_follower_that_catches_up_from_the_disk_has_a_smaller_window() {
    let mut raft = elected_with(Options { tail_bytes_max: 0, ..Options::default() });
    raft.propose(NOW, 0, &vec![command(); 100]).expect("it leads");
    outputs(&mut raft, NOW);
    durable_at(&mut raft, 2, 106);
    outputs(&mut raft, NOW);
    let mut reads_after = |acknowledged| {
        durable_at(&mut raft, 1, acknowledged);
        let mut reads = Vec::new();
        while let Some(output) = raft.poll_output() {
            let Output::ReadLog(read) = output else { continue };
            reads.push(read.from.get());
            let result = LogReadResult::Entries(entries(2, read.from.get()..=read.from.get()).into());
            raft.handle_log_read(NOW, LogRead { peer: read.peer, token: read.token, result });
        }
        reads
    };
    assert_eq!(reads_after(6), Vec::from_iter(7..=14));
    assert_eq!(reads_after(8), [15, 16]);
}

#[test]
fn with_a_full_disk_proposals_are_refused() {
    let mut raft = elected();
    raft.handle_disk_full(NOW, true);
    assert!(raft.is_disk_full());
    assert_eq!(raft.propose(NOW, 0, &[command()]), Err(ProposeError::DiskFull));
    raft.handle_disk_full(NOW, false);
    assert_eq!(raft.propose(NOW, 0, &[command()]), Ok(id(2, 7)));
}

#[test]
fn a_node_is_connected_with_one_disk_at_a_time() {
    let mut raft = elected();
    let wiped = Member { incarnation: Incarnation::new(99), ..member(1) };
    raft.handle_connected(NOW, wiped, 7);
    assert_eq!(raft.connected().collect::<Vec<_>>(), [wiped, member(2)]);
    raft.handle_disconnected(NOW, member(2));
    assert_eq!(raft.connected().collect::<Vec<_>>(), [wiped]);
}

#[test]
fn a_log_is_truncated_once_and_up_to_what_all_followers_have() {
    let mut raft = elected();
    outputs(&mut raft, NOW);
    durable_at(&mut raft, 1, 6);
    outputs(&mut raft, NOW);
    assert_eq!(raft.truncation_floor(), Index::ZERO, "node 2 has not acknowledged anything");
    durable_at(&mut raft, 2, 4);
    assert_eq!(raft.truncation_floor(), index(4));
    assert!(raft.handle_truncated(id(1, 4)));
    assert_eq!(raft.status().base, id(1, 4));
    assert!(!raft.handle_truncated(id(1, 4)), "these entries are forgotten already");
}

/// The first half of a checkpoint that ends with entry 9 of term 1, from node 1.
fn first_half() -> Message {
    let (term, last, data) = (id(1, 9).term, id(1, 9), vec![0; 50].into());
    Message::InstallSnapshot(InstallSnapshot {
        term,
        connection: 1,
        last,
        file_bytes: 100,
        offset: 0,
        data,
        is_short: false,
    })
}

#[test]
fn the_leader_is_told_how_far_a_checkpoint_has_come() {
    let last = id(1, 9);
    let cases = [
        (SnapshotProgress::Continue { last, offset: 50 }, SnapshotResult::Continue { offset: 50 }),
        (SnapshotProgress::Failed { last }, SnapshotResult::Failed),
    ];
    for (progress, result) in cases {
        let mut raft = follower(0);
        raft.handle_message(NOW, member(1), first_half());
        outputs(&mut raft, NOW);
        raft.handle_snapshot(NOW, member(1), progress);
        let reply = InstallSnapshotReply { term: last.term, connection: 1, last, result };
        assert_eq!(outputs(&mut raft, NOW).0, [Message::InstallSnapshotReply(reply)]);
    }
}

#[test]
fn a_received_checkpoint_is_loaded_when_the_log_has_been_reset() {
    let mut raft = follower(0);
    raft.handle_message(NOW, member(1), first_half());
    outputs(&mut raft, NOW);
    let configuration = raft.configuration().clone();
    raft.handle_snapshot(NOW, member(1), SnapshotProgress::received(id(1, 9), 0, configuration));
    assert!(raft.is_restoring());
    outputs(&mut raft, NOW);
    assert!(!raft.is_restoring());
    assert_eq!(raft.last(), id(1, 9));
}

#[test]
fn only_a_leader_has_peers_in_its_status() {
    let mut raft = elected();
    durable_at(&mut raft, 1, 6);
    let peers = raft.status().peers;
    assert_eq!(peers.iter().map(|peer| peer.match_index.get()).collect::<Vec<_>>(), [6, 0]);
    assert!(follower(0).status().peers.is_empty());
}

#[test]
fn a_follower_takes_the_term_and_the_leader_from_a_heartbeat() {
    let mut raft = follower(0);
    raft.handle_message(NOW, member(1), heartbeat(4, EntryId::ZERO, 0));
    assert_eq!((raft.term().get(), raft.leader()), (4, Some(member(1).id)));
    raft.handle_message(NOW, member(1), append(4, EntryId::ZERO, 1, 1..=2));
    assert_eq!((raft.last(), raft.committed()), (id(4, 2), index(1)));
}

/// The other voters' disks may be slower than any fixed timeout.
#[test]
fn the_wait_for_votes_doubles_until_a_term_has_a_leader() {
    let (mut raft, mut now) = (follower(5), SECOND * 3);
    let mut campaign = |raft: &mut Raft| {
        now = raft.poll_timeout().expect("it may campaign").max(now);
        raft.handle_timeout(now);
        raft.handle_message(
            now,
            member(1),
            Message::PreVoteReply(VoteReply { term: raft.term().next(), granted: true }),
        );
        outputs(raft, now);
        (now, raft.poll_timeout().expect("it waits for votes") - now)
    };
    for factor in [1, 2, 4, 8, 16, 32, 32] {
        let (_, waits) = campaign(&mut raft);
        assert!((SECOND / 2 * factor..=SECOND * factor).contains(&waits), "{waits:?} is not {factor} timeouts");
    }
    let (now, _) = campaign(&mut raft);
    raft.handle_message(now, member(1), append(raft.term().get(), id(1, 5), 0, 6..=6));
    outputs(&mut raft, now);
    assert!(campaign(&mut raft).1 <= SECOND);
}

/// Otherwise it could need the next checkpoint when it is back, again and again.
#[test]
fn the_log_is_kept_for_a_follower_that_restarts_with_a_checkpoint() {
    let (mut peer, options) = (Peer::new(index(20), Some(1), NOW), Options::default());
    peer.reconnect(None, index(20));
    assert_eq!(peer.needs_after(NOW, &options), None);
    peer.reconnect(Some(2), index(20));
    let transfer = SnapshotTransfer { needed: index(5), wanted: Some((id(1, 9), 50)), send_at: NOW };
    peer.progress = Progress::Snapshot(transfer);
    peer.reconnect(None, index(20));
    assert_eq!(peer.needs_after(NOW + 60 * SECOND, &options), Some(index(9)));
    assert_eq!(peer.needs_after(NOW + 3600 * SECOND, &options), None);
}
