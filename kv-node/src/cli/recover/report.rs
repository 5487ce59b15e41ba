//! What a data directory has, for users and for scripts.

use std::fmt;
use std::path::Path;

use kv_node_util::hex::hex;
use kv_node_util::utc::Utc;
use kv_repl::NodeId;
use kv_repl::recovery::{RecoveryMember, RecoveryPlan};
use kv_repl::types::EntryId;
use serde_json::{Value, json};

use super::archived::Comparison;

pub(super) fn plan_to_json(plan: &RecoveryPlan, archive: &Comparison) -> Value {
    let member = |member: &RecoveryMember| json!({ "id": member.id.get(), "member": role(member), "peer_addrs": member.addresses });
    let lost = plan.lost.iter();
    json!({
        "id": plan.id.get(),
        "cluster_id": hex(&plan.cluster),
        "members": plan.members.iter().map(member).collect::<Vec<_>>(),
        "checkpoint": plan.checkpoint.map(|last| last.index.get()),
        "index": plan.last.index.get(),
        "term": plan.last.term.get(),
        "clock_ms": plan.clock_ms,
        "committed": plan.committed.get(),
        "log_last": plan.log_last.index.get(),
        "lost": lost.map(|lost| json!([lost.first.get(), lost.last.map(|last| last.get())])).collect::<Vec<_>>(),
        "fatal": plan.fatal.map(|fatal| fatal.get()),
        "given_up_logs": plan.given_up_logs,
        "diverged": plan.is_diverged,
        "archive": archive.to_json(),
    })
}

pub(super) fn recovered_to_json(id: NodeId, last: EntryId, old_files: &Path) -> Value {
    json!({ "id": id.get(), "index": last.index.get(), "term": last.term.get(), "old_files": old_files })
}

fn role(member: &RecoveryMember) -> &'static str {
    if member.is_voter { "voter" } else { "learner" }
}

/// A plan as text.
pub(super) struct Shown<'a> {
    pub(super) plan: &'a RecoveryPlan,
    pub(super) archive: &'a Comparison,
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = self.plan;
        writeln!(f, "node        {} of cluster {}", plan.id, hex(&plan.cluster))?;
        for member in &plan.members {
            let addresses =
                if member.addresses.is_empty() { "address unknown" } else { &member.addresses.join(" or ") };
            writeln!(f, "member      {}, {}, {addresses}", member.id, role(member))?;
        }
        match plan.checkpoint {
            Some(EntryId { index, term, .. }) => writeln!(f, "checkpoint  index {index}, term {term}")?,
            None => writeln!(f, "checkpoint  none")?,
        }
        let EntryId { index, term } = plan.last;
        writeln!(f, "last entry  index {index}, term {term}, {}", Utc(plan.clock_ms))?;
        writeln!(f, "committed   at least up to index {}", plan.committed)?;
        plan.lost.iter().try_for_each(|lost| writeln!(f, "damage      {lost}"))?;
        writeln!(f, "archive     {}", self.archive)?;
        writeln!(f)?;
        self.show_losses(f)?;
        write!(
            f,
            "If other directories survive, run this command on each, and recover the one with the newest last entry: \
             the highest term, then the highest index."
        )
    }
}

impl Shown<'_> {
    fn show_losses(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RecoveryPlan { last, committed, log_last, lost, fatal, given_up_logs, is_diverged, .. } = self.plan;
        writeln!(f, "kv-node recover apply keeps the effect of every entry up to {}.", last.index)?;
        if let Some(fatal) = fatal {
            writeln!(
                f,
                "The node has halted at entry {fatal}. Recovery tries it again, and may die there. To discard it and \
                 all later ones, up to entry {}, add --give-up-from {fatal}. If another node has applied them, they \
                 may have been acknowledged to clients.",
                log_last.index,
            )?;
        }
        if let Some(lost) = lost.first() {
            writeln!(
                f,
                "The log is corrupt after that. Entry {first} and all later ones must be discarded with \
                 --give-up-from {first}. The log goes up to entry {}. Some of these entries {} acknowledged to \
                 clients.",
                log_last.index.max(lost.first),
                if *committed > last.index { "were" } else { "may have been" },
                first = lost.first,
            )?;
        }
        if *committed < last.index {
            writeln!(
                f,
                "Entries {} to {} may or may not have been acknowledged to clients. They are kept.",
                committed.next(),
                last.index
            )?;
        }
        writeln!(f, "Entries after {} that only other nodes had are lost.", log_last.index.max(last.index))?;
        for log in given_up_logs {
            writeln!(
                f,
                "{} may have later entries: the node set this log aside. To use it, move the `log` directory away \
                 and rename this one to `log`.",
                log.display()
            )?;
        }
        if *is_diverged {
            writeln!(f, "This node's state had diverged from the majority's. Prefer another directory.")?;
        }
        Ok(())
    }
}
