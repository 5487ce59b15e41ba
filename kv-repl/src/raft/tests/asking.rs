//! Which followers a leader asks to confirm a read.

use std::time::Duration;

use super::index;
use super::lone::{SECOND, durable_at, elected, outputs};
use super::sim::{member, position_of};
use crate::message::{AppendEntriesReply, AppendResult, Message};
use crate::raft::{Output, Raft};

const MS: Duration = Duration::from_millis(1);

/// The followers that are asked now, and their round.
fn asked(raft: &mut Raft) -> Vec<(usize, u64)> {
    let asked = |output| match output {
        Output::Send { to, message: Message::AppendEntries(append) } => Some((position_of(to), append.round)),
        _ => None,
    };
    std::iter::from_fn(|| raft.poll_output()).filter_map(asked).collect()
}

fn answer(raft: &mut Raft, now: Duration, (from, round): (usize, u64)) {
    let result = AppendResult::Durable(index(6));
    let reply = AppendEntriesReply { term: raft.term(), round, connection: from as u64, result };
    raft.handle_message(now, member(from), Message::AppendEntriesReply(reply));
}

#[test]
fn a_read_asks_one_follower_of_two_and_the_other_if_that_is_late() {
    let (mut raft, now) = (elected(), SECOND * 3);
    outputs(&mut raft, now);
    [1, 2].into_iter().for_each(|from| durable_at(&mut raft, from, 6));
    outputs(&mut raft, now);
    // Both learn of the commit.
    let now = now + MS * 10;
    raft.handle_timeout(now);
    outputs(&mut raft, now);
    raft.read(now, 1);
    let [first] = asked(&mut raft)[..] else { panic!("one answer is a quorum") };
    answer(&mut raft, now + MS, first);
    asked(&mut raft);

    raft.read(now + MS * 2, 2);
    assert_eq!(asked(&mut raft), [(first.0, first.1 + 1)]);
    let mut late = (now, Vec::new());
    while !late.1.contains(&(3 - first.0, first.1 + 1)) {
        let at = raft.poll_timeout().expect("a leader has a timer");
        assert!(at < now + MS * 20, "it does not wait for a heartbeat");
        raft.handle_timeout(at);
        late = (at, asked(&mut raft));
    }
    answer(&mut raft, late.0, (3 - first.0, first.1 + 1));
    asked(&mut raft);
    raft.read(late.0 + MS, 3);
    assert_eq!(asked(&mut raft), [(3 - first.0, first.1 + 2)], "the one that has answered is asked next");
}
