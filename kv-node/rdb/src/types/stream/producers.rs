//! Compares how two streams recognize a repeated `XADD IDMP`.
//!
//! `XINFO STREAM` has the settings, but only counts the idempotency keys, and each side forgets
//! them by its own clock. So the keys are read from a dump, without those that are about to expire.

use std::collections::BTreeSet;

use kv_node_resp::Frame;
use kv_store::journal::{Edit, StreamEdit};
use kv_store::unstable::description::{Piece, Terms};
use kv_store::values::stream::Deduplication;

use crate::fetch::{number, value_of};
use crate::read::{Part, Payload, ReadError};

/// Asks a server for the settings that its new streams have.
pub const SETTINGS_REQUEST: &[&str] = &["CONFIG", "GET", "stream-idmp-*"];

/// What `XCFGSET` sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    seconds: u64,
    count: u64,
}

/// What is known of the producers of a stream.
#[derive(Default)]
pub struct Producers {
    /// `None` if the stream has never used them.
    settings: Option<Settings>,
    /// The term of each idempotency key with its entry; `None` if they were not read.
    remembered: Option<BTreeSet<u128>>,
}

impl Default for Settings {
    fn default() -> Settings {
        let Deduplication { seconds, count, .. } = Deduplication::default();
        Settings { seconds, count }
    }
}

impl Settings {
    /// Those of a new stream on a server, from its reply to [`SETTINGS_REQUEST`].
    pub(crate) fn of_server(reply: Option<&Frame>) -> Settings {
        reply.and_then(|reply| Settings::in_map(reply, "stream-")).unwrap_or_default()
    }

    fn in_map(map: &Frame, prefix: &str) -> Option<Settings> {
        let setting = |name| number(value_of(map, &format!("{prefix}{name}"))?);
        Some(Settings { seconds: setting("idmp-duration")?, count: setting("idmp-maxsize")? })
    }
}

impl Producers {
    /// From the reply to `XINFO STREAM` of a server whose new streams have the `initial` settings.
    pub(super) fn of(info: &Frame, initial: Settings) -> Producers {
        let has_any = |name| value_of(info, name).and_then(number).is_some_and(|count| count > 0);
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
        let mut terms = Terms::new(horizon_ms);
        // It stays `None` in a form without producers.
        let mut remembered = None;
        let read = payload.read::<ReadError>(&mut |part| {
            let Part::Piece(piece) = part else { return Ok(()) };
            let Piece::Edit(Edit::Stream(edit)) = &piece else { return Ok(()) };
            match (&**edit, &mut remembered) {
                // The terms of the keys depend on the settings, which are compared separately.
                (StreamEdit::Deduplicated(..), _) => {
                    terms.add(&piece, &mut |_| {});
                    remembered = Some(BTreeSet::new());
                }
                (StreamEdit::Remembered(..), Some(all)) => terms.add(&piece, &mut |term| _ = all.insert(term)),
                _ => {}
            }
            Ok(())
        });
        if read.is_ok() {
            self.remembered = remembered;
        }
    }

    /// What the cluster's `copy` of this stream lacks. It does no harm if it remembers more.
    pub fn how_different(&self, copy: &Producers) -> Option<&'static str> {
        if self.settings.is_some_and(|settings| settings != copy.settings.unwrap_or_default()) {
            return Some("has other settings of XCFGSET");
        }
        let (theirs, ours) = self.remembered.as_ref().zip(copy.remembered.as_ref())?;
        (!theirs.is_subset(ours)).then_some("lacks ids of XADD IDMP")
    }
}
