//! Sends the writes of this node's clients to the leader, and repeats them until they are answered.
//!
//! ```text
//!  queue of submissions --take--> unanswered: | sent ............ | not sent | --answered--> removed
//!                                             ^ first             ^ next_sent
//! ```
//!
//! A taken submission has sequence numbers in this process's session, and is sent until it is
//! answered. Sending begins again at `first` when the leader changes, the connection to it is new,
//! or an entry shows a gap. Duplicates are harmless, because the session executes each number once
//! (see `state::sessions`). A submission that is still queued has entered no log and can be
//! refused, so none is taken while there is no leader. If the client gives up a taken submission,
//! it is sent again without its commands: if they have not been executed yet, they never will be.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_wal::unstable::{Backoff, take_within};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::driver::caller::{self, Caller};
use crate::driver::shared::Answer;
use crate::driver::state::replicated::{SessionCommand, session_payload};
use crate::message::Proposal;
use crate::planted::{self, Mistake};
use crate::types::{Kind, NodeId, Term, kind};

/// Most bytes of unanswered commands. With seven nodes this stays below the core's limit for
/// uncommitted bytes.
const WINDOW_BYTES: usize = 8 << 20;
/// Most unanswered commands.
const WINDOW_COMMANDS: usize = 64 << 10;
/// Without any answer, commands are sent again after this time, which then doubles each time.
const RESEND_WAIT: Duration = Duration::from_secs(1);
const RESEND: Backoff = Backoff::new(RESEND_WAIT, Duration::from_secs(30));
/// Every entry after a gap shows it, but sending again once repairs it. So gaps within this time
/// are ignored.
const GAP_RESEND_PAUSE: Duration = Duration::from_millis(50);

/// The commands of one call, which are executed in this order.
pub(crate) struct Submission<O> {
    pub(crate) reply: oneshot::Sender<Vec<Answer<O>>>,
    pub(crate) ticket: Ticket,
}

/// Holds the commands of a submission. It decides the race between the client, which may give them
/// up, and the event loop, which sends them. A [`Caller`] that has given up counts as `give_up`.
///
/// ```text
///  Queued --take--> Taken --give_up--> Abandoned
///     `-----give_up----> GivenUp
/// ```
#[derive(Clone, Debug)]
pub(crate) struct Ticket(Arc<Mutex<Stage>>);

#[derive(Debug)]
enum Stage {
    /// The commands, and the permit for their memory. Leaving this stage releases both.
    Queued {
        commands: Vec<(Kind, Bytes)>,
        _room: OwnedSemaphorePermit,
        caller: Option<Arc<dyn Caller>>,
    },
    Taken {
        at: Instant,
        caller: Option<Arc<dyn Caller>>,
    },
    GivenUp,
    Abandoned,
}

impl Ticket {
    pub(crate) fn new(commands: Vec<(Kind, Bytes)>, room: OwnedSemaphorePermit) -> Ticket {
        Ticket(Arc::new(Mutex::new(Stage::Queued { commands, _room: room, caller: caller::current() })))
    }

    /// Takes the commands, unless the submission was given up. From now on they may be executed.
    fn take(&self) -> Option<Vec<(Kind, Bytes)>> {
        let mut stage = self.0.lock();
        let Stage::Queued { commands, caller, .. } = &mut *stage else { return None };
        let now = Instant::now();
        if caller.as_ref().is_some_and(|caller| caller.has_given_up(now)) {
            *stage = Stage::GivenUp;
            return None;
        }

        let commands = mem::take(commands);
        *stage = Stage::Taken { at: now, caller: caller.take() };
        Some(commands)
    }

    /// Gives the submission up. Returns true if it was not taken yet: then it will never be
    /// executed. Otherwise this only prevents the execution if it is not too late.
    pub(crate) fn give_up(&self) -> bool {
        let mut stage = self.0.lock();
        let unsent = matches!(*stage, Stage::Queued { .. } | Stage::GivenUp);
        *stage = if unsent { Stage::GivenUp } else { Stage::Abandoned };
        unsent
    }

    /// When the submission was taken, unless it was given up.
    pub(crate) fn taken_at(&self) -> Option<Instant> {
        match *self.0.lock() {
            Stage::Taken { at, .. } => Some(at),
            _ => None,
        }
    }

    /// Whether the submission was neither taken nor given up.
    pub(crate) fn is_queued(&self) -> bool {
        matches!(*self.0.lock(), Stage::Queued { .. })
    }

    fn is_abandoned(&self) -> bool {
        match &*self.0.lock() {
            Stage::Taken { caller: Some(caller), .. } => caller.has_given_up(Instant::now()),
            stage => matches!(stage, Stage::Abandoned),
        }
    }
}

/// The unanswered writes of this node's clients.
pub(crate) struct Origin {
    node: NodeId,
    nonce: u64,
    session: Option<u64>,
    /// The leader that was asked to open the session, its term, and when.
    session_asked: Option<(NodeId, Term, Duration)>,
    unanswered: VecDeque<SessionCommand>,
    /// The submissions of the unanswered commands: the number after the last command, and the
    /// ticket.
    tickets: VecDeque<(u64, Ticket)>,
    bytes: usize,
    first: u64,
    next_sent: u64,
    /// All commands before this one have been sent at least once.
    next_new: u64,
    /// The leader that `next_sent` refers to.
    target: Option<(NodeId, Term)>,
    resend_at: Duration,
    resend: Backoff,
    gap_resent_at: Option<Duration>,
}

impl Origin {
    pub(crate) fn new(node: NodeId, nonce: u64) -> Origin {
        Origin {
            node,
            nonce,
            session: None,
            session_asked: None,
            unanswered: VecDeque::new(),
            tickets: VecDeque::new(),
            bytes: 0,
            first: 1,
            next_sent: 1,
            next_new: 1,
            target: None,
            resend_at: Duration::ZERO,
            resend: RESEND,
            gap_resent_at: None,
        }
    }

    /// Whether another submission can be taken.
    pub(crate) fn has_room(&self) -> bool {
        let room = self.bytes < WINDOW_BYTES && self.unanswered.len() < WINDOW_COMMANDS;
        self.session.is_some() && self.target.is_some() && room
    }

    /// Takes a submission, and returns the sequence numbers of its commands; `None` if it was given
    /// up.
    pub(crate) fn take(&mut self, ticket: &Ticket) -> Option<Range<u64>> {
        let session = self.session.expect("submissions are taken only within a session");
        let commands = ticket.take()?;
        let first = self.first + self.unanswered.len() as u64;
        let end = first + commands.len() as u64;
        for (sequence, (kind, command)) in (first..).zip(commands) {
            let command = SessionCommand::new(kind, session, sequence, command);
            self.bytes += command.payload_bytes();
            self.unanswered.push_back(command);
        }
        self.tickets.push_back((end, ticket.clone()));
        Some(first..end)
    }

    /// The bytes of the unanswered commands.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// The session and the next sequence number, if all commands so far have been sent.
    pub(crate) fn next_place(&self) -> Option<(u64, u64)> {
        let are_all_sent = self.next_sent == self.first + self.unanswered.len() as u64;
        self.session.filter(|_| are_all_sent).map(|session| (session, self.next_sent))
    }

    /// Notes commands that were appended at the [next place](Origin::next_place), and are valid
    /// only there. Returns their numbers.
    pub(crate) fn sent_once(&mut self, now: Duration, commands: Vec<SessionCommand>) -> Range<u64> {
        let (_, first) = self.next_place().expect("derived commands follow no unsent ones");
        let count = commands.len();
        for mut command in commands {
            if !planted::is(Mistake::DerivedCommandResent) {
                command.kind = kind::SKIP;
                command.command = Bytes::new();
            }
            self.bytes += command.payload_bytes();
            self.unanswered.push_back(command);
        }
        self.sent(now, count);
        first..self.next_sent
    }

    /// Removes all commands before `next`, which were answered.
    pub(crate) fn answered(&mut self, now: Duration, next: u64) {
        if next <= self.first {
            return;
        }
        for _ in self.first..next {
            let done = self.unanswered.pop_front().expect("only taken commands are answered");
            self.bytes -= done.payload_bytes();
        }
        while self.tickets.front().is_some_and(|(end, _)| *end <= next) {
            self.tickets.pop_front();
        }
        self.first = next;
        self.next_sent = self.next_sent.max(next);
        self.resend = RESEND;
        self.resend_at = now + self.resend.pause();
    }

    /// Sets the leader. If it has changed, sending begins again.
    pub(crate) fn aim(&mut self, now: Duration, target: Option<(NodeId, Term)>) {
        if self.target != target {
            self.target = target;
            self.send_again(now);
        }
    }

    /// Sends all unanswered commands again: those on an old connection may be lost.
    pub(crate) fn send_again(&mut self, now: Duration) {
        if planted::is(Mistake::RetriedOutsideSession) {
            for sent in self.unanswered.range_mut(..(self.next_sent - self.first) as usize) {
                sent.header[..8].fill(0);
            }
        }
        self.next_sent = self.first;
        self.session_asked = None;
        self.resend_at = now + self.resend.pause();
        self.drop_abandoned();
    }

    /// Replaces abandoned commands by empty ones with the same numbers.
    fn drop_abandoned(&mut self) {
        let mut position = 0;
        for (end, ticket) in &self.tickets {
            let end = (end - self.first) as usize;
            if ticket.is_abandoned() {
                for unanswered in self.unanswered.range_mut(position..end) {
                    self.bytes -= unanswered.command.len();
                    unanswered.kind = kind::SKIP;
                    unanswered.command = Bytes::new();
                }
            }
            position = end;
        }
    }

    /// An entry has shown that an earlier command is missing.
    pub(crate) fn gap_seen(&mut self, now: Duration) {
        if self.gap_resent_at.is_none_or(|at| now >= at + GAP_RESEND_PAUSE) {
            self.gap_resent_at = Some(now);
            self.send_again(now);
        }
    }

    /// Sends again if nothing was answered for a long time: a message was probably lost.
    pub(crate) fn resend_if_stuck(&mut self, now: Duration) {
        if !self.unanswered.is_empty() && now >= self.resend_at {
            self.resend.advance();
            self.send_again(now);
        }
    }

    /// The session is open, and has this number.
    pub(crate) fn session_opened(&mut self, session: u64) {
        self.session = Some(session);
    }

    /// The session has ended, or was never opened: begins again as the process `nonce`. Unanswered
    /// commands get no answer.
    pub(crate) fn session_replaced(&mut self, nonce: u64) {
        *self = Origin { target: self.target, ..Origin::new(self.node, nonce) };
    }

    /// The request to open the session, if it has to be sent now.
    pub(crate) fn session_request(&self, now: Duration) -> Option<Proposal> {
        let (leader, term) = self.target?;
        let asked = self.session_asked.is_some_and(|(l, t, at)| (l, t) == (leader, term) && now < at + RESEND_WAIT);
        let needed = self.session.is_none() && !asked;
        needed.then(|| Proposal { kind: kind::SESSION, payload: session_payload(self.node, self.nonce) })
    }

    /// Notes that the request for the session was sent.
    pub(crate) fn session_requested(&mut self, now: Duration) {
        self.session_asked = self.target.map(|(leader, term)| (leader, term, now));
    }

    /// The next commands to send: as many as fit in `bytes_max`, but at least one; none if all were
    /// sent.
    pub(crate) fn unsent(&self, bytes_max: usize) -> Vec<SessionCommand> {
        let skip = (self.next_sent - self.first) as usize;
        let unsent = self.unanswered.iter().skip(skip);
        take_within(unsent, bytes_max, |command| command.payload_bytes()).cloned().collect()
    }

    /// Notes that this many more commands were sent. Returns how many of them had been sent before.
    pub(crate) fn sent(&mut self, now: Duration, count: usize) -> u64 {
        if self.next_sent == self.first {
            self.resend_at = now + self.resend.pause();
        }
        let again = self.next_new.saturating_sub(self.next_sent).min(count as u64);
        self.next_sent += count as u64;
        self.next_new = self.next_new.max(self.next_sent);
        again
    }

    /// The number after the last command that was sent.
    pub(crate) fn next_sent(&self) -> u64 {
        self.next_sent
    }

    /// When the next resend or session request is due.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let asked = self.session_asked.filter(|_| self.session.is_none()).map(|(_, _, at)| at + RESEND_WAIT);
        let stuck = (!self.unanswered.is_empty()).then_some(self.resend_at);
        asked.into_iter().chain(stuck).min()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::sync::Semaphore;

    use super::*;
    use crate::driver::test_util::{entry, state_at};
    use crate::planted::assert_found;

    const NOW: Duration = Duration::from_secs(100);
    const LEADER: (NodeId, Term) = (NodeId::new(2), Term::new(1));

    fn origin() -> Origin {
        let mut origin = Origin::new(NodeId::new(1), 5);
        origin.aim(NOW, Some(LEADER));
        origin.session_opened(9);
        origin
    }

    fn submission(commands: usize) -> Ticket {
        let commands = (0..commands).map(|_| (kind::COMMAND, Bytes::from_static(b"x"))).collect();
        let room = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("one is free");
        Ticket::new(commands, room)
    }

    #[test]
    fn numbers_are_consecutive_across_submissions_and_answers() {
        let mut origin = origin();
        assert_eq!(origin.take(&submission(3)), Some(1..4));
        assert_eq!(origin.take(&submission(2)), Some(4..6));
        origin.sent(NOW, origin.unsent(1 << 20).len());
        origin.answered(NOW, 4);
        assert_eq!(origin.take(&submission(1)), Some(6..7));
        assert_eq!(origin.unsent(1 << 20).len(), 1, "two are sent, and one is not");
    }

    #[test]
    fn a_new_leader_gets_everything_unanswered_in_order() {
        let mut origin = origin();
        origin.take(&submission(5));
        let all = origin.unsent(1 << 20);
        origin.sent(NOW, 5);
        assert!(origin.unsent(1 << 20).is_empty());
        origin.answered(NOW, 3);
        origin.aim(NOW, Some((NodeId::new(3), Term::new(2))));
        assert_eq!(origin.unsent(1 << 20), all[2..]);
    }

    #[test]
    fn nothing_is_taken_without_leader_or_session() {
        let mut origin = Origin::new(NodeId::new(1), 5);
        assert!(!origin.has_room());
        origin.aim(NOW, Some(LEADER));
        assert!(!origin.has_room(), "no session yet");
        origin.session_opened(9);
        assert!(origin.has_room());
        origin.aim(NOW, None);
        assert!(!origin.has_room(), "no leader");
    }

    #[test]
    fn a_submission_is_given_up_or_taken_but_never_both() {
        let mut origin = origin();
        let late = submission(1);
        assert!(late.give_up());
        assert_eq!(origin.take(&late), None);
        let early = submission(1);
        assert_eq!(origin.take(&early), Some(1..2));
        assert!(!early.give_up(), "the command may be executed");
    }

    #[test]
    fn a_submission_that_was_given_up_takes_no_memory() {
        let room = Arc::new(Semaphore::new(3));
        let command = Bytes::from(vec![0; 1000]);
        let ticket = |permits| {
            let room = room.clone().try_acquire_many_owned(permits).expect("free");
            Ticket::new(vec![(kind::COMMAND, command.clone())], room)
        };
        let (given_up, taken) = (ticket(1), ticket(2));
        assert!(given_up.give_up());
        assert_eq!(room.available_permits(), 1);
        origin().take(&taken);
        assert_eq!(room.available_permits(), 3);
        assert!(command.is_unique(), "the tickets no longer hold the command");
    }

    #[test]
    fn an_abandoned_command_is_not_sent_again_but_its_number_is() {
        let mut origin = origin();
        let (kept, abandoned) = (submission(2), submission(2));
        origin.take(&kept);
        origin.take(&abandoned);
        origin.sent(NOW, 4);
        origin.answered(NOW, 2);
        assert!(!abandoned.give_up(), "the commands were sent");
        origin.send_again(NOW);
        let kinds: Vec<Kind> = origin.unsent(1 << 20).iter().map(|command| command.kind).collect();
        assert_eq!(kinds, [kind::COMMAND, kind::SKIP, kind::SKIP]);
        origin.send_again(NOW);
        origin.answered(NOW, 5);
        assert_eq!(origin.bytes, 0);
    }

    #[tokio::test]
    async fn the_commands_of_a_caller_that_has_given_up_are_neither_taken_nor_sent_again() {
        #[derive(Debug)]
        struct Switch(AtomicBool);
        impl Caller for Switch {
            fn has_given_up(&self, _: Instant) -> bool {
                self.0.load(Ordering::Relaxed)
            }
        }
        let switch = Arc::new(Switch(false.into()));
        let [sent, queued] = caller::on_behalf_of(switch.clone(), async { [1, 1].map(submission) }).await;
        let mut origin = origin();
        assert_eq!(origin.take(&sent), Some(1..2));
        origin.sent(NOW, 1);

        switch.0.store(true, Ordering::Relaxed);
        assert_eq!(origin.take(&queued), None);
        assert!(queued.give_up(), "it is certainly not executed");
        origin.take(&submission(1));
        origin.send_again(NOW);
        let kinds: Vec<Kind> = origin.unsent(1 << 20).iter().map(|command| command.kind).collect();
        assert_eq!(kinds, [kind::SKIP, kind::COMMAND]);
    }

    /// The next leader lacks its entry, and may have another state than it was derived from.
    #[test]
    fn a_lost_derived_command_is_never_executed_and_blocks_no_later_one() {
        assert_found(Mistake::DerivedCommandResent, "the derived command was executed", || {
            let mut origin = origin();
            let (session, sequence) = origin.next_place().expect("no command is unanswered");
            origin.sent_once(NOW, vec![SessionCommand::new(kind::COMMAND, session, sequence, "derived".into())]);
            origin.take(&submission(1));
            origin.aim(NOW, Some((NodeId::new(3), Term::new(2))));
            let mut state = state_at(session - 1);
            state.apply(&entry(session, kind::SESSION, &session_payload(origin.node, origin.nonce)));
            let mut counts = Vec::new();
            for (at, command) in (session + 1..).zip(origin.unsent(1 << 20)) {
                state.apply(&entry(at, command.kind, &command.payload().concat()));
                counts.push(state.machine.count());
            }
            assert_eq!(counts[0], 0, "the derived command was executed");
            assert_eq!(counts[1..], [1], "the later command is executed");
        });
    }

    #[test]
    fn a_replaced_session_starts_from_the_beginning() {
        let mut origin = origin();
        origin.take(&submission(3));
        origin.sent(NOW, 2);
        origin.session_replaced(7);
        assert!(!origin.has_room(), "there is no session");
        let request = origin.session_request(NOW).expect("it requests a new session");
        assert_eq!(request.payload, session_payload(NodeId::new(1), 7));
        origin.session_opened(12);
        assert!(origin.unsent(1 << 20).is_empty());
        assert_eq!(origin.take(&submission(1)), Some(1..2));
    }

    #[test]
    fn without_answers_commands_are_sent_again_at_growing_intervals() {
        let mut origin = origin();
        origin.take(&submission(1));
        origin.sent(NOW, 1);
        origin.resend_if_stuck(NOW + RESEND_WAIT / 2);
        assert!(origin.unsent(1 << 20).is_empty());
        origin.resend_if_stuck(NOW + RESEND_WAIT);
        assert_eq!(origin.unsent(1 << 20).len(), 1);
        assert_eq!(origin.deadline(), Some(NOW + RESEND_WAIT * 3));
    }

    #[test]
    fn one_gap_causes_one_resend() {
        let mut origin = origin();
        origin.take(&submission(3));
        origin.sent(NOW, 3);
        origin.gap_seen(NOW);
        assert_eq!(origin.unsent(1 << 20).len(), 3);
        origin.take(&submission(1));
        assert_eq!(origin.sent(NOW, 4), 3, "one of them is new");
        origin.gap_seen(NOW);
        assert!(origin.unsent(1 << 20).is_empty(), "the second entry shows the same gap");
    }
}
