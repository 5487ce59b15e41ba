//! What the work for a shard needs from a node, and the reads, writes and calls that it makes of
//! that. Roster, moves and shared settings know their shard only as a [`Host`], so simulations can
//! run them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_store::integrity::Corruption;
use kv_store::journal::Mutation;
use kv_store::unstable::LEVEL_FLOOR;
use kv_store::{Index, Outcome, ReadView};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::calls::{CallResult, Failure, Greeting, Message, Request};
use super::common::turns::Queue;
use super::directory;
use super::membership::admission::Admissions;
use super::membership::check_in::Gate;
use super::membership::joining::Search;
use super::membership::strangers::Strangers;
use crate::node::options::ShardOptions;
use crate::planted::{self, Mistake};
use crate::shards::ownership::{Card, Ownership, OwnershipCache, Roster, Stage};

/// How long a call may take that has no work to do.
pub(crate) const CALL_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns the mutations since its last call, and the state after them.
pub(crate) type Changes = Box<dyn FnMut() -> Result<(Vec<Mutation>, ReadView), Failure> + Send + Sync>;

/// A shard, as one of its nodes sees it.
pub(crate) trait Host: Send + Sync {
    fn options(&self) -> &ShardOptions;

    fn memory(&self) -> &Memory;

    /// The id of its Raft cluster.
    fn cluster(&self) -> Option<String>;

    /// The feature level of this node's store.
    fn store_level(&self) -> u16;

    /// Only a hint: a former leader may still believe it.
    fn is_leader(&self) -> bool;

    /// Whether this node is the leader or hears from one.
    fn knows_leader(&self) -> bool;

    /// Whether only writes that remove data may use what is left of the disks.
    fn is_short_of_disk(&self) -> bool;

    /// The time that an entry would have now.
    fn clock_ms(&self) -> u64;

    /// How far that time may be behind the true time; `None` if that is not known.
    fn clock_lag_ms(&self) -> Option<u64>;

    /// The state of this node, which may be out of date.
    fn local(&self) -> ReadView;

    /// A state with every write that was confirmed before this call.
    fn current(&self) -> BoxFuture<'_, Result<ReadView, Failure>>;

    /// Replicates ops that take effect only under these rules. This node has applied those that
    /// have an outcome.
    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>>;

    /// Has the requests of clients checked against the users and slots of this node's state. They
    /// otherwise follow it with a delay.
    fn reload_rules(&self);

    /// Succeeds if a majority of the shard has the same state as this node.
    fn confirm_state(&self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Stops this node, which then loads its state from its disk.
    fn report_corruption(&self, found: Corruption);

    fn follow(&self) -> Changes;

    /// Succeeds if the nodes of this shard can read this text of the users.
    fn check_users(&self, text: &[u8]) -> Result<(), Failure>;

    /// The peer addresses in the last report of another shard, its leader first. For this shard, it
    /// is the address of the leader, if that is another node.
    fn reported_addresses(&self, shard: u64) -> Vec<String>;

    /// Whether this node gets the reports of another shard, and that has a leader.
    fn hears_from(&self, shard: u64) -> bool;

    /// Asks who is at an address. It is refused if a node answers, but is too old to say.
    fn greet<'a>(&'a self, address: &'a str, caller: Card) -> BoxFuture<'a, Result<Greeting, Failure>>;

    /// Asks the leader among the nodes that a route accepts. Others get nothing but a greeting.
    fn send<'a>(&'a self, route: Route<'a>, request: Message<Request>, time_max: Duration)
    -> BoxFuture<'a, CallResult>;
}

/// What a node keeps until it exits.
#[derive(Default)]
pub(crate) struct Memory {
    ownership: Mutex<OwnershipCache>,
    pub(crate) gate: Gate,
    pub(crate) strangers: Strangers,
    pub(super) search: Search,
    pub(super) admissions: Admissions,
    /// Is held during a merge of users, functions and settings.
    pub(super) merging: tokio::sync::Mutex<()>,
    pub(super) turns: Queue,
    /// Is held during a merge of rosters and claims.
    pub(super) hearing: tokio::sync::Mutex<()>,
}

/// Where to look for another shard, and how to recognize it.
pub(crate) struct Route<'a> {
    pub(crate) shard: u64,
    pub(crate) addresses: Vec<String>,
    pub(crate) expected: Expected<'a>,
}

pub(crate) enum Expected<'a> {
    Member(&'a Roster),
    /// The Raft cluster with this id.
    Raft(&'a str),
    /// Whoever has the number: the cluster has no id yet.
    Anyone,
}

impl Route<'_> {
    /// Whether the node with this card belongs to the shard.
    pub(crate) fn accepts(&self, card: &Card) -> bool {
        card.shard == self.shard
            && match self.expected {
                Expected::Member(roster) => roster.admits(card) || planted::is(Mistake::AddressTakenForIdentity),
                Expected::Raft(raft) => card.raft == raft,
                Expected::Anyone => true,
            }
    }
}

impl dyn Host + '_ {
    /// The ownership in the state of this node, which may be out of date.
    pub(crate) fn ownership(&self) -> Option<Arc<Ownership>> {
        self.ownership_in(&self.local())
    }

    fn ownership_in(&self, state: &ReadView) -> Option<Arc<Ownership>> {
        self.memory().ownership.lock().of(state)
    }

    /// The ownership with every change that was confirmed before this call.
    pub(crate) async fn current_ownership(&self) -> Result<Arc<Ownership>, Failure> {
        self.ownership_in(&self.current().await?).ok_or_else(starting)
    }

    pub(crate) fn raft(&self) -> Result<String, Failure> {
        self.cluster().ok_or_else(starting)
    }

    pub(crate) fn stage_of(&self, own: &Ownership) -> Stage {
        self.cluster().map_or(Stage::Starting, |raft| own.stage(&raft))
    }

    /// The stage in the state of this node.
    pub(crate) fn stage(&self) -> Stage {
        self.ownership().map_or(Stage::Starting, |own| self.stage_of(&own))
    }

    /// How this node introduces its shard; `None` until it knows its Raft cluster.
    pub(crate) fn card(&self) -> Option<Card> {
        let raft = self.cluster()?;
        let options = self.options();
        let store_level = self.store_level();
        let stored = self.ownership().filter(|own| own.shard == options.shard && store_level >= LEVEL_FLOOR);
        let stage = stored.as_ref().map_or(Stage::Starting, |own| own.stage(&raft));
        let own = stored.unwrap_or_default();
        let origins = match (&own.waiting, &own.roster) {
            (Some(waiting), _) => waiting.clusters.clone(),
            (None, Some(roster)) => roster.origins.clone(),
            (None, None) => own.confirmed_by.iter().filter(|_| stage == Stage::Restored).cloned().collect(),
        };
        Some(Card {
            shard: options.shard,
            address: options.own_addresses().first().cloned().unwrap_or_default(),
            stage,
            store_level,
            founders: xxh3_64(&own.founders.iter().flat_map(|shard| shard.to_be_bytes()).collect::<Vec<_>>()),
            cluster: own.roster.as_ref().map(|roster| roster.id.clone()),
            origins,
            generation: own.seat(own.shard).filter(|seat| seat.is_held_by(&raft)).map(|seat| seat.generation),
            has_slots: !own.claim().is_empty() || !own.withheld.is_empty(),
            raft,
        })
    }

    /// The route to another shard, for a shard with this ownership. One that has no seat yet dials
    /// only the addresses in its options: those in a backup lead to the original.
    pub(crate) fn route<'a>(&self, own: &'a Ownership, shard: u64) -> Route<'a> {
        let listed = self.options().peers.get(&shard).cloned().unwrap_or_default();
        let is_unplaced = matches!(self.stage_of(own), Stage::New | Stage::Restored);
        if is_unplaced && !planted::is(Mistake::CopyDialsOriginal) {
            return Route { shard, addresses: listed, expected: Expected::Anyone };
        }
        let (stored, expected) = match &own.roster {
            Some(roster) => (own.seat(shard).map(|seat| seat.addresses.clone()), Expected::Member(roster)),
            None => (directory::entry(&self.local(), shard), Expected::Anyone),
        };
        let mut seen = BTreeSet::new();
        let mut addresses = [self.reported_addresses(shard), stored.unwrap_or_default(), listed].concat();
        addresses.retain(|address| seen.insert(address.clone()));
        Route { shard, addresses, expected }
    }

    /// Asks the leader of another shard of this cluster.
    pub(crate) async fn call(&self, shard: u64, request: Message<Request>, time_max: Duration) -> CallResult {
        let own = self.ownership().ok_or_else(starting)?;
        self.send(self.route(&own, shard), request, time_max).await
    }

    /// The ownership in a state, if this cluster has confirmed it.
    pub(crate) fn live_in(&self, state: &ReadView) -> Result<Ownership, Failure> {
        let live = self.ownership_in(state).filter(|ownership| ownership.is_confirmed_by(self.cluster().as_deref()));
        live.map(Arc::unwrap_or_clone).ok_or_else(unconfirmed)
    }

    /// Changes the confirmed ownership, with no other change in between. `change` may be called
    /// several times.
    pub(crate) async fn update<T>(
        &self,
        change: impl Fn(&mut Ownership, &ReadView) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let is_confirmed = |own: &Ownership| own.is_confirmed_by(self.cluster().as_deref());
        self.amend(|own, state| if is_confirmed(own) { change(own, state) } else { Err(unconfirmed()) }).await
    }

    /// Like [`update`](Self::update), but also for an ownership that is not confirmed.
    pub(crate) async fn amend<T>(
        &self,
        change: impl Fn(&mut Ownership, &ReadView) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        loop {
            let state = self.current().await?;
            let before = self.ownership_in(&state).ok_or_else(starting)?;
            let mut after = Ownership::clone(&before);
            let rules = state.rules();
            let result = change(&mut after, &state)?;
            after.is_undivided &= after.has_all_slots();
            drop(state);
            if after == *before || self.replace(&after, rules).await? {
                return Ok(result);
            }
        }
    }

    /// Stores an ownership. Returns `false` if other rules were in force.
    pub(super) async fn replace(&self, ownership: &Ownership, rules: Index) -> Result<bool, Failure> {
        match self.submit(vec![ownership.to_op()], rules).await?.remove(0) {
            Outcome::Done => Ok(true),
            Outcome::OtherRules => Ok(false),
            refusal => Err(Failure::Interrupted(format!("the slots cannot be stored: {refusal:?}"))),
        }
    }

    /// Replicates ops, each only while `check` holds for the ownership. Returns their outcomes.
    pub(crate) async fn submit_while(
        &self,
        ops: &[Bytes],
        check: impl Fn(&Ownership, &ReadView) -> Result<(), Failure>,
    ) -> Result<Vec<Outcome>, Failure> {
        let mut outcomes = Vec::with_capacity(ops.len());
        while outcomes.len() < ops.len() {
            let rules = {
                let state = self.local();
                check(&self.live_in(&state)?, &state)?;
                state.rules()
            };
            // If one meets other rules, so do all later ones.
            let all = self.submit(ops[outcomes.len()..].to_vec(), rules).await?;
            outcomes.extend(all.into_iter().take_while(|outcome| *outcome != Outcome::OtherRules));
        }
        Ok(outcomes)
    }
}

pub(super) fn starting() -> Failure {
    Failure::Busy("the shard is still starting".to_owned())
}

pub(super) fn unconfirmed() -> Failure {
    Failure::Busy("the shard has not confirmed its slots yet".to_owned())
}
