//! The calls that wait for a key to be written.
//!
//! A write wakes only the calls of its keys. Calls that take what they find stand in a
//! [line](crate::collections::Wait::line), of which only the first is *active*. Otherwise each new
//! element would make all of them write to the log.
//!
//! No wake-up is lost, because a call is woken when it becomes active, and then reads the state
//! again. Any later write finds it here. So it does not matter why its predecessor has left.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::journal::WriteRequest;
use super::shared::lock;
use crate::base::space::Space;
use crate::op::Op;
use crate::op::effects::Effect;

#[derive(Debug, Default)]
pub(super) struct Waiters(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_key: HashMap<Bytes, Lines>,
    added_count: u64,
}

/// The calls of one key, by line and by order of arrival. Calls without a line are all active.
type Lines = BTreeMap<Option<u64>, BTreeMap<u64, Arc<Signal>>>;

#[derive(Debug, Default)]
struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

/// One waiting call. Dropping it passes its turn on.
pub(super) struct Waiter<'a> {
    waiters: &'a Waiters,
    key: Bytes,
    line: Option<u64>,
    number: u64,
    signal: Arc<Signal>,
}

impl Waiters {
    pub(super) fn add(&self, key: Bytes, line: Option<u64>) -> Waiter<'_> {
        let state = &mut *lock(&self.0);
        state.added_count += 1;
        let signal = Arc::<Signal>::default();
        let calls = state.by_key.entry(key.clone()).or_default().entry(line).or_default();
        if line.is_none() || calls.is_empty() {
            signal.set();
        }
        calls.insert(state.added_count, signal.clone());
        Waiter { waiters: self, key, line, number: state.added_count, signal }
    }

    /// Wakes the active calls of the keys that an applied request may have written.
    pub(super) fn wake_for(&self, request: &WriteRequest) {
        let WriteRequest::Ops { encoded, .. } = request else { return };
        let state = lock(&self.0);
        if state.by_key.is_empty() {
            return;
        }

        for op in encoded.iter().filter_map(|op| Op::decode(op).ok()) {
            // The last part of a sequence runs the earlier ones, whose keys it does not name.
            let inner = if let Op::UnderRules { op, .. } = &op { &**op } else { &op };
            let mut has_unnamed_keys = matches!(inner, Op::Part { is_last: true, .. });
            op.for_each_effect(&mut |effect| match effect {
                Effect::Key(Space::ZERO, key, _) => state.by_key.get(key).into_iter().for_each(wake_active),
                Effect::Swap(..) => has_unnamed_keys = true,
                // No call waits for a removal.
                Effect::Key(..) | Effect::Range(..) | Effect::AllSpaces | Effect::Message => {}
            });
            if has_unnamed_keys {
                state.by_key.values().for_each(wake_active);
            }
        }
    }

    /// Wakes all calls, because the store refuses writes from now on.
    pub(super) fn wake_all(&self) {
        let state = lock(&self.0);
        state.by_key.values().flat_map(Lines::values).flat_map(BTreeMap::values).for_each(|signal| signal.set());
    }
}

fn wake_active(lines: &Lines) {
    for (line, calls) in lines {
        let active_count = if line.is_some() { 1 } else { calls.len() };
        calls.values().take(active_count).for_each(|signal| signal.set());
    }
}

impl Signal {
    fn set(&self) {
        if !std::mem::replace(&mut *lock(&self.is_set), true) {
            self.changed.notify_one();
        }
    }
}

impl Waiter<'_> {
    /// Sleeps until it is woken, or for at most `left`. An active call also wakes after `due_in`.
    pub(super) fn sleep(&self, due_in: Duration, left: Duration) {
        let timeout = if self.is_active() { due_in.min(left) } else { left };
        let woken = self.signal.changed.wait_timeout_while(lock(&self.signal.is_set), timeout, |is_set| !*is_set);
        let (mut is_set, _) = woken.unwrap_or_else(PoisonError::into_inner);
        *is_set = false;
    }

    fn is_active(&self) -> bool {
        self.line.is_none() || lock(&self.waiters.0).by_key[&self.key][&self.line].keys().next() == Some(&self.number)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let by_key = &mut lock(&self.waiters.0).by_key;
        let lines = by_key.get_mut(&self.key).expect("it was added");
        let calls = lines.get_mut(&self.line).expect("it was added");
        calls.remove(&self.number);
        match calls.first_key_value() {
            Some((next, signal)) if self.line.is_some() && *next > self.number => signal.set(),
            Some(_) => {}
            None => drop(lines.remove(&self.line)),
        }
        if lines.is_empty() {
            by_key.remove(&self.key);
        }
    }
}
