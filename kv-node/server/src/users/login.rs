//! Who a connection has logged in as.
//!
//! A node that lags may accept a password that is not valid any more. So a login counts as
//! unproven until a read or a write of the connection has shown that the users which the node knew
//! were still in force; for an idle connection, [`login_checks`](super::login_checks) shows it. If
//! they were not, the login is checked again. Later changes of the password leave the connection as
//! it is, as in Redis.

use std::sync::Arc;

use bytes::Bytes;
use kv_store::{Index, ReadView, Space};

use super::Access;
use crate::clients::connections::Connection;
use crate::clients::list::connection_line;
use crate::command::spec::CommandError;
use crate::users::acl::{DEFAULT_USER, User, Users, hash_of};
use crate::users::login_checks::Round;
use crate::users::rules::Rules;

/// How a connection has become that of a user.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// The user needs no password.
    None,
    /// The SHA-256 of the password.
    Password([u8; 32]),
}

/// The user of a connection.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: Bytes,
    /// When that user was added, as in [`User::since`].
    pub(crate) since: Index,
    /// What has to be checked again if the users change; `None` if the login is certain.
    unproven: Option<Proof>,
    /// The users that accepted the password, and the round that may prove it.
    checked: Option<(Arc<Rules>, Round)>,
    /// Kept only for the client of a proxy, which logs in again on the next leader.
    pub(crate) password: Option<Bytes>,
}

impl Login {
    /// The login of a connection that has not logged in.
    pub(crate) fn anonymous() -> Login {
        Login { unproven: Some(Proof::None), ..Login::known(Bytes::from_static(DEFAULT_USER), Index::ZERO) }
    }

    /// One that another node has checked.
    pub(crate) fn known(user: Bytes, since: Index) -> Login {
        Login { user, since, unproven: None, checked: None, password: None }
    }

    /// The users that accepted it have turned out to be current.
    pub(crate) fn confirm(&mut self) {
        self.unproven = None;
    }

    /// Whether users that were in force have accepted it.
    pub(crate) fn is_certain(&self) -> bool {
        let (Some(Proof::Password(hash)), Some((known, round))) = (self.unproven, &self.checked) else {
            return self.unproven.is_none();
        };
        let Some(current_acl) = round.get() else { return false };
        // A change between the login and its round may have nothing to do with this password.
        let agrees = |user: &User| user.is_on && user.has_password(&hash) || known.get(&self.user) == Some(user);
        current_acl.version == known.version || current_acl.get(&self.user).is_some_and(agrees)
    }

    /// Whether it is valid, as far as this node knows.
    pub(crate) fn is_valid(&self, access: &Access, users: &Users) -> bool {
        let is_there = users.has(&self.user, self.since);
        is_there && (self.is_certain() || self.unproven.is_some_and(|proof| access.accepts(users, &self.user, proof)))
    }

    /// An error if it may not send this request under these users. The request uses no database.
    pub(crate) fn check(&self, access: &Access, users: &Users, request: &[Bytes]) -> Result<(), CommandError> {
        if !self.is_valid(access, users) {
            return Err(CommandError::NoPassword);
        }
        let checked = users.check(&self.user, access.catalog.resolve(request).known()?, request, Space::ZERO);
        checked.map_err(|denied| CommandError::Denied(denied.text(&self.user)))
    }
}

impl Access {
    /// The file with the password of the user `default` counts beside the passwords that `ACL` has
    /// set. With such a file, that user always needs one.
    fn accepts(&self, users: &Users, name: &[u8], proof: Proof) -> bool {
        let Some(user) = users.get(name).filter(|user| user.is_on) else { return false };
        let file = self.passwords.as_ref().filter(|_| name == DEFAULT_USER);
        let needs_none = user.needs_no_password && file.is_none();
        match proof {
            Proof::None => needs_none,
            Proof::Password(hash) => {
                user.has_password(&hash) || file.is_some_and(|file| file.accept_hash(&hash)) || needs_none
            }
        }
    }

    /// Whether this is the password of a user, as far as this node knows.
    pub(crate) fn accepts_password(&self, users: &Users, user: &[u8], password: &[u8]) -> bool {
        self.accepts(users, user, Proof::Password(hash_of(password)))
    }

    /// Checks a login on a connection. `command` is what the client has sent, for `ACL LOG`.
    pub(crate) fn check_login(
        &self,
        users: &Arc<Rules>,
        connection: &Connection,
        command: &'static str,
        user: &[u8],
        password: &[u8],
    ) -> Result<Login, CommandError> {
        if !self.accepts_password(users, user, password) {
            self.refusals.note_login(
                command,
                user,
                users.get(user).is_some(),
                connection_line(self.catalog, connection),
            );
            self.log_failed_login(users, user, &connection.address_and_name().0);
            return Err(if self.lacks_stored_users(users) {
                CommandError::loading()
            } else {
                CommandError::WrongPassword
            });
        }
        let since = users.get(user).map_or(Index::ZERO, |user| user.since);
        let unproven = Some(Proof::Password(hash_of(password)));
        let checked = Some((Arc::clone(users), self.login_checks.request()));
        let password = connection.attachment.is_some().then(|| Bytes::copy_from_slice(password));
        Ok(Login { user: Bytes::copy_from_slice(user), since, unproven, checked, password })
    }

    /// Whether these users are from before the node had loaded its data. Clients retry after
    /// `LOADING`, but give up after `WRONGPASS`.
    pub(crate) fn lacks_stored_users(&self, users: &Users) -> bool {
        let backend = &self.replication.backend;
        users.version == Index::ZERO && (backend.is_loading() || backend.with_state(ReadView::rules) != Index::ZERO)
    }

    /// Whether connections begin as those of the user `default`.
    pub(crate) fn accepts_anyone(&self, users: &Users) -> bool {
        self.accepts(users, DEFAULT_USER, Proof::None)
    }
}
