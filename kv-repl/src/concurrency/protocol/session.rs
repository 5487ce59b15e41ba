//! The holder's side of a lease: which write is next, what its outcome means, and until when the
//! lease is certain. Times are those of any monotonic clock.
//!
//! One write is pending at a time. If its outcome is unknown, the same command is sent again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kv_store::limits::KEY_BYTES_MAX;
use kv_store::memory::LEASE_PREFIX;
use kv_store::{OpError, Outcome, StoredValue};

use super::step::{self, KeyEdit, LockWrite, Record, Request};
use super::{LEASE_BYTES_MAX, LEASE_KEYS_MAX, LEASE_TTL_MAX, LEASE_TTL_MIN, Queue};
use crate::StoreError;
use crate::concurrency::LeaseError;
use crate::types::Index;

/// A key can expire early by the skew between correct clocks, and a clock that is off by 50 ms may
/// count as correct.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(100);
/// This fraction of the TTL is left for the holder to stop, and for the drift of its clock.
const MARGIN_DIVISOR: u32 = 10;
const RENEWALS_PER_TTL: u32 = 3;
/// If writes take this fraction of the TTL, there is hardly time for a request between two
/// renewals: it would wait forever, or delay the second one until the lease has lapsed.
const SLOW_DIVISOR: u32 = 4;

/// A request for a new lease. Its command must be sent only once.
#[derive(Debug)]
pub struct Grant {
    id: u64,
    ttl_ms: u64,
    sent_at: Duration,
}

impl Grant {
    /// A request that is about to be sent. `id` is a random number.
    pub fn new(id: u64, ttl: Duration, now: Duration) -> Result<Grant, LeaseError> {
        Grant::check_ttl(ttl)?;
        Ok(Grant { id, ttl_ms: ttl.as_millis() as u64, sent_at: now })
    }

    pub(crate) fn check_ttl(ttl: Duration) -> Result<(), LeaseError> {
        if (LEASE_TTL_MIN..=LEASE_TTL_MAX).contains(&ttl) { Ok(()) } else { Err(LeaseError::InvalidTtl(ttl)) }
    }

    /// The command for the store.
    pub fn command(&self) -> Bytes {
        step::grant(&self.key(), self.ttl_ms)
    }

    fn key(&self) -> Bytes {
        [LEASE_PREFIX, format!("{:016x}", self.id).as_bytes()].concat().into()
    }

    /// The session of the lease. After [`LeaseError::Expired`], a request with a new id may work:
    /// the outcome came too late, or the id was in use.
    pub fn answer<R>(self, outcome: Outcome, now: Duration) -> Result<Session<R>, LeaseError> {
        let Outcome::Transaction { mut outcomes, .. } = outcome else { return Err(refusal(outcome)) };
        let Some(Outcome::Value(Some(pair))) = outcomes.pop() else { return Err(LeaseError::Expired) };
        let mut session = Session {
            id: self.id,
            ttl_ms: self.ttl_ms,
            record: record_of(self.key(), &pair),
            renewed_at: self.sent_at,
            is_slow: false,
            phase: Phase::Live,
            keys: BTreeMap::new(),
            keys_bytes: 0,
            requests: VecDeque::new(),
            pending: None,
            writes_count: 0,
            places_count: 0,
            detached_count: 0,
        };
        session.note_renewed(self.sent_at, now);
        session.certain_until(now)?;
        Ok(session)
    }
}

/// A granted lease. `R` identifies the caller of a request, and is returned with its result. It is
/// dropped without a result if the lease ends, or if the key of the request is no longer attached.
pub struct Session<R> {
    id: u64,
    ttl_ms: u64,
    record: Record,
    /// No later than when the last confirmed renewal was sent.
    renewed_at: Duration,
    /// The last renewal was slow, so the next request is sent as part of a renewal.
    is_slow: bool,
    phase: Phase,
    keys: BTreeMap<Bytes, Attached>,
    /// The sum of [`Attached::bytes`].
    keys_bytes: usize,
    requests: VecDeque<Request<R>>,
    pending: Option<Pending<R>>,
    writes_count: u64,
    places_count: u64,
    detached_count: u64,
}

/// `Live` -> `Revoking` -> `Over`, or `Live` -> `Over`.
enum Phase {
    Live,
    Revoking,
    Over(LeaseError),
}

struct Attached {
    /// The entry in which this lease last wrote the key. A later version is another client's.
    written: Index,
    bytes: usize,
}

struct Pending<R> {
    step: LockWrite<R>,
    keys: Vec<(Bytes, Index)>,
    /// The first attempt.
    write: Write,
}

/// One attempt to execute a command.
#[derive(Clone, Debug)]
pub struct Write {
    /// The command for the store.
    pub command: Bytes,
    /// No later than when this attempt is sent.
    pub sent_at: Duration,
    /// An outcome after this time is of no use.
    pub useful_until: Duration,
    number: u64,
}

/// What the holder of a session must do.
#[derive(Debug)]
pub enum Next {
    /// Send this, and pass its outcome to [`Session::answer`]. If there is none, ask again.
    Write(Write),
    /// Ask again at this time, or after a new request.
    WaitUntil(Duration),
    /// Nothing: the lease has ended.
    Over,
}

impl<R> Session<R> {
    /// The TTL of the lease.
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// The time until which the lease certainly exists. After one error, there are only errors.
    pub fn certain_until(&self, now: Duration) -> Result<Duration, LeaseError> {
        match &self.phase {
            Phase::Live if now < self.lapses_at() => Ok(self.lapses_at()),
            Phase::Live => Err(LeaseError::Expired),
            Phase::Revoking => Err(LeaseError::Revoked),
            Phase::Over(reason) => Err(reason.clone()),
        }
    }

    /// The same for an attached key.
    pub fn key_certain_until(&self, key: &[u8], now: Duration) -> Result<Duration, LeaseError> {
        let until = self.certain_until(now)?;
        if self.keys.contains_key(key) { Ok(until) } else { Err(LeaseError::KeyRemoved) }
    }

    fn lapses_at(&self) -> Duration {
        self.renewed_at + self.ttl() - self.ttl() / MARGIN_DIVISOR - CLOCK_SKEW_MAX
    }

    /// Why the session has ended, if it has nothing left to write.
    pub fn ending(&self) -> Option<&LeaseError> {
        if let Phase::Over(reason) = &self.phase { Some(reason) } else { None }
    }

    /// How many keys other clients have deleted or overwritten.
    pub fn detached_count(&self) -> u64 {
        self.detached_count
    }

    /// Requests a new place at the end of a queue, and returns its key.
    pub fn enqueue(&mut self, queue: &Queue, value: Bytes, reply: R) -> Result<Bytes, LeaseError> {
        self.places_count += 1;
        let key = queue.key(self.id, self.places_count);
        self.put(key.clone(), value, reply)?;
        Ok(key)
    }

    /// Requests that a key is set and attached.
    pub fn put(&mut self, key: Bytes, value: Bytes, reply: R) -> Result<(), LeaseError> {
        self.admit(Request { key, change: KeyEdit::Put(value), reply })
    }

    /// Requests a new value for an attached key.
    pub fn replace(&mut self, key: Bytes, value: Bytes, reply: R) -> Result<(), LeaseError> {
        self.admit(Request { key, change: KeyEdit::Replace(value), reply })
    }

    /// Requests that an attached key is deleted, and cancels its requests that were not sent.
    pub fn remove(&mut self, key: Bytes, reply: R) {
        self.requests.retain(|request| request.key != key);
        let may_exist = self.keys.contains_key(&key) || self.pending_request().is_some_and(|sent| sent.key == key);
        if may_exist && matches!(self.phase, Phase::Live) {
            self.requests.push_back(Request { key, change: KeyEdit::Remove, reply });
        }
    }

    /// Ends the lease for its holder now, and requests that its keys are deleted.
    pub fn revoke(&mut self, now: Duration) {
        self.end_if_lapsed(now);
        if matches!(self.phase, Phase::Live) {
            self.phase = Phase::Revoking;
            self.requests.clear();
        }
    }

    /// Writes nothing more. The keys remain until they expire.
    pub fn end(&mut self, reason: LeaseError) {
        if self.ending().is_none() {
            (self.phase, self.pending) = (Phase::Over(reason), None);
            self.requests.clear();
            self.keys.clear();
            self.keys_bytes = 0;
        }
    }

    /// A lapsed lease is not revoked: the holder needs the rest of the TTL to stop.
    fn end_if_lapsed(&mut self, now: Duration) {
        if now >= self.lapses_at() {
            self.end(LeaseError::Expired);
        }
    }

    fn pending_request(&self) -> Option<&Request<R>> {
        self.pending.as_ref()?.step.request()
    }

    fn admit(&mut self, request: Request<R>) -> Result<(), LeaseError> {
        if request.key.len() > KEY_BYTES_MAX {
            return Err(StoreError::Op(OpError::KeyTooLong { bytes: request.key.len() }).into());
        }
        // A value that is being replaced does not count twice. The new one may be refused, though.
        let new_bytes = request.bytes().unwrap_or(0);
        let attached = match self.keys.get(&request.key) {
            Some(old) => (self.keys.len(), self.keys_bytes + new_bytes.saturating_sub(old.bytes)),
            None => (self.keys.len() + 1, self.keys_bytes + new_bytes),
        };
        let waiting = self.requests.iter().chain(self.pending_request()).filter_map(Request::bytes);
        let (count, bytes) = waiting.fold(attached, |(count, sum), bytes| (count + 1, sum + bytes));
        if count > LEASE_KEYS_MAX || bytes > LEASE_BYTES_MAX {
            return Err(LeaseError::Full);
        }
        if matches!(self.phase, Phase::Live) {
            self.requests.push_back(request);
        }
        Ok(())
    }

    /// What to do now.
    pub fn next(&mut self, now: Duration) -> Next {
        self.end_if_lapsed(now);
        if self.ending().is_some() {
            return Next::Over;
        }
        if let Some(pending) = &self.pending {
            return Next::Write(Write { sent_at: now, ..pending.write.clone() });
        }
        let renew_at = self.renewed_at + self.ttl() / RENEWALS_PER_TTL;
        let step = if matches!(self.phase, Phase::Revoking) {
            LockWrite::Revoke
        } else if let Some(request) = self.is_slow.then(|| self.next_request()).flatten() {
            // If the request fails, so does this renewal. Then the next one must go alone.
            self.is_slow = false;
            LockWrite::RenewWith(request)
        } else if now >= renew_at {
            LockWrite::Renew
        } else if let Some(request) = self.next_request() {
            LockWrite::Request(request)
        } else {
            return Next::WaitUntil(renew_at);
        };
        Next::Write(self.begin(step, now))
    }

    fn next_request(&mut self) -> Option<Request<R>> {
        std::iter::from_fn(|| self.requests.pop_front())
            .find(|request| matches!(request.change, KeyEdit::Put(_)) || self.keys.contains_key(&request.key))
    }

    fn begin(&mut self, step: LockWrite<R>, now: Duration) -> Write {
        let written = |key: &Bytes| (key.clone(), self.keys.get(key).map_or(Index::ZERO, |attached| attached.written));
        let keys: Vec<_> = match &step {
            LockWrite::Renew | LockWrite::Revoke => self.keys.keys().map(written).collect(),
            LockWrite::Request(request) => vec![written(&request.key)],
            LockWrite::RenewWith(request) => {
                let others = self.keys.keys().filter(|key| **key != request.key);
                std::iter::once(&request.key).chain(others).map(written).collect()
            }
        };
        self.writes_count += 1;
        let command = step.command(self.writes_count, &self.record, self.ttl_ms, &keys);
        let write = Write { command, sent_at: now, useful_until: self.lapses_at(), number: self.writes_count };
        self.pending = Some(Pending { step, keys, write: write.clone() });
        write
    }

    /// Takes the outcome of an attempt. Returns the result of a request that it completes.
    pub fn answer(&mut self, write: &Write, outcome: Outcome, now: Duration) -> Option<(R, Result<(), LeaseError>)> {
        self.end_if_lapsed(now);
        let pending = self.pending.take_if(|pending| pending.write.number == write.number)?;
        let Outcome::Transaction { held, mut outcomes } = outcome else {
            return self.fail(pending.step, refusal(outcome));
        };
        let Some(Outcome::Value(Some(pair))) = outcomes.pop() else {
            self.end(if matches!(self.phase, Phase::Revoking) { LeaseError::Revoked } else { LeaseError::Expired });
            return None;
        };
        self.record = record_of(self.record.key.clone(), &pair);
        let is_executed = pair.value == write.number.to_be_bytes()[..];
        if is_executed {
            // If this attempt was refused, any other may have been the executed one.
            self.note_executed(&pending, if held { write.sent_at } else { pending.write.sent_at }, now);
        }
        for ((key, _), outcome) in pending.keys.iter().zip(&outcomes) {
            self.detach_if_taken(key, outcome);
        }
        let (LockWrite::Request(request) | LockWrite::RenewWith(request)) = pending.step else { return None };
        if !is_executed {
            self.requests.push_front(request);
            return None;
        }
        // The outcome of a retry has only a read of the key, which has detached it if it is gone.
        let is_removed = outcomes.first().is_some_and(was_absent)
            || (matches!(request.change, KeyEdit::Replace(_)) && !self.keys.contains_key(&request.key));
        Some((request.reply, if is_removed { Err(LeaseError::KeyRemoved) } else { Ok(()) }))
    }

    /// Only a write that needs memory can fail while the lease goes on.
    fn fail(&mut self, step: LockWrite<R>, error: LeaseError) -> Option<(R, Result<(), LeaseError>)> {
        match step {
            LockWrite::Request(request) | LockWrite::RenewWith(request) if request.bytes().is_some() => {
                Some((request.reply, Err(error)))
            }
            _ => {
                self.end(error);
                None
            }
        }
    }

    fn note_executed(&mut self, pending: &Pending<R>, sent_at: Duration, now: Duration) {
        let written = self.record.version.index;
        if pending.step.renews() {
            self.note_renewed(sent_at, now);
            self.keys.values_mut().for_each(|attached| attached.written = written);
        }
        let Some(request) = pending.step.request() else { return };
        self.forget(&request.key);
        if let Some(bytes) = request.bytes() {
            self.keys.insert(request.key.clone(), Attached { written, bytes });
            self.keys_bytes += bytes;
        }
    }

    fn forget(&mut self, key: &[u8]) {
        self.keys_bytes -= self.keys.remove(key).map_or(0, |attached| attached.bytes);
    }

    fn note_renewed(&mut self, sent_at: Duration, now: Duration) {
        self.renewed_at = sent_at;
        self.is_slow = now.saturating_sub(sent_at) >= self.ttl() / SLOW_DIVISOR;
    }

    /// Forgets a key that another client has deleted or written, as a read or a change of it shows.
    fn detach_if_taken(&mut self, key: &[u8], outcome: &Outcome) {
        let Some(attached) = self.keys.get(key) else { return };
        let is_taken = match outcome {
            Outcome::Value(pair) => pair.as_ref().is_none_or(|pair| pair.version.index > attached.written),
            changed => was_absent(changed),
        };
        if is_taken {
            self.forget(key);
            self.detached_count += 1;
        }
    }
}

fn was_absent(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::NotDone | Outcome::Count(0))
}

fn record_of(key: Bytes, pair: &StoredValue) -> Record {
    // Only a foreign write can remove the TTL. Keys that are attached then expire at once.
    Record { key, version: pair.version, deadline_ms: pair.deadline_ms.unwrap_or(0) }
}

fn refusal(outcome: Outcome) -> LeaseError {
    match outcome {
        Outcome::Failed { outcome, .. } => StoreError::Refused(*outcome).into(),
        outcome => StoreError::Refused(outcome).into(),
    }
}
