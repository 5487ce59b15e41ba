//! What serves only a cluster below the newest level. Until it is upgraded, a node may know only
//! the commands of release 0.1.1 or the forms of release 0.1.3, and its store may lack ops.

use bytes::Bytes;
use kv_store::description::is_expiry;
use kv_store::{CollectionOp, Effect, Mutation, Op, Outcome, Space, Store};

use super::catalog;
use crate::auth::users::restricts_databases;
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::levels::Feature;
use crate::spec::{CommandError, is_absent};

/// For a form that release 0.1.3 takes for a syntax error. By itself, it is parsed only by the
/// client's node. A leader of that release would run the rest of its transaction or script without
/// it, so there it is refused until the upgrade is complete.
pub(super) fn allow_newer_form(client: &Client) -> Result<(), CommandError> {
    if client.in_transaction_or_script { client.node.replication.require(Feature::NewerForms) } else { Ok(()) }
}

/// Whether the cluster does not know an op yet, but can do without it.
pub(super) fn must_lower(node: &Node, op: &[u8]) -> bool {
    !node.replication.knows(op) && Op::decode(op).is_ok_and(|op| can_lower(&op, node.backend.level()))
}

/// Whether a job replicates an op in [another form](lower), because the cluster does not know it.
pub(crate) fn is_lowered(op: &Op<'_>, level: u16) -> bool {
    level < Store::LEVEL_MAX && op.level() > level && can_lower(op, level)
}

/// Encodes ops of this level that do what `op` has done on a job's copy of the state. Returns false
/// if only the final values of its keys can describe that.
pub(crate) fn lower(
    op: &Op<'_>,
    outcome: &Outcome,
    mutations: &[Mutation],
    level: u16,
    now_ms: u64,
    keep: &mut dyn FnMut(Bytes),
) -> bool {
    // The mutations have the expiry time of this copy, which is later on the replicas.
    if let Some(ops) = op.without_condition(outcome) {
        for op in ops {
            keep(op.encode().expect("it is no longer").into());
        }
        return true;
    }

    let mut changes = mutations.iter().filter(|mutation| !is_expiry(mutation));
    Feature::NewerCommands.exists_at(level)
        && changes.all(|change| change.for_each_op(now_ms, &mut |op| op.encode().map(|op| keep(op.into()))).is_ok())
}

/// Whether a cluster at this level can do without an op that it does not know: every leader has its
/// command, and the ops of that level can describe its result.
fn can_lower(op: &Op<'_>, level: u16) -> bool {
    if Feature::NewerCommands.exists_at(level) {
        let op = if let Op::InSpace { op, .. } = op { op } else { op };
        return matches!(
            op,
            Op::Rebuild { .. } | Op::Collection { op: CollectionOp::HyperLogLog(_) | CollectionOp::Conditional(_), .. }
        );
    }
    // It may change only strings in database 0.
    let mut can_lower = match op {
        Op::Rebuild { ops, .. } => matches!(ops[..], [Op::Put { .. }]),
        _ => !matches!(op, Op::InSpace { .. } | Op::Collection { .. }),
    };
    op.for_each_effect(&mut |effect| {
        can_lower &=
            matches!(effect, Effect::Key(Space::ZERO, ..) | Effect::Range(Space::ZERO, ..) | Effect::AllSpaces);
    });
    can_lower
}

/// Whether an op is newer than the executor, which ran its command in release 0.1.2.
pub(super) fn replaces_job(op: &[u8]) -> bool {
    Op::level_of(op) > Feature::NewerCommands.level()
}

/// Whether the memory limit could refuse some ops of a transaction and let others pass, because the
/// cluster is not upgraded yet. The executor decides for all of them at every level.
pub(super) fn may_be_split(node: &Node) -> bool {
    !node.replication.has(Feature::WholeTransactions)
        && node.backend.with_state(|view| view.memory_limit_bytes().is_some())
}

/// The level that the cluster certainly has, among those that differ in what a value can keep.
pub(super) fn known_level(client: &Client) -> u16 {
    let features = [Feature::PortableIdempotency, Feature::Redis8Commands];
    let newest = features.into_iter().find(|feature| client.node.replication.has(*feature));
    newest.unwrap_or(Feature::NewerCommands).level()
}

/// What the cluster needs to store a rule, if not every release accepts it.
pub(super) fn feature_of(rule: &[u8]) -> Option<Feature> {
    if restricts_databases(rule) {
        return Some(Feature::DatabaseRules);
    }
    let is_new = |name: String| catalog().find_any(name.as_bytes()).is_some_and(|command| command.since == "0.1.4");
    if names_in(rule).any(is_new) {
        return Some(Feature::PortableIdempotency);
    }
    lacks_rule(rule).then_some(Feature::NewerCommands)
}

/// Whether an ACL rule or selector names a command or category that only later releases accept.
fn lacks_rule(rule: &[u8]) -> bool {
    names_in(rule).any(|name| !catalog().find_any(name.as_bytes()).is_some_and(|command| command.is_in_0_1_1))
}

/// The commands, and the categories of modules, that an ACL rule or selector names.
fn names_in(rule: &[u8]) -> impl Iterator<Item = String> {
    let rules = match rule {
        [b'(', rules @ .., b')'] => rules.split(|byte| *byte == b' ').collect(),
        _ => vec![rule],
    };
    rules.into_iter().filter_map(name_in)
}

fn name_in(rule: &[u8]) -> Option<String> {
    let [b'+' | b'-', name @ ..] = rule else { return None };
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    // What follows the bar is a subcommand, or else a first argument, as in `+select|0`.
    let names = [Some(name.as_str()), name.split_once('|').map(|(command, _)| command)];
    let is_accepted = |name: &&str| catalog().find_any(name.as_bytes()).is_some() || is_absent(name);
    names.into_iter().flatten().find(is_accepted).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::lacks_rule;

    #[test]
    fn rules_that_an_earlier_release_would_drop_are_recognized() {
        for rule in ["-MONITOR", "-function", "+client|tracking", "+hget|a", "-debug", "-@json", "(~a +get +hset)"] {
            assert!(lacks_rule(rule.as_bytes()), "{rule}");
        }
        for rule in ["on", "-get", "+client|id", "+select|0", "-@hash", "+nope", ">a -monitor", "(~a +get)"] {
            assert!(!lacks_rule(rule.as_bytes()), "{rule}");
        }
    }
}
