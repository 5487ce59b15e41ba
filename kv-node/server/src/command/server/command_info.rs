//! `COMMAND`: describes the command table to clients. Libraries find the keys of a request with it,
//! and interactive clients show hints from it.

use std::sync::OnceLock;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_node_util::blocking::block;
use kv_node_util::glob;

use crate::command::read::TOO_MANY_ELEMENTS;
use crate::command::spec::flags::ANY_TIME;
use crate::command::spec::keys::{KeyFlags, KeyGroup, KeyPositions, Reach};
use crate::command::spec::{Argument, ArgumentKind, Category, CommandError, Group, Resuming, Spec};
use crate::command::table::{Command, help};
use crate::command::{Action, catalog};
use crate::node::client::Client;

const SERVER: Command = Command {
    flags: ANY_TIME,
    group: Group::Server,
    categories: Some(&[Category::Connection]),
    since: "2.8.13",
    ..Command::DEFAULT
};
/// Redis does not promise an order.
const ANY_ORDER: &[&str] = &["nondeterministic_output_order"];
/// Describing up to this many commands does not delay other tasks.
const QUICK_NAMES_COUNT_MAX: usize = 16;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "command",
    arity: -1,
    tips: ANY_ORDER,
    complexity: "O(commands)",
    summary: "Returns details of every command.",
    run: |client, _| Ok(Action::Reply(info_reply(client, &[]))),
    subcommands: &[
        Command {
            name: "command|count",
            arity: 2,
            resuming: Some(Resuming::Alone),
            summary: "Returns the number of commands.",
            run: |_, _| Ok(Action::Reply(Frame::count(catalog().commands().len()))),
            ..SERVER
        },
        Command {
            name: "command|info",
            arity: -2,
            tips: ANY_ORDER,
            resuming: Some(Resuming::Alone),
            summary: "Returns details of the given commands, or of all commands.",
            arguments: &[Argument::string("command-name").optional_multiple()],
            run: |client, request| Ok(Action::Reply(info_reply(client, &request[2..]))),
            ..SERVER
        },
        Command {
            name: "command|docs",
            arity: -2,
            tips: ANY_ORDER,
            resuming: Some(Resuming::Alone),
            since: "7.0.0",
            summary: "Returns the documentation of the given commands, or of all commands.",
            arguments: &[Argument::string("command-name").optional_multiple()],
            run: |client, request| Ok(Action::Reply(docs_reply(client, &request[2..]))),
            ..SERVER
        },
        Command {
            name: "command|list",
            arity: -2,
            tips: ANY_ORDER,
            resuming: Some(Resuming::Alone),
            since: "7.0.0",
            summary: "Returns the names of the commands.",
            arguments: &[Argument::one_of(
                "filterby",
                &[
                    Argument::string("module-name").after("MODULE"),
                    Argument::string("category").after("ACLCAT"),
                    Argument::pattern("pattern").after("PATTERN"),
                ],
            )
            .after("FILTERBY")
            .optional()],
            run: list,
            ..SERVER
        },
        Command {
            name: "command|getkeys",
            secrets: |request, at| at > 1 && catalog().resolve(&request[2..]).is_secret(at - 2),
            arity: -3,
            resuming: Some(Resuming::Alone),
            summary: "Returns the keys that a command would access.",
            arguments: &[Argument::string("command"), Argument::string("arg").optional_multiple()],
            run: get_keys,
            ..SERVER
        },
        Command {
            name: "command|getkeysandflags",
            secrets: |request, at| at > 1 && catalog().resolve(&request[2..]).is_secret(at - 2),
            arity: -3,
            resuming: Some(Resuming::Alone),
            since: "7.0.0",
            summary: "Returns the keys that a command would access, with their access flags.",
            arguments: &[Argument::string("command"), Argument::string("arg").optional_multiple()],
            run: get_keys_and_flags,
            ..SERVER
        },
        Command {
            name: "command|help",
            arity: 2,
            since: "5.0.0",
            summary: "Returns this help text.",
            run: help,
            ..SERVER
        },
    ],
    ..SERVER
}];

/// A reply that describes all commands. Building it takes milliseconds and a megabyte, on a thread
/// that also sends heartbeats. So it is encoded once for each protocol, and all clients share it.
struct SharedReply([OnceLock<Bytes>; 2]);

impl SharedReply {
    const fn new() -> SharedReply {
        SharedReply([OnceLock::new(), OnceLock::new()])
    }

    fn get_or_build(&self, client: &Client, build: fn() -> Frame) -> Frame {
        // Scripts need frames, and have a thread of their own.
        if client.in_script {
            return build();
        }
        Frame::Encoded(self.0[client.protocol as usize].get_or_init(|| build().to_bytes(client.protocol)).clone())
    }
}

/// Returns the details of the named commands, or of all if there is no name.
fn info_reply(client: &Client, names: &[Bytes]) -> Frame {
    static ALL: SharedReply = SharedReply::new();
    if names.is_empty() {
        return ALL.get_or_build(client, || Frame::Array(catalog().commands().iter().map(info).collect()));
    }
    let build = || Frame::Array(names.iter().map(|name| catalog().find_any(name).map_or(Frame::Null, info)).collect());
    build_within_limit(client, names, info, build)
}

/// Returns the documentation of the named commands, or of all if there is no name.
fn docs_reply(client: &Client, names: &[Bytes]) -> Frame {
    static ALL: SharedReply = SharedReply::new();
    if names.is_empty() {
        return ALL.get_or_build(client, || Frame::Map(catalog().commands().iter().map(docs).collect()));
    }
    let build = || Frame::Map(names.iter().filter_map(|name| catalog().find_any(name)).map(docs).collect());
    build_within_limit(client, names, |command| docs(command).1, build)
}

/// Builds a reply that describes the named commands. It can be huge, because names may repeat.
fn build_within_limit(
    client: &Client,
    names: &[Bytes],
    describe: fn(&'static Spec) -> Frame,
    build: impl FnOnce() -> Frame,
) -> Frame {
    if names.len() <= QUICK_NAMES_COUNT_MAX {
        return build();
    }
    block(|| {
        let mut sizes =
            names.iter().filter_map(|name| catalog().find_any(name)).map(|command| describe(command).size_bytes());
        match sizes.try_fold(client.node.options.request_bytes_max, usize::checked_sub) {
            None => Frame::error(TOO_MANY_ELEMENTS),
            Some(_) if client.in_script => build(),
            Some(_) => Frame::Encoded(build().to_bytes(client.protocol)),
        }
    })
}

/// Ten fields, in the order of Redis 7.
fn info(command: &'static Spec) -> Frame {
    let (first, last, step) = command.keys.range();
    let movable = command.keys.are_movable().then(|| "movablekeys".to_owned());
    let mut categories: Vec<Category> = Category::ALL.into_iter().filter(|one| command.is_in(*one)).collect();
    categories.sort_by_key(|category| category.name());
    Frame::Array(vec![
        Frame::text(command.name),
        Frame::Integer(command.arity.into()),
        words(command.shown_flags().names().chain(movable)),
        Frame::count(first),
        Frame::Integer(last),
        Frame::count(step),
        words(categories.iter().map(|category| format!("@{}", category.name()))),
        Frame::Array(command.tips.iter().copied().map(Frame::text).collect()),
        Frame::Array(command.keys.groups().map(key_group).collect()),
        Frame::Array(command.subcommands.iter().map(info).collect()),
    ])
}

/// A "key specification" of Redis.
fn key_group(group: &KeyGroup) -> Frame {
    let typed = |kind, fields| Frame::map([("type", Frame::text(kind)), ("spec", fields)]);
    let index = |first: usize| typed("index", Frame::map([("index", Frame::count(first))]));
    let keyword = |word: &str, from: usize| {
        typed("keyword", Frame::map([("keyword", Frame::text(word)), ("startfrom", Frame::count(from))]))
    };
    let range = |last, step: usize, limit| {
        let fields =
            [("lastkey", Frame::Integer(last)), ("keystep", Frame::count(step)), ("limit", Frame::Integer(limit))];
        typed("range", Frame::map(fields))
    };
    let (begin, find) = match group.place {
        KeyPositions::Fixed { first, last, step } => {
            (index(first), range(if last < 0 { last } else { last - first as i64 }, step, 0))
        }
        KeyPositions::Counted { count_at, step } => {
            let fields = [("keynumidx", 0), ("firstkey", 1), ("keystep", step)];
            (index(count_at), typed("keynum", Frame::map(fields.map(|(name, number)| (name, Frame::count(number))))))
        }
        KeyPositions::Streams { from } => (keyword("STREAMS", from), range(-1, 1, 2)),
        KeyPositions::Option { word, from, .. } => (keyword(word, from), range(0, 1, 0)),
        KeyPositions::Found(_) | KeyPositions::Rest(_) => {
            (typed("unknown", Frame::map([])), typed("unknown", Frame::map([])))
        }
    };
    Frame::map([("flags", words(group.used.names())), ("begin_search", begin), ("find_keys", find)])
}

fn words(words: impl Iterator<Item = impl Into<String>>) -> Frame {
    Frame::Set(words.map(|word| Frame::Simple(word.into().into())).collect())
}

/// The fields of Redis, and `differs` if the command differs from that of Redis.
fn docs(command: &'static Spec) -> (Frame, Frame) {
    let mut fields = vec![
        (Frame::text("summary"), Frame::text(command.summary)),
        (Frame::text("since"), Frame::text(command.since)),
        (Frame::text("group"), Frame::text(command.group.name())),
        (Frame::text("complexity"), Frame::text(command.complexity)),
    ];
    if !command.differs.is_empty() {
        fields.push((Frame::text("differs"), Frame::text(command.differs)));
    }
    if !command.arguments.is_empty() {
        let arguments = command.arguments.iter().map(argument_docs).collect();
        fields.push((Frame::text("arguments"), Frame::Array(arguments)));
    }
    if !command.subcommands.is_empty() {
        fields.push((Frame::text("subcommands"), Frame::Map(command.subcommands.iter().map(docs).collect())));
    }
    (Frame::text(command.name), Frame::Map(fields))
}

fn argument_docs(argument: &Argument) -> Frame {
    let mut fields = vec![
        (Frame::text("name"), Frame::text(argument.name)),
        (Frame::text("type"), Frame::text(argument.kind.name())),
    ];
    if argument.kind == ArgumentKind::Key {
        fields.push((Frame::text("key_spec_index"), Frame::Integer(argument.key_group)));
    }
    if let Some(token) = argument.token {
        fields.push((Frame::text("token"), Frame::text(token)));
    }
    if argument.is_optional || argument.is_multiple {
        let flags = [
            argument.is_optional.then_some("optional"),
            argument.is_multiple.then_some("multiple"),
            argument.repeats_token.then_some("multiple_token"),
        ];
        fields.push((Frame::text("flags"), words(flags.into_iter().flatten())));
    }
    if !argument.choices.is_empty() {
        let parts = argument.choices.iter().map(argument_docs).collect();
        fields.push((Frame::text("arguments"), Frame::Array(parts)));
    }
    Frame::Map(fields)
}

fn list(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let names = |wanted: &dyn Fn(&'static Spec) -> bool| {
        Frame::Array(
            catalog()
                .by_number()
                .iter()
                .filter(|command| wanted(command))
                .map(|command| Frame::text(command.name))
                .collect(),
        )
    };
    let names = match &request[2..] {
        [] => names(&|_| true),
        [by, kind, what] if by.eq_ignore_ascii_case(b"filterby") => {
            let what = what.to_ascii_lowercase();
            match kind.to_ascii_lowercase().as_slice() {
                b"module" => names(&|_| false),
                b"aclcat" => names(&|command| Category::named(&what).is_some_and(|category| command.is_in(category))),
                b"pattern" => names(&|command| glob::matches(&what, command.name.as_bytes())),
                _ => return Err(CommandError::Syntax),
            }
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok(Action::Reply(names))
}

fn get_keys(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let keys = keys(&request[2..])?;
    Ok(Action::Reply(Frame::Array(keys.into_iter().map(|(key, _)| Frame::Bulk(key.clone())).collect())))
}

fn get_keys_and_flags(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let with_flags =
        |(key, used): (&Bytes, KeyFlags)| Frame::Array(vec![Frame::Bulk(key.clone()), words(used.names())]);
    Ok(Action::Reply(Frame::Array(keys(&request[2..])?.into_iter().map(with_flags).collect())))
}

/// The keys of a request, and what would happen to them.
fn keys(request: &[Bytes]) -> Result<Vec<(&Bytes, KeyFlags)>, CommandError> {
    let command =
        catalog().resolve(request).known().map_err(|_| CommandError::other("ERR Invalid command specified"))?;
    if command.keys.is_none() {
        return Err(CommandError::other("ERR The command has no key arguments"));
    }
    if !command.accepts(request.len()) {
        return Err(CommandError::other("ERR Invalid number of arguments specified for command"));
    }
    let mut keys = command.keys.of(request)?;
    if let Reach::KeysAs(flags) = command.reach {
        keys.iter_mut().for_each(|(_, used)| *used = flags(request));
    }
    Ok(keys)
}
