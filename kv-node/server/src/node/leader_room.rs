//! Lets a follower hold its clients' writes back while the leader has no memory for them.
//!
//! The leader needs more memory than its followers, so it runs out first. It cannot hold back what
//! they forward: that is in its memory already.
//!
//! ```text
//! call := 36        answer := room bytes:u64  wait time in ms:u64  ends in refusal:u64
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Node;
use crate::calls;
use crate::clients::headroom::{Headroom, Patience};

/// An older answer may be that of a former leader.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);
/// A follower takes one of so many parts of the room, because the others have clients too.
const PARTS_COUNT: u64 = 2;

type Answer = (Instant, (u64, Patience));

pub(super) struct LeaderRoom {
    runtime: Handle,
    asking: Option<JoinHandle<()>>,
    last: Arc<Mutex<Option<Answer>>>,
}

impl LeaderRoom {
    /// Call it within the runtime.
    pub(super) fn new() -> LeaderRoom {
        LeaderRoom { runtime: Handle::current(), asking: None, last: Arc::default() }
    }

    /// Asks the leader, unless a question is under way.
    pub(super) fn ask(&mut self, node: &Node) {
        if self.asking.as_ref().is_some_and(|asking| !asking.is_finished()) {
            return;
        }

        let backend = Arc::clone(&node.backend);
        let last = Arc::clone(&self.last);
        self.asking = Some(self.runtime.spawn(async move {
            let call = backend.call_leader(Box::new(|| Bytes::from_static(&[calls::HEADROOM])));
            if let Ok(Ok(answer)) = timeout(ANSWER_AGE_MAX, call).await {
                *last.lock() = Headroom::decode(&answer).map(|room| (Instant::now(), room));
            }
        }));
    }

    /// The room of this node, or its part of the leader's if that is less.
    pub(super) fn limit(&self, own: (u64, Patience)) -> (u64, Patience) {
        match *self.last.lock() {
            Some((at, (bytes, patience))) if at.elapsed() < ANSWER_AGE_MAX && bytes / PARTS_COUNT < own.0 => {
                (bytes / PARTS_COUNT, patience)
            }
            _ => own,
        }
    }
}
