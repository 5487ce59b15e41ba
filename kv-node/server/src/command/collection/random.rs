//! The choice of random elements, for `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::unstable::random_ranks;

use super::{cost_of_up_to, signed_count};
use crate::command::args::Arguments;
use crate::command::read::{Cost, TOO_MANY_ELEMENTS};
use crate::command::spec::CommandError;
use crate::node::client::Client;

pub(super) const DIFFERS: &str = "With a negative count, the reply is limited to `--max-request-memory`.";

/// What a request with a count asks for.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) count: u64,
    may_repeat: bool,
    with_values: bool,
    bytes_max: usize,
}

impl Sample {
    /// Reads `count [option]`; `None` if there are no arguments.
    pub(super) fn read(client: &Client, arguments: &[Bytes], option: &str) -> Result<Option<Sample>, CommandError> {
        let Some((count, options)) = arguments.split_first() else { return Ok(None) };
        let count = signed_count(count)?;
        let mut options = Arguments::new(options);
        let with_values = options.accept(option);
        options.end()?;
        if with_values && count.abs() > i64::MAX / 2 {
            return Err(CommandError::other("ERR value is out of range"));
        }
        let bytes_max = client.node.options.request_bytes_max;
        Ok(Some(Sample { count: count.unsigned_abs(), may_repeat: count < 0, with_values, bytes_max }))
    }

    /// What it costs to read the sample from this key.
    pub(super) fn cost(sample: Option<Sample>, key: &Bytes) -> Cost {
        match sample {
            None => Cost::Fixed(1),
            Some(Sample { count, may_repeat: true, .. }) => Cost::Fixed(count.min(u32::MAX.into()) as usize),
            Some(Sample { count, .. }) => cost_of_up_to(key, count),
        }
    }

    /// The reply. `nth` returns the name and the value of each of the `len` elements.
    pub(super) fn reply(sample: Option<Sample>, len: u64, nth: impl Fn(u64) -> Option<(Frame, Frame)>) -> Frame {
        let any = || nth(fastrand::u64(..len.max(1)));
        let Some(Sample { count, may_repeat, with_values, bytes_max }) = sample else {
            return any().map_or(Frame::Null, |(name, _)| name);
        };
        let mut chosen = Vec::new();
        if may_repeat {
            let mut bytes = 0;
            for (name, value) in (0..count).map_while(|_| any()) {
                bytes += name.size_bytes() + value.size_bytes();
                if bytes > bytes_max {
                    return Frame::error(TOO_MANY_ELEMENTS);
                }
                chosen.push((name, value));
            }
        } else {
            chosen.extend(random_ranks(count, len, fastrand::u64(..)).filter_map(&nth));
        }
        if with_values {
            Frame::Pairs(chosen)
        } else {
            Frame::Array(chosen.into_iter().map(|(name, _)| name).collect())
        }
    }
}
