//! `HSCAN`, `SSCAN` and `ZSCAN`. A cursor is a position among the hashes of the names, so every
//! node can continue a scan.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::glob;
use kv_store::{Kind, StoredValueRef, WrongType};

use super::{bulk, read, short_cursor};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::generic::scan::{COUNT_DEFAULT, parse_count, parse_cursor};
use crate::command::spec::{Argument, CommandError};
use crate::node::client::Client;

pub(super) const CURSOR: Argument = Argument::integer("cursor");
pub(super) const MATCH: Argument = Argument::pattern("pattern").after("MATCH").optional();
pub(super) const COUNT: Argument = Argument::integer("count").after("COUNT").optional();

/// Programs rely on getting a small collection in one call. These bounds cover all that Redis
/// returns whole by default: 512 fields and values of 64 bytes, each with a TTL.
const WHOLE_COUNT_MAX: u64 = 512;
const WHOLE_BYTES_MAX: u64 = 128 << 10;

/// How the collections of one type are scanned.
pub(super) struct Scan {
    pub(super) kind: Kind,
    /// The option that asks for the names alone, if the elements have values.
    pub(super) names_only: Option<&'static [u8]>,
    pub(super) step: Step,
}

/// Returns the items of the reply from a cursor on, and the next cursor.
type Step = fn(Option<StoredValueRef<'_>>, u32, &Options) -> Result<(Vec<Frame>, u32), WrongType>;

pub(super) struct Options {
    pattern: Option<Bytes>,
    pub(super) count: usize,
    with_values: bool,
}

pub(super) fn scan(client: &Client, request: &[Bytes], scan: &'static Scan) -> Result<Action, CommandError> {
    // Only the low bits count, as in Redis.
    let cursor = parse_cursor(&request[2])? as u32;
    let is_upgraded = client.node.replication.is_upgraded();
    let options = Options::read(&request[3..], scan);
    let cost = options.as_ref().map_or(1, |options| options.count);
    read(&request[1], cost, move |stored| {
        let reply = |cursor: u32, items| Frame::Array(vec![Frame::text(cursor.to_string()), Frame::Array(items)]);
        // As in Redis, the key is looked at before the options.
        let (stored, mut options) = match (stored, options) {
            (None, _) => return Ok(reply(0, Vec::new())),
            (Some(stored), _) if stored.kind() != scan.kind => return Err(WrongType),
            (_, Err(error)) => return Ok(error.into_frame()),
            (Some(stored), Ok(options)) => (stored, options),
        };
        if is_small(stored) {
            options.count = usize::MAX;
        }
        if cursor == 0 && is_small(stored) {
            let (items, next_cursor) = (scan.step)(Some(stored), cursor, &options)?;
            return Ok(reply(next_cursor, items));
        }

        let page = short_cursor::page(stored, cursor, options.count, is_upgraded);
        let (items, _) = (scan.step)(Some(stored), page.first_hash, &Options { count: page.count, ..options })?;
        Ok(reply(page.next_cursor, items))
    })
}

fn is_small(stored: StoredValueRef<'_>) -> bool {
    stored.elements_count() <= WHOLE_COUNT_MAX && stored.size_bytes() <= WHOLE_BYTES_MAX
}

impl Options {
    fn read(arguments: &[Bytes], scan: &Scan) -> Result<Options, CommandError> {
        let mut options = Options { pattern: None, count: COUNT_DEFAULT, with_values: true };
        let mut arguments = Arguments::new(arguments);
        while let Some(option) = arguments.keyword() {
            match option.upper() {
                b"MATCH" => options.pattern = Some(arguments.value()?.clone()),
                b"COUNT" => options.count = parse_count(arguments.value()?)?,
                word if Some(word) == scan.names_only => options.with_values = false,
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }

    /// The items of the reply for the elements that a step has found.
    pub(super) fn items<'a, V>(
        &self,
        found: impl IntoIterator<Item = (&'a [u8], V)>,
        value: impl Fn(V) -> Option<Frame>,
    ) -> Vec<Frame> {
        let mut items = Vec::new();
        for (name, found) in found {
            if self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name)) {
                items.push(bulk(name));
                if self.with_values {
                    items.extend(value(found));
                }
            }
        }
        items
    }
}
