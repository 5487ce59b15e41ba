//! The commands behind `kv-node status` and `kv-node verify`, which Redis does not have.
//!
//! A mark is a log entry at which every replica records its state hash and keeps the state that it
//! was computed from. Hashes recorded at one mark can be compared, because they belong to one
//! index. Where they differ, the client finds the keys with the range commands, by bisection over
//! the kept states.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::hex::hex;
use kv_repl::marks::Mark;
use kv_store::diff::{DigestSource, KeyRange, StoredValueSummary};
use kv_store::integrity::Corruption;
use kv_store::unstable::ReadViewExt;
use kv_store::{Index, ReadView, Space, Store};

use crate::command::spec::flags::ADMIN;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::monitor::status::NodeStatus;
use crate::monitor::status::setup::Setup;
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors;

/// What these commands have in common. All except `KV.STATUS` need a replica that has read its
/// data.
pub(crate) const OWN: Command = Command {
    handling: Handling::NOT_IN_SCRIPTS,
    flags: Flags::ADMIN.union(Flags::STALE),
    group: Group::Server,
    since: "0.1.0",
    ..Command::DEFAULT
};

const RANGE: &[Argument] = &[Argument::integer("index"), Argument::string("from"), Argument::string("to").optional()];

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "kv.status",
        handling: Handling::NOT_IN_SCRIPTS
            .union(Handling::ABOUT_NODE)
            .union(Handling::ROUTINE)
            .union(Handling::IN_OVERFLOW),
        flags: ADMIN,
        arity: -1,
        resuming: Some(Resuming::Alone),
        summary: "Returns the role, log positions and peers of this node as JSON, or with SETUP its settings.",
        arguments: &[Argument::word("setup", "SETUP").optional()],
        run: status,
        ..OWN
    },
    Command {
        name: "kv.mark",
        handling: OWN.handling.union(Handling::ROUTINE),
        summary: "Makes every replica record its state hash, and returns the log index of this mark.",
        run: mark,
        ..OWN
    },
    Command {
        name: "kv.unmark",
        handling: OWN.handling.union(Handling::ROUTINE),
        arity: 2,
        summary: "Makes every replica release the snapshot that it keeps for a mark.",
        arguments: &[Argument::integer("index")],
        run: unmark,
        ..OWN
    },
    Command {
        name: "kv.hash",
        handling: OWN.handling.union(Handling::ROUTINE),
        arity: -2,
        complexity: "O(1); O(bytes stored) with AUDIT",
        summary: "Returns the state hash recorded at a mark; AUDIT recomputes it from every stored byte.",
        arguments: &[Argument::integer("index"), Argument::word("audit", "AUDIT").optional()],
        run: hash,
        ..OWN
    },
    Command {
        name: "kv.digest",
        handling: OWN.handling.union(Handling::ROUTINE),
        arity: -3,
        complexity: "O(log n)",
        summary: "Returns the key count, size and checksum of a key range at a mark.",
        arguments: RANGE,
        reach: Reach::AllDatabases,
        run: |client, request| in_range(client, request, digest),
        ..OWN
    },
    Command {
        name: "kv.split",
        handling: OWN.handling.union(Handling::ROUTINE),
        arity: -3,
        complexity: "O(log n)",
        summary: "Returns the middle key of a key range at a mark.",
        arguments: RANGE,
        reach: Reach::AllDatabases,
        run: |client, request| in_range(client, request, split),
        ..OWN
    },
    Command {
        name: "kv.pairs",
        handling: OWN.handling.union(Handling::ROUTINE),
        arity: -3,
        complexity: "O(log n)",
        summary: "Returns the first keys of a key range at a mark, each with its version and digest.",
        arguments: RANGE,
        reach: Reach::AllDatabases,
        run: |client, request| in_range(client, request, pairs),
        ..OWN
    },
];

fn status(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    match &request[1..] {
        [] => Action::report(move || as_json(&NodeStatus::of(&node))),
        [word] if word.eq_ignore_ascii_case(b"setup") => Action::wait(async move {
            let checked = Arc::clone(&node);
            let setup = node.threads.setups.run(move || Setup::of(&checked)).await;
            as_json(&setup.map_err(|error| CommandError::other(format!("ERR {error}")))?)
        }),
        _ => Err(CommandError::Arity("kv.status")),
    }
}

fn as_json(report: &impl serde::Serialize) -> Result<Frame, CommandError> {
    serde_json::to_string(report).map(Frame::text).map_err(|error| CommandError::other(format!("ERR {error}")))
}

fn mark(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let index = node.backend.mark().await;
        Ok(index.map_or_else(|error| errors::write_error(&node.replication, error), |index| Frame::count(index.get())))
    })
}

fn unmark(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    let index = log_index(&request[1])?;
    Action::wait(async move {
        Ok(node
            .backend
            .unmark(index)
            .await
            .map_or_else(|error| errors::write_error(&node.replication, error), |()| Frame::OK))
    })
}

pub(crate) fn log_index(text: &[u8]) -> Result<Index, CommandError> {
    u64::try_from(integer(text)?).map(Index::new).map_err(|_| CommandError::NotAnInteger)
}

/// What this node recorded at the mark at `index`; `None` if it has not applied that index yet.
fn marked(node: &Node, index: Index) -> Result<Option<Mark<Store>>, CommandError> {
    if let Some(mark) = node.backend.marked(index) {
        return Ok(Some(mark));
    }
    // The node applies entries meanwhile, so the order matters: once `applied` is past the mark,
    // its record exists.
    let applied = node.backend.status().applied;
    match node.backend.marked(index) {
        Some(mark) => Ok(Some(mark)),
        None if applied < index => Ok(None),
        None => Err(CommandError::other(format!(
            "NOMARK no state hash for index {index}: it is not a mark, or newer marks have evicted it"
        ))),
    }
}

fn hash(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let audit = match &request[2..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"audit") => true,
        _ => return Err(CommandError::Syntax),
    };
    let node = Arc::clone(&client.node);
    let index = log_index(&request[1])?;
    if !audit {
        return Action::report(move || {
            Ok(marked(&node, index)?.map_or(Frame::Null, |mark| Frame::Map(hash_fields(&mark))))
        });
    }
    Action::wait(async move {
        let Some(mark) = marked(&node, index)? else { return Ok(Frame::Null) };
        // Reads every stored byte, which takes seconds for a large state, so it must not run on the
        // runtime's own threads.
        let backend = Arc::clone(&node.backend);
        let audited = node.threads.audits.run(move || {
            let mut fields = hash_fields(&mark);
            let hash = mark.view.audited_digest();
            if hash != mark.view.digest() {
                let is_intact = |(space, digest)| mark.view.space(space).audit() == digest;
                let are_pairs_intact = mark.view.spaces().all(is_intact);
                backend.report_corruption(if are_pairs_intact { Corruption::Settings } else { Corruption::Pairs });
            }
            fields.push((Frame::text("audit"), Frame::text(hex(&hash))));
            Frame::Map(fields)
        });
        audited.await.map_err(|error| CommandError::other(format!("ERR the audit failed: {error}")))
    })
}

fn hash_fields(mark: &Mark<Store>) -> Vec<(Frame, Frame)> {
    vec![
        (Frame::text("index"), Frame::count(mark.index.get())),
        (Frame::text("hash"), Frame::text(hex(&mark.hash))),
        (Frame::text("replication"), Frame::text(hex(&mark.blob_hash))),
        (Frame::text("digest"), Frame::text(hex(&mark.view.digest()))),
        (Frame::text("keys"), Frame::count(mark.view.total_len_and_bytes().0)),
        (Frame::text("spaces"), Frame::Array(mark.view.spaces().map(|(space, _)| Frame::count(space.get())).collect())),
    ]
}

fn in_range(
    client: &mut Client,
    request: &[Bytes],
    answer: fn(&mut ReadView, &KeyRange) -> Frame,
) -> Result<Action, CommandError> {
    let range = match &request[2..] {
        [from] => KeyRange { from: from.clone(), to: None },
        [from, to] => KeyRange { from: from.clone(), to: Some(to.clone()) },
        _ => return Err(CommandError::Syntax),
    };
    // `index/space` names another space than 0.
    let mut place = request[1].splitn(2, |byte| *byte == b'/');
    let node = Arc::clone(&client.node);
    let index = log_index(place.next().unwrap_or_default())?;
    let space = u32::try_from(place.next().map_or(Ok(0), integer)?).map_err(|_| CommandError::NotAnInteger)?;
    Action::report(move || {
        let mark = marked(&node, index)?;
        Ok(mark.map_or(Frame::Null, |mark| answer(&mut mark.view.space(Space::new(space)), &range)))
    })
}

fn digest(view: &mut ReadView, range: &KeyRange) -> Frame {
    let Ok(digest) = view.digest_of(range);
    Frame::Array(vec![Frame::count(digest.count), Frame::count(digest.bytes), Frame::text(digest.sum.to_string())])
}

fn split(view: &mut ReadView, range: &KeyRange) -> Frame {
    let Ok(key) = view.middle_of(range);
    key.map_or(Frame::Null, Frame::Bulk)
}

fn pairs(view: &mut ReadView, range: &KeyRange) -> Frame {
    let Ok(pairs) = view.pairs_of(range);
    Frame::Array(pairs.into_iter().map(value_summary).collect())
}

/// Version and sum are what `kv_store::diff` compares.
fn value_summary(stored: StoredValueSummary) -> Frame {
    Frame::Array(vec![
        Frame::Bulk(stored.key),
        Frame::count(stored.version.index.get()),
        Frame::Integer(stored.version.op.into()),
        Frame::text(stored.contribution.to_string()),
    ])
}
