//! Which slots a shard owns, which it is handing over or receiving, and what it knows of the other
//! shards: their [`Roster`], and their [`Claims`].
//!
//! This is a setting of the shard's store, and one of its rules. So each change is a
//! compare-and-set, and no op takes effect that was checked against an earlier state.
//!
//! ```text
//! setting := owned slots  "\n"  JSON of `Ownership`  ["\n"  `HandOver`]
//! ```
//!
//! Fields that were added later are left out while they are empty, and earlier states lack them.

mod claims;
mod restored;
mod roster;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_store::unstable::{HandOver, SLOTS_COUNT, SLOTS_SETTING, Slots};
use kv_store::{Op, ReadView};
use serde::{Deserialize, Serialize};

pub use self::claims::{CONTESTED, Claims};
pub(crate) use self::roster::Card;
pub(crate) use self::roster::Holders;
pub use self::roster::{Roster, Seat, Stage};

/// For this long, released slots are shown with their target even if that has not reported them.
const RELEASED_SHOWN_MS: u64 = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    pub shard: u64,
    /// The shards that first divided the slots among them, in ascending order.
    pub founders: Vec<u64>,
    /// The Raft cluster that has made sure that no other shard owns these slots. A restored one has
    /// another id, and must do so again.
    pub confirmed_by: Option<String>,
    /// Rises whenever `slots` change, above that of the shard that they came from. It orders the
    /// reports of shards, and backups without `claims`.
    pub epoch: u64,
    #[serde(with = "as_text")]
    pub slots: Slots,
    pub outgoing: Option<Outgoing>,
    pub incoming: Option<Incoming>,
    /// The newest attempt of each shard, also of this one. Calls of earlier ones are refused.
    pub attempts: BTreeMap<u64, u64>,
    /// Slots of other shards whose keys have yet to be deleted here.
    #[serde(with = "as_text")]
    pub leftovers: Slots,
    /// Slots that it takes unless another shard has them.
    #[serde(with = "as_text")]
    pub wanted: Slots,
    /// The slots that it has released lately, once for each target.
    pub released: Vec<Released>,
    /// Why the last move was rolled back, or wanted slots were not taken.
    pub failure: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roster: Option<Roster>,
    /// The latest claims that it knows. It holds those to its own `slots`.
    #[serde(default, skip_serializing_if = "Claims::is_empty")]
    pub claims: Claims,
    /// Slots that it has stopped serving. It keeps their keys for the operator.
    #[serde(default, with = "as_text", skip_serializing_if = "Slots::is_empty")]
    pub withheld: Slots,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
    /// What live shards of the original have told a restored shard before it could serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Warning>,
    /// Present if this restored shard was refused because its predecessor answered: the digest of
    /// that shard's keys at the time, or 0 if they may have changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_at: Option<u64>,
    /// Whether it has all slots, and takes every request that an unsharded cluster takes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undivided: bool,
    /// The slots of its last move as a source, and until when it announces their expired keys.
    #[serde(skip)]
    pub last_released: Option<(u64, Slots)>,
    /// The slots of its last move as a target, and until when the source announces their expired
    /// keys.
    #[serde(skip)]
    pub last_gained: Option<(u64, Slots)>,
}

/// What an empty shard has found in place of a seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The ids of the clusters that answer at its `--shard-peers`.
    pub clusters: Vec<String>,
    /// Whether another Raft cluster holds the seat of its number.
    pub(crate) is_lost: bool,
}

/// Slots that a live cluster serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    pub(crate) cluster: String,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
}

/// A move, at its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    pub to: u64,
    #[serde(with = "as_text")]
    pub slots: Slots,
    pub bytes_per_second: Option<u64>,
    /// 0 between attempts.
    pub attempt: u64,
    pub phase: Phase,
    /// Whether the target had sealed its copy when the slots were released.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sealed: bool,
    /// Until when the source announces the expired keys of released slots, by the target's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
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
pub struct Incoming {
    pub(crate) from: u64,
    pub(crate) attempt: u64,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
    /// Present while the copy is complete: the claim that the target has if the slots are released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seal: Option<Claims>,
}

/// Where clients find slots until their new owner has reported them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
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

    /// The slots that another shard has, as far as this one knows. A founder has its first share
    /// from the start, also if it has failed before it could tell anyone of its claim.
    pub fn slots_of(&self, shard: u64) -> Slots {
        let unclaimed = &Ownership::founding(shard, self.founders.clone()).slots - &self.claims.slots();
        &self.claims.held_by(shard) | &unclaimed
    }

    /// That of an unsharded Raft cluster that becomes shard 1. `restored` is the roster in the
    /// backup from which it was restored. Nothing else goes into it, so a restore can make the same
    /// for a backup from before that step.
    pub fn undivided(raft: String, restored: Option<Roster>) -> Ownership {
        let origins = restored.into_iter().flat_map(|roster| [roster.id].into_iter().chain(roster.origins));
        Ownership {
            roster: Some(Roster::new(&raft, origins, [(1, Seat::first(raft.clone(), Vec::new()))].into())),
            confirmed_by: Some(raft),
            epoch: 1,
            claims: Claims::first(&Slots::all(), 1),
            is_undivided: true,
            ..Ownership::founding(1, vec![1])
        }
    }

    /// `None` if the state is not that of a shard.
    pub fn of(state: &ReadView) -> Option<Ownership> {
        Ownership::of_setting(state.setting(SLOTS_SETTING)?)
    }

    /// The same for the value of [`SLOTS_SETTING`].
    pub fn of_setting(text: &[u8]) -> Option<Ownership> {
        let mut lines = str::from_utf8(text).ok()?.split('\n').skip(1);
        let ownership = serde_json::from_slice(lines.next()?.as_bytes()).ok()?;
        let hand_over = lines.next().and_then(HandOver::parse).unwrap_or_default();
        Some(Ownership { last_released: hand_over.released, last_gained: hand_over.gained, ..ownership })
    }

    /// The op that stores it.
    pub fn to_op(&self) -> Bytes {
        let mut text = format!("{}\n{}", self.slots, serde_json::to_string(self).expect("its keys are numbers"));
        let hand_over = self.hand_over();
        if self.has_epochs() && hand_over != HandOver::default() {
            text = format!("{text}\n{hand_over}");
        }
        let op = Op::SetSetting { name: SLOTS_SETTING, value: Some(text.as_bytes()), is_rule: true };
        op.encode().expect("within all limits").into()
    }

    /// Tells the store which expired keys it announces. Until the source has released the slots or
    /// goes on serving them, neither shard knows that.
    fn hand_over(&self) -> HandOver {
        let frozen = self.outgoing.as_ref().filter(|outgoing| outgoing.phase == Phase::Frozen);
        let mut hand_over = HandOver::default();
        hand_over.held = frozen.map_or_else(|| self.sealed(), |frozen| &frozen.slots | &self.sealed());
        hand_over.released = self.last_released.clone();
        hand_over.gained = self.last_gained.clone();
        hand_over
    }

    pub(crate) fn is_confirmed_by(&self, cluster: Option<&str>) -> bool {
        cluster.is_some() && self.confirmed_by.as_deref() == cluster
    }

    /// Whether it has the data of a shard that has served, in this Raft cluster or an earlier one.
    pub(crate) fn has_served(&self) -> bool {
        self.confirmed_by.is_some() && self.waiting.is_none()
    }

    /// Its stage in the Raft cluster with this id.
    pub(crate) fn stage(&self, raft: &str) -> Stage {
        let seat = self.roster.as_ref().and_then(|roster| roster.seats.get(&self.shard));
        let has_seat = seat.is_some_and(|seat| seat.is_held_by(raft));
        match (self.is_confirmed_by(Some(raft)), &self.waiting, seat) {
            (false, ..) if has_seat => Stage::Joining,
            (false, ..) if self.has_served() => Stage::Restored,
            (false, ..) => Stage::New,
            (true, Some(Waiting { is_lost: true, .. }), _) => Stage::Lost,
            (true, Some(_), _) => Stage::NotAdded,
            (true, None, None) => Stage::Unidentified,
            (true, None, Some(_)) if has_seat => Stage::Member,
            (true, None, Some(seat)) if seat.holder.as_deref() == Some(raft) => Stage::Removed,
            (true, None, Some(_)) => Stage::Replaced,
        }
    }

    /// The stage of an ownership that is known to be confirmed.
    pub(crate) fn confirmed_stage(&self) -> Stage {
        self.stage(self.confirmed_by.as_deref().unwrap_or_default())
    }

    pub fn seat(&self, shard: u64) -> Option<&Seat> {
        self.roster.as_ref()?.seats.get(&shard)
    }

    pub(crate) fn holders(&self) -> Holders {
        let seats = self.roster.iter().flat_map(|roster| &roster.seats).filter(|(_, seat)| seat.is_held());
        seats.filter_map(|(shard, seat)| Some((*shard, seat.holder.clone()?))).collect()
    }

    /// The other shards that hold a seat, in ascending order.
    pub(crate) fn other_holders(&self) -> Vec<u64> {
        let seats = self.roster.iter().flat_map(|roster| &roster.seats);
        seats.filter(|(shard, seat)| **shard != self.shard && seat.is_held()).map(|(shard, _)| *shard).collect()
    }

    /// Whether it has no slots, and none are on their way to it.
    pub(crate) fn is_empty(&self) -> bool {
        self.claim().is_empty() && self.wanted.is_empty() && self.incoming.is_none() && self.withheld.is_empty()
    }

    pub(crate) fn has_all_slots(&self) -> bool {
        self.slots.len() == usize::from(SLOTS_COUNT)
    }

    /// The slots of another shard of which it has a complete copy.
    pub fn sealed(&self) -> Slots {
        let sealed = self.incoming.as_ref().filter(|incoming| incoming.seal.is_some());
        sealed.map(|incoming| incoming.slots.clone()).unwrap_or_default()
    }

    /// Whether it keeps epochs for its slots. A shard may get some just before it hears of the
    /// roster.
    pub(crate) fn has_epochs(&self) -> bool {
        self.roster.is_some() || !self.claims.is_empty()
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
    pub fn claim(&self) -> Slots {
        self.paused().map_or_else(|| self.slots.clone(), |paused| &self.slots | paused)
    }

    /// Whether slots have left it by the time of a later state, even if they have come back.
    pub(crate) fn has_lost_slots(&self, later: Option<&Ownership>) -> bool {
        let held = self.claim();
        let Some(later) = later else { return !held.is_empty() };
        let moved = &later.claims.later_than(&self.claims) & &self.claims.slots();
        !(&held - &later.claim()).is_empty() || !(&held & &moved).is_empty()
    }

    /// The released slots that other nodes may not know at their new owner yet.
    pub(crate) fn released_lately(&self, now_ms: u64) -> impl Iterator<Item = &Released> {
        let waiting = self.outgoing.as_ref().filter(|outgoing| matches!(outgoing.phase, Phase::Released { .. }));
        let is_open = move |released: &Released| waiting.is_some_and(|outgoing| outgoing.to == released.to);
        self.released.iter().filter(move |released| now_ms < released.at_ms + RELEASED_SHOWN_MS || is_open(released))
    }

    pub(crate) fn note_release(&mut self, slots: &Slots, to: u64, now_ms: u64) {
        let mut all = Vec::new();
        let mut newest = Released { to, slots: slots.clone(), at_ms: now_ms };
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

    /// Ends what the Raft cluster of its backup had begun, and gives up all slots. It deletes the
    /// keys of the `yielded` ones.
    pub(crate) fn begin_again(&mut self, yielded: &Slots) {
        self.abandon_incoming();
        self.leftovers = &self.leftovers | yielded;
        self.slots = Slots::default();
        self.wanted = Slots::default();
        self.outgoing = None;
        self.released = Vec::new();
        self.last_released = None;
        self.last_gained = None;
        self.waiting = None;
        self.refused_at = None;
    }

    /// Takes slots from a state with this epoch, under a claim. It withholds those to which it
    /// knows a later one.
    pub(crate) fn gain(&mut self, slots: &Slots, epoch: u64, claim: &Claims) {
        self.slots = &self.slots | slots;
        self.withheld = &self.withheld - slots;
        self.epoch = self.epoch.max(epoch) + 1;
        if self.has_epochs() || !claim.is_empty() {
            let claim = claim.present(slots, self.shard);
            let beaten = claim.beaten_by(&self.claims);
            self.withhold(&beaten);
            self.claims = self.claims.merged(&claim.only(&(slots - &beaten)));
        }
    }

    /// Takes slots that no shard has, under a claim that is later than all that it knows.
    pub(crate) fn gain_unowned(&mut self, slots: &Slots, epoch: u64) {
        let claim = if self.has_epochs() { self.claims.next(slots, self.shard) } else { Claims::default() };
        self.gain(slots, epoch, &claim);
    }

    /// Notes the claims that another shard knows, and stops serving the slots in which they beat
    /// its own.
    pub(crate) fn hear_claims(&mut self, claims: &Claims) {
        let own = self.claims.present(&self.slots, self.shard);
        self.withhold(&own.beaten_by(claims));
        self.claims = self.claims.merged(&own).merged(claims);
    }

    /// Notes the seats that another shard knows. A member that has lost its own stops serving.
    pub(crate) fn hear_seats(&mut self, raft: &str, seats: &BTreeMap<u64, Seat>) {
        let Some(roster) = &mut self.roster else { return };
        // The next holder of a seat counts its attempts by another clock.
        for shard in roster.merge(seats).into_iter().filter(|shard| *shard != self.shard) {
            self.attempts.remove(&shard);
        }
        if matches!(self.stage(raft), Stage::Removed | Stage::Replaced) {
            self.withhold(&self.slots.clone());
            self.withheld = &self.withheld | &self.claim();
            self.outgoing = None;
            self.wanted = Slots::default();
            self.abandon_incoming();
        }
    }

    /// Stops serving those of these slots that it owns, and keeps their keys.
    pub(crate) fn withhold(&mut self, slots: &Slots) {
        let stopped = &self.slots & slots;
        if stopped.is_empty() {
            return;
        }
        self.slots = &self.slots - &stopped;
        self.withheld = &self.withheld | &stopped;
        self.epoch += 1;
        if self.outgoing.take_if(|outgoing| !(&outgoing.slots & &stopped).is_empty()).is_some() {
            self.failure = Some(format!("the shard has stopped serving the slots {stopped}"));
        }
    }
}

/// For a task that looks at the ownership often: it is parsed only when its text has changed.
#[derive(Default)]
pub(crate) struct OwnershipCache {
    text: Option<Bytes>,
    parsed: Option<Arc<Ownership>>,
}

impl OwnershipCache {
    /// The same as [`Ownership::of`].
    pub(crate) fn of(&mut self, state: &ReadView) -> Option<Arc<Ownership>> {
        let text = state.setting(SLOTS_SETTING);
        if self.text.as_ref() != text {
            (self.text, self.parsed) = (text.cloned(), Ownership::of(state).map(Arc::new));
        }
        self.parsed.clone()
    }
}

/// [`Slots`] in JSON.
pub mod as_text {
    use kv_store::unstable::Slots;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(slots: &Slots, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(slots)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Slots, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use kv_store::unstable::ReadViewExt;

    use super::*;

    #[test]
    fn a_founder_has_its_share_until_a_claim_says_otherwise() {
        let slots = |text: &str| text.parse::<Slots>().expect("valid");
        let mut own = Ownership::founding(2, vec![1, 2]);
        own.hear_claims(&Claims::default());
        assert_eq!([own.slots_of(1), own.slots_of(3)], [slots("0-8191"), Slots::default()]);

        own.hear_claims(&Claims::default().next(&slots("0-9"), 3));
        assert_eq!([own.slots_of(1), own.slots_of(3)], ["10-8191", "0-9"].map(slots));
    }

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
        ownership.outgoing = Some(Outgoing {
            to: 1,
            slots,
            bytes_per_second: None,
            attempt: 7,
            phase,
            is_sealed: false,
            announced_ms: None,
        });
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

    /// Golden bytes of the fields of store level 6.
    #[test]
    fn a_roster_and_claims_are_stored_with_it() {
        let fields = concat!(
            r#"{"shard":1,"founders":[1],"confirmed_by":"r","epoch":2,"slots":"0-8","outgoing":null,"incoming":"#,
            r#"{"from":2,"attempt":3,"slots":"10","seal":[[10,10,2,1]]},"attempts":{},"leftovers":"","wanted":"","#,
            r#""released":[],"failure":null,"roster":{"id":"c","origins":["o"],"seats":{"1":{"generation":1,"#,
            r#""is_removed":false,"holder":"r","revision":0,"addresses":["a:1"]}}},"claims":[[0,8,0,1],[9,10,1,2]],"#,
            r#""withheld":"9"}"#
        );
        let ownership: Ownership = serde_json::from_str(fields).expect("valid");
        assert_eq!(serde_json::to_string(&ownership).expect("valid"), fields);
        assert_eq!([ownership.stage("r"), ownership.stage("other")], [Stage::Member, Stage::Restored]);
    }
}
