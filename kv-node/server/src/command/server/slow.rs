//! `SLOWLOG` and `LATENCY`: which requests took long.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_node_resp::Frame;

use crate::command::spec::flags::{ADMIN, ADMIN_OUTSIDE, ANY_TIME};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming, Spec};
use crate::command::table::{Command, help};
use crate::command::{Action, catalog, integer};
use crate::monitor::slow::{Entry, Event, Kind};
use crate::node::Node;
use crate::node::client::Client;

const SLOWLOG: Command = Command { arity: 2, flags: ADMIN, group: Group::Server, since: "2.2.12", ..Command::DEFAULT };
const LATENCY: Command = Command {
    handling: Handling::NOT_IN_SCRIPTS,
    arity: 2,
    flags: ADMIN_OUTSIDE,
    tips: SPECIAL,
    since: "2.8.13",
    ..SLOWLOG
};
const SPECIAL: &[&str] = &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];
const ALL: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const EVENT: Argument = Argument::string("event");

/// Entries that `SLOWLOG GET` returns unless it is told a number.
const ENTRIES_COUNT: usize = 10;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "slowlog",
        arity: -2,
        flags: Flags::empty(),
        summary: "Inspects this node's log of slow requests.",
        subcommands: &[
            Command {
                name: "slowlog|get",
                handling: Handling::ROUTINE,
                tips: &["request_policy:all_nodes", "nondeterministic_output"],
                arity: -2,
                resuming: Some(Resuming::Alone),
                complexity: "O(entries)",
                summary: "Returns the latest slow log entries.",
                arguments: &[Argument::integer("count").optional()],
                run: get,
                ..SLOWLOG
            },
            Command {
                name: "slowlog|len",
                handling: Handling::ROUTINE,
                tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
                resuming: Some(Resuming::Alone),
                summary: "Counts the slow log entries.",
                run: |client, _| Ok(Action::Reply(Frame::count(client.node.slow.entries_count()))),
                ..SLOWLOG
            },
            Command {
                name: "slowlog|reset",
                tips: ALL,
                summary: "Clears the slow log.",
                run: |client, _| {
                    client.node.slow.clear_log();
                    Ok(Action::Reply(Frame::OK))
                },
                ..SLOWLOG
            },
            Command {
                name: "slowlog|help",
                flags: ANY_TIME,
                since: "6.2.0",
                summary: "Returns this help text.",
                run: help,
                ..SLOWLOG
            },
        ],
        ..SLOWLOG
    },
    Command {
        name: "latency",
        tips: &[],
        arity: -2,
        flags: Flags::empty(),
        summary: "Inspects request latency on this node.",
        subcommands: &[
            Command {
                name: "latency|latest",
                handling: LATENCY.handling.union(Handling::ROUTINE),
                resuming: Some(Resuming::Alone),
                summary: "Returns the latest and the worst sample of each event.",
                run: latest,
                ..LATENCY
            },
            Command {
                name: "latency|history",
                handling: LATENCY.handling.union(Handling::ROUTINE),
                arity: 3,
                resuming: Some(Resuming::Alone),
                summary: "Returns the samples of an event: read, write or update.",
                arguments: &[EVENT],
                run: history,
                ..LATENCY
            },
            Command {
                name: "latency|histogram",
                handling: LATENCY.handling.union(Handling::ROUTINE),
                arity: -2,
                resuming: Some(Resuming::Alone),
                since: "7.0.0",
                complexity: "O(commands)",
                summary: "Returns a cumulative latency histogram, in microseconds, for the given commands or for all.",
                arguments: &[Argument::string("command").optional_multiple()],
                run: histogram,
                ..LATENCY
            },
            Command {
                name: "latency|reset",
                tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
                arity: -2,
                summary: "Clears the samples of the given events, or of all, and returns how many events were reset.",
                arguments: &[EVENT.optional_multiple()],
                run: reset,
                ..LATENCY
            },
            Command {
                name: "latency|doctor",
                handling: LATENCY.handling.union(Handling::ROUTINE),
                resuming: Some(Resuming::Alone),
                summary: "Explains which requests were slow, and what to check.",
                run: |client, _| Ok(Action::Reply(Frame::verbatim(advice(&client.node)))),
                ..LATENCY
            },
            Command {
                name: "latency|help",
                flags: ANY_TIME,
                tips: &[],
                summary: "Returns this help text.",
                run: help,
                ..LATENCY
            },
        ],
        ..LATENCY
    },
];

fn get(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let count = match &request[2..] {
        [] => ENTRIES_COUNT,
        [count] => match integer(count)? {
            -1 => usize::MAX,
            count => usize::try_from(count)
                .map_err(|_| CommandError::other("ERR count should be greater than or equal to -1"))?,
        },
        _ => return Err(CommandError::Arity("slowlog|get")),
    };
    let entry = |entry: Entry| {
        Frame::Array(vec![
            Frame::count(entry.id),
            Frame::count(entry.at_s),
            Frame::count(entry.took.as_micros()),
            Frame::Array(entry.request.into_iter().map(Frame::Bulk).collect()),
            Frame::text(entry.address),
            Frame::Bulk(entry.client_name),
        ])
    };
    Ok(Action::Reply(Frame::Array(client.node.slow.entries(count).into_iter().map(entry).collect())))
}

fn latest(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let line = |(kind, event): (Kind, Event)| {
        let (at_s, took_ms) = event.samples.back().copied().unwrap_or_default();
        let figures = [at_s, took_ms, event.worst_ms].map(Frame::count);
        Frame::Array([Frame::text(kind.name())].into_iter().chain(figures).collect())
    };
    Ok(Action::Reply(Frame::Array(client.node.slow.events().into_iter().map(line).collect())))
}

fn history(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let is_wanted = |kind: &Kind| request[2].eq_ignore_ascii_case(kind.name().as_bytes());
    let event = client.node.slow.events().into_iter().find(|(kind, _)| is_wanted(kind));
    let samples = event.map(|(_, event)| event.samples).unwrap_or_default();
    let stored = |(at_s, took_ms): (u64, u64)| Frame::Array(vec![Frame::count(at_s), Frame::count(took_ms)]);
    Ok(Action::Reply(Frame::Array(samples.into_iter().map(stored).collect())))
}

/// Commands without any requests are left out, as are names that are none.
fn histogram(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let latencies = &client.node.latencies;
    let asked: Vec<&Spec> = match &request[2..] {
        [] => catalog().by_number().to_vec(),
        names => names
            .iter()
            .filter_map(|name| catalog().find_any(name))
            .flat_map(|command| std::iter::once(command).chain(command.subcommands))
            .collect(),
    };
    let line = |command: &Spec| {
        let ranges = latencies.of(command.number);
        let (_, calls) = *ranges.last()?;
        let ranges = ranges.into_iter().map(|(end_us, count)| (Frame::count(end_us), Frame::count(count)));
        let figures = vec![
            (Frame::text("calls"), Frame::count(calls)),
            (Frame::text("histogram_usec"), Frame::Map(ranges.collect())),
        ];
        Some((Frame::text(command.name), Frame::Map(figures)))
    };
    Ok(Action::Reply(Frame::Map(asked.into_iter().filter_map(line).collect())))
}

fn reset(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let names = &request[2..];
    let is_meant =
        |kind: Kind| names.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(kind.name().as_bytes()));
    Ok(Action::Reply(Frame::count(client.node.slow.clear_events(is_meant))))
}

/// One line for each kind of work that was slow.
fn advice(node: &Node) -> String {
    let from_ms = node.slow.sampled_from_ms.load(Relaxed);
    if from_ms == 0 {
        return "Latency monitoring is disabled: set latency-monitor-threshold to a number of milliseconds.\n"
            .to_owned();
    }
    let events = node.slow.events();
    if events.is_empty() {
        return format!("No request has taken {from_ms} ms or more.\n");
    }
    let line = |(kind, event): (Kind, Event)| {
        let look_at = match kind {
            Kind::Read => {
                "Reads wait for the leader to confirm them with a quorum, or may scan many keys (see SLOWLOG GET)."
            }
            Kind::Write => {
                "Writes wait until a quorum has them on disk: check the disks, and the network between the nodes."
            }
            Kind::Update => "Scripts and some transactions run one at a time on the leader (see SLOWLOG GET).",
        };
        let name = kind.name();
        let seconds = event.samples.len();
        let worst_ms = event.worst_ms;
        format!("{name}: {from_ms} ms or more in {seconds} one-second samples, {worst_ms} ms at worst. {look_at}\n")
    };
    events.into_iter().map(line).collect()
}
