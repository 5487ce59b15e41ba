//! `LCS`: the longest common subsequence of two values.
//!
//! The usual table has, for each pair of prefixes, the length of their longest common subsequence.
//! Only the last row of lengths is kept. To walk back through the table, one bit for each cell is
//! enough: whether the neighbour above is longer than the one on the left.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::StoredValueRef;

use super::{KEY, READ_ONE};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::read::LONG;
use crate::command::spec::flags::READ;
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::node::client::Client;

/// Most cells of the table. It takes some tenths of a second, and 32 MiB.
const CELLS_MAX: usize = 1 << 28;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "lcs",
    arity: -3,
    flags: READ,
    keys: Keys::up_to(keys::READ, 2),
    since: "7.0.0",
    complexity: "O(n*m) for values of n and m bytes",
    summary: "Returns the longest common subsequence of two values.",
    arguments: &[
        KEY,
        Argument::key("key2"),
        Argument::word("len", "LEN").optional(),
        Argument::word("idx", "IDX").optional(),
        Argument::integer("min-match-len").after("MINMATCHLEN").optional(),
        Argument::word("withmatchlen", "WITHMATCHLEN").optional(),
    ],
    differs: "Refused if the product of the two lengths exceeds 268,435,456.",
    run: lcs,
    ..READ_ONE
}];

#[derive(Clone, Copy, Default)]
struct Options {
    wants_length: bool,
    wants_runs: bool,
    wants_run_lengths: bool,
    run_bytes_min: usize,
}

fn lcs(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Options::default();
    let mut rest = Arguments::new(&request[3..]);
    while let Some(option) = rest.keyword() {
        match option.upper() {
            b"LEN" => options.wants_length = true,
            b"IDX" => options.wants_runs = true,
            b"WITHMATCHLEN" => options.wants_run_lengths = true,
            b"MINMATCHLEN" => {
                let bytes_min = rest.integer()?;
                options.run_bytes_min = usize::try_from(bytes_min).unwrap_or(0);
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    if options.wants_length && options.wants_runs {
        let error = "ERR If you want both the length and indexes, please just use IDX.";
        return Err(CommandError::other(error));
    }
    let one = request[1].clone();
    let other = request[2].clone();
    Ok(Action::read(LONG, move |view| {
        let value = |stored: Option<StoredValueRef<'_>>| stored.map(|stored| stored.value_bytes()).unwrap_or_default();
        match (view.string(&one), view.string(&other)) {
            (Ok(one), Ok(other)) => reply(&value(one), &value(other), options),
            _ => Frame::error("ERR The specified keys must contain string values"),
        }
    }))
}

fn reply(one: &[u8], other: &[u8], options: Options) -> Frame {
    if one.len().saturating_mul(other.len()) > CELLS_MAX {
        return Frame::error(format!("ERR the product of the two value lengths exceeds {CELLS_MAX}"));
    }
    let table = Table::new(one, other);
    if options.wants_length {
        return Frame::count(table.length);
    }
    let runs = table.runs(one, other);
    if !options.wants_runs {
        let parts: Vec<&[u8]> = runs.iter().rev().map(|run| &one[run.in_one..run.in_one + run.bytes]).collect();
        return Frame::Bulk(parts.concat().into());
    }
    let place = |first: usize, bytes| Frame::Array(vec![Frame::count(first), Frame::count(first + bytes - 1)]);
    let describe = |run: &Run| {
        let length = options.wants_run_lengths.then(|| Frame::count(run.bytes));
        Frame::Array([place(run.in_one, run.bytes), place(run.in_other, run.bytes)].into_iter().chain(length).collect())
    };
    let long = runs.iter().filter(|run| run.bytes >= options.run_bytes_min);
    Frame::map([("matches", Frame::Array(long.map(describe).collect())), ("len", Frame::count(table.length))])
}

/// Bytes that are the same in both values.
struct Run {
    in_one: usize,
    in_other: usize,
    bytes: usize,
}

struct Table {
    /// For each cell, whether the one above is longer than the one on the left. Without the first
    /// row and column, which are empty.
    above_is_longer: Vec<u64>,
    length: u32,
}

impl Table {
    fn new(one: &[u8], other: &[u8]) -> Table {
        let mut above_is_longer = vec![0; (one.len() * other.len()).div_ceil(64)];
        let mut lengths = vec![0u32; other.len() + 1];
        let mut cell = 0;
        for a in one {
            let mut diagonal = 0;
            let mut left = 0;
            for (b, length) in other.iter().zip(&mut lengths[1..]) {
                let above = *length;
                above_is_longer[cell / 64] |= u64::from(above > left) << (cell % 64);
                left = if a == b { diagonal + 1 } else { above.max(left) };
                (diagonal, *length) = (above, left);
                cell += 1;
            }
        }
        Table { above_is_longer, length: lengths[other.len()] }
    }

    /// The runs of the subsequence, the last one first. Where there are several of the same length,
    /// it is the one that Redis returns.
    fn runs(&self, one: &[u8], other: &[u8]) -> Vec<Run> {
        let mut i = one.len();
        let mut j = other.len();
        let mut runs: Vec<Run> = Vec::new();
        let mut continues = false;
        while i > 0 && j > 0 {
            if one[i - 1] == other[j - 1] {
                (i, j) = (i - 1, j - 1);
                match runs.last_mut().filter(|_| continues) {
                    Some(run) => *run = Run { in_one: i, in_other: j, bytes: run.bytes + 1 },
                    None => runs.push(Run { in_one: i, in_other: j, bytes: 1 }),
                }
                continues = true;
                continue;
            }
            let cell = (i - 1) * other.len() + j - 1;
            if self.above_is_longer[cell / 64] >> (cell % 64) & 1 == 1 {
                i -= 1
            } else {
                j -= 1
            }
            continues = false;
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(one: &[u8], other: &[u8]) -> Vec<u8> {
        let runs = Table::new(one, other).runs(one, other);
        runs.iter().rev().flat_map(|run| &one[run.in_one..run.in_one + run.bytes]).copied().collect()
    }

    fn length(one: &[u8], other: &[u8]) -> usize {
        match (one, other) {
            ([a, one @ ..], [b, other @ ..]) if a == b => 1 + length(one, other),
            ([_, rest_of_one @ ..], [_, rest_of_other @ ..]) => {
                length(rest_of_one, other).max(length(one, rest_of_other))
            }
            _ => 0,
        }
    }

    fn is_within(part: &[u8], whole: &[u8]) -> bool {
        let mut whole = whole.iter();
        part.iter().all(|byte| whole.any(|other| other == byte))
    }

    proptest! {
        #[test]
        fn the_longest_subsequence_is_found(one in "[abc]{0,9}", other in "[abc]{0,9}") {
            let (one, other) = (one.as_bytes(), other.as_bytes());
            let found = text(one, other);
            prop_assert!(is_within(&found, one) && is_within(&found, other));
            prop_assert_eq!(found.len(), length(one, other));
            prop_assert_eq!(found.len(), Table::new(one, other).length as usize);
        }
    }
}
