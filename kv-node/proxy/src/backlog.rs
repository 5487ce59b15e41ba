//! The output that a client has not read yet.
//!
//! ```text
//! ... written | released: replies and messages | held | reserved
//!                                              '- one frame, which is not whole yet -'
//! ```

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::queue::Queue;

/// Most blocks in one write.
const SLICES_COUNT_MAX: usize = 8;

/// What the bytes of a frame are. Each kind has limits of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Replies,
    Messages,
}

#[derive(Default)]
pub(crate) struct Backlog {
    queue: Queue,
    /// How many bytes the client has got since it has connected.
    written_bytes: u64,
    released_bytes: usize,
    /// The length of the frame that is held, including what has not arrived yet.
    frame_bytes: usize,
    /// The places of the released messages in all of the client's output, and their total length.
    messages: VecDeque<Range<u64>>,
    message_bytes: usize,
}

impl Backlog {
    /// Whether the client has all that was released.
    pub(crate) fn is_empty(&self) -> bool {
        self.released_bytes == 0
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The released bytes of one kind.
    pub(crate) fn bytes_of(&self, content: Content) -> usize {
        match content {
            Content::Replies => self.released_bytes - self.message_bytes,
            Content::Messages => self.message_bytes,
        }
    }

    /// The bytes that the client must not get yet.
    pub(crate) fn held_bytes(&self) -> usize {
        self.queue.len() - self.released_bytes
    }

    /// Includes the rest of the frame that is held.
    pub(crate) fn memory_bytes(&self) -> usize {
        let queue_bytes = self.queue.memory_bytes().max(self.released_bytes.saturating_add(self.frame_bytes));
        queue_bytes.saturating_add(self.messages.capacity() * size_of::<Range<u64>>())
    }

    /// Counts a frame of this length as memory, until it is released or dropped.
    pub(crate) fn reserve(&mut self, frame_bytes: usize) {
        assert_eq!(self.held_bytes(), 0, "two frames would be released as one");
        self.frame_bytes = frame_bytes;
    }

    /// Adds bytes that the client must not get yet.
    pub(crate) fn hold(&mut self, bytes: &[u8]) {
        self.queue.append(bytes);
    }

    /// Lets the client have the bytes that are held.
    pub(crate) fn release(&mut self, content: Content) {
        let bytes = self.held_bytes();
        if self.frame_bytes > 0 {
            assert_eq!(bytes, self.frame_bytes, "the client would get other bytes than the token says");
        }

        if content == Content::Messages && bytes > 0 {
            let start = self.written_bytes + self.released_bytes as u64;
            match self.messages.back_mut() {
                Some(last) if last.end == start => last.end += bytes as u64,
                _ => self.messages.push_back(start..start + bytes as u64),
            }
            self.message_bytes += bytes;
        }
        self.released_bytes += bytes;
        self.frame_bytes = 0;
    }

    pub(crate) fn drop_held(&mut self) {
        self.queue.truncate(self.released_bytes);
        self.frame_bytes = 0;
    }

    /// Waits until a stream has taken all that is released.
    pub(crate) fn poll_write(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.is_empty() {
            let stream = Pin::new(&mut *stream);
            let first = self.queue.start_of(0..self.released_bytes);
            let written = if first.len() == self.released_bytes {
                stream.poll_write(context, first)
            } else {
                stream.poll_write_vectored(context, &self.slices())
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.advance(bytes),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// The first of the released bytes. The last slices may be empty.
    fn slices(&self) -> [IoSlice<'_>; SLICES_COUNT_MAX] {
        let mut start = 0;
        std::array::from_fn(|_| {
            let slice = self.queue.start_of(start..self.released_bytes);
            start += slice.len();
            IoSlice::new(slice)
        })
    }

    fn advance(&mut self, bytes: usize) {
        assert!(bytes <= self.released_bytes, "the client would have bytes that no token covers");
        self.queue.advance(bytes);
        self.released_bytes -= bytes;
        self.written_bytes += bytes as u64;

        while let Some(first) = self.messages.front_mut().filter(|first| first.start < self.written_bytes) {
            let end = first.end.min(self.written_bytes);
            self.message_bytes -= (end - first.start) as usize;
            first.start = end;
            if first.is_empty() {
                self.messages.pop_front();
            }
        }
        assert!(self.message_bytes <= self.released_bytes, "messages that were read would count against the limit");
    }

    /// Frees the memory that is kept for further output.
    pub(crate) fn shrink(&mut self) {
        self.queue.shrink();
        self.messages.shrink_to(2 * self.messages.len());
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[tokio::test]
    async fn the_client_gets_only_released_bytes_and_messages_are_counted_apart() {
        let mut backlog = Backlog::default();
        for (bytes, content) in [("mmm", Content::Messages), ("rr", Content::Replies), ("MM", Content::Messages)] {
            backlog.hold(bytes.as_bytes());
            backlog.release(content);
        }
        backlog.reserve(1 << 20);
        backlog.hold(b"lost");
        assert!(backlog.memory_bytes() > 1 << 20);

        let (mut near, mut far) = duplex(2);
        for (expected, replies, messages) in [("mm", 2, 3), ("mr", 1, 2), ("rM", 0, 1), ("M", 0, 0)] {
            let written = backlog.poll_write(&mut near, &mut Context::from_waker(Waker::noop()));
            assert_eq!(written.is_ready(), backlog.is_empty());
            let mut got = Vec::new();
            far.read_buf(&mut got).await.unwrap();
            assert_eq!(got, expected.as_bytes());
            assert_eq!([Content::Replies, Content::Messages].map(|kind| backlog.bytes_of(kind)), [replies, messages]);
        }

        backlog.drop_held();
        backlog.release(Content::Replies);
        assert!(backlog.is_empty() && backlog.memory_bytes() < 1 << 10);
    }
}
