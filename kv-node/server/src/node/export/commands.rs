//! Commands for a Redis replica, as bytes.

use std::fmt::Display;

use bytes::{BufMut, Bytes, BytesMut};
use kv_node_resp::Frame;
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

/// A number or an id as an argument.
pub(super) fn text(value: impl Display) -> Vec<u8> {
    value.to_string().into_bytes()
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
        self.add_with(space, words, &[] as &[&[u8]]);
    }

    /// The same for a command that ends with a list.
    pub(super) fn add_with(&mut self, space: Space, words: &[&[u8]], list: &[impl AsRef<[u8]>]) {
        if self.selected.replace(space) != Some(space) {
            self.encode(2, [&b"SELECT"[..], &text(space)]);
        }
        self.encode(words.len() + list.len(), words.iter().copied().chain(list.iter().map(AsRef::as_ref)));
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
