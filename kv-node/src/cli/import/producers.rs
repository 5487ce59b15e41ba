//! Compares how two streams recognize a repeated `XADD IDMP`.
//!
//! `XINFO STREAM` has the settings, but only counts the idempotency keys, and each side forgets
//! them by its own clock. So the keys are read from a dump, without those that are about to expire.

use std::collections::BTreeSet;

use kv_node_rdb::ops::can_be_repeated;
use kv_node_rdb::read::{Part, Payload, ReadError};
use kv_node_resp::Frame;
use kv_store::Deduplication;

use super::digest::{hash, value_of};
use super::error::Error;
use super::source::{call_if_offered, number_of};
use crate::cli::client::Client;

/// What `XCFGSET` sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Settings {
    seconds: u64,
    count: u64,
}

/// What is known of the producers of a stream.
#[derive(Default)]
pub(super) struct Producers {
    /// `None` if the stream has never used them.
    settings: Option<Settings>,
    /// A hash of each idempotency key with its entry; `None` if they were not read.
    remembered: Option<BTreeSet<u64>>,
}

impl Default for Settings {
    fn default() -> Settings {
        let Deduplication { seconds, count, .. } = Deduplication::default();
        Settings { seconds, count }
    }
}

impl Settings {
    /// Those of a new stream on this server.
    pub(super) fn of_server(client: &mut Client) -> Result<Settings, Error> {
        let reply = call_if_offered(client, &["CONFIG", "GET", "stream-idmp-*"])?;
        Ok(reply.and_then(|reply| Settings::in_map(&reply, "stream-")).unwrap_or_default())
    }

    fn in_map(map: &Frame, prefix: &str) -> Option<Settings> {
        let number = |name| number_of(value_of(map, &format!("{prefix}{name}"))?);
        Some(Settings { seconds: number("idmp-duration")?, count: number("idmp-maxsize")? })
    }
}

impl Producers {
    /// From the reply to `XINFO STREAM` of a server whose new streams have the `initial` settings.
    pub(super) fn of(info: &Frame, initial: Settings) -> Producers {
        let has_any = |name| value_of(info, name).and_then(number_of).is_some_and(|count| count > 0);
        Producers {
            settings: Settings::in_map(info, "").filter(|settings| *settings != initial || has_any("iids-added")),
            remembered: if has_any("iids-tracked") { None } else { Some(BTreeSet::new()) },
        }
    }

    pub(super) fn needs_dump(&self) -> bool {
        self.remembered.is_none()
    }

    /// Takes the keys that are still remembered at `horizon_ms`, if the dump can hold them.
    pub(super) fn take_dump(&mut self, dump: &[u8], horizon_ms: u64) {
        let Some(payload) = Payload::new(dump) else { return };
        let mut duration_ms = None;
        let mut remembered = BTreeSet::new();
        let read = payload.read::<ReadError>(&mut |part| {
            match part {
                Part::Deduplication { seconds, .. } => duration_ms = Some(seconds * 1000),
                Part::Remembered { producer, message, id } => {
                    let end_ms = id.0.saturating_add(duration_ms.unwrap_or(0));
                    if end_ms > horizon_ms && can_be_repeated(producer, message) {
                        remembered.insert(hash((producer, message, id)));
                    }
                }
                _ => {}
            }
            Ok(())
        });
        if read.is_ok() && duration_ms.is_some() {
            self.remembered = Some(remembered);
        }
    }

    /// What the cluster's `copy` of this stream lacks. It does no harm if it remembers more.
    pub(super) fn how_different(&self, copy: &Producers) -> Option<&'static str> {
        if self.settings.is_some_and(|settings| settings != copy.settings.unwrap_or_default()) {
            return Some("has other settings of XCFGSET");
        }
        let (theirs, ours) = self.remembered.as_ref().zip(copy.remembered.as_ref())?;
        (!theirs.is_subset(ours)).then_some("lacks ids of XADD IDMP")
    }
}
