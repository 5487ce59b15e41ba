//! Lets short messages of a group skip the queue of their link.
//!
//! Messages wait in that queue for the task that has dialed the peer. But the stream of a group is
//! only a buffer of the shared connection, so the sender can write there itself while the task has
//! nothing to send. This saves a wake-up for each message.

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::codec::{Frame, FrameCodec};
use crate::message::Message;
use crate::transport::mux::Inlet;

/// Most bytes of entries or proposals in a short message. The stream may refuse it, and then it is
/// encoded twice.
const SHORT_BYTES_MAX: usize = 2 << 10;

/// The way around the queue. Its lock also keeps the messages in order.
#[derive(Default)]
pub(crate) struct Bypass(Mutex<State>);

#[derive(Default)]
struct State {
    /// Present only while no frame is queued or partly written.
    inlet: Option<Inlet>,
    wire: BytesMut,
}

/// Keeps a bypass open. Nothing else may write to the stream until this is dropped.
pub(super) struct Open<'a>(&'a Bypass);

impl Bypass {
    /// Sends a message, directly or through `queue`. Returns false if it is lost.
    pub(super) fn send(&self, queue: &mpsc::Sender<Frame>, message: Message) -> bool {
        let is_short = is_short(&message);
        let frame = Frame::Message(message);
        let mut state = self.0.lock();
        let State { inlet, wire } = &mut *state;
        if let Some(inlet) = inlet.as_ref().filter(|_| is_short) {
            wire.clear();
            if FrameCodec::put(&frame, wire).is_ok() && inlet.try_write(wire) {
                return true;
            }
        }
        *inlet = None;
        queue.try_send(frame).is_ok()
    }

    /// Opens it, unless frames are queued. The stream of `inlet` must end with a whole frame.
    pub(super) fn open(&self, inlet: &Inlet, queue: &mpsc::Receiver<Frame>) -> Open<'_> {
        let mut state = self.0.lock();
        state.inlet = queue.is_empty().then(|| inlet.clone());
        Open(self)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.0.lock().inlet = None;
    }
}

/// Whether it is one of the frequent messages, and short.
fn is_short(message: &Message) -> bool {
    let bytes: usize = match message {
        Message::AppendEntries(append) => append.entries.iter().map(|entry| entry.frame().len()).sum(),
        Message::Forward(forward) => forward.proposals.iter().map(|proposal| proposal.payload.len()).sum(),
        Message::AppendEntriesReply(_)
        | Message::CommitGrant(_)
        | Message::ReadIndex(_)
        | Message::ReadIndexReply(_) => 0,
        _ => return false,
    };
    bytes <= SHORT_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use futures::{SinkExt, StreamExt};
    use tokio_util::codec::Framed;

    use super::*;
    use crate::message::{Forward, Proposal};
    use crate::transport::any::{AnyStream, AnyTransport};
    use crate::transport::memory::MemoryNetwork;
    use crate::transport::mux::MuxPort;
    use crate::types::{Term, kind};

    /// The two ends of a group's stream, and the way of messages to the near one.
    struct Path {
        near: Framed<AnyStream, FrameCodec>,
        far: Framed<AnyStream, FrameCodec>,
        inlet: Inlet,
        queue: mpsc::Sender<Frame>,
        frames: mpsc::Receiver<Frame>,
        _ports: [AnyTransport; 2],
    }

    async fn path() -> Path {
        let network = MemoryNetwork::new();
        let ports = ["near", "far"].map(|name| MuxPort::new(AnyTransport::new(network.transport(name))).group(1));
        let (near, far) = tokio::try_join!(ports[0].connect("far"), ports[1].accept()).expect("connected");
        let inlet = near.inlet.clone().expect("the connection is shared");
        let [near, far] = [near, far].map(|stream| Framed::new(stream, FrameCodec::greeting()));
        let (queue, frames) = mpsc::channel(4096);
        Path { near, far, inlet, queue, frames, _ports: ports }
    }

    fn message(number: u64, bytes: usize) -> Message {
        let proposals = vec![Proposal { kind: kind::COMMAND, payload: vec![7; bytes].into() }];
        Message::Forward(Forward { term: Term::new(number), proposals })
    }

    async fn next_number(far: &mut Framed<AnyStream, FrameCodec>) -> u64 {
        match far.next().await {
            Some(Ok(Frame::Message(Message::Forward(forward)))) => forward.term.get(),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_message_skips_the_queue_only_while_nothing_is_before_it() {
        let (mut path, bypass) = (path().await, Bypass::default());
        let send = |number, bytes| assert!(bypass.send(&path.queue, message(number, bytes)));
        let open = bypass.open(&path.inlet, &path.frames);
        send(1, 10);
        assert_eq!((path.frames.len(), next_number(&mut path.far).await), (0, 1));
        send(2, SHORT_BYTES_MAX + 1);
        send(3, 10);
        assert_eq!(path.frames.len(), 2);
        drop(open);
        let open = bypass.open(&path.inlet, &path.frames);
        send(4, 10);
        assert_eq!(path.frames.len(), 3, "the queue was not empty");
        while path.frames.try_recv().is_ok() {}
        drop((open, bypass.open(&path.inlet, &path.frames)));
        send(5, 10);
        assert_eq!(path.frames.len(), 1, "the task may be writing");
    }

    #[tokio::test(start_paused = true)]
    async fn messages_stay_whole_and_in_order_when_the_stream_has_no_room() {
        let (mut path, bypass) = (path().await, Bypass::default());
        let open = bypass.open(&path.inlet, &path.frames);
        // More than the stream's credit. The connection sends a batch after each.
        for number in 0..2000 {
            assert!(bypass.send(&path.queue, message(number, 1000)));
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        drop(open);
        assert!((900..1100).contains(&path.frames.len()), "{}", path.frames.len());
        let sending = async {
            while let Ok(frame) = path.frames.try_recv() {
                path.near.send(frame).await.expect("sent");
            }
        };
        let receiving = async {
            for number in 0..2000 {
                assert_eq!(next_number(&mut path.far).await, number);
            }
        };
        tokio::join!(sending, receiving);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_has_ended_takes_nothing() {
        let (path, bypass) = (path().await, Bypass::default());
        let _open = bypass.open(&path.inlet, &path.frames);
        drop(path.near);
        assert!(bypass.send(&path.queue, message(1, 10)));
        assert_eq!(path.frames.len(), 1);
    }
}
