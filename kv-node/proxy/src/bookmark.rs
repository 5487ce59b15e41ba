//! What the next leader needs to go on with a client, beside its input.

use std::collections::{BTreeMap, HashSet};
use std::io;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::frame::{Change, Malformed, Output, ToNode};
use crate::link::Link;

/// Clients share a value of at least this length. The scripts of a job queue are the same on all of
/// its connections.
const SHARED_BYTES_MIN: usize = 256;

/// The contents of the last output frame that the client has got, and the items up to that frame.
pub(crate) struct Bookmark {
    pub(crate) offset: u64,
    pub(crate) is_resumable: bool,
    /// The end of the input that any link has got.
    pub(crate) sent_until: u64,
    token: Vec<u8>,
    items: BTreeMap<Box<[u8]>, Bytes>,
    arrived: Instant,
}

impl Bookmark {
    pub(crate) fn new() -> Bookmark {
        let (token, items) = Default::default();
        Bookmark { offset: 0, is_resumable: true, sent_until: 0, token, items, arrived: Instant::now() }
    }

    /// Whether any node has served the client. Otherwise none has got its input.
    pub(crate) fn has_token(&self) -> bool {
        !self.token.is_empty()
    }

    /// Whether any link has got input that has no final answer yet.
    pub(crate) fn has_sent_more(&self) -> bool {
        self.sent_until > self.offset
    }

    pub(crate) fn update(&mut self, output: &Output<'_>, values: &SharedValues, now: Instant) -> Result<(), Malformed> {
        for change in Change::decode_all(output.changes)? {
            match change {
                Change::Put(key, value) => drop(self.items.insert(key.into(), values.share(value))),
                Change::Remove(key) => drop(self.items.remove(key)),
                Change::RemovePrefix(prefix) => self.items.retain(|key, _| !key.starts_with(prefix)),
            }
        }

        self.offset = output.offset;
        self.is_resumable = output.is_resumable;
        output.token.clone_into(&mut self.token);
        self.arrived = now;
        Ok(())
    }

    /// Gives a link the frames with which it resumes. The last ones leave with its next send.
    pub(crate) async fn send(&self, link: &mut Link) -> io::Result<()> {
        assert!(self.has_token(), "the node would have nothing to resume from");
        assert!(self.offset <= self.sent_until, "a resume would skip requests that no node has got");

        let silence_ms = self.arrived.elapsed().as_millis() as u64;
        let items_count = self.items.len() as u64;
        let has_sent_more = self.has_sent_more();
        link.put(ToNode::Resume { offset: self.offset, silence_ms, items_count, has_sent_more, token: &self.token });
        for (key, value) in &self.items {
            link.send_item(key, value).await?;
        }
        Ok(())
    }
}

/// The long values of all clients' items, each once.
#[derive(Default)]
pub(crate) struct SharedValues(Mutex<HashSet<Bytes>>);

impl SharedValues {
    fn share(&self, value: &[u8]) -> Bytes {
        if value.len() < SHARED_BYTES_MIN {
            return Bytes::copy_from_slice(value);
        }

        let mut values = self.0.lock();
        if let Some(shared) = values.get(value) {
            return shared.clone();
        }
        let shared = Bytes::copy_from_slice(value);
        values.insert(shared.clone());
        shared
    }

    /// Drops the values that no client has any more.
    pub(crate) fn sweep(&self) {
        self.0.lock().retain(|value| !value.is_unique());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(all: &[Change<'_>], values: &SharedValues) -> Bookmark {
        let mut changes = Vec::new();
        all.iter().for_each(|change| change.encode(&mut changes));
        let output = Output {
            following_bytes: 0,
            limit: 0,
            offset: 0,
            is_resumable: true,
            wants_acknowledgment: false,
            has_only_messages: false,
            token: b"t",
            changes: &changes,
        };

        let mut bookmark = Bookmark::new();
        bookmark.update(&output, values, Instant::now()).unwrap();
        bookmark
    }

    #[test]
    fn changes_apply_in_order() {
        let [a, ab, b, bc] = [&b"a"[..], b"ab", b"b", b"bc"].map(|key| Change::Put(key, b""));
        let bookmark =
            after(&[a, ab, b, bc, Change::RemovePrefix(b"a"), Change::Remove(b"b"), a], &SharedValues::default());
        assert_eq!(bookmark.items.keys().map(|key| &key[..]).collect::<Vec<_>>(), [&b"a"[..], b"bc"]);
    }

    #[test]
    fn a_long_value_is_kept_once_and_only_while_a_client_has_it() {
        let values = SharedValues::default();
        let [one, other] = [(); 2].map(|()| after(&[Change::Put(b"script", &[7; SHARED_BYTES_MIN])], &values));
        assert_eq!(one.items[&b"script"[..]].as_ptr(), other.items[&b"script"[..]].as_ptr());

        for (bookmark, left_count) in [(one, 1), (other, 0)] {
            drop(bookmark);
            values.sweep();
            assert_eq!(values.0.lock().len(), left_count);
        }
    }
}
