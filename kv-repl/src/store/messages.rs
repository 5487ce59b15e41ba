//! The newest messages that a node has applied, for subscribers that come from another node.

use std::collections::VecDeque;

use kv_store::Index;
use kv_store::journal::Message;

use super::ReplicatedStore;

/// Keeps nothing until it has a limit.
#[derive(Default)]
pub(super) struct RecentMessages {
    messages: VecDeque<(Index, Message)>,
    bytes: usize,
    bytes_max: usize,
    /// No message of a later entry is missing.
    complete_after: Index,
}

impl RecentMessages {
    pub(super) fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub(super) fn add(&mut self, index: Index, messages: Vec<Message>) {
        for message in messages {
            self.bytes += bytes_of(&message);
            self.messages.push_back((index, message));
        }
        while self.bytes > self.bytes_max
            && let Some((index, message)) = self.messages.pop_front()
        {
            self.bytes -= bytes_of(&message);
            self.complete_after = self.complete_after.max(index);
        }
    }

    /// Forgets all messages. Those after `last` will be complete.
    pub(super) fn restart_after(&mut self, last: Index) {
        *self = RecentMessages { bytes_max: self.bytes_max, complete_after: last, ..RecentMessages::default() };
    }

    /// The messages of the entries after `last`; `None` if some are missing.
    pub(super) fn after(&self, last: Index) -> Option<impl Iterator<Item = &(Index, Message)>> {
        let start = self.messages.partition_point(|(index, _)| *index <= last);
        (last >= self.complete_after).then(|| self.messages.range(start..))
    }
}

/// What a message counts against the limit of the kept ones.
pub fn bytes_of(message: &Message) -> usize {
    size_of::<(Index, Message)>() + owned_bytes(message)
}

/// The memory of a message beside the struct itself.
pub(super) fn owned_bytes(message: &Message) -> usize {
    match message {
        Message::Published { channel, text, .. } => channel.len() + text.len(),
        Message::Notice { key, .. } => key.len(),
        Message::FieldNotice { key, fields, .. } => {
            key.len() + fields.iter().map(|field| size_of_val(field) + field.len()).sum::<usize>()
        }
        _ => 0,
    }
}

impl ReplicatedStore {
    /// [Keeps the history](Self::keep_history), and so many bytes of the newest messages.
    pub(crate) fn keep_messages(&self, bytes_max: usize) {
        self.with_history(|history| history.keep_messages(bytes_max));
    }

    /// Drops the messages and notes that this node keeps, as loading a checkpoint does.
    #[cfg(feature = "testing")]
    pub(crate) fn forget_messages_and_notes(&self) {
        let last = self.with_history(|history| history.forget_messages());
        self.replica.inner.shared.notes.lock().forget_until(last);
    }

    /// The wanted messages of the entries after `last`, and the last entry that this node has
    /// applied. `None` if the node does not have all of them. The applier waits for `is_wanted`.
    pub(crate) fn messages_after(
        &self,
        last: Index,
        is_wanted: impl FnMut(&Message) -> bool,
    ) -> Option<(Vec<(Index, Message)>, Index)> {
        self.with_history(|history| history.messages_after(last, is_wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_has_lost_a_message_counts_as_missing() {
        let message = || Message::Published { channel: "c".into(), text: "text".into(), is_sharded: false };
        let mut recent = RecentMessages::default();
        recent.set_limit(3 * bytes_of(&message()));
        recent.restart_after(Index::new(4));
        let counts =
            |recent: &RecentMessages| [3, 4, 5, 7].map(|last| recent.after(Index::new(last)).map(Iterator::count));

        recent.add(Index::new(5), vec![message(), message()]);
        assert_eq!(counts(&recent), [None, Some(2), Some(0), Some(0)]);
        recent.add(Index::new(7), vec![message(), message()]);
        assert_eq!(counts(&recent), [None, None, Some(2), Some(0)]);
    }
}
