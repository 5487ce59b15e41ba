//! The JSON modules pass their commands on as they got them, and differ in what some of them do.
//! This file turns those into commands that have the same effect in the cluster.
//!
//! | command | here and in Redis 8 | elsewhere |
//! |---|---|---|
//! | `JSON.DEL` of the root's last child | removes the key | Valkey and Redis Stack keep it |
//! | `JSON.CLEAR` | leaves strings and booleans | Valkey sets them to `""` and `false` |
//! | `JSON.ARRTRIM` with a negative index | counts from the end | Valkey takes it for one before the start |
//!
//! The other differences make a command fail, or the cutover copies the document again.

use bytes::Bytes;
use kv_node_rdb::first_rounded_number;
use kv_node_resp::parse_integer;

use crate::cli::import::error::Error;
use crate::cli::import::source::info;
use crate::cli::remote::client::Client;

const DELETE_KEEPING_KEY: &str = "\
local kind = redis.call('JSON.TYPE', KEYS[1])
local at = redis.call('PEXPIRETIME', KEYS[1])
redis.call('JSON.DEL', KEYS[1], ARGV[1])
if kind and redis.call('EXISTS', KEYS[1]) == 0 then
  redis.call('JSON.SET', KEYS[1], '$', kind == 'array' and '[]' or '{}')
  if at > 0 then redis.call('PEXPIREAT', KEYS[1], string.format('%.0f', at)) end
end";

/// No command changes only those matches of a path that have one type.
const CLEAR_ANY_TYPE: &str = "\
local blanks = {string = '\"\"', boolean = 'false'}
local kinds = redis.call('JSON.TYPE', KEYS[1], ARGV[1]) or {}
local blank = blanks[kinds[1]]
for _, kind in ipairs(kinds) do
  if blanks[kind] ~= blank then
    return redis.error_reply('ERR JSON.CLEAR of Valkey at matches of several types is not supported: ' .. KEYS[1])
  end
end
if blank then return redis.call('JSON.SET', KEYS[1], ARGV[1], blank) end
return redis.call('JSON.CLEAR', KEYS[1], ARGV[1])";

/// The JSON module of a source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cli::import) enum JsonModule {
    /// The source does not name its server. Its commands run as in Redis 8.
    #[default]
    Unknown,
    /// The cluster behaves like this one.
    Redis8,
    RedisStack,
    Valkey,
}

impl JsonModule {
    pub(in crate::cli::import) fn of_redis(version: &str) -> JsonModule {
        match version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
            Some(..8) => JsonModule::RedisStack,
            _ => JsonModule::Redis8,
        }
    }

    pub(in crate::cli::import) fn of_server(client: &mut Client) -> Result<JsonModule, Error> {
        let fields = info(client, "server")?;
        let value = |name: &str| fields.iter().find(|(other, _)| other == name).map(|(_, value)| &value[..]);
        // Valkey reports a version of Redis too.
        Ok(match value("valkey_version") {
            Some(_) => JsonModule::Valkey,
            None => JsonModule::of_redis(value("redis_version").unwrap_or_default()),
        })
    }

    /// For each value in a command, its key and the first number that this module may keep with
    /// more digits than the cluster.
    pub(in crate::cli::import) fn rounded_numbers(self, command: &[Bytes]) -> Vec<(&Bytes, &str)> {
        if matches!(self, JsonModule::Redis8 | JsonModule::RedisStack) {
            return Vec::new();
        }

        let values: Vec<(&Bytes, &Bytes)> = match (name_in_module(command).as_deref(), &command[1..]) {
            (Some(b"MSET"), triples) => triples.as_chunks().0.iter().map(|[key, _, value]| (key, value)).collect(),
            (Some(b"SET" | b"MERGE" | b"ARRAPPEND" | b"ARRINSERT"), [key, _, rest @ ..]) => {
                rest.iter().map(|value| (key, value)).collect()
            }
            _ => Vec::new(),
        };
        values.into_iter().filter_map(|(key, value)| Some((key, first_rounded_number(value)?))).collect()
    }

    /// The commands in place of one that this module has run; `None` if it stays as it is.
    pub(in crate::cli::import) fn rewrite(self, command: &[Bytes]) -> Option<Vec<Vec<Bytes>>> {
        let name = name_in_module(command).filter(|_| matches!(self, JsonModule::RedisStack | JsonModule::Valkey))?;
        let is_valkey = self == JsonModule::Valkey;
        match (&name[..], &command[1..]) {
            (b"DEL" | b"FORGET", [key, path]) if path != "$" && path != "." => {
                Some(vec![script(DELETE_KEEPING_KEY, key, path.clone())])
            }
            (b"CLEAR", [key]) if is_valkey => Some(clear_as_valkey(key, "$".into())),
            (b"CLEAR", [key, path]) if is_valkey => Some(clear_as_valkey(key, with_root(path))),
            (b"ARRTRIM", [_, _, start, stop]) if is_valkey => {
                let range = match (parse_integer(start)?, parse_integer(stop)?) {
                    // This range is empty in any array.
                    (_, ..0) => ["1".into(), "0".into()],
                    (..0, _) => ["0".into(), stop.clone()],
                    _ => return None,
                };
                Some(vec![[&command[..3], &range].concat()])
            }
            _ => None,
        }
    }
}

/// Whether a reply of nil means that the cluster has not repeated what the source has done. Redis
/// can be configured to create the missing parents of a path.
pub(in crate::cli::import) fn must_set(command: &[Bytes]) -> bool {
    command.len() == 4 && name_in_module(command).is_some_and(|name| name == b"SET" || name == b"MERGE")
}

/// What follows `JSON.` in the name of a command, in upper case.
fn name_in_module(command: &[Bytes]) -> Option<Vec<u8>> {
    let (prefix, name) = command[0].split_at_checked("JSON.".len())?;
    prefix.eq_ignore_ascii_case(b"JSON.").then(|| name.to_ascii_uppercase())
}

fn script(source: &'static str, key: &Bytes, path: Bytes) -> Vec<Bytes> {
    vec!["EVAL".into(), source.into(), "1".into(), key.clone(), path]
}

/// A path of either syntax as JSONPath.
fn with_root(path: &Bytes) -> Bytes {
    match path[..] {
        [b'$', ..] => path.clone(),
        [b'.'] => "$".into(),
        [b'.' | b'[', ..] => [b"$", &path[..]].concat().into(),
        _ => [b"$.", &path[..]].concat().into(),
    }
}

fn clear_as_valkey(key: &Bytes, path: Bytes) -> Vec<Vec<Bytes>> {
    // A filter in place of the last wildcard picks one type, but its changes could affect an
    // earlier filter.
    let parents = path.strip_suffix(b"[*]").or(path.strip_suffix(b".*").map(|_| &path[..path.len() - 1]));
    let Some(parents) = parents.filter(|parents| !parents.contains(&b'?')) else {
        return vec![script(CLEAR_ANY_TYPE, key, path)];
    };
    let set = |filter: &str, blank: &'static str| {
        vec!["JSON.SET".into(), key.clone(), [parents, filter.as_bytes()].concat().into(), blank.into(), "XX".into()]
    };
    vec![set("[?(@>'')]", "\"\""), set("[?(@==true)]", "false"), vec!["JSON.CLEAR".into(), key.clone(), path.clone()]]
}
