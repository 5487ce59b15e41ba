//! Answers the [`calls`] of other nodes.

use std::sync::Arc;

use bytes::Bytes;

use crate::clients::list::own_lines;
use crate::monitor::status::overview;
use crate::node::{Node, calls, startup};

impl Node {
    /// Hands the call of another node to its service.
    pub(super) async fn answer_call(self: Arc<Node>, request: Bytes) -> Bytes {
        match &request[..] {
            [calls::KILL_SCRIPT] => self.jobs.answer_kill(),
            [calls::LOG_POSITIONS] => self.replication.answer_about_logs().await,
            [calls::OVERVIEW] => overview::answer_call(&self).await,
            [calls::FIGURES] => self.board.answer_call(),
            [calls::CURSOR, cursor @ ..] => self.cursors.answer_call(cursor).unwrap_or_default(),
            [calls::PRESENCE, counts @ ..] => self.presence.answer_call(counts),
            [calls::CLIENT_LIST] => own_lines(self.catalog, &self.connections).into(),
            [calls::CLIENT_KILL, ..] => self.access.answer_kill(request.slice(1..)).await,
            [calls::CLOSED_ATTACHMENTS, ids @ ..] => self.access.barred.answer_notice(ids),
            [calls::COMMITTED_BEFORE, age @ ..] => self.pubsub.timeline.answer_call(age).unwrap_or_default(),
            [calls::KEPT_NOTES, call @ ..] => self.replication.answer_about_notes(call).await,
            [calls::KEPT_MESSAGES, call @ ..] => self.pubsub.answer_about_messages(call).await,
            [calls::HEALTH] => self.sentinel.answer_about_health(),
            [calls::FIRST_VALUE, op @ ..] => self.replication.answer_about_first_value(op).await,
            [calls::FIRST_SETTINGS] => self
                .replication
                .bootstrap
                .options
                .get()
                .filter(|_| self.replication.is_bootstrapping())
                .cloned()
                .unwrap_or_default(),
            [calls::GIVEN_OPTIONS] => self.replication.answer_about_options(),
            [calls::DECIDE_OPTIONS] => {
                startup::edited_options::decide(&self).await;
                Bytes::new()
            }
            [calls::HEADROOM] => self.buffers.headroom.encode(),
            [calls::FAILOVER] => self.sentinel.hand_over().await,
            [calls::STOPPING] => {
                self.parking.await_workers_of_stopping_member().await;
                Bytes::new()
            }
            [calls::KEY_USES, hashes @ ..] => {
                self.eviction.uses.add_remote(hashes);
                Bytes::new()
            }
            [calls::PREPARE, ..] => {
                self.replication.prepare(request.slice(1..)).await;
                Bytes::new()
            }
            _ => match self.turns.answer_call(&request, || self.backend.role()) {
                Some(answer) => answer,
                None => self.jobs.answer_jobs(request).await,
            },
        }
    }
}
