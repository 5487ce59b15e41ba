//! Brings the tables of all indexes of a node up to date, in short steps.
//!
//! A *pass* takes the tables from their excerpt to a later one, in key order. After each step their
//! excerpt is the later one up to some key, and the earlier one from there on. So a search can use
//! them at any time, also while they are built: that is a pass from the empty excerpt.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_util::Backoff;
use kv_store::unstable::Excerpt;
use kv_store::unstable::memory::SpaceLimits;
use kv_store::{ReadView, Space};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::postings::Id;
use super::{Allowance, DOCUMENT_BYTES_MAX, Tables};
use crate::catalog;
use crate::definition::Definition;
use crate::planted::{self, Mistake};

/// While the indexer waits for the searches that have the tables, new ones wait too. So it gives up
/// after some time, lets them run twice as long, and then waits longer.
const PATIENCE: Backoff = Backoff::new(Duration::from_millis(50), PATIENCE_MAX);
const PATIENCE_MAX: Duration = Duration::from_secs(1);
/// Long searches must not starve it, so it works as long as it has waited, up to this time.
const STEP_TIME_MAX: Duration = Duration::from_millis(100);

/// The tables of all indexes of a node.
pub struct Indexer {
    /// The memory for reading one document while there is no memory limit.
    document_bytes_max: usize,
    shared: Mutex<BTreeMap<Bytes, Arc<SharedTables>>>,
    /// By the name of their index. Only [`Indexer::work`] locks them.
    builders: Mutex<BTreeMap<Bytes, Builder>>,
}

/// What a call of [`Indexer::work`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// No document has changed.
    Idle,
    /// Documents have changed. More work may be possible in a moment.
    Busy,
    /// Work is left, and can go on at once.
    Behind,
}

/// The state of the tables of one index, as of the last call of [`Indexer::work`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// The documents in the tables.
    pub listed_count: u64,
    /// The documents with a value that does not fit its field.
    pub unfit_count: u64,
    /// The documents that stay outside, because they are too large or the tables have no room.
    pub outside_count: u64,
    /// By how many keys the tables have yet to grow in their present pass.
    pub pending_count: u64,
    /// The memory of the tables.
    pub used_bytes: u64,
    /// The memory that counts against the memory limit.
    pub reserved_bytes: u64,
    /// When the last pass that has ended took its state; `None` while the tables are being built.
    pub complete_as_of: Option<Instant>,
}

pub(crate) struct SharedTables {
    definition: Definition,
    tables: RwLock<Tables>,
    /// Apart from the tables, so that a monitor never waits for those.
    figures: Mutex<Figures>,
}

impl SharedTables {
    /// `None` if the indexer keeps them for unusually long.
    pub(crate) fn read(&self) -> Option<RwLockReadGuard<'_, Tables>> {
        self.tables.try_read_for(2 * PATIENCE_MAX)
    }
}

struct Builder {
    /// The definition, as it is stored.
    stored: Bytes,
    shared: Arc<SharedTables>,
    pass: Option<Pass>,
    /// The allowance of the last pass that has begun, and when it has.
    latest: Option<(Allowance, Instant)>,
    /// The memory that was reserved when not even new tables fitted.
    refused_bytes: Option<usize>,
    /// Postponed documents take turns, so that a large one holds up no other.
    next_postponed: Id,
    /// When it last gave up waiting for searches, and after how long.
    gave_up: Option<(Instant, Backoff)>,
}

#[derive(Clone)]
struct Pass {
    target: Excerpt,
    allowance: Allowance,
    is_from_empty: bool,
}

impl Default for Indexer {
    fn default() -> Indexer {
        Indexer::new(DOCUMENT_BYTES_MAX)
    }
}

impl Indexer {
    /// Without a memory limit, its tables get every document that a request with this much memory
    /// can read.
    pub fn new(document_bytes_max: usize) -> Indexer {
        Indexer { document_bytes_max, shared: Mutex::default(), builders: Mutex::default() }
    }

    /// Works towards a state, for up to `steps_count` steps on each index. A step changes at least
    /// one document, and searches on its index wait for it.
    pub fn work(&self, state: ReadView, steps_count: usize, step_time: Duration) -> Progress {
        let mut builders = self.builders.lock();
        self.follow_definitions(&mut builders, &state);
        // A pass of an earlier call ends at an earlier state.
        let least =
            if builders.values().any(|builder| builder.pass.is_some()) { Progress::Busy } else { Progress::Idle };
        builders.values_mut().for_each(|builder| builder.begin_pass(&state, self.document_bytes_max));
        // A view makes all writes copy, and an excerpt only those to its keys.
        drop(state);
        let work = |builder: &mut Builder| {
            let mut steps = (0..steps_count).map(|_| builder.step(step_time));
            let progress = steps.find(|progress| *progress != Progress::Behind).unwrap_or(Progress::Behind);
            builder.publish_figures();
            progress
        };
        builders.values_mut().map(work).fold(least, Progress::max)
    }

    /// The figures of each index that it has seen, in the order of their names.
    pub fn figures(&self) -> Vec<(Bytes, Figures)> {
        self.shared.lock().iter().map(|(name, shared)| (name.clone(), *shared.figures.lock())).collect()
    }

    /// Whether it has no tables.
    pub fn is_empty(&self) -> bool {
        self.shared.lock().is_empty()
    }

    /// Drops all tables.
    pub fn clear(&self) {
        let _dropped_without_lock = mem::take(&mut *self.shared.lock());
        self.builders.lock().clear();
    }

    /// The tables for exactly this definition.
    pub(crate) fn tables_of(&self, definition: &Definition) -> Option<Arc<SharedTables>> {
        let shared = self.shared.lock().get(&definition.name).cloned();
        shared.filter(|shared| {
            let own = &shared.definition.words;
            *own == definition.words || planted::is(Mistake::AlterIgnored) && definition.words.starts_with(own)
        })
    }

    fn follow_definitions(&self, builders: &mut BTreeMap<Bytes, Builder>, state: &ReadView) {
        let mut earlier = mem::take(builders);
        for name in catalog::names(state) {
            let Some(stored) = catalog::stored(state, &name) else { continue };
            let kept = earlier.remove(&name).and_then(|builder| builder.kept_for(stored));
            let new = || Some(Builder::new(Bytes::copy_from_slice(stored), catalog::find(state, &name).ok()??));
            builders.extend(kept.or_else(new).map(|builder| (name, builder)));
        }
        let shared = builders.iter().map(|(name, builder)| (name.clone(), Arc::clone(&builder.shared))).collect();
        let _dropped_without_lock = mem::replace(&mut *self.shared.lock(), shared);
    }
}

impl Builder {
    fn new(stored: Bytes, definition: Definition) -> Builder {
        let tables = RwLock::new(Tables::new(&definition));
        let shared = Arc::new(SharedTables { tables, definition, figures: Mutex::default() });
        Builder { stored, shared, pass: None, latest: None, refused_bytes: None, next_postponed: 0, gave_up: None }
    }

    /// `None` unless its tables suit this stored definition. Another formula changes only their
    /// allowance.
    fn kept_for(mut self, stored: &[u8]) -> Option<Builder> {
        if self.stored != stored {
            catalog::decode(stored).filter(|words| *words == self.shared.definition.words)?;
            self.stored = Bytes::copy_from_slice(stored);
        }
        Some(self)
    }

    fn begin_pass(&mut self, state: &ReadView, document_bytes_max: usize) {
        if self.pass.is_some() {
            return;
        }

        let target = self.shared.definition.excerpt(state);
        let is_limited = state.memory_limit_bytes().or(SpaceLimits::stored_in(state).bytes_of(Space::ZERO)).is_some();
        let reserved_bytes = catalog::reserved_bytes_of(&self.stored, state) as usize;
        let document_bytes_max = if is_limited { DOCUMENT_BYTES_MAX } else { document_bytes_max };
        let allowance =
            Allowance { reserved_bytes, is_limited, keys_count: target.count() as usize, document_bytes_max };
        self.latest = Some((allowance, Instant::now()));

        self.refused_bytes.take_if(|bytes| !is_limited || bytes.abs_diff(reserved_bytes) > *bytes / 4);
        if self.refused_bytes.is_none() {
            let is_from_empty = self.shared.tables.read().directory.ids_count() == 0;
            self.pass = Some(Pass { target, allowance, is_from_empty });
        }
    }

    fn publish_figures(&self) {
        let Some((allowance, began_at)) = self.latest else { return };
        let tables = self.shared.tables.read();
        let missing_count = (allowance.keys_count as u64).saturating_sub(tables.excerpt.count());
        let is_refused = self.refused_bytes.is_some();

        let mut figures = self.shared.figures.lock();
        let earlier = figures.complete_as_of.filter(|_| !self.pass.as_ref().is_some_and(|pass| pass.is_from_empty));
        *figures = Figures {
            listed_count: tables.listed.len(),
            unfit_count: tables.unfit.len(),
            outside_count: if is_refused { missing_count } else { tables.unlisted.len() },
            pending_count: if is_refused { 0 } else { missing_count },
            used_bytes: tables.size_bytes() as u64,
            reserved_bytes: allowance.reserved_bytes as u64,
            complete_as_of: if self.pass.is_none() { Some(began_at) } else { earlier },
        };
    }

    fn step(&mut self, time: Duration) -> Progress {
        let Some(pass) = self.pass.take() else { return Progress::Idle };
        let shared = Arc::clone(&self.shared);
        // A memory limit can come or go while no document changes.
        let (before, has_other_work) = {
            let tables = shared.tables.read();
            let is_misfit = tables.exceed(pass.allowance) || tables.is_limited != pass.allowance.is_limited;
            (tables.excerpt.clone(), is_misfit || has_room_for_postponed(&tables, pass.allowance))
        };
        let mut changes = before.changes_to(&pass.target).peekable();
        let has_changes = changes.peek().is_some();
        if !has_changes && !has_other_work {
            // This frees the nodes that the state has replaced. No search has to wait for that.
            let Some(mut tables) = shared.tables.try_write() else { return Progress::Busy };
            tables.excerpt = pass.target.clone();
            return Progress::Idle;
        }
        let asked_at = Instant::now();
        let Some(mut tables) = self.lock(&shared) else {
            self.pass = Some(pass.clone());
            return Progress::Busy;
        };
        if tables.exceed(pass.allowance) {
            return self.start_over(tables, pass.clone());
        }
        if mem::replace(&mut tables.is_limited, pass.allowance.is_limited) && !pass.allowance.is_limited {
            tables.postponed = tables.unlisted.clone();
        }

        let deadline = Instant::now() + time.max(asked_at.elapsed().min(STEP_TIME_MAX));
        for change in changes {
            tables.change(change, &shared.definition, pass.allowance);
            if tables.exceed(pass.allowance) {
                return self.start_over(tables, pass.clone());
            }
            if Instant::now() >= deadline {
                let next = [change.key, &[0]].concat();
                tables.excerpt = pass.target.range(b"", Some(&next)).followed_by(before.range(&next, None));
                RwLockWriteGuard::unlock_fair(tables);
                self.pass = Some(pass.clone());
                return Progress::Behind;
            }
        }
        tables.excerpt = pass.target.clone();
        let progress = self.resume(&mut tables, &pass, deadline);
        RwLockWriteGuard::unlock_fair(tables);
        if progress == Progress::Behind {
            self.pass = Some(pass.clone());
        }
        if has_changes { progress.max(Progress::Busy) } else { progress }
    }

    fn lock<'a>(&mut self, shared: &'a SharedTables) -> Option<RwLockWriteGuard<'a, Tables>> {
        let patience = match self.gave_up {
            Some((at, waited)) if at.elapsed() < 2 * waited.pause() => return shared.tables.try_write(),
            Some((_, waited)) => waited.after(1),
            None => PATIENCE,
        };
        let tables = shared.tables.try_write_for(patience.pause());
        self.gave_up = tables.is_none().then(|| (Instant::now(), patience));
        tables
    }

    /// Lists postponed documents, until one does not fit.
    fn resume(&mut self, tables: &mut Tables, pass: &Pass, deadline: Instant) -> Progress {
        let mut progress = Progress::Idle;
        while has_room_for_postponed(tables, pass.allowance) {
            let next = tables.postponed.range(self.next_postponed..).next().or(tables.postponed.min());
            let id = next.expect("a document is postponed");
            self.next_postponed = id + 1;
            if !tables.resume(id, &pass.target, &self.shared.definition, pass.allowance) {
                break;
            }
            if Instant::now() >= deadline {
                return Progress::Behind;
            }
            progress = Progress::Busy;
        }
        progress
    }

    /// Empties tables that are too large. Mostly, many of their documents have been deleted, or a
    /// memory limit has been set.
    fn start_over(&mut self, mut tables: RwLockWriteGuard<'_, Tables>, pass: Pass) -> Progress {
        let _dropped_without_lock = mem::replace(&mut *tables, Tables::new(&self.shared.definition));
        drop(tables);
        self.refused_bytes = Some(pass.allowance.reserved_bytes).filter(|_| pass.is_from_empty);
        self.pass = (!pass.is_from_empty).then_some(Pass { is_from_empty: true, ..pass });
        Progress::Behind
    }
}

fn has_room_for_postponed(tables: &Tables, allowance: Allowance) -> bool {
    let is_enough = |bytes| bytes > allowance.reserved_bytes / 32;
    !tables.postponed.is_empty() && tables.room_bytes(allowance).is_some_and(is_enough)
}
