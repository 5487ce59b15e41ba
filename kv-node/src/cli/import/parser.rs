//! Tells whether the cluster would refuse a command, by giving it to the handler that a node has.
//! The node has no data, and no write is applied.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::{BULK_BYTES_MAX, Frame};
use kv_repl::NodeId;
use kv_server::unstable::backend::server::ServerBackend;
use kv_server::unstable::command::{catalog, syntax_error};
use kv_server::unstable::node::client::Client;
use kv_server::unstable::spec::Group;
use kv_server::{About, Node, NodeOptions};
use kv_store::Space;
use kv_store::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use tokio::runtime::{Builder, Runtime};

use super::rewrite::is;
use super::shown;

/// A client of a node that has no data and no peers.
pub(super) struct Parser {
    client: Client,
    /// Some handlers make timers.
    runtime: Runtime,
}

impl Parser {
    pub(super) fn new(databases_count: u64) -> Parser {
        let runtime = Builder::new_current_thread().enable_time().build().expect("it needs no resources");
        let about = About { client_address: String::new(), peer_address: String::new(), dir: Default::default() };
        let mut options = NodeOptions::default();
        options.databases_count = databases_count.try_into().unwrap_or(u32::MAX);
        let mut client =
            Client::new(0, Node::with_options(Arc::new(ServerBackend::new(NodeId::new(1))), about, options));
        // As within the `MULTI` of a batch.
        client.in_transaction_or_script = true;
        Parser { client, runtime }
    }

    /// Why the cluster would refuse a command, whatever its data is.
    pub(super) fn why_unfit(&mut self, database: u64, command: &[Bytes]) -> Option<String> {
        self.client.database = u32::try_from(database).map_or(Space::ZERO, Space::new);
        let name = || shown(&command[0]);
        let request = catalog().resolve(command);
        let Some(spec) = request.known().ok().filter(|spec| spec.may_write() || spec.group == Group::Scripting) else {
            return Some(format!("the command {} is not supported", name()));
        };
        let bytes: usize = command.iter().map(Bytes::len).sum();
        if bytes > BULK_BYTES_MAX || command.iter().any(|word| word.len() > VALUE_BYTES_MAX) {
            return Some(format!("the command {} has {bytes} bytes", name()));
        }
        // A key that is too long counts as absent for these, and their other keys must go.
        if bytes > KEY_BYTES_MAX && !is(&command[0], "DEL") && !is(&command[0], "UNLINK") {
            let keys = spec.keys.of(command).unwrap_or_default();
            if let Some((key, _)) = keys.iter().find(|(key, _)| key.len() > KEY_BYTES_MAX) {
                return Some(format!("the command {} has the key {} of {} bytes", name(), shown(key), key.len()));
            }
        }
        let _context = self.runtime.enter();
        match syntax_error(&mut self.client, request) {
            Some(Frame::Error(text)) => {
                let start: Vec<String> = command.iter().take(2).map(|word| shown(word)).collect();
                Some(format!("the command {} has a form that is not supported: {text}", start.join(" ")))
            }
            _ => None,
        }
    }
}
