//! The commands behind `kv-node shard`. Each concerns the shard of the node that gets it.

use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::{Code, Effect, Frame};
use kv_store::unstable::Slots;

use super::admin::OWN;
use crate::command::Action;
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::{Command, help};
use crate::monitor::status::shard::ShardStatus;
use crate::node::client::Client;
use crate::node::options::{SHARDS_COUNT_MAX, split_address};
use crate::shards::calls::Failure;
use crate::shards::membership::{admission, seats};
use crate::shards::moves::orders;
use crate::shards::{Shards, growth};

const SHARD: Command = Command { arity: 2, ..OWN };
const SLOTS: Argument = Argument::string("slots");
const NUMBER: Argument = Argument::integer("shard");

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.shard",
    arity: -2,
    summary: "Commands for the shards of a sharded cluster.",
    subcommands: SUBCOMMANDS,
    ..OWN
}];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "kv.shard|status",
        handling: Handling::NOT_IN_SCRIPTS.union(Handling::NEVER_WAITS).union(Handling::ROUTINE),
        summary: "Returns the slots and the move of this shard, and the map of all shards, as JSON.",
        run: status,
        ..SHARD
    },
    Command {
        name: "kv.shard|move",
        arity: -4,
        summary: "Begins to move slots of this shard, such as 0-99,200, to another one.",
        arguments: &[SLOTS, NUMBER, Argument::integer("bytes-per-second").optional()],
        run: begin_move,
        ..SHARD
    },
    Command {
        name: "kv.shard|cancel",
        summary: "Rolls back the move of this shard. Returns 1 if there was one.",
        run: |client, _| {
            order(client, async |shards| {
                Ok(Frame::count(u8::from(orders::cancel_move(shards.host(), "it was cancelled").await?)))
            })
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|assign",
        arity: 3,
        summary: "Makes this shard take slots unless another shard has any of them. Only withheld ones have keys.",
        arguments: &[SLOTS],
        run: |client, request| {
            let slots: Slots = parse(&request[2], "slots")?;
            order(client, async move |shards| orders::want(shards.host(), &slots).await.map(|()| Frame::OK))
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|add",
        arity: -4,
        summary: "Adds a shard to the cluster, or changes its peer addresses.",
        arguments: &[NUMBER, Argument::string("peer-address").multiple()],
        run: |client, request| {
            let (shard, addresses) = parse_peers(request)?;
            order(client, async move |shards| seats::add(shards.host(), shard, &addresses).await.map(|()| Frame::OK))
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|probe",
        handling: SHARD.handling.union(Handling::ROUTINE),
        arity: -4,
        summary: "Checks that a new shard answers at these peer addresses, and changes nothing.",
        arguments: &[NUMBER, Argument::string("peer-address").multiple()],
        run: |client, request| {
            let (shard, addresses) = parse_peers(request)?;
            order(client, async move |shards| {
                seats::check_running(shards.host(), shard, &addresses).await.map(|()| Frame::OK)
            })
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|sizes",
        handling: SHARD.handling.union(Handling::ROUTINE),
        complexity: "O(keys)",
        summary: "Returns the memory of the keys in each slot of this shard, in bytes.",
        run: sizes,
        ..SHARD
    },
    Command {
        name: "kv.shard|admit",
        arity: -4,
        summary: "Admits a restored shard that was refused, and gives up the keys of its predecessor.",
        arguments: &[NUMBER, Argument::string("peer-address").multiple()],
        run: |client, request| {
            let (shard, addresses) = parse_peers(request)?;
            order(client, async move |shards| {
                admission::admit(shards.host(), shard, &addresses).await.map(|()| Frame::OK)
            })
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|leave",
        summary: "Removes this shard from the cluster. It must have no slots.",
        run: |client, _| order(client, async |shards| seats::leave(shards.host()).await.map(|()| Frame::OK)),
        ..SHARD
    },
    Command {
        name: "kv.shard|forget",
        arity: 3,
        summary: "Removes another shard that does not answer, and gives up its keys.",
        arguments: &[NUMBER],
        run: |client, request| {
            let shard = parse(&request[2], "shard")?;
            order(client, async move |shards| seats::forget(shards.host(), shard).await.map(|()| Frame::OK))
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|replace",
        arity: 3,
        summary: "Admits another shard that has come back empty, and gives up its keys. Returns 1 if it was such a shard.",
        arguments: &[NUMBER],
        run: |client, request| {
            let shard = parse(&request[2], "shard")?;
            order(client, async move |shards| {
                Ok(Frame::count(u8::from(seats::replace_lost(shards.host(), shard).await?)))
            })
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|discard",
        summary: "Deletes the keys of the slots that this shard withholds, and returns those slots.",
        run: |client, _| {
            order(client, async |shards| Ok(Frame::text(orders::discard(shards.host()).await?.to_string())))
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|enable",
        summary: "Makes an unsharded cluster an undivided shard, whose nodes may run with --shard. Returns its number.",
        run: |client, _| {
            let replication = Arc::clone(&client.node.replication);
            Action::wait(async move { growth::enable(&replication).await.map(Frame::count).map_err(error_of) })
        },
        ..SHARD
    },
    Command {
        name: "kv.shard|divide",
        summary: "Lets the slots of an undivided shard move. It then refuses requests with keys of several slots.",
        run: |client, _| order(client, async |shards| shards.divide().await.map(|()| Frame::OK)),
        ..SHARD
    },
    Command {
        name: "kv.shard|disable",
        summary: "Makes the last shard of a cluster undivided, so that its nodes may run without --shard.",
        run: |client, _| order(client, async |shards| growth::disable(shards.host()).await.map(|()| Frame::OK)),
        ..SHARD
    },
    Command {
        name: "kv.shard|help",
        handling: SHARD.handling.union(Handling::ROUTINE),
        summary: "Returns this help text.",
        run: help,
        ..SHARD
    },
];

fn shards_of(client: &Client) -> Result<Arc<Shards>, CommandError> {
    client.node.shards.clone().ok_or(CommandError::other("ERR this cluster is not sharded"))
}

fn parse<T: FromStr>(argument: &[u8], what: &str) -> Result<T, CommandError> {
    let parsed = str::from_utf8(argument).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| CommandError::other(format!("ERR invalid {what}")))
}

fn order<F: Future<Output = Result<Frame, Failure>> + Send + 'static>(
    client: &Client,
    store: impl FnOnce(Arc<Shards>) -> F,
) -> Result<Action, CommandError> {
    let shards = shards_of(client)?;
    let stored = store(Arc::clone(&shards));
    Action::wait(async move {
        let reply = stored.await;
        shards.steward.news.notify_one();
        reply.map_err(error_of)
    })
}

fn error_of(failure: Failure) -> CommandError {
    match failure {
        Failure::Refused(reason) => CommandError::other(format!("ERR {reason}")),
        // Every order can be repeated.
        Failure::Interrupted(reason) => Code::TryAgain.because(reason).with(Effect::Unknown).into(),
        _ => Code::TryAgain.because(failure.to_string()).into(),
    }
}

fn status(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let shards = shards_of(client)?;
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let status = ShardStatus::of(&node, &shards).await;
        Ok(Frame::Bulk(serde_json::to_vec(&status).expect("its keys are numbers").into()))
    })
}

fn sizes(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let state = shards_of(client)?.host().local();
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let sizes = node.threads.audits.run(move || orders::bytes_by_slot(&state)).await;
        let sizes = sizes.map_err(|error| CommandError::other(format!("ERR {error}")))?;
        Ok(Frame::Array(sizes.into_iter().map(Frame::count).collect()))
    })
}

fn begin_move(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let slots: Slots = parse(&request[2], "slots")?;
    let to: u64 = parse(&request[3], "shard")?;
    let rate = match &request[4..] {
        [] => None,
        [rate] => Some(parse::<std::num::NonZeroU64>(rate, "rate")?.get()),
        _ => return Err(CommandError::Syntax),
    };
    order(client, async move |shards| orders::begin_move(shards.host(), &slots, to, rate).await.map(|()| Frame::OK))
}

/// The number and the peer addresses of a shard.
fn parse_peers(request: &[Bytes]) -> Result<(u64, Vec<String>), CommandError> {
    let shard = parse(&request[2], "shard")?;
    let addresses: Vec<String> =
        request[3..].iter().map(|address| parse(address, "address")).collect::<Result<_, _>>()?;
    if !(1..=SHARDS_COUNT_MAX).contains(&shard) {
        return Err(CommandError::other(format!("ERR the number of a shard is from 1 to {SHARDS_COUNT_MAX}")));
    }
    if addresses.iter().any(|address| split_address(address).1 == 0 || address.contains(',') || address.len() > 300)
        || addresses.len() > 100
    {
        return Err(CommandError::other("ERR expected the shard's peer addresses, each as HOST:PORT"));
    }
    Ok((shard, addresses))
}
