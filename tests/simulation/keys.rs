//! The state of a few keys, as far as their clients can know it: keys that expire, and transactions
//! that change several of them under conditions.
//!
//! A key expires some time after the entry that has set it. Only an answer tells the time of that
//! entry, and some operations have none. And a leader whose time is behind extends a TTL, up to
//! twice its length. So the state has the range of times in which such a key may expire, until a
//! read shows its deadline.

use std::collections::BTreeMap;

use kv_store::Version;
use kv_store::integrity::Sum;

/// What a transaction requires of a key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expected {
    Absent,
    Value(String),
    /// The version that a client has read, with the value of that version. No value is written
    /// twice, so both say the same.
    Version(Version, Option<String>),
}

impl Expected {
    fn value(&self) -> Option<&str> {
        match self {
            Expected::Absent => None,
            Expected::Value(value) => Some(value),
            Expected::Version(_, value) => value.as_deref(),
        }
    }
}

/// What a transaction does to a key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Write {
    Put(String, Expiry),
    Expire(Expiry),
    Delete,
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Never,
    At(u64),
    /// So many milliseconds after the entry.
    After(u64),
}

/// A transaction. Its keys are numbers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Change {
    pub(crate) conditions: Vec<(usize, Expected)>,
    /// One condition on the range of all keys, with this sum, stands for `conditions`.
    pub(crate) range: Option<Sum>,
    pub(crate) writes: Vec<(usize, Write)>,
    /// Its last op fails, so nothing may change.
    pub(crate) fails: bool,
    /// Clusters below this feature level refuse it.
    pub(crate) level: u16,
}

/// All keys of an object, as a read shows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) time_ms: u64,
    pub(crate) pairs: Vec<Option<SeenPair>>,
    /// The sum of the range of all keys.
    pub(crate) sum: Sum,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeenPair {
    pub(crate) value: String,
    pub(crate) deadline_ms: Option<u64>,
    pub(crate) version: Version,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Keys {
    /// The replicated clock has reached this time.
    time_ms: u64,
    /// The cluster has reached this feature level. It never goes back.
    level: u16,
    pairs: BTreeMap<usize, Pair>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pair {
    value: String,
    deadline: Deadline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Deadline {
    Never,
    At(u64),
    /// From the first time to the second.
    Between(u64, u64),
    /// A TTL from a time that is unknown, but not before `since_ms`.
    After {
        since_ms: u64,
        after_ms: u64,
    },
}

impl Deadline {
    /// The first time at which the pair may be gone.
    fn earliest_ms(self) -> u64 {
        match self {
            Deadline::Never => u64::MAX,
            Deadline::At(deadline_ms) | Deadline::Between(deadline_ms, _) => deadline_ms,
            Deadline::After { since_ms, after_ms } => since_ms.saturating_add(after_ms),
        }
    }

    /// Whether a read at this time can show this deadline.
    fn can_be(self, deadline_ms: Option<u64>, time_ms: u64) -> bool {
        match (self, deadline_ms) {
            (Deadline::Never, None) => true,
            (Deadline::Never, Some(_)) | (_, None) => false,
            (_, Some(seen_ms)) if seen_ms <= time_ms => false,
            (Deadline::At(deadline_ms), Some(seen_ms)) => deadline_ms == seen_ms,
            (Deadline::Between(first_ms, last_ms), Some(seen_ms)) => (first_ms..=last_ms).contains(&seen_ms),
            (Deadline::After { after_ms, .. }, Some(seen_ms)) => {
                (self.earliest_ms()..=time_ms.saturating_add(2 * after_ms)).contains(&seen_ms)
            }
        }
    }
}

impl Keys {
    /// The value of a key that does not expire.
    pub(crate) fn value(&self, key: usize) -> Option<&str> {
        self.pairs.get(&key).map(|pair| &pair.value[..])
    }

    /// The state after the key was set to this value, or removed.
    pub(crate) fn with(&self, key: usize, value: Option<String>) -> Keys {
        let mut next = self.clone();
        match value {
            Some(value) => next.pairs.insert(key, Pair { value, deadline: Deadline::Never }),
            None => next.pairs.remove(&key),
        };
        next
    }

    /// The state after a read; `None` if it contradicts the state.
    pub(crate) fn after_read(&self, seen: &Seen) -> Option<Keys> {
        let mut next = self.at(Some(seen.time_ms))?;
        for (key, seen_pair) in seen.pairs.iter().enumerate() {
            match (next.pairs.get_mut(&key), seen_pair) {
                (None, None) => {}
                (None, Some(_)) => return None,
                (Some(pair), None) if pair.deadline.earliest_ms() <= seen.time_ms => drop(next.pairs.remove(&key)),
                (Some(_), None) => return None,
                (Some(pair), Some(seen_pair)) => {
                    if pair.value != seen_pair.value || !pair.deadline.can_be(seen_pair.deadline_ms, seen.time_ms) {
                        return None;
                    }
                    pair.deadline = seen_pair.deadline_ms.map_or(Deadline::Never, Deadline::At);
                }
            }
        }
        Some(next)
    }

    /// The state after a transaction whose conditions held or not, at a time that may be unknown;
    /// `None` if that contradicts the state.
    pub(crate) fn after_change(&self, change: &Change, held: bool, time_ms: Option<u64>) -> Option<Keys> {
        let mut next = self.at(time_ms)?;
        next.level = next.level.max(change.level);
        if !held {
            let mut conditions = change.conditions.iter();
            // A range also counts as changed while expired pairs of any object wait for removal.
            let may_fail =
                change.range.is_some() || conditions.any(|(key, expected)| next.may_fail(*key, expected, time_ms));
            return may_fail.then_some(next);
        }
        if change.fails || !change.conditions.iter().all(|(key, expected)| next.may_hold(*key, expected, time_ms)) {
            return None;
        }
        for (key, expected) in &change.conditions {
            if expected.value().is_none()
                && let Some(gone) = next.pairs.remove(key)
            {
                // It was gone, so at least that much time has passed.
                next.time_ms = next.time_ms.max(gone.deadline.earliest_ms());
            }
        }
        for (key, write) in &change.writes {
            next.write(*key, write, time_ms);
        }
        next.remove_expired();
        Some(next)
    }

    /// The state after a transaction whose answer is unknown, if it has changed anything.
    pub(crate) fn after_unknown(&self, change: &Change) -> Keys {
        self.after_change(change, true, None).unwrap_or_else(|| self.clone())
    }

    /// The state after a transaction that the cluster does not know yet.
    pub(crate) fn after_refusal(&self, change: &Change) -> Option<Keys> {
        (self.level < change.level).then(|| self.clone())
    }

    /// The state after a transaction that was undone because its last op failed; `None` if that
    /// cannot be.
    pub(crate) fn after_undo(&self, change: &Change) -> Option<Keys> {
        let may_hold = change.conditions.iter().all(|(key, expected)| self.may_hold(*key, expected, None));
        let level = self.level.max(change.level);
        (change.fails && may_hold).then(|| Keys { level, ..self.clone() })
    }

    /// The state at a later time; `None` if the time is earlier. Without a time, any may have
    /// passed.
    fn at(&self, time_ms: Option<u64>) -> Option<Keys> {
        let mut next = self.clone();
        if let Some(time_ms) = time_ms {
            if time_ms < self.time_ms {
                return None;
            }
            next.time_ms = time_ms;
            next.remove_expired();
        }
        Some(next)
    }

    fn remove_expired(&mut self) {
        let now_ms = self.time_ms;
        self.pairs.retain(|_, pair| match pair.deadline {
            Deadline::At(last_ms) | Deadline::Between(_, last_ms) => last_ms > now_ms,
            Deadline::Never | Deadline::After { .. } => true,
        });
    }

    fn may_hold(&self, key: usize, expected: &Expected, time_ms: Option<u64>) -> bool {
        match (self.pairs.get(&key), expected.value()) {
            (None, expected) => expected.is_none(),
            (Some(pair), None) => may_be_gone(pair, time_ms),
            (Some(pair), Some(value)) => pair.value == value,
        }
    }

    fn may_fail(&self, key: usize, expected: &Expected, time_ms: Option<u64>) -> bool {
        match (self.pairs.get(&key), expected.value()) {
            (None, expected) => expected.is_some(),
            (Some(_), None) => true,
            (Some(pair), Some(value)) => pair.value != value || may_be_gone(pair, time_ms),
        }
    }

    fn write(&mut self, key: usize, write: &Write, time_ms: Option<u64>) {
        let since_ms = self.time_ms;
        let deadline = |expiry| match (expiry, time_ms) {
            (Expiry::Never, _) => Deadline::Never,
            (Expiry::At(deadline_ms), _) => Deadline::At(deadline_ms),
            (Expiry::After(after_ms), Some(time_ms)) => Deadline::Between(time_ms + after_ms, time_ms + 2 * after_ms),
            (Expiry::After(after_ms), None) => Deadline::After { since_ms, after_ms },
        };
        match write {
            Write::Put(value, expiry) => {
                self.pairs.insert(key, Pair { value: value.clone(), deadline: deadline(*expiry) });
            }
            Write::Expire(expiry) => {
                if let Some(pair) = self.pairs.get_mut(&key) {
                    pair.deadline = deadline(*expiry);
                }
            }
            Write::Delete => drop(self.pairs.remove(&key)),
        }
    }
}

/// Whether the pair may have expired at this time, or at any later time than that of the state.
fn may_be_gone(pair: &Pair, time_ms: Option<u64>) -> bool {
    pair.deadline != Deadline::Never && time_ms.is_none_or(|time_ms| pair.deadline.earliest_ms() <= time_ms)
}
