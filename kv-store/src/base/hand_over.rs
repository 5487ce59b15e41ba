//! Which of two stores announces the expiry of a key whose slot moves between them.
//!
//! Both have the key, and neither owns it for a moment. So both hold their notices back until the
//! source has chosen a time. It announces what has expired by then, and the target the rest.
//!
//! ```text
//! line := "expiry-notices;" held slots  ";" cut  ";" cut       first the released, then the gained
//! cut  := "" | milliseconds "@" slots
//! ```

use std::fmt;
use std::ops::RangeInclusive;

use super::slots::Slots;

const PREFIX: &str = "expiry-notices;";
/// A cut is the time of the hand-over, which a store's clock has reached but for so much.
const CUT_AHEAD_MS_MAX: u64 = 2000;

/// The slots for which ownership alone does not decide whether a store sends the
/// [notices](crate::journal::Message::Notice) of expired keys and fields. Its text can be the last
/// line of [`SLOTS_SETTING`](crate::unstable::SLOTS_SETTING). It changes nothing but these notices.
///
/// ```
/// use kv_store::unstable::HandOver;
///
/// let mut hand_over = HandOver::default();
/// hand_over.released = Some((1_500, "0-99".parse()?));
/// assert_eq!(HandOver::parse(&hand_over.to_string()), Some(hand_over));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandOver {
    /// The notices of these slots wait for a later setting, which decides whether they are sent.
    pub held: Slots,
    /// The store announces what has expired in these slots until this time, although it does not
    /// own them.
    pub released: Option<(u64, Slots)>,
    /// The store owns these slots, but announces only what has expired after this time.
    pub gained: Option<(u64, Slots)>,
}

impl HandOver {
    /// Returns `None` if the line is not the text of a hand-over.
    pub fn parse(line: &str) -> Option<HandOver> {
        let cut = |text: &str| match text.split_once('@') {
            Some((at_ms, slots)) => Some(Some((at_ms.parse().ok()?, slots.parse().ok()?))),
            None => text.is_empty().then_some(None),
        };
        let (held, cuts) = line.strip_prefix(PREFIX)?.split_once(';')?;
        let (released, gained) = cuts.split_once(';')?;
        Some(HandOver { held: held.parse().ok()?, released: cut(released)?, gained: cut(gained)? })
    }

    /// Whether the store announces what has expired in a slot that is not held. One notice can
    /// cover fields with several expiry times.
    pub(crate) fn announces(&self, slot: u16, is_owned: bool, expiry_ms: &RangeInclusive<u64>, now_ms: u64) -> bool {
        let cut = if is_owned { &self.gained } else { &self.released };
        match cut {
            // The clock has stepped back since the hand-over.
            Some((cut_ms, _)) if *cut_ms > now_ms.saturating_add(CUT_AHEAD_MS_MAX) => is_owned,
            Some((cut_ms, slots)) if slots.contains(slot) && is_owned => expiry_ms.end() > cut_ms,
            Some((cut_ms, slots)) if slots.contains(slot) => expiry_ms.start() <= cut_ms,
            _ => is_owned,
        }
    }
}

impl fmt::Display for HandOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", self.held)?;
        for cut in [&self.released, &self.gained] {
            match cut {
                Some((at_ms, slots)) => write!(f, ";{at_ms}@{slots}")?,
                None => f.write_str(";")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Golden bytes: checkpoints and backups have them.
    #[test]
    fn it_is_stored_as_text() {
        let slots = |text: &str| text.parse::<Slots>().unwrap();
        let hand_over = HandOver { held: slots("1-3,7"), released: None, gained: Some((50, slots("9"))) };
        assert_eq!(hand_over.to_string(), "expiry-notices;1-3,7;;50@9");
        assert_eq!(HandOver::parse("expiry-notices;1-3,7;;50@9"), Some(hand_over));
        for other in ["", "{}", "expiry-notices;;", "expiry-notices;;5;", "expiry-notices;;x@1;"] {
            assert_eq!(HandOver::parse(other), None, "{other}");
        }
    }
}
