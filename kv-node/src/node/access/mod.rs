//! Applies the users and protected mode to the clients of a running node.

pub(crate) mod audit;
pub(crate) mod change;
pub(crate) mod in_force;
pub(crate) mod login;
pub(crate) mod proofs;
pub(crate) mod protection;
pub(crate) mod reset;

use std::sync::Arc;

use self::audit::FailedLogins;
use self::in_force::InForce;
use self::proofs::Proofs;
use self::protection::Protection;
use crate::auth::client_tls::ClientTls;
use crate::auth::passwords::Passwords;
use crate::auth::users::Refusals;
use crate::node::clients::connections::Connections;
use crate::node::options::NodeOptions;
use crate::node::replication::Replication;
use crate::spec::Catalog;

pub(crate) struct Access {
    replication: Arc<Replication>,
    connections: Arc<Connections>,
    catalog: &'static Catalog,
    /// The password file of the user `default`.
    passwords: Option<Passwords>,
    tls: Option<ClientTls>,
    pub(crate) users: InForce,
    /// The entries of `ACL LOG`.
    pub(crate) refusals: Refusals,
    pub(crate) failed_logins: FailedLogins,
    protection: Protection,
    proofs: Proofs,
}

impl Access {
    pub(crate) fn new(
        replication: Arc<Replication>,
        connections: Arc<Connections>,
        catalog: &'static Catalog,
        options: &NodeOptions,
    ) -> Access {
        Access {
            replication,
            connections,
            catalog,
            passwords: options.passwords.clone(),
            tls: options.tls.clone(),
            users: InForce::default(),
            refusals: Refusals::default(),
            failed_logins: FailedLogins::default(),
            protection: Protection::default(),
            proofs: Proofs::default(),
        }
    }
}
