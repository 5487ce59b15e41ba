//! `client-output-buffer-limit`: the limit on the messages that wait for one client.

use std::fmt;

use kv_node_util::units::parse_bytes;

/// The limits of the other classes of clients, which this setting cannot change. The replies to
/// ordinary clients have a limit of their own, at which requests wait.
const NORMAL: [u64; 3] = [0, 0, 0];
const REPLICA: [u64; 3] = [256 << 20, 0, 0];

/// A client is disconnected above the hard limit, or after some time above the soft one. A limit
/// of 0 is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageLimit {
    pub hard_bytes: u64,
    pub soft_bytes: u64,
    pub soft_s: u64,
}

impl Default for MessageLimit {
    fn default() -> MessageLimit {
        MessageLimit { hard_bytes: 32 << 20, soft_bytes: 0, soft_s: 0 }
    }
}

impl MessageLimit {
    /// The limit after a setting such as `pubsub 64mb 16mb 60`. It may name several classes. The
    /// errors are those of Redis, as far as it has them.
    pub fn changed_by(mut self, text: &str) -> Result<MessageLimit, &'static str> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (classes @ [_, ..], []) = words.as_chunks::<4>() else {
            return Err("Wrong number of arguments in buffer limit configuration.");
        };

        for [class, hard, soft, seconds] in classes {
            let (Some(hard_bytes), Some(soft_bytes), Ok(soft_s)) =
                (parse_bytes(hard), parse_bytes(soft), seconds.parse())
            else {
                return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.");
            };
            let values = [hard_bytes, soft_bytes, soft_s];
            match &*class.to_ascii_lowercase() {
                "pubsub" => self = MessageLimit { hard_bytes, soft_bytes, soft_s },
                "normal" if values == NORMAL => {}
                "replica" | "slave" if values == REPLICA => {}
                "normal" => return Err("only the class pubsub can be changed; --max-unread-bytes limits replies."),
                "replica" | "slave" => return Err("only the class pubsub can be changed."),
                _ => return Err("Invalid client class specified in buffer limit configuration."),
            }
        }
        Ok(self)
    }

    /// The value of the setting with all classes, as Redis shows it.
    pub(crate) fn with_other_classes(self) -> String {
        let show = |[hard, soft, seconds]: [u64; 3]| format!("{hard} {soft} {seconds}");
        format!("normal {} slave {} {self}", show(NORMAL), show(REPLICA))
    }
}

impl fmt::Display for MessageLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pubsub {} {} {}", self.hard_bytes, self.soft_bytes, self.soft_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_has_the_form_of_redis() {
        let changed = |text: &str| MessageLimit::default().changed_by(text);
        let raised = MessageLimit { hard_bytes: 1 << 30, soft_bytes: 8_000_000, soft_s: 60 };
        assert_eq!(changed(" PubSub 1GB\t8m 60 "), Ok(raised));
        assert_eq!(changed(&raised.with_other_classes()), Ok(raised));
        assert_eq!(raised.changed_by("normal 0 0 0"), Ok(raised));
        assert_eq!(REPLICA[0], crate::export::BACKLOG_BYTES_MAX as u64);

        for (text, error) in [
            ("", "Wrong number"),
            ("pubsub 1gb", "Wrong number"),
            ("pubsub 1gb 0 -1", "Error in hard"),
            ("master 0 0 0", "Invalid client class"),
            ("pubsub 0 0 0 replica 1gb 0 0", "only the class pubsub"),
            ("normal 1gb 0 0", "only the class pubsub"),
        ] {
            assert!(changed(text).is_err_and(|found| found.starts_with(error)), "{text}");
        }
    }
}
