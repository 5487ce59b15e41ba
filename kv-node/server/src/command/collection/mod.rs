//! Commands on hashes, lists, sets and sorted sets, and what they share.

pub(super) mod blocking;
pub(super) mod field_expiry;
pub(super) mod hash;
pub(super) mod list;
mod random;
mod scan;
pub(super) mod set;
mod short_cursor;
pub(super) mod sorted_algebra;
pub(super) mod sorted_range;
pub(super) mod sorted_set;

use bytes::{Bytes, BytesMut};
use kv_node_lua::number;
use kv_node_resp::{Frame, FrameExt, parse_integer};
use kv_store::values::End;
use kv_store::values::sorted_set::Score;
use kv_store::{Outcome, StoredValueRef, WrongType};

use super::args::Arguments;
use super::blocked::copies;
use super::table::Command;
use super::{Action, CountedView, Read, integer};
use crate::command::read::Cost;
use crate::command::spec::keys::Keys;
use crate::command::spec::{Argument, CommandError, Group};
use crate::replication::errors::reply_to_write;

const COLLECTION: Command = Command { keys: Keys::ONE, complexity: "O(log n)", ..Command::DEFAULT };
const LIST: Command = Command { group: Group::List, ..COLLECTION };
const SET: Command = Command { group: Group::Set, ..COLLECTION };
const SORTED_SET: Command = Command { group: Group::SortedSet, ..COLLECTION };

pub(super) const RANDOM: &[&str] = &["nondeterministic_output"];
const UNORDERED: &[&str] = &["nondeterministic_output_order"];

pub(super) const PER_ELEMENT: &str = "O(log n) for each element";
pub(super) const PER_RANGE: &str = "O(log n + elements returned)";
const PER_SOURCE: &str = "O(log n) for each member of the sources";
pub(super) const LINEAR: &str = "O(n)";

pub(super) const KEY: Argument = Argument::key("key");
const KEYS_COUNT: Argument = Argument::integer("numkeys");
const MEMBER: Argument = Argument::string("member");
pub(super) const COUNT: Argument = Argument::integer("count");
const START: Argument = Argument::integer("start");
const STOP: Argument = Argument::integer("stop");
const LIMIT: Argument = Argument::integer("limit").after("LIMIT").optional();
const DESTINATION: Argument = Argument::key("destination");
const WITH_SCORES: Argument = Argument::word("withscores", "WITHSCORES").optional();

/// About what a read of this many bytes of a collection costs, counted as one key.
const BYTES_PER_KEY: u64 = 64;

/// A reply, unless a key has the wrong type.
pub(super) type Typed = Result<Frame, WrongType>;

/// Reads the collection of one key.
pub(super) fn read(
    key: &Bytes,
    cost: impl Into<Cost>,
    run: impl FnOnce(Option<StoredValueRef<'_>>) -> Typed + Send + 'static,
) -> Result<Action, CommandError> {
    let key = key.clone();
    read_many(cost, move |view| run(view.get(&key)))
}

pub(super) fn read_many(
    cost: impl Into<Cost>,
    run: impl FnOnce(&CountedView<'_>) -> Typed + Send + 'static,
) -> Result<Action, CommandError> {
    Ok(Action::Read(Read::typed(cost, run).of_elements()))
}

/// What it costs to read all elements of these keys.
pub(super) fn cost_of(keys: &[Bytes]) -> Cost {
    let keys = keys.to_vec();
    Cost::measured(move |state, space| keys.iter().map(|key| cost_of_all(state.get_in(space, key))).sum())
}

fn cost_of_all(stored: Option<StoredValueRef<'_>>) -> usize {
    1 + stored.map_or(0, |stored| stored.size_bytes() / BYTES_PER_KEY) as usize
}

/// The same for at most `count` elements of one key.
pub(super) fn cost_of_up_to(key: &Bytes, count: u64) -> Cost {
    let key = key.clone();
    Cost::measured(move |state, space| cost_of_some(state.get_in(space, &key), count))
}

fn cost_of_some(stored: Option<StoredValueRef<'_>>, count: u64) -> usize {
    cost_of_all(stored).min(usize::try_from(count).unwrap_or(usize::MAX)).max(1)
}

/// The most elements that two indexes can span.
fn span(first: i64, last: i64) -> u64 {
    if (first < 0) == (last < 0) { last.abs_diff(first).saturating_add(1) } else { u64::MAX }
}

pub(super) fn slices(arguments: &[Bytes]) -> Vec<&[u8]> {
    arguments.iter().map(|argument| &argument[..]).collect()
}

/// An array that is the same in both protocols, encoded without an allocation for each item.
/// Scripts need frames instead.
pub(super) fn encoded_array<T>(
    items: impl ExactSizeIterator<Item = T>,
    mut encode: impl FnMut(T, &mut BytesMut),
) -> Frame {
    const LIKELY_BYTES: usize = 32;
    let mut out = BytesMut::with_capacity((items.len() + 1) * LIKELY_BYTES);
    Frame::encode_array_header(items.len(), &mut out);
    items.for_each(|item| encode(item, &mut out));
    Frame::Encoded(out.freeze())
}

pub(super) fn bulk(bytes: &[u8]) -> Frame {
    Frame::Bulk(Bytes::copy_from_slice(bytes))
}

fn double(score: Score) -> Frame {
    Frame::Double(number::double(score.get()).into())
}

/// Members, with their scores if those are wanted.
fn scored<'a>(members: impl Iterator<Item = (&'a [u8], Score)>, with_scores: bool) -> Frame {
    match with_scores {
        true => Frame::Pairs(members.map(|(member, score)| (bulk(member), double(score))).collect()),
        false => Frame::Array(members.map(|(member, _)| bulk(member)).collect()),
    }
}

/// A number in decimal or hexadecimal notation, or an infinity.
pub(super) fn parse_score(argument: &[u8]) -> Option<Score> {
    let text = str::from_utf8(argument).ok()?;
    let Ok(number) = text.parse::<f64>() else { return kv_node_util::hex::parse_float(argument).and_then(Score::new) };
    let digits = text.split(['e', 'E']).next()?;
    let is_out_of_range =
        (number.is_infinite() || number == 0.0) && digits.bytes().any(|byte| matches!(byte, b'1'..=b'9'));
    Score::new(number).filter(|_| !is_out_of_range)
}

/// An integer of at least `least`. Anything else gets this error.
pub(super) fn at_least(least: u64, argument: &[u8], error: &'static str) -> Result<u64, CommandError> {
    let number = parse_integer(argument).and_then(|number| u64::try_from(number).ok());
    number.filter(|number| *number >= least).ok_or(CommandError::other(error))
}

/// The number of elements to take.
fn count(argument: &[u8]) -> Result<u64, CommandError> {
    at_least(0, argument, "ERR value is out of range, must be positive")
}

/// An integer whose sign says in which way it counts.
fn signed_count(argument: &[u8]) -> Result<i64, CommandError> {
    let error = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(integer(argument)?).filter(|count| *count != i64::MIN).ok_or(CommandError::other(error))
}

/// The end that an argument names, given the words for the front and the back.
fn end(argument: &[u8], words: [&str; 2]) -> Result<End, CommandError> {
    let named =
        words.into_iter().zip([End::Front, End::Back]).find(|(word, _)| argument.eq_ignore_ascii_case(word.as_bytes()));
    named.map(|(_, end)| end).ok_or(CommandError::Syntax)
}

/// The reply to a pop. `absent` is that if no key is present.
fn reply_to_pop(outcome: Outcome, absent: Frame, reply: impl FnOnce(Popped) -> Frame) -> Frame {
    match outcome {
        Outcome::Popped { key, elements, scores } => reply(Popped { key: key as usize, elements, scores }),
        Outcome::NotDone => absent,
        Outcome::TooLarge => Frame::error("ERR the elements exceed the size limit of a reply: use a smaller count"),
        refused => reply_to_write(refused),
    }
}

struct Popped {
    /// The position of their key among those of the request.
    key: usize,
    elements: Vec<Bytes>,
    scores: Vec<Score>,
}

impl Popped {
    fn first(self) -> Frame {
        self.elements.into_iter().next().map_or(Frame::Null, Frame::Bulk)
    }

    fn all(self) -> Vec<Frame> {
        self.elements.into_iter().map(Frame::Bulk).collect()
    }

    fn pairs(self) -> impl Iterator<Item = (Frame, Frame)> {
        self.elements.into_iter().map(Frame::Bulk).zip(self.scores.into_iter().map(double))
    }
}

/// A pop from the first of several keys that is present.
struct MultiPop<'a> {
    keys: &'a [Bytes],
    end: End,
    count: u64,
}

impl<'a> MultiPop<'a> {
    /// Reads `numkeys key... end [COUNT count]`.
    fn read(arguments: &'a [Bytes], ends: [&str; 2]) -> Result<MultiPop<'a>, CommandError> {
        let keys_count = at_least(1, &arguments[0], "ERR numkeys should be greater than 0")?;
        let mut options = Arguments::new(&arguments[1..]);
        let keys = options.several(keys_count)?;
        let end = end(options.value()?, ends)?;
        let count = match options.accept("COUNT") {
            true => at_least(1, options.value()?, "ERR count should be greater than 0")?,
            false => 1,
        };
        options.end().map(|()| MultiPop { keys, end, count })
    }

    /// Makes the reply: the key, and an array of its elements. Members come with their scores.
    fn reply(&self) -> impl FnOnce(Outcome) -> Frame + Send + 'static {
        let keys = copies(self.keys);
        move |outcome| {
            reply_to_pop(outcome, Frame::NullArray, |popped| {
                let key = Frame::Bulk(keys[popped.key].clone());
                let elements = match popped.scores.is_empty() {
                    true => popped.all(),
                    false => popped.pairs().map(|stored| Frame::Array(<[Frame; 2]>::from(stored).into())).collect(),
                };
                Frame::Array(vec![key, Frame::Array(elements)])
            })
        }
    }
}
