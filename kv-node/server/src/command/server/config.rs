//! `CONFIG`: the settings that Redis clients and tools read, and the few that can be changed. The
//! memory limits, their formula and policies, notifications, the timeouts and protected mode are
//! part of the replicated state. The others belong to one node.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Code, Frame, parse_integer};
use kv_node_util::glob;
use kv_node_util::units::parse_bytes;
use kv_store::journal::NOTICES_SETTING;
use kv_store::limits::VALUE_BYTES_MAX;
use kv_store::memory::{EVICTION_SETTING, EvictionPolicy, MEMORY_FORMULA_SETTING, MemoryFormula};
use kv_store::unstable::memory::{SPACE_LIMITS_SETTING, SpaceLimits, SpaceLimitsError};
use kv_store::{Op, Outcome, Space};
use tokio::time::timeout;

use crate::clients::connections::PROBE_AFTER;
use crate::command::Action;
use crate::command::slots;
use crate::command::spec::flags::{ADMIN_OUTSIDE, ANY_TIME};
use crate::command::spec::secrets::PASSWORD_SETTINGS;
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming, quote};
use crate::command::table::{Command, help};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{MessageLimit, split_address};
use crate::pubsub::notifications::{Classes, LETTERS};
use crate::replication::errors::reply_to_write;
use crate::replication::settings::{IDLE_TIMEOUT, SCRIPT_TIMEOUT, SCRIPT_TIMEOUT_MS_MAX, in_safe_order};
use crate::users::protection::{self, yes_or_no};

const CONFIG: Command = Command {
    handling: Handling::NOT_IN_SCRIPTS,
    flags: ADMIN_OUTSIDE,
    group: Group::Server,
    since: "2.0.0",
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "config",
    arity: -2,
    flags: Flags::empty(),
    summary: "Reads and changes settings.",
    subcommands: &[
        Command {
            name: "config|get",
            handling: CONFIG.handling.union(Handling::ROUTINE),
            arity: -3,
            resuming: Some(Resuming::Alone),
            complexity: "O(settings)",
            summary: "Returns the settings that match a pattern.",
            arguments: &[Argument::string("parameter").multiple()],
            run: get,
            ..CONFIG
        },
        Command {
            name: "config|set",
            secrets: is_secret_of_set,
            handling: Handling::NOT_IN_SCRIPTS,
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            arity: -4,
            complexity: "O(settings)",
            summary: "Changes one or more settings; on an error, none is changed.",
            arguments: &[
                Argument::block("data", &[Argument::string("parameter"), Argument::string("value")]).multiple()
            ],
            run: set,
            ..CONFIG
        },
        Command {
            name: "config|resetstat",
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            arity: 2,
            summary: "Resets the INFO counters.",
            run: |client, _| {
                client.node.counters.reset();
                client.node.latencies.reset();
                client.node.access.refusals.reset_counters();
                Ok(Action::Reply(Frame::OK))
            },
            ..CONFIG
        },
        Command {
            name: "config|rewrite",
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            arity: 2,
            since: "2.8.0",
            summary: "Always fails: the server cannot rewrite its configuration.",
            run: |_, _| Err(CommandError::other("ERR The server is running without a config file")),
            ..CONFIG
        },
        Command {
            name: "config|help",
            arity: 2,
            flags: ANY_TIME,
            since: "5.0.0",
            summary: "Returns this help text.",
            run: help,
            ..CONFIG
        },
    ],
    ..CONFIG
}];

/// A setting that can be changed, and its least value.
struct Live {
    name: &'static str,
    value: fn(&Node) -> &AtomicI64,
    least: i64,
}

static LIVE: [Live; 3] = [
    Live { name: "latency-monitor-threshold", value: |node| &node.slow.sampled_from_ms, least: 0 },
    Live { name: "slowlog-log-slower-than", value: |node| &node.slow.logged_from_us, least: -1 },
    Live { name: "slowlog-max-len", value: |node| &node.slow.entries_max, least: 0 },
];

/// The name of the memory limit, which all nodes have together.
const MAX_MEMORY: &str = "maxmemory";
const FORMULA: &str = "maxmemory-formula";
const POLICY: &str = "maxmemory-policy";
const DATABASE_LIMITS: &str = SPACE_LIMITS_SETTING;
const OUTPUT_LIMIT: &str = "client-output-buffer-limit";
const NOTIFICATIONS: &str = "notify-keyspace-events";
const REPLICATED: [&str; 8] =
    [MAX_MEMORY, FORMULA, POLICY, DATABASE_LIMITS, NOTIFICATIONS, SCRIPT_TIMEOUT, IDLE_TIMEOUT, protection::SETTING];
/// How long `CONFIG GET` waits for the newest setting that all nodes have together. Then it returns
/// the one that this node knows.
const NEWEST_WITHIN: Duration = Duration::from_secs(1);

/// What a pair of `CONFIG SET` changes.
enum NewSetting {
    /// The setting has this value in any case.
    None,
    Live(&'static Live, i64),
    MessageLimit(MessageLimit),
    /// No limit is `None`.
    MemoryLimit(Option<u64>),
    Formula(MemoryFormula),
    Policy(EvictionPolicy),
    DatabaseLimits(String),
    ProtectedMode(bool),
    Notifications(String),
    /// With 0, the setting of this name has its default.
    Timeout(&'static str, i64),
}

/// The memory limit as this node knows it; 0 if there is none.
fn memory_limit(node: &Node) -> u64 {
    node.backend.with_state(|view| view.memory_limit_bytes()).unwrap_or(0)
}

fn formula(node: &Node) -> MemoryFormula {
    node.backend.with_state(|view| view.memory_formula())
}

/// Every write is durable on a majority before it is confirmed. In terms of Redis' settings this is
/// an append-only file with a sync at every write, and no periodic snapshots.
fn fixed(node: &Node, database: Space) -> impl Iterator<Item = (&'static str, String)> {
    [
        ("appendfsync", "always".into()),
        ("appendonly", "yes".into()),
        ("bind", split_address(&node.about.client_address).0.into()),
        (OUTPUT_LIMIT, node.options.message_limit.read().with_other_classes()),
        ("cluster-enabled", if node.has_cluster_clients() { "yes" } else { "no" }.into()),
        ("databases", node.databases_count().to_string()),
        ("dir", node.about.dir.display().to_string()),
        ("maxclients", node.options.clients_count_max.to_string()),
        (MAX_MEMORY, memory_limit(node).to_string()),
        (DATABASE_LIMITS, node.eviction.database_limits().to_string()),
        (FORMULA, formula(node).name().into()),
        // Job queues ask for it, to warn if their jobs can be evicted.
        (POLICY, node.eviction.policy_of(database).name().into()),
        ("port", node.client_port().to_string()),
        // Clients read this as the longest value. The parser accepts a little more, so that a value
        // that is just too long gets an error reply and the connection stays open.
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
        ("replica-read-only", "no".into()),
        ("save", String::new()),
        (SCRIPT_TIMEOUT, node.replication.script_time_max().as_millis().to_string()),
        ("tcp-keepalive", PROBE_AFTER.as_secs().to_string()),
        (IDLE_TIMEOUT, node.replication.idle_time_max().unwrap_or_default().as_secs().to_string()),
    ]
    .into_iter()
    .chain(ENCODINGS.map(|(name, value)| (name, value.to_owned())))
}

/// The settings with which Redis chooses the encoding of a value, and what a node does instead.
const ENCODINGS: [(&str, &str); 7] = [
    ("hash-max-listpack-entries", "512"),
    ("hash-max-ziplist-entries", "512"),
    ("hll-sparse-max-bytes", "3000"),
    ("set-max-intset-entries", "512"),
    ("set-max-listpack-entries", "128"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-ziplist-entries", "128"),
];

fn get(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let patterns: Vec<Vec<u8>> = request[2..].iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    if client.in_transaction_or_script || !REPLICATED.iter().any(|name| is_wanted(&patterns, name)) {
        return Ok(Action::Reply(settings(&client.node, client.database, &patterns)));
    }
    let database = client.database;
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        // A client may have changed it through another node. Without a leader, the last
        // known one is better than an error.
        let _ = timeout(NEWEST_WITHIN, node.backend.barrier()).await;
        Ok(settings(&node, database, &patterns))
    })
}

fn is_wanted(patterns: &[Vec<u8>], name: &str) -> bool {
    patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()))
}

fn settings(node: &Node, database: Space, patterns: &[Vec<u8>]) -> Frame {
    let live = LIVE.iter().map(|live| (live.name, (live.value)(node).load(Relaxed).to_string()));
    // A node that belongs to no cluster yet does not know it.
    let protected_mode = node.access.protected_mode().map(|is_on| (protection::SETTING, yes_or_no(is_on).to_owned()));
    let all = fixed(node, database)
        .chain([(NOTIFICATIONS, Classes::of(&node.replication).text())])
        .chain(protected_mode)
        .chain(live);
    let wanted = all.filter(|(name, _)| is_wanted(patterns, name));
    Frame::Map(wanted.map(|(name, value)| (Frame::text(name), Frame::text(value))).collect())
}

/// All but the known names, and those values of other settings than passwords that are numbers or
/// known words.
fn is_secret_of_set(request: &[Bytes], at: usize) -> bool {
    fn is_among(item: &[u8], words: impl IntoIterator<Item = &'static str>) -> bool {
        words.into_iter().any(|word| item.eq_ignore_ascii_case(word.as_bytes()))
    }
    let is_setting = |item: &[u8]| {
        is_among(item, REPLICATED)
            || is_among(item, LIVE.iter().map(|live| live.name))
            || is_among(item, [OUTPUT_LIMIT, "appendfsync", "appendonly", "dbfilename", "dir", "maxclients", "save"])
    };

    let item = &request[at];
    if at < 2 {
        return false;
    }
    // An argument may be missing, so a password may stand in the place of a name.
    if is_among(&request[at - 1], PASSWORD_SETTINGS) {
        return true;
    }
    if at.is_multiple_of(2) {
        return !is_setting(item) && !is_among(item, PASSWORD_SETTINGS);
    }

    let is_number = parse_integer(item).is_some() || str::from_utf8(item).ok().and_then(parse_bytes).is_some();
    let is_known_word =
        is_among(item, ["yes", "no"]) || EvictionPolicy::of_name(item).is_some() || parse_limits(item).is_ok();
    !(is_setting(&request[at - 1]) && (is_number || is_known_word))
}

fn set(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (pairs, []) = request[2..].as_chunks::<2>() else { return Err(CommandError::Arity("config|set")) };
    if let Some([name, password]) = pairs.iter().find(|[name, _]| name.eq_ignore_ascii_case(b"requirepass")) {
        return if pairs.len() == 1 {
            super::acl::require_password(client, password)
        } else {
            Err(refused(name, "it must be set in a command of its own"))
        };
    }
    let mut live = Vec::with_capacity(pairs.len());
    let mut message_limit = None;
    let mut ops = Vec::new();
    let has = |wanted: &str| pairs.iter().any(|[name, _]| name.eq_ignore_ascii_case(wanted.as_bytes()));
    let has_protected_mode = has(protection::SETTING);
    // The op cannot stand there, but naming the present policy or timeout is no error.
    let allows_no_policy = client.in_transaction_or_script || has_protected_mode;
    for (position, [name, value]) in pairs.iter().enumerate() {
        if pairs[..position].iter().any(|[other, _]| other.eq_ignore_ascii_case(name)) {
            return Err(refused(name, "duplicate parameter"));
        }
        match change(client, name, value)? {
            NewSetting::None => {}
            NewSetting::Policy(policy) if !has(DATABASE_LIMITS) && is_policy_of_database(client, name, policy)? => {}
            NewSetting::Policy(policy) if allows_no_policy && policy == client.node.eviction.policy() => {}
            NewSetting::Timeout(IDLE_TIMEOUT, 0)
                if allows_no_policy && client.node.replication.idle_time_max().is_none() => {}
            NewSetting::Live(setting, value) => live.push((setting, value)),
            NewSetting::MessageLimit(limit) => message_limit = Some(limit),
            NewSetting::MemoryLimit(bytes) => ops.push(Op::SetMemoryLimit { bytes }.encode()?),
            NewSetting::Formula(formula) => {
                let value = Some(formula.name().as_bytes());
                ops.push(Op::SetSetting { name: MEMORY_FORMULA_SETTING, value, is_rule: false }.encode()?);
            }
            NewSetting::Policy(policy) => {
                let value = Some(policy.name().as_bytes()).filter(|_| policy != EvictionPolicy::NoEviction);
                ops.push(Op::SetSetting { name: EVICTION_SETTING, value, is_rule: false }.encode()?);
            }
            NewSetting::DatabaseLimits(limits) => {
                let value = Some(limits.as_bytes()).filter(|limits| !limits.is_empty());
                ops.push(Op::SetSetting { name: DATABASE_LIMITS.as_bytes(), value, is_rule: false }.encode()?);
            }
            NewSetting::ProtectedMode(is_on) => ops.push(protection::op(is_on).encode()?),
            NewSetting::Timeout(name, time) => {
                let text = time.to_string();
                let value = Some(text.as_bytes()).filter(|_| time > 0);
                ops.push(Op::SetSetting { name: name.as_bytes(), value, is_rule: false }.encode()?);
            }
            NewSetting::Notifications(classes) => {
                let value = Some(classes.as_bytes()).filter(|classes| !classes.is_empty());
                ops.push(Op::SetSetting { name: NOTICES_SETTING, value, is_rule: false }.encode()?);
            }
        }
        if has_protected_mode && ops.len() > 1 {
            let other =
                if pairs[0][0].eq_ignore_ascii_case(protection::SETTING.as_bytes()) { name } else { &pairs[0][0] };
            let other = quote(other, 128).to_lowercase();
            return Err(refused(name, &format!("{other} and protected-mode must be set in separate commands")));
        }
    }
    if client.in_transaction_or_script && !ops.is_empty() {
        return Err(CommandError::other("ERR CONFIG SET of a replicated setting is not allowed inside a transaction"));
    }
    store(client, &ops, live, message_limit)
}

/// Applies the ops of replicated settings. If they succeed, it changes those of this node too.
fn store(
    client: &Client,
    ops: &[Vec<u8>],
    live: Vec<(&'static Live, i64)>,
    message_limit: Option<MessageLimit>,
) -> Result<Action, CommandError> {
    let ops = in_safe_order(ops.iter().map(|op| Op::decode(op)).collect::<Result<_, _>>()?);
    let ops: Vec<Vec<u8>> = ops.iter().map(Op::encode).collect::<Result<_, _>>()?;
    let node = Arc::clone(&client.node);
    let rules = Arc::clone(&client.rules);
    let finish = move |node: &Node, outcome| {
        if outcome == Outcome::Done {
            live.iter().for_each(|(setting, value)| (setting.value)(node).store(*value, Relaxed));
            message_limit.iter().for_each(|limit| *node.options.message_limit.write() = *limit);
        }
        reply_to_write(outcome)
    };
    match ops.len() {
        0 => Ok(Action::Reply(finish(&node, Outcome::Done))),
        1 => Action::write(&Op::decode(&ops[0])?, move |outcome| finish(&node, outcome)),
        _ => Action::wait(async move {
            let outcomes = slots::submit(&node, &rules, &[], ops.into_iter().map(Bytes::from).collect()).await;
            let failure = outcomes.into_iter().find(|outcome| *outcome != Ok(Outcome::Done));
            Ok(match failure.unwrap_or(Ok(Outcome::Done)) {
                Ok(Outcome::OtherRules) => {
                    Frame::Refused(Code::TryAgain.because("the ACL users have changed meanwhile: send it again"))
                }
                Ok(outcome) => finish(&node, outcome),
                Err(refusal) => refusal,
            })
        }),
    }
}

fn parse_limits(value: &[u8]) -> Result<SpaceLimits, SpaceLimitsError> {
    SpaceLimits::parse(&String::from_utf8_lossy(value), parse_bytes)
}

fn change_database_limits(node: &Node, name: &[u8], value: &[u8]) -> Result<NewSetting, CommandError> {
    let limits = parse_limits(value).map_err(|error| refused(name, &error.to_string()))?;
    if let Some(limit) = limits.all().last().filter(|limit| limit.space.get() >= node.databases_count()) {
        return Err(refused(name, &format!("this cluster has no database {}", limit.space)));
    }
    match node.replication.is_upgraded() && node.shards.as_ref().is_none_or(|shards| shards.are_others_upgraded()) {
        true => Ok(NewSetting::DatabaseLimits(limits.to_string())),
        false if limits.all().is_empty() => Ok(NewSetting::None),
        false => Err(refused(name, "all nodes must be upgraded first")),
    }
}

/// Whether the selected database has this policy of its own, and an error if it has another one.
///
/// `CONFIG GET` shows that policy. A program that writes it back, or that means to change its
/// cache, must not let the cluster evict the keys of all other databases.
fn is_policy_of_database(client: &Client, name: &[u8], policy: EvictionPolicy) -> Result<bool, CommandError> {
    match client.node.eviction.database_limits().policy_of(client.database) {
        None => Ok(false),
        Some(own) if own == policy => Ok(true),
        Some(_) => Err(refused(
            name,
            &format!(
                "database {} has a policy of its own. Change that with {DATABASE_LIMITS}, or select another database \
                 to change the policy of the cluster",
                client.database
            ),
        )),
    }
}

fn change(client: &Client, name: &[u8], value: &[u8]) -> Result<NewSetting, CommandError> {
    let node = &*client.node;
    if name.eq_ignore_ascii_case(DATABASE_LIMITS.as_bytes()) {
        return change_database_limits(node, name, value);
    }
    if name.eq_ignore_ascii_case(MAX_MEMORY.as_bytes()) {
        let bytes = std::str::from_utf8(value).ok().and_then(parse_bytes);
        let bytes = bytes.ok_or_else(|| refused(name, "argument must be a memory value"))?;
        return Ok(NewSetting::MemoryLimit(Some(bytes).filter(|bytes| *bytes > 0)));
    }
    if name.eq_ignore_ascii_case(FORMULA.as_bytes()) {
        let formula = MemoryFormula::of_name(value).ok_or_else(|| refused(name, "argument must be 1 or 2"))?;
        return Ok(NewSetting::Formula(formula));
    }
    if name.eq_ignore_ascii_case(POLICY.as_bytes()) {
        let names: Vec<_> = EvictionPolicy::ALL.iter().map(|policy| policy.name()).collect();
        let invalid = || refused(name, &format!("argument(s) must be one of the following: {}", names.join(", ")));
        return EvictionPolicy::of_name(value).map(NewSetting::Policy).ok_or_else(invalid);
    }
    if name.eq_ignore_ascii_case(NOTIFICATIONS.as_bytes()) {
        let invalid = || refused(name, &format!("Invalid event class character. Use '{LETTERS}'."));
        let classes = Classes::parse(value).ok_or_else(invalid)?;
        return Ok(NewSetting::Notifications(classes.text()));
    }
    if name.eq_ignore_ascii_case(SCRIPT_TIMEOUT.as_bytes()) {
        return number_within(name, value, 0, SCRIPT_TIMEOUT_MS_MAX).map(|ms| NewSetting::Timeout(SCRIPT_TIMEOUT, ms));
    }
    if name.eq_ignore_ascii_case(IDLE_TIMEOUT.as_bytes()) {
        return number_within(name, value, 0, i32::MAX.into())
            .map(|seconds| NewSetting::Timeout(IDLE_TIMEOUT, seconds));
    }
    if name.eq_ignore_ascii_case(protection::SETTING.as_bytes()) {
        let is_on = match &value.to_ascii_lowercase()[..] {
            b"yes" => true,
            b"no" => false,
            _ => return Err(refused(name, "argument must be 'yes' or 'no'")),
        };
        return Ok(NewSetting::ProtectedMode(is_on));
    }
    if name.eq_ignore_ascii_case(OUTPUT_LIMIT.as_bytes()) {
        let limit = node.options.message_limit.read().changed_by(&String::from_utf8_lossy(value));
        return limit.map(NewSetting::MessageLimit).map_err(|reason| refused(name, reason));
    }
    if let Some(live) = LIVE.iter().find(|live| live.name.as_bytes().eq_ignore_ascii_case(name)) {
        return number_within(name, value, live.least, i64::MAX).map(|number| NewSetting::Live(live, number));
    }
    let Some((_, present)) =
        fixed(node, client.database).find(|(other, _)| other.as_bytes().eq_ignore_ascii_case(name))
    else {
        let name = quote(name, 128);
        let text = format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
        return Err(CommandError::other(text));
    };
    // Many programs set what they need without reading the present value.
    if present.as_bytes().eq_ignore_ascii_case(value) {
        Ok(NewSetting::None)
    } else {
        Err(refused(name, "can't set immutable config"))
    }
}

fn number_within(name: &[u8], value: &[u8], least: i64, greatest: i64) -> Result<i64, CommandError> {
    let number = parse_integer(value).ok_or_else(|| refused(name, "argument couldn't be parsed into an integer"))?;
    let outside = || refused(name, &format!("argument must be between {least} and {greatest} inclusive"));
    Some(number).filter(|number| (least..=greatest).contains(number)).ok_or_else(outside)
}

fn refused(name: &[u8], reason: &str) -> CommandError {
    let name = quote(name, 128);
    CommandError::other(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
}
