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
use kv_store::{Excerpt, ReadView};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::postings::Id;
use super::{Allowance, Tables};
use crate::catalog;
use crate::definition::Definition;

/// While the indexer waits for the searches that have the tables, new ones wait too. So it gives up
/// after some time, lets them run twice as long, and then waits longer.
const PATIENCE_MIN: Duration = Duration::from_millis(50);
const PATIENCE_MAX: Duration = Duration::from_secs(1);
/// Long searches must not starve it, so it works as long as it has waited, up to this time.
const STEP_TIME_MAX: Duration = Duration::from_millis(100);

/// The tables of all indexes of a node.
#[derive(Default)]
pub struct Indexer {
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

pub(crate) struct SharedTables {
    definition: Definition,
    tables: RwLock<Tables>,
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
    /// The memory that was reserved when not even new tables fitted.
    refused_bytes: Option<usize>,
    /// Postponed documents take turns, so that a large one holds up no other.
    next_postponed: Id,
    /// When it last gave up waiting for searches, and after how long.
    gave_up: Option<(Instant, Duration)>,
}

#[derive(Clone)]
struct Pass {
    target: Excerpt,
    allowance: Allowance,
    is_from_empty: bool,
}

impl Indexer {
    /// Works towards a state, for up to `steps_count` steps on each index. A step changes at least
    /// one document, and searches on its index wait for it.
    pub fn work(&self, state: ReadView, steps_count: usize, step_time: Duration) -> Progress {
        let mut builders = self.builders.lock();
        self.follow_definitions(&mut builders, &state);
        // A pass of an earlier call ends at an earlier state.
        let least =
            if builders.values().any(|builder| builder.pass.is_some()) { Progress::Busy } else { Progress::Idle };
        builders.values_mut().for_each(|builder| builder.begin_pass(&state));
        // A view makes all writes copy, and an excerpt only those to its keys.
        drop(state);
        let work = |builder: &mut Builder| {
            let mut steps = (0..steps_count).map(|_| builder.step(step_time));
            steps.find(|progress| *progress != Progress::Behind).unwrap_or(Progress::Behind)
        };
        builders.values_mut().map(work).fold(least, Progress::max)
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
        shared.filter(|shared| shared.definition.words == definition.words)
    }

    fn follow_definitions(&self, builders: &mut BTreeMap<Bytes, Builder>, state: &ReadView) {
        let mut earlier = mem::take(builders);
        for name in catalog::names(state) {
            let Some(stored) = catalog::stored(state, &name) else { continue };
            let kept = earlier.remove(&name).filter(|builder| builder.stored == stored);
            let new = || Some(Builder::new(Bytes::copy_from_slice(stored), catalog::find(state, &name).ok()??));
            builders.extend(kept.or_else(new).map(|builder| (name, builder)));
        }
        let shared = builders.iter().map(|(name, builder)| (name.clone(), Arc::clone(&builder.shared))).collect();
        let _dropped_without_lock = mem::replace(&mut *self.shared.lock(), shared);
    }
}

impl Builder {
    fn new(stored: Bytes, definition: Definition) -> Builder {
        let shared = Arc::new(SharedTables { tables: RwLock::new(Tables::new(&definition)), definition });
        Builder { stored, shared, pass: None, refused_bytes: None, next_postponed: 0, gave_up: None }
    }

    fn begin_pass(&mut self, state: &ReadView) {
        if self.pass.is_some() {
            return;
        }
        let reserved_bytes = catalog::reserved_bytes_of(&self.stored, state) as usize;
        self.refused_bytes.take_if(|bytes| bytes.abs_diff(reserved_bytes) > *bytes / 4);
        if self.refused_bytes.is_some() {
            return;
        }
        let target = self.shared.definition.excerpt(state);
        let allowance = Allowance { reserved_bytes, keys_count: target.count() as usize };
        let is_from_empty = self.shared.tables.read().directory.count() == 0;
        self.pass = Some(Pass { target, allowance, is_from_empty });
    }

    fn step(&mut self, time: Duration) -> Progress {
        let Some(pass) = self.pass.take() else { return Progress::Idle };
        let shared = Arc::clone(&self.shared);
        let (before, may_resume) = {
            let tables = shared.tables.read();
            (tables.excerpt.clone(), has_room_for_postponed(&tables, pass.allowance))
        };
        let mut changes = before.changes_to(&pass.target).peekable();
        let has_changes = changes.peek().is_some();
        if !has_changes && !may_resume {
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
        if has_changes { progress.max(Progress::Busy) } else { progress }
    }

    fn lock<'a>(&mut self, shared: &'a SharedTables) -> Option<RwLockWriteGuard<'a, Tables>> {
        let patience = match self.gave_up {
            Some((at, waited)) if at.elapsed() < 2 * waited => return shared.tables.try_write(),
            Some((_, waited)) => (2 * waited).min(PATIENCE_MAX),
            None => PATIENCE_MIN,
        };
        let tables = shared.tables.try_write_for(patience);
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

    /// Empties tables that are too large. Mostly, many of their documents have been deleted.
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
