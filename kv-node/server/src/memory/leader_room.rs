//! Lets a follower hold its clients' writes back while the leader has no memory for them.
//!
//! The leader needs more memory than its followers, so it runs out first. It cannot hold back what
//! they forward: that is in its memory already.
//!
//! An idle follower does not ask. Its next write waits for the answer to a new question.
//!
//! ```text
//! call := 36        answer := room bytes:u64  wait time in ms:u64  ends in refusal:u64
//! ```

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::memory::headroom::{Headroom, Patience};
use crate::node::Node;
use crate::node::calls;

/// An older answer may be that of a former leader.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);
/// A follower goes on asking for this long after a write, so that few writes wait for an answer.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// A follower takes one of so many parts of the room, because the others have clients too.
const PARTS_COUNT: u64 = 2;

type Answer = (Instant, (u64, Patience));

pub(super) struct LeaderRoom {
    runtime: Handle,
    asking: Option<JoinHandle<()>>,
    last: Arc<Mutex<Option<Answer>>>,
    /// When a write of this node last needed room.
    wanted_at: Option<Instant>,
    /// Whether a question has ended since the last pause.
    is_awake: Arc<AtomicBool>,
}

impl LeaderRoom {
    /// Call it within the runtime.
    pub(super) fn new() -> LeaderRoom {
        LeaderRoom {
            runtime: Handle::current(),
            asking: None,
            last: Arc::default(),
            wanted_at: None,
            is_awake: Arc::default(),
        }
    }

    /// Asks the leader unless this node is idle. Returns whether writes can rely on the
    /// [limit](LeaderRoom::limit). This thread is unparked when they can again.
    pub(super) fn follow(&mut self, node: &Node, now: Instant) -> bool {
        if node.buffers.headroom.take_demand() {
            self.wanted_at = Some(now);
        }

        if self.wanted_at.is_some_and(|at| now - at < IDLE_AFTER) {
            self.ask(node);
        } else {
            self.pause();
        }
        self.is_awake.load(Acquire)
    }

    /// Notes that the last answer is getting old, because no further question is asked.
    pub(super) fn pause(&self) {
        self.is_awake.store(false, Release);
    }

    /// Asks the leader, unless a question is under way.
    fn ask(&mut self, node: &Node) {
        if self.asking.as_ref().is_some_and(|asking| !asking.is_finished()) {
            return;
        }

        let backend = Arc::clone(&node.backend);
        let last = Arc::clone(&self.last);
        let is_awake = Arc::clone(&self.is_awake);
        let measurer = thread::current();
        self.asking = Some(self.runtime.spawn(async move {
            let call = backend.call_leader(Box::new(|| Bytes::from_static(&[calls::HEADROOM])));
            if let Ok(Ok(answer)) = timeout(ANSWER_AGE_MAX, call).await {
                *last.lock() = Headroom::decode(&answer).map(|room| (Instant::now(), room));
            }
            if !is_awake.swap(true, AcqRel) {
                measurer.unpark();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::node;
    use crate::node::options::NodeOptions;
    use crate::replication::backend::testing::TestBackend;

    #[tokio::test]
    async fn the_leader_is_asked_only_around_writes() {
        let node = node(Arc::new(TestBackend::follower()), NodeOptions::default());
        let mut leader = LeaderRoom::new();
        let start = Instant::now();
        assert!(!leader.follow(&node, start) && leader.asking.is_none());

        node.buffers.headroom.try_take(1);
        assert!(!leader.follow(&node, start), "the question is under way");
        leader.asking.take().expect("a write has arrived").await.unwrap();
        assert!(leader.follow(&node, start + IDLE_AFTER / 2));
        leader.asking.take().expect("another write may follow").await.unwrap();

        assert!(!leader.follow(&node, start + IDLE_AFTER) && leader.asking.is_none());
    }
}
