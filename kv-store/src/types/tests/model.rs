//! What the ops do, with the collections of the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use super::*;
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::op::collection::CollectionOp;
use crate::types::hash::HashRef;
use crate::types::hash::op::HashOp;
use crate::types::list::ListRef;
use crate::types::list::op::ListOp;
use crate::types::set::op::SetOp;
use crate::types::set::{SetOperator, SetRef};
use crate::types::sorted_set::{Aggregate, Combination, ScoreCondition, SortedRange, SortedSetOp, SortedSetRef};

type Name = Vec<u8>;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    String(Name),
    Hash(BTreeMap<Name, Name>),
    List(Vec<Name>),
    Set(BTreeSet<Name>),
    Sorted(BTreeMap<Name, Score>),
}

/// The live values with their expiry times.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Model(pub(super) BTreeMap<Name, (Value, Option<u64>)>);

/// A copy of the collection of a key, which is empty if the key is absent.
macro_rules! copy {
    ($model:expr, $key:expr, $kind:ident) => {
        match $model.0.get(&$key[..]) {
            None => Default::default(),
            Some((Value::$kind(all), _)) => all.clone(),
            Some(_) => return Err(Outcome::WrongType),
        }
    };
}

impl Model {
    /// The contents of a store. Its ways to read an element must agree.
    pub(super) fn of(view: &ReadView) -> Model {
        Model(view.iter().map(|(key, stored)| (key.to_vec(), (value_of(stored), stored.deadline_ms))).collect())
    }

    /// Returns the outcome of an op. Only a random choice is taken from the `actual` one.
    pub(super) fn apply(&mut self, op: &Op<'_>, actual: &Outcome) -> Outcome {
        self.run(op, actual).unwrap_or_else(|failure| failure)
    }

    fn run(&mut self, op: &Op<'_>, actual: &Outcome) -> Result<Outcome, Outcome> {
        Ok(match *op {
            Op::Collection { key, op: CollectionOp::Hash(ref op) } => self.hash(key, op)?,
            Op::Collection { key, op: CollectionOp::List(ref op) } => self.list(key, op)?,
            Op::Collection { key, op: CollectionOp::Set(ref op) } => self.set(key, op, actual)?,
            Op::Collection { key, op: CollectionOp::SortedSet(ref op) } => self.sorted(key, op)?,
            Op::Append { key, value } => {
                let before: Name = copy!(self, key, String);
                self.put(key, Value::String([&before, value].concat()));
                Outcome::Length((before.len() + value.len()) as u64)
            }
            Op::Delete { ref keys } => count(keys.iter().filter_map(|key| self.0.remove(*key))),
            Op::SetDeadline { key, deadline, .. } => {
                self.0.get_mut(key).ok_or(Outcome::NotDone)?.1 = deadline;
                Outcome::Done
            }
            Op::Copy { from, to, remove_source, .. } => {
                let source = if remove_source { self.0.remove(from) } else { self.0.get(from).cloned() };
                self.0.insert(to.to_vec(), source.ok_or(Outcome::NoSource)?);
                Outcome::Done
            }
            _ => unreachable!("no test makes {op:?}"),
        })
    }

    /// Keeps the expiry time, and removes an empty collection.
    fn put(&mut self, key: &[u8], value: Value) {
        let deadline = self.0.remove(key).and_then(|(_, deadline)| deadline);
        let is_empty = match &value {
            Value::String(_) => false,
            Value::Hash(all) => all.is_empty(),
            Value::List(all) => all.is_empty(),
            Value::Set(all) => all.is_empty(),
            Value::Sorted(all) => all.is_empty(),
        };
        if !is_empty {
            self.0.insert(key.to_vec(), (value, deadline));
        }
    }

    fn first_present<'k>(&self, key: &'k [u8], others: &[&'k [u8]]) -> Result<(u32, &'k [u8]), Outcome> {
        let mut keys = (0..).zip([key].into_iter().chain(others.iter().copied()));
        keys.find(|(_, key)| self.0.contains_key(*key)).ok_or(Outcome::NotDone)
    }

    fn hash(&mut self, key: &[u8], op: &HashOp<'_>) -> Result<Outcome, Outcome> {
        let mut hash: BTreeMap<Name, Name> = copy!(self, key, Hash);
        let outcome = match *op {
            HashOp::Expire { .. } => unreachable!("it has a model of its own"),
            HashOp::Set { ref fields, if_absent } => {
                let before = hash.len();
                for (field, value) in fields {
                    if !(if_absent && hash.contains_key(*field)) {
                        hash.insert(field.to_vec(), value.to_vec());
                    }
                }
                count(before..hash.len())
            }
            HashOp::Remove { ref fields } => count(fields.iter().filter_map(|field| hash.remove(*field))),
            HashOp::Take { ref fields } => {
                let taken = fields.iter().filter_map(|field| hash.remove_entry(*field));
                let elements = taken.flat_map(|(field, value)| [field.into(), value.into()]).collect();
                Outcome::Popped { key: 0, elements, scores: Vec::new() }
            }
            HashOp::Increment { field, by } => {
                let before = hash.get(field).map_or(Ok(0), |text| String::from_utf8_lossy(text).parse::<i64>());
                let sum = before.or(Err(Outcome::NotAnInteger))?.checked_add(by).ok_or(Outcome::Overflow)?;
                hash.insert(field.to_vec(), sum.to_string().into_bytes());
                Outcome::Integer(sum)
            }
            HashOp::SetUntil { .. } | HashOp::GetUntil { .. } => unreachable!("they are compared with Redis"),
            HashOp::IncrementDecimal { field, by } => {
                let sum = crate::types::string::numbers::add_decimal(
                    hash.get(field).map(Vec::as_slice),
                    by,
                    crate::Store::LEVEL_MAX,
                )?;
                hash.insert(field.to_vec(), sum.to_string().into_bytes());
                Outcome::Decimal(sum)
            }
        };
        self.put(key, Value::Hash(hash));
        Ok(outcome)
    }

    fn list(&mut self, key: &[u8], op: &ListOp<'_>) -> Result<Outcome, Outcome> {
        let (position, key) =
            if let ListOp::Pop { others, .. } = op { self.first_present(key, others)? } else { (0, key) };
        let mut list: Vec<Name> = copy!(self, key, List);
        let outcome = match *op {
            ListOp::Push { if_present: true, .. } | ListOp::Insert { .. } if list.is_empty() => Outcome::Length(0),
            ListOp::Push { end, ref values, .. } => {
                values.iter().for_each(|value| push(&mut list, end, value));
                Outcome::Length(list.len() as u64)
            }
            ListOp::Pop { end, count, .. } => {
                popped(position, (0..count).map_while(|_| pop(&mut list, end)).collect(), vec![])
            }
            ListOp::Move { from, target, to } => {
                let value = pop(&mut list, from).ok_or(Outcome::NotDone)?;
                if target == key {
                    push(&mut list, to, &value);
                } else {
                    let mut other: Vec<Name> = copy!(self, target, List);
                    push(&mut other, to, &value);
                    self.put(target, Value::List(other));
                }
                popped(0, vec![value], vec![])
            }
            ListOp::Replace { .. } if list.is_empty() => Outcome::NoSource,
            ListOp::Replace { index, value } => {
                let at = (0..list.len()).find(|at| is_between(*at, index, index, list.len()));
                list[at.ok_or(Outcome::NotDone)?] = value.to_vec();
                Outcome::Done
            }
            ListOp::Insert { side, pivot, value } => {
                let at = list.iter().position(|other| other == pivot).ok_or(Outcome::NotDone)?;
                list.insert(if side == End::Front { at } else { at + 1 }, value.to_vec());
                Outcome::Length(list.len() as u64)
            }
            ListOp::Remove { from, count: most, value } => count((0..most).map_while(|_| {
                let mut equal = (0..list.len()).filter(|at| list[*at] == value);
                let at = if from == End::Front { equal.next() } else { equal.next_back() }?;
                Some(list.remove(at))
            })),
            ListOp::Trim { first, last } => {
                let kept = (0..list.len()).filter(|at| is_between(*at, first, last, list.len()));
                list = kept.map(|at| list[at].clone()).collect();
                Outcome::Done
            }
        };
        self.put(key, Value::List(list));
        Ok(outcome)
    }

    fn set(&mut self, key: &[u8], op: &SetOp<'_>, actual: &Outcome) -> Result<Outcome, Outcome> {
        let mut set: BTreeSet<Name> =
            if let SetOp::Combine { .. } = op { BTreeSet::new() } else { copy!(self, key, Set) };
        let outcome = match *op {
            SetOp::Add { ref members } => count(members.iter().filter(|member| set.insert(member.to_vec()))),
            SetOp::Remove { ref members } => count(members.iter().filter(|member| set.remove(**member))),
            SetOp::Pop { count, .. } => {
                let Outcome::Popped { elements, .. } = actual else { panic!("{actual:?}") };
                assert_eq!(elements.len() as u64, count.min(set.len() as u64));
                popped(0, elements.iter().filter_map(|member| set.take(&member[..])).collect(), vec![])
            }
            SetOp::Move { .. } if set.is_empty() => Outcome::NotDone,
            SetOp::Move { target, member } => {
                let mut other: BTreeSet<Name> = copy!(self, target, Set);
                other.insert(set.take(member).ok_or(Outcome::NotDone)?);
                self.put(target, Value::Set(other));
                if target == key {
                    return Ok(Outcome::Done);
                }
                Outcome::Done
            }
            SetOp::Combine { operator, ref sources } => {
                let sets = sources.iter().map(|source| Ok(copy!(self, source, Set)));
                set = combine(operator, sets.collect::<Result<_, Outcome>>()?);
                self.0.remove(key);
                Outcome::Length(set.len() as u64)
            }
        };
        self.put(key, Value::Set(set));
        Ok(outcome)
    }

    fn sorted(&mut self, key: &[u8], op: &SortedSetOp<'_>) -> Result<Outcome, Outcome> {
        let (position, key) =
            if let SortedSetOp::Pop { others, .. } = op { self.first_present(key, others)? } else { (0, key) };
        let replaces = matches!(op, SortedSetOp::Combine(_) | SortedSetOp::Select { .. });
        let mut set: BTreeMap<Name, Score> = if replaces { BTreeMap::new() } else { copy!(self, key, Sorted) };
        let outcome = match *op {
            SortedSetOp::Add { ref members, condition } => {
                let (mut added, mut changed) = (0, 0);
                for &(member, score) in members {
                    if allows(condition, set.get(member), score) {
                        match set.insert(member.to_vec(), score) {
                            None => added += 1,
                            Some(before) => changed += i64::from(before != score),
                        }
                    }
                }
                Outcome::Integers(vec![Some(added), Some(changed)])
            }
            SortedSetOp::Increment { member, by, condition } => {
                let before = set.get(member);
                if before.is_some() && condition.lowers_none && condition.raises_none {
                    return Ok(Outcome::NotDone);
                }
                let sum = Score::new(before.map_or(0.0, |score| score.get()) + by.get()).ok_or(Outcome::NotANumber)?;
                if !allows(condition, before, sum) {
                    return Ok(Outcome::NotDone);
                }
                set.insert(member.to_vec(), sum);
                Outcome::Score(sum)
            }
            SortedSetOp::Remove { ref members } => count(members.iter().filter_map(|member| set.remove(*member))),
            SortedSetOp::RemoveRange(range) => {
                count(select(&set, range, false).iter().filter_map(|(member, _)| set.remove(member)))
            }
            SortedSetOp::Pop { end, count, .. } => {
                let all = select(&set, SortedRange::Indexes(0, -1), end == End::Back);
                let (members, scores): (Vec<_>, _) = all.into_iter().take(count as usize).unzip();
                set.retain(|member, _| !members.contains(member));
                popped(position, members, scores)
            }
            SortedSetOp::Tally(_) => unreachable!("it is compared with Redis"),
            SortedSetOp::Combine(ref combination) => {
                set = self.combination(combination)?;
                Outcome::Length(set.len() as u64)
            }
            SortedSetOp::Select { source, ref selection } => {
                let source: BTreeMap<Name, Score> = copy!(self, source, Sorted);
                let range = select(&source, selection.range, selection.is_reversed);
                set = range.into_iter().skip(selection.offset as usize).take(selection.count as usize).collect();
                Outcome::Length(set.len() as u64)
            }
        };
        if replaces {
            self.0.remove(key);
        }
        self.put(key, Value::Sorted(set));
        Ok(outcome)
    }

    fn combination(&self, combination: &Combination<'_>) -> Result<BTreeMap<Name, Score>, Outcome> {
        let or_zero = |number| Score::new(number).unwrap_or(Score::ZERO);
        let mut sets: Vec<BTreeMap<Name, f64>> = Vec::new();
        for (key, weight) in &combination.sources {
            let set: BTreeMap<Name, Score> = match self.0.get(*key) {
                Some((Value::Set(set), _)) => set.iter().map(|member| (member.clone(), Score::ONE)).collect(),
                _ => copy!(self, key, Sorted),
            };
            sets.push(set.into_iter().map(|(member, score)| (member, score.get() * weight.get())).collect());
        }
        let members = combine(combination.operator, sets.iter().map(|set| set.keys().cloned().collect()).collect());
        sets.sort_by_key(BTreeMap::len);
        let score = |member: &Name| {
            let mut products = sets.iter().filter_map(|set| set.get(member).copied());
            let first = or_zero(products.next()?);
            Some(products.fold(first, |a, b| match combination.aggregate {
                Aggregate::Sum if b.is_nan() && combination.operator == SetOperator::Intersection => Score::ZERO,
                _ if b.is_nan() && combination.operator == SetOperator::Intersection => a,
                Aggregate::Sum => or_zero(a.get() + or_zero(b).get()),
                Aggregate::Min => a.min(or_zero(b)),
                Aggregate::Max => a.max(or_zero(b)),
            }))
        };
        Ok(members.iter().map(|member| (member.clone(), score(member).unwrap())).collect())
    }
}

fn value_of(stored: StoredValueRef<'_>) -> Value {
    match stored.kind() {
        Kind::Stream | Kind::Json => unreachable!("it has a model of its own"),
        Kind::String => Value::String(stored.value.to_vec()),
        Kind::Hash => {
            let hash = HashRef::of(Some(stored)).unwrap();
            let (field, value) = hash.nth(hash.len() / 2).unwrap();
            assert_eq!(hash.get(field), Some(value));
            Value::Hash(hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect())
        }
        Kind::List => {
            let list = ListRef::of(Some(stored)).unwrap();
            assert_eq!(list.get(-1), list.range(0..u64::MAX).next_back());
            Value::List(list.range(0..u64::MAX).map(<[u8]>::to_vec).collect())
        }
        Kind::Set => Value::Set(SetRef::of(Some(stored)).unwrap().iter().map(<[u8]>::to_vec).collect()),
        Kind::SortedSet => {
            let set = SortedSetRef::of(Some(stored)).unwrap();
            let (member, score) = set.nth(set.len() / 2).unwrap();
            assert_eq!(set.rank(member), Some((set.len() / 2, score)));
            assert!(set.range(0..u64::MAX).is_sorted_by_key(|(member, score)| (score, member)));
            Value::Sorted(set.range(0..u64::MAX).map(|(member, score)| (member.to_vec(), score)).collect())
        }
    }
}

fn count(items: impl Iterator) -> Outcome {
    Outcome::Count(items.count() as u64)
}

fn popped(key: u32, elements: Vec<Name>, scores: Vec<Score>) -> Outcome {
    Outcome::Popped { key, elements: elements.into_iter().map(Bytes::from).collect(), scores }
}

fn push(list: &mut Vec<Name>, end: End, value: &[u8]) {
    list.insert(if end == End::Front { 0 } else { list.len() }, value.to_vec());
}

fn pop(list: &mut Vec<Name>, end: End) -> Option<Name> {
    if end == End::Front && !list.is_empty() { Some(list.remove(0)) } else { list.pop() }
}

fn is_between(at: usize, first: i64, last: i64, len: usize) -> bool {
    let [first, last] = [first, last].map(|index| if index < 0 { index + len as i64 } else { index });
    (first..=last).contains(&(at as i64))
}

fn allows(condition: ScoreCondition, before: Option<&Score>, score: Score) -> bool {
    before.map_or(!condition.adds_none, |before| {
        (!condition.lowers_none || score > *before) && (!condition.raises_none || score < *before)
    })
}

fn combine(operator: SetOperator, sets: Vec<BTreeSet<Name>>) -> BTreeSet<Name> {
    let result = sets.into_iter().reduce(|a, b| match operator {
        SetOperator::Union => &a | &b,
        SetOperator::Intersection => &a & &b,
        SetOperator::Difference => &a - &b,
    });
    result.unwrap_or_default()
}

fn select(set: &BTreeMap<Name, Score>, range: SortedRange<'_>, is_reversed: bool) -> Vec<(Name, Score)> {
    let mut all: Vec<_> = set.clone().into_iter().collect();
    all.sort_by_key(|(_, score)| *score);
    if let SortedRange::Members(from, to) = range {
        // The members may be in any order, so the steps of the search matter.
        let (mut start, mut end) = (0, all.len());
        while start < end {
            let middle = (start + end) / 2;
            let is_below = !RangeBounds::<[u8]>::contains(&(from, std::ops::Bound::Unbounded), &all[middle].0[..]);
            (start, end) = if is_below { (middle + 1, end) } else { (start, middle) };
        }
        all = all
            .into_iter()
            .skip(start)
            .take_while(|(member, _)| RangeBounds::<[u8]>::contains(&(from, to), &member[..]))
            .collect();
    }
    if is_reversed {
        all.reverse();
    }
    let is_in = |(at, (_, score)): &(usize, (Name, Score))| match range {
        SortedRange::Indexes(first, last) => is_between(*at, first, last, set.len()),
        SortedRange::Scores(from, to) => (from, to).contains(score),
        SortedRange::Members(..) => true,
    };
    all.into_iter().enumerate().filter(is_in).map(|(_, scored)| scored).collect()
}
