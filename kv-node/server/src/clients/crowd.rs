//! Lets a crowd of clients take turns, because the runtime would serve all of it before the next
//! heartbeat.
//!
//! `INFO`, `COMMAND` or `SCRIPT LOAD` cost 10 to 100 times as much as a `GET`, and after a failover
//! all clients send them at once. And one commit can answer thousands of clients, whose replies
//! each cost a system call.

use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::yield_now;

use crate::command::spec::{Flags, Group, Spec};

/// So many of these commands run before the other tasks and the sockets have had their turn.
pub(crate) const TURN_COMMANDS_MAX: usize = 4;

/// So many batches send their replies before the other tasks have had their turn.
const TURN_REPLIES_MAX: usize = 128;
/// Replies take turns only on a node with so many connections, and if their batch has taken this
/// long. Otherwise they cannot be part of a crowd that has delayed anything.
const CROWD_COUNT_MIN: u64 = 1000;
const BATCH_TIME_MIN: Duration = Duration::from_millis(10);

pub(crate) struct Crowd {
    commands: Semaphore,
    replies: Semaphore,
}

impl Crowd {
    pub(crate) fn new() -> Crowd {
        Crowd { commands: Semaphore::new(TURN_COMMANDS_MAX), replies: Semaphore::new(TURN_REPLIES_MAX) }
    }

    pub(crate) async fn await_turn(&self) {
        pass(&self.commands).await;
    }

    pub(crate) async fn await_turn_to_reply(&self) {
        pass(&self.replies).await;
    }
}

async fn pass(turns: &Semaphore) {
    let _place = turns.acquire().await.expect("it is never closed");
    yield_now().await;
}

/// Whether the replies to a batch that `began` then wait for their turn.
pub(crate) fn replies_take_turns(connections_count: u64, began: Instant) -> bool {
    connections_count >= CROWD_COUNT_MIN && began.elapsed() >= BATCH_TIME_MIN
}

/// Whether a command waits for its turn. Health checks, with `PING` or `KV.STATUS`, do not.
pub(crate) fn takes_turns(command: &Spec) -> bool {
    match command.group {
        Group::Server | Group::Cluster => !command.flags.contains(Flags::FAST) && !command.name.starts_with("kv."),
        Group::Connection | Group::Scripting => matches!(command.name, "client|list" | "script|load" | "function|load"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn a_task_behind_a_crowd_waits_for_few_of_its_replies() {
        let shared = Arc::new((Crowd::new(), AtomicUsize::new(0)));
        let mut sessions = JoinSet::new();
        for _ in 0..CROWD_COUNT_MIN * 5 {
            let shared = Arc::clone(&shared);
            sessions.spawn(async move {
                shared.0.await_turn_to_reply().await;
                shared.1.fetch_add(1, Relaxed);
            });
        }

        let heartbeat = tokio::spawn(async move { shared.1.load(Relaxed) });
        assert!(heartbeat.await.expect("it ends") <= 2 * TURN_REPLIES_MAX);
        assert_eq!(sessions.join_all().await.len() as u64, CROWD_COUNT_MIN * 5);
    }
}
