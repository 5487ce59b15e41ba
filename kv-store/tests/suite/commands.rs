//! Random commands and timestamps. There are few keys, so that commands affect the same ones.
//! Timestamps advance, repeat, jump ahead and go back.

use kv_store::integrity::Sum;
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::values::string::Decimal;
use kv_store::{Condition, Expiry, ExpiryCondition, Index, Op, PutManyCondition, Version};

use crate::random::Random;
use crate::twin::SETTINGS;

impl Random {
    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn flag(&mut self) -> bool {
        self.below(2) == 0
    }
}

/// The state of a history on which its next command depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) index: u64,
    pub(crate) clock_ms: u64,
    /// Keys are numbers below this one.
    pub(crate) keys: u64,
    /// If a command sets a memory limit, it is near this number.
    pub(crate) memory_bytes: u64,
    /// The feature level of the store. At level 1, the commands of a seed never change.
    pub(crate) level: u16,
    /// The rules in force.
    pub(crate) rules: u64,
}

/// The timestamp of the next entry.
pub(crate) fn stamp_ms(random: &mut Random, clock_ms: u64) -> u64 {
    match random.below(40) {
        0..=24 => clock_ms + random.below(20),
        25..=34 => clock_ms,
        35..=37 => clock_ms.saturating_sub(random.below(100)),
        38 => clock_ms + 500,
        _ => clock_ms + random.one_of(&[1000, 1000, 1000, 100_000]),
    }
}

/// Mostly a single op, sometimes a transaction, and sometimes bytes that are not an op.
pub(crate) fn command(random: &mut Random, place: Place) -> Vec<u8> {
    if place.level < 3 {
        return command_of_level_2(random, place);
    }
    let command = match random.below(20) {
        0 => {
            let (name, value) = (random.one_of(&SETTINGS), value(random));
            let value = if random.flag() { Some(&value[..]) } else { None };
            Op::SetSetting { name, value, is_rule: random.below(4) == 0 }.encode().expect("within the limits")
        }
        _ => command_of_level_2(random, place),
    };
    match (random.below(20), place.rules) {
        (0, rules) => Op::encode_under(Index::new(rules / 2), &command),
        (_, 0) => command,
        (_, rules) => Op::encode_under(Index::new(rules), &command),
    }
}

fn command_of_level_2(random: &mut Random, place: Place) -> Vec<u8> {
    match random.below(40) {
        0 => vec![random.draw() as u8; random.below(4) as usize],
        1 => {
            let around = random.below(2 * place.memory_bytes + 1);
            let bytes = if random.below(3) > 0 { None } else { Some(around) };
            Op::SetMemoryLimit { bytes }.encode().expect("no limits")
        }
        2..=7 => transaction(random, place),
        8 => crowd(random, place),
        _ => simple(random, place),
    }
}

fn key(random: &mut Random, place: Place) -> Vec<u8> {
    random.below(place.keys).to_string().into_bytes()
}

fn value(random: &mut Random) -> Vec<u8> {
    match random.below(6) {
        0 => vec![random.draw() as u8; random.below(40) as usize],
        1 => i64::MAX.to_string().into_bytes(),
        2 => format!("{}.{}", random.below(100), random.below(100)).into_bytes(),
        3 => b"1".to_vec(),
        _ => (random.draw() >> 40).to_string().into_bytes(),
    }
}

/// A time in the near or far future, or in the past.
fn deadline_ms(random: &mut Random, place: Place) -> u64 {
    match random.below(8) {
        0 => (place.clock_ms + 20).saturating_sub(random.below(60)),
        1 => place.clock_ms + 1_000_000,
        2..=4 => place.clock_ms + random.below(400),
        _ => place.clock_ms + random.below(20_000),
    }
}

fn version(random: &mut Random, place: Place) -> Version {
    // A recent index, so that some versions match.
    let index = place.index.saturating_sub(random.below(place.keys));
    Version { index: Index::new(index * random.below(4).min(1)), op: random.below(6).saturating_sub(4) as u32 }
}

/// An op of a kind that is allowed in a transaction.
fn simple(random: &mut Random, place: Place) -> Vec<u8> {
    if place.level >= 2 && random.below(8) == 0 {
        return simple_of_level_2(random, place);
    }
    let [a, b, c] = [(); 3].map(|()| key(random, place));
    let [v, w] = [(); 2].map(|()| value(random));
    // The range of all keys that begin with `a`.
    let end = [&a[..], b"x"].concat();
    let (is, at) = (random.flag(), deadline_ms(random, place));
    let op = match random.below(32) {
        0..=8 => Op::Put {
            key: &a,
            value: &v,
            condition: condition(random, place, &w),
            deadline: random.one_of(&[Expiry::None, Expiry::Keep, Expiry::At(at), Expiry::At(at)]),
            want_previous: is,
        },
        9..=10 => Op::Delete { keys: vec![&a, &b, &a] },
        11 => Op::Take { key: &a },
        12 => Op::DeleteRange { from: &a, to: random.one_of(&[Some(&end), Some(&end), Some(&end), Some(&b), None]) },
        13..=14 => Op::Increment { key: &a, by: random.one_of(&[1, -7, i64::MAX, i64::MIN]) },
        15..=16 => {
            let scale = random.below(4) as u8;
            let by = Decimal::new(i128::from(random.below(2000)) - 1000, scale).expect("in range");
            Op::IncrementDecimal { key: &a, by }
        }
        17..=18 => Op::Append { key: &a, value: &v },
        19..=20 => {
            let offset = random.one_of(&[0, 1, 5, 50, u64::MAX]);
            Op::SetRange { key: &a, offset, value: if is { &v } else { &v[..v.len() / 4] } }
        }
        21..=22 => {
            let pairs = vec![(&a[..], &v[..]), (&b, b""), (&c, &w), (&a, &w)];
            let condition = if is { PutManyCondition::IfNonePresent } else { PutManyCondition::Always };
            Op::PutMany { pairs, condition }
        }
        23..=26 => Op::SetDeadline {
            key: &a,
            deadline: if random.below(4) == 0 { None } else { Some(at) },
            condition: random.one_of(&DEADLINE_CONDITIONS),
            want_value: is,
        },
        27..=28 => Op::Copy { from: &a, to: &b, if_absent: is, remove_source: random.flag() },
        29 => Op::Get { key: &a },
        30 => Op::Scan { from: &a, to: if is { Some(&b) } else { None }, limit: random.below(9) as u32 },
        _ if random.below(60) == 0 => Op::Clear,
        _ => Op::GetRange { key: &b, first: place.index as i64 % 7 - 3, last: at as i64 % 7 - 3 },
    };
    op.encode().expect("within the limits")
}

const DEADLINE_CONDITIONS: [ExpiryCondition; 5] = [
    ExpiryCondition::Always,
    ExpiryCondition::IfNone,
    ExpiryCondition::IfAny,
    ExpiryCondition::IfLater,
    ExpiryCondition::IfEarlier,
];

fn simple_of_level_2(random: &mut Random, place: Place) -> Vec<u8> {
    let (key, value, is) = (key(random, place), value(random), random.flag());
    let near_ms = deadline_ms(random, place) as i64 - place.clock_ms as i64;
    let after_ms = random.one_of(&[near_ms, near_ms, near_ms, 0, 1 << 40]);
    let op = match random.below(7) {
        0..=2 => Op::Put {
            key: &key,
            value: &value,
            condition: condition(random, place, &value),
            deadline: Expiry::In(after_ms.unsigned_abs()),
            want_previous: is,
        },
        3..=5 => Op::ExpireIn { key: &key, after_ms, condition: random.one_of(&DEADLINE_CONDITIONS), want_value: is },
        _ => Op::Clock,
    };
    op.encode().expect("within the limits")
}

fn condition<'a>(random: &mut Random, place: Place, value: &'a [u8]) -> Condition<'a> {
    match random.below(12) {
        0..=6 => Condition::Always,
        7 => Condition::IfAbsent,
        8 => Condition::IfPresent,
        9 => Condition::IfValue(value),
        _ => Condition::IfVersion(version(random, place)),
    }
}

/// Sets many pairs that expire at nearly the same time. They are more than one entry removes.
fn crowd(random: &mut Random, place: Place) -> Vec<u8> {
    let at = place.clock_ms + 500 + random.below(2000);
    let keys: Vec<_> = (0..80).map(|_| (key(random, place), Expiry::At(at + random.below(5)))).collect();
    let then = keys.iter().map(|(key, deadline)| Op::Put {
        key,
        value: b"7",
        condition: Condition::Always,
        deadline: *deadline,
        want_previous: false,
    });
    let then = then.collect();
    let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::GoOn };
    op.encode().expect("within the limits")
}

fn transaction(random: &mut Random, place: Place) -> Vec<u8> {
    let ops: Vec<Vec<u8>> = (0..random.below(8)).map(|_| simple(random, place)).collect();
    let decoded = || ops.iter().map(|op| Op::decode(op).expect("just encoded"));
    let (k, v) = (key(random, place), value(random));
    let end = [&k[..], b"x"].concat();
    let conditions = (0..random.below(3)).map(|_| {
        let at = version(random, place);
        let no_pairs = Target::Range { to: Some(&end), sum: Sum::ZERO };
        let targets = [Target::Value(&v), Target::Version(at), Target::Created(at.index), Target::Present, no_pairs];
        let target = random.one_of(if place.level >= 2 { &targets } else { &targets[..4] });
        let relation = random.one_of(&[Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
        Compare { key: &k, target, relation }
    });
    let conditions = conditions.collect();
    let split = random.below(ops.len() as u64 + 1) as usize;
    let failure = match (place.level >= 4 && random.flag(), random.flag()) {
        (false, true) if place.level >= 9 => random.one_of(&[Failure::Undo, Failure::Strict, Failure::StrictOnParts]),
        (false, true) => Failure::Undo,
        (false, false) => Failure::GoOn,
        (true, true) => Failure::UndoWithoutMemoryLimit,
        (true, false) => Failure::GoOnWithinLimits,
    };
    let (then, otherwise) = (decoded().take(split).collect(), decoded().skip(split).collect());
    Op::Transaction { conditions, then, otherwise, failure }.encode().expect("within the limits")
}
