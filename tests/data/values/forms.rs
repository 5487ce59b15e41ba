//! The forms of strings, hashes, lists, sets and sorted sets.

use fastrand::Rng;

use super::writer::{CROWDED, CROWDED_COUNT, Form, Writer, binary, distinct, future, integer, long, pick, short};

/// So many short elements are packed, and so many are not.
const FEW: usize = 12;
const SOME: usize = 140;
/// So many long elements need several pieces.
pub(super) const MANY_LONG: usize = 16;

type Make = fn(&mut Rng) -> Vec<u8>;

pub(super) const STRINGS: &[Form] = &[
    ("empty", 1, |to, _| _ = to.add("SET #", [Vec::new()])),
    ("short", 6, |to, random| _ = to.add("SET #", [short(random)])),
    ("with a TTL", 2, |to, random| _ = to.add(&format!("SET # ? PXAT {}", future(random)), [short(random)])),
    ("long", 1, |to, random| _ = to.add("SET #", [long(random).repeat(12)])),
    ("counter", 2, |to, random| _ = to.add("INCRBY #", [integer(random)])),
    ("decimal", 1, |to, random| _ = to.add(&format!("INCRBYFLOAT # {}", random.f32()), [])),
    ("changed in place", 2, |to, random| {
        to.add("APPEND #", [long(random)]);
        to.add(&format!("SETRANGE # {}", random.u32(..40_000)), [short(random)]);
        to.add(&format!("SETBIT # {} 1", random.u32(..400_000)), []);
    }),
    ("sparse HyperLogLog", 2, hyperloglog),
    ("dense HyperLogLog", 1, |to, random| {
        // An empty one. It takes thousands of elements to make a sparse one dense.
        to.add("SET #", [[&b"HYLL"[..], &[0; 12 + 12_288]].concat()]);
        hyperloglog(to, random);
    }),
];

pub(super) const HASHES: &[Form] = &[
    ("small", 3, |to, random| _ = hash(to, random, FEW, short)),
    ("one field", 1, |to, random| _ = hash(to, random, 1, short)),
    ("small, with a long value", 1, |to, random| {
        hash(to, random, FEW, short);
        to.add("HSET # long", [binary(random, 65)]);
    }),
    ("large", 1, |to, random| _ = hash(to, random, SOME, short)),
    ("long values", 1, |to, random| _ = hash(to, random, MANY_LONG, long)),
    ("shrunk", 1, |to, random| {
        let names = hash(to, random, SOME, short);
        to.add("HDEL #", names[FEW..].to_vec());
    }),
    ("small, with TTLs", 3, |to, random| hash_with_ttls(to, random, FEW)),
    ("large, with TTLs", 1, |to, random| hash_with_ttls(to, random, SOME)),
];

pub(super) const LISTS: &[Form] = &[
    ("small", 3, |to, random| list(to, random, FEW, short)),
    ("one element", 1, |to, random| _ = to.add("LPUSH #", [short(random)])),
    ("large", 1, |to, random| list(to, random, SOME, short)),
    ("long elements", 1, |to, random| list(to, random, MANY_LONG, long)),
];

pub(super) const SETS: &[Form] = &[
    ("small", 2, |to, random| set(to, random, FEW, short)),
    ("one member", 1, |to, random| _ = to.add("SADD #", [short(random)])),
    ("small, of integers", 2, |to, random| set(to, random, FEW, integer)),
    ("of narrow integers", 1, |to, random| set(to, random, FEW, |random| random.i16(..).to_string().into())),
    ("large, of integers", 1, |to, random| set(to, random, SOME, integer)),
    (CROWDED, 1, |to, random| set(to, random, CROWDED_COUNT, short)),
    ("long members", 1, |to, random| set(to, random, MANY_LONG, long)),
];

pub(super) const SORTED_SETS: &[Form] = &[
    ("small", 3, |to, random| sorted_set(to, random, FEW, short)),
    ("one member", 1, |to, random| _ = to.add("ZADD #", [score(random), short(random)])),
    ("large", 1, |to, random| sorted_set(to, random, SOME, short)),
    ("long members", 1, |to, random| sorted_set(to, random, MANY_LONG, long)),
    ("places", 1, |to, random| {
        for name in distinct(random, FEW, short) {
            to.add(&format!("GEOADD # {} {}", random.i32(-179..180), random.i32(-80..80)), [name]);
        }
    }),
];

fn hyperloglog(to: &mut Writer<'_>, random: &mut Rng) {
    for count in [FEW, 2] {
        to.add("PFADD #", (0..count).map(|_| binary(random, 4)));
    }
}

/// Returns the names of the fields.
fn hash(to: &mut Writer<'_>, random: &mut Rng, count: usize, value: Make) -> Vec<Vec<u8>> {
    let names = distinct(random, count, short);
    to.add("HSET #", names.iter().flat_map(|name| [name.clone(), value(random)]));
    let moved = pick(random, &names);
    to.add("HDEL #", [moved.clone()]);
    to.add("HINCRBY #", [moved, integer(random)]);
    to.add("HSET #", [pick(random, &names), value(random)]);
    names
}

fn hash_with_ttls(to: &mut Writer<'_>, random: &mut Rng, count: usize) {
    let names = hash(to, random, count, short);
    if random.bool() {
        to.add(&format!("HPEXPIREAT # {} FIELDS {count}", future(random)), names.clone());
    }
    for _ in 0..FEW {
        let name = pick(random, &names);
        match random.u8(..5) {
            0 => to.add("HPERSIST # FIELDS 1", [name]),
            1 => to.add("HSET #", [name, short(random)]),
            2 => to.add(&format!("HEXPIRE # {} FIELDS 1", random.u32(100_000..1_000_000_000)), [name]),
            3 => to.add(&format!("HSETEX # PXAT {} FIELDS 1", future(random)), [name, short(random)]),
            _ => to.add(&format!("HPEXPIREAT # {} FIELDS 1", future(random)), [name]),
        };
    }
}

fn list(to: &mut Writer<'_>, random: &mut Rng, count: usize, element: Make) {
    let elements: Vec<Vec<u8>> = (0..count).map(|_| element(random)).collect();
    to.add("RPUSH #", elements.clone());
    to.add("LPUSH #", [pick(random, &elements), element(random), element(random)]);
    to.add(pick(random, &["LINSERT # BEFORE", "LINSERT # AFTER"]), [pick(random, &elements), element(random)]);
    to.add(&format!("LSET # {}", random.usize(..count)), [element(random)]);
    to.add(pick(random, &["LREM # 1", "LREM # -2"]), [pick(random, &elements)]);
    to.add(pick(random, &["LPOP # 2", "RPOP #", "LTRIM # 1 -2", "LMOVE # # LEFT RIGHT"]), []);
}

fn set(to: &mut Writer<'_>, random: &mut Rng, count: usize, member: Make) {
    let members = distinct(random, count, member);
    to.add("SADD #", members.clone());
    to.add("SREM #", [pick(random, &members), pick(random, &members)]);
    to.add("SADD #", [member(random)]);
}

fn score(random: &mut Rng) -> Vec<u8> {
    let edges = ["inf", "-inf", "0", "-0", "5e-324", "-5e-324", "1.7976931348623157e308", "0.1", "9007199254740993"];
    let any = f64::from_bits(random.u64(..));
    match random.u8(..3) {
        0 if any.is_finite() => format!("{any:e}").into(),
        1 => integer(random),
        _ => pick(random, &edges).into(),
    }
}

fn sorted_set(to: &mut Writer<'_>, random: &mut Rng, count: usize, member: Make) {
    let members = distinct(random, count, member);
    to.add("ZADD #", members.iter().flat_map(|member| [score(random), member.clone()]));
    to.add("ZADD #", [score(random), pick(random, &members)]);
    to.add("ZINCRBY # 0.1", [pick(random, &members)]);
    to.add("ZREM #", [pick(random, &members)]);
    to.add(pick(random, &["ZPOPMIN #", "ZPOPMAX #", "ZREMRANGEBYRANK # 3 5"]), []);
}
