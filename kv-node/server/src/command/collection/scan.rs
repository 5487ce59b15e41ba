//! `HSCAN`, `SSCAN` and `ZSCAN`. A cursor is the hash of a name, so every node can continue a scan.

use bytes::Bytes;
use kv_node_lua::number;
use kv_node_resp::Frame;
use kv_node_util::glob;
use kv_store::{HashRef, Kind, SetRef, SortedSetRef, StoredValueRef, WrongType};

use super::{bulk, read};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::generic::scan::{COUNT_DEFAULT, parse_count, parse_cursor};
use crate::spec::{Argument, CommandError};

pub(super) const CURSOR: Argument = Argument::integer("cursor");
pub(super) const MATCH: Argument = Argument::pattern("pattern").after("MATCH").optional();
pub(super) const COUNT: Argument = Argument::integer("count").after("COUNT").optional();

/// Programs rely on getting a small collection in one call. These bounds cover all that Redis
/// returns whole by default: 512 fields and values of 64 bytes, each with a TTL.
const WHOLE_COUNT_MAX: u64 = 512;
const WHOLE_BYTES_MAX: u64 = 128 << 10;

struct Options {
    pattern: Option<Bytes>,
    count: usize,
    with_values: bool,
}

pub(super) fn scan(request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    let cursor = parse_cursor(&request[2])?;
    let options = Options::read(&request[3..], kind);
    let cost = options.as_ref().map_or(1, |options| options.count);
    read(&request[1], cost, move |stored| {
        let reply = |cursor: u32, items| Frame::Array(vec![Frame::text(cursor.to_string()), Frame::Array(items)]);
        // As in Redis, the key is looked at before the options.
        let options = match (stored, options) {
            (None, _) => return Ok(reply(0, Vec::new())),
            (Some(stored), _) if stored.kind() != kind => return Err(WrongType),
            (_, Err(error)) => return Ok(error.into_frame()),
            (_, Ok(options)) => options,
        };
        // Only the low bits count, as in Redis.
        let (items, next) = options.step(stored, kind, cursor as u32)?;
        Ok(reply(next, items))
    })
}

impl Options {
    fn read(arguments: &[Bytes], kind: Kind) -> Result<Options, CommandError> {
        let mut options = Options { pattern: None, count: COUNT_DEFAULT, with_values: true };
        let mut arguments = Arguments::new(arguments);
        while let Some(option) = arguments.keyword() {
            match option.upper() {
                b"MATCH" => options.pattern = Some(arguments.value()?.clone()),
                b"COUNT" => options.count = parse_count(arguments.value()?)?,
                b"NOVALUES" if kind == Kind::Hash => options.with_values = false,
                b"NOSCORES" if kind == Kind::SortedSet => options.with_values = false,
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }

    /// The items of the reply, and the next cursor.
    fn step(
        &self,
        stored: Option<StoredValueRef<'_>>,
        kind: Kind,
        cursor: u32,
    ) -> Result<(Vec<Frame>, u32), WrongType> {
        let is_small = |stored: StoredValueRef<'_>| {
            stored.elements_count() <= WHOLE_COUNT_MAX && stored.size_bytes() <= WHOLE_BYTES_MAX
        };
        let count = if stored.is_some_and(is_small) { usize::MAX } else { self.count };
        Ok(match kind {
            Kind::Hash => {
                let (fields, next) = HashRef::of(stored)?.scan(cursor, count);
                (self.items(fields, |value| self.with_values.then(|| bulk(value))), next)
            }
            Kind::SortedSet => {
                let (members, next) = SortedSetRef::of(stored)?.scan(cursor, count);
                (self.items(members, |score| self.with_values.then(|| Frame::text(number::double(score.get())))), next)
            }
            _ => {
                let (members, next) = SetRef::of(stored)?.scan(cursor, count);
                (self.items(members.into_iter().map(|member| (member, ())), |()| None), next)
            }
        })
    }

    fn items<'a, V>(
        &self,
        found: impl IntoIterator<Item = (&'a [u8], V)>,
        value: impl Fn(V) -> Option<Frame>,
    ) -> Vec<Frame> {
        let matching = found
            .into_iter()
            .filter(|(name, _)| self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name)));
        matching.flat_map(|(name, found)| [Some(bulk(name)), value(found)]).flatten().collect()
    }
}
