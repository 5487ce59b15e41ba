//! The `FT.*` commands. [`kv_node_search`] answers them from a view of the state.
//!
//! A search is a long read of the whole state, like `KEYS`. It names no keys, and its index is
//! known only in that state. So it checks the user's key permissions when it runs.

mod caller;
mod changes;
pub(crate) mod indexes;
mod sharded;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_node_search::{Question, Searchable, aliases, catalog};
use kv_store::{Op, ReadView, Space};

use self::caller::{Caller, DELETES, READS, prefixes_of};
use self::changes::{Change, Planner};
use super::args::Arguments;
use super::table::{Command, help};
use super::{Action, LONG, Read};
use crate::command::spec::flags::{ANY_TIME, READ, REMOVE, WRITE};
use crate::command::spec::{Argument, CommandError, Flags, Group, Resuming};
use crate::node::client::Client;
use crate::shards::calls::Inquiry;
use crate::users::acl::Context;

/// So many keys are deleted by one op.
const DELETED_COUNT_MAX: usize = 256;

/// The options of Valkey's `FT.INFO`. They change nothing: the reply always covers the whole index.
const INFO_OPTIONS: [&str; 7] =
    ["LOCAL", "PRIMARY", "CLUSTER", "ALLSHARDS", "SOMESHARDS", "CONSISTENT", "INCONSISTENT"];

/// Clients match this text exactly.
const NO_CURSOR: &str = "Cursor not found";

/// `since` is the version of Redis that has brought the module into its distribution.
const SEARCH: Command = Command {
    group: Group::Search,
    flags: READ,
    since: "8.0.0",
    complexity: "O(size of the documents that it finds)",
    ..Command::DEFAULT
};
const NEWER: Command = Command { ..SEARCH };
const SET_ALIAS: Command =
    Command { arity: 3, flags: WRITE, complexity: "O(aliases)", arguments: &[ALIAS, INDEX], ..NEWER };
const CURSOR: Command = Command { flags: READ.union(Flags::NOSCRIPT), complexity: "O(rows)", ..SEARCH };

const INDEX: Argument = Argument::string("index");
const ALIAS: Argument = Argument::string("alias");
const CURSOR_ID: Argument = Argument::integer("cursor-id");
const QUERY: &[Argument] = &[INDEX, Argument::string("query"), Argument::string("option").optional_multiple()];

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "ft.create",
        arity: -5,
        flags: WRITE,
        resuming: Some(Resuming::Common),
        complexity: "O(size of the definition)",
        summary: "Defines an index on hashes or JSON documents.",
        arguments: &[
            INDEX,
            Argument::string("option").optional_multiple(),
            Argument::string("field").after("SCHEMA").multiple(),
        ],
        run: |client, request| change(client, request, changes::create),
        ..SEARCH
    },
    Command {
        name: "ft.alter",
        arity: -4,
        flags: WRITE,
        resuming: Some(Resuming::Common),
        complexity: "O(size of the definition)",
        summary: "Adds fields to an index with SCHEMA ADD, or changes its MEMORYFORMULA.",
        arguments: &[INDEX, Argument::string("change").multiple()],
        run: |client, request| change(client, request, changes::alter),
        ..NEWER
    },
    Command {
        name: "ft.dropindex",
        arity: -2,
        flags: REMOVE,
        resuming: Some(Resuming::Common),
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
        arity: -2,
        complexity: "O(size of the definition)",
        summary: "Returns the definition of an index, and counts its documents.",
        arguments: &[INDEX, Argument::string("option").optional_multiple()],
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
        name: "ft.tagvals",
        arity: 3,
        complexity: "O(distinct tags)",
        summary: "Returns the distinct tags of a field.",
        arguments: &[INDEX, Argument::string("field")],
        run: tag_values,
        ..NEWER
    },
    Command {
        name: "ft.aliasadd",
        resuming: Some(Resuming::Common),
        summary: "Gives an index a further name.",
        run: |client, request| change(client, request, changes::add_alias),
        ..SET_ALIAS
    },
    Command {
        name: "ft.aliasupdate",
        resuming: Some(Resuming::Common),
        summary: "Adds an alias, or moves it to another index.",
        run: |client, request| change(client, request, changes::update_alias),
        ..SET_ALIAS
    },
    Command {
        name: "ft.aliasdel",
        arity: 2,
        flags: REMOVE,
        resuming: Some(Resuming::Common),
        complexity: "O(1)",
        summary: "Removes an alias.",
        arguments: &[ALIAS],
        run: |client, request| change(client, request, changes::delete_alias),
        ..NEWER
    },
    Command {
        name: "ft.aliaslist",
        arity: 2,
        since: "8.10.0",
        complexity: "O(aliases)",
        summary: "Returns the aliases of an index.",
        arguments: &[INDEX],
        run: list_aliases,
        ..NEWER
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
                resuming: Some(Resuming::Never),
                summary: "Returns the next rows of a cursor.",
                arguments: &[INDEX, CURSOR_ID, Argument::integer("count").after("COUNT").optional()],
                run: read_cursor,
                ..CURSOR
            },
            Command {
                name: "ft.cursor|del",
                arity: 4,
                resuming: Some(Resuming::Never),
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

/// Makes the reply to a request on an index.
trait Finish: FnOnce(&Caller, &dyn Searchable) -> Result<Frame, CommandError> + Send + 'static {}

impl<F: FnOnce(&Caller, &dyn Searchable) -> Result<Frame, CommandError> + Send + 'static> Finish for F {}

fn ask(client: &Client, request: &[Bytes], inquiry: Inquiry, finish: impl Finish) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    if caller.is_sharded() && caller.context == Context::TopLevel {
        return sharded::ask(caller, inquiry, finish);
    }

    let mut read = Read::new(LONG, move |view| {
        let index = caller.open(view.state(), READS);
        let reply = index.and_then(|index| finish(&caller, &index.after_waiting(view.waited)));
        reply.unwrap_or_else(CommandError::into_frame)
    });
    read.question = match inquiry {
        Inquiry::Search => Some(Question::Search),
        Inquiry::Aggregate => Some(Question::Aggregate),
        Inquiry::TagValues => Some(Question::TagValues),
        _ => None,
    };
    Ok(Action::Read(read.of_index()))
}

/// Reads an index and its documents.
fn read(run: impl FnOnce(&ReadView) -> Result<Frame, CommandError> + Send + 'static) -> Result<Action, CommandError> {
    let read = Read::new(LONG, move |view| run(view.state()).unwrap_or_else(CommandError::into_frame));
    Ok(Action::Read(read.of_index()))
}

/// Changes a definition or an alias.
fn change(client: &Client, request: &[Bytes], plan: Planner) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    if caller.is_sharded() {
        return sharded::change(caller, plan);
    }
    Ok(Action::derive(Space::SYSTEM, move |view| {
        Ok((Action::encode_all(Space::SYSTEM, plan(&caller, view.state())?.ops())?, Frame::OK))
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
        let mut ops =
            Action::encode_all(Space::SYSTEM, Change::removal(view.state(), index.definition().name()).ops())?;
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
        let is_visible = |name: &Bytes| caller.may_use(&prefixes_of(view.state(), name), READS).is_ok();
        Frame::Set(catalog::names(view.state()).into_iter().filter(is_visible).map(Frame::Bulk).collect())
    });
    read.space = Space::SYSTEM;
    Ok(Action::Read(read.of_state()))
}

fn list_aliases(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    let mut read = Read::new(LONG, move |view| match caller.definition(view.state(), READS) {
        Ok(index) => Frame::Set(aliases::of_index(view.state(), index.name()).into_iter().map(Frame::Bulk).collect()),
        Err(error) => error.into_frame(),
    });
    read.space = Space::SYSTEM;
    Ok(Action::Read(read.of_state()))
}

fn tag_values(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    ask(client, request, Inquiry::TagValues, |caller, index| Ok(index.tag_values(&caller.request[2..])?))
}

fn info(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[2..]);
    while INFO_OPTIONS.iter().any(|option| options.accept(option)) {}
    options.end()?;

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
        let owner = caller.owner(caller.name(), index.definition().name());
        let id = caller.node.aggregations.open(owner, prefixes, rows, paging);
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
    fn cursor(&self, state: &ReadView) -> Result<u64, CommandError> {
        self.check_cursor_context()?;
        let id = parse_integer(&self.request[3]).ok_or(CommandError::NotAnInteger)?.cast_unsigned();
        let name = &self.request[2];
        let prefixes = self.node.aggregations.prefixes(id, &self.owner(name, aliases::resolve(state, name)));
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
    read(move |state| {
        let id = caller.cursor(state)?;
        let page = caller.node.aggregations.read(id, count, protocol);
        let (page, has_more) = page.ok_or(CommandError::other(NO_CURSOR))?;
        Ok(Frame::Array(vec![page, Frame::count(if has_more { id } else { 0 })]))
    })
}

fn delete_cursor(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let caller = Caller::of(client, request)?;
    read(move |state| {
        caller.node.aggregations.close(caller.cursor(state)?);
        Ok(Frame::OK)
    })
}
