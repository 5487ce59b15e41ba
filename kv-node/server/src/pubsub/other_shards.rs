//! Delivers the messages of other shards, and lets a proxy's subscribers resume them.
//!
//! Those messages have no place in this shard's log, but each has one in the log of its sender, and
//! the [bus](crate::shards::bus) brings them in that order. So a subscriber has a position for each
//! other shard, and every node keeps the newest messages that it has got. For each shard:
//!
//! | the subscriber's position is | the next leader |
//! |---|---|
//! | within what it keeps | delivers the rest |
//! | ahead of its own | leaves out the messages up to there |
//! | older, in another log, of a later term or epoch, or known to only one of the two | closes the connection |
//!
//! Keyspace notifications come only from this shard, so their subscribers resume in the last case
//! too, unless a client of another shard is known to `PUBLISH` on such channels.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_store::Index;
use tokio::time::timeout;
use tracing::warn;

use super::subscription_start::Start;
use super::subscriptions::{Kind, Published, Subscriber, Subscribers};
use super::{PubSub, notifications};
use crate::clients::connections::Connection;
use crate::clients::mailbox::Letter;
use crate::clients::shard_positions::{Intake, ShardPosition, ShardPositions};
use crate::proxy::attachment::Attachment;
use crate::proxy::messages::Interest;
use crate::replication::backend::kept_messages_bytes_max;

/// A node keeps this many times more of its own shard's messages than of all others together.
const OWN_SHARE: usize = 4;
/// How long a subscriber waits for reports that its earlier leader had already.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);

/// What a node of another shard says about the messages that it passes on.
pub(crate) struct Progress {
    /// Those after this entry follow.
    pub(crate) position: ShardPosition,
    /// The shard has published nothing from after this entry up to the position. `None` if the
    /// sender is of a release that may also skip messages without saying so.
    pub(crate) quiet_after: Option<Index>,
    /// Present if this node may have missed messages before the position: their least age.
    pub(crate) missed_age: Option<Duration>,
}

/// The newest messages of the other shards.
pub(crate) struct OtherShards {
    senders: BTreeMap<u64, Sender>,
    bytes_max: usize,
    arrivals_count: u64,
    /// Whether one has ever been on a channel for keyspace notifications.
    has_keyspace_messages: bool,
}

struct Sender {
    /// The last entry of which this node has delivered the messages.
    position: ShardPosition,
    /// No message of a later entry is missing. `None` if there is no proof of that.
    complete_after: Option<Index>,
    messages: VecDeque<Kept>,
    bytes: usize,
}

struct Kept {
    index: Index,
    /// Its number among the messages of all senders.
    arrival: u64,
    channel: Bytes,
    text: Bytes,
}

impl Kept {
    fn bytes(&self) -> usize {
        size_of::<Kept>() + self.channel.len() + self.text.len()
    }
}

impl Sender {
    fn has_all_after(&self, position: &ShardPosition) -> bool {
        position.is_in_log_of(&self.position) && self.complete_after.is_some_and(|after| after <= position.index)
    }

    fn after(&self, index: Index) -> impl Iterator<Item = &Kept> {
        self.messages.range(self.messages.partition_point(|kept| kept.index <= index)..)
    }
}

impl Default for OtherShards {
    fn default() -> OtherShards {
        let bytes_max = kept_messages_bytes_max() / OWN_SHARE;
        OtherShards { senders: BTreeMap::new(), bytes_max, arrivals_count: 0, has_keyspace_messages: false }
    }
}

impl OtherShards {
    /// The positions of a subscriber that has got all that this node has delivered.
    pub(crate) fn positions(&self, intake: &Intake) -> ShardPositions {
        let position_of = |(shard, sender): (&u64, &Sender)| {
            let resumed_at = intake.resumed_at().and_then(|positions| positions.get(shard));
            let ahead = resumed_at.filter(|position| position.covers(&sender.position));
            (*shard, ahead.unwrap_or(&sender.position).clone())
        };
        self.senders.iter().filter(|(_, sender)| sender.complete_after.is_some()).map(position_of).collect()
    }

    /// Returns the least age of the messages that this node may have missed.
    fn note(&mut self, shard: u64, progress: Progress) -> Option<Duration> {
        let Progress { position, quiet_after, missed_age } = progress;
        let known = self.senders.get_mut(&shard).filter(|sender| sender.position.log == position.log);
        let is_new = known.is_none();
        let is_proven = missed_age.is_none() && quiet_after.is_some();

        match known {
            Some(sender) if is_proven && sender.complete_after.is_some() => sender.position = position,
            _ => {
                let sender = Sender { position, complete_after: quiet_after, messages: VecDeque::new(), bytes: 0 };
                self.senders.insert(shard, sender);
            }
        }
        // Such a sender does not say whether it has published before, which resumed clients missed.
        if is_new && quiet_after.is_none() { Some(Duration::MAX) } else { missed_age }
    }

    /// Keeps the messages of the next entry of a shard. Returns that entry, and their size.
    fn add(&mut self, shard: u64, index: Index, messages: &[[Bytes; 2]]) -> Option<(ShardPosition, usize)> {
        let sender = self.senders.get_mut(&shard)?;
        sender.position.index = index;
        let mut bytes = 0;
        for [channel, text] in messages {
            self.has_keyspace_messages |= notifications::has_own_prefix(channel);
            self.arrivals_count += 1;
            // A slice would keep the whole buffer of the bus.
            let [channel, text] = [channel, text].map(|part| Bytes::copy_from_slice(part));
            let kept = Kept { index, arrival: self.arrivals_count, channel, text };
            bytes += kept.bytes();
            sender.messages.push_back(kept);
        }
        sender.bytes += bytes;

        let entry = sender.position.clone();
        self.trim();
        Some((entry, bytes))
    }

    /// Drops the oldest messages of the busiest shard, down to the limit.
    fn trim(&mut self) {
        while self.senders.values().map(|sender| sender.bytes).sum::<usize>() > self.bytes_max {
            let busiest = self.senders.values_mut().max_by_key(|sender| sender.bytes).expect("one has bytes");
            let oldest = busiest.messages.pop_front().expect("it has bytes");
            busiest.bytes -= oldest.bytes();
            busiest.complete_after = busiest.complete_after.map(|after| after.max(oldest.index));
            if busiest.messages.len() < busiest.messages.capacity() / 4 {
                busiest.messages.shrink_to_fit();
            }
        }
    }

    /// The messages that a subscriber has missed, in the order of their arrival, each with its
    /// shard and entry. `None` if they may not be all.
    fn missed(&self, positions: &ShardPositions, interest: &Interest<'_>) -> Option<Vec<(u64, ShardPosition, &Kept)>> {
        if !positions.keys().eq(self.senders.keys()) {
            return None;
        }

        let mut missed = Vec::new();
        for ((shard, sender), position) in self.senders.iter().zip(positions.values()) {
            if !sender.has_all_after(position) {
                return None;
            }
            for kept in sender.after(position.index).filter(|kept| interest.includes(&kept.channel)) {
                missed.push((*shard, ShardPosition { index: kept.index, ..position.clone() }, kept));
            }
        }
        missed.sort_unstable_by_key(|(.., kept)| kept.arrival);
        Some(missed)
    }

    /// Whether other shards may have messages for a subscription.
    fn may_concern(&self, kind: Kind, name: &[u8]) -> bool {
        kind != Kind::ShardChannel && (self.has_keyspace_messages || !notifications::has_own_prefix(name))
    }
}

impl PubSub {
    /// Call this before the first message of a shard. After a gap, it disconnects the subscribers
    /// that may have waited for the missed messages. Shard channels and tracking depend only on
    /// this shard's log.
    pub(crate) fn note_progress_of_shard(&self, shard: u64, progress: Progress) {
        let registry = &mut *self.listeners.lock();
        let missed_age = registry.other_shards.note(shard, progress);
        self.listeners.shard_reported.notify_waiters();
        let Some(age_min) = missed_age else { return };

        let mut count = 0usize;
        for kind in [Kind::Channel, Kind::Pattern] {
            for (name, connection) in registry.of_log.subscriptions_of(kind) {
                let is_older = connection.age() >= age_min;
                let has_waited = match &connection.attachment {
                    // A client that has resumed is older than its connection to this node.
                    Some(attachment) => {
                        let has_resumed = attachment.intake().resumed_at().is_some();
                        (is_older || has_resumed) && registry.other_shards.may_concern(kind, name)
                    }
                    None => is_older,
                };
                if has_waited && connection.mailbox.close() {
                    self.connections.end(connection.id);
                    count += 1;
                }
            }
        }
        if count > 0 {
            warn!(clients = count, shard, "disconnected subscribers: this node may have missed messages of a shard");
        }
    }

    /// Delivers the channels and texts that an entry of another shard has published.
    pub(crate) fn deliver_from_shard(&self, shard: u64, index: Index, messages: &[[Bytes; 2]]) {
        // Under one lock, so that no subscriber's position is within the entry.
        let registry = &mut *self.listeners.lock();
        let Some((entry, bytes)) = registry.other_shards.add(shard, index, messages) else { return };
        for [channel, text] in messages {
            registry.of_log.deliver(self, &published(shard, &entry, channel, text), Some(Instant::now()));
        }
        registry.passed_bytes += OWN_SHARE * bytes;
        registry.renew_positions_if_due();
    }

    /// The shard was removed.
    pub(crate) fn forget_shard(&self, shard: u64) {
        self.listeners.lock().other_shards.senders.remove(&shard);
    }

    /// Waits a moment if this node has not yet heard the reports that these positions come from.
    /// When a machine stops, all its shards change their terms at once.
    pub(crate) async fn await_reports(&self, positions: &ShardPositions) {
        let waiting = async {
            loop {
                // Before the check, so that no report is missed.
                let reported = self.listeners.shard_reported.notified();
                if self.has_reports(positions) {
                    return;
                }
                reported.await;
            }
        };
        // The resume decides what a missing report means.
        let _ = timeout(REPORT_WAIT_MAX, waiting).await;
    }

    fn has_reports(&self, positions: &ShardPositions) -> bool {
        let registry = self.listeners.lock();
        positions.iter().all(|(shard, position)| {
            registry.other_shards.senders.get(shard).is_some_and(|sender| position.is_in_log_of(&sender.position))
        })
    }

    /// Gives a [paused](Intake::Paused) client, which has these subscriptions, the messages since
    /// its positions. Returns whether it is certain to miss none.
    pub(crate) fn resume_other_shards(
        &self,
        connection: &Arc<Connection>,
        attachment: &Attachment,
        all: &[(Kind, Bytes)],
        positions: ShardPositions,
    ) -> bool {
        let subscriber = Subscriber { connection: Arc::clone(connection), start: Arc::new(Start::at(Index::ZERO)) };
        let alone = Subscribers::of_one(&subscriber, all);
        let interest = Interest::of(all.iter().map(|(kind, name)| (*kind == Kind::Pattern, &name[..])));

        let registry = self.listeners.lock();
        let missed = registry.other_shards.missed(&positions, &interest);
        if missed.is_none() && all.iter().any(|(kind, name)| registry.other_shards.may_concern(*kind, name)) {
            return false;
        }
        *attachment.intake() = Intake::After(positions);
        for (shard, entry, Kept { channel, text, .. }) in missed.unwrap_or_default() {
            alone.deliver(self, &published(shard, &entry, channel, text), None);
        }
        true
    }
}

fn published<'a>(shard: u64, entry: &'a ShardPosition, channel: &'a Bytes, text: &'a Bytes) -> Published<'a> {
    Published { index: Letter::UNLOGGED, origin: Some((shard, entry)), kind: Kind::Channel, channel, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(log: &str, index: u64) -> ShardPosition {
        ShardPosition { log: log.into(), index: Index::new(index), term: 3, epoch: 3 }
    }

    fn report(all: &mut OtherShards, shard: u64, position: ShardPosition, quiet_after: Option<u64>, has_gap: bool) {
        let missed_age = has_gap.then_some(Duration::ZERO);
        all.note(shard, Progress { position, quiet_after: quiet_after.map(Index::new), missed_age });
    }

    fn publish(all: &mut OtherShards, shard: u64, index: u64) {
        all.add(shard, Index::new(index), &[["c".into(), "text".into()]]).expect("the shard has reported");
    }

    /// The indexes of the messages that a subscriber with these positions has missed.
    fn missed(all: &OtherShards, positions: &[(u64, ShardPosition)]) -> Option<Vec<u64>> {
        let missed = all.missed(&positions.iter().cloned().collect(), &Interest::of([(true, &b"*"[..])]))?;
        Some(missed.iter().map(|(_, entry, _)| entry.index.get()).collect())
    }

    #[test]
    fn a_subscriber_needs_a_position_in_the_present_log_of_each_shard() {
        let mut all = OtherShards::default();
        report(&mut all, 2, at("b", 10), Some(7), true);
        report(&mut all, 3, at("c", 20), Some(20), false);
        for (shard, index) in [(2, 11), (3, 21), (2, 12)] {
            publish(&mut all, shard, index);
        }

        assert_eq!(missed(&all, &[(2, at("b", 7)), (3, at("c", 20))]), Some(vec![11, 21, 12]));
        assert_eq!(missed(&all, &[(2, at("b", 11)), (3, at("c", 99))]), Some(vec![12]));
        assert_eq!(missed(&all, &[(2, at("b", 6)), (3, at("c", 20))]), None);
        assert_eq!(missed(&all, &[(2, at("restored", 12)), (3, at("c", 21))]), None);
        assert_eq!(missed(&all, &[(2, at("b", 12))]), None);
        assert_eq!(missed(&all, &[(2, at("b", 12)), (3, at("c", 21)), (4, at("d", 1))]), None);
    }

    #[test]
    fn a_position_is_not_ahead_if_the_shard_was_put_back_before_this_node_started() {
        let mut all = OtherShards::default();
        report(&mut all, 2, at("b", 500), Some(500), true);
        for (term, epoch, counts) in [(2, 2, true), (3, 3, true), (4, 3, false), (3, 4, false)] {
            let position = ShardPosition { term, epoch, ..at("b", 1000) };
            assert_eq!(position.covers(&at("b", 501)), counts);
            assert_eq!(missed(&all, &[(2, position)]).is_some(), counts);
        }
    }

    #[test]
    fn no_position_counts_before_a_gap_or_a_dropped_message() {
        let mut all = OtherShards { bytes_max: 2 * size_of::<Kept>(), ..OtherShards::default() };
        let counting = |all: &OtherShards| (0..99).find(|index| missed(all, &[(2, at("b", *index))]).is_some());
        report(&mut all, 2, at("b", 10), Some(10), true);
        publish(&mut all, 2, 11);
        report(&mut all, 2, at("b", 15), Some(11), false);
        assert_eq!(counting(&all), Some(10));
        publish(&mut all, 2, 16);
        assert_eq!(counting(&all), Some(11));
        report(&mut all, 2, at("b", 30), Some(25), true);
        assert_eq!(counting(&all), Some(25));

        // A node of an earlier release would not report a gap.
        report(&mut all, 2, at("b", 40), None, false);
        assert_eq!((counting(&all), all.positions(&Intake::All).len()), (None, 0));
        report(&mut all, 2, at("b", 50), Some(45), false);
        assert_eq!(counting(&all), Some(45));
    }
}
