//! Listeners by the channel or key that they follow, so that an entry visits only those concerned.

use std::collections::HashMap;

use bytes::Bytes;

pub(in crate::store) struct ByName<T> {
    groups: HashMap<Bytes, HashMap<u64, T>>,
    added_count: u64,
}

/// Identifies a listener in a [`ByName`].
pub(in crate::store) struct Place {
    name: Bytes,
    number: u64,
}

impl<T> Default for ByName<T> {
    fn default() -> Self {
        ByName { groups: HashMap::new(), added_count: 0 }
    }
}

impl<T> ByName<T> {
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(in crate::store) fn add(&mut self, name: Bytes, listener: T) -> Place {
        self.added_count += 1;
        self.groups.entry(name.clone()).or_default().insert(self.added_count, listener);
        Place { name, number: self.added_count }
    }

    /// Removes a listener, unless it is gone already.
    pub(in crate::store) fn remove(&mut self, place: &Place) {
        self.change_group(&place.name, |group| drop(group.remove(&place.number)));
    }

    /// Visits the listeners of one name, and keeps those for which `visit` returns `true`.
    pub(in crate::store) fn retain_of(&mut self, name: &[u8], mut visit: impl FnMut(&T) -> bool) {
        self.change_group(name, |group| group.retain(|_, listener| visit(listener)));
    }

    pub(in crate::store) fn names(&self) -> impl Iterator<Item = &Bytes> {
        self.groups.keys()
    }

    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = &T> {
        self.groups.values().flat_map(HashMap::values)
    }

    pub(in crate::store) fn drain(&mut self) -> impl Iterator<Item = T> {
        self.groups.drain().flat_map(|(_, group)| group.into_values())
    }

    fn change_group(&mut self, name: &[u8], change: impl FnOnce(&mut HashMap<u64, T>)) {
        let Some(group) = self.groups.get_mut(name) else { return };
        change(group);
        if group.is_empty() {
            self.groups.remove(name);
        }
    }
}
