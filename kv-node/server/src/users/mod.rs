//! Users: who may connect, and what they may do.
//!
//! [`acl`], [`passwords`] and [`tls`] need no node. [`Access`] applies them, and protected mode, to
//! the clients of a running one.

pub(crate) mod acl;
pub(crate) mod audit;
pub(crate) mod change;
mod earlier;
pub(crate) mod kill;
pub(crate) mod login;
pub(crate) mod login_checks;
mod password_file;
pub(crate) mod passwords;
pub(crate) mod protection;
pub(crate) mod reset;
pub(crate) mod rules;
pub(crate) mod tls;

use std::sync::Arc;

use self::audit::FailedLogins;
use self::earlier::EarlierUsers;
use self::kill::Barred;
use self::login_checks::LoginChecks;
use self::protection::Protection;
use self::rules::CurrentRules;
use crate::clients::connections::Connections;
use crate::command::spec::Catalog;
use crate::node::options::NodeOptions;
use crate::replication::Replication;
use crate::users::acl::Refusals;
use crate::users::passwords::Passwords;
use crate::users::tls::client_tls::ClientTls;

pub struct Access {
    has_fixed_users: bool,
    replication: Arc<Replication>,
    connections: Arc<Connections>,
    pub(crate) catalog: &'static Catalog,
    /// The password file of the user `default`.
    passwords: Option<Passwords>,
    tls: Option<ClientTls>,
    pub(crate) rules: CurrentRules,
    pub(crate) earlier_users: EarlierUsers,
    /// The entries of `ACL LOG`.
    pub(crate) refusals: Refusals,
    pub(crate) failed_logins: FailedLogins,
    pub(crate) barred: Barred,
    protection: Protection,
    login_checks: LoginChecks,
}

impl Access {
    pub(crate) fn new(
        replication: Arc<Replication>,
        connections: Arc<Connections>,
        catalog: &'static Catalog,
        options: &NodeOptions,
    ) -> Access {
        Access {
            has_fixed_users: options.has_fixed_users,
            replication,
            connections,
            catalog,
            passwords: options.passwords.clone(),
            tls: options.tls.clone(),
            rules: CurrentRules::default(),
            earlier_users: EarlierUsers::default(),
            refusals: Refusals::default(),
            failed_logins: FailedLogins::default(),
            barred: Barred::default(),
            protection: Protection::default(),
            login_checks: LoginChecks::default(),
        }
    }
}
