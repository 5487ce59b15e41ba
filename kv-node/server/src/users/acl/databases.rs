//! Which databases a selector allows, and which ones a request uses.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::parse_integer;
use kv_store::Space;

use super::Denied;
use super::text::RuleError;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Flags, Group, Spec};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Databases {
    All,
    Only(BTreeSet<i64>),
}

impl Databases {
    /// The databases of a rule `db=1,2`, from what follows the equals sign.
    pub(super) fn listed(list: &[u8]) -> Result<Databases, RuleError> {
        let number = |text: &[u8]| {
            let number: i64 = str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(RuleError::Syntax)?;
            if (0..=i32::MAX.into()).contains(&number) { Ok(number) } else { Err(RuleError::DatabaseOutOfRange) }
        };
        list.split(|byte| *byte == b',').map(number).collect::<Result<_, _>>().map(Databases::Only)
    }

    /// The rule that makes them; `None` for all, which needs no rule.
    pub(super) fn describe(&self) -> Option<String> {
        match self {
            Databases::All => None,
            Databases::Only(numbers) if numbers.is_empty() => Some("resetdbs".to_owned()),
            Databases::Only(numbers) => {
                Some(format!("db={}", numbers.iter().map(i64::to_string).collect::<Vec<_>>().join(",")))
            }
        }
    }

    /// Checks a request of a connection that has `selected` a database.
    pub(super) fn check(&self, command: &'static Spec, request: &[Bytes], selected: Space) -> Result<(), Denied> {
        let Databases::Only(allowed) = self else { return Ok(()) };
        let denied = || Denied::Database(Bytes::from_static(command.name.as_bytes()));
        let (uses_selected, named) = match command.reach {
            Reach::AllValues | Reach::AllDatabases => return Err(denied()),
            Reach::Databases => (false, request[1..].iter().collect()),
            Reach::KeysAndDatabases(named_in) => (true, named_in(request)),
            Reach::Prefix => (true, Vec::new()),
            _ => (is_on_keys(command), Vec::new()),
        };
        if uses_selected && !allowed.contains(&selected.get().into()) {
            return Err(denied());
        }
        // What is no number is refused for that.
        match named.into_iter().find(|name| parse_integer(name).is_some_and(|number| !allowed.contains(&number))) {
            Some(name) => Err(Denied::Database(name.clone())),
            None => Ok(()),
        }
    }
}

/// Whether a rule, or one within a selector, allows only some databases.
pub fn restricts_databases(rule: &[u8]) -> bool {
    let restricts = |word: &[u8]| matches!(&word.to_ascii_lowercase()[..], [b'd', b'b', b'=', ..] | b"resetdbs");
    match rule {
        [b'(', rules @ .., b')'] => rules.split(|byte| *byte == b' ').any(restricts),
        _ => restricts(rule),
    }
}

/// Shard channels are described like keys, but belong to no database.
fn is_on_keys(command: &Spec) -> bool {
    command.flags.intersects(Flags::WRITE | Flags::READONLY)
        || !command.keys.is_none() && command.group != Group::PubSub
}
