//! Users: who may log in, and what each of them may do.
//!
//! They are a setting of the replicated store, and one of its rules. So they are the same on all
//! nodes, and the store refuses a write that a lagging node has checked against old ones.
//!
//! ```text
//! ACL SETUSER --> change.rs --> the log --> setting "users" on each node
//!                                                |
//!                                                v  in_force.rs
//! request --> rights.rs: may the user do this? <-- Users
//!                 |
//!                 +--> log.rs: refusals, for ACL LOG
//! ```
//!
//! A connection checks its requests against the [`Users`] that its node knows. Whether these were
//! still in force shows when the request has its place among all others: for a write when it is
//! applied, for a read after its barrier. If they were not, the request is checked again.

mod commands;
mod databases;
mod log;
mod rights;
mod selector;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kv_store::Index;
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

pub use commands::has_command;
pub use databases::restricts_databases;
pub(crate) use log::{Context, Refusals, Refused};
pub(crate) use rights::Denied;
pub(crate) use selector::{Selector, Use};
pub(crate) use text::Lines;
pub use text::{RuleError, has_spaces, merge_selectors};

/// The user of connections that have not logged in.
pub const DEFAULT_USER: &[u8] = b"default";

/// The setting of the store that has the users.
pub const SETTING: &[u8] = b"users";

/// All users at one position of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    /// The entry that has set them. It is 0 until the first change: then everyone may do
    /// everything.
    pub(crate) version: Index,
    all: BTreeMap<Bytes, Arc<Listed>>,
}

/// A user with its line of the stored text, so that a change of another user need not write or
/// parse that again.
#[derive(Clone, Debug)]
struct Listed {
    user: User,
    line: OnceLock<Box<[u8]>>,
}

impl Listed {
    fn new(user: User) -> Arc<Listed> {
        Arc::new(Listed { user, line: OnceLock::new() })
    }
}

impl PartialEq for Listed {
    fn eq(&self, other: &Listed) -> bool {
        self.user == other.user
    }
}

impl Eq for Listed {}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The version of the users to which this one was added. If a user is removed and another one
    /// gets the same name, this tells them apart.
    pub(crate) since: Index,
    /// Whether one can log in as this user.
    pub is_on: bool,
    /// Whether any password will do.
    pub needs_no_password: bool,
    /// The SHA-256 of each valid password.
    pub(crate) passwords: Vec<[u8; 32]>,
    /// What the user may do. Each request needs one selector that allows all of it. The first one
    /// is what rules outside of parentheses change.
    pub(crate) selectors: Vec<Selector>,
}

impl Default for Users {
    fn default() -> Users {
        let default = User { is_on: true, needs_no_password: true, selectors: vec![Selector::all()], ..User::new() };
        Users { version: Index::ZERO, all: BTreeMap::from([(Bytes::from_static(DEFAULT_USER), Listed::new(default))]) }
    }
}

impl Users {
    /// The users of a cluster that has stored none.
    pub fn initial(version: Index) -> Users {
        Users { version, ..Users::default() }
    }

    /// No users at all, so that every client is refused.
    pub(crate) fn none(version: Index) -> Users {
        Users { version, all: BTreeMap::new() }
    }

    pub fn get(&self, name: &[u8]) -> Option<&User> {
        self.all.get(name).map(|listed| &listed.user)
    }

    /// Whether there still is the user of this name who was added [`since`](User::since) then.
    pub(crate) fn has(&self, name: &[u8], since: Index) -> bool {
        self.get(name).is_some_and(|user| user.since == since)
    }

    /// Whether they are the same, whichever entries have set them.
    pub(crate) fn are_like(&self, other: &Users) -> bool {
        self.all == other.all
    }

    /// All users, in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &User)> {
        self.all.iter().map(|(name, listed)| (name, &listed.user))
    }

    /// The users that `before` lacks, or has in another form.
    pub(crate) fn changed_since<'a>(&'a self, before: &'a Users) -> impl Iterator<Item = (&'a Bytes, &'a User)> {
        let mut earlier = before.all.iter().peekable();
        let changed = self.all.iter().filter(move |(name, listed)| {
            while earlier.next_if(|(other, _)| other < name).is_some() {}
            earlier.peek() != Some(&(*name, *listed))
        });
        changed.map(|(name, listed)| (name, &listed.user))
    }

    /// The user of this name, who is created if there is none.
    pub fn entry(&mut self, name: &[u8]) -> &mut User {
        let new = || Listed::new(User { since: self.version, ..User::new() });
        let listed = Arc::make_mut(self.all.entry(Bytes::copy_from_slice(name)).or_insert_with(new));
        listed.line.take();
        &mut listed.user
    }

    /// Returns whether there was such a user.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        self.all.remove(name).is_some()
    }
}

impl User {
    /// A user who can do nothing.
    #[cfg_attr(feature = "unstable", expect(clippy::new_without_default, reason = "the default user is another one"))]
    pub fn new() -> User {
        User {
            since: Index::ZERO,
            is_on: false,
            needs_no_password: false,
            passwords: Vec::new(),
            selectors: vec![Selector::none()],
        }
    }

    /// Whether the user may run every command, on all keys, channels and databases.
    pub fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(Selector::allows_all)
    }

    /// Whether the user may run any command beside those that need no login.
    pub(crate) fn has_commands(&self) -> bool {
        self.selectors.iter().any(Selector::allows_any_command)
    }

    /// Whether this is the hash of a valid password. The time it takes does not depend on how much
    /// of it is right.
    pub fn has_password(&self, hash: &[u8; 32]) -> bool {
        let compare = |found: Choice, valid: &[u8; 32]| found | valid.ct_eq(hash);
        self.passwords.iter().fold(Choice::from(0), compare).into()
    }
}

/// What is kept of a password.
pub fn hash_of(password: &[u8]) -> [u8; 32] {
    Sha256::digest(password).into()
}
