//! The link of an attached client, around its [session](crate::session).
//!
//! | file | job |
//! |---|---|
//! | `attach` | the start of a link, with the checks before a client resumes |
//! | `batches` | what the session does before and after each batch |
//! | `frames`, `link` | the input and the output of a link |
//! | `window` | how much input the proxy may send ahead |
//! | `place`, `token`, `state` | what the proxy keeps |
//! | `discovery` | tells a proxy who leads, and which shards there are |

mod attach;
mod batches;
mod discovery;
mod error;
mod frames;
mod link;
mod place;
mod state;
#[cfg(test)]
mod tests;
mod token;
mod window;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Bytes, BytesMut};
use kv_node_proxy::frame::{Hello, ToProxy};
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;
use tracing::debug;

pub(crate) use self::frames::Frames;
pub(crate) use self::link::{Following, Link};
pub(crate) use self::token::Token;
#[cfg(feature = "testing")]
pub use self::token::read_token_and_item;
use crate::clients::connections::{Connection, Listed};
use crate::clients::places::PlaceKind;
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy::attachment::Attachment;
use crate::proxy::batch::Replay;
use crate::session::socket::Socket;
use crate::session::stream::{ClientStream, Half};
use crate::session::{Session, Started, run_session};

/// All that the session of a proxy's client has in addition. Other tasks see only the
/// [attachment](crate::proxy::attachment::Attachment) that its parts share.
pub(crate) struct Proxied {
    /// The client's requests arrive in these.
    pub(crate) frames: Frames,
    /// All replies must go through this.
    pub(crate) link: Link,
    /// A batch has it while it runs.
    pub(crate) replay: Replay,
}

/// A connection that has sent `KV.ATTACH`.
pub(crate) struct Attaching<S> {
    pub(crate) stream: Half<S>,
    pub(crate) hello: Bytes,
    /// The client that has sent it. Only its address and its admission count.
    pub(crate) client: Client,
}

/// A link whose session is about to run.
struct Begun<'a, S> {
    session: Started<S>,
    connection: Arc<Connection>,
    attachment: Arc<Attachment>,
    _listed: Listed<'a>,
}

/// Serves the connection of a proxy until it ends.
pub(crate) async fn serve<S: ClientStream>(mut attaching: Box<Attaching<S>>, stop: &CancellationToken) {
    // The connection outlasts the client that has sent the hello.
    let place = attaching.client.place.take();
    let node = Arc::clone(&attaching.client.node);
    let is_counted = place.as_ref().is_none_or(|place| place.kind == PlaceKind::Client);

    // In a box, because the start takes much more memory than an idle link.
    let Some(begun) = Box::pin(begin(&node, attaching, is_counted, stop)).await else { return };
    let Begun { session, connection, attachment, _listed } = begun;
    run_session(session, &node, &connection, stop).await;
    debug!(client = connection.id, ending = ?attachment.ending(), "the link of a proxy's client has ended");

    // If a resume was refused and the reason has not arrived, the next attempt gets it again.
    if connection.signal.is_stopped() && attachment.ending().is_none() && !node.is_stopping.load(Relaxed) {
        node.access.barred.note_closed(attachment.id);
    }
}

/// Attaches a client. A connection for discovery is served here, to its end.
async fn begin<'a, S: ClientStream>(
    node: &'a Arc<Node>,
    attaching: Box<Attaching<S>>,
    is_counted: bool,
    stop: &'a CancellationToken,
) -> Option<Begun<'a, S>> {
    let Attaching { mut stream, hello, client } = *attaching;
    let hello = match Hello::decode(&hello).expect("the command has checked it") {
        Hello::Client(hello) => hello,
        Hello::Discovery { login, serves_shards, follows_successors } => {
            let asked = discovery::Asked { serves_shards, follows_successors };
            // It is no client, and `CLIENT LIST` does not show it either.
            let counted = u64::from(is_counted);
            node.counters.connections_open.fetch_sub(counted, Relaxed);
            stop.run_until_cancelled(discovery::serve(stream, client, login, asked)).await;
            node.counters.connections_open.fetch_add(counted, Relaxed);
            return None;
        }
    };

    let attached = stop.run_until_cancelled(attach::attach(node, &mut stream, client, hello)).await;
    let attach::Attached { client, link, replay, listed } = attached.flatten()?;
    let connection = Arc::clone(&client.connection);
    let attachment = Arc::clone(link.attachment());
    let frames = Frames::new(&client, Arc::clone(&attachment), link.offset());
    let socket = Socket::new(stream, &client, Some(Box::new(Proxied { frames, link, replay })));
    Some(Begun { session: Session::new(socket, client).start(), connection, attachment, _listed: listed })
}

/// Sends a frame outside of a session.
async fn send<S: ClientStream>(stream: &mut Half<S>, frame: ToProxy<'_>) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    stream.write_all(&bytes).await?;
    stream.flush().await
}
