//! Which replies may differ, and how. All others must be equal byte for byte.

use crate::cluster::resp::{Reply, Request};

/// When two different replies count as the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// If they have the same elements, in any order.
    SameSet,
    /// If they have the same fields or members with the same values, in any order.
    SamePairs,
    /// If they are equal but for the sign of the score 0.
    SameButForZero,
    /// If the numbers are so close to each other, because the clocks of the servers differ.
    Near(i64),
    /// If they are equal but for times, and for the numbers of a radix tree.
    SameButForTimes,
    /// If Redis has stopped at the key, and the server at an invalid argument.
    ArgumentsFirst,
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
    ("httl", Rule::Near(100)),
    ("hpttl", Rule::Near(100_000)),
    ("hexpiretime", Rule::Near(100)),
    ("hpexpiretime", Rule::Near(100_000)),
    ("xinfo", Rule::SameButForTimes),
    ("xpending", Rule::SameButForTimes),
    ("xinfo|help", Rule::NoErrors),
    ("xgroup|help", Rule::NoErrors),
    ("keys", Rule::SameSet),
    ("scan", Rule::SameSet),
    ("hkeys", Rule::SameSet),
    ("hvals", Rule::SameSet),
    ("smembers", Rule::SameSet),
    ("sunion", Rule::SameSet),
    ("sinter", Rule::SameSet),
    ("sdiff", Rule::SameSet),
    ("spop", Rule::SameSet),
    ("sscan", Rule::SameSet),
    ("hgetall", Rule::SamePairs),
    ("hscan", Rule::SamePairs),
    ("zscan", Rule::SamePairs),
    ("hrandfield", Rule::SameKind),
    ("srandmember", Rule::SameKind),
    ("zrandmember", Rule::SameKind),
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
    ("zadd", Rule::SameButForZero),
];

/// Whether a request got the same reply from both, as far as it must.
pub(crate) fn agree(request: &Request, redis: &Reply, kv: &Reply) -> bool {
    let name = String::from_utf8_lossy(&request[0]).to_lowercase();
    let sub = request.get(1).map(|sub| format!("{name}|{}", String::from_utf8_lossy(sub).to_lowercase()));
    // What `ZADD` stores shows in the replies of all commands on sorted sets.
    let has_scores = name.starts_with('z') || name.starts_with("bz");
    let is_meant = |meant: &str| meant == name || sub.as_deref() == Some(meant) || (meant == "zadd" && has_scores);
    let mut rules = UNPREDICTABLE.iter().chain(DIFFERENT).filter(|(meant, _)| is_meant(meant));
    let checks_key_first = name.starts_with('x')
        || name.starts_with('h') && ["expire", "ttl", "persist"].iter().any(|part| name.contains(part));
    // Valkey has this form, and is compared in it.
    let is_newer = name == "bitcount" && request.len() == 3 && redis.is_error();
    redis == kv
        || is_newer
        || checks_key_first && Rule::ArgumentsFirst.holds(redis, kv)
        || rules.any(|(_, rule)| rule.holds(redis, kv))
}

impl Rule {
    fn holds(self, redis: &Reply, kv: &Reply) -> bool {
        match self {
            Rule::SameSet => sorted(redis) == sorted(kv),
            Rule::SamePairs => sorted_pairs(&unsigned_zeros(redis)) == sorted_pairs(&unsigned_zeros(kv)),
            Rule::SameButForZero => unsigned_zeros(redis) == unsigned_zeros(kv),
            Rule::Near(distance) => match (redis.integer(), kv.integer()) {
                (Some(redis), Some(kv)) => redis > 0 && kv > 0 && redis.abs_diff(kv) <= distance.unsigned_abs(),
                _ => {
                    !redis.items().is_empty()
                        && kind(redis) == kind(kv)
                        && redis.items().iter().zip(kv.items()).all(|(a, b)| a == b || self.holds(a, b))
                }
            },
            Rule::SameButForTimes => without_times(redis) == without_times(kv),
            Rule::ArgumentsFirst => {
                let about_key = ["-WRONGTYPE", "-NOGROUP", "-ERR no such key", "-ERR The XGROUP subcommand", ":0"];
                let is_about_key = |reply| about_key.iter().any(|start| format!("{reply:?}").starts_with(start));
                is_about_key(redis) && kv.is_error() && !is_about_key(kv)
            }
            Rule::NoErrors => !redis.is_error() && !kv.is_error(),
            Rule::SameKind => !redis.is_error() && kind(redis) == kind(kv),
            Rule::MayRefuse => kv.is_error() && !redis.is_error(),
        }
    }
}

/// Rounds times, in milliseconds, to tell only none, a day and the present apart.
fn without_times(reply: &Reply) -> Reply {
    let Reply::Many(kind, items) = reply else { return reply.clone() };
    // The time of a pending entry comes before its last number.
    let is_pending = matches!(items[..], [Reply::Bulk(..), .., Reply::Line(_), Reply::Line(_)]) && items.len() <= 4;
    let item = |(at, item): (usize, &Reply)| {
        let name = at.checked_sub(1).and_then(|before| items[before].text()).unwrap_or_default();
        let is_time =
            is_pending && at + 2 == items.len() || name.ends_with("-time") || name == "idle" || name == "inactive";
        match item.integer() {
            Some(ms @ 0..) if is_time => {
                Reply::Line(format!("about {}", (ms / 10_000_000).checked_ilog10().map_or(0, |digits| digits + 1)))
            }
            Some(_) if name.starts_with("radix-tree") => Reply::Line(String::new()),
            _ => without_times(item),
        }
    };
    Reply::Many(*kind, items.iter().enumerate().map(item).collect())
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

/// Sorts the pairs of a reply, which may come after a cursor.
fn sorted_pairs(reply: &Reply) -> Reply {
    let Reply::Many(kind, items) = reply else { return reply.clone() };
    let items: Vec<Reply> = items.iter().map(sorted_pairs).collect();
    let mut pairs: Vec<&[Reply]> = items.chunks(2).collect();
    pairs.sort();
    Reply::Many(*kind, pairs.concat())
}

fn unsigned_zeros(reply: &Reply) -> Reply {
    match reply {
        Reply::Line(line) if line == ",-0" => Reply::Line(",0".to_owned()),
        Reply::Bulk(kind, bytes) if bytes == b"-0" => Reply::Bulk(*kind, b"0".to_vec()),
        Reply::Many(kind, items) => Reply::Many(*kind, items.iter().map(unsigned_zeros).collect()),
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
