//! The rules that a node knows: the users, and the slots of its shard.
//!
//! They are read from the store again when something shows that they have changed, and ten times a
//! second. So a request costs no look at the store, and a connection whose user was removed ends
//! soon, also if it sends nothing.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use kv_store::{Index, ReadView};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::error;

use crate::clients::monitors::FetchUsers;
use crate::shards::ownership::{Ownership, SlotState};
use crate::users::Access;
use crate::users::acl::{SETTING, Users};

/// Time between two looks at the store.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a refusal waits until it is certain that the node knows the newest rules.
const NEWEST_WITHIN: Duration = Duration::from_secs(1);

/// What requests are checked against. An op names its [version](Users::version), and takes effect
/// only if no other rules are in force.
#[derive(Debug, Default)]
pub struct Rules {
    users: Users,
    /// Whether users were ever stored.
    pub(crate) has_acl: bool,
    /// Absent unless this is a shard that has confirmed its slots.
    pub(crate) ownership: Option<Ownership>,
    /// Whether this is the data of a shard that has served, even if it is restored and does not
    /// yet.
    pub(crate) has_served: bool,
}

impl Deref for Rules {
    type Target = Users;

    fn deref(&self) -> &Users {
        &self.users
    }
}

impl Rules {
    /// What a node of a sharded cluster may do with the keys of a slot.
    pub(crate) fn state_of(&self, slot: u16) -> SlotState {
        self.ownership.as_ref().map_or(SlotState::Elsewhere, |ownership| ownership.state_of(slot))
    }

    /// It rises when the slot moves, so it shows one that has left and come back.
    pub(crate) fn epoch_of(&self, slot: u16) -> u64 {
        self.ownership.as_ref().map_or(0, |ownership| ownership.claims.epoch_of(slot))
    }

    /// Whether this is a shard that takes every request that an unsharded cluster takes.
    pub(crate) fn is_undivided(&self) -> bool {
        self.ownership.as_ref().is_some_and(|ownership| ownership.is_undivided)
    }

    /// Whether this is a shard whose slots can move.
    pub(crate) fn is_divided(&self) -> bool {
        self.ownership.as_ref().is_some_and(|ownership| !ownership.is_undivided)
    }
}

/// The newest rules that a node knows.
#[derive(Debug, Default)]
pub(crate) struct CurrentRules {
    rules: watch::Sender<Arc<Rules>>,
    /// Their version.
    version: AtomicU64,
}

impl CurrentRules {
    pub(crate) fn version(&self) -> Index {
        Index::new(self.version.load(Acquire))
    }

    pub(crate) fn current(&self) -> Arc<Rules> {
        Arc::clone(&self.rules.borrow())
    }

    /// Waits for rules of which this is true.
    pub(crate) async fn wait_for(&self, is_wanted: impl Fn(&Rules) -> bool) -> Arc<Rules> {
        let mut rules = self.rules.subscribe();
        let wanted = rules.wait_for(|rules| is_wanted(rules)).await;
        Arc::clone(&wanted.expect("the sender is borrowed"))
    }
}

impl Access {
    /// Reads the rules of the local state, and ends the connections of users that were removed.
    pub fn reload_rules(&self) -> Arc<Rules> {
        // Without the lock first, because a slow command can keep this waiting.
        if self.replication.backend.with_state(ReadView::rules) == self.rules.version() {
            return self.rules.current();
        }
        let cluster = self.replication.cluster_id();
        let has_changed = self.rules.rules.send_if_modified(|known| {
            let newer =
                self.replication.backend.with_state(|view| (view.rules() != known.version).then(|| view.clone()));
            let Some(view) = newer else { return false };
            // The state can show a moment before the status has its cluster.
            if cluster.is_none() && Ownership::of(&view).is_some() {
                return false;
            }
            let newer = self.read_rules(known, &view, cluster.as_deref());
            self.earlier_users.note_change(known, &newer);
            *known = Arc::new(newer);
            self.rules.version.store(known.version.get(), Release);
            true
        });
        let rules = self.rules.current();
        for connection in if has_changed { self.connections.all() } else { Vec::new() } {
            let is_there = {
                let names = connection.names();
                rules.has(&names.user, names.user_since)
            };
            if !is_there {
                self.connections.end(connection.id);
            }
        }
        rules
    }

    /// The rules of this state.
    pub(crate) fn rules_of(&self, view: &ReadView) -> Arc<Rules> {
        let known = self.rules.current();
        if view.rules() == known.version {
            return known;
        }
        Arc::new(self.read_rules(&known, view, self.replication.cluster_id().as_deref()))
    }

    fn read_rules(&self, known: &Users, view: &ReadView, cluster: Option<&str>) -> Rules {
        let version = view.rules();
        let setting = view.setting(SETTING);
        let users =
            setting.map_or(Some(Users::initial(version)), |text| known.decode_next(self.catalog, version, text));
        let users = users.unwrap_or_else(|| {
            error!(
                "the ACL users were written by a newer release, so this node refuses all clients: start the newer release"
            );
            Users::none(version)
        });
        let stored = Ownership::of(view);
        let has_served = stored.as_ref().is_some_and(Ownership::has_served);
        let ownership = stored.filter(|ownership| ownership.is_confirmed_by(cluster));
        Rules { users, has_acl: setting.is_some(), ownership, has_served }
    }

    /// Reads the rules that are in force now, anywhere, if that is known within a moment. A refusal
    /// waits for this: a node that lags may not know yet that the user may do it.
    pub(crate) async fn fetch_rules(&self) -> Arc<Rules> {
        // Without a leader, what this node knows has to do.
        self.await_newest_rules().await;
        self.reload_rules()
    }

    pub(crate) fn users_fetcher(self: &Arc<Access>) -> FetchUsers {
        let access = Arc::clone(self);
        Box::new(move || {
            let access = Arc::clone(&access);
            Box::pin(async move { drop(access.fetch_rules().await) })
        })
    }

    /// Waits a moment until this node's state has the rules that are in force now. Returns whether
    /// it has them.
    pub(crate) async fn await_newest_rules(&self) -> bool {
        matches!(timeout(NEWEST_WITHIN, self.replication.backend.barrier()).await, Ok(Ok(_)))
    }
}
