//! Which slots a shard owns, and which it is handing over or receiving.
//!
//! This is a setting of the shard's store, and one of its rules. So each change is a
//! compare-and-set, and no op takes effect that was checked against an earlier state.
//!
//! ```text
//! setting := owned slots  "\n"  JSON of `Ownership`
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_store::{Op, ReadView, SLOTS_COUNT, SLOTS_SETTING, Slots};
use serde::{Deserialize, Serialize};

/// For this long, released slots are shown with their target even if that has not reported them.
const RELEASED_SHOWN_MS: u64 = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ownership {
    pub(crate) shard: u64,
    /// The shards that first divided the slots among them, in ascending order.
    pub(crate) founders: Vec<u64>,
    /// The Raft cluster that has made sure that no other shard owns these slots. A restored one has
    /// another id, and must do so again.
    pub(crate) confirmed_by: Option<String>,
    /// Rises whenever `slots` change, above that of the shard that they came from. So of two states
    /// with the same slot, the later one has the higher epoch.
    pub(crate) epoch: u64,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
    pub(crate) outgoing: Option<Outgoing>,
    pub(crate) incoming: Option<Incoming>,
    /// The newest attempt of each shard, also of this one. Calls of earlier ones are refused.
    pub(crate) attempts: BTreeMap<u64, u64>,
    /// Slots of other shards whose keys have yet to be deleted here.
    #[serde(with = "as_text")]
    pub(crate) leftovers: Slots,
    /// Slots that it takes unless another shard has them.
    #[serde(with = "as_text")]
    pub(crate) wanted: Slots,
    /// The slots that it has released lately, once for each target.
    pub(crate) released: Vec<Released>,
    /// Why the last move was rolled back, or wanted slots were not taken.
    pub(crate) failure: Option<String>,
}

/// A move, at its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outgoing {
    pub(crate) to: u64,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
    pub(crate) bytes_per_second: Option<u64>,
    /// 0 between attempts.
    pub(crate) attempt: u64,
    pub(crate) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// The source serves the slots.
    Copying,
    /// It owns them, but requests wait.
    Frozen,
    /// It has given them up, and requests wait until the target has taken them. The target's clock
    /// must reach this time first, or keys that have expired would return.
    Released { not_before_ms: u64 },
}

/// A move, at its target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incoming {
    pub(crate) from: u64,
    pub(crate) attempt: u64,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
}

/// Where clients find slots until their new owner has reported them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Released {
    pub(crate) to: u64,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
    /// When the target was last known to have them.
    pub(crate) at_ms: u64,
}

/// What a shard does with requests for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotState {
    Served,
    /// They wait for the end of the hand-over.
    Paused,
    /// They belong to another shard, unless this state is out of date.
    Arriving,
    Elsewhere,
}

impl Ownership {
    /// That of a new shard, which has yet to confirm it.
    pub(crate) fn founding(shard: u64, founders: Vec<u64>) -> Ownership {
        let first = |position: usize| (position * usize::from(SLOTS_COUNT) / founders.len()) as u16;
        let share = founders.binary_search(&shard).map(|position| (first(position)..first(position + 1)).collect());
        Ownership { shard, slots: share.unwrap_or_default(), founders, ..Ownership::default() }
    }

    /// `None` if the state is not that of a shard.
    pub(crate) fn of(state: &ReadView) -> Option<Ownership> {
        serde_json::from_slice(state.setting(SLOTS_SETTING)?.splitn(2, |byte| *byte == b'\n').nth(1)?).ok()
    }

    /// The op that stores it.
    pub(crate) fn to_op(&self) -> Bytes {
        let text = format!("{}\n{}", self.slots, serde_json::to_string(self).expect("its keys are numbers"));
        let op = Op::SetSetting { name: SLOTS_SETTING, value: Some(text.as_bytes()), is_rule: true };
        op.encode().expect("within all limits").into()
    }

    pub(crate) fn is_confirmed_by(&self, cluster: Option<&str>) -> bool {
        cluster.is_some() && self.confirmed_by.as_deref() == cluster
    }

    pub(crate) fn state_of(&self, slot: u16) -> SlotState {
        if self.paused().is_some_and(|paused| paused.contains(slot)) {
            SlotState::Paused
        } else if self.slots.contains(slot) {
            SlotState::Served
        } else if self.incoming.as_ref().is_some_and(|incoming| incoming.slots.contains(slot)) {
            SlotState::Arriving
        } else {
            SlotState::Elsewhere
        }
    }

    pub(crate) fn paused(&self) -> Option<&Slots> {
        self.outgoing.as_ref().filter(|outgoing| outgoing.phase != Phase::Copying).map(|outgoing| &outgoing.slots)
    }

    /// The slots that no other shard may take by itself: those that it owns, or has released to a
    /// target that may not have them yet.
    pub(crate) fn claim(&self) -> Slots {
        self.paused().map_or_else(|| self.slots.clone(), |paused| &self.slots | paused)
    }

    /// The released slots that other nodes may not know at their new owner yet.
    pub(crate) fn released_lately(&self, now_ms: u64) -> impl Iterator<Item = &Released> {
        let waiting = self.outgoing.as_ref().filter(|outgoing| matches!(outgoing.phase, Phase::Released { .. }));
        let is_open = move |released: &Released| waiting.is_some_and(|outgoing| outgoing.to == released.to);
        self.released.iter().filter(move |released| now_ms < released.at_ms + RELEASED_SHOWN_MS || is_open(released))
    }

    pub(crate) fn note_release(&mut self, slots: &Slots, to: u64, now_ms: u64) {
        let (mut all, mut newest) = (Vec::new(), Released { to, slots: slots.clone(), at_ms: now_ms });
        for earlier in self.released_lately(now_ms) {
            match earlier.to == to {
                true => newest.slots = &newest.slots | &earlier.slots,
                false => all.push(Released { slots: &earlier.slots - slots, ..*earlier }),
            }
        }
        all.push(newest);
        self.released = all;
    }

    /// Gives up the move to this shard, if there is one.
    pub(crate) fn abandon_incoming(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            self.leftovers = &self.leftovers | &incoming.slots;
        }
    }

    /// Takes slots from a state with this epoch.
    pub(crate) fn gain(&mut self, slots: &Slots, epoch: u64) {
        (self.slots, self.epoch) = (&self.slots | slots, self.epoch.max(epoch) + 1);
    }
}

/// For a task that looks at the ownership often: it is parsed only when its text has changed.
#[derive(Default)]
pub(crate) struct OwnershipCache {
    text: Option<Bytes>,
    parsed: Option<Ownership>,
}

impl OwnershipCache {
    /// The same as [`Ownership::of`].
    pub(crate) fn of(&mut self, state: &ReadView) -> Option<&Ownership> {
        let text = state.setting(SLOTS_SETTING);
        if self.text.as_ref() != text {
            (self.text, self.parsed) = (text.cloned(), Ownership::of(state));
        }
        self.parsed.as_ref()
    }
}

/// [`Slots`] in JSON.
pub(crate) mod as_text {
    use kv_store::Slots;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(slots: &Slots, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(slots)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Slots, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_founders_have_every_slot_once() {
        for count in [1, 2, 3, 7, 100, 1000] {
            let share = |shard| Ownership::founding(shard, (1..=count).collect()).slots;
            let shares: Vec<Slots> = (1..=count).map(share).collect();
            assert!(shares.iter().flat_map(Slots::ranges).flatten().eq(0..SLOTS_COUNT), "{count}");
            assert!(shares.windows(2).all(|two| two[0].len().abs_diff(two[1].len()) <= 1));
            assert!(share(count + 1).is_empty());
        }
    }

    #[test]
    fn the_slots_of_several_moves_are_shown_with_their_last_target() {
        let mut own = Ownership::default();
        for (slots, to, now_ms) in [("1-3", 2, 0), ("4", 2, 5000), ("3", 3, 6000)] {
            own.note_release(&slots.parse().expect("valid"), to, now_ms);
        }
        let shown =
            |now_ms| own.released_lately(now_ms).map(|one| format!("{}: {}", one.to, one.slots)).collect::<Vec<_>>();
        assert_eq!((shown(14_000).join(" "), shown(15_500).join(" ")), ("2: 1-2,4 3: 3".to_owned(), "3: 3".to_owned()));
    }

    /// Golden bytes: checkpoints and backups have them.
    #[test]
    fn it_is_stored_as_text() {
        let mut ownership = Ownership::founding(2, vec![1, 2]);
        let (slots, phase) = ("9000".parse().expect("valid"), Phase::Released { not_before_ms: 5 });
        ownership.outgoing = Some(Outgoing { to: 1, slots, bytes_per_second: None, attempt: 7, phase });
        let mut store = kv_store::Store::new([7; 32]);
        store.set_level(kv_store::Store::LEVEL_MAX);
        store.apply(kv_store::Index::new(1), 0, &ownership.to_op());
        let text = concat!(
            "8192-16383\n",
            r#"{"shard":2,"founders":[1,2],"confirmed_by":null,"epoch":0,"slots":"8192-16383","outgoing":{"to":1,"#,
            r#""slots":"9000","bytes_per_second":null,"attempt":7,"phase":{"released":{"not_before_ms":5}}},"#,
            r#""incoming":null,"attempts":{},"leftovers":"","wanted":"","released":[],"failure":null}"#
        );
        assert_eq!(store.setting(SLOTS_SETTING), Some(&Bytes::from(text)));
        assert_eq!(Ownership::of(&store), Some(ownership));
        assert!(store.owns(b"a") && !store.owns(b"b"));
    }
}
