//! The users that a node knows.
//!
//! They are read from the store again when something shows that they have changed, and ten times a
//! second. So a request costs no look at the store, and a connection whose user was removed ends
//! soon, also if it sends nothing.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use bytes::Bytes;
use kv_store::{Index, ReadView};
use parking_lot::RwLock;
use tokio::time::timeout;
use tracing::error;

use crate::auth::users::{SETTING, Users};
use crate::node::access::Access;
use crate::node::replication::levels::Feature;
use crate::spec::Catalog;

/// Time between two looks at the store.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a refusal waits until it is certain that the node knows the newest users.
const NEWEST_WITHIN: Duration = Duration::from_secs(1);

/// The newest users that a node knows.
#[derive(Debug, Default)]
pub(crate) struct CurrentAcl {
    users: RwLock<Arc<Users>>,
    /// Their version.
    version: AtomicU64,
}

impl CurrentAcl {
    pub(crate) fn version(&self) -> Index {
        Index::new(self.version.load(Acquire))
    }

    pub(crate) fn current(&self) -> Arc<Users> {
        Arc::clone(&self.users.read())
    }
}

/// The users of a state.
fn users_of(catalog: &Catalog, version: Index, setting: Option<&Bytes>) -> Users {
    let Some(text) = setting else { return Users::initial(version) };
    Users::decode(catalog, version, text).unwrap_or_else(|| {
        error!(
            "the ACL users were written by a newer release, so this node refuses all clients: start the newer release"
        );
        Users::none(version)
    })
}

impl Access {
    /// Reads the users of the local state, and ends the connections of those that were removed.
    pub(crate) fn reload_users(&self) -> Arc<Users> {
        // Without the lock first, because a slow command can keep this waiting.
        let mut rules = Index::ZERO;
        self.replication.backend.read(&mut |view| rules = view.rules());
        if rules == self.users.version() {
            return self.users.current();
        }
        let mut known = self.users.users.write();
        let mut newer = None;
        self.replication.backend.read(&mut |view| {
            if view.rules() != known.version {
                newer = Some((view.rules(), view.setting(SETTING).cloned()));
            }
        });
        let Some((version, setting)) = newer else { return Arc::clone(&known) };
        let users = Arc::new(users_of(self.catalog, version, setting.as_ref()));
        *known = Arc::clone(&users);
        self.users.version.store(version.get(), Release);
        drop(known);
        for connection in self.connections.all() {
            let is_there = {
                let names = connection.names();
                users.has(&names.user, names.user_since)
            };
            if !is_there {
                self.connections.end(connection.id);
            }
        }
        users
    }

    /// The users of this state.
    pub(crate) fn users_of(&self, view: &ReadView) -> Arc<Users> {
        let known = self.users.current();
        if view.rules() == known.version {
            known
        } else {
            Arc::new(users_of(self.catalog, view.rules(), view.setting(SETTING)))
        }
    }

    /// Reads the users that are in force now, anywhere, if that is known within a moment. A refusal
    /// waits for this: a node that lags may not know yet that the user may do it.
    pub(crate) async fn fetch_users(&self) -> Arc<Users> {
        // In a new cluster, it may not even know that the feature level has risen.
        if self.replication.has(Feature::Settings) || self.replication.may_be_new() {
            // Without a leader, what this node knows has to do.
            let _ = timeout(NEWEST_WITHIN, self.replication.backend.barrier()).await;
        }
        self.reload_users()
    }
}
