//! Replicates the ops of this node.

use std::mem;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::WriteError;
use kv_repl::unstable::{OwnedCommand, Ownership, write_owned};
use kv_store::unstable::{UNDER_RULES_BYTES_MAX, write_under};
use kv_store::{Index, Op, Outcome};

use super::{Replication, errors};
use crate::node::startup::rollback::Guard;

/// The outcome of an op and the index of its entry, or why it has none.
pub(crate) type WriteResult = Result<(Outcome, Index), WriteError>;

impl Replication {
    /// Replicates ops in this order, which were checked against the rules of this version. Their
    /// outcome is [`Outcome::OtherRules`] if others were in force: then this is that of all later
    /// ones too. With an ownership for each op, every node keeps its outcome.
    pub(crate) async fn write(
        &self,
        mut ops: Vec<Bytes>,
        owners: Option<Vec<Ownership>>,
        rules: Index,
    ) -> Vec<WriteResult> {
        if ops.is_empty() {
            return Vec::new();
        }
        if self.is_bootstrapping() || self.rollback_guard() == Guard::Held {
            return vec![Err(WriteError::NoLeader); ops.len()];
        }
        if self.is_worth_preparing(&ops[0]) {
            Box::pin(self.prepare_everywhere(&ops[0])).await;
        }

        if let Some(owners) = owners {
            let replica = self.backend.replica().expect("only a replica has owned commands");
            let commands = ops.into_iter().zip(owners).map(|(op, ownership)| owned(&op, &ownership, rules));
            return write_owned(replica, commands.collect()).await;
        }
        if rules != Index::ZERO {
            put_under(rules, &mut ops);
        }
        self.backend.submit_with_indexes(ops).await
    }

    /// [Writes](Replication::write) ops, and returns an outcome or an error reply for each.
    pub(crate) async fn submit(&self, ops: Vec<Bytes>, rules: Index) -> Vec<Result<Outcome, Frame>> {
        self.outcomes_of(self.write(ops, None, rules).await)
    }

    pub(crate) fn outcomes_of(&self, written: Vec<WriteResult>) -> Vec<Result<Outcome, Frame>> {
        let refuse = |error| errors::write_error(self, error);
        written.into_iter().map(|result| result.map(|(outcome, _)| outcome).map_err(refuse)).collect()
    }

    /// Advances the replicated clock. Only an entry can say that time has passed, and this one
    /// changes nothing else.
    pub(crate) async fn advance_clock(&self, users: Index) -> Result<(), Frame> {
        let op = Op::Get { key: b"" }.encode().expect("within all limits");
        self.submit(vec![op.into()], users).await.remove(0).map(drop)
    }
}

/// The indexes of the entries of those ops that have one.
pub(crate) fn entries_of(written: &[WriteResult]) -> impl Iterator<Item = Index> {
    written.iter().flatten().map(|(_, index)| *index)
}

/// Makes the ops name their rules. They then share one allocation.
fn put_under(rules: Index, ops: &mut [Bytes]) {
    let mut all = Vec::with_capacity(ops.iter().map(|op| op.len() + UNDER_RULES_BYTES_MAX).sum());
    let mut lengths = Vec::with_capacity(ops.len());
    for op in ops.iter_mut() {
        let start = all.len();
        write_under(rules, &mem::take(op), &mut all);
        lengths.push(all.len() - start);
    }

    let mut all = Bytes::from(all);
    for (op, length) in ops.iter_mut().zip(lengths) {
        *op = all.split_to(length);
    }
}

fn owned(op: &[u8], ownership: &Ownership, rules: Index) -> OwnedCommand {
    OwnedCommand::new(ownership, op.len() + UNDER_RULES_BYTES_MAX, |out| match rules {
        Index::ZERO => out.extend_from_slice(op),
        rules => write_under(rules, op, out),
    })
}
