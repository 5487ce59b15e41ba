//! Recognizes a change of a user that has come through another node already.
//!
//! A cluster client sends `ACL SETUSER` to every node, because each node of a Redis Cluster has
//! users of its own. Here the first request changes them for all. Applied again, it would fail to
//! remove a password, or add a selector twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::users::acl::{User, Users};

/// Each user as it was before its last change, unless this node has had a request for that change.
#[derive(Default)]
pub(crate) struct EarlierUsers(Mutex<BTreeMap<Bytes, User>>);

impl EarlierUsers {
    pub(super) fn note_change(&self, before: &Users, now: &Users) {
        let mut all = self.0.lock();
        all.retain(|name, _| now.get(name).is_some());
        for (name, _) in now.changed_since(before) {
            all.insert(name.clone(), before.get(name).cloned().unwrap_or_else(User::new));
        }
    }

    /// Whether `change` is what has led to this user. It returns whether it has succeeded.
    pub(crate) fn is_result_of(&self, name: &[u8], now: &User, change: impl Fn(&mut User) -> bool) -> bool {
        let earlier = self.0.lock().get(name).cloned();
        earlier.is_some_and(|mut user| change(&mut user) && user.describe() == now.describe())
    }

    /// After this, a request counts as a new one, as on a node of Redis that has run it.
    pub(crate) fn forget(&self, name: &[u8]) {
        self.0.lock().remove(name);
    }
}
