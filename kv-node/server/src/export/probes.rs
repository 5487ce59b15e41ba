//! Finds out whether a Redis replica has an [`Extension`], before the first command that needs it.
//!
//! A replica does not name its modules. It skips a command that it does not know, and acknowledges
//! it like any other. The only request that it answers is `REPLCONF GETACK`, so a probe is:
//!
//! ```text
//! MULTI   a command of the extension   REPLCONF GETACK * (many times)   EXEC
//! ```
//!
//! An unknown command discards the transaction. Otherwise each request is answered with the offset
//! at which the probe begins, because the offset stands still within a transaction.
//!
//! A replica that stalls at that offset also acknowledges it, once a second. That is no sign of
//! life, so it is disconnected long before it has sent as many acknowledgements as a probe needs.

use std::collections::VecDeque;

use kv_node_rdb::Extension;
use kv_node_resp::encode_request;

/// The number of requests in a probe.
pub(crate) const ANSWERS_COUNT: u64 = 256;

/// The probes that one replica has got.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// The undecided ones, in the order of the stream.
    open: VecDeque<Probe>,
    has_failed: bool,
}

#[derive(Debug)]
struct Probe {
    extension: Extension,
    offset: u64,
    answers_count: u64,
}

/// The bytes of a probe. The replica must not have `absent_key`.
pub(crate) fn encode(extension: Extension, absent_key: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_request(&["MULTI"], &mut bytes);
    encode_request(&extension.probe(absent_key), &mut bytes);
    for _ in 0..ANSWERS_COUNT {
        encode_request(&["REPLCONF", "GETACK", "*"], &mut bytes);
    }
    encode_request(&["EXEC"], &mut bytes);
    bytes
}

impl Probes {
    /// Notes a probe that begins at this offset.
    pub(super) fn add(&mut self, extension: Extension, offset: u64) {
        self.open.push_back(Probe { extension, offset, answers_count: 0 });
    }

    /// Takes an acknowledgement. Returns the extensions whose probes the replica has now skipped.
    pub(super) fn acknowledge(&mut self, offset: u64) -> Vec<Extension> {
        let mut lacking = Vec::new();
        while let Some(skipped) = self.open.pop_front_if(|probe| probe.offset < offset) {
            self.has_failed = true;
            lacking.push(skipped.extension);
        }
        if let Some(probe) = self.open.front_mut().filter(|probe| probe.offset == offset) {
            probe.answers_count += 1;
            if probe.answers_count == ANSWERS_COUNT {
                self.open.pop_front();
            }
        }
        lacking
    }

    /// Whether an undecided probe begins at this offset.
    pub(super) fn is_open_at(&self, offset: u64) -> bool {
        self.open.front().is_some_and(|probe| probe.offset == offset)
    }

    /// Whether the replica has skipped data. Only a new snapshot repairs that.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_needs_all_its_answers() {
        for (answers_count, is_skipped) in [(0, true), (ANSWERS_COUNT - 1, true), (ANSWERS_COUNT + 1, false)] {
            let mut probes = Probes::default();
            probes.add(Extension::Documents, 10);
            for offset in std::iter::once(9).chain((0..answers_count).map(|_| 10)) {
                assert_eq!(probes.acknowledge(offset), []);
            }
            assert_eq!(probes.is_open_at(10), is_skipped);
            assert_eq!(probes.acknowledge(11).len(), usize::from(is_skipped));
            assert_eq!(probes.has_failed(), is_skipped);
        }
    }
}
