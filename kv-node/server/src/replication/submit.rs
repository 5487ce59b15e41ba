//! Replicates the ops of this node.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::WriteError;
use kv_repl::unstable::{OwnedCommand, Ownership, write_owned};
use kv_store::unstable::{UNDER_RULES_BYTES_MAX, write_under};
use kv_store::{Index, Op, Outcome};

use super::Replication;
use crate::node::startup::rollback::Guard;
use crate::replication::errors;

impl Replication {
    /// Replicates ops in this order, which were checked against the users of this version. Returns
    /// an outcome or an error reply for each. The outcome is [`Outcome::OtherRules`] if others were
    /// in force: then this is that of all later ones too.
    pub(crate) async fn submit(&self, ops: Vec<Bytes>, users: Index) -> Vec<Result<Outcome, Frame>> {
        self.submit_with_entries(ops, users, None).await
    }

    /// The same, and adds the indexes of their entries to `entries`.
    pub(crate) async fn submit_with_entries(
        &self,
        mut ops: Vec<Bytes>,
        users: Index,
        entries: Option<&mut Vec<Index>>,
    ) -> Vec<Result<Outcome, Frame>> {
        if ops.is_empty() {
            return Vec::new();
        }
        if self.is_bootstrapping() || self.rollback_guard() == Guard::Held {
            return vec![Err(errors::write_error(self, WriteError::NoLeader)); ops.len()];
        }
        if let Some(op) = ops.first().filter(|op| self.is_worth_preparing(op)) {
            Box::pin(self.prepare_everywhere(op)).await;
        }
        if users != Index::ZERO {
            ops.iter_mut().for_each(|op| *op = Op::encode_under(users, op).into());
        }
        let outcomes = match entries {
            None => self.backend.submit(ops).await,
            Some(entries) => {
                let results = self.backend.submit_with_indexes(ops).await;
                entries.extend(results.iter().flatten().map(|(_, index)| *index));
                results.into_iter().map(|result| result.map(|(outcome, _)| outcome)).collect()
            }
        };
        outcomes.into_iter().map(|outcome| outcome.map_err(|error| errors::write_error(self, error))).collect()
    }

    /// The same for the client of a proxy, with the ownership of each op.
    pub(crate) async fn submit_owned(
        &self,
        ops: Vec<Bytes>,
        ownerships: Vec<Ownership>,
        users: Index,
        entries: Option<&mut Vec<Index>>,
    ) -> Vec<Result<Outcome, Frame>> {
        if let Some(op) = ops.first().filter(|op| self.is_worth_preparing(op)) {
            Box::pin(self.prepare_everywhere(op)).await;
        }
        let owned = |(op, ownership): (Bytes, Ownership)| {
            let write = |out: &mut Vec<u8>| match users {
                Index::ZERO => out.extend_from_slice(&op),
                users => write_under(users, &op, out),
            };
            OwnedCommand::new(&ownership, op.len() + UNDER_RULES_BYTES_MAX, write)
        };

        let replica = self.backend.replica().expect("only a replica has owned commands");
        let results = write_owned(replica, ops.into_iter().zip(ownerships).map(owned).collect()).await;
        if let Some(entries) = entries {
            entries.extend(results.iter().flatten().map(|(_, index)| *index));
        }
        let refuse = |error| errors::write_error(self, error);
        results.into_iter().map(|result| result.map(|(outcome, _)| outcome).map_err(refuse)).collect()
    }

    /// Advances the replicated clock. Only an entry can say that time has passed, and this one
    /// changes nothing else.
    pub(crate) async fn advance_clock(&self, users: Index) -> Result<(), Frame> {
        let op = Op::Get { key: b"" }.encode().expect("within all limits");
        self.submit(vec![op.into()], users).await.remove(0).map(drop)
    }
}
