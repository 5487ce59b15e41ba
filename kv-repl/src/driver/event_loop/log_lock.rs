//! Lets the leader's program compute commands from the state at the end of the log.
//!
//! ```text
//!  Free --request--> Draining --log applied--> Granted --time is up--> Lapsed
//!   ^                `------ other writes wait ------'                   |
//!   `------------------ append, release, or a new term ------------------'
//! ```
//!
//! A lock *behind* the commands of an earlier one does not drain: the program knows their result.
//! It is granted only while they are the end of the log, so any other write ends such a chain.
//!
//! Holding other writes is only for liveness. Safety rests on two rules:
//!
//! - Commands are appended only if the log still ends with the entry that the program has seen. By
//!   log matching, they are applied to exactly that state, or never.
//! - They are never proposed again. They take numbers in this node's session, and whatever would
//!   send them again sends a `SKIP` in their place.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tracing::debug;

use super::Task;
use super::time::Reading;
use crate::driver::config::COMMAND_BYTES_MAX;
use crate::driver::lock::{AppendId, DerivedCommand, Grant, LockStep, OnAppended};
use crate::driver::receipts::ReceiptId;
use crate::driver::state::replicated::SessionCommand;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::Forward;
use crate::planted::{Mistake, rule};
use crate::raft::Role;
use crate::types::{EntryId, Kind, Member, Term, kind};

/// The lock of the log, and what waits for it.
#[derive(Default)]
pub(super) struct LockState {
    stage: Stage,
    /// The term of `stage`.
    term: Term,
    requests: VecDeque<Request>,
    /// Writes of other nodes. Each node limits its unanswered ones.
    held: Vec<(Member, Forward)>,
    /// The last commands that were appended, and their last entry.
    appended: Option<(AppendId, EntryId)>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Free,
    Draining(Request),
    Granted(Granted, Duration),
    /// Other writes go on, but the lock is still good if there are none.
    Lapsed(Granted),
}

struct Request {
    number: u64,
    hold_max: Duration,
    behind: Option<AppendId>,
    reply: oneshot::Sender<Grant>,
}

#[derive(Clone, Copy)]
struct Granted {
    number: u64,
    last: EntryId,
    time: Reading,
}

impl LockState {
    /// Whether other writes wait.
    pub(super) fn holds_writes(&self) -> bool {
        matches!(self.stage, Stage::Draining(_) | Stage::Granted(..))
    }

    /// Whether a program is computing commands from the state at the end of the log.
    pub(super) fn is_granted(&self) -> bool {
        matches!(self.stage, Stage::Granted(..))
    }

    pub(super) fn hold(&mut self, from: Member, forward: Forward) {
        self.held.push((from, forward));
    }

    /// Whether writes of other nodes wait. Later ones must not overtake them.
    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// When the lock lapses.
    pub(super) fn deadline(&self) -> Option<Duration> {
        if let Stage::Granted(_, until) = self.stage { Some(until) } else { None }
    }

    /// Ends the lock with this number, or forgets its request. Returns it if it was granted.
    fn end(&mut self, number: u64) -> Option<Granted> {
        self.requests.retain(|request| request.number != number);
        let (present, granted) = match &self.stage {
            Stage::Free => return None,
            Stage::Draining(request) => (request.number, None),
            Stage::Granted(granted, _) | Stage::Lapsed(granted) => (granted.number, Some(*granted)),
        };
        if present != number {
            return None;
        }
        self.stage = Stage::Free;
        granted
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    pub(super) fn handle_lock_step(&mut self, now: Duration, number: u64, step: LockStep) {
        let was_locked = self.lock.holds_writes();
        match step {
            LockStep::Request { hold_max, behind, reply } => {
                self.lock.requests.push_back(Request { number, hold_max, behind, reply });
            }
            LockStep::Release => drop(self.lock.end(number)),
            LockStep::Append { commands, on_appended } => {
                if let Some(granted) = self.lock.end(number) {
                    self.append_derived(now, granted, &commands, on_appended);
                }
            }
        }
        self.pass_held_writes(now, was_locked);
    }

    /// Ends a lock whose time or term is over, and proposes the writes that need not wait any more.
    pub(super) fn expire_lock(&mut self, now: Duration) {
        let was_locked = self.lock.holds_writes();
        match self.lock.stage {
            _ if self.raft.role() != Role::Leader || self.raft.term() != self.lock.term => {
                self.lock.stage = Stage::Free
            }
            Stage::Granted(granted, until) if now >= until => self.lock.stage = Stage::Lapsed(granted),
            _ => {}
        }
        self.pass_held_writes(now, was_locked);
    }

    /// Whether the writes of other nodes wait, for a lock or for its announced request.
    pub(super) fn holds_forwarded(&self) -> bool {
        self.lock.holds_writes() || self.intake.holds_forwarded()
    }

    /// After a lock they wait for nothing else, so that locks and calls cannot starve them in turn.
    fn pass_held_writes(&mut self, now: Duration, was_locked: bool) {
        if !self.holds_forwarded() || was_locked && !self.lock.holds_writes() {
            for (from, forward) in mem::take(&mut self.lock.held) {
                self.propose_forwarded(now, from, &forward);
            }
        }
    }

    /// Begins to hold writes for the next request. This comes after the writes of a turn, so that
    /// one lock after another cannot starve them.
    pub(super) fn begin_lock(&mut self) {
        if self.raft.role() != Role::Leader {
            self.lock.requests.clear();
        } else if !self.lock.holds_writes()
            && let Some(request) = self.lock.requests.pop_front()
        {
            self.lock.stage = Stage::Draining(request);
            self.lock.term = self.raft.term();
        }
    }

    /// Grants the lock if the whole log is applied. During a transfer of leadership it waits.
    pub(super) fn grant_lock(&mut self, now: Duration) {
        let Stage::Draining(Request { behind, .. }) = self.lock.stage else { return };
        let last = self.raft.last();
        let is_known = match behind {
            None => {
                // The program reads the applied state, which must be that at the end of the log.
                rule(Mistake::LockedBeforeApplied, self.shared.applied() == last.index) && self.origin.is_idle()
            }
            Some(behind) => self.lock.appended.is_some_and(|(id, end)| {
                id == behind
                    && end.term == self.raft.term()
                    // The program's copy of the state lacks any entry that has come since.
                    && rule(Mistake::LockedBehindOthers, end == last)
            }),
        };
        let is_open = self.raft.transfer_to().is_none() && self.shared.may_serve() && !self.time.is_unsettled;
        if !is_known || !is_open || self.origin.next_place().is_none() {
            if behind.is_some() {
                self.lock.stage = Stage::Free;
                self.begin_lock();
                self.grant_lock(now);
            }
            return;
        }
        // The lock serves only the requests that have arrived before it is granted.
        if self.intake.is_holding() {
            return;
        }
        let Stage::Draining(Request { number, hold_max, reply, .. }) = mem::take(&mut self.lock.stage) else { return };
        let at = Instant::now();
        let time = self.read_time();
        self.lock.stage = Stage::Granted(Granted { number, last, time }, now.saturating_add(hold_max));
        // If the program has given up, its release follows.
        let _ = reply.send(Grant { last, stamp_ms: time.stamp_ms(), at });
    }

    fn append_derived(
        &mut self,
        now: Duration,
        granted: Granted,
        commands: &[DerivedCommand],
        on_appended: OnAppended,
    ) {
        // The commands have no conditions, so they must follow the state that they were made from.
        let is_valid = rule(Mistake::AppendedAfterOthers, self.raft.last() == granted.last)
            && self.raft.term() == granted.last.term
            && self.shared.may_serve()
            && !self.is_refusing()
            && !self.shared.is_forming.load(Ordering::Acquire)
            && commands.iter().all(|command| self.is_valid_derived(command));
        let Some((session, first)) = self.origin.next_place().filter(|_| is_valid) else { return };
        let numbered = |(sequence, derived): (u64, &DerivedCommand)| {
            SessionCommand::new(kind::COMMAND, session, sequence, derived.command.clone())
        };
        let numbered: Vec<SessionCommand> = (first..).zip(commands).map(numbered).collect();
        let ids: Vec<Option<[u8; ReceiptId::BYTES]>> =
            commands.iter().map(|derived| derived.receipt.as_ref().map(|(id, _)| id.to_bytes())).collect();
        let mut entries: Vec<(Kind, [&[u8]; 2])> = Vec::with_capacity(commands.len());
        for ((derived, id), command) in commands.iter().zip(&ids).zip(&numbered) {
            if let Some((id, (_, note))) = id.as_ref().zip(derived.receipt.as_ref()) {
                entries.push((kind::RECEIPT, [id, note]));
            }
            entries.push((command.kind, command.payload()));
        }
        match self.propose_at(now, granted.time, entries.iter().copied()) {
            Ok(last) => {
                self.lock.appended = Some((AppendId(granted.number), last));
                for (id, _) in commands.iter().filter_map(|derived| derived.receipt.as_ref()) {
                    if let Some(caller) = self.raft.configuration().voter(id.node()) {
                        self.raft.hurry(caller, last.index);
                    }
                }
                on_appended(self.origin.sent_once(now, numbered));
                self.batches.sent_derived(now, self.origin.next_sent());
            }
            Err(error) => debug!(?error, "could not propose derived commands"),
        }
    }

    fn is_valid_derived(&self, derived: &DerivedCommand) -> bool {
        derived.command.len() <= COMMAND_BYTES_MAX
            && derived.receipt.as_ref().is_none_or(|(id, note)| {
                id.term() == self.raft.term() && ReceiptId::BYTES + note.len() <= COMMAND_BYTES_MAX
            })
    }
}
