//! What handlers ask about a cluster below the newest level. Until it is upgraded, a node may know
//! only the commands of release 0.1.1 or the forms of release 0.1.3.

use kv_store::Op;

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
