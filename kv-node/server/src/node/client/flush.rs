//! Logs who has flushed data.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::{Index, Outcome, Space};
use tracing::info;

use crate::access::Access;
use crate::clients::connections::Connection;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// Makes the reply to `FLUSHALL` or `FLUSHDB`, and logs the command if it was executed, or may be.
pub(crate) fn reply_to_flush(client: &Client, command: &'static str) -> impl FnOnce(Outcome) -> Frame + use<> {
    let flush = Flush {
        command,
        user: client.login.user.clone(),
        connection: Arc::clone(&client.connection),
        database: client.database,
        is_tentative: client.in_transaction_or_script,
        unanswered: Some((Arc::clone(&client.node.access), client.rules.version)),
    };
    move |outcome| flush.reply(outcome)
}

/// A flush that waits for its outcome. If there is none, as with `UNKNOWN`, it is only dropped.
struct Flush {
    command: &'static str,
    user: Bytes,
    connection: Arc<Connection>,
    database: Space,
    /// The executor replies before its writes are replicated, and it knows no address.
    is_tentative: bool,
    /// With the version of the users that permitted it.
    unanswered: Option<(Arc<Access>, Index)>,
}

impl Flush {
    fn reply(mut self, outcome: Outcome) -> Frame {
        self.unanswered = None;
        let command = self.command;
        let database = self.database;
        let reply = reply_to_write(outcome);
        let user = self.user.escape_ascii();
        match reply.error_code() {
            Some(_) => {}
            None if self.is_tentative => info!(%user, %database, "{command} was called in a script or transaction"),
            None => info!(%user, client = self.connection.address_and_name().0, %database, "{command} was executed"),
        }
        reply
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        let Some((access, version)) = self.unanswered.take().filter(|_| !self.is_tentative) else { return };
        // Under other users, the request is handled again, and logged then.
        if access.reload_rules().version == version {
            let command = self.command;
            let user = self.user.escape_ascii();
            let database = self.database;
            let client = self.connection.address_and_name().0;
            info!(%user, client, %database, "{command} was not confirmed, but may have taken effect");
        }
    }
}
