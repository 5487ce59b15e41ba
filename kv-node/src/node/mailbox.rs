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
}

impl Letter {
    pub(crate) fn new(items: Vec<Frame>) -> Arc<Letter> {
        let frame = Frame::Push(items);
        Arc::new(Letter { bytes: frame.size_bytes(), frame, encoded: Default::default() })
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

    /// Ready when there is something to take.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let waiting = &mut *self.0.lock();
        if !waiting.letters.is_empty() {
            return Poll::Ready(());
        }
        waiting.waker.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        Poll::Pending
    }

    pub(crate) fn take(&self, protocol: Protocol) -> impl Iterator<Item = Frame> + use<> {
        let waiting = &mut *self.0.lock();
        waiting.bytes = 0;
        std::mem::take(&mut waiting.letters).into_iter().map(move |letter| {
            Frame::Encoded(letter.encoded[protocol as usize].get_or_init(|| letter.frame.to_bytes(protocol)).clone())
        })
    }
}
