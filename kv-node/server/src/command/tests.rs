//! Helpers that send bytes to a session on a replica of its own, and return all replies.

mod bits;
mod clients;
mod clock;
mod cluster;
mod cursors;
mod documentation;
mod expiry;
mod hashes;
mod health;
mod indexes;
mod json;
mod json_model;
mod limits;
mod own_backend;
mod pages;
mod passwords;
mod pipelines;
mod protection;
mod recipes;
mod refusals;
mod replies;
mod scripts;
mod search;
mod server;
mod strings;
mod submissions;
mod transactions;
mod user_databases;
mod users;

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use self::clock::pause_clock;
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{About, NodeOptions};
use crate::replication::backend::Backend;
use crate::replication::backend::testing::{PATIENCE, TestBackend};
use crate::session;

/// A node with this backend.
pub(crate) fn node(backend: Arc<impl Backend>, options: NodeOptions) -> Arc<Node> {
    let about = About {
        client_address: "127.0.0.1:7001".to_owned(),
        peer_address: "127.0.0.1:7101".to_owned(),
        dir: "/data".into(),
    };
    Node::with_options(backend, about, options)
}

/// Sends these bytes at once over a new connection, and returns all replies until it is closed.
fn talk_to(backend: Arc<impl Backend>, sent: &[u8]) -> String {
    talk_with(backend, NodeOptions::default(), sent)
}

/// The same with options for the node.
fn talk_with(backend: Arc<impl Backend>, options: NodeOptions, sent: &[u8]) -> String {
    String::from_utf8_lossy(&exchange(backend, options, sent)).into_owned()
}

/// The same, with the bytes as they are.
fn exchange(backend: Arc<impl Backend>, options: NodeOptions, sent: &[u8]) -> Vec<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(converse(node(backend, options), sent))
}

/// Sends these bytes at once over a new connection, and returns all replies.
pub(crate) async fn converse(node: Arc<Node>, sent: &[u8]) -> Vec<u8> {
    pause_clock();
    let (mut near, far) = tokio::io::duplex(sent.len().max(8 << 20));
    near.write_all(sent).await.unwrap();
    near.shutdown().await.unwrap();
    let mut received = Vec::new();
    let session = session::serve(far, Client::new(42, node), CancellationToken::new());
    let (_, read) = tokio::join!(session, near.read_to_end(&mut received));
    read.unwrap();
    received
}

/// Sends these lines to a new node, and compares all replies.
#[track_caller]
fn check(lines: &[&str], replies: &str) {
    assert_eq!(talk(&(lines.join("\r\n") + "\r\n")), replies);
}

/// The same with a new, empty store.
fn talk(sent: &str) -> String {
    talk_to(Arc::new(TestBackend::new()), sent.as_bytes())
}

/// Waits until a condition holds.
pub(crate) async fn until(holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, polling).await.expect("the condition holds in time");
}

/// Waits until the connection with this id is blocked.
async fn until_blocked(node: &Node, id: u64) {
    until(|| node.connections.all().iter().any(|one| one.id == id && one.is_blocked())).await;
}

/// One of several connections to a node.
struct Connected(DuplexStream);

impl Connected {
    fn to(node: &Arc<Node>, id: u64) -> Connected {
        pause_clock();
        let (near, far) = tokio::io::duplex(1 << 20);
        tokio::spawn(session::serve(far, Client::new(id, Arc::clone(node)), CancellationToken::new()));
        Connected(near)
    }

    async fn send(&mut self, line: &str) {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await.expect("the session listens");
    }

    /// Reads as much as this text has, and compares.
    async fn expect(&mut self, text: &str) {
        let mut received = vec![0; text.len()];
        let read = timeout(PATIENCE, self.0.read_exact(&mut received)).await.expect("a reply comes");
        read.expect("the session is open");
        assert_eq!(String::from_utf8_lossy(&received), text);
    }

    /// Reads up to the end of this text.
    async fn skip_to(&mut self, text: &str) {
        let mut received = Vec::new();
        while !received.ends_with(text.as_bytes()) {
            received.push(timeout(PATIENCE, self.0.read_u8()).await.expect("a reply comes").expect("it is open"));
        }
    }

    /// Sends a line, and compares the reply.
    async fn check(&mut self, line: &str, reply: &str) {
        self.send(line).await;
        self.expect(reply).await;
    }

    /// Waits until the server has closed the connection.
    async fn expect_end(self) {
        assert_eq!(self.read_to_end().await, "");
    }

    async fn read_to_end(mut self) -> String {
        let mut rest = Vec::new();
        timeout(PATIENCE, self.0.read_to_end(&mut rest)).await.expect("it is closed").expect("readable");
        String::from_utf8_lossy(&rest).into_owned()
    }
}
