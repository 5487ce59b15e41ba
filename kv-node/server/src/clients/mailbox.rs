//! The messages that wait for one connection.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use kv_node_resp::{Frame, FrameExt, Protocol};
use kv_store::Index;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use super::signal::Signal;
use crate::node::options::MessageLimit;

/// Holds up a letter, and those behind it, until it is ready. The letter is dropped unless its
/// entry comes after the resulting index.
pub(crate) type Gate = Shared<BoxFuture<'static, Index>>;

/// A message, which is encoded once for all its receivers.
#[derive(Debug)]
pub(crate) struct Letter {
    frame: Frame,
    bytes: usize,
    encoded: [OnceLock<Bytes>; 2],
    /// The index of the entry that has published the message.
    index: Index,
    /// For the message of another shard: that shard, and the entry in its log.
    origin: Option<(u64, Index)>,
}

/// The first letters of a mailbox.
pub(crate) struct Part {
    pub(crate) frames: Vec<Frame>,
    /// The last entry that they come from.
    pub(crate) index: Index,
    /// The last entry of each other shard that has messages among them.
    pub(crate) shard_indexes: BTreeMap<u64, Index>,
}

impl Letter {
    /// The index of what no entry has published.
    pub(crate) const UNLOGGED: Index = Index::new(u64::MAX);

    pub(crate) fn new(items: Vec<Frame>) -> Arc<Letter> {
        Letter::at(Letter::UNLOGGED, Frame::Push(items))
    }

    pub(crate) fn at(index: Index, frame: Frame) -> Arc<Letter> {
        Letter::with_origin(index, None, frame)
    }

    pub(crate) fn with_origin(index: Index, origin: Option<(u64, Index)>, frame: Frame) -> Arc<Letter> {
        Arc::new(Letter { bytes: frame.size_bytes(), frame, encoded: Default::default(), index, origin })
    }
}

#[derive(Debug)]
pub(crate) struct Mailbox {
    waiting: Mutex<Waiting>,
    /// The limit of the node, from the start of the session on.
    limit: OnceLock<Arc<RwLock<MessageLimit>>>,
    /// Wakes the session when the first letter arrives.
    signal: Arc<Signal>,
}

#[derive(Debug, Default)]
struct Waiting {
    letters: VecDeque<(Arc<Letter>, Option<Gate>)>,
    bytes: usize,
    /// Since when the bytes are above the soft limit.
    high_since: Option<Instant>,
    is_closed: bool,
}

impl Waiting {
    /// The letters up to the first one that a gate holds up.
    fn free_letters(&self) -> impl Iterator<Item = &Letter> {
        self.letters.iter().take_while(|(_, gate)| !gate.as_ref().is_some_and(is_shut)).map(|(letter, _)| &**letter)
    }

    /// Takes the first letters, which must be free.
    fn take(&mut self, count: usize, protocol: Protocol) -> impl Iterator<Item = Frame> + use<> {
        let taken = if count == self.letters.len() {
            mem::take(&mut self.letters)
        } else {
            self.letters.drain(..count).collect()
        };
        self.bytes -= taken.iter().map(|(letter, _)| letter.bytes).sum::<usize>();
        self.high_since = None;

        let is_wanted = |(letter, gate): &(Arc<Letter>, Option<Gate>)| {
            gate.as_ref().and_then(Gate::peek).is_none_or(|before| letter.index > *before)
        };
        taken.into_iter().filter(is_wanted).map(move |(letter, _)| {
            Frame::Encoded(letter.encoded[protocol as usize].get_or_init(|| letter.frame.to_bytes(protocol)).clone())
        })
    }

    /// Whether the limit allows so many more bytes.
    fn has_room(&mut self, bytes: usize, limit: MessageLimit) -> bool {
        let is_above = |limit_bytes| limit_bytes > 0 && (self.bytes + bytes) as u64 > limit_bytes;
        if is_above(limit.hard_bytes) {
            return false;
        }
        if !is_above(limit.soft_bytes) {
            self.high_since = None;
            return true;
        }

        let now = Instant::now();
        now - *self.high_since.get_or_insert(now) <= Duration::from_secs(limit.soft_s)
    }
}

impl Mailbox {
    pub(crate) fn new(signal: Arc<Signal>) -> Mailbox {
        Mailbox { waiting: Mutex::default(), limit: OnceLock::new(), signal }
    }

    /// Makes it follow this limit, which may change.
    pub(crate) fn limit_by(&self, limit: &Arc<RwLock<MessageLimit>>) {
        self.limit.get_or_init(|| Arc::clone(limit));
    }

    pub(super) fn limit(&self) -> MessageLimit {
        self.limit.get().map_or_else(MessageLimit::default, |limit| *limit.read())
    }

    /// Returns `false` if it is full or closed.
    #[must_use]
    pub(crate) fn put(&self, letter: &Arc<Letter>, gate: Option<Gate>) -> bool {
        let waiting = &mut *self.waiting.lock();
        if waiting.is_closed || !waiting.has_room(letter.bytes, self.limit()) {
            return false;
        }
        waiting.bytes += letter.bytes;
        waiting.letters.push_back((Arc::clone(letter), gate));
        if waiting.letters.len() == 1 {
            self.signal.notify();
        }
        true
    }

    /// Drops its messages and all later ones: a client must not get what follows a lost message.
    /// Returns whether it was open.
    pub(crate) fn close(&self) -> bool {
        !mem::replace(&mut *self.waiting.lock(), Waiting { is_closed: true, ..Waiting::default() }).is_closed
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.lock().is_closed
    }

    /// Whether a letter for the client was dropped, or still waits.
    pub(crate) fn has_undelivered(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.is_closed || !waiting.letters.is_empty()
    }

    pub(crate) fn clear(&self) {
        let waiting = &mut *self.waiting.lock();
        waiting.letters = VecDeque::new();
        waiting.bytes = 0;
        waiting.high_since = None;
    }

    /// Ready when it has a letter. The result says whether a gate holds up the first one. Only the
    /// session may wait for this.
    pub(crate) fn poll(&self) -> Poll<bool> {
        match self.waiting.lock().letters.front() {
            Some((_, gate)) => Poll::Ready(gate.as_ref().is_some_and(is_shut)),
            None => Poll::Pending,
        }
    }

    /// Waits until no gate holds up one of the present letters. Cancel safe.
    pub(crate) async fn open_gates(&self) {
        let shut = |(_, gate): &(_, Option<Gate>)| gate.clone().filter(is_shut);
        let gates: Vec<Gate> = self.waiting.lock().letters.iter().filter_map(shut).collect();
        for gate in gates {
            gate.await;
        }
    }

    /// Takes the letters up to the first one that a gate holds up.
    pub(crate) fn take(&self, protocol: Protocol) -> impl Iterator<Item = Frame> + use<> {
        let waiting = &mut *self.waiting.lock();
        let free_count = waiting.free_letters().count();
        waiting.take(free_count, protocol)
    }

    /// Takes a little over `bytes_min` of them, up to the end of an entry's messages. `None` if
    /// they are fewer, or have no such end.
    pub(crate) fn take_part(&self, protocol: Protocol, bytes_min: usize) -> Option<Part> {
        let waiting = &mut *self.waiting.lock();
        let mut bytes = 0;
        let pairs = waiting.free_letters().zip(waiting.free_letters().skip(1));
        let (last, (letter, _)) = pairs.enumerate().find(|(_, (letter, next))| {
            bytes += letter.bytes;
            bytes >= bytes_min && letter.index < next.index && next.index != Letter::UNLOGGED
        })?;

        let index = letter.index;
        let mut shard_indexes = BTreeMap::new();
        shard_indexes.extend(waiting.free_letters().take(last).filter_map(|letter| letter.origin));
        Some(Part { frames: waiting.take(last + 1, protocol).collect(), index, shard_indexes })
    }
}

fn is_shut(gate: &Gate) -> bool {
    gate.peek().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_ends_only_between_the_messages_of_two_entries() {
        let mailbox = Mailbox::new(Arc::default());
        for (number, index) in (0..).zip([1, u64::MAX, 2, u64::MAX, 2, 3, u64::MAX, 4].map(Index::new)) {
            let origin = (index == Letter::UNLOGGED).then_some((7, Index::new(number)));
            assert!(mailbox.put(&Letter::with_origin(index, origin, Frame::Bulk(vec![0; 1000].into())), None));
        }

        let part = mailbox.take_part(Protocol::Resp2, 1500).expect("it has an end");
        assert_eq!((part.frames.len(), part.index.get()), (5, 2));
        assert_eq!(part.shard_indexes, BTreeMap::from([(7, Index::new(3))]));
        assert!(mailbox.take_part(Protocol::Resp2, 1500).is_none());
        assert_eq!(mailbox.take(Protocol::Resp2).count(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn the_soft_limit_counts_only_while_the_client_reads_nothing() {
        let letter = Letter::new(vec![Frame::Bulk(vec![0; 1000].into())]);
        let limit = MessageLimit { hard_bytes: 0, soft_bytes: 100, soft_s: 60 };
        let mailbox = Mailbox::new(Arc::default());
        mailbox.limit_by(&Arc::new(RwLock::new(limit)));
        for (pause_s, reads, has_room) in [(0, false, true), (60, true, true), (100, false, true), (61, false, false)] {
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            assert_eq!(mailbox.put(&letter, None), has_room, "after {pause_s} s");
            if reads {
                assert_eq!(mailbox.take(Protocol::Resp2).count(), 2);
            }
        }
    }
}
