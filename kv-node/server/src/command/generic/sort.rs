//! `SORT` and `SORT_RO`.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::limits::OP_KEYS_MAX;
use kv_store::values::list::{ListOp, ListRef};
use kv_store::values::set::SetRef;
use kv_store::values::sorted_set::{Score, SortedSetRef};
use kv_store::values::{End, Origin};
use kv_store::{Kind, WrongType};

use crate::command::args::Arguments;
use crate::command::collection::hash::field_of;
use crate::command::collection::set::sorted_members;
use crate::command::collection::{KEY, bulk, cost_of, parse_score};
use crate::command::read::TOO_MANY_ELEMENTS;
use crate::command::spec::flags::{READ, WRITE};
use crate::command::spec::keys::{self, Keys, Reach};
use crate::command::spec::{Argument, Category, CommandError};
use crate::command::table::Command;
use crate::command::{Action, CountedView, Derive, Read, touches_keys};
use crate::node::client::Client;

const BY: Argument = Argument::pattern("by-pattern").after("BY").at(1).optional();
const LIMIT: Argument =
    Argument::block("limit", &[Argument::integer("offset"), Argument::integer("count")]).after("LIMIT").optional();
const GET: Argument = Argument::pattern("get-pattern").after("GET").at(1).repeated_option();
const ORDER: Argument =
    Argument::one_of("order", &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")]).optional();
const ALPHA: Argument = Argument::word("sorting", "ALPHA").optional();

const SORT_RO: Command = Command {
    name: "sort_ro",
    arity: -2,
    flags: READ,
    // The second group stands for the keys that patterns make.
    keys: Keys::ONE.then_found(keys::READ, |_| None),
    reach: Reach::AllValuesIf(|request| Sort::read(request).is_ok_and(|sort| sort.has_patterns())),
    categories: Some(&[Category::Set, Category::SortedSet, Category::List, Category::Dangerous]),
    since: "7.0.0",
    complexity: "O(n log n)",
    summary: "Returns the elements of a list, set or sorted set in order.",
    arguments: &[KEY, BY, LIMIT, GET, ORDER, ALPHA],
    differs: "`ALPHA` compares bytes, whatever the locale.",
    run: sort,
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "sort",
        flags: WRITE,
        keys: SORT_RO.keys.then_found(keys::REPLACE, |request| Sort::read(request).ok()?.store_at),
        since: "1.0.0",
        summary: "Returns or stores the elements of a list, set or sorted set in order.",
        arguments: &[KEY, BY, LIMIT, GET, ORDER, ALPHA, Argument::key("destination").after("STORE").at(2).optional()],
        ..SORT_RO
    },
    SORT_RO,
];

#[derive(Default)]
struct Sort {
    key: Bytes,
    by: Option<Bytes>,
    /// Whether a pattern after `BY` has no `*`.
    keeps_order: bool,
    get: Vec<Bytes>,
    offset: usize,
    count: Option<usize>,
    is_descending: bool,
    is_alpha: bool,
    /// The place of the destination in the request.
    store_at: Option<usize>,
    /// Whether a set is sorted even if `keeps_order` is set, as it has no order to keep. As in
    /// Redis, a stored result and a script should not depend on chance.
    sorts_sets: bool,
    /// Whether the keys that its patterns make count as used.
    touches_keys: bool,
}

/// What an element is sorted by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Weight<'a> {
    Number(Score),
    Text(Option<&'a [u8]>),
}

fn sort(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut sort = Sort::read(request)?;
    sort.sorts_sets = sort.store_at.is_some() || client.in_script;
    sort.touches_keys = touches_keys(client);
    let has_patterns = sort.has_patterns();
    let target = sort.store_at.map(|at| request[at].clone());
    let lookups_count = 1 + sort.get.len();
    let page_count = sort.count.filter(|_| sort.keeps_order && !sort.sorts_sets).unwrap_or(usize::MAX);
    let cost = cost_of(&request[1..2]).map(move |cost| cost.min(page_count).saturating_mul(lookups_count));
    let read = Read::typed(cost, move |view| sort.run(view)).of_elements();
    let read = if has_patterns { read.of_state() } else { read };
    let (Some(target), space) = (target, client.database) else { return Ok(Action::Read(read)) };
    let write = move |sorted: Frame| {
        let Frame::Array(items) = sorted else { return Ok((Vec::new(), sorted)) };
        let values: Vec<&[u8]> =
            items.iter().map(|item| if let Frame::Bulk(value) = item { &value[..] } else { b"" }).collect();
        let push =
            |values: &[_]| ListOp::Push { end: End::Back, values: values.to_vec(), if_present: false }.on(&target);
        let ops = Action::encode_rebuild(space, &target, Origin::Sort, values.chunks(OP_KEYS_MAX).map(push).collect())?;
        Ok((ops, Frame::count(items.len())))
    };
    Ok(Action::Derive(Box::new(Derive { read, write: Box::new(write) })))
}

impl Sort {
    fn read(request: &[Bytes]) -> Result<Sort, CommandError> {
        let mut arguments = Arguments::new(&request[1..]);
        let mut sort = Sort { key: arguments.value()?.clone(), ..Sort::default() };
        while let Some(option) = arguments.keyword() {
            match option.upper() {
                b"ASC" => sort.is_descending = false,
                b"DESC" => sort.is_descending = true,
                b"ALPHA" => sort.is_alpha = true,
                b"LIMIT" if arguments.rest().len() >= 2 => {
                    sort.offset = usize::try_from(arguments.integer()?).unwrap_or(0);
                    sort.count = usize::try_from(arguments.integer()?).ok();
                }
                b"BY" => sort.keeps_order |= !sort.by.insert(arguments.value()?.clone()).contains(&b'*'),
                b"GET" => sort.get.push(arguments.value()?.clone()),
                b"STORE" if request[0].eq_ignore_ascii_case(b"sort") => {
                    sort.store_at = Some(request.len() - arguments.rest().len());
                    arguments.value()?;
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(sort)
    }

    /// Whether it reads keys that the request does not name.
    fn has_patterns(&self) -> bool {
        self.by.iter().chain(&self.get).any(|pattern| pattern.contains(&b'*'))
    }

    fn run(mut self, view: &CountedView<'_>) -> Result<Frame, WrongType> {
        let stored = view.get(&self.key);
        let (kind, len) = stored.map_or((Kind::List, 0), |stored| (stored.kind(), stored.elements_count()));
        if kind == Kind::Set && self.keeps_order && self.sorts_sets {
            (self.keeps_order, self.by, self.is_alpha) = (false, None, true);
        }
        let is_reversed = self.keeps_order && self.is_descending && kind != Kind::Set;
        let ranks = if self.keeps_order { self.take_page(len, is_reversed) } else { 0..len };
        let mut elements: Vec<&[u8]> = match kind {
            Kind::Set => match sorted_members(stored) {
                Some(sorted) => sorted[ranks.start as usize..ranks.end as usize].to_vec(),
                None if ranks == (0..len) => SetRef::of(stored)?.iter().collect(),
                None => SetRef::of(stored).map(|set| ranks.filter_map(|rank| set.nth(rank)).collect())?,
            },
            Kind::SortedSet => SortedSetRef::of(stored)?.range(ranks).map(|(member, _)| member).collect(),
            // Any other type is the wrong one.
            _ => ListRef::of(stored)?.range(ranks).collect(),
        };
        if !self.keeps_order {
            let weighed: Option<Vec<_>> = elements.iter().map(|one| Some((self.weight(view, one)?, *one))).collect();
            let Some(mut weighed) = weighed else {
                return Ok(Frame::error("ERR One or more scores can't be converted into double"));
            };
            if self.is_alpha && kind == Kind::Set {
                weighed.sort_unstable_by_key(|(_, member)| (parse_integer(member), *member));
            }
            weighed.sort_by(|a, b| self.order(a, b));
            elements = weighed.into_iter().map(|(_, element)| element).collect();
        } else if is_reversed {
            elements.reverse();
        }
        if self.get.is_empty() {
            self.get.push("#".into());
        }
        let mut items = Vec::new();
        let mut bytes = 0;
        let chosen = elements.into_iter().skip(self.offset).take(self.count.unwrap_or(usize::MAX));
        for (element, pattern) in chosen.flat_map(|element| self.get.iter().map(move |pattern| (element, pattern))) {
            let value = self.look_up(view, pattern, element);
            bytes += size_of::<Frame>() + value.map_or(0, <[u8]>::len);
            if bytes > view.copied_bytes_max {
                return Ok(Frame::error(TOO_MANY_ELEMENTS));
            }
            items.push(value.map_or(Frame::Null, bulk));
        }
        Ok(Frame::Array(items))
    }

    /// The ranks that `LIMIT` selects from elements that are not sorted. It has no effect
    /// afterwards.
    fn take_page(&mut self, len: u64, is_reversed: bool) -> Range<u64> {
        let start = len.min(std::mem::take(&mut self.offset) as u64);
        let end = self.count.take().map_or(len, |count| len.min(start.saturating_add(count as u64)));
        if is_reversed { len - end..len - start } else { start..end }
    }

    /// `None` if it is not a number, but must be.
    fn weight<'a>(&self, view: &'a CountedView<'_>, element: &'a [u8]) -> Option<Weight<'a>> {
        let text = self.by.as_ref().map_or(Some(element), |pattern| self.look_up(view, pattern, element));
        match text {
            _ if self.is_alpha => Some(Weight::Text(text)),
            None | Some(b"") => Some(Weight::Number(Score::ZERO)),
            Some(number) => parse_score(number.trim_ascii_start()).map(Weight::Number),
        }
    }

    fn order(&self, a: &(Weight<'_>, &[u8]), b: &(Weight<'_>, &[u8])) -> Ordering {
        // As in Redis, equal texts keep the order of a list, in both directions.
        let order = if self.is_alpha { a.0.cmp(&b.0) } else { a.cmp(b) };
        if self.is_descending { order.reverse() } else { order }
    }

    /// What a pattern names if its first `*` is this element: a string, or after `->` a field.
    fn look_up<'a>(&self, view: &'a CountedView<'_>, pattern: &[u8], element: &'a [u8]) -> Option<&'a [u8]> {
        if pattern == b"#" {
            return Some(element);
        }
        let star = pattern.iter().position(|byte| *byte == b'*')?;
        let before = &pattern[..star];
        let after = &pattern[star + 1..];
        let arrow = after.windows(2).position(|two| two == b"->").filter(|arrow| arrow + 2 < after.len());
        let key = [before, element, &after[..arrow.unwrap_or(after.len())]].concat();
        if self.touches_keys {
            view.note_use(&key);
        }
        match arrow {
            None => Some(view.string(&key).ok()??.value),
            Some(arrow) => field_of(view, &key, &after[arrow + 2..]),
        }
    }
}
