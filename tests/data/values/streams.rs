//! The forms of streams.

use fastrand::Rng;

use super::forms::MANY_LONG;
use super::writer::{CROWDED, CROWDED_COUNT, Form, PAST_MS, Writer, binary, distinct, future, long, pick, short};

pub(super) const FORMS: &[Form] = &[
    ("never written", 1, |to, _| {
        to.add("XGROUP CREATE # group 0 MKSTREAM", []);
        to.add("XGROUP DESTROY # group", []);
    }),
    ("empty, with a group", 1, |to, random| {
        let group = short(random);
        to.add("XGROUP CREATE # ? $ MKSTREAM", [group.clone()]);
        to.add("XGROUP CREATECONSUMER #", [group, short(random)]);
    }),
    ("emptied", 2, |to, random| {
        let ids = entries(to, random, 5, short);
        groups(to, random, &ids);
        to.add("XTRIM # MAXLEN 0", []);
    }),
    ("with gaps", 3, |to, random| {
        let ids = entries(to, random, 12, short);
        to.add("XDEL #", [pick(random, &ids), pick(random, &ids)]);
        to.add(pick(random, &["XTRIM # MINID", "XDELEX # IDS 1"]), [pick(random, &ids)]);
        set_last(to, random, &ids);
    }),
    ("long entries", 1, |to, random| _ = entries(to, random, MANY_LONG, long)),
    (CROWDED, 1, |to, random| {
        (1..=CROWDED_COUNT).for_each(|id| _ = to.add(&format!("XADD # 1-{id} f v"), []));
        to.add("XGROUP CREATE # group 0", []);
        to.add("XREADGROUP GROUP group ? STREAMS # >", [short(random)]);
        to.add("XTRIM # MAXLEN 20", []);
    }),
    ("with entries that have failed", 1, |to, random| {
        let ids = entries(to, random, 4, short);
        to.add("XGROUP CREATE # group 0", []);
        to.add("XREADGROUP GROUP group first STREAMS # >", []);
        to.add("XDEL #", ids[..2].to_vec());
        to.add("XNACK # group FATAL IDS 3", ids[1..].to_vec());
        to.add("XCLAIM # group second 0", [ids[3].clone()]);
    }),
    ("with groups", 5, |to, random| {
        let ids = entries(to, random, 12, short);
        groups(to, random, &ids);
        set_last(to, random, &ids);
    }),
    ("only settings for idempotency", 1, |to, random| {
        entries(to, random, 2, short);
        to.add(&format!("XCFGSET # IDMP-MAXSIZE {}", random.u32(101..=10_000)), []);
    }),
    ("idempotent", 6, idempotent),
];

fn fields(random: &mut Rng, value: fn(&mut Rng) -> Vec<u8>) -> Vec<Vec<u8>> {
    // RDB has a shorter form for an entry with the names of the first one.
    if random.bool() {
        return vec!["name".into(), value(random)];
    }
    (0..random.usize(1..4)).flat_map(|_| [short(random), value(random)]).collect()
}

/// Adds entries, and returns their ids.
fn entries(to: &mut Writer<'_>, random: &mut Rng, count: usize, value: fn(&mut Rng) -> Vec<u8>) -> Vec<Vec<u8>> {
    let mut id = u128::from(pick(random, &[0, PAST_MS, (1 << 63) - 2, u64::MAX - (1 << 40)])) << 64;
    let mut ids = Vec::new();
    for _ in 0..count {
        let any = random.u128(1..1 << 90);
        id += pick(random, &[1, 1 << 64, u128::from(u64::MAX), any]);
        let text = format!("{}-{}", id >> 64, id as u64);
        to.add(&format!("XADD # {text}"), fields(random, value));
        ids.push(text.into_bytes());
    }
    ids
}

/// May raise the numbers that a stream keeps of entries that are gone.
fn set_last(to: &mut Writer<'_>, random: &mut Rng, ids: &[Vec<u8>]) {
    let last = format!("{0}-{1}", u64::MAX - random.u64(..2), u64::MAX - random.u64(..2));
    let added_count = random.u64(ids.len() as u64..1 << 62);
    match random.u8(..3) {
        0 => _ = to.add(&format!("XSETID # {last}"), []),
        1 => _ = to.add(&format!("XSETID # {last} ENTRIESADDED {added_count} MAXDELETEDID"), [pick(random, ids)]),
        _ => {}
    }
}

/// `ids` are those of all entries that were ever added.
fn groups(to: &mut Writer<'_>, random: &mut Rng, ids: &[Vec<u8>]) {
    let count = random.usize(1..4);
    for name in distinct(random, count, short) {
        to.add(pick(random, &["XGROUP CREATE # ? 0", "XGROUP CREATE # ? 0 ENTRIESREAD 0"]), [name.clone()]);
        let releases = random.bool();
        let mut consumers = distinct(random, 4, short);
        if releases {
            // The store keeps released entries under the empty name.
            consumers.retain(|name| !name.is_empty());
        }
        let group = Group { name, consumers, releases, ids };
        for _ in 0..random.usize(2..12) {
            group.change(to, random);
        }
    }
}

struct Group<'a> {
    name: Vec<u8>,
    consumers: Vec<Vec<u8>>,
    /// Whether `XNACK` is used in it.
    releases: bool,
    ids: &'a [Vec<u8>],
}

impl Group<'_> {
    fn change(&self, to: &mut Writer<'_>, random: &mut Rng) {
        let group = || self.name.clone();
        let consumer = pick(random, &self.consumers);
        let rank = random.usize(..self.ids.len());
        let id = || self.ids[rank].clone();
        let count = random.usize(1..5);
        let release = pick(random, &["SILENT", "FAIL", "FATAL"]);
        match random.u8(..13) {
            0 => to.add("XGROUP CREATECONSUMER #", [group(), consumer]),
            1 => to.add("XGROUP DELCONSUMER #", [group(), consumer]),
            2 => to.add(&format!("XGROUP SETID # ? ? ENTRIESREAD {}", rank + 1), [group(), id()]),
            3 => to.add("XREADGROUP GROUP ? ? STREAMS # 0", [group(), consumer]),
            4 => to.add("XREADGROUP GROUP ? ? COUNT 1 NOACK STREAMS # >", [group(), consumer]),
            5 => to.add("XACK #", [group(), id()]),
            6 => to.add(&format!("XAUTOCLAIM # ? ? 0 0 COUNT {count}"), [group(), consumer]),
            7 => {
                let options = format!("TIME {} RETRYCOUNT {}", random.u64(1 << 20..PAST_MS), random.u32(..));
                to.add(&format!("XCLAIM # ? ? 0 ? {options} FORCE"), [group(), consumer, id()])
            }
            8 if self.releases => to.add(&format!("XNACK # ? {release} IDS 1 ? FORCE"), [group(), id()]),
            9 | 10 => {
                to.add("XCLAIM # ? ? 0 ? FORCE", [group(), consumer, id()]);
                if self.releases && random.bool() {
                    to.add("XDEL #", [id()]);
                    to.add(&format!("XNACK # ? {release} IDS 1"), [group(), id()])
                } else {
                    to.add("XDEL #", [id()])
                }
            }
            _ => to.add(&format!("XREADGROUP GROUP ? ? COUNT {count} STREAMS # >"), [group(), consumer]),
        };
    }
}

/// No idempotency key expires during a test: it lasts an hour, or its entry's id is in the future.
fn idempotent(to: &mut Writer<'_>, random: &mut Rng) {
    let has_settings = random.bool();
    let first = if has_settings { "1-1".to_owned() } else { format!("{}-1", future(random)) };
    to.add(&format!("XADD # {first}"), fields(random, short));
    let mut ids = vec![first.into_bytes()];
    let count_max = if has_settings { random.usize(2..6) } else { 100 };
    if has_settings {
        to.add(&format!("XCFGSET # IDMP-DURATION {} IDMP-MAXSIZE {count_max}", random.u32(3600..=86_400)), []);
    }
    let name = |random: &mut Rng| [binary(random, 1), short(random)].concat();
    for producer in distinct(random, 2, name) {
        let mut retries = Vec::new();
        for message in distinct(random, 4, name) {
            let arguments = [vec![producer.clone(), message], fields(random, short)].concat();
            let request = to.add(pick(random, &["XADD # IDMP ? ? *", "XADD # IDMPAUTO ? * ? 1"]), arguments).clone();
            let reply = to.send().expect("a reply");
            ids.push(reply.text().expect("an id").into_bytes());
            if random.bool() {
                to.add_again(request.clone());
                assert_eq!(to.send().as_ref(), Some(&reply), "the original recognizes a repetition");
            }
            retries.push((request, reply));
        }
        to.retries.extend(retries.into_iter().rev().take(count_max));
    }
    // The newest entry stays. A stream with the default settings and no key counts as a plain one.
    ids.pop();
    to.add("XDEL #", [pick(random, &ids)]);
    groups(to, random, &ids);
}
