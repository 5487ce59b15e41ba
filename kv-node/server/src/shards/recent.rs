//! The messages that this shard has published in the last seconds, for the nodes of other shards.
//!
//! Every node keeps them, by the index of their entry. So a reader whose node has failed goes on
//! with another one, and gets each message once. A reader that needs older ones is told so.
//!
//! ```text
//! messages := index:u64  (length:u32  channel  length:u32  text)...
//! ```

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_repl::unstable::FeedItem;
use kv_store::Index;
use kv_store::journal::Message;

const AGE_MAX: Duration = Duration::from_secs(10);
/// The newest entry stays even if it is larger.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct Recent {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// It has the messages of all entries after this one, up to `complete_until`.
    complete_after: Index,
    complete_until: Index,
    /// The latest time at which the shard may have published; `None` if it never has.
    pub(super) published_at: Option<Instant>,
    /// Grows when this node has missed entries.
    pub(super) gaps_count: u64,
}

struct Entry {
    index: Index,
    added_at: Instant,
    messages: Bytes,
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Entry>() + self.messages.len()
    }
}

impl Recent {
    /// For a node that gets the messages of the entries after `applied`.
    pub(super) fn new(applied: Index, published_at: Option<Instant>) -> Recent {
        let entries = VecDeque::new();
        Recent { entries, bytes: 0, complete_after: applied, complete_until: applied, published_at, gaps_count: 0 }
    }

    /// This node has missed some entries up to `applied`.
    pub(super) fn note_gap(&mut self, applied: Index, now: Instant) {
        self.gaps_count += 1;
        self.complete_after = self.complete_after.max(applied);
        self.published_at = Some(now);
    }

    /// Keeps the messages of `PUBLISH` among these items, which cover all entries up to `applied`.
    /// Returns whether readers have news.
    pub(super) fn add(&mut self, items: &[(Index, FeedItem)], applied: Index, now: Instant) -> bool {
        let mut has_added = false;
        for items in items.chunk_by(|one, other| one.0 == other.0) {
            let index = items[0].0;
            let mut out = BytesMut::new();
            for (_, item) in items {
                let FeedItem::Message(Message::Published { channel, text, is_sharded: false }) = item else { continue };
                if out.is_empty() {
                    out.put_u64(index.get());
                }
                for part in [channel, text] {
                    out.put_u32(part.len() as u32);
                    out.put_slice(part);
                }
            }
            // A state that was loaded again repeats entries.
            if !out.is_empty() && self.entries.back().is_none_or(|last| last.index < index) {
                let entry = Entry { index, added_at: now, messages: out.freeze() };
                (self.bytes, has_added) = (self.bytes + entry.bytes(), true);
                self.entries.push_back(entry);
                self.published_at = Some(now);
            }
        }
        self.complete_until = self.complete_until.max(applied);
        self.trim(now);
        has_added
    }

    pub(super) fn trim(&mut self, now: Instant) {
        while let Some(first) = self.entries.front()
            && (now - first.added_at > AGE_MAX || self.bytes > BYTES_MAX && self.entries.len() > 1)
        {
            self.bytes -= first.bytes();
            self.complete_after = self.complete_after.max(first.index);
            self.entries.pop_front();
        }
    }

    /// Whether a reader that has the messages up to this entry may miss some.
    pub(super) fn has_gap_after(&self, index: Index) -> bool {
        index < self.complete_after
    }

    /// Moves a reader past a gap, and past the entries without messages. Without the latter, a node
    /// that has restarted since the last message could not tell it that it misses none.
    pub(super) fn skip(&self, index: Index) -> Index {
        let index = index.max(self.complete_after);
        if self.after(index).next().is_some() { index } else { index.max(self.complete_until) }
    }

    /// An entry after which the shard has published nothing up to `index`.
    pub(super) fn quiet_after(&self, index: Index) -> Index {
        if index > self.complete_until {
            return index;
        }
        let last = self.entries.range(..self.entries.partition_point(|entry| entry.index <= index)).next_back();
        last.map_or(Index::ZERO, |entry| entry.index).max(self.complete_after).min(index)
    }

    /// The messages of the entries after this one, each with its index.
    pub(super) fn after(&self, index: Index) -> impl Iterator<Item = (Index, Bytes)> {
        let first = self.entries.partition_point(|entry| entry.index <= index);
        self.entries.range(first..).map(|entry| (entry.index, entry.messages.clone()))
    }
}

/// The index of an entry, and the channel and text of each of its messages.
pub(super) fn decode(mut bytes: Bytes) -> Option<(Index, Vec<[Bytes; 2]>)> {
    let index = Index::new(bytes.try_get_u64().ok()?);
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let mut part = || {
            let length = bytes.try_get_u32().ok()? as usize;
            (length <= bytes.len()).then(|| bytes.split_to(length))
        };
        messages.push([part()?, part()?]);
    }
    Some((index, messages))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(index: u64, text: &'static str, is_sharded: bool) -> (Index, FeedItem) {
        (
            Index::new(index),
            FeedItem::Message(Message::Published { channel: "c".into(), text: text.into(), is_sharded }),
        )
    }

    #[test]
    fn a_reader_gets_the_entries_after_its_own_until_they_are_old() {
        let (mut recent, now) = (Recent::new(Index::ZERO, None), Instant::now());
        let items =
            [published(3, "a", false), published(3, "", false), published(4, "s", true), published(7, "b", false)];
        assert!(recent.add(&items, Index::new(7), now) && !recent.add(&items, Index::new(7), now));
        let read = |recent: &Recent, after| -> Vec<_> {
            let all = recent.after(Index::new(after)).map(|(_, bytes)| decode(bytes).expect("valid"));
            all.flat_map(|(index, all)| all.into_iter().map(move |[_, text]| (index.get(), text))).collect()
        };
        assert_eq!(read(&recent, 0), [(3, "a".into()), (3, "".into()), (7, "b".into())]);
        assert_eq!((read(&recent, 3).len(), read(&recent, 7).len()), (1, 0));

        let (_, whole) = recent.after(Index::new(3)).next().expect("there is one");
        (9..whole.len()).for_each(|cut| assert_eq!(decode(whole.slice(..cut)), None, "{cut}"));
        recent.trim(now + 2 * AGE_MAX);
        assert_eq!((read(&recent, 0).len(), recent.bytes), (0, 0));
    }

    #[test]
    fn a_reader_learns_of_each_message_that_is_not_kept() {
        let (mut recent, now) = (Recent::new(Index::new(2), None), Instant::now());
        // Whether it has missed any, and where it goes on.
        let read =
            |recent: &Recent, after| (recent.has_gap_after(Index::new(after)), recent.skip(Index::new(after)).get());
        recent.add(&[published(4, "a", false)], Index::new(6), now);
        assert_eq!([1, 2, 4, 9].map(|after| read(&recent, after)), [(true, 2), (false, 2), (false, 6), (false, 9)]);

        let quiet = |recent: &Recent| [1, 3, 6, 9].map(|index| recent.quiet_after(Index::new(index)).get());
        assert_eq!(quiet(&recent), [1, 2, 4, 9]);

        recent.trim(now + 2 * AGE_MAX);
        assert_eq!(quiet(&recent), [1, 3, 4, 9]);
        assert_eq!([3, 4].map(|after| read(&recent, after)), [(true, 6), (false, 6)]);

        recent.note_gap(Index::new(20), now);
        assert_eq!([19, 20].map(|after| read(&recent, after)), [(true, 20), (false, 20)]);
    }
}
