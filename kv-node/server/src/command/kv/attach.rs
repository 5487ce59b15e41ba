//! `KV.ATTACH`, with which `kv-node proxy` begins each of its connections.

use bytes::Bytes;
use kv_node_proxy::frame::{Hello, UNKNOWN_HELLO};

use crate::command::Action;
use crate::command::action::{Peer, SessionAction};
use crate::command::spec::flags::OUTSIDE;
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling};
use crate::command::table::Command;
use crate::node::client::Client;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.attach",
    arity: 2,
    // The clients of the proxy log in themselves, later.
    flags: OUTSIDE.union(Flags::NO_AUTH).union(Flags::SKIP_MONITOR).union(Flags::SKIP_SLOWLOG),
    handling: Handling::IN_OVERFLOW,
    secrets: |_, at| at > 0,
    group: Group::Connection,
    since: "0.1.5",
    summary: "Switches the connection to the protocol of kv-node proxy.",
    arguments: &[Argument::string("hello")],
    run: attach,
    ..Command::DEFAULT
}];

fn attach(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if client.attachment().is_some() {
        return Err(CommandError::other("ERR this is a proxy, and not a node"));
    }
    let Ok(hello) = Hello::decode(&request[1]) else {
        return Err(CommandError::other(UNKNOWN_HELLO));
    };

    // A new client is refused as it would be without a proxy. The others have had a place before.
    let is_new_client = matches!(hello, Hello::Client(hello) if !hello.resumes);
    if client.is_in_overflow() {
        match client.node.places.take_reserved().filter(|_| !is_new_client) {
            Some(place) => client.place = Some(place),
            None => return Ok(Action::Session(SessionAction::Close(client.refuse_in_overflow()))),
        }
    }
    Ok(Action::Session(SessionAction::Switch(Peer::Proxy)))
}
