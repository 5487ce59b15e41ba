//! The `FT.*` commands. [`kv_node_search`] answers them from a view of the state.
//!
//! A search is a long read of the whole state, like `KEYS`. It names no keys, and its index is
//! known only in that state. So it checks the user's key permissions when it runs.

mod caller;
mod sharded;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_node_search::{Searchable, catalog as indexes};
use kv_store::{Op, PutManyCondition, ReadView, Space};

use self::caller::{Caller, DELETES, READS};
use super::args::Arguments;
use super::table::{Command, help};
use super::{Action, LONG, Read};
use crate::auth::users::Context;
use crate::node::client::Client;
use crate::replication::levels::Feature;
use crate::shards::calls::Inquiry;
use crate::spec::flags::{ANY_TIME, READ, REMOVE, WRITE};
use crate::spec::{Argument, CommandError, Flags, Group};

/// So many keys are deleted by one op.
const DELETED_COUNT_MAX: usize = 256;

/// Clients match these texts exactly.
const EXISTS: &str = "Index already exists";
const NO_CURSOR: &str = "Cursor not found";

/// `since` is the version of Redis that has brought the module into its distribution.
const SEARCH: Command = Command {
    group: Group::Search,
    needs: Some(Feature::Search),
    flags: READ,
    since: "8.0.0",
    complexity: "O(size of the documents that it finds)",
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
        complexity: "O(size of the definition)",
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
                needs: None,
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

/// Makes the reply to a request on an index.
trait Finish: FnOnce(&Caller, &dyn Searchable) -> Result<Frame, CommandError> + Send + 'static {}

impl<F: FnOnce(&Caller, &dyn Searchable) -> Result<Frame, CommandError> + Send + 'static> Finish for F {}

fn ask(client: &Client, request: &[Bytes], inquiry: Inquiry, finish: impl Finish) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    if caller.is_sharded() && caller.context == Context::TopLevel {
        return sharded::ask(caller, inquiry, finish);
    }
    read(move |state| finish(&caller, &caller.open(state, READS)?))
}

/// Reads an index and its documents.
fn read(run: impl FnOnce(&ReadView) -> Result<Frame, CommandError> + Send + 'static) -> Result<Action, CommandError> {
    let read = Read::new(LONG, move |view| run(view.state()).unwrap_or_else(CommandError::into_frame));
    Ok(Action::Read(read.of_index()))
}

fn create(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    if caller.is_sharded() {
        return sharded::create(caller);
    }
    Ok(Action::derive(Space::SYSTEM, move |view| {
        let key = indexes::key_of(caller.name());
        if view.state().get_in(Space::SYSTEM, &key).is_some() {
            return Err(CommandError::other(EXISTS));
        }
        let value = indexes::encode(view.state(), &caller.new_definition()?)?;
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
    if caller.is_sharded() {
        return sharded::drop_index(caller, deletes_documents);
    }
    let action = Action::derive(if deletes_documents { Space::ZERO } else { Space::SYSTEM }, move |view| {
        let index = caller.open(view.state(), if deletes_documents { DELETES } else { READS })?;
        let key = indexes::key_of(caller.name());
        let mut ops = Action::encode_all(Space::SYSTEM, [Op::Delete { keys: vec![&key] }])?;
        if deletes_documents {
            let keys = index.keys()?;
            let batches = keys
                .chunks(DELETED_COUNT_MAX)
                .map(|keys| Op::Delete { keys: keys.iter().map(|(key, _)| *key).collect() });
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
    let protocol = client.protocol;
    ask(client, request, Inquiry::Info, move |_, index| Ok(index.info(protocol)?))
}

fn search(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let protocol = client.protocol;
    ask(client, request, Inquiry::Search, move |caller, index| Ok(index.search(&caller.request[2..], protocol)?))
}

fn aggregate(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let protocol = client.protocol;
    ask(client, request, Inquiry::Aggregate, move |caller, index| {
        let mut rows = index.aggregate(&caller.request[2..])?;
        let Some(paging) = rows.paging else { return Ok(rows.take(usize::MAX, protocol)) };
        caller.check_cursor_context()?;
        let first = rows.take(paging.count, protocol);
        if rows.is_empty() {
            return Ok(Frame::Array(vec![first, Frame::Integer(0)]));
        }
        let prefixes = index.definition().prefixes().to_vec();
        let id = caller.node.aggregations.open(caller.owner(caller.name()), prefixes, rows, paging);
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
