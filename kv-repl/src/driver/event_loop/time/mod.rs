//! The time that a leader stamps entries with. Data expires by these stamps.
//!
//! While a majority's clocks are right, a TTL may run long, but never short:
//!
//! 1. Each node has [bounds] on the true time.
//! 2. The cluster's time [gains](stamps) on the monotonic clock only up to the earliest bound.
//! 3. A leader whose time may be behind extends each TTL by that lag, but at most doubles it.
//! 4. While a TTL runs that is extended by less than the lag, the time gains at double speed at
//!    most. The log [says so](Slew) before it has that TTL.
//! 5. If the clocks of a majority are set, the time [steps](step), and all deadlines move with it.
//!
//! `docs/decisions/0025-a-ttl-never-runs-short.md` has the proof.

mod bounds;
mod stamps;
mod step;

use std::time::Duration;

use bytes::Bytes;
use kv_wal::unstable::Backoff;
use tracing::{info, warn};

use self::bounds::{Bounds, Clocks};
pub(super) use self::stamps::Reading;
use self::stamps::Stamps;
use crate::driver::event_loop::Task;
use crate::driver::ownership::Ownership;
use crate::driver::state::replicated::{COMMAND_HEADER_BYTES, Replicated};
use crate::driver::state::slew::Slew;
use crate::driver::state::step::{FAR_MS, Steps};
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::{Message, Proposal, ReadClock, ReadClockReply};
use crate::planted::{self, Mistake};
use crate::raft::{ProposeError, QUIET_TIMEOUT, Role};
use crate::types::{Entry, EntryId, Kind, Member, kind};

/// The pauses between two requests for the clocks of the peers.
const ASKING: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));
/// A quiet group waits so much longer. Meanwhile the bounds widen by the drift: 12 ms on each side.
const QUIET_PAUSE: Duration = Duration::from_secs(60);
/// The wall clock is read again after so many microseconds.
const UPDATE_AFTER: u64 = 10_000;
/// A clock that is far from the time is reported in the log, and again only after it was so near.
const NEAR_MS: u64 = 5000;

/// The cluster's time, as far as this node knows it.
pub(crate) struct ClusterTime {
    clocks: Clocks,
    stamps: Stamps,
    /// The bounds of the last update, unless there is news of a clock.
    bounds: Option<Bounds>,
    /// Is added to the tokens of this process, so that it takes no reply to an earlier one.
    token_base: u64,
    ask_at: Duration,
    asking: Backoff,
    /// Whether the time was known and within its bounds at the last turn.
    is_steady: bool,
    /// Whether the log says that this node's clock is wrong.
    is_reported: bool,
    /// Whether commands had to wait for a step, or for the clocks that decide about one, when this
    /// node last looked as the leader.
    pub(super) is_unsettled: bool,
}

/// Why commands were not proposed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotProposed {
    #[error(transparent)]
    Refused(#[from] ProposeError),
    #[error("a command has a TTL, but the clocks of a quorum are not known yet")]
    TimeUnknown,
    #[error("a clock was set, and the time may have to step first")]
    TimeUnsettled,
}

impl ClusterTime {
    /// For a process with this nonce, whose state and log have this slew and these steps.
    pub(super) fn new(nonce: u64, slew: Slew, steps: Steps) -> ClusterTime {
        let mut stamps = Stamps::new(slew);
        stamps.steps = steps;
        ClusterTime {
            clocks: Clocks::default(),
            stamps,
            bounds: None,
            token_base: nonce.rotate_left(32),
            ask_at: Duration::ZERO,
            asking: ASKING,
            is_steady: false,
            is_reported: false,
            is_unsettled: false,
        }
    }

    /// Notes entries that go into the log.
    pub(super) fn see(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.stamps.slew.see(entry);
            self.stamps.steps.see(entry);
        }
    }

    /// Notes entries that were lost from the middle of the log.
    pub(super) fn see_repaired(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.stamps.slew.see(entry);
            self.stamps.steps.see_repaired(entry);
        }
    }

    /// Notes a state that was received.
    pub(super) fn see_state<S: StateMachine>(&mut self, state: &Replicated<S>) {
        self.stamps.slew.add(state.slew(), state.stamp_ms());
        state.add_to(&mut self.stamps.steps);
    }

    /// Asks the peers for their clocks at once, and a few times soon after: the first replies may
    /// be lost or slow.
    pub(super) fn ask_at_once(&mut self) {
        self.ask_at = Duration::ZERO;
        self.asking = ASKING;
    }

    /// Reports in the log that this node's clock is wrong, or right again.
    fn report(&mut self) {
        let ahead_ms = self.clocks.ahead_ms();
        if ahead_ms.unsigned_abs() > FAR_MS && !self.is_reported {
            self.is_reported = true;
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            warn!(
                "clock skew: this machine's clock is {} s {direction} the majority of nodes; correct it. Data expires \
                 by the majority's time",
                ahead_ms.unsigned_abs() / 1000
            );
        } else if ahead_ms.unsigned_abs() < NEAR_MS && self.is_reported {
            self.is_reported = false;
            info!("clock skew resolved: this machine's clock agrees with the majority of nodes again");
        }
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// The cluster's time now. The start of the turn is too early for a stamp: a client may have
    /// sent its command since.
    pub(super) fn read_time(&mut self) -> Reading {
        let now = micros(self.host.monotonic());
        if let Some(time) = self.shared.time.manual_ms().map(|ms| ms * 1000) {
            return Reading { time, outage: 0, bounds: Bounds { at: now, earliest: time, latest: time } };
        }
        let bounds = match self.time.bounds {
            Some(bounds) if now < bounds.at + UPDATE_AFTER => bounds.aged(now),
            _ => self.update_bounds(now),
        };
        let is_stamping = self.raft.role() == Role::Leader && !planted::is(Mistake::StampedByOwnClock);
        self.time.stamps.read(bounds, self.raft.stamp_ms(), is_stamping)
    }

    /// Reads the wall clock. The monotonic clock was `since` just before.
    fn update_bounds(&mut self, since: u64) -> Bounds {
        let clock = micros(self.host.wall_clock());
        // Both clocks were rounded down.
        let own = Bounds::measured(since, micros(self.host.monotonic()), clock.saturating_sub(1), clock + 1);
        let configuration = self.raft.configuration();
        let was_in_doubt = self.time.clocks.is_in_doubt();
        self.time.clocks.see_applied(own.at, self.shared.time.applied_ms().saturating_mul(1000));
        let bounds = self.time.clocks.update(self.raft.me(), own, configuration);
        if self.time.clocks.is_in_doubt() && !was_in_doubt {
            self.time.ask_at_once();
        }
        self.time.report();
        *self.time.bounds.insert(if planted::is(Mistake::StampedByOwnClock) { own } else { bounds })
    }

    /// The stamp for an entry without a command.
    pub(super) fn stamp_ms(&mut self) -> u64 {
        self.read_time().stamp_ms()
    }

    /// Tells the handle the time. Returns the stamp, and how long it takes until the next deadline
    /// of the state machine. It may take longer, so look again then.
    pub(super) fn show_time(&mut self) -> (u64, Option<Duration>) {
        let reading = self.read_time();
        let Reading { time, bounds, .. } = reading;
        self.time.is_steady = reading.is_steady();
        // The handle goes on from these values until the next turn.
        let unattended = if self.raft.is_resting() { micros(QUIET_TIMEOUT) } else { 0 };
        let latest = bounds.is_bounded().then(|| bounds.aged(bounds.at + unattended).latest - unattended);
        self.show_distance(reading);
        self.shared.time.set(bounds.at, time, latest, self.time.clocks.ahead_ms());
        let left = self.shared.next_deadline_ms().map(|deadline_ms| {
            let left = Duration::from_millis(deadline_ms).saturating_sub(Duration::from_micros(time));
            if reading.is_catching_up() { left / 2 } else { left }
        });
        (reading.stamp_ms(), left)
    }

    /// Stamps and appends what clients have asked for: the kind of each entry, and its payload in
    /// two parts. Returns the last entry.
    pub(super) fn propose_stamped<'a>(
        &mut self,
        now: Duration,
        entries: impl Iterator<Item = (Kind, [&'a [u8]; 2])> + Clone,
    ) -> Result<EntryId, NotProposed> {
        let reading = self.settle_time(now).ok_or(NotProposed::TimeUnsettled)?;
        self.propose_at(now, reading, entries)
    }

    /// Stamps and appends entries with an earlier reading of the time. No entry must have been
    /// appended since that reading.
    pub(super) fn propose_at<'a>(
        &mut self,
        now: Duration,
        reading: Reading,
        entries: impl Iterator<Item = (Kind, [&'a [u8]; 2])> + Clone,
    ) -> Result<EntryId, NotProposed> {
        let stamp_ms = reading.stamp_ms();
        if reading.lag_ms() == 0 || planted::is(Mistake::TtlNotExtended) {
            return Ok(self.raft.propose_parts(now, stamp_ms, entries)?);
        }
        let mut needed = Slew::default();
        let mut extend = |ttl_ms| reading.extend(ttl_ms, &mut needed);
        let extended = entries.clone().map(|(kind, [_, command])| match kind {
            kind::COMMAND => S::extend_ttls_at(command, stamp_ms, &mut extend),
            kind::OWNED => {
                let (ownership, command) = command.split_at_checked(Ownership::BYTES)?;
                Some([ownership, &S::extend_ttls_at(command, stamp_ms, &mut extend)?].concat().into())
            }
            _ => None,
        });
        let extended: Vec<Option<Bytes>> = extended.collect();
        if !reading.bounds.is_bounded() && extended.iter().any(Option::is_some) {
            return Err(NotProposed::TimeUnknown);
        }
        let slew = self.time.stamps.missing(self.raft.term(), needed);
        let first = slew.map(Slew::proposal);
        let commands = entries
            .zip(&extended)
            .map(|((kind, [header, command]), extended)| (kind, [header, extended.as_deref().unwrap_or(command)]));
        let last = self.raft.propose_parts(now, stamp_ms, first.iter().map(parts_of).chain(commands))?;
        if let Some(slew) = slew {
            self.time.stamps.note_appended(last.term, slew, stamp_ms);
        }
        Ok(last)
    }

    pub(super) fn handle_read_clock(&mut self, from: Member, request: ReadClock) {
        let known = self.time.clocks.known().aged(micros(self.host.monotonic()));
        let reply = ReadClockReply {
            token: request.token,
            wall_clock_us: micros(self.host.wall_clock()),
            earliest_us: known.earliest,
            latest_us: known.latest,
        };
        self.send(from, Message::ReadClockReply(reply));
        // The peer may have had no connection for its last reply.
        if !self.time.clocks.has_measured(from) {
            self.time.ask_at = Duration::ZERO;
        }
    }

    pub(super) fn handle_read_clock_reply(&mut self, from: Member, reply: ReadClockReply) {
        let asked = reply.token.wrapping_sub(self.time.token_base);
        let now = micros(self.host.monotonic());
        if asked > now {
            return;
        }
        self.reach.answered(from.id);
        let asked = if planted::is(Mistake::DelayedClockCountsAsCurrent) { now } else { asked };
        let measured = |earliest, latest| Bounds::measured(asked, now, earliest, latest);
        let clock = measured(reply.wall_clock_us, reply.wall_clock_us.saturating_add(1));
        let time = if self.raft.configuration().is_voter(from) {
            measured(reply.earliest_us, reply.latest_us)
        } else {
            Bounds { at: now, ..Bounds::UNKNOWN }
        };
        self.time.clocks.hear(from, asked, clock, time);
        self.time.bounds = None;
    }

    /// When clocks are compared again.
    pub(super) fn clock_deadline(&self) -> Option<Duration> {
        let may_rest = self.raft.is_resting() && self.time.is_steady && self.time.asking.is_longest();
        self.raft.connected().next().map(|_| self.time.ask_at + if may_rest { QUIET_PAUSE } else { Duration::ZERO })
    }

    /// Asks the peers for their clocks, if that is due.
    pub(super) fn compare_clocks(&mut self, now: Duration) {
        if self.clock_deadline().is_none_or(|at| now < at) {
            return;
        }
        self.time.ask_at = now + self.time.asking.advance();
        let raft = &self.raft;
        let is_kept = |peer| raft.configuration().is_member(peer) || raft.connected().any(|other| other == peer);
        self.time.clocks.retain(is_kept);
        let reading = self.read_time();
        let request = ReadClock { token: self.time.token_base.wrapping_add(reading.bounds.at) };
        for peer in self.raft.connected() {
            self.reach.asked(now, peer.id);
            self.send(peer, Message::ReadClock(request));
        }
    }
}

/// A proposal as [`Task::propose_stamped`] takes it: a command is the second part.
pub(super) fn parts_of(proposal: &Proposal) -> (Kind, [&[u8]; 2]) {
    let (header, command) = proposal.payload.split_at(COMMAND_HEADER_BYTES.min(proposal.payload.len()));
    (proposal.kind, [header, command])
}
