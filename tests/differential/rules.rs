//! Which replies may differ, and how. All others must be equal byte for byte.

use super::wire::{Reply, Request};

/// When two different replies count as the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// If they have the same elements, in any order.
    SameSet,
    /// If the numbers are so close to each other, because the clocks of the servers differ.
    Near(i64),
    /// If they are of the same kind: a text, a number, null, an error.
    SameKind,
    /// If neither is an error.
    NoErrors,
    /// If the server refuses what Redis answers.
    MayRefuse,
}

/// Replies that depend on the time, on chance, or on the order in which a server keeps its keys.
const UNPREDICTABLE: &[(&str, Rule)] = &[
    ("ttl", Rule::Near(100)),
    ("pttl", Rule::Near(100_000)),
    ("expiretime", Rule::Near(100)),
    ("pexpiretime", Rule::Near(100_000)),
    ("keys", Rule::SameSet),
    ("scan", Rule::SameSet),
    ("randomkey", Rule::SameKind),
    // Redis also sees expired keys until it removes them.
    ("dbsize", Rule::SameKind),
    ("memory|usage", Rule::NoErrors),
];

/// Where the server differs from Redis. `COMMAND DOCS` and `docs/commands.md` say how and why; a
/// test sees to it that they do.
pub(crate) const DIFFERENT: &[(&str, Rule)] = &[
    ("dump", Rule::SameKind),
    ("memory|usage", Rule::SameKind),
    ("object|encoding", Rule::SameKind),
    ("object|idletime", Rule::MayRefuse),
    ("object|refcount", Rule::SameKind),
    ("scan", Rule::MayRefuse),
    ("time", Rule::SameKind),
];

/// Whether a request got the same reply from both, as far as it must.
pub(crate) fn agree(request: &Request, redis: &Reply, kv: &Reply) -> bool {
    let name = String::from_utf8_lossy(&request[0]).to_lowercase();
    let sub = request.get(1).map(|sub| format!("{name}|{}", String::from_utf8_lossy(sub).to_lowercase()));
    let is_meant = |meant: &str| meant == name || sub.as_deref() == Some(meant);
    let mut rules = UNPREDICTABLE.iter().chain(DIFFERENT).filter(|(meant, _)| is_meant(meant));
    redis == kv || rules.any(|(_, rule)| rule.holds(redis, kv))
}

impl Rule {
    fn holds(self, redis: &Reply, kv: &Reply) -> bool {
        match self {
            Rule::SameSet => sorted(redis) == sorted(kv),
            Rule::Near(distance) => match (redis.integer(), kv.integer()) {
                (Some(redis), Some(kv)) => redis > 0 && kv > 0 && redis.abs_diff(kv) <= distance.unsigned_abs(),
                _ => false,
            },
            Rule::NoErrors => !redis.is_error() && !kv.is_error(),
            Rule::SameKind => !redis.is_error() && kind(redis) == kind(kv),
            Rule::MayRefuse => kv.is_error() && !redis.is_error(),
        }
    }
}

fn sorted(reply: &Reply) -> Reply {
    match reply {
        Reply::Many(kind, items) => {
            let mut items: Vec<Reply> = items.iter().map(sorted).collect();
            items.sort();
            Reply::Many(*kind, items)
        }
        other => other.clone(),
    }
}

fn kind(reply: &Reply) -> (u8, usize) {
    match reply {
        Reply::Line(line) => (line.as_bytes()[0], 0),
        Reply::Bulk(kind, _) => (*kind, 1),
        Reply::Many(kind, items) => (*kind, items.len()),
    }
}
