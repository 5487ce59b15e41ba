//! A program as it could have been written against release 19b04c3e, with what that release has
//! beyond `api_afaa303f.rs`. The test is that it still compiles. If it does not, change the crates,
//! and not this program.

#![allow(dead_code, reason = "it is compiled, and never run")]
#![allow(deprecated, reason = "old names may be deprecated")]

use std::io;
use std::time::Duration;

use kv_node::{NodeOptions, NodeStatus, PeerProtection};
use kv_repl::json::TypedTransaction;
use kv_repl::members::MembershipError;
use kv_repl::message::{CommitGrant, Message};
use kv_repl::transport::tcp::Tcp;
use kv_repl::transport::tls::{self, CertificateInfo, ClusterKeyError, ClusterKeys, Tls, TlsControl, TlsError};
use kv_repl::types::Incarnation;
use kv_repl::{BoxError, ReadError, Replica, ReplicaConfig, ReplicatedStore, StoreError};
use kv_store::collections::{Check, Codec, StepError};
use kv_store::{DurableOptions, DurableStore, Index, Store, Term, Transaction, TransactionOutcome};

const SECOND: Duration = Duration::from_secs(1);

fn cluster_keys(transport: Tcp, certificates: &[u8]) -> Result<Tls<Tcp>, BoxError> {
    let file: io::Result<String> = ClusterKeys::generate();
    let keys: Result<ClusterKeys, ClusterKeyError> = ClusterKeys::parse(file?.as_bytes());
    let keys = keys?;
    let transport: Tls<Tcp> = Tls::with_keys(transport, &keys)?.in_transition();

    let control: TlsControl = transport.control();
    let _: Result<(), TlsError> = control.replace_keys(&keys);
    let _: ([Vec<String>; 2], bool) = ([keys.fingerprints(), control.key_fingerprints()], control.is_in_transition());
    control.end_transition();
    shares((keys, control));
    let _: Vec<CertificateInfo> = tls::describe_chain(certificates, Some(certificates))?;
    Ok(transport)
}

fn shares(_: impl Clone + Send + Sync + 'static) {}

fn errors(key: ClusterKeyError) -> (Option<usize>, StoreError, MembershipError) {
    let line = match key {
        ClusterKeyError::NotAKey { line } => Some(line),
        ClusterKeyError::Text(_) | ClusterKeyError::NoKey => Some(0),
        ClusterKeyError::TooManyKeys | ClusterKeyError::Unsupported => Some(1),
        _ => None,
    };
    (line, StoreError::Contended, MembershipError::Removed)
}

fn settings(config: &mut ReplicaConfig, durable: &mut DurableOptions, node: &mut NodeOptions) {
    config.leader_priority = u8::MAX;
    config.leader_priority_delay = SECOND;
    config.uses_fast_hash = true;
    config.defragments = true;
    durable.uses_fast_hash = true;
    durable.defragments = true;
    node.index_wait_time_max = SECOND;
}

fn status(replica: &Replica<Store>, node: NodeStatus) -> Result<Index, ReadError> {
    let _: (Vec<String>, Option<bool>) = (node.cluster_keys, node.peer_protection.map(PeerProtection::is_open));
    let _: [PeerProtection; 5] = [
        PeerProtection::Open,
        PeerProtection::Transition,
        PeerProtection::Key,
        PeerProtection::Certificates,
        PeerProtection::Unknown,
    ];
    replica.health().try_local(|_: &Store, applied: Index| applied)
}

fn grant(term: Term, to: Incarnation) -> Message {
    Message::CommitGrant(CommitGrant { term, to, upto: Index::ZERO, read: Some(1_u64) })
}

fn conditions(store: &DurableStore) -> Result<TransactionOutcome, BoxError> {
    let balance = store.document("ada").member("balance").with(Codec::<i64>::text());
    let _: [Result<Check, StepError>; 3] = [balance.if_present(), balance.if_absent(), balance.if_value(&50)];
    let is_covered: Check = balance.if_in_range(30..)?;
    let debit = balance.plan().increment(&-30)?;
    Ok(store.transact(&Transaction::new().strict().only_if(&is_covered).step(&debit))?)
}

fn typed_conditions(store: &ReplicatedStore) -> Result<TypedTransaction, StepError> {
    let is_present = store.document("ada").member("balance").if_present()?;
    Ok(TypedTransaction::new().strict().only_if(&is_present))
}
