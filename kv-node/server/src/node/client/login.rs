//! Changes the user of a connection, and follows changes of the users.

use std::sync::Arc;

use kv_store::Space;

use crate::command::spec::CommandError;
use crate::node::Node;
use crate::node::client::Client;
use crate::users::login::Login;
use crate::users::rules::Rules;

impl Client {
    /// From now on, uses the newest users that the node knows. No request may wait that was checked
    /// against others.
    pub(crate) fn follow_rules(&mut self) {
        if self.node.access.rules.version() == self.rules.version {
            return;
        }
        self.rules = self.node.access.rules.current();
        self.needs_auth |= !self.login.is_valid(&self.node.access, &self.rules);
    }

    /// The database that its next request will use, also if that is queued behind a `SELECT`.
    pub(crate) fn next_database(&self) -> Space {
        self.transaction.as_ref().and_then(|open| open.selected).unwrap_or(self.database)
    }

    /// Whether its user was removed, so that the connection has to end. Another one may have the
    /// name.
    pub(crate) fn is_removed(&self) -> bool {
        !self.rules.has(&self.login.user, self.login.since)
    }

    /// The users that the node knew are in force, so the login is certain.
    pub(crate) fn confirm_login(&mut self) {
        self.login.confirm();
    }

    /// Checks a login. `command` is what the client has sent, for `ACL LOG`.
    pub(crate) fn check_login(
        &self,
        command: &'static str,
        user: &[u8],
        password: &[u8],
    ) -> Result<Login, CommandError> {
        self.node.access.check_login(&self.rules, &self.connection, command, user, password)
    }

    /// Makes the connection that of a user.
    pub(crate) fn log_in(&mut self, login: Login) {
        self.set_login(login);
        self.needs_auth = false;
    }

    /// Makes the connection like a new one.
    pub(crate) fn log_out(&mut self) {
        self.set_login(Login::anonymous());
        self.needs_auth = !self.login.is_valid(&self.node.access, &self.rules);
    }

    fn set_login(&mut self, login: Login) {
        let mut names = self.connection.names();
        (names.user, names.user_since) = (login.user.clone(), login.since);
        drop(names);
        self.login = login;
    }

    /// A connection in whose name a request is handled once more, or by another node.
    pub(crate) fn in_name_of(login: Login, users: Arc<Rules>, node: Arc<Node>) -> Client {
        let mut client = Client::new(0, node);
        client.needs_auth = !login.is_valid(&client.node.access, &users);
        (client.login, client.rules, client.in_transaction_or_script) = (login, users, true);
        client
    }
}
