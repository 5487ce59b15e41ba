//! Reads of the state, and reads at a position of the log.
//!
//! Most reads run on the state of this node, after a barrier. A read before a write of its
//! pipeline or transaction must not see that write. So that both can be sent at once, it becomes
//! ops in the log ([`LoggedRead`]). Their outcomes are the values of the keys it needs, and it
//! then runs on a view with only these. Large strings and collections are shared with the store.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_node_resp::{Frame, FrameExt};
use kv_node_search::{Question, aliases, catalog};
use kv_node_util::blocking::block;
use kv_store::transactions::Failure;
use kv_store::unstable::{ReadViewExt, length_of};
use kv_store::{Kind, Op, Outcome, ReadView, Space, StoredValueRef, WrongType};

use crate::command::spec::Request;
use crate::memory::eviction::Uses;
use crate::monitor::counters::{Hits, Lookups};
use crate::node::Node;
use crate::replication::backend::Backend;
use crate::replication::errors::reply_to_write;

/// The number of keys of a read that looks at all of them, or takes long for another reason.
pub(crate) const LONG: usize = 1 << 20;

/// Reads of up to this cost do not delay other tasks or apply.
pub(crate) const QUICK_COST_MAX: usize = 256;

/// The replicated clock may be so old when a reply tells the time.
const CLOCK_AGE_MAX_MS: u64 = 5;

pub(super) const TOO_MANY_ELEMENTS: &str =
    "ERR the elements exceed the size limit of replies (--max-request-memory): ask for fewer at a time";

/// One database, as reads see it. Counts the keys that they look up.
pub(crate) struct CountedView<'a> {
    state: &'a ReadView,
    space: Cell<Space>,
    /// Whether it has only the parts of the values that its read has asked for.
    has_parts: bool,
    /// The memory that its replies do not share with the store.
    copied_bytes: Cell<usize>,
    /// The limit of `copied_bytes`, above which further reads are refused.
    pub(super) copied_bytes_max: usize,
    /// How long its searches have waited for their turn.
    pub(crate) waited: Duration,
    uses: &'a Uses,
    lookups: &'a Lookups,
    /// The hits and misses in `space` that `lookups` lacks.
    hits: Cell<Hits>,
}

impl<'a> CountedView<'a> {
    pub(crate) fn new(state: &'a ReadView, node: &'a Node) -> CountedView<'a> {
        CountedView {
            state,
            space: Cell::default(),
            has_parts: false,
            copied_bytes: Cell::new(0),
            copied_bytes_max: node.options.request_bytes_max,
            waited: Duration::ZERO,
            uses: &node.eviction.uses,
            lookups: &node.counters.lookups,
            hits: Cell::default(),
        }
    }

    /// Counts the view's replies together with earlier ones of this size.
    pub(crate) fn after(self, copied_bytes: usize) -> CountedView<'a> {
        self.copied_bytes.set(copied_bytes);
        self
    }

    pub(crate) fn copied_bytes(&self) -> usize {
        self.copied_bytes.get()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<StoredValueRef<'_>> {
        let stored = self.state.get_in(self.space.get(), key);
        let mut hits = self.hits.get();
        *if stored.is_some() { &mut hits.found } else { &mut hits.missed } += 1;
        self.hits.set(hits);
        stored
    }

    fn select(&self, space: Space) {
        if space != self.space.get() {
            self.lookups.add(self.space.replace(space), self.hits.take());
        }
    }

    /// Counts a use of a key that the request does not name, for eviction.
    pub(super) fn note_use(&self, key: &[u8]) {
        self.uses.note(self.space.get(), &[key]);
    }

    /// Looks up a key for a command on strings.
    pub(super) fn string(&self, key: &[u8]) -> Result<Option<StoredValueRef<'_>>, WrongType> {
        match self.get(key) {
            Some(stored) if stored.kind() != Kind::String => Err(WrongType),
            present => Ok(present),
        }
    }

    /// All keys of the database.
    pub(super) fn database(&self) -> ReadView {
        self.state.space(self.space.get())
    }

    /// The whole state.
    pub(super) fn state(&self) -> &ReadView {
        self.state
    }
}

impl Drop for CountedView<'_> {
    fn drop(&mut self) {
        self.lookups.add(self.space.get(), self.hits.get());
    }
}

/// A read of the state.
pub(crate) struct Read {
    pub(super) cost: Cost,
    /// Whether the reply depends on the time, as that of `TTL` does.
    pub(crate) tells_time: bool,
    /// The database of its keys.
    pub(crate) space: Space,
    /// What should be done before it runs. It also works without.
    pub(crate) preparation: Option<BoxFuture<'static, ()>>,
    /// Set if it is a search, which has a queue and a time limit of its own.
    pub(crate) question: Option<Question>,
    extent: Extent,
    run: Box<dyn FnOnce(&CountedView<'_>) -> Frame + Send>,
}

/// How long a read takes, counted in keys. Long reads use a view of their own, so that they do not
/// delay apply.
pub(super) enum Cost {
    Fixed(usize),
    /// The cost depends on the size of collections in this database of the state.
    Measured(Measure),
}

type Measure = Box<dyn Fn(&ReadView, Space) -> usize + Send>;

impl From<usize> for Cost {
    fn from(keys_count: usize) -> Cost {
        Cost::Fixed(keys_count)
    }
}

impl Cost {
    pub(super) fn measured(measure: impl Fn(&ReadView, Space) -> usize + Send + 'static) -> Cost {
        Cost::Measured(Box::new(measure))
    }

    pub(super) fn of(&self, state: &ReadView, space: Space) -> usize {
        match self {
            Cost::Fixed(keys_count) => *keys_count,
            Cost::Measured(measure) => measure(state, space),
        }
    }

    pub(super) fn map(self, change: impl Fn(usize) -> usize + Send + 'static) -> Cost {
        Cost::measured(move |state, space| change(self.of(state, space)))
    }
}

/// What a read needs of the keys that its request names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Values,
    /// A range of bytes of the values, as in `GETRANGE`. An op that reads it holds no large value,
    /// which the next write would have to copy.
    Part(i64, i64),
    /// The length of a value of this type.
    Length(Kind),
    /// The elements of collections.
    Elements,
    /// The read needs more than the keys that its request names.
    State,
    /// The whole database, and the definition of the search index in the first argument.
    Index,
}

impl Read {
    pub(super) fn new(cost: impl Into<Cost>, run: impl FnOnce(&CountedView<'_>) -> Frame + Send + 'static) -> Read {
        Read {
            cost: cost.into(),
            tells_time: false,
            space: Space::ZERO,
            preparation: None,
            question: None,
            extent: Extent::Values,
            run: Box::new(run),
        }
    }

    /// A read that fails if a key has the wrong type.
    pub(super) fn typed(
        cost: impl Into<Cost>,
        run: impl FnOnce(&CountedView<'_>) -> Result<Frame, WrongType> + Send + 'static,
    ) -> Read {
        Read::new(cost, move |view| run(view).unwrap_or_else(|error| reply_to_write(error.into())))
    }

    /// A read of the bytes from `first` to `last` of one value.
    pub(super) fn of_part(
        key: Bytes,
        (first, last): (i64, i64),
        run: impl FnOnce(Option<StoredValueRef<'_>>) -> Frame + Send + 'static,
    ) -> Read {
        let read = Read::typed(1, move |view| {
            Ok(run(view.string(&key)?.map(|stored| if view.has_parts { stored } else { stored.part(first, last) })))
        });
        Read { extent: Extent::Part(first, last), ..read }
    }

    /// A read of the length of one value.
    pub(super) fn of_length(key: Bytes, kind: Kind, node: &Node) -> Read {
        let extent = match kind {
            _ if node.replication.is_upgraded() => Extent::Length(kind),
            Kind::String => Extent::Values,
            _ => Extent::Elements,
        };
        Read { extent, ..Read::typed(1, move |view| length_of(view.get(&key), kind).map(Frame::count)) }
    }

    /// A read that looks at no value.
    pub(super) fn without_values(self) -> Read {
        Read { extent: Extent::Part(1, 0), ..self }
    }

    /// A read that looks at the elements of collections.
    pub(super) fn of_elements(self) -> Read {
        Read { extent: Extent::Elements, ..self }
    }

    pub(crate) fn cost_in(&self, state: &ReadView) -> usize {
        self.cost.of(state, self.space)
    }

    /// Its cost, if that does not depend on the state.
    pub(crate) fn fixed_cost(&self) -> Option<usize> {
        if let Cost::Fixed(keys_count) = self.cost { Some(keys_count) } else { None }
    }

    /// Its cost in the present state of this node.
    pub(crate) fn estimate(&self, node: &Node) -> usize {
        self.fixed_cost().unwrap_or_else(|| node.backend.with_state(|state| self.cost_in(state)))
    }

    /// Whether it needs no more than strings or a length, so that it copies no elements.
    pub(crate) fn is_on_strings(&self) -> bool {
        matches!(self.extent, Extent::Values | Extent::Part(..) | Extent::Length(_))
    }

    /// Whether it can be a [`LoggedRead`], if its request names its keys.
    pub(crate) fn can_be_logged(&self) -> bool {
        self.is_on_strings() || self.extent == Extent::Elements
    }

    /// A read of more than the keys that its request names.
    pub(super) fn of_state(self) -> Read {
        Read { extent: Extent::State, ..self }
    }

    /// A read of the search index that its request names.
    pub(super) fn of_index(self) -> Read {
        Read { extent: Extent::Index, ..self }
    }

    /// The keys of the system space that it reads in a state, beside the keys of its database.
    pub(crate) fn system_keys(&self, request: Request<'_>, state: &ReadView) -> Vec<Vec<u8>> {
        let Some(name) = request.args.get(1).filter(|_| self.extent == Extent::Index) else { return Vec::new() };
        let mut keys = vec![catalog::key_of(name)];
        if state.get_in(Space::SYSTEM, &keys[0]).is_none() {
            keys.push(aliases::key_of(name));
            keys.extend(aliases::index_of(state, name).map(catalog::key_of));
        }
        keys
    }

    /// A read whose reply depends on the time.
    pub(super) fn timed(self) -> Read {
        Read { tells_time: true, ..self }
    }

    /// The keys that it reads; `None` if its request does not name them.
    pub(crate) fn keys(&self, request: Request<'_>) -> Option<Vec<Bytes>> {
        request.keys().filter(|_| !matches!(self.extent, Extent::State | Extent::Index))
    }

    /// The ops that read what it needs of its keys.
    fn ops<'a>(&self, keys: &'a [Bytes]) -> impl Iterator<Item = Op<'a>> {
        let get = |key| match self.extent {
            Extent::Part(first, last) => Op::GetRange { key, first, last },
            Extent::Length(kind) => Op::GetLength { key, kind },
            Extent::Values => Op::Get { key },
            Extent::Elements | Extent::State | Extent::Index => Op::GetElements { key },
        };
        let clock = self.tells_time.then_some(Op::Clock);
        keys.iter().map(move |key| get(key).in_space(self.space)).chain(clock)
    }

    /// The size of what the outcomes of these ops share with this state.
    pub(crate) fn logged_bytes(&self, keys: &[Bytes], state: &ReadView) -> u64 {
        let bytes_of = |stored: StoredValueRef<'_>| match self.extent {
            Extent::Part(first, last) => stored.part(first, last).value.len() as u64,
            Extent::Length(_) => 0,
            Extent::Values => stored.value.len() as u64,
            Extent::Elements | Extent::State | Extent::Index => stored.size_bytes(),
        };
        keys.iter().filter_map(|key| state.get_in(self.space, key)).map(bytes_of).sum()
    }

    /// One encoded op that reads what it needs of its keys, for a [`LoggedRead`].
    pub(crate) fn op(&self, keys: &[Bytes]) -> Bytes {
        let mut ops: Vec<Op<'_>> = self.ops(keys).collect();
        let op = match ops.len() {
            1 => ops.remove(0),
            _ => Op::Transaction {
                conditions: Vec::new(),
                then: ops,
                otherwise: Vec::new(),
                failure: Failure::GoOnWithinLimits,
            },
        };
        op.encode().expect("reads of a few keys are within all limits").into()
    }

    /// Reads the state, and returns the reply.
    pub(crate) fn run(self, view: &CountedView<'_>) -> Frame {
        view.select(self.space);
        let before_bytes = view.copied_bytes.get();
        if before_bytes > view.copied_bytes_max {
            return Frame::error(TOO_MANY_ELEMENTS);
        }
        let reply = (self.run)(view);
        view.copied_bytes.set(before_bytes + reply.owned_bytes());
        reply
    }
}

/// A read that happens at a position of the log.
pub(crate) struct LoggedRead {
    pub(super) read: Read,
    pub(super) keys: Vec<Bytes>,
}

impl LoggedRead {
    /// A read of these keys.
    pub(crate) fn new(read: Read, keys: Vec<Bytes>) -> LoggedRead {
        LoggedRead { read, keys }
    }

    /// The ops that read what it needs. In a transaction they stand among others.
    pub(crate) fn ops(&self) -> impl Iterator<Item = Op<'_>> {
        self.read.ops(&self.keys)
    }

    /// The reply, from the outcome of [`Read::op`].
    pub(crate) fn reply(self, outcome: Outcome, node: &Node) -> Frame {
        match outcome {
            Outcome::Transaction { outcomes, .. } => self.reply_from(&mut outcomes.into_iter(), node, 0),
            Outcome::Value(_) | Outcome::Length(_) | Outcome::Integer(_) => {
                self.reply_from(&mut std::iter::once(outcome), node, 0)
            }
            refused => reply_to_write(refused),
        }
    }

    /// The reply, from the outcomes of [`ops`](LoggedRead::ops). Earlier replies of its
    /// transaction take `copied_bytes`.
    pub(crate) fn reply_from(
        self,
        outcomes: &mut impl Iterator<Item = Outcome>,
        node: &Node,
        copied_bytes: usize,
    ) -> Frame {
        let mut pairs = Vec::with_capacity(self.keys.len());
        for key in &self.keys {
            match outcomes.next() {
                // The outcome decides, because a proxy's request may have run at another level.
                Some(Outcome::Length(length)) => {
                    node.counters.lookups.add(self.read.space, Hits { found: 1, missed: 0 });
                    return Frame::count(length);
                }
                Some(Outcome::Value(stored)) => pairs.extend(stored.map(|stored| (key.clone(), stored))),
                refused => return reply_to_write(refused.unwrap_or(Outcome::Invalid)),
            }
        }
        // The pairs were live when they were read, so without a clock the view has time 0.
        let clock_ms = if self.read.tells_time {
            match outcomes.next() {
                Some(Outcome::Integer(clock_ms)) => clock_ms.unsigned_abs(),
                refused => return reply_to_write(refused.unwrap_or(Outcome::Invalid)),
            }
        } else {
            0
        };
        if copied_bytes > node.options.request_bytes_max && !self.read.is_on_strings() {
            return Frame::error(TOO_MANY_ELEMENTS);
        }
        let state = ReadView::of_pairs(clock_ms, pairs);
        let mut view = CountedView::new(&state, node);
        view.has_parts = true;
        // The estimate may have been low, because the writes before the read had not happened yet.
        let is_long = self.read.cost.of(&state, Space::ZERO) > QUICK_COST_MAX && !self.read.is_on_strings();
        let database = self.read.space;
        let run = || (self.read.run)(&view);
        let reply = if is_long { block(run) } else { run() };

        // The view has the pairs in database 0, whichever they were read from.
        node.counters.lookups.add(database, view.hits.take());
        reply
    }
}

/// Whether these reads have to wait for an entry, because their replies depend on time that has
/// passed since the last one. Only the time stamps of entries decide what has expired: judged
/// by the clock of one node, a lock could be taken that all others still see.
pub(crate) fn needs_time<'a>(
    backend: &dyn Backend,
    reads: impl Iterator<Item = (&'a Read, Request<'a>)> + Clone,
) -> bool {
    let deadline_ms = backend.next_deadline_ms();
    let tells_time = reads.clone().any(|(read, _)| read.tells_time);
    if deadline_ms.is_none() && !tells_time {
        return false;
    }
    let now_ms = backend.clock_ms();
    let is_due = deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms);
    if !is_due && !tells_time {
        return false;
    }
    backend.with_state(|view| {
        let concerns = |(read, request): (&Read, Request<'_>)| {
            let next_ms = |key: &Bytes| view.get_in(read.space, key)?.next_expiry_ms();
            let has_expired = |key: &Bytes| next_ms(key).is_some_and(|next_ms| next_ms <= now_ms);
            read.tells_time && now_ms > view.clock_ms() + CLOCK_AGE_MAX_MS
                || is_due && read.keys(request).is_none_or(|keys| keys.iter().any(has_expired))
        };
        now_ms > view.clock_ms() && reads.clone().any(concerns)
    })
}
