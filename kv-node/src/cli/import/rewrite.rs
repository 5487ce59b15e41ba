//! Turns a command that Redis has logged or replicated into commands for the cluster.
//!
//! Most stay as they are. Expiry times become absolute and [held](kv_node_rdb::held). Redis passes
//! on only what has taken effect, so conditions can be left out, also those of newer releases.

pub(super) mod json;

use std::cell::Cell;

use bytes::Bytes;
use kv_node_rdb::held::Hold;
use kv_node_rdb::ops::can_be_repeated;
use kv_node_resp::parse_integer;

use self::json::JsonModule;
use super::indexes::change::Change;
use super::shown;

/// `HSETEX KEEPTTL`, which is also how Redis 8 replicates `HINCRBYFLOAT`.
const SET_FIELDS_KEEPING_TTLS: &str = "\
for i = 1, #ARGV, 2 do
  local at = redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[i])[1]
  redis.call('HSET', KEYS[1], ARGV[i], ARGV[i + 1])
  if at > 0 then redis.call('HPEXPIREAT', KEYS[1], string.format('%.0f', at), 'FIELDS', 1, ARGV[i]) end
end";

/// The commands that can be divided among shards, each with the command for one key and the number
/// of its arguments. Redis passes `MSETNX` on only if it has set all keys.
pub(super) const DIVISIBLE: [(&str, &str, usize); 5] =
    [("DEL", "DEL", 1), ("UNLINK", "DEL", 1), ("MSET", "SET", 2), ("MSETNX", "SET", 2), ("JSON.MSET", "JSON.MSET", 3)];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rewritten {
    Nothing,
    Select(u64),
    /// If there are several, running the first ones twice does no harm: a batch may end among them.
    Commands(Vec<Vec<Bytes>>),
    /// Commands with an expiry time that the hold [postpones](Hold::postpones).
    Postponed(Vec<Vec<Bytes>>),
    /// It changes only how a stream recognizes repeated entries.
    Idempotency(Vec<Bytes>),
    /// It is loaded like a key of a snapshot, because its fields may have expiry times.
    Restore {
        key: Bytes,
        deadline_ms: Option<u64>,
        payload: Bytes,
    },
    Index(Change),
    Unfit(String),
}

/// `now_ms` is the start of a TTL. Only releases before Redis 7 pass these on.
pub(super) fn rewrite(command: Vec<Bytes>, now_ms: u64, hold: Hold, module: JsonModule) -> Rewritten {
    if let Some(commands) = module.rewrite(&command) {
        return Rewritten::Commands(commands);
    }
    if let Some(change) = Change::of(&command) {
        return Rewritten::Index(change);
    }
    let name = command[0].clone();
    let malformed = || Rewritten::Unfit(format!("the command {} has unexpected arguments", shown(&name)));
    let has_postponed = &Cell::new(false);
    match try_rewrite(&name.to_ascii_uppercase(), command, Clock { now_ms, hold, has_postponed }) {
        Some(Rewritten::Commands(commands)) if has_postponed.get() => Rewritten::Postponed(commands),
        rewritten => rewritten.unwrap_or_else(malformed),
    }
}

fn try_rewrite(name: &[u8], mut command: Vec<Bytes>, clock: Clock<'_>) -> Option<Rewritten> {
    let command = match (name, &command[1..]) {
        // Batches are transactions of their own. Messages are not data.
        (b"MULTI" | b"EXEC" | b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH", _) => return Some(Rewritten::Nothing),
        // This changes only a cache.
        (b"PFCOUNT", _) => return Some(Rewritten::Nothing),
        (b"XCFGSET", _) => return Some(Rewritten::Idempotency(command)),
        (b"XIDMPRECORD", [_, producer, message, _]) if !can_be_repeated(producer, message) => {
            return Some(Rewritten::Nothing);
        }
        (b"XIDMPRECORD", rest) => return Some(Rewritten::Idempotency([&["KV.XIDMPRECORD".into()], rest].concat())),
        (b"SELECT", [number]) => return Some(Rewritten::Select(parse_integer(number)?.try_into().ok()?)),
        (b"SET", [key, value, options @ ..]) if !options.is_empty() => {
            [vec!["SET".into(), key.clone(), value.clone()], clock.expiry_option(options)?].concat()
        }
        (b"SETEX" | b"PSETEX", [key, time, value]) => {
            let unit: &[u8] = if name == b"SETEX" { b"EX" } else { b"PX" };
            vec!["SET".into(), key.clone(), value.clone(), "PXAT".into(), clock.held(unit, time)?]
        }
        (b"MSETEX", [count, rest @ ..]) => {
            let (pairs, options) =
                rest.split_at_checked(usize::try_from(parse_integer(count)?).ok()?.checked_mul(2)?)?;
            [&command[..2], pairs, &clock.expiry_option(options)?].concat()
        }
        (b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT", [key, time, ..]) => {
            vec!["PEXPIREAT".into(), key.clone(), clock.held(unit_of(name), time)?]
        }
        // Here a condition may have held for some of the fields only.
        (b"HEXPIRE" | b"HPEXPIRE" | b"HEXPIREAT" | b"HPEXPIREAT", [key, time, rest @ ..]) => {
            [&["HPEXPIREAT".into(), key.clone(), clock.held(unit_of(&name[1..]), time)?], rest].concat()
        }
        (b"HGETDEL", [key, _, _, fields @ ..]) => [&["HDEL".into(), key.clone()], fields].concat(),
        (b"HSETEX", [key, rest @ ..]) => return set_fields(key, rest, clock).map(Rewritten::Commands),
        (b"RESTORE" | b"RESTORE-ASKING", [key, time, payload, options @ ..]) => {
            let unit: &[u8] = if options.iter().any(|word| is(word, "ABSTTL")) { b"PXAT" } else { b"PX" };
            let deadline_ms = if time == "0" { None } else { Some(clock.deadline_ms(unit, time)?) };
            return Some(Rewritten::Restore { key: key.clone(), deadline_ms, payload: payload.clone() });
        }
        // A later `EVALSHA` may be run by another node.
        (b"EVAL", [script, ..]) => {
            return Some(Rewritten::Commands(vec![vec!["SCRIPT".into(), "LOAD".into(), script.clone()], command]));
        }
        // The cluster may have the library already, for example from an earlier attempt.
        (b"FUNCTION", [action, source]) if is(action, "LOAD") => {
            vec!["FUNCTION".into(), "LOAD".into(), "REPLACE".into(), source.clone()]
        }
        (b"FUNCTION", [action, payload, policy @ ..])
            if is(action, "RESTORE") && policy.iter().all(|word| is(word, "APPEND")) =>
        {
            vec!["FUNCTION".into(), "RESTORE".into(), payload.clone(), "REPLACE".into()]
        }
        (b"XADD", _) => return add_entry(command),
        (b"XTRIM", _) => {
            remove_stream_options(&mut command)?;
            command
        }
        _ => command,
    };
    Some(Rewritten::Commands(vec![command]))
}

/// Whether Redis may have sent a command of this name for an expiry or an eviction.
pub(super) fn is_removal(name: &[u8]) -> bool {
    ["DEL", "UNLINK", "HDEL"].iter().any(|removal| is(name, removal))
}

pub(super) fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

/// The option of `SET` that has the same kind of time as a command of the `EXPIRE` family.
fn unit_of(name: &[u8]) -> &'static [u8] {
    match name {
        b"EXPIRE" => b"EX",
        b"PEXPIRE" => b"PX",
        b"EXPIREAT" => b"EXAT",
        _ => b"PXAT",
    }
}

#[derive(Clone, Copy)]
struct Clock<'a> {
    now_ms: u64,
    hold: Hold,
    has_postponed: &'a Cell<bool>,
}

impl Clock<'_> {
    fn deadline_ms(self, unit: &[u8], time: &[u8]) -> Option<u64> {
        let time = parse_integer(time)?;
        let ms = if unit.starts_with(b"EX") { time.saturating_mul(1000) } else { time };
        let start_ms = if unit.ends_with(b"AT") { 0 } else { self.now_ms };
        Some(start_ms.saturating_add_signed(ms))
    }

    fn held(self, unit: &[u8], time: &[u8]) -> Option<Bytes> {
        let deadline_ms = self.deadline_ms(unit, time)?;
        if self.hold.postpones(deadline_ms) {
            self.has_postponed.set(true);
        }
        Some(self.hold.stored(deadline_ms).to_string().into())
    }

    /// Of the options of `SET` and its like, the one about the expiry time.
    fn expiry_option(self, options: &[Bytes]) -> Option<Vec<Bytes>> {
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match &option.to_ascii_uppercase()[..] {
                unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT") => {
                    return Some(vec!["PXAT".into(), self.held(unit, options.next()?)?]);
                }
                b"KEEPTTL" => return Some(vec!["KEEPTTL".into()]),
                b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" => _ = options.next()?,
                b"NX" | b"XX" | b"GET" | b"FNX" | b"FXX" => {}
                _ => return None,
            }
        }
        Some(Vec::new())
    }
}

/// `HSETEX key options FIELDS count field value ...` of Redis 8 and Valkey 9.
fn set_fields(key: &Bytes, rest: &[Bytes], clock: Clock<'_>) -> Option<Vec<Vec<Bytes>>> {
    let (before, from_fields) = rest.split_at(rest.iter().position(|word| is(word, "FIELDS"))?);
    let (count, rest) = from_fields[1..].split_first()?;
    let (pairs, after) = rest.split_at_checked(usize::try_from(parse_integer(count)?).ok()?.checked_mul(2)?)?;
    let set = [&["HSET".into(), key.clone()], pairs].concat();
    Some(match &clock.expiry_option(&[before, after].concat())?[..] {
        [] => vec![set],
        [_, deadline] => {
            let start = ["HPEXPIREAT".into(), key.clone(), deadline.clone(), "FIELDS".into(), count.clone()];
            vec![set, start.into_iter().chain(pairs.iter().step_by(2).cloned()).collect()]
        }
        _ => vec![[&["EVAL".into(), SET_FIELDS_KEEPING_TTLS.into(), "1".into(), key.clone()], pairs].concat()],
    })
}

fn add_entry(mut plain: Vec<Bytes>) -> Option<Rewritten> {
    let (once, id_at) = remove_stream_options(&mut plain)?;
    let is_repeatable = match &once[..] {
        [] => false,
        // Redis logs a repetition too, which has added nothing and so has got no id.
        _ if plain.get(id_at)? == "*" => return Some(Rewritten::Nothing),
        [_, producer, message] => can_be_repeated(producer, message),
        // The message of `IDMPAUTO` is a short hash.
        [.., producer] => can_be_repeated(producer, b"hash"),
    };
    if !is_repeatable {
        return Some(Rewritten::Commands(vec![plain]));
    }
    let with_key = [&["KV.XADD".into(), plain[1].clone()], &once[..], &plain[2..]].concat();
    Some(Rewritten::Commands(vec![with_key]))
}

/// Redis makes a trim exact before it passes it on, but leaves its `LIMIT`, which a client may not
/// send then. `KEEPREF` is the default. Returns the words of `IDMP` or `IDMPAUTO`, which it removes
/// too, and the place after the options.
fn remove_stream_options(command: &mut Vec<Bytes>) -> Option<(Vec<Bytes>, usize)> {
    let mut once = Vec::new();
    let mut at = 2;
    while let Some(option) = command.get(at) {
        let (kept, removed) = match &option.to_ascii_uppercase()[..] {
            b"MAXLEN" | b"MINID" => (if matches!(&command.get(at + 1)?[..], b"=" | b"~") { 3 } else { 2 }, 0),
            b"NOMKSTREAM" | b"DELREF" | b"ACKED" => (1, 0),
            b"KEEPREF" => (0, 1),
            b"LIMIT" | b"IDMPAUTO" => (0, 2),
            b"IDMP" => (0, 3),
            _ => break,
        };
        let is_once = is(option, "IDMP") || is(option, "IDMPAUTO");
        let words: Vec<Bytes> = command.drain(at..command.len().min(at + removed)).collect();
        if is_once {
            once = words;
        }
        at += kept;
    }
    Some((once, at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn deadlines_are_held_and_conditions_dropped() {
        for (command, expected) in [
            ("set k v nx ex 2", "SET k v PXAT @"),
            ("SET k v IFEQ EX KEEPTTL", "SET k v KEEPTTL"),
            ("SETEX k 2 v", "SET k v PXAT @"),
            ("PSETEX k 2000 v", "SET k v PXAT @"),
            ("MSETEX 1 k v XX EXAT 3", "MSETEX 1 k v PXAT @"),
            ("EXPIRE k 2", "PEXPIREAT k @"),
            ("PEXPIREAT k 3000 GT", "PEXPIREAT k @"),
            ("HPEXPIREAT k 3000 GT FIELDS 1 f", "HPEXPIREAT k @ GT FIELDS 1 f"),
            ("HSETEX k FNX PXAT 3000 FIELDS 2 f v g w", "HSET k f v g w; HPEXPIREAT k @ FIELDS 2 f g"),
            ("XADD k KEEPREF MAXLEN = 5 LIMIT 9 1-1 LIMIT v", "XADD k MAXLEN = 5 1-1 LIMIT v"),
            ("EVAL return 0", "SCRIPT LOAD return; EVAL return 0"),
            ("function load text", "FUNCTION LOAD REPLACE text"),
            ("FUNCTION RESTORE dump", "FUNCTION RESTORE dump REPLACE"),
            ("FUNCTION RESTORE dump FLUSH", "FUNCTION RESTORE dump FLUSH"),
            ("RPUSH k EX 1", "RPUSH k EX 1"),
        ] {
            let expected =
                expected.replace('@', &Hold::Shift.stored(3000).to_string()).split("; ").map(words).collect();
            assert_eq!(
                rewrite(words(command), 1000, Hold::Shift, JsonModule::Redis8),
                Rewritten::Commands(expected),
                "{command}"
            );
        }
    }

    #[test]
    fn an_idempotent_entry_is_added_only_where_redis_has_given_it_an_id() {
        let rewritten = |command: &str| rewrite(words(command), 0, Hold::None, JsonModule::Redis8);
        for once in ["IDMP p *", "idmpauto p"] {
            let with_key = words(&format!("KV.XADD k {once} MAXLEN = 5 1-1 f *"));
            let expected = Rewritten::Commands(vec![with_key]);
            assert_eq!(rewritten(&format!("XADD k MAXLEN = 5 LIMIT 9 {once} 1-1 f *")), expected);
            assert_eq!(rewritten(&format!("XADD k {once} MAXLEN ~ 0 * f v")), Rewritten::Nothing);
        }
        let long = "p".repeat(1025);
        assert_eq!(
            rewritten(&format!("XADD k IDMP {long} m 1-1 f v")),
            Rewritten::Commands(vec![words("XADD k 1-1 f v")])
        );
        assert_eq!(rewritten(&format!("XIDMPRECORD k {long} m 1-1")), Rewritten::Nothing);
    }

    #[test]
    fn malformed_commands_do_not_fit() {
        for command in ["SET k v PX", "SET k v NEW", "MSETEX 9 k", "HSETEX k FIELDS", "SELECT -1", "XTRIM k MAXLEN"] {
            assert!(
                matches!(rewrite(words(command), 0, Hold::None, JsonModule::Redis8), Rewritten::Unfit(_)),
                "{command}"
            );
        }
    }
}
