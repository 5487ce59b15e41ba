//! Writes frames to the connection of a peer, within a time limit.
//!
//! A long entry goes from the log's own memory to the socket. So a leader has no further copy of it
//! for each follower, and no buffer stays as large as the longest frame.

use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use futures::SinkExt;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::codec::Framed;

use crate::codec::frame::{FIRST_BUFFER_BYTES, SHARED_BUFFER_BYTES_MAX, entries_of};
use crate::codec::{Frame, FrameCodec, WireError};

/// A peer must receive this many bytes within the time limit, or the connection is closed and
/// dialed again.
const PATIENCE_BYTES: usize = 1 << 20;

/// Sends frames, and fails if the peer does not receive them in time. A dead peer looks the same as
/// a slow one, and delayed messages are no longer useful.
pub(super) async fn send_frames<S: AsyncWrite + Unpin>(
    stream: &mut Framed<S, FrameCodec>,
    frames: impl Iterator<Item = Frame>,
    patience: Duration,
) -> Result<(), WireError> {
    for frame in frames {
        if entries_of(&frame).first().is_some_and(|first| first.frame().len() > SHARED_BUFFER_BYTES_MAX) {
            Box::pin(send_in_place(stream, &frame, patience)).await?;
            continue;
        }

        in_time(patience, stream.write_buffer().len(), stream.feed(frame)).await?;
        // The checksum of a head covers its proposals, so a long one had to be copied.
        if stream.write_buffer().len() > SHARED_BUFFER_BYTES_MAX {
            flush(stream, patience).await?;
            *stream.write_buffer_mut() = BytesMut::with_capacity(FIRST_BUFFER_BYTES);
        }
    }
    flush(stream, patience).await
}

/// Sends a frame without copying its entries.
async fn send_in_place<S: AsyncWrite + Unpin>(
    stream: &mut Framed<S, FrameCodec>,
    frame: &Frame,
    patience: Duration,
) -> Result<(), WireError> {
    FrameCodec::put_head(frame, stream.write_buffer_mut())?;
    flush(stream, patience).await?;
    for entry in entries_of(frame) {
        let bytes = entry.frame();
        in_time(patience, bytes.len(), stream.get_mut().write_all(bytes)).await?;
    }
    Ok(())
}

async fn flush<S: AsyncWrite + Unpin>(stream: &mut Framed<S, FrameCodec>, patience: Duration) -> Result<(), WireError> {
    in_time(patience, stream.write_buffer().len(), stream.flush()).await
}

/// Waits until so many bytes are sent. Most writes are ready at once, and need no timer.
async fn in_time<E: Into<WireError>>(
    patience: Duration,
    bytes: usize,
    sending: impl Future<Output = Result<(), E>>,
) -> Result<(), WireError> {
    let mut sending = std::pin::pin!(sending);
    if let Poll::Ready(sent) = futures::poll!(&mut sending) {
        return sent.map_err(Into::into);
    }
    let pieces_count = u32::try_from(1 + bytes / PATIENCE_BYTES).unwrap_or(u32::MAX);
    timeout(patience * pieces_count, sending).await.map_err(std::io::Error::from)?.map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;
    use crate::message::{AppendEntries, Forward, Message, Proposal};
    use crate::types::{Entry, EntryId, Index, Term, kind};

    fn append(bytes: usize) -> Frame {
        let id = EntryId::new(Term::new(1), Index::new(1));
        let entries = vec![Entry::encode(&mut BytesMut::new(), id, 0, kind::COMMAND, &vec![7; bytes])].into();
        Frame::Message(Message::AppendEntries(AppendEntries {
            term: id.term,
            prev: EntryId::ZERO,
            committed: Index::ZERO,
            round: 0,
            connection: 0,
            entries,
            waiver: None,
            is_quiet: false,
        }))
    }

    fn forward(bytes: usize) -> Frame {
        let proposals = vec![Proposal { kind: kind::COMMAND, payload: vec![7; bytes].into() }];
        Frame::Message(Message::Forward(Forward { term: Term::new(1), proposals }))
    }

    #[tokio::test(start_paused = true)]
    async fn long_frames_arrive_in_order_and_leave_no_large_buffer_behind() {
        let long_bytes = 2 * SHARED_BUFFER_BYTES_MAX;
        let (near, far) = tokio::io::duplex(64 << 10);
        let [mut near, mut far] = [near, far].map(|stream| Framed::new(stream, FrameCodec::default()));

        for long in [append(long_bytes), forward(long_bytes)] {
            let frames = [append(10), long, forward(10)];
            let receiving = far.by_ref().take(frames.len()).map(Result::unwrap).collect::<Vec<_>>();
            let sending = send_frames(&mut near, frames.iter().cloned(), Duration::from_secs(1));
            let (sent, received) = tokio::join!(sending, receiving);
            sent.unwrap();
            assert!(received == frames);

            drop(received);
            assert!(!near.write_buffer_mut().try_reclaim(long_bytes / 2), "the sender keeps the memory");
            assert!(!far.read_buffer_mut().try_reclaim(long_bytes / 2), "the receiver keeps the memory");
        }
    }
}
