//! Commands for a Redis replica, as bytes.

use bytes::{BufMut, Bytes, BytesMut};
use kv_node_rdb::commands::{Command, KeyCommands, Receiver, text};
use kv_node_rdb::write::Dialect;
use kv_node_resp::{Frame, FrameExt};
use kv_store::Space;

/// Commands in the order in which the replica executes them.
#[derive(Default)]
pub(super) struct Commands {
    bytes: BytesMut,
    /// The database that the replica has selected after them.
    selected: Option<Space>,
    /// How many were ever added, without `SELECT`.
    count: u64,
}

/// Where an atomic group of commands begins.
#[derive(Clone, Copy)]
pub(super) struct Start {
    bytes: usize,
    count: u64,
}

impl Commands {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes).freeze()
    }

    /// Adds a command on this database.
    pub(super) fn add(&mut self, space: Space, words: &[&[u8]]) {
        self.add_command(Command { space, words, elements: &[], fallback: None });
    }

    /// Adds the commands that `make` gives for one key.
    pub(super) fn add_for_key(
        &mut self,
        (space, key): (Space, &[u8]),
        dialect: Dialect,
        make: impl FnOnce(&mut KeyCommands<'_>),
    ) {
        let out = &mut |command: Command<'_>| self.add_command(command);
        make(&mut KeyCommands { out, receiver: Receiver::Replica(dialect), space, key });
    }

    fn add_command(&mut self, Command { space, words, elements, .. }: Command<'_>) {
        if self.selected.replace(space) != Some(space) {
            self.encode(2, [&b"SELECT"[..], &text(space)]);
        }
        self.encode(words.len() + elements.len(), words.iter().chain(elements).copied());
        self.count += 1;
    }

    /// Adds a command that belongs to no database.
    pub(super) fn add_global(&mut self, words: &[&[u8]]) {
        self.add(self.selected.unwrap_or_default(), words);
    }

    pub(super) fn start(&self) -> Start {
        Start { bytes: self.bytes.len(), count: self.count }
    }

    /// Makes the commands since `start` one transaction, if they are several.
    pub(super) fn make_atomic(&mut self, start: Start) {
        if self.count - start.count > 1 {
            let inner = self.bytes[start.bytes..].to_vec();
            self.bytes.truncate(start.bytes);
            self.encode(1, [&b"MULTI"[..]]);
            self.bytes.put_slice(&inner);
            self.encode(1, [&b"EXEC"[..]]);
        }
    }

    fn encode<'a>(&mut self, count: usize, words: impl IntoIterator<Item = &'a [u8]>) {
        Frame::encode_array_header(count, &mut self.bytes);
        for word in words {
            Frame::encode_bulk_header(word.len(), &mut self.bytes);
            self.bytes.put_slice(word);
            self.bytes.put_slice(b"\r\n");
        }
    }
}
