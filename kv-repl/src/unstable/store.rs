//! Traits that give our other crates some private methods of a replicated store.

#![expect(missing_docs, reason = "each method calls the private one of the same name, which is documented")]

use std::io::{self, Read};

use bytes::Bytes;
use kv_store::backup::Backup;
use kv_store::journal::{Event, Message};

use super::{Feed, Tail};
use crate::ReplicatedStore;
use crate::types::Index;

pub trait ReplicatedStoreExt {
    fn backup_for_replay(&self) -> Option<(Backup, Bytes)>;
    fn feed(&self) -> Feed;
    fn for_each_event_after(&self, last: Index, visit: impl FnMut(Index, Event<'_>)) -> bool;
    #[cfg(feature = "testing")]
    fn forget_messages_and_notes(&self);
    fn keep_messages(&self, bytes_max: usize);
    fn messages_after(
        &self,
        last: Index,
        is_wanted: impl FnMut(&Message) -> bool,
    ) -> Option<(Vec<(Index, Message)>, Index)>;
    fn open_backup<'a>(input: impl Read + 'a, settings: &[&[u8]]) -> io::Result<Box<dyn Read + 'a>>;
    fn tail(&self, bytes_max: usize) -> Tail;
    fn tail_of_mutations(&self, bytes_max: usize) -> Tail;
}

impl ReplicatedStoreExt for ReplicatedStore {
    fn backup_for_replay(&self) -> Option<(Backup, Bytes)> {
        ReplicatedStore::backup_for_replay(self)
    }

    fn feed(&self) -> Feed {
        ReplicatedStore::feed(self)
    }

    fn for_each_event_after(&self, last: Index, visit: impl FnMut(Index, Event<'_>)) -> bool {
        ReplicatedStore::for_each_event_after(self, last, visit)
    }

    #[cfg(feature = "testing")]
    fn forget_messages_and_notes(&self) {
        ReplicatedStore::forget_messages_and_notes(self)
    }

    fn keep_messages(&self, bytes_max: usize) {
        ReplicatedStore::keep_messages(self, bytes_max)
    }

    fn messages_after(
        &self,
        last: Index,
        is_wanted: impl FnMut(&Message) -> bool,
    ) -> Option<(Vec<(Index, Message)>, Index)> {
        ReplicatedStore::messages_after(self, last, is_wanted)
    }

    fn open_backup<'a>(input: impl Read + 'a, settings: &[&[u8]]) -> io::Result<Box<dyn Read + 'a>> {
        ReplicatedStore::open_backup(input, settings)
    }

    fn tail(&self, bytes_max: usize) -> Tail {
        ReplicatedStore::tail(self, bytes_max)
    }

    fn tail_of_mutations(&self, bytes_max: usize) -> Tail {
        ReplicatedStore::tail_of_mutations(self, bytes_max)
    }
}
