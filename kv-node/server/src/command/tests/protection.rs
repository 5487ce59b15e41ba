//! Clients of other machines, while the cluster has no password.

use std::sync::Arc;

use tokio::io::duplex;
use tokio_util::sync::CancellationToken;

use super::{Connected, node};
use crate::command::catalog;
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;
use crate::session;
use crate::users::protection::{BOOTSTRAP_MARK, REFUSAL};

const OLD_MARK: [u8; 8] = [0; 8];

impl Connected {
    /// A client on another machine.
    fn from_elsewhere(node: &Arc<Node>) -> Connected {
        let (near, far) = duplex(1 << 20);
        let mut client = Client::new(7, Arc::clone(node));
        client.admission_pending = !node.access.always_authenticates();
        tokio::spawn(session::serve(far, client, CancellationToken::new()));
        Connected(near)
    }

    async fn expect_refusal(mut self) {
        self.expect(&format!("-{REFUSAL}\r\n")).await;
        self.expect_end().await;
    }
}

fn founded(mark: Option<[u8; 8]>) -> (Arc<TestBackend>, Arc<Node>) {
    let backend = Arc::new(TestBackend::new());
    *backend.founding_mark.lock() = mark;
    (Arc::clone(&backend), node(backend, NodeOptions::default()))
}

#[tokio::test]
async fn a_new_cluster_refuses_clients_of_other_machines_until_it_has_a_password() {
    let (_, node) = founded(Some(BOOTSTRAP_MARK));
    Connected::from_elsewhere(&node).expect_refusal().await;
    let mut local = Connected::to(&node, 1);
    local.check("CONFIG GET protected-mode", "*2\r\n$14\r\nprotected-mode\r\n$3\r\nyes\r\n").await;
    // Another user does not help: anyone may still be the user `default`.
    local.check("ACL SETUSER ada on >secret +@all ~*", "+OK\r\n").await;
    Connected::from_elsewhere(&node).expect_refusal().await;
    local.check("ACL SETUSER default >secret resetpass >other", "+OK\r\n").await;
    let mut client = Connected::from_elsewhere(&node);
    client.check("GET a", "-NOAUTH Authentication required.\r\n").await;
    client.check("AUTH other", "+OK\r\n").await;
    client.check("GET a", "$-1\r\n").await;
}

#[tokio::test]
async fn an_older_cluster_serves_everyone_until_it_is_told_otherwise() {
    let (_, node) = founded(Some(OLD_MARK));
    let mut early = Connected::from_elsewhere(&node);
    early.check("SET a 1", "+OK\r\n").await;
    early.check("config get Protected-*", "*2\r\n$14\r\nprotected-mode\r\n$2\r\nno\r\n").await;
    let mut local = Connected::to(&node, 1);
    local.check("CONFIG SET Protected-Mode YES", "+OK\r\n").await;
    Connected::from_elsewhere(&node).expect_refusal().await;
    // As in Redis, a client that was let in stays.
    early.check("GET a", "$1\r\n1\r\n").await;
    local.check("CONFIG SET protected-mode no", "+OK\r\n").await;
    Connected::from_elsewhere(&node).check("GET a", "$1\r\n1\r\n").await;

    let failed = "-ERR CONFIG SET failed (possibly related to argument ";
    let refused = format!("{failed}'protected-mode') - argument must be 'yes' or 'no'\r\n");
    local.check("CONFIG SET protected-mode 1", &refused).await;
    let refused = format!("{failed}'maxmemory') - maxmemory and protected-mode must be set in separate commands\r\n");
    local.check("CONFIG SET protected-mode no maxmemory 1gb", &refused).await;
}

/// The client connects before the cluster is bootstrapped, and stays connected.
#[tokio::test]
async fn nobody_slips_in_while_a_cluster_is_founded() {
    let (backend, node) = founded(None);
    let refusal = "-CLUSTERDOWN no leader: could not reach a quorum in time\r\n";
    let mut patient = Connected::from_elsewhere(&node);
    patient.check("SET a 1", refusal).await;
    patient.check("CONFIG SET maxmemory 1", refusal).await;
    patient.check("CLIENT GETNAME", "$-1\r\n").await;
    *backend.founding_mark.lock() = Some(BOOTSTRAP_MARK);
    patient.send("SET a 1").await;
    patient.expect_refusal().await;
    Connected::to(&node, 1).check("GET a", "$-1\r\n").await;

    let (backend, node) = founded(None);
    let mut patient = Connected::from_elsewhere(&node);
    patient.check("SET a 1", refusal).await;
    *backend.founding_mark.lock() = Some(OLD_MARK);
    patient.check("SET a 1", "+OK\r\n").await;
}

#[tokio::test]
async fn a_transaction_that_began_before_the_cluster_is_whole_or_absent() {
    let (backend, node) = founded(None);
    let mut client = Connected::from_elsewhere(&node);
    client.check("MULTI\r\nDECR from", "+OK\r\n-CLUSTERDOWN no leader: could not reach a quorum in time\r\n").await;
    *backend.founding_mark.lock() = Some(OLD_MARK);
    let aborted = "+QUEUED\r\n-EXECABORT Transaction discarded because of previous errors.\r\n:0\r\n";
    client.check("INCR to\r\nEXEC\r\nDBSIZE", aborted).await;
}

/// A request that reads or changes data, settings or other clients must not be among them.
#[test]
fn few_commands_run_before_the_node_knows_whom_it_serves() {
    let is_for_anyone = |name: &&str| {
        let request: Vec<_> = name.split('|').map(|word| bytes::Bytes::copy_from_slice(word.as_bytes())).collect();
        crate::command::is_for_anyone(catalog().resolve(&request))
    };
    let names =
        catalog().by_number().iter().filter(|command| command.subcommands.is_empty()).map(|command| command.name);
    let mut open: Vec<&str> = names.filter(is_for_anyone).filter(|name| !name.ends_with("|help")).collect();
    open.sort_unstable();
    assert_eq!(
        open.join(" "),
        "acl|cat acl|genpass acl|whoami auth client|caching client|capa client|getname client|getredir client|id client|info client|no-touch \
         client|reply client|setinfo client|setname client|trackinginfo command|count command|docs command|getkeys \
         command|getkeysandflags command|info command|list echo hello info kv.attach kv.status lastsave quit readonly readwrite \
         reset role select"
    );
}
