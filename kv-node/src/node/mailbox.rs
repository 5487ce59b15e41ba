//! The messages that wait for one connection.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::resp::{Frame, Protocol};

/// Most bytes of messages that wait for a client, as in Redis. Then it is disconnected.
pub(crate) const MAILBOX_BYTES_MAX: usize = 32 << 20;

/// A message, which is encoded once for all its receivers.
#[derive(Debug)]
pub(crate) struct Letter {
    frame: Frame,
    bytes: usize,
    encoded: [OnceLock<Bytes>; 2],
    /// It waits until the other nodes know this [version](super::presence::Presence::version) of
    /// the subscriptions, and so do the letters behind it.
    version: u64,
}

impl Letter {
    pub(crate) fn new(items: Vec<Frame>) -> Arc<Letter> {
        Letter::confirmation(Frame::Push(items), 0)
    }

    /// The reply to a change of subscriptions. It is a letter so that later changes need not wait
    /// for it: many clients count on a subscription as soon as they have sent it.
    pub(crate) fn confirmation(frame: Frame, version: u64) -> Arc<Letter> {
        Arc::new(Letter { bytes: frame.size_bytes(), frame, encoded: Default::default(), version })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Mailbox(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    letters: Vec<Arc<Letter>>,
    bytes: usize,
    is_closed: bool,
    waker: Option<Waker>,
}

impl Mailbox {
    /// Returns `false` if it is full or closed.
    #[must_use]
    pub(crate) fn put(&self, letter: &Arc<Letter>) -> bool {
        let waiting = &mut *self.0.lock();
        if waiting.is_closed || waiting.bytes + letter.bytes > MAILBOX_BYTES_MAX {
            return false;
        }
        waiting.bytes += letter.bytes;
        waiting.letters.push(Arc::clone(letter));
        if let Some(waker) = waiting.waker.take() {
            waker.wake();
        }
        true
    }

    /// Drops its messages and all later ones: a client must not get what follows a lost message.
    /// Returns whether it was open.
    pub(crate) fn close(&self) -> bool {
        !std::mem::replace(&mut *self.0.lock(), Waiting { is_closed: true, ..Waiting::default() }).is_closed
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    /// Ready when it has a letter, with the version that the first one waits for.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<u64> {
        let waiting = &mut *self.0.lock();
        if let Some(first) = waiting.letters.first() {
            return Poll::Ready(first.version);
        }
        waiting.waker.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        Poll::Pending
    }

    /// Takes the letters up to the first one that waits for a later version than this.
    pub(crate) fn take(&self, protocol: Protocol, known_version: u64) -> impl Iterator<Item = Frame> + use<> {
        let waiting = &mut *self.0.lock();
        let held =
            waiting.letters.split_off(waiting.letters.iter().take_while(|one| one.version <= known_version).count());
        waiting.bytes = held.iter().map(|letter| letter.bytes).sum();
        std::mem::replace(&mut waiting.letters, held).into_iter().map(move |letter| {
            Frame::Encoded(letter.encoded[protocol as usize].get_or_init(|| letter.frame.to_bytes(protocol)).clone())
        })
    }
}
