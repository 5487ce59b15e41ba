//! The orderly end of a session.

use std::sync::atomic::Ordering::Relaxed;

use super::socket::Socket;
use super::stream::ClientStream;
use super::{End, Session, replica};
use crate::command::Peer;
use crate::proxy::session::Attaching;

impl<S: ClientStream> Session<S> {
    /// Puts the frame that ends the link, if it has one. A node that stops lets the client move.
    pub(super) fn end_link(&mut self, end: &End) {
        let Socket { proxied: Some(proxied), inbox, outbox, .. } = &mut self.socket else { return };
        let moves = matches!(end, End::Answered) && !inbox.has_ended() && self.client.node.is_stopping.load(Relaxed);
        proxied.link.end(outbox, moves);
    }

    /// Sends the waiting replies. Then it closes the connection, or goes on with another protocol.
    pub(super) async fn leave(mut self, end: End) -> Option<Box<Attaching<S>>> {
        self.end_link(&end);
        let Session { client, mut socket, .. } = self;
        let End::Switch(peer, request) = end else {
            // A proxy may send acknowledgments at any time.
            let lingers = matches!(end, End::Disconnected) || socket.proxied.is_some();
            socket.close(lingers, &client.node.counters.sent_bytes).await;
            return None;
        };
        if !socket.send_all().await {
            return None;
        }

        let output = socket.outbox.into_output();
        match peer {
            Peer::Proxy => Some(Box::new(Attaching { stream: output, hello: request[1].clone(), client })),
            Peer::RedisReplica => {
                Box::pin(replica::serve(client, request.into(), socket.inbox, output)).await;
                None
            }
        }
    }
}
