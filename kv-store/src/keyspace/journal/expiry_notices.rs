//! The notices of expired keys and fields, which wait while their slot is [handed over](HandOver).

use std::mem::take;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::message::Message;
#[cfg(doc)]
use crate::base::hand_over::HandOver;
use crate::base::slots::slot_of;
use crate::keyspace::store::Store;

/// Most messages that wait. Only a hand-over whose other shard is down lasts long enough for that.
const HELD_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct HeldNotice {
    slot: u16,
    expiry_ms: RangeInclusive<u64>,
    message: Message,
}

impl Store {
    /// Like [`Store::send_notice`], for a key or for fields that have expired at these times.
    pub(crate) fn send_expiry_notice(
        &mut self,
        key: &[u8],
        name: &'static str,
        fields: &[Bytes],
        expiry_ms: RangeInclusive<u64>,
    ) {
        for message in self.notices(key, name, fields) {
            self.send_or_hold(HeldNotice { slot: slot_of(key), expiry_ms: expiry_ms.clone(), message });
        }
    }

    /// Sends or drops the notices whose slots the settings no longer hold.
    pub(crate) fn settle_held_notices(&mut self) {
        for notice in take(&mut self.journal.held_notices) {
            self.send_or_hold(notice);
        }
    }

    fn send_or_hold(&mut self, notice: HeldNotice) {
        let is_owned = self.owns_slot(notice.slot);
        let is_announced = match self.settings.as_ref().and_then(|settings| settings.hand_over.as_ref()) {
            Some(hand_over) if hand_over.held.contains(notice.slot) => {
                if self.journal.held_notices.len() < HELD_MAX {
                    self.journal.held_notices.push(notice);
                }
                return;
            }
            Some(hand_over) => hand_over.announces(notice.slot, is_owned, &notice.expiry_ms, self.now_ms()),
            None => is_owned,
        };
        if is_announced {
            self.send(notice.message);
        }
    }
}
