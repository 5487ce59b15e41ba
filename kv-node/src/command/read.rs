//! Reads of the state, and reads at a position of the log.
//!
//! Most reads run on the state of this node, after a barrier. A read between two writes of a
//! pipeline, or in a transaction, must see the first write and not the second one. It becomes ops
//! in the log ([`LoggedRead`]). Their outcomes are the pairs of the keys it needs, and it then runs
//! on a view that has only these.

use std::cell::Cell;
use std::ops::Deref;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_store::{Failure, Op, Outcome, PairRef, ReadView};

use crate::monitor::counters::Lookups;
use crate::node::Node;
use crate::node::errors::reply_to_write;
use crate::resp::Frame;
use crate::spec::{Flags, Request};

/// The number of keys of a read that looks at all of them, or takes long for another reason.
pub(super) const LONG: usize = 1 << 20;

/// The replicated clock may be so old when a reply tells the time.
const CLOCK_AGE_MAX_MS: u64 = 5;

/// The state, as reads see it. Counts the keys that they look up.
pub(crate) struct CountedView<'a> {
    view: &'a ReadView,
    lookups: &'a Lookups,
    found: Cell<u64>,
    missed: Cell<u64>,
}

impl<'a> CountedView<'a> {
    pub(crate) fn new(view: &'a ReadView, lookups: &'a Lookups) -> CountedView<'a> {
        CountedView { view, lookups, found: Cell::default(), missed: Cell::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<PairRef<'_>> {
        let pair = self.view.get(key);
        let count = if pair.is_some() { &self.found } else { &self.missed };
        count.set(count.get() + 1);
        pair
    }
}

/// For everything that is no lookup of one key.
impl Deref for CountedView<'_> {
    type Target = ReadView;

    fn deref(&self) -> &ReadView {
        self.view
    }
}

impl Drop for CountedView<'_> {
    fn drop(&mut self) {
        for (total, more) in [(&self.lookups.found, self.found.get()), (&self.lookups.missed, self.missed.get())] {
            if more > 0 {
                total.fetch_add(more, Relaxed);
            }
        }
    }
}

/// A read of the state.
pub(crate) struct Read {
    /// How many keys it may read. Long reads use a view of their own, so that they do not delay
    /// apply.
    pub(crate) keys_count: usize,
    /// Whether the reply depends on the time, as that of `TTL` does.
    pub(crate) tells_time: bool,
    run: Box<dyn FnOnce(&CountedView<'_>) -> Frame + Send>,
}

impl Read {
    pub(super) fn new(keys_count: usize, run: impl FnOnce(&CountedView<'_>) -> Frame + Send + 'static) -> Read {
        Read { keys_count, tells_time: false, run: Box::new(run) }
    }

    /// A read whose reply depends on the time.
    pub(super) fn timed(self) -> Read {
        Read { tells_time: true, ..self }
    }

    /// Reads the state, and returns the reply.
    pub(crate) fn run(self, view: &CountedView<'_>) -> Frame {
        (self.run)(view)
    }
}

/// The keys that a request uses.
pub(crate) enum KeyUse {
    Read(Vec<Bytes>),
    Write(Vec<Bytes>),
    /// It uses keys that it does not name.
    Unnamed,
}

/// The keys that a request uses, and how.
pub(crate) fn key_use(request: Request<'_>) -> KeyUse {
    let writes = request.has_flag(Flags::WRITE);
    match request.keys() {
        None => KeyUse::Unnamed,
        Some(keys) if writes => KeyUse::Write(keys),
        Some(keys) => KeyUse::Read(keys),
    }
}

/// A read that happens at a position of the log.
pub(crate) struct LoggedRead {
    read: Read,
    keys: Vec<Bytes>,
}

impl LoggedRead {
    /// A read of these keys.
    pub(crate) fn new(read: Read, keys: Vec<Bytes>) -> LoggedRead {
        LoggedRead { read, keys }
    }

    /// The ops that read what it needs. In a transaction they stand among others.
    pub(crate) fn ops(&self) -> impl Iterator<Item = Op<'_>> {
        let clock = self.read.tells_time.then_some(Op::Clock);
        self.keys.iter().map(|key| Op::Get { key }).chain(clock)
    }

    /// The ops as one.
    pub(crate) fn op(&self) -> Bytes {
        let mut ops: Vec<Op<'_>> = self.ops().collect();
        let op = match ops.len() {
            1 => ops.remove(0),
            _ => Op::Transaction { conditions: Vec::new(), then: ops, otherwise: Vec::new(), failure: Failure::GoOn },
        };
        op.encode().expect("reads of a few keys are within all limits").into()
    }

    /// The reply, from the outcome of [`op`](LoggedRead::op).
    pub(crate) fn reply(self, outcome: Outcome, lookups: &Lookups) -> Frame {
        match outcome {
            Outcome::Transaction { outcomes, .. } => self.reply_from(&mut outcomes.into_iter(), lookups),
            Outcome::Value(_) | Outcome::Integer(_) => self.reply_from(&mut std::iter::once(outcome), lookups),
            refused => reply_to_write(refused),
        }
    }

    /// The reply, from the outcomes of [`ops`](LoggedRead::ops).
    pub(crate) fn reply_from(self, outcomes: &mut impl Iterator<Item = Outcome>, lookups: &Lookups) -> Frame {
        let mut pairs = Vec::with_capacity(self.keys.len());
        for key in &self.keys {
            match outcomes.next() {
                Some(Outcome::Value(pair)) => pairs.extend(pair.map(|pair| (key.clone(), pair))),
                refused => return reply_to_write(refused.unwrap_or(Outcome::Invalid)),
            }
        }
        // The pairs were live when they were read, so without a clock the view has time 0.
        let clock_ms = match self.read.tells_time.then(|| outcomes.next()) {
            None => 0,
            Some(Some(Outcome::Integer(clock_ms))) => clock_ms.unsigned_abs(),
            Some(refused) => return reply_to_write(refused.unwrap_or(Outcome::Invalid)),
        };
        self.read.run(&CountedView::new(&ReadView::of_pairs(clock_ms, pairs), lookups))
    }
}

impl Node {
    /// Whether these reads have to wait for an entry, because their replies depend on time that has
    /// passed since the last one. Only the time stamps of entries decide what has expired: judged
    /// by the clock of one node, a lock could be taken that all others still see.
    pub(crate) fn needs_time<'a>(&self, reads: impl Iterator<Item = (&'a Read, Request<'a>)> + Clone) -> bool {
        let now_ms = self.backend.clock_ms();
        let is_due = self.backend.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms);
        if !is_due && !reads.clone().any(|(read, _)| read.tells_time) {
            return false;
        }
        let mut needs_time = false;
        self.backend.read(&mut |view| {
            let has_expired = |key: &Bytes| view.get(key).is_some_and(|pair| pair.is_expired(now_ms));
            let concerns = |(read, request): (&Read, Request<'_>)| {
                read.tells_time && now_ms > view.clock_ms() + CLOCK_AGE_MAX_MS
                    || is_due && request.keys().is_none_or(|keys| keys.iter().any(has_expired))
            };
            needs_time = now_ms > view.clock_ms() && reads.clone().any(concerns);
        });
        needs_time
    }
}
