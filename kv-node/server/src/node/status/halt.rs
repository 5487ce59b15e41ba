//! Describes log entries in the words of Redis, for an operator whose nodes have
//! [halted](kv_repl::Replica::halt) at one.

use kv_store::{
    CollectionOp, ConditionalOp, Effect, End, Failure, GroupOp, HashOp, ListOp, Op, ParkOp, SetOp, SetOperator,
    SortedSetOp, StreamOp,
};

use crate::spec::quote;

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
    for name in ops.iter().map(name_of) {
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

/// The best-known command that becomes this op.
fn name_of(op: &Op<'_>) -> &'static str {
    match op {
        Op::InSpace { op, .. } => name_of(op),
        Op::Collection { op, .. } => name_on_collection(op),
        Op::Put { .. } => "SET",
        Op::PutMany { .. } | Op::PutManyUntil { .. } => "MSET",
        Op::Delete { .. } | Op::DeleteRange { .. } => "DEL",
        Op::Take { .. } => "GETDEL",
        Op::Increment { .. } => "INCRBY",
        Op::IncrementDecimal { .. } => "INCRBYFLOAT",
        Op::Append { .. } => "APPEND",
        Op::SetRange { .. } => "SETRANGE",
        Op::ChangeBits { .. } => "BITFIELD",
        Op::CombineBits { .. } => "BITOP",
        Op::SetDeadline { .. } | Op::ExpireIn { .. } => "EXPIRE",
        Op::Copy { remove_source: true, .. } => "RENAME",
        Op::CopyToSpace { remove_source: true, .. } => "MOVE",
        Op::Copy { .. } | Op::CopyToSpace { .. } => "COPY",
        Op::Rebuild { .. } => "RESTORE",
        Op::Get { .. } | Op::GetElements { .. } | Op::GetRange { .. } | Op::Scan { .. } | Op::Clock => "a read",
        Op::Clear => "FLUSHDB",
        Op::ClearAll => "FLUSHALL",
        Op::SwapSpaces { .. } => "SWAPDB",
        Op::Publish { .. } => "PUBLISH",
        Op::Evict { .. } => "an eviction",
        Op::SetMemoryLimit { .. } | Op::SetSetting { .. } => "a change of settings",
        _ => "another write",
    }
}

fn name_on_collection(op: &CollectionOp<'_>) -> &'static str {
    let by_end = |end: &End, [front, back]: [&'static str; 2]| if *end == End::Front { front } else { back };
    let by_operator = |operator: SetOperator, names: [&'static str; 3]| names[operator as usize];
    match op {
        CollectionOp::Hash(HashOp::Set { .. }) => "HSET",
        CollectionOp::Hash(HashOp::Remove { .. }) => "HDEL",
        CollectionOp::Hash(HashOp::Take { .. }) => "HGETDEL",
        CollectionOp::Hash(HashOp::SetUntil { .. }) => "HSETEX",
        CollectionOp::Hash(HashOp::GetUntil { .. }) => "HGETEX",
        CollectionOp::Hash(HashOp::Expire { .. }) => "HEXPIRE",
        CollectionOp::Hash(HashOp::Increment { .. } | HashOp::IncrementDecimal { .. }) => "HINCRBY",
        CollectionOp::List(ListOp::Push { end, .. }) => by_end(end, ["LPUSH", "RPUSH"]),
        CollectionOp::List(ListOp::Pop { end, .. }) => by_end(end, ["LPOP", "RPOP"]),
        CollectionOp::List(ListOp::Move { .. }) => "LMOVE",
        CollectionOp::List(ListOp::Replace { .. }) => "LSET",
        CollectionOp::List(ListOp::Insert { .. }) => "LINSERT",
        CollectionOp::List(ListOp::Remove { .. }) => "LREM",
        CollectionOp::List(ListOp::Trim { .. }) => "LTRIM",
        CollectionOp::Set(SetOp::Add { .. }) => "SADD",
        CollectionOp::Set(SetOp::Remove { .. }) => "SREM",
        CollectionOp::Set(SetOp::Pop { .. }) => "SPOP",
        CollectionOp::Set(SetOp::Move { .. }) => "SMOVE",
        CollectionOp::Set(SetOp::Combine { operator, .. }) => {
            by_operator(*operator, ["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"])
        }
        CollectionOp::SortedSet(SortedSetOp::Add { .. }) => "ZADD",
        CollectionOp::SortedSet(SortedSetOp::Increment { .. }) => "ZINCRBY",
        CollectionOp::SortedSet(SortedSetOp::Remove { .. }) => "ZREM",
        CollectionOp::SortedSet(SortedSetOp::RemoveRange(_)) => "ZREMRANGE",
        CollectionOp::SortedSet(SortedSetOp::Pop { end, .. }) => by_end(end, ["ZPOPMIN", "ZPOPMAX"]),
        CollectionOp::SortedSet(SortedSetOp::Combine(all) | SortedSetOp::Tally(all)) => {
            by_operator(all.operator, ["ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"])
        }
        CollectionOp::SortedSet(SortedSetOp::Select { .. }) => "ZRANGESTORE",
        CollectionOp::Stream {
            op: StreamOp::Add { .. } | StreamOp::AddWith { .. } | StreamOp::AddAnew { .. }, ..
        } => "XADD",
        CollectionOp::Stream { op: StreamOp::Trim(_) | StreamOp::TrimWith(..), .. } => "XTRIM",
        CollectionOp::Stream { op: StreamOp::Remove { .. } | StreamOp::Discard { .. }, .. } => "XDEL",
        CollectionOp::Stream { op: StreamOp::Group { op, .. }, .. } => match op {
            GroupOp::Read { .. } | GroupOp::ReadOrClaim { .. } => "XREADGROUP",
            GroupOp::Release { .. } => "XNACK",
            GroupOp::Acknowledge { .. } => "XACK",
            GroupOp::Claim { .. } | GroupOp::ClaimIdle { .. } => "XCLAIM",
            _ => "XGROUP",
        },
        CollectionOp::HyperLogLog(_) => "PFADD",
        CollectionOp::Conditional(ConditionalOp::Put { .. }) => "SET",
        CollectionOp::Conditional(ConditionalOp::Delete(_)) => "DELEX",
        CollectionOp::Conditional(ConditionalOp::Increment(_)) => "INCREX",
        CollectionOp::Park(ParkOp::Pop { .. }) => "a blocking pop",
        _ => "another write",
    }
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
