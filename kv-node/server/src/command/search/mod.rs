//! The `FT.*` commands. [`kv_node_search`] answers them from a view of the state.
//!
//! A search is a long read of the whole state, like `KEYS`. It names no keys, and its index is
//! known only in that state. So it checks the user's key permissions when it runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_node_search::{Definition, Index, Limits, catalog as indexes};
use kv_store::{Op, PutManyCondition, ReadView, Space};

use super::args::Arguments;
use super::table::{Command, help};
use super::{Action, LONG, Read, catalog};
use crate::auth::users::{Context, Denied, Use};
use crate::node::Node;
use crate::node::access::rules::Rules;
use crate::node::client::Client;
use crate::node::clients::aggregations::Owner;
use crate::node::clients::connections::Connection;
use crate::node::clients::list::connection_line;
use crate::node::replication::levels::Feature;
use crate::spec::flags::{ANY_TIME, READ, REMOVE, WRITE};
use crate::spec::{Argument, CommandError, Flags, Group, Handling, Spec, quote};

/// The longest `TIMEOUT`. Meanwhile, writes copy what the view of the search shares with them.
const TIME_MAX: Duration = Duration::from_secs(60);
/// So many keys are deleted by one op.
const DELETED_COUNT_MAX: usize = 256;

const READS: Use = Use { reads: true, writes: false };
const DELETES: Use = Use { reads: true, writes: true };

/// Clients match these texts exactly.
const EXISTS: &str = "Index already exists";
const UNKNOWN: &str = "Unknown index name";
const NO_CURSOR: &str = "Cursor not found";

/// `since` is the version of Redis that has brought the module into its distribution.
const SEARCH: Command = Command {
    group: Group::Search,
    flags: READ,
    handling: Handling::AWAITS_LEVEL,
    since: "8.0.0",
    complexity: "O(size of the documents under the prefixes of the index)",
    ..Command::DEFAULT
};
const CURSOR: Command = Command { flags: READ.union(Flags::NOSCRIPT), complexity: "O(rows)", ..SEARCH };

const INDEX: Argument = Argument::string("index");
const CURSOR_ID: Argument = Argument::integer("cursor-id");
const QUERY: &[Argument] = &[INDEX, Argument::string("query"), Argument::string("option").optional_multiple()];

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "ft.create",
        arity: -5,
        flags: WRITE,
        complexity: "O(size of the definition)",
        summary: "Defines an index on hashes or JSON documents.",
        arguments: &[
            INDEX,
            Argument::string("option").optional_multiple(),
            Argument::string("field").after("SCHEMA").multiple(),
        ],
        run: create,
        ..SEARCH
    },
    Command {
        name: "ft.dropindex",
        arity: -2,
        flags: REMOVE,
        complexity: "O(1), or with DD O(size of the documents)",
        summary: "Removes an index, and with DD its documents.",
        arguments: &[INDEX, Argument::word("delete-documents", "DD").optional()],
        run: drop_index,
        ..SEARCH
    },
    Command {
        name: "ft._list",
        complexity: "O(indexes)",
        summary: "Returns the names of the indexes whose keys the user may read.",
        run: list,
        ..SEARCH
    },
    Command {
        name: "ft.info",
        arity: 2,
        summary: "Returns the definition of an index, and counts its documents.",
        arguments: &[INDEX],
        run: info,
        ..SEARCH
    },
    Command {
        name: "ft.search",
        arity: -3,
        summary: "Returns the documents that match a query.",
        arguments: QUERY,
        run: search,
        ..SEARCH
    },
    Command {
        name: "ft.aggregate",
        arity: -3,
        summary: "Groups, sorts and transforms the documents that match a query.",
        arguments: QUERY,
        run: aggregate,
        ..SEARCH
    },
    Command {
        name: "ft.cursor",
        arity: -2,
        flags: Flags::empty(),
        summary: "Manages the cursors of FT.AGGREGATE.",
        subcommands: &[
            Command {
                name: "ft.cursor|read",
                arity: -4,
                summary: "Returns the next rows of a cursor.",
                arguments: &[INDEX, CURSOR_ID, Argument::integer("count").after("COUNT").optional()],
                run: read_cursor,
                ..CURSOR
            },
            Command {
                name: "ft.cursor|del",
                arity: 4,
                summary: "Deletes a cursor.",
                arguments: &[INDEX, CURSOR_ID],
                run: delete_cursor,
                ..CURSOR
            },
            Command {
                name: "ft.cursor|help",
                arity: 2,
                flags: ANY_TIME,
                summary: "Returns this help text.",
                run: help,
                ..CURSOR
            },
        ],
        ..CURSOR
    },
];

/// What a request needs of its client when it runs.
struct Caller {
    node: Arc<Node>,
    /// A read or a job runs only under the rules that its request was checked against.
    rules: Arc<Rules>,
    user: Bytes,
    user_since: kv_store::Index,
    connection: Arc<Connection>,
    context: Context,
    command: &'static Spec,
    request: Vec<Bytes>,
}

impl Caller {
    /// Every command begins so, and is thus refused where there are no indexes.
    fn of(client: &Client, request: &[Bytes]) -> Result<Caller, CommandError> {
        client.node.replication.require(Feature::Search)?;
        if client.rules.is_divided() {
            return Err(CommandError::other("ERR search is not available on a sharded cluster"));
        }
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
            command: catalog().resolve(request).known()?,
            request: request.to_vec(),
        })
    }

    fn may_use(&self, prefixes: &[Bytes], used: Use) -> Result<(), Denied> {
        if self.rules.has_acl {
            self.rules.check_prefixes(&self.user, self.command, &self.request, prefixes, used)?;
        }
        Ok(())
    }

    /// An error unless the user may use all keys with these prefixes.
    fn check(&self, prefixes: &[Bytes], used: Use) -> Result<(), CommandError> {
        self.may_use(prefixes, used).map_err(|denied| {
            let client = connection_line(catalog(), &self.connection);
            self.node.access.refusals.note(&denied, self.context, &self.user, client);
            CommandError::Denied(denied.text(&self.user))
        })
    }

    /// The index that the request names, if there is one.
    fn open(&self, state: &ReadView, used: Use) -> Result<Option<Index>, CommandError> {
        let Some(definition) = indexes::find(state, &self.request[1])? else { return Ok(None) };
        self.check(definition.prefixes(), used)?;
        // Writes wait while a transaction or script runs.
        let time_default = self.node.replication.script_time_max_in(state);
        let time_max = if self.context == Context::TopLevel { TIME_MAX.max(time_default) } else { time_default };
        let limits = Limits { time_default, time_max, bytes_max: self.node.options.request_bytes_max };
        Ok(Some(Index::new(state, definition, limits)))
    }

    fn open_for_query(&self, state: &ReadView) -> Result<Index, CommandError> {
        let unknown = || CommandError::other(format!("ERR {}: no such index", quote(&self.request[1], 128)));
        self.open(state, READS)?.ok_or_else(unknown)
    }
}

/// Reads an index and its documents.
fn read(run: impl FnOnce(&ReadView) -> Result<Frame, CommandError> + Send + 'static) -> Result<Action, CommandError> {
    let read = Read::new(LONG, move |view| run(view.state()).unwrap_or_else(CommandError::into_frame));
    Ok(Action::Read(read.of_index()))
}

fn create(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    Ok(Action::derive(Space::SYSTEM, move |view| {
        let (name, words) = caller.request[1..].split_first().ok_or(CommandError::Syntax)?;
        let key = indexes::key_of(name);
        if view.state().get_in(Space::SYSTEM, &key).is_some() {
            return Err(CommandError::other(EXISTS));
        }
        let value = indexes::encode(view.state(), name, words)?;
        caller.check(Definition::parse(name, words)?.prefixes(), READS)?;
        let put = Op::PutMany { pairs: vec![(&key, &value)], condition: PutManyCondition::Always };
        Ok((Action::encode_all(Space::SYSTEM, [put])?, Frame::OK))
    }))
}

fn drop_index(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let mut options = Arguments::new(&request[2..]);
    let deletes_documents = options.accept("DD");
    // redis-py has sent an empty word in place of `DD`.
    options.accept("");
    options.end()?;
    let action = Action::derive(if deletes_documents { Space::ZERO } else { Space::SYSTEM }, move |view| {
        let index = caller.open(view.state(), if deletes_documents { DELETES } else { READS })?;
        let index = index.ok_or(CommandError::other(UNKNOWN))?;
        let key = indexes::key_of(&caller.request[1]);
        let mut ops = Action::encode_all(Space::SYSTEM, [Op::Delete { keys: vec![&key] }])?;
        if deletes_documents {
            let keys = index.keys()?;
            let batches = keys.chunks(DELETED_COUNT_MAX).map(|keys| Op::Delete { keys: keys.to_vec() });
            ops.extend(Action::encode_all(Space::ZERO, batches)?);
        }
        Ok((ops, Frame::OK))
    });
    Ok(action.of_index())
}

fn list(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let mut read = Read::new(LONG, move |view| {
        let is_visible = |name: &Bytes| {
            // The index of a newer release may cover all keys.
            let prefixes = indexes::prefixes(view.state(), name).unwrap_or_else(|| vec![Bytes::new()]);
            caller.may_use(&prefixes, READS).is_ok()
        };
        Frame::Set(indexes::names(view.state()).into_iter().filter(is_visible).map(Frame::Bulk).collect())
    });
    read.space = Space::SYSTEM;
    Ok(Action::Read(read.of_state()))
}

fn info(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let protocol = client.protocol;
    read(move |state| Ok(caller.open(state, READS)?.ok_or(CommandError::other(UNKNOWN))?.info(protocol)?))
}

fn search(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let protocol = client.protocol;
    read(move |state| Ok(caller.open_for_query(state)?.search(&caller.request[2..], protocol)?))
}

fn aggregate(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let protocol = client.protocol;
    read(move |state| {
        let index = caller.open_for_query(state)?;
        let mut rows = index.aggregate(&caller.request[2..])?;
        let Some(paging) = rows.paging else { return Ok(rows.take(usize::MAX, protocol)) };
        caller.check_cursor_context()?;
        let first = rows.take(paging.count, protocol);
        if rows.is_empty() {
            return Ok(Frame::Array(vec![first, Frame::Integer(0)]));
        }
        let prefixes = index.definition().prefixes().to_vec();
        let id = caller.node.aggregations.open(caller.owner(&caller.request[1]), prefixes, rows, paging);
        let id = id.ok_or(CommandError::other(
            "ERR the open cursors of this node exceed their limit (--max-request-memory): read or delete some",
        ))?;
        Ok(Frame::Array(vec![first, Frame::count(id)]))
    })
}

impl Caller {
    /// A transaction or script may run on another node than its client's, and more than once.
    fn check_cursor_context(&self) -> Result<(), CommandError> {
        let refusal = CommandError::other("ERR cursors are not available in a transaction or script");
        if self.context == Context::TopLevel { Ok(()) } else { Err(refusal) }
    }

    fn owner(&self, index: &[u8]) -> Owner {
        Owner { user: self.user.clone(), user_since: self.user_since, index: Bytes::copy_from_slice(index) }
    }

    /// The id in a request of `FT.CURSOR`, if the cursor is the user's.
    fn cursor(&self) -> Result<u64, CommandError> {
        self.check_cursor_context()?;
        let id = parse_integer(&self.request[3]).ok_or(CommandError::NotAnInteger)?.cast_unsigned();
        let prefixes = self.node.aggregations.prefixes(id, &self.owner(&self.request[2]));
        self.check(&prefixes.ok_or(CommandError::other(NO_CURSOR))?, READS).map(|()| id)
    }
}

/// It is a read, so that a revoked permission holds at once.
fn read_cursor(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let protocol = client.protocol;
    let mut options = Arguments::new(&request[4..]);
    let count = if options.accept("COUNT") { Some(options.integer()?) } else { None };
    let count = count.map(|count| usize::try_from(count).ok().filter(|count| *count > 0).ok_or(CommandError::Syntax));
    let count = count.transpose()?;
    options.end()?;
    read(move |_| {
        let id = caller.cursor()?;
        let page = caller.node.aggregations.read(id, count, protocol);
        let (page, has_more) = page.ok_or(CommandError::other(NO_CURSOR))?;
        Ok(Frame::Array(vec![page, Frame::count(if has_more { id } else { 0 })]))
    })
}

fn delete_cursor(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    read(move |_| {
        caller.node.aggregations.close(caller.cursor()?);
        Ok(Frame::OK)
    })
}
