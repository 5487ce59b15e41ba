//! The keys that hold or wait for one lock, in the order in which they were created.

use bytes::Bytes;
use kv_store::memory::RESERVED_PREFIX;
use kv_store::{ReadView, StoredValueRef};

/// The queue of a mutex or an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    prefix: Bytes,
}

/// The position of a key in its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Turn {
    /// It holds the lock.
    First {
        /// The fencing token: the index of the entry that created the key.
        token: u64,
    },
    /// It waits. Nothing changes for it before this key, its predecessor, is gone.
    After(Bytes),
    /// It is not in the queue.
    Absent,
}

impl Queue {
    /// The queue of the mutex with this name.
    pub fn of_mutex(name: &[u8]) -> Queue {
        Queue::new("mutex", name)
    }

    /// The queue of the election with this name.
    pub fn of_election(name: &[u8]) -> Queue {
        Queue::new("election", name)
    }

    /// Because of the length, the prefix of one name never covers the keys of another.
    fn new(kind: &str, name: &[u8]) -> Queue {
        Queue { prefix: [RESERVED_PREFIX, format!("{kind}/{}/", name.len()).as_bytes(), name, b"/"].concat().into() }
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    pub(super) fn key(&self, lease: u64, number: u64) -> Bytes {
        [self.prefix(), format!("{lease:016x}-{number}").as_bytes()].concat().into()
    }

    /// The pair that holds the lock.
    pub(crate) fn first<'a>(&self, view: &'a ReadView) -> Option<StoredValueRef<'a>> {
        view.prefix(&self.prefix).map(|(_, pair)| pair).min_by_key(|pair| pair.created)
    }

    /// The position of a key in this state.
    pub fn turn(&self, view: &ReadView, key: &[u8]) -> Turn {
        let Some(own) = view.get(key) else { return Turn::Absent };
        let earlier = view.prefix(&self.prefix).filter(|(_, pair)| pair.created < own.created);
        match earlier.max_by_key(|(_, pair)| pair.created) {
            Some((predecessor, _)) => Turn::After(Bytes::copy_from_slice(predecessor)),
            None => Turn::First { token: own.created.get() },
        }
    }
}
