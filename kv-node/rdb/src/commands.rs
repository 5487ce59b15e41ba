//! Turns pieces and edits into commands of Redis, for Redis replicas and `kv-node restore --into`.
//!
//! Each type's commands are in `types/`. Only those of streams lose something: see
//! `types/stream/commands.rs`.

use std::fmt::Display;

use kv_store::journal::Edit;
use kv_store::unstable::description::Piece;
use kv_store::{Space, StoredValueRef};

use crate::types;
use crate::write::{Dialect, payload};

/// The server that gets the commands.
#[derive(Clone, Copy)]
pub enum Receiver<'a> {
    /// A replica, whose replies are not seen. It must be able to run every command.
    Replica(Dialect),
    /// A cluster of any release, which gets the description of `source` at the time `now_ms`.
    Cluster { source: StoredValueRef<'a>, now_ms: u64 },
}

/// A request for the receiver.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    pub space: Space,
    pub words: &'a [&'a [u8]],
    /// The last arguments. Consecutive commands that have some, after equal words, can be joined.
    pub elements: &'a [&'a [u8]],
    /// The request to send instead if the user has no permission for this one.
    pub fallback: Option<&'a [&'a [u8]]>,
}

/// Makes the commands for one key.
pub struct KeyCommands<'a> {
    pub out: &'a mut dyn FnMut(Command<'_>),
    pub receiver: Receiver<'a>,
    pub space: Space,
    pub key: &'a [u8],
}

impl KeyCommands<'_> {
    pub fn add_piece(&mut self, piece: &Piece) {
        types::add_piece(self, piece);
    }

    pub fn add_edit(&mut self, edit: &Edit) {
        types::add_edit(self, edit);
    }

    /// Adds the one command that sets a value with its expiry time, and returns `false` if its type
    /// has none. With `if_absent`, the reply is nil if the key exists.
    pub fn add_at_once(&mut self, stored: StoredValueRef<'_>, if_absent: bool) -> bool {
        types::add_at_once(self, stored, if_absent)
    }

    /// Adds what the RDB form of a value lacks in the receiver's dialect.
    pub fn complete(&mut self, stored: StoredValueRef<'_>) {
        types::complete(self, stored);
    }

    pub(crate) fn dialect(&self) -> Dialect {
        match self.receiver {
            Receiver::Replica(dialect) => dialect,
            Receiver::Cluster { .. } => Dialect::Redis8,
        }
    }

    /// Adds a command whose first argument is the key.
    pub(crate) fn add(&mut self, name: &str, arguments: &[&[u8]]) {
        let key = self.key;
        self.add_words(&[&[name.as_bytes(), key], arguments].concat());
    }

    /// Adds a command that takes the key and any number of elements, unless there are none.
    pub(crate) fn add_elements<'e>(&mut self, name: &str, elements: impl Iterator<Item = &'e [u8]>) {
        let elements: Vec<&[u8]> = elements.collect();
        if !elements.is_empty() {
            let words = [name.as_bytes(), self.key];
            (self.out)(Command { space: self.space, words: &words, elements: &elements, fallback: None });
        }
    }

    pub(crate) fn add_words(&mut self, words: &[&[u8]]) {
        self.add_in(self.space, words);
    }

    pub(crate) fn add_with_fallback(&mut self, words: &[&[u8]], fallback: &[&[u8]]) {
        (self.out)(Command { space: self.space, words, elements: &[], fallback: Some(fallback) });
    }

    fn add_in(&mut self, space: Space, words: &[&[u8]]) {
        (self.out)(Command { space, words, elements: &[], fallback: None });
    }

    pub(crate) fn replace(&mut self, stored: StoredValueRef<'_>) {
        if !self.add_at_once(stored, false) {
            let at_ms = signed(stored.deadline_ms.unwrap_or(0));
            self.add("RESTORE", &[&at_ms, &payload(stored, self.dialect()), b"REPLACE", b"ABSTTL"]);
            self.complete(stored);
        }
    }

    pub(crate) fn expire(&mut self, at_ms: Option<u64>) {
        match at_ms {
            Some(at_ms) => self.add("PEXPIREAT", &[&signed(at_ms)]),
            None => self.add("PERSIST", &[]),
        }
    }

    pub(crate) fn copy(&mut self, space: Space, from: &[u8], removes_source: bool) {
        let key = self.key;
        if removes_source && space == self.space {
            self.add_in(space, &[b"RENAME", from, key]);
        } else if removes_source && from == key {
            self.add("DEL", &[]);
            self.add_in(space, &[b"MOVE", from, &text(self.space)]);
        } else {
            self.add_in(space, &[b"COPY", from, key, b"DB", &text(self.space), b"REPLACE"]);
            if removes_source {
                self.add_in(space, &[b"DEL", from]);
            }
        }
    }
}

/// Whether the commands for a value leave no key at this time, because all of it has expired.
pub fn has_expired(stored: StoredValueRef<'_>, now_ms: u64) -> bool {
    stored.is_expired(now_ms) || types::have_all_elements_expired(stored, now_ms)
}

/// A number or an id as an argument.
pub fn text(value: impl Display) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// A time or a count as an argument. Those of Redis are signed.
pub fn signed(number: u64) -> Vec<u8> {
    text(i64::try_from(number).unwrap_or(i64::MAX))
}
