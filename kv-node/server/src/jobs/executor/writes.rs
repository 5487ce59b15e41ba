//! What a job has written, summed up from the [mutations](Mutation) of its ops. A key that it
//! writes many times is noted once.

use std::collections::HashMap;

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::Space;
use kv_store::journal::{Edit, Mutation};
use kv_store::unstable::description::{Ttls, Written, expiry_set_by, is_expiry};

/// Most memory for the elements of all keys. More would not fit into an entry, so beyond that each
/// key counts as replaced.
const ELEMENTS_BYTES_MAX: usize = 2 * COMMAND_BYTES_MAX;

#[derive(Default)]
pub(super) struct Writes {
    /// The mutations of whole spaces, in order.
    pub(super) wide: Vec<Mutation>,
    pub(super) messages: Vec<Mutation>,
    /// The keys that were written, where they are after the wide mutations.
    pub(super) keys: HashMap<(Space, Bytes), Written>,
    elements_bytes: usize,
    /// The size of all keys and names of fields with a TTL that were noted.
    names_bytes: usize,
    first_fixed_ms: Option<u64>,
    /// The earliest expiry time that was set, in any way.
    pub(super) first_expiry_ms: Option<u64>,
    /// Whether keys were written that are not among `keys`.
    has_other_keys: bool,
}

impl Writes {
    pub(super) fn add(&mut self, mutation: Mutation) {
        let keys_count = self.keys.len();
        match mutation {
            _ if is_expiry(&mutation) => return,
            Mutation::Key { space, key, edit } => return self.add_edit(space, key, edit),
            Mutation::Published { .. } => return self.messages.push(mutation),
            Mutation::Cleared(cleared) => self.keys.retain(|(space, _), _| *space != cleared),
            Mutation::ClearedAll => self.keys.retain(|(space, _), _| *space == Space::SYSTEM),
            Mutation::Swapped(a, b) => {
                let swapped =
                    |space| [(a, b), (b, a)].into_iter().find(|(from, _)| *from == space).map_or(space, |(_, to)| to);
                self.keys = self.keys.drain().map(|((space, key), written)| ((swapped(space), key), written)).collect();
                self.has_other_keys = true;
            }
        }
        self.has_other_keys |= self.keys.len() < keys_count;
        self.wide.push(mutation);
    }

    fn add_edit(&mut self, space: Space, key: Bytes, edit: Edit) {
        if let Some((at_ms, is_fixed)) = expiry_set_by(&edit) {
            let earlier = |first_ms: Option<u64>| Some(first_ms.map_or(at_ms, |first_ms| first_ms.min(at_ms)));
            self.first_expiry_ms = earlier(self.first_expiry_ms);
            if is_fixed {
                self.first_fixed_ms = earlier(self.first_fixed_ms);
            }
        }
        let mut inherited = None;
        if let Edit::Copied { space, key, removes_source } = &edit {
            let source = self.keys.get(&(*space, key.clone()));
            inherited = Some(source.map_or_else(Ttls::default, |source| source.ttls.clone()));
            if *removes_source {
                self.add_edit(*space, key.clone(), Edit::Removed);
            }
        }
        let key_bytes = key.len();
        let written = self.keys.entry((space, key)).or_insert_with(|| {
            self.names_bytes += key_bytes;
            Written::default()
        });
        self.elements_bytes -= written.elements_bytes();
        self.names_bytes += written.add(edit);
        self.elements_bytes += written.elements_bytes();
        if let Some(ttls) = inherited {
            self.names_bytes += ttls.clone_bytes();
            written.ttls = ttls;
        }
        if self.elements_bytes > ELEMENTS_BYTES_MAX {
            self.keys.values_mut().filter(|written| written.elements_bytes() > 0).for_each(Written::forget_elements);
            self.elements_bytes = 0;
        }
    }

    pub(super) fn names_bytes(&self) -> usize {
        self.names_bytes
    }

    pub(super) fn keys_count(&self) -> usize {
        self.keys.len() + self.wide.len()
    }

    /// The earliest expiry time that was given as such, and not as a TTL.
    pub(super) fn first_fixed_ms(&self) -> Option<u64> {
        self.first_fixed_ms
    }

    /// The written keys; `None` if not all of them are known.
    pub(super) fn keys(&self) -> Option<impl Iterator<Item = &(Space, Bytes)>> {
        (!self.has_other_keys).then(|| self.keys.keys())
    }
}
