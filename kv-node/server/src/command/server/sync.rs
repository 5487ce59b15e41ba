//! `SYNC`, `PSYNC` and `REPLCONF`: the handshake of a Redis replica. The session then hands the
//! connection over.

use bytes::Bytes;
use kv_node_rdb::write::Dialect;
use kv_node_resp::Frame;

use crate::command::action::{Peer, SessionAction};
use crate::command::spec::flags::ADMIN_OUTSIDE;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, quote};
use crate::command::table::Command;
use crate::command::{Action, integer, not_allowed};
use crate::export::IDEMPOTENCY_CAPABILITY;
use crate::node::client::Client;

const SYNC: Command = Command {
    name: "sync",
    reach: Reach::AllValues,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING).union(Flags::NO_MULTI),
    group: Group::Server,
    complexity: "O(size of the data)",
    summary: "Sends all data as an RDB file, and then every change.",
    run: sync,
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[
    SYNC,
    Command {
        name: "psync",
        arity: -3,
        since: "2.8.0",
        summary: "Like SYNC, for a replica that acknowledges its offset.",
        arguments: &[Argument::string("replicationid"), Argument::integer("offset")],
        differs: "Always begins with a full resync.",
        ..SYNC
    },
    Command {
        name: "replconf",
        handling: Handling::ROUTINE,
        arity: -1,
        flags: ADMIN_OUTSIDE.union(Flags::ALLOW_BUSY),
        group: Group::Server,
        since: "3.0.0",
        summary: "Sets the options of a replica's connection.",
        run: configure,
        ..Command::DEFAULT
    },
];

fn sync(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if client.in_transaction_or_script {
        return Ok(Action::Reply(not_allowed()));
    }
    if let [_, _, offset, options @ ..] = request {
        integer(offset)?;
        if !options.is_empty() {
            return Err(CommandError::other("ERR PSYNC FAILOVER is not supported: a node is never a replica of Redis"));
        }
    }
    if client.attachment().is_some() {
        return Err(CommandError::other("ERR a replica must connect to a node, and not to kv-node proxy"));
    }
    Ok(Action::Session(SessionAction::Switch(Peer::RedisReplica)))
}

fn configure(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (options, []) = request[1..].as_chunks::<2>() else { return Err(CommandError::Syntax) };
    let handshake = &mut client.handshake;
    for [option, value] in options {
        match &option.to_ascii_lowercase()[..] {
            b"listening-port" => {
                handshake.listening_port = integer(value)?.try_into().map_err(|_| CommandError::NotAnInteger)?;
            }
            b"capa" if value.eq_ignore_ascii_case(IDEMPOTENCY_CAPABILITY.as_bytes()) => {
                handshake.dialect = Dialect::Redis8
            }
            b"capa" => handshake.knows_end_mark |= value.eq_ignore_ascii_case(b"eof"),
            b"rdb-only" => handshake.is_rdb_only = integer(value)? != 0,
            b"rdb-filter-only" if value.eq_ignore_ascii_case(b"functions") => handshake.is_functions_only = true,
            // Only Valkey tells its version.
            b"version" if handshake.dialect == Dialect::Redis => handshake.dialect = Dialect::Valkey,
            b"version" | b"ip-address" | b"rdb-no-compress" | b"rdb-no-checksum" => {}
            // They never get a reply, but each request of a transaction must have one.
            b"ack" | b"getack" if !client.in_transaction_or_script => {
                return Ok(Action::Reply(Frame::Several(Vec::new())));
            }
            _ => return Err(CommandError::other(format!("ERR Unrecognized REPLCONF option: {}", quote(option, 128)))),
        }
    }
    Ok(Action::Reply(Frame::OK))
}
