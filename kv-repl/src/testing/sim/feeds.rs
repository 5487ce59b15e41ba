//! The check that every [`Feed`] has each message once, and in the same order, or reports a gap.
//!
//! Now and then a random node gets a command that publishes a number, and counts it in the state.
//! Between two gaps, a feed has as many messages as that count has grown. Each message has the same
//! predecessor in all feeds, so none comes twice, and none in another place.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_store::journal::Message;

use super::{Event, Random, Simulation, Workload};
use crate::store::{Feed, FeedItem};

/// The longest time between two messages.
const MESSAGE_WITHIN: Duration = Duration::from_millis(200);

pub(super) struct Feeds {
    /// For messages alone, so that they change no other choice.
    random: Random,
    sent: u64,
    /// By node.
    readers: BTreeMap<usize, Reader>,
    /// The text of the message that came before each one.
    predecessors: BTreeMap<Bytes, Bytes>,
}

/// Reads the feed of one process.
struct Reader {
    life: u64,
    feed: Feed,
    /// The last message since the last gap.
    last: Option<Bytes>,
    /// The count in the state when the feed was read last.
    count: u64,
}

impl Feeds {
    pub(super) fn new(seed: u64) -> Feeds {
        let random = Random::new(seed.rotate_left(16));
        Feeds { random, sent: 0, readers: BTreeMap::new(), predecessors: BTreeMap::new() }
    }
}

impl<W: Workload> Simulation<W> {
    /// Sends a message to a random node, and plans the next one.
    pub(super) fn publish(&mut self) {
        let random = &mut self.feeds.random;
        let node = random.below(self.machines.len() as u64) as usize;
        let pause = Duration::from_nanos(random.below(MESSAGE_WITHIN.as_nanos() as u64));
        let Some(command) = self.workload.publish(self.feeds.sent) else { return };
        self.feeds.sent += 1;
        self.plan(pause, Event::Publish);
        let Some(running) = &self.machines[node].node else { return };
        running.submit(command);
        self.run_turns_unless_paused(node);
    }

    /// Checks what the feed of a node has received in its last turn.
    pub(super) fn check_feed(&mut self, node: usize) {
        let (Feeds { readers, predecessors, sent, .. }, machine) = (&mut self.feeds, &self.machines[node]);
        let Some(running) = machine.node.as_ref().filter(|_| *sent > 0) else { return };
        let count = running.look(W::published_count);
        let Some(reader) = readers.get_mut(&node).filter(|reader| reader.life == machine.life) else {
            readers.extend(running.feed().map(|feed| (node, Reader { life: machine.life, feed, last: None, count })));
            return;
        };
        // A diverged node has reported a gap, and reports nothing more until it is repaired.
        let mut expected = Some(reader.count).filter(|_| !running.is_diverged());
        for item in reader.feed.take() {
            match item {
                FeedItem::Message(Message::Published { text, .. }) => {
                    if let Some(last) = reader.last.replace(text.clone()) {
                        assert_ne!(last, text, "the feed of node {} has a message twice", machine.id);
                        let usual = predecessors.entry(text).or_insert_with(|| last.clone());
                        assert_eq!(*usual, last, "the feed of node {} has messages in another order", machine.id);
                    }
                    expected = expected.map(|count| count + 1);
                    self.report.delivered += 1;
                }
                FeedItem::Gap => (reader.last, expected) = (None, None),
                _ => {}
            }
        }
        assert_eq!(expected.unwrap_or(count), count, "the feed of node {} has lost or invented messages", machine.id);
        reader.count = count;
    }
}
