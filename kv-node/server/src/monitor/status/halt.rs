//! Describes log entries in the words of Redis, for an operator whose nodes have
//! [halted](kv_repl::health::Health::halt) at one.

use kv_store::Op;
use kv_store::transactions::Failure;
use kv_store::unstable::{Effect, OpExt};

use crate::command::spec::quote;

/// Most names of commands, and most keys, in a description.
const SHOWN_COUNT_MAX: usize = 5;
const KEY_BYTES_SHOWN_MAX: usize = 64;

/// The commands in an encoded op, such as `transaction: COPY, 400 x ZRANGESTORE`.
pub(crate) fn commands_of(command: &[u8]) -> String {
    let Ok(op) = Op::decode(command) else { return "an unknown command".to_owned() };
    let (form, ops) = match if let Op::UnderRules { op, .. } = op { *op } else { op } {
        Op::Transaction { then, failure: Failure::UndoWithoutMemoryLimit, .. } => ("script: ", then),
        Op::Transaction { then, .. } => ("transaction: ", then),
        Op::Part { number: 0, is_last: true, ops } => ("script: ", ops),
        Op::Part { ops, .. } => ("part of a script: ", ops),
        op => ("", vec![op]),
    };
    let mut counts: Vec<(&str, usize)> = Vec::new();
    for name in ops.iter().map(Op::command_name) {
        match counts.iter_mut().find(|(other, _)| *other == name) {
            Some((_, count)) => *count += 1,
            None => counts.push((name, 1)),
        }
    }
    let shown = |&(name, count): &(&str, usize)| if count > 1 { format!("{count} x {name}") } else { name.to_owned() };
    format!("{form}{}", first_few(counts.iter().map(shown)))
}

/// The same with the first keys that it may change.
pub(crate) fn describe(command: &[u8]) -> String {
    let mut keys = Vec::new();
    Op::decode(command).iter().for_each(|op| {
        op.for_each_effect(&mut |effect| match effect {
            Effect::Key(_, key, _) if keys.len() <= SHOWN_COUNT_MAX && !keys.contains(&key) => keys.push(key),
            _ => {}
        });
    });
    let keys = first_few(keys.iter().map(|key| format!("{:?}", quote(key, KEY_BYTES_SHOWN_MAX))));
    format!("{}{}{keys}", commands_of(command), if keys.is_empty() { "" } else { " on " })
}

fn first_few(mut all: impl Iterator<Item = String>) -> String {
    let mut shown: Vec<String> = all.by_ref().take(SHOWN_COUNT_MAX).collect();
    shown.extend(all.next().map(|_| "...".to_owned()));
    shown.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_has_commands_and_keys_but_no_values() {
        let keys = [&b"a\n"[..], b"b", b"c", b"d", b"e", b"f"];
        let appends = keys.map(|key| Op::Append { key, value: b"secret" });
        let then = [Op::Clear].into_iter().chain(appends).collect();
        let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::GoOnWithinLimits };
        let command = op.encode().unwrap();
        assert_eq!(commands_of(&command), "transaction: FLUSHDB, 6 x APPEND");
        assert_eq!(describe(&command), r#"transaction: FLUSHDB, 6 x APPEND on "a\n", "b", "c", "d", "e", ..."#);
        assert_eq!(describe(&Op::ClearAll.encode().unwrap()), "FLUSHALL");
    }
}
