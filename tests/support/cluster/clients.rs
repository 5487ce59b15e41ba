//! The ways in which a test reaches a node. They use TLS and the password if the cluster has them.

use std::io;
use std::net::TcpStream;
use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use super::init::HOST;
use super::resp::{Connection, Reply};
use super::{Cluster, PATIENCE, Stream, eventually, loopback, run_kv_node};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that is silent for this long counts as not answering.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// The client address of a node.
    pub fn address(&self, id: usize) -> String {
        let host = if self.init.is_some() { HOST } else { "127.0.0.1" };
        format!("{host}:{}", self.nodes[id - 1].client_port)
    }

    /// A connection to a node with a real Redis client. Waits until the node has read its data.
    pub fn client(&self, id: usize) -> redis::Connection {
        assert!(self.init.is_none(), "this client has no TLS: use `Cluster::connect`");
        let client = redis::Client::open(format!("redis://{}/", self.address(id))).expect("valid address");
        let connection = eventually(&format!("a connection to node {id}"), || {
            let mut connection = client.get_connection_with_timeout(Duration::from_secs(5))?;
            let is_removed = |error: &redis::RedisError| error.to_string().contains("was removed");
            redis::cmd("PING").exec(&mut connection).or_else(|error| is_removed(&error).then_some(()).ok_or(error))?;
            Ok::<_, redis::RedisError>(connection)
        });
        connection.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        connection
    }

    /// A direct connection to a node, logged in. Waits until the node has read its data.
    pub(crate) fn connect(&self, id: usize) -> Connection {
        eventually(&format!("a connection to node {id}"), || {
            let mut connection = self.try_connect(id, PATIENCE)?;
            connection.expect_success("PING").map(|_| connection)
        })
    }

    /// One attempt to connect and log in. It waits for each reply as long as `patience`.
    pub(crate) fn try_connect(&self, id: usize, patience: Duration) -> io::Result<Connection> {
        let mut connection = self.try_connect_without_login(id)?.with_patience(patience);
        if let Some(init) = &self.init {
            connection.log_in(&init.files.password)?;
        }
        Ok(connection)
    }

    /// One attempt to connect. It sends nothing, not even the handshake of TLS.
    pub(crate) fn try_connect_without_login(&self, id: usize) -> io::Result<Connection> {
        let socket = TcpStream::connect_timeout(&loopback(self.nodes[id - 1].client_port), CONNECT_TIMEOUT)?;
        match &self.init {
            Some(init) => Connection::over(init.files.encrypt(socket, HOST)?),
            None => Connection::over(Stream::Plain(socket)),
        }
    }

    /// Sends one request on a new connection. An error reply is a failure too.
    pub(super) fn expect_success(&self, id: usize, request: &str) -> io::Result<Reply> {
        self.try_connect(id, PATIENCE)?.expect_success(request)
    }

    /// The status of a node; `None` if it does not answer.
    pub fn ask(&self, id: usize) -> Option<Value> {
        if self.init.is_some() {
            let reply = self.try_connect(id, STATUS_TIMEOUT).ok()?.try_ask("KV.STATUS").ok()?;
            return serde_json::from_str(&reply.text()?).ok();
        }

        let client = redis::Client::open(format!("redis://{}/", self.address(id))).ok()?;
        let mut connection = client.get_connection_with_timeout(CONNECT_TIMEOUT).ok()?;
        connection.set_read_timeout(Some(STATUS_TIMEOUT)).ok()?;
        let json: String = redis::cmd("KV.STATUS").query(&mut connection).ok()?;
        serde_json::from_str(&json).ok()
    }

    /// The feature levels of a running node: of replication, and of the store.
    pub fn levels(&self, id: usize) -> (u16, u16) {
        let status = eventually("a status", || self.ask(id).ok_or("no answer"));
        let level = |name: &str| status[name].as_u64().expect("a number") as u16;
        (level("feature_level"), level("store_level"))
    }

    /// Waits until a node has these feature levels.
    pub fn await_levels(&self, id: usize, wanted: (u16, u16)) {
        eventually(&format!("the levels {wanted:?} on node {id}"), || match self.levels(id) {
            levels if levels == wanted => Ok(()),
            levels => Err(format!("{levels:?}")),
        });
    }

    /// Waits until a node that was restarted takes writes again.
    pub fn await_writes(&self, id: usize) {
        if self.init.is_some() {
            eventually("a write", || self.expect_success(id, "DEL absent"));
        } else {
            eventually("a write", || redis::cmd("DEL").arg("absent").exec(&mut self.client(id)));
        }
    }

    /// Runs a `kv-node` command, such as `status`, against a node.
    pub fn run_tool(&self, through: usize, arguments: &[&str]) -> Output {
        let (option, value) = match &self.init {
            Some(init) => ("--config", init.files.config(through).display().to_string()),
            None => ("--addr", self.address(through)),
        };
        run_kv_node(&[arguments, &[option, &value]].concat())
    }
}
