//! `ACL`: users, and what they may do.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_node_util::hex::hex;
use kv_store::Space;

use crate::command::spec::flags::{ADMIN_OUTSIDE, ANY_TIME, OUTSIDE};
use crate::command::spec::secrets::{REDACTED, is_word};
use crate::command::spec::{Argument, Category, CommandError, Flags, Group, Handling, Resuming, Spec, quote};
use crate::command::table::{Command, help};
use crate::command::{Action, catalog, integer};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::backend::wall_clock_ms;
use crate::users::acl::{DEFAULT_USER, Refused, Selector, User, Users, has_spaces, merge_selectors};
use crate::users::change::{self, Changed};

const ACL: Command = Command {
    handling: Handling::NOT_IN_SCRIPTS,
    flags: OUTSIDE,
    group: Group::Server,
    since: "6.0.0",
    ..Command::DEFAULT
};
const ADMIN: Command = Command { flags: ADMIN_OUTSIDE, ..ACL };
const USER: Argument = Argument::string("username");

/// Bits of the passwords that `ACL GENPASS` makes.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
/// Entries that `ACL LOG` returns unless it is told a number.
const ENTRIES_COUNT: usize = 10;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "acl",
    arity: -2,
    flags: Flags::empty(),
    summary: "Manages users and their permissions.",
    subcommands: SUBCOMMANDS,
    ..ACL
}];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "acl|whoami",
        arity: 2,
        resuming: Some(Resuming::Alone),
        summary: "Returns the user that this connection is authenticated as.",
        run: |client, _| Ok(Action::Reply(Frame::Bulk(client.login.user.clone()))),
        ..ACL
    },
    Command {
        name: "acl|users",
        handling: ADMIN.handling.union(Handling::ROUTINE),
        arity: 2,
        resuming: Some(Resuming::Alone),
        complexity: "O(users)",
        summary: "Returns the names of all users.",
        run: |client, request| with_users(client, request, |_, users| Ok(names(users))),
        ..ADMIN
    },
    Command {
        name: "acl|save",
        arity: 2,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        summary: "Replies OK: users are always on disk.",
        run: |_, _| Ok(Action::Reply(Frame::OK)),
        ..ADMIN
    },
    Command {
        name: "acl|list",
        handling: ADMIN.handling.union(Handling::ROUTINE),
        arity: 2,
        resuming: Some(Resuming::Alone),
        complexity: "O(users)",
        summary: "Returns all users with their permissions.",
        run: |client, request| with_users(client, request, |node, users| Ok(list(node, users))),
        ..ADMIN
    },
    Command {
        name: "acl|getuser",
        handling: ADMIN.handling.union(Handling::ROUTINE),
        arity: 3,
        resuming: Some(Resuming::Alone),
        complexity: "O(rules)",
        summary: "Returns the permissions of a user.",
        arguments: &[USER],
        run: |client, request| {
            let name = request[2].clone();
            with_users(client, request, move |node, users| Ok(get_user(node, users, &name)))
        },
        ..ADMIN
    },
    Command {
        name: "acl|setuser",
        secrets: |_, at| at > 1,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        arity: -3,
        complexity: "O(users)",
        summary: "Creates or updates a user on all nodes.",
        arguments: &[USER, Argument::string("rule").optional_multiple()],
        differs: "Like `ACL DELUSER`, it is refused in a transaction, and if it would leave no user who can run it.",
        run: set_user,
        ..ADMIN
    },
    Command {
        name: "acl|deluser",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        arity: -3,
        complexity: "O(users)",
        summary: "Deletes users on all nodes, and closes their connections.",
        arguments: &[USER.multiple()],
        run: delete_users,
        ..ADMIN
    },
    Command {
        name: "acl|cat",
        arity: -2,
        resuming: Some(Resuming::Alone),
        summary: "Returns the command categories, or the commands in one category.",
        arguments: &[Argument::string("category").optional()],
        run: cat,
        ..ACL
    },
    Command {
        name: "acl|dryrun",
        handling: ADMIN.handling.union(Handling::ROUTINE),
        secrets: |request, at| match at {
            0 | 1 => false,
            2 => !is_word(&request[at]),
            3 => catalog().find(&request[at]).is_none(),
            _ => true,
        },
        arity: -4,
        resuming: Some(Resuming::Alone),
        since: "7.0.0",
        summary: "Checks whether a user has permission to run a command, without running it.",
        arguments: &[USER, Argument::string("command"), Argument::string("arg").optional_multiple()],
        run: |client, request| {
            let asked = request.to_vec();
            let database = client.database;
            with_users(client, request, move |_, users| dry_run(users, &asked, database))
        },
        ..ADMIN
    },
    Command {
        name: "acl|genpass",
        arity: -2,
        resuming: Some(Resuming::Alone),
        summary: "Returns a random password with the given number of bits (default 256).",
        arguments: &[Argument::integer("bits").optional()],
        run: generate_password,
        ..ACL
    },
    Command {
        name: "acl|log",
        arity: -2,
        complexity: "O(entries)",
        summary: "Returns or clears this node's log of denied commands and failed logins.",
        arguments: &[
            Argument::one_of("operation", &[Argument::integer("count"), Argument::word("reset", "RESET")]).optional()
        ],
        differs: "The name in a failed login is `(redacted)` if there is no such user, because it may be a password.",
        run: log,
        ..ADMIN
    },
    Command { name: "acl|help", arity: 2, flags: ANY_TIME, summary: "Returns this help text.", run: help, ..ACL },
];

/// Replies from the users that are in force now, if these still let the client know.
fn with_users(
    client: &Client,
    request: &[Bytes],
    reply: impl FnOnce(&Node, &Users) -> Changed + Send + 'static,
) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    let login = client.login.clone();
    let request = request.to_vec();
    if client.in_transaction_or_script || node.backend.is_loading() {
        let users = node.access.reload_rules();
        login.check(&node.access, &users, &request)?;
        return reply(&node, &users).map(Action::Reply);
    }
    Action::wait(async move {
        let users = node.access.fetch_rules().await;
        login.check(&node.access, &users, &request)?;
        reply(&node, &users)
    })
}

fn names(users: &Users) -> Frame {
    Frame::Array(users.iter().map(|(name, _)| Frame::Bulk(name.clone())).collect())
}

/// The user as this node treats it: one with a password in a file always needs it.
fn as_here(node: &Node, name: &[u8], user: &User) -> User {
    let has_file = name == DEFAULT_USER && node.options.passwords.is_some();
    User { needs_no_password: user.needs_no_password && !has_file, ..user.clone() }
}

fn list(node: &Node, users: &Users) -> Frame {
    let line =
        |(name, user): (&Bytes, &User)| [b"user ", &name[..], b" ", &as_here(node, name, user).describe()].concat();
    Frame::Array(users.iter().map(line).map(|line| Frame::Bulk(line.into())).collect())
}

fn get_user(node: &Node, users: &Users, name: &[u8]) -> Frame {
    let Some(user) = users.get(name).map(|user| as_here(node, name, user)) else { return Frame::Null };
    let flags = [Some(if user.is_on { "on" } else { "off" }), user.needs_no_password.then_some("nopass")];
    let mut fields = vec![
        (Frame::text("flags"), Frame::Set(flags.into_iter().flatten().map(Frame::text).collect())),
        (Frame::text("passwords"), Frame::Array(user.passwords.iter().map(|hash| Frame::text(hex(hash))).collect())),
    ];
    fields.extend(rights(&user.selectors[0]));
    let others = user.selectors[1..].iter().map(|selector| Frame::Map(rights(selector)));
    fields.push((Frame::text("selectors"), Frame::Array(others.collect())));
    Frame::Map(fields)
}

fn rights(selector: &Selector) -> Vec<(Frame, Frame)> {
    let mut fields = vec![
        (Frame::text("commands"), Frame::text(selector.commands.describe())),
        (Frame::text("keys"), Frame::Bulk(selector.describe_keys().into())),
        (Frame::text("channels"), Frame::Bulk(selector.describe_channels().into())),
    ];
    fields.extend(selector.describe_databases().map(|rule| (Frame::text("databases"), Frame::text(rule))));
    fields
}

/// Changes the users on all nodes.
fn change(
    client: &Client,
    request: &[Bytes],
    change: impl Fn(&mut Users) -> Changed + Send + Sync + 'static,
) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    let login = client.login.clone();
    let request = request.to_vec();
    Action::wait(async move {
        let reply = change::change(&node.access, &login, &request, change).await;
        if reply.error_code().is_none() {
            node.access.earlier_users.forget(&request[2]);
        }
        Ok(reply)
    })
}

fn set_user(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let name = request[2].clone();
    if has_spaces(&name) {
        return Err(CommandError::other("ERR Usernames can't contain spaces or null characters"));
    }
    let rules = merge_selectors(&request[3..]).map_err(|begun| {
        let text = format!("ERR Unmatched parenthesis in acl selector starting at '{}'.", quote(&begun, 128));
        CommandError::other(text)
    })?;
    client.node.access.expect_revocable(&name, &rules)?;
    let node = Arc::clone(&client.node);
    let apply = move |user: &mut User| {
        rules.iter().try_for_each(|rule| {
            user.apply(catalog(), rule).map_err(|error| {
                CommandError::other(format!("ERR Error in ACL SETUSER modifier '{}': {error}", shown(rule)))
            })
        })
    };
    change(client, request, move |users| {
        let is_repeated = |now| node.access.earlier_users.is_result_of(&name, now, |user| apply(user).is_ok());
        if !(node.has_cluster_clients() && users.get(&name).is_some_and(is_repeated)) {
            apply(users.entry(&name))?;
        }
        Ok(Frame::OK)
    })
}

/// `CONFIG SET requirepass`. It needs the permission for the `ACL SETUSER` that it stands for.
pub(super) fn require_password(client: &mut Client, password: &[u8]) -> Result<Action, CommandError> {
    let rule = if password.is_empty() { b"nopass".to_vec() } else { [b">", password].concat() };
    set_user(client, &["ACL".into(), "SETUSER".into(), DEFAULT_USER.into(), "resetpass".into(), rule.into()])
}

/// A rule as errors have it. Passwords are left out, because client libraries log errors.
fn shown(rule: &[u8]) -> String {
    match rule {
        [mark @ (b'>' | b'<'), _, ..] => format!("{}(redacted)", char::from(*mark)),
        _ => quote(rule, 128),
    }
}

fn delete_users(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let names = request[2..].to_vec();
    if names.iter().any(|name| &name[..] == DEFAULT_USER) {
        return Err(CommandError::other("ERR The 'default' user cannot be removed"));
    }
    change(client, request, move |users| Ok(Frame::count(names.iter().filter(|name| users.remove(name)).count())))
}

fn dry_run(users: &Users, request: &[Bytes], database: Space) -> Changed {
    let name = &request[2];
    let request = &request[3..];
    let user = users.get(name);
    let user = user.ok_or_else(|| CommandError::other(format!("ERR User '{}' not found", quote(name, 128))))?;
    let unknown = |_| CommandError::other(format!("ERR Command '{}' not found", quote(&request[0], 128)));
    let command = catalog().resolve(request).known().map_err(unknown)?;
    if !command.accepts(request.len()) {
        return Err(CommandError::Arity(command.name));
    }
    Ok(user.check(command, request, database).map_or_else(|denied| Frame::text(denied.details(name)), |()| Frame::OK))
}

fn generate_password(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let bits = match &request[2..] {
        [] => PASSWORD_BITS,
        [bits] => integer(bits)?,
        _ => return Err(CommandError::Arity("acl|genpass")),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(CommandError::other(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        )));
    }
    let digits = usize::try_from(bits).unwrap_or_default().div_ceil(4);
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random)
        .map_err(|error| CommandError::other(format!("ERR cannot generate random bytes: {error}")))?;
    let mut password = hex(&random);
    password.truncate(digits);
    Ok(Action::Reply(Frame::text(password)))
}

fn log(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let refusals = &client.node.access.refusals;
    let count = match &request[2..] {
        [] => ENTRIES_COUNT,
        [word] if word.eq_ignore_ascii_case(b"reset") => {
            refusals.clear();
            return Ok(Action::Reply(Frame::OK));
        }
        [count] => usize::try_from(integer(count)?).unwrap_or(0),
        _ => return Err(CommandError::Arity("acl|log")),
    };
    let now_ms = wall_clock_ms();
    Ok(Action::Reply(Frame::Array(refusals.newest(count).into_iter().map(|entry| refusal(entry, now_ms)).collect())))
}

fn refusal(entry: Refused, now_ms: u64) -> Frame {
    let age_s = now_ms.saturating_sub(entry.created_ms) as f64 / 1000.0;
    Frame::map([
        ("count", Frame::count(entry.count)),
        ("reason", Frame::text(entry.reason)),
        ("context", Frame::text(entry.context.name())),
        ("object", Frame::Bulk(entry.object)),
        ("username", Frame::Bulk(if entry.is_user_known { entry.user } else { REDACTED.into() })),
        ("age-seconds", Frame::text(age_s.to_string())),
        ("client-info", Frame::text(entry.client)),
        ("entry-id", Frame::count(entry.id)),
        ("timestamp-created", Frame::count(entry.created_ms)),
        ("timestamp-last-updated", Frame::count(entry.updated_ms)),
    ])
}

fn cat(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let names = match &request[2..] {
        [] => Category::ALL.into_iter().map(Category::name).map(Frame::text).collect(),
        [wanted] => {
            let wanted = quote(wanted, 128).to_ascii_lowercase();
            let Some(wanted) = Category::named(wanted.as_bytes()) else {
                return Err(CommandError::other(format!("ERR Unknown category '{}'", quote(&request[2], 128))));
            };
            let is_in = |command: &&&Spec| command.is_in(wanted);
            catalog().by_number().iter().filter(is_in).map(|command| Frame::text(command.name)).collect()
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok(Action::Reply(Frame::Array(names)))
}
