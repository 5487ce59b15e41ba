//! Which watches an event concerns. An event that concerns none costs a few lookups, and wakes
//! nothing.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use kv_store::{Event, Space};
use tokio::sync::Notify;

use crate::types::Index;

/// The keys that a watch is about.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    pub(super) space: Space,
    pub(super) key: Bytes,
    pub(super) is_prefix: bool,
}

impl Selection {
    pub(super) fn has(&self, space: Space, key: &[u8]) -> bool {
        space == self.space && if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SubscriberId(u64);

pub(super) struct Subscriber {
    pub(super) selection: Selection,
    /// Whether it reads pairs, or only asks whether a key has changed.
    pub(super) wants_pairs: bool,
    /// The first entry that may concern it and that it has not read; `None` if there is none.
    pub(super) unread_from: Option<Index>,
    pub(super) news: Arc<Notify>,
}

impl Subscriber {
    pub(super) fn tell(&mut self, index: Index) {
        self.unread_from.get_or_insert(index);
        self.news.notify_one();
    }
}

#[derive(Default)]
pub(super) struct Subscribers {
    all: HashMap<SubscriberId, Subscriber>,
    by_space: BTreeMap<Space, InSpace>,
    added_count: u64,
}

#[derive(Default)]
struct InSpace {
    /// By key or prefix.
    ids: HashMap<Bytes, Vec<SubscriberId>>,
    /// How many prefixes have each length.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl Subscribers {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn get(&mut self, id: SubscriberId) -> &mut Subscriber {
        self.all.get_mut(&id).expect("a subscriber is removed only by its owner")
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Subscriber> {
        self.all.values_mut()
    }

    pub(super) fn add(&mut self, subscriber: Subscriber) -> SubscriberId {
        self.added_count += 1;
        let (id, Selection { space, key, is_prefix }) = (SubscriberId(self.added_count), &subscriber.selection);
        let in_space = self.by_space.entry(*space).or_default();
        in_space.ids.entry(key.clone()).or_default().push(id);
        if *is_prefix {
            *in_space.prefix_lengths.entry(key.len()).or_default() += 1;
        }
        self.all.insert(id, subscriber);
        id
    }

    pub(super) fn remove(&mut self, id: SubscriberId) -> Subscriber {
        let subscriber = self.all.remove(&id).expect("it is removed once");
        let Selection { space, key, is_prefix } = &subscriber.selection;
        let InSpace { ids, prefix_lengths } = self.by_space.get_mut(space).expect("it was added");
        let same = ids.get_mut(key).expect("it was added");
        same.retain(|other| *other != id);
        if same.is_empty() {
            ids.remove(key);
        }
        if *is_prefix {
            prefix_lengths.entry(key.len()).and_modify(|count| *count -= 1);
            prefix_lengths.retain(|_, count| *count > 0);
        }
        if ids.is_empty() {
            self.by_space.remove(space);
        }
        subscriber
    }

    /// Tells those that an event of this entry concerns.
    pub(super) fn tell(&mut self, index: Index, event: &Event<'_>) {
        match *event {
            Event::Changed { space, key, .. } => {
                let Some(InSpace { ids, prefix_lengths }) = self.by_space.get(&space) else { return };
                let lengths = prefix_lengths.range(..key.len()).map(|(length, _)| *length).chain([key.len()]);
                for id in lengths.filter_map(|length| ids.get(&key[..length])).flatten() {
                    let subscriber = self.all.get_mut(id).expect("both maps have the same subscribers");
                    if subscriber.selection.has(space, key) {
                        subscriber.tell(index);
                    }
                }
            }
            Event::Unlisted { space } => {
                self.iter_mut().filter(|one| one.selection.space == space).for_each(|one| one.tell(index));
            }
            _ => {}
        }
    }
}
