//! What a request on an index needs of its client when it runs.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_search::{Definition, Index, Limits, aliases, catalog as indexes};
use kv_store::{ReadView, Space};

use crate::clients::aggregations::Owner;
use crate::clients::connections::Connection;
use crate::clients::list::connection_line;
use crate::command::catalog;
use crate::command::spec::{CommandError, Spec, quote};
use crate::node::Node;
use crate::node::client::Client;
use crate::shards::ownership::SlotState;
use crate::users::acl::{Context, Denied, Use};
use crate::users::rules::Rules;

pub(super) const READS: Use = Use { reads: true, writes: false };
pub(super) const DELETES: Use = Use { reads: true, writes: true };

/// Clients match this text exactly.
const UNKNOWN: &str = "Unknown index name";
/// Clients test with `FT.INFO` whether an index exists, and look for either half of this text.
const NOT_FOUND: &str = "Unknown index name: index not found";
const OTHER_SHARDS: &str = "ERR a transaction or script can use an index only if its prefixes have hash tags whose slots \
     this shard serves";

pub(super) struct Caller {
    pub(super) node: Arc<Node>,
    /// A read or a job runs only under the rules that its request was checked against.
    pub(super) rules: Arc<Rules>,
    user: Bytes,
    user_since: kv_store::Index,
    connection: Arc<Connection>,
    pub(super) context: Context,
    pub(super) command: &'static Spec,
    pub(super) request: Vec<Bytes>,
}

impl Caller {
    /// Every command begins so, and is thus refused where there are no indexes.
    pub(super) fn of(client: &Client, request: &[Bytes]) -> Result<Caller, CommandError> {
        let command = catalog().resolve(request).known()?;
        if client.database != Space::ZERO {
            return Err(CommandError::other("ERR Cannot create or use an index on db != 0: use SELECT 0"));
        }
        let context = match (client.in_script, client.in_transaction_or_script) {
            (true, _) => Context::Script,
            (false, true) => Context::Transaction,
            (false, false) => Context::TopLevel,
        };
        Ok(Caller {
            node: Arc::clone(&client.node),
            rules: Arc::clone(&client.rules),
            user: client.login.user.clone(),
            user_since: client.login.since,
            connection: Arc::clone(&client.connection),
            context,
            command,
            request: request.to_vec(),
        })
    }

    /// Whether other shards may have documents.
    pub(super) fn is_sharded(&self) -> bool {
        self.node.shards.is_some() && !self.rules.is_undivided()
    }

    pub(super) fn name(&self) -> &Bytes {
        &self.request[1]
    }

    /// Takes the rules of a later state than that of its request.
    pub(super) fn follow_rules(&mut self, state: &ReadView) -> Result<(), CommandError> {
        self.rules = self.node.access.rules_of(state);
        if self.rules.has(&self.user, self.user_since) { Ok(()) } else { Err(CommandError::NoPassword) }
    }

    pub(super) fn may_use(&self, prefixes: &[Bytes], used: Use) -> Result<(), Denied> {
        if self.rules.has_acl {
            self.rules.check_prefixes(&self.user, self.command, &self.request, prefixes, used)?;
        }
        Ok(())
    }

    /// An error unless the user may use all keys with these prefixes.
    pub(super) fn check(&self, prefixes: &[Bytes], used: Use) -> Result<(), CommandError> {
        self.may_use(prefixes, used).map_err(|denied| {
            let client = connection_line(catalog(), &self.connection);
            self.node.access.refusals.note(&denied, self.context, &self.user, client);
            CommandError::Denied(denied.text(&self.user))
        })
    }

    /// The definition of the index that the request names, also by an alias, if the user may use
    /// its keys so.
    pub(super) fn definition(&self, state: &ReadView, used: Use) -> Result<Definition, CommandError> {
        let unknown = || match self.command.name {
            "ft.search" | "ft.aggregate" => {
                CommandError::other(format!("ERR {}: no such index", quote(self.name(), 128)))
            }
            "ft.info" => CommandError::other(NOT_FOUND),
            _ => CommandError::other(UNKNOWN),
        };
        // As in Redis, an alias has no aliases.
        let name = if self.command.name == "ft.aliaslist" { self.name() } else { aliases::resolve(state, self.name()) };
        let definition = indexes::find(state, name)?.ok_or_else(unknown)?;
        self.check(definition.prefixes(), used).map(|()| definition)
    }

    /// An error unless the user may read the keys of the index with this name.
    pub(super) fn check_index(&self, state: &ReadView, index: &[u8]) -> Result<(), CommandError> {
        self.check(&prefixes_of(state, index), READS)
    }

    /// The index that the request names, if this shard has all of it.
    pub(super) fn open(&self, state: &ReadView, used: Use) -> Result<Index, CommandError> {
        let definition = self.definition(state, used)?;
        let is_served = |slot| self.rules.state_of(slot) == SlotState::Served;
        if self.is_sharded() && !definition.slots().iter().all(is_served) {
            return Err(CommandError::other(OTHER_SHARDS));
        }
        let limits = self.node.indexes.limits(state);
        // Writes wait while a transaction or script runs.
        let time_max = if self.context == Context::TopLevel { limits.time_max } else { limits.time_default };
        Ok(self.node.indexes.open(state, definition, Limits { time_max, ..limits }))
    }

    /// The owner of its cursors on an index, which its request calls by this name.
    pub(super) fn owner(&self, name: &[u8], index: &[u8]) -> Owner {
        Owner { user: self.user.clone(), user_since: self.user_since, names: [name, index].map(Bytes::copy_from_slice) }
    }
}

/// The index of a newer release may cover all keys.
pub(super) fn prefixes_of(state: &ReadView, index: &[u8]) -> Vec<Bytes> {
    indexes::prefixes(state, index).unwrap_or_else(|| vec![Bytes::new()])
}
