//! Lets a crowd of clients take turns with the commands that libraries send when they connect.
//!
//! `INFO`, `COMMAND` or `SCRIPT LOAD` cost 10 to 100 times as much as a `GET`, and after a failover
//! all clients send them at once. The runtime would run them all before the next heartbeat.

use tokio::sync::Semaphore;
use tokio::task::yield_now;

use crate::spec::{Flags, Group, Spec};

/// So many of these commands run before the other tasks and the sockets have had their turn.
pub(crate) const TURN_COMMANDS_MAX: usize = 4;

pub(crate) struct Crowd(Semaphore);

impl Crowd {
    pub(crate) fn new() -> Crowd {
        Crowd(Semaphore::new(TURN_COMMANDS_MAX))
    }

    pub(crate) async fn await_turn(&self) {
        let _place = self.0.acquire().await.expect("it is never closed");
        yield_now().await;
    }
}

/// Whether a command waits for its turn. Health checks, with `PING` or `KV.STATUS`, do not.
pub(crate) fn takes_turns(command: &Spec) -> bool {
    match command.group {
        Group::Server | Group::Cluster => !command.flags.contains(Flags::FAST) && !command.name.starts_with("kv."),
        Group::Connection | Group::Scripting => matches!(command.name, "client|list" | "script|load" | "function|load"),
        _ => false,
    }
}
