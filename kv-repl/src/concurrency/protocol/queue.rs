//! The keys that hold or wait for one lock, in the order in which they were created.
//!
//! The names of the keys say nothing about that order, so only a scan of the queue finds it. An
//! [`Order`] remembers the result. It stays true, because later keys join at the end, and a key
//! that is gone never returns. So one scan serves all waiters that it has found.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_store::memory::RESERVED_PREFIX;
use kv_store::{ReadView, StoredValueRef};

use crate::types::Index;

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
    /// It waits. Nothing changes for it before this earlier key is gone.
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

    /// The position of a key in this state.
    pub fn turn(&self, view: &ReadView, key: &[u8]) -> Turn {
        Order::default().turn(self, view, key)
    }
}

/// The known keys of one queue. All views that it is given must be of one history.
#[derive(Default)]
pub(crate) struct Order {
    /// Each key with the entry that created it. Some may be gone.
    keys: BTreeSet<(Index, Bytes)>,
    /// No key that this entry or an earlier one created is missing, unless it is gone.
    complete_until: Index,
    #[cfg(test)]
    visits_count: usize,
}

impl Order {
    /// The position of a key in this state. It waits for the nearest earlier key that is known.
    pub(crate) fn turn(&mut self, queue: &Queue, view: &ReadView, key: &[u8]) -> Turn {
        let Some(own) = view.get(key) else { return Turn::Absent };
        // The next waiter can wait for this key without a scan.
        self.keys.insert((own.created, Bytes::copy_from_slice(key)));
        loop {
            match self.keys.range(..(own.created, Bytes::new())).next_back().cloned() {
                // The view has the later key, so it is not too old to have this one.
                Some(earlier) if self.find(view, &earlier).is_some() => return Turn::After(earlier.1),
                Some(_) => {}
                None if own.created <= self.complete_until => return Turn::First { token: own.created.get() },
                None => self.scan(queue, view),
            }
        }
    }

    /// The pair that holds the lock. The view must be no older than any earlier one, and the order
    /// must not be used for [`Order::turn`].
    pub(crate) fn first<'a>(&mut self, queue: &Queue, view: &'a ReadView) -> Option<StoredValueRef<'a>> {
        loop {
            if self.keys.is_empty() {
                self.scan(queue, view);
            }
            let first = self.keys.first()?.clone();
            if let Some(pair) = self.find(view, &first) {
                return Some(pair);
            }
        }
    }

    /// The pair of a known key. It forgets a key that is gone.
    fn find<'a>(&mut self, view: &'a ReadView, known: &(Index, Bytes)) -> Option<StoredValueRef<'a>> {
        self.note_visit();
        let pair = view.get(&known.1).filter(|pair| pair.created == known.0);
        if pair.is_none() {
            self.keys.remove(known);
        }
        pair
    }

    fn scan(&mut self, queue: &Queue, view: &ReadView) {
        for (key, pair) in view.prefix(&queue.prefix) {
            self.note_visit();
            self.keys.insert((pair.created, Bytes::copy_from_slice(key)));
            self.complete_until = self.complete_until.max(pair.created);
        }
    }

    fn note_visit(&mut self) {
        #[cfg(test)]
        {
            self.visits_count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use kv_store::{Op, Store};
    use proptest::prelude::*;

    use super::*;

    /// A queue in a store, and its keys in their true order.
    struct Scene {
        queue: Queue,
        store: Store,
        last: Index,
        keys: VecDeque<Bytes>,
    }

    impl Scene {
        fn new() -> Scene {
            let queue = Queue::of_mutex(b"lock");
            Scene { queue, store: Store::new([7; 32]), last: Index::ZERO, keys: VecDeque::new() }
        }

        fn apply(&mut self, op: &Op<'_>) {
            self.last = self.last.next();
            self.store.apply(self.last, 0, &op.encode().unwrap());
        }

        fn join(&mut self) -> Bytes {
            let key = self.queue.key(self.last.get().wrapping_mul(0x9e37_79b9_7f4a_7c15), 1);
            self.apply(&Op::Append { key: &key, value: b"v" });
            self.keys.push_back(key.clone());
            key
        }

        fn leave(&mut self, position: usize) {
            let key = self.keys.remove(position).unwrap();
            self.apply(&Op::Take { key: &key });
        }
    }

    #[test]
    fn a_hand_over_visits_a_few_keys_however_many_wait() {
        const WAITERS: usize = 100;
        let mut scene = Scene::new();
        let [mut order, mut observed] = [(); 2].map(|()| Order::default());
        for round in 0..4 * WAITERS {
            let key = scene.join();
            order.turn(&scene.queue, &scene.store, &key);
            if round >= WAITERS {
                scene.leave(0);
                assert!(matches!(order.turn(&scene.queue, &scene.store, &scene.keys[0]), Turn::First { .. }));
                assert!(observed.first(&scene.queue, &scene.store).is_some());
            }
        }
        let counts = [order.visits_count, observed.visits_count];
        assert!(counts.iter().all(|count| *count <= 4 * 4 * WAITERS), "{counts:?}");
    }

    proptest! {
        /// Some keys are of other nodes, and never ask. Some waiters ask with an old view.
        #[test]
        fn only_the_oldest_key_is_first(steps in proptest::collection::vec(any::<[u8; 4]>(), 100)) {
            let mut scene = Scene::new();
            let [mut order, mut observed] = [(); 2].map(|()| Order::default());
            let mut states = Vec::new();
            for [action, leaving, age, asking] in steps.into_iter().map(|step| step.map(usize::from)) {
                if scene.keys.is_empty() || action % 9 < 5 {
                    scene.join();
                } else {
                    scene.leave(leaving % scene.keys.len());
                }
                let created = |key: &Bytes| scene.store.get(key).unwrap().created;
                let first = observed.first(&scene.queue, &scene.store).map(|pair| pair.created);
                assert_eq!(first, scene.keys.front().map(created));

                states.push((scene.store.view(), scene.keys.clone()));
                let (view, keys) = &states[states.len().saturating_sub(1 + age % 4)];
                let Some(key) = keys.get(asking % keys.len().max(1)) else { continue };
                let earlier = || keys.iter().take_while(|other| *other != key);
                match order.turn(&scene.queue, view, key) {
                    Turn::First { .. } => assert!(earlier().all(|other| !scene.keys.contains(other))),
                    Turn::After(awaited) => assert!(earlier().any(|other| *other == awaited)),
                    Turn::Absent => panic!("the view has the key"),
                }
            }
        }
    }
}
