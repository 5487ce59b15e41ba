//! Which watches an event concerns. An event that concerns none costs a few lookups, and wakes
//! nothing.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use kv_store::Space;
use kv_store::journal::Event;
use tokio::sync::Notify;

use super::history::visits;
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
    /// Whether it reads keys, or only asks whether a key was written.
    pub(super) wants_values: bool,
    pub(super) wants_removals: bool,
    /// The first entry that may concern it and that it has not read; `None` if there is none.
    pub(super) unread_from: Option<Index>,
    pub(super) news: Arc<Notify>,
}

impl Subscriber {
    pub(super) fn tell(&mut self, index: Index) {
        if self.unread_from.is_none() {
            self.unread_from = Some(index);
            self.news.notify_one();
        }
    }
}

#[derive(Default)]
pub(super) struct Subscribers {
    all: HashMap<SubscriberId, Subscriber>,
    by_space: BTreeMap<Space, InSpace>,
    /// The last entry that has told all subscribers of a space, so that it does so only once.
    last_unlisted: HashMap<(Space, bool), Index>,
    added_count: u64,
}

#[derive(Default)]
struct InSpace {
    /// The subscribers, by key or prefix.
    ids: HashMap<Bytes, Group>,
    /// How many prefixes have each length.
    prefix_lengths: BTreeMap<usize, usize>,
}

/// The subscribers of one key or prefix.
#[derive(Default)]
struct Group {
    ids: HashSet<SubscriberId>,
    /// Whether each of them has something to read already, so that a further event need not visit
    /// them. A `WATCH` never reads.
    is_told: bool,
}

/// The beginnings of `key` that may have subscribers.
fn beginnings<'a>(prefix_lengths: &'a BTreeMap<usize, usize>, key: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    prefix_lengths.range(..key.len()).map(|(length, _)| &key[..*length]).chain([key])
}

impl Subscribers {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn get(&mut self, id: SubscriberId) -> &mut Subscriber {
        let subscriber = self.all.get_mut(&id).expect("a subscriber is removed only by its owner");
        // The caller may mark its entries as read.
        let Selection { space, key, .. } = &subscriber.selection;
        self.by_space.get_mut(space).and_then(|in_space| in_space.ids.get_mut(key)).expect("it was added").is_told =
            false;
        subscriber
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Subscriber> {
        self.all.values_mut().inspect(|_| visits::note())
    }

    /// Whether a subscriber reads the values of this key.
    pub(super) fn want_values_of(&self, space: Space, key: &[u8]) -> bool {
        let Some(in_space) = self.by_space.get(&space) else { return false };
        let groups = beginnings(&in_space.prefix_lengths, key).filter_map(|beginning| in_space.ids.get(beginning));
        let mut candidates = groups.flat_map(|group| &group.ids).inspect(|_| visits::note()).map(|id| &self.all[id]);
        candidates.any(|one| one.wants_values && one.selection.has(space, key))
    }

    pub(super) fn add(&mut self, subscriber: Subscriber) -> SubscriberId {
        self.added_count += 1;
        let id = SubscriberId(self.added_count);
        let Selection { space, key, is_prefix } = &subscriber.selection;
        let in_space = self.by_space.entry(*space).or_default();
        let group = in_space.ids.entry(key.clone()).or_default();
        group.ids.insert(id);
        group.is_told = false;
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
        let same = &mut ids.get_mut(key).expect("it was added").ids;
        same.remove(&id);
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

    /// Tells all subscribers that the entries from `index` on are lost.
    pub(super) fn tell_all(&mut self, index: Index) {
        self.last_unlisted.clear();
        self.iter_mut().for_each(|one| one.tell(index));
    }

    /// Tells the subscribers that an event of this entry concerns.
    pub(super) fn tell(&mut self, index: Index, event: &Event<'_>) {
        match *event {
            Event::Changed { space, key, new, .. } => {
                let Some(InSpace { ids, prefix_lengths }) = self.by_space.get_mut(&space) else { return };
                for beginning in beginnings(prefix_lengths, key) {
                    let Some(group) = ids.get_mut(beginning).filter(|group| !group.is_told) else { continue };
                    group.is_told = true;
                    for id in group.ids.iter().inspect(|_| visits::note()) {
                        let subscriber = self.all.get_mut(id).expect("both maps have the same subscribers");
                        if subscriber.selection.has(space, key) && (subscriber.wants_removals || !new.is_absent()) {
                            subscriber.tell(index);
                        }
                        group.is_told &= subscriber.unread_from.is_some();
                    }
                }
            }
            Event::Unlisted { space, are_added }
                if self.last_unlisted.insert((space, are_added), index) != Some(index) =>
            {
                let concerns =
                    |one: &&mut Subscriber| one.selection.space == space && (one.wants_removals || are_added);
                self.iter_mut().filter(concerns).for_each(|one| one.tell(index));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_store::{Op, Store};

    use super::*;

    #[test]
    fn a_write_visits_no_subscriber_again_until_one_has_read() {
        let mut store = Store::new([7; 32]);
        store.record_events(1 << 20, Default::default());
        store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode().unwrap());
        let event = store.events_mut().unwrap().iter().next().unwrap();

        let subscriber = || Subscriber {
            selection: Selection { space: Space::ZERO, key: "k".into(), is_prefix: false },
            wants_values: false,
            wants_removals: false,
            unread_from: None,
            news: Arc::default(),
        };
        let mut all = Subscribers::default();
        let [first, _] = [(); 2].map(|()| all.add(subscriber()));
        let tell = |all: &mut Subscribers, index| visits::during(|| all.tell(Index::new(index), &event));
        assert_eq!([tell(&mut all, 1), tell(&mut all, 2)], [2, 0]);

        all.get(first).unread_from = None;
        assert_eq!([tell(&mut all, 3), tell(&mut all, 4)], [2, 0]);
        let third = all.add(subscriber());
        assert_eq!(tell(&mut all, 5), 3);
        assert_eq!([first, third].map(|id| all.get(id).unread_from), [3, 5].map(|index| Some(Index::new(index))));
    }
}
