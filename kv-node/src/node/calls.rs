//! The calls between the nodes of a cluster, and what answers each.
//!
//! The first byte says what a call is. These bytes never change, because nodes of two releases call
//! each other. An unknown call is answered with no bytes.

use std::sync::Arc;

use bytes::Bytes;

use super::Node;

pub(super) const KILL_SCRIPT: u8 = 0;
/// Alone. If more bytes follow, it is a version of the format of jobs, like 1 and 4.
pub(super) const LOG_POSITIONS: u8 = 2;
pub(super) const OVERVIEW: u8 = 3;
pub(super) const CURSOR: u8 = 5;
pub(super) const PRESENCE: u8 = 6;
pub(super) const CLIENT_LIST: u8 = 7;
pub(super) const FAILOVER: u8 = 12;
pub(super) const KEY_USES: u8 = 16;
pub(super) const PREPARE: u8 = 17;
pub(super) const COMMITTED_BEFORE: u8 = 18;
pub(super) const HEALTH: u8 = 19;

impl Node {
    pub(super) async fn answer_call(self: Arc<Node>, request: Bytes) -> Bytes {
        match &request[..] {
            [KILL_SCRIPT] => self.answer_kill(),
            [LOG_POSITIONS] => self.answer_about_logs().await,
            [OVERVIEW] => self.answer_about_itself().await,
            [CURSOR, cursor @ ..] => self.cursors.answer_call(cursor).unwrap_or_default(),
            [PRESENCE, counts @ ..] => self.presence.answer_call(counts),
            [CLIENT_LIST] => self.answer_about_clients(),
            [COMMITTED_BEFORE, age @ ..] => self.timeline.answer_call(age).unwrap_or_default(),
            [HEALTH] => self.answer_about_health(),
            [FAILOVER] => self.hand_over().await,
            [KEY_USES, hashes @ ..] => {
                self.uses.add_remote(hashes);
                Bytes::new()
            }
            [PREPARE, ..] => {
                self.prepare(request.slice(1..)).await;
                Bytes::new()
            }
            _ => match self.turns.answer_call(&request, || self.backend.role()) {
                Some(answer) => answer,
                None => self.answer_jobs(request).await,
            },
        }
    }
}
