//! The messages that wait for one connection.

use std::sync::{Arc, OnceLock};
use std::task::Poll;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use kv_node_resp::{Frame, Protocol};
use kv_store::Index;
use parking_lot::Mutex;

use super::signal::Signal;

/// Most bytes of messages that wait for a client, as in Redis. Then it is disconnected.
pub(crate) const MAILBOX_BYTES_MAX: usize = 32 << 20;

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
}

impl Letter {
    /// The index of what no entry has published.
    pub(crate) const UNLOGGED: Index = Index::new(u64::MAX);

    pub(crate) fn new(items: Vec<Frame>) -> Arc<Letter> {
        Letter::at(Letter::UNLOGGED, Frame::Push(items))
    }

    pub(crate) fn at(index: Index, frame: Frame) -> Arc<Letter> {
        Arc::new(Letter { bytes: frame.size_bytes(), frame, encoded: Default::default(), index })
    }
}

#[derive(Debug)]
pub(crate) struct Mailbox {
    waiting: Mutex<Waiting>,
    /// Wakes the session when the first letter arrives.
    signal: Arc<Signal>,
}

#[derive(Debug, Default)]
struct Waiting {
    letters: Vec<(Arc<Letter>, Option<Gate>)>,
    bytes: usize,
    is_closed: bool,
}

impl Mailbox {
    pub(crate) fn new(signal: Arc<Signal>) -> Mailbox {
        Mailbox { waiting: Mutex::default(), signal }
    }

    /// Returns `false` if it is full or closed.
    #[must_use]
    pub(crate) fn put(&self, letter: &Arc<Letter>, gate: Option<Gate>) -> bool {
        let waiting = &mut *self.waiting.lock();
        if waiting.is_closed || waiting.bytes + letter.bytes > MAILBOX_BYTES_MAX {
            return false;
        }
        waiting.bytes += letter.bytes;
        waiting.letters.push((Arc::clone(letter), gate));
        if waiting.letters.len() == 1 {
            self.signal.notify();
        }
        true
    }

    /// Drops its messages and all later ones: a client must not get what follows a lost message.
    /// Returns whether it was open.
    pub(crate) fn close(&self) -> bool {
        !std::mem::replace(&mut *self.waiting.lock(), Waiting { is_closed: true, ..Waiting::default() }).is_closed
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
        waiting.letters = Vec::new();
        waiting.bytes = 0;
    }

    /// Ready when it has a letter. The result says whether a gate holds up the first one. Only the
    /// session may wait for this.
    pub(crate) fn poll(&self) -> Poll<bool> {
        match self.waiting.lock().letters.first() {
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
        let free_count = waiting.letters.iter().take_while(|(_, gate)| !gate.as_ref().is_some_and(is_shut)).count();
        let held = waiting.letters.split_off(free_count);
        waiting.bytes = held.iter().map(|(letter, _)| letter.bytes).sum();
        let is_wanted = |(letter, gate): &(Arc<Letter>, Option<Gate>)| {
            gate.as_ref().and_then(Gate::peek).is_none_or(|before| letter.index > *before)
        };
        std::mem::replace(&mut waiting.letters, held).into_iter().filter(is_wanted).map(move |(letter, _)| {
            Frame::Encoded(letter.encoded[protocol as usize].get_or_init(|| letter.frame.to_bytes(protocol)).clone())
        })
    }
}

fn is_shut(gate: &Gate) -> bool {
    gate.peek().is_none()
}
