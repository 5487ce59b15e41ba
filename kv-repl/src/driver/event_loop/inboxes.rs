//! The queues of the event loop, and how the events of a turn gather in them.

use std::time::Instant;

use tokio::sync::mpsc;
use tokio::task::yield_now;

use super::origin::Submission;
use super::returning::Wait;
use crate::driver::events::NodeEvent;
use crate::driver::peers::connection::PeerEvent;
use crate::driver::reads::ReadRequest;

/// Most events that a turn takes from peers, and from this node's threads. The next turn follows at
/// once.
pub(super) const TURN_EVENTS: usize = 256;
/// Most writes that a turn takes, and most reads. The others wait for a whole round trip.
pub(crate) const TURN_REQUESTS_MAX: usize = 16 << 10;
/// A turn begins when the other tasks have brought nothing for it so many times in a row. The task
/// of a client may need several rounds from its socket to the queue.
const QUIET_ROUNDS: usize = 3;
/// Most rounds before a turn.
const ROUNDS_MAX: usize = 64;

/// The queues that the event loop reads.
pub(crate) struct Inboxes<O> {
    pub(crate) peers: mpsc::Receiver<PeerEvent>,
    pub(crate) events: mpsc::UnboundedReceiver<NodeEvent>,
    pub(crate) submissions: mpsc::Receiver<Submission<O>>,
    pub(crate) reads: mpsc::Receiver<ReadRequest>,
}

impl<O> Inboxes<O> {
    /// Lets the tasks that are ready run first, as long as they bring more for this turn.
    pub(super) async fn gather(&self) {
        let mut gathered = 0;
        let mut quiet_rounds = 0;
        for _ in 0..ROUNDS_MAX {
            yield_now().await;
            let waiting = self.submissions.len() + self.reads.len() + self.peers.len();
            quiet_rounds = if waiting > gathered { 0 } else { quiet_rounds + 1 };
            gathered = waiting;
            if quiet_rounds == QUIET_ROUNDS {
                return;
            }
        }
    }

    /// Lets other tasks run until the clients have sent enough requests, together with those in
    /// `turn`. Returns whether they did so in time.
    pub(super) async fn wait(&self, turn: &Turn<O>, wait: Wait) -> bool {
        // Not the runtime's clock, which a test may have stopped.
        let began = Instant::now();
        while self.requests(turn) < wait.requests {
            if began.elapsed() >= wait.time_max {
                return false;
            }
            yield_now().await;
        }
        true
    }

    /// Whether there are writes, here or in `turn`.
    pub(super) fn have_writes(&self, turn: &Turn<O>) -> bool {
        !turn.submissions.is_empty() || !self.submissions.is_empty()
    }

    /// Whether there are reads, here or in `turn`.
    pub(super) fn have_reads(&self, turn: &Turn<O>) -> bool {
        !turn.reads.is_empty() || !self.reads.is_empty()
    }

    /// The number of writes and reads, here and in `turn`.
    pub(super) fn requests(&self, turn: &Turn<O>) -> usize {
        turn.submissions.len() + turn.reads.len() + self.submissions.len() + self.reads.len()
    }
}

/// The events of one turn.
pub(super) struct Turn<O> {
    pub(super) events: Vec<NodeEvent>,
    pub(super) peers: Vec<PeerEvent>,
    pub(super) submissions: Vec<Submission<O>>,
    pub(super) reads: Vec<ReadRequest>,
}

impl<O> Turn<O> {
    pub(super) fn new() -> Self {
        Turn { events: vec![], peers: vec![], submissions: vec![], reads: vec![] }
    }
}

/// Adds the results of `next` to `events`, until there are `count_max`.
pub(super) fn fill<T>(events: &mut Vec<T>, count_max: usize, next: impl FnMut() -> Option<T>) {
    let room = count_max.saturating_sub(events.len());
    events.extend(std::iter::from_fn(next).take(room));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;
    use crate::driver::reads::Consistency;

    /// The runtime's clock stands still, and the wait must end all the same.
    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_with_enough_requests_or_with_its_time() {
        let (sender, reads) = mpsc::channel(8);
        let (peers, events, submissions) = (mpsc::channel(1).1, mpsc::unbounded_channel().1, mpsc::channel(1).1);
        let (inboxes, mut turn) = (Inboxes::<()> { peers, events, submissions, reads }, Turn::new());
        let request = || ReadRequest { reply: oneshot::channel().0, consistency: Consistency::Linearizable };
        turn.reads.push(request());
        tokio::spawn(async move {
            for _ in 0..2 {
                yield_now().await;
                sender.send(request()).await.expect("the queue is open");
            }
        });
        assert!(inboxes.wait(&turn, Wait { requests: 3, time_max: Duration::from_secs(60) }).await);
        assert_eq!(inboxes.requests(&turn), 3);
        assert!(!inboxes.wait(&turn, Wait { requests: 4, time_max: Duration::from_micros(100) }).await);
    }

    #[test]
    fn a_turn_takes_queued_events_up_to_its_limit() {
        let (sender, mut inbox) = mpsc::channel(2 * TURN_EVENTS);
        for number in 0..TURN_EVENTS + 5 {
            sender.try_send(number).expect("there is room");
        }
        let mut events = Vec::new();
        events.extend(inbox.try_recv());
        fill(&mut events, TURN_EVENTS, || inbox.try_recv().ok());
        assert_eq!(events.len(), TURN_EVENTS);
        events.clear();
        fill(&mut events, TURN_EVENTS, || inbox.try_recv().ok());
        assert_eq!(events, (TURN_EVENTS..TURN_EVENTS + 5).collect::<Vec<_>>());
    }
}
