//! Searches among hashes and JSON documents that are written, overwritten and deleted.
//!
//! Each write makes a version with a unique id, from which its tag, number, word and vector follow.
//! A search must find each matching version that existed throughout it, and none that did not exist
//! during it. What one search has seen of a write with an unknown outcome binds the later ones. So
//! searches are linearizable for each key, which also holds on shards.
//!
//! A key has one writer at a time, and none after a write with an unknown outcome. So its versions
//! have a known order.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use parking_lot::Mutex;

use super::{Cases, Workload, ensure};
use crate::client::{Call, Client, Failure};
use crate::slots::Tag;
use crate::wire::{Reply, words};

/// So many keys are being written, in all slots that the workloads use.
const KEYS_COUNT: usize = 60;
const SLOTS_COUNT: u64 = 15;
const NEAREST_COUNT: usize = 4;
const COLORS: [&str; 4] = ["red", "green", "blue", "black"];
/// Each is written in the plural, and found by its stem.
const ANIMALS: [&str; 5] = ["otter", "heron", "badger", "lizard", "beetle"];
const PRICES_COUNT: u64 = 100;
const PRICE_RANGE: u64 = 25;
const FIELDS: [(&str, &str); 5] = [
    ("id", "NUMERIC"),
    ("color", "TAG"),
    ("price", "NUMERIC"),
    ("animal", "TEXT"),
    ("v", "VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2"),
];

#[derive(Default)]
pub(super) struct Searches {
    /// The keys that no client is writing, each with its version if it has one.
    idle: Mutex<Vec<(Key, Option<u64>)>>,
    history: Mutex<History>,
}

/// Each has an index of its own, on the same prefixes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    Hash,
    Json,
}

#[derive(Clone)]
struct Key {
    name: String,
    format: Format,
}

#[derive(Clone, Default)]
struct History {
    /// By id. Refused writes are left out.
    versions: BTreeMap<u64, Version>,
    searches: Vec<Search>,
}

#[derive(Clone)]
struct Version {
    key: Key,
    write: Call,
    /// The request that overwrites or deletes it.
    end: Option<Call>,
}

#[derive(Clone, Copy, Debug)]
struct Query {
    format: Format,
    filter: Filter,
    wanted: Wanted,
}

#[derive(Clone, Copy, Debug)]
enum Filter {
    All,
    Color(usize),
    PriceFrom(u64),
    Animal(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Wanted {
    Documents,
    Count,
    NearestTo([u8; 2]),
}

/// A search that has got its result.
#[derive(Clone)]
struct Search {
    query: Query,
    called: u64,
    returned: u64,
    count: u64,
    /// The keys with their ids.
    found: Vec<(String, u64)>,
}

/// The values of a version.
struct Values {
    color: usize,
    price: u64,
    animal: usize,
    vector: [u8; 2],
}

impl Values {
    fn of(id: u64) -> Values {
        let mut random = Rng::with_seed(id);
        Values {
            color: random.usize(..COLORS.len()),
            price: random.u64(..PRICES_COUNT),
            animal: random.usize(..ANIMALS.len()),
            vector: random_vector(&mut random),
        }
    }
}

/// Its bytes are letters, so that a request stays text.
fn random_vector(random: &mut Rng) -> [u8; 2] {
    [random.u8(b'a'..=b'z'), random.u8(b'a'..=b'z')]
}

fn distance(id: u64, to: [u8; 2]) -> u32 {
    Values::of(id).vector.iter().zip(to).map(|(one, other)| u32::from(one.abs_diff(other)).pow(2)).sum()
}

fn prefix(number: u64) -> String {
    format!("{}article:", Tag::of(number))
}

impl Format {
    const ALL: [Format; 2] = [Format::Hash, Format::Json];

    fn definition(self) -> String {
        let prefixes: Vec<String> = (0..SLOTS_COUNT).map(prefix).collect();
        let path = if self == Format::Json { "$." } else { "" };
        let fields = FIELDS.map(|(name, kind)| format!("{path}{name} AS {name} {kind}"));
        format!("ON {self:?} PREFIX {SLOTS_COUNT} {} SCHEMA {}", prefixes.join(" "), fields.join(" "))
    }
}

impl Key {
    fn new(client: &mut Client) -> Key {
        let name = format!("{}{}", prefix(client.random.u64(..SLOTS_COUNT)), client.new_id());
        Key { name, format: Format::ALL[client.random.usize(..2)] }
    }

    fn request_to_write(&self, id: u64) -> String {
        let Values { color, price, animal, vector } = Values::of(id);
        let color = COLORS[color];
        let animal = format!("{}s", ANIMALS[animal]);
        let key = &self.name;
        match self.format {
            Format::Hash => {
                format!("HSET {key} id {id} color {color} price {price} animal {animal} v {}", vector.escape_ascii())
            }
            Format::Json => {
                let document =
                    serde_json::json!({ "id": id, "color": color, "price": price, "animal": animal, "v": vector });
                format!("JSON.SET {key} $ {document}")
            }
        }
    }
}

impl Query {
    fn random(random: &mut Rng) -> Query {
        let filter = match random.u8(..4) {
            0 => Filter::All,
            1 => Filter::Color(random.usize(..COLORS.len())),
            2 => Filter::PriceFrom(random.u64(..PRICES_COUNT - PRICE_RANGE)),
            _ => Filter::Animal(random.usize(..ANIMALS.len())),
        };
        let wanted = match random.u8(..6) {
            0 => Wanted::Count,
            1 | 2 => Wanted::NearestTo(random_vector(random)),
            _ => Wanted::Documents,
        };
        Query { format: Format::ALL[random.usize(..2)], filter, wanted }
    }

    fn matches(self, id: u64, version: &Version) -> bool {
        let values = Values::of(id);
        version.key.format == self.format
            && match self.filter {
                Filter::All => true,
                Filter::Color(color) => values.color == color,
                Filter::PriceFrom(price) => (price..=price + PRICE_RANGE).contains(&values.price),
                Filter::Animal(animal) => values.animal == animal,
            }
    }

    fn send(self, client: &mut Client) -> Call<Reply> {
        let filter = match self.filter {
            Filter::All => "*".to_owned(),
            Filter::Color(color) => format!("(@color:{{{}}})", COLORS[color]),
            Filter::PriceFrom(price) => format!("(@price:[{price} {}])", price + PRICE_RANGE),
            Filter::Animal(animal) => format!("({})", ANIMALS[animal]),
        };
        let (query, options) = match self.wanted {
            Wanted::Documents => (filter, "RETURN 1 id LIMIT 0 10000".to_owned()),
            Wanted::Count => (filter, "LIMIT 0 0".to_owned()),
            Wanted::NearestTo(vector) => (
                format!("{filter}=>[KNN {NEAREST_COUNT} @v $v]"),
                format!("RETURN 1 id PARAMS 2 v {}", vector.escape_ascii()),
            ),
        };
        let index = format!("{:?}", self.format);
        client.call_words([vec!["FT.SEARCH", &index, &query, "DIALECT", "2"], words(&options)].concat())
    }
}

impl Searches {
    fn write(&self, client: &mut Client) {
        let taken = {
            let mut idle = self.idle.lock();
            let at = client.random.usize(..KEYS_COUNT);
            if at < idle.len() { Some(idle.swap_remove(at)) } else { None }
        };
        let (key, old) = taken.unwrap_or_else(|| (Key::new(client), None));
        let new = if old.is_some() && client.random.u8(..3) == 0 { None } else { Some(client.new_id()) };
        let request = new.map_or_else(|| format!("DEL {}", key.name), |id| key.request_to_write(id));
        let call = client.call(&request).map(drop);
        if call.is_refused() {
            return self.idle.lock().push((key, old));
        }
        let mut history = self.history.lock();
        if let Some(id) = old {
            history.versions.get_mut(&id).expect("it was recorded").end = Some(call.clone());
        }
        if let Some(id) = new {
            history.versions.insert(id, Version { key: key.clone(), write: call.clone(), end: None });
        }
        if call.result.is_ok() {
            self.idle.lock().push((key, new));
        }
    }

    fn search(&self, query: Query, client: &mut Client) -> Result<(), Failure> {
        let Call { called, returned, result } = query.send(client);
        let reply = result?;
        let rows = reply.items().get(1..).unwrap_or_default().chunks(2);
        let id_in = |row: &[Reply]| row.get(1).map_or(0, |fields| fields.at(1).number());
        let found: Vec<_> = rows.map(|row| (row[0].text().to_owned(), id_in(row))).collect();
        let count = reply.at(0).number();
        if count > 0 {
            client.count_progress();
        }
        self.history.lock().searches.push(Search { query, called, returned, count, found });
        Ok(())
    }
}

impl Workload for Searches {
    /// After an error, an index may exist on only some shards. So each attempt begins anew.
    fn prepare(&self, client: &mut Client) -> Result<(), Failure> {
        for format in Format::ALL {
            client.call(&format!("FT.DROPINDEX {format:?}"));
            client.call(&format!("FT.CREATE {format:?} {}", format.definition())).result?;
        }
        Ok(())
    }

    fn step(&self, _number: usize, client: &mut Client) {
        if client.random.bool() {
            self.write(client);
        } else {
            // A search that fails has shown nothing.
            let _ = self.search(Query::random(&mut client.random), client);
        }
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let all = |format| Query { format, filter: Filter::All, wanted: Wanted::Documents };
        Format::ALL.into_iter().try_for_each(|format| self.search(all(format), client))
    }

    fn check(&self) -> Result<(), String> {
        check(&self.history.lock())
    }
}

/// What is known of the life of a version, as times. [`u64::MAX`] is never.
struct Life {
    may_begin: u64,
    has_begun: u64,
    may_end: u64,
    has_ended: u64,
}

impl Life {
    fn of(Version { write, end, .. }: &Version) -> Life {
        let confirmed = |call: &Call| if call.result.is_ok() { call.returned } else { u64::MAX };
        Life {
            may_begin: write.called,
            has_begun: confirmed(write),
            may_end: end.as_ref().map_or(u64::MAX, |end| end.called),
            has_ended: end.as_ref().map_or(u64::MAX, confirmed),
        }
    }

    fn is_certain_in(&self, search: &Search) -> bool {
        self.has_begun < search.called && self.may_end > search.returned
    }

    fn is_possible_in(&self, search: &Search) -> bool {
        self.may_begin <= search.returned && self.has_ended >= search.called
    }
}

fn check(History { versions, searches }: &History) -> Result<(), String> {
    let mut lives: BTreeMap<u64, Life> = versions.iter().map(|(id, version)| (*id, Life::of(version))).collect();
    let mut searches: Vec<&Search> = searches.iter().collect();
    searches.sort_by_key(|search| search.returned);
    for search in searches {
        let mut matching: BTreeMap<u64, &mut Life> = lives
            .iter_mut()
            .filter(|(id, _)| search.query.matches(**id, &versions[*id]))
            .map(|(id, life)| (*id, life))
            .collect();
        let verdict = match search.query.wanted {
            Wanted::Count => check_count(search, &matching),
            _ => check_rows(search, versions).and_then(|()| check_documents(search, &mut matching)),
        };
        verdict.map_err(|error| format!("{:?}, called at {}: {error}", search.query, search.called))?;
    }
    Ok(())
}

fn check_count(search: &Search, matching: &BTreeMap<u64, &mut Life>) -> Result<(), String> {
    let least = matching.values().filter(|life| life.is_certain_in(search)).count() as u64;
    let most = matching.values().filter(|life| life.is_possible_in(search)).count() as u64;
    ensure((least..=most).contains(&search.count), || format!("it counts {}, not {least} to {most}", search.count))
}

/// Checks what does not depend on time.
fn check_rows(Search { query, count, found, .. }: &Search, versions: &BTreeMap<u64, Version>) -> Result<(), String> {
    ensure(*count == found.len() as u64, || format!("it counts {count}, but returns {}", found.len()))?;
    let mut keys = BTreeSet::new();
    for (key, id) in found {
        let version = versions.get(id).filter(|version| version.key.name == *key);
        let version = version.ok_or_else(|| format!("{id} was never written to {key}, or was refused"))?;
        ensure(query.matches(*id, version), || format!("{id} does not match"))?;
        ensure(keys.insert(key), || format!("{key} appears twice"))?;
    }
    let Wanted::NearestTo(vector) = query.wanted else { return Ok(()) };
    ensure(found.len() <= NEAREST_COUNT, || format!("it returns {} neighbors", found.len()))?;
    ensure(found.is_sorted_by_key(|(_, id)| distance(*id, vector)), || "the nearest is not first".into())
}

/// Checks each matching version against its life, and adds what the search has shown of that.
fn check_documents(search: &Search, matching: &mut BTreeMap<u64, &mut Life>) -> Result<(), String> {
    // Versions that are as far as the last neighbor may be left out.
    let is_due = |id: u64| match (search.query.wanted, search.found.get(NEAREST_COUNT - 1)) {
        (Wanted::NearestTo(vector), Some((_, last))) => distance(id, vector) < distance(*last, vector),
        _ => true,
    };
    let found: BTreeSet<u64> = search.found.iter().map(|(_, id)| *id).collect();
    for (id, life) in matching {
        if found.contains(id) {
            ensure(life.may_begin <= search.returned, || format!("{id} is found before it was written"))?;
            ensure(life.is_possible_in(search), || format!("{id} is found, but was deleted or overwritten"))?;
            life.has_begun = life.has_begun.min(search.returned);
        } else if life.has_begun < search.called && is_due(*id) {
            ensure(!life.is_certain_in(search), || format!("{id} is missing"))?;
            life.has_ended = life.has_ended.min(search.returned);
        }
    }
    Ok(())
}

/// For the tests: 1 to 6 exist from time 10. 7 is deleted at 20, and 8 perhaps. 9 is perhaps
/// written at 20, and 10 takes the key of 7 at 60.
fn example_versions() -> BTreeMap<u64, Version> {
    let at = |time: u64, result| Call::new(time, time + 5, result);
    let version = |id: u64| {
        let key = Key { name: format!("k{}", if id == 10 { 7 } else { id }), format: Format::Hash };
        let (write, end) = match id {
            7 => (at(5, Ok(())), Some(at(20, Ok(())))),
            8 => (at(5, Ok(())), Some(at(20, Err(Failure::Unknown)))),
            9 => (at(20, Err(Failure::Unknown)), None),
            10 => (at(60, Ok(())), None),
            _ => (at(5, Ok(())), None),
        };
        (id, Version { key, write, end })
    };
    (1..=10).map(version).collect()
}

pub(super) fn test_checker(cases: &mut Cases) {
    let versions = example_versions();
    let all = Query { format: Format::Hash, filter: Filter::All, wanted: Wanted::Documents };
    let search = |query: Query, called: u64, ids: &[u64]| {
        let found = ids.iter().map(|id| (versions[id].key.name.clone(), *id)).collect();
        Search { query, called, returned: called + 5, count: ids.len() as u64, found }
    };
    let judge = |searches: &[Search]| check(&History { versions: versions.clone(), searches: searches.to_vec() });
    let lasting = [1, 2, 3, 4, 5, 6];
    let with = |called: u64, more: &[u64]| search(all, called, &[&lasting, more].concat());
    cases.accepts(judge(&[with(18, &[7, 8]), with(19, &[]), with(30, &[9]), with(70, &[9, 10])]));
    cases.accepts(judge(&[with(30, &[8]), with(40, &[9])]));
    cases.rejects("3 is missing", judge(&[search(all, 30, &[1, 2, 4, 5, 6])]));
    cases.rejects("7 is found, but was deleted", judge(&[with(30, &[7])]));
    cases.rejects("8 is found, but was deleted", judge(&[with(30, &[]), with(40, &[8])]));
    cases.rejects("9 is missing", judge(&[with(30, &[9]), with(40, &[])]));
    cases.rejects("10 is found before", judge(&[with(30, &[10])]));
    cases.rejects("k7 appears twice", judge(&[with(58, &[7, 10])]));
    cases.rejects("it counts 7, but", judge(&[Search { count: 7, ..with(30, &[]) }]));
    cases.rejects("never written", judge(&[Search { found: vec![("k1".into(), 11)], count: 1, ..with(30, &[]) }]));

    let Values { color, price, animal, vector } = Values::of(1);
    for filter in [Filter::Color(color), Filter::PriceFrom(price), Filter::Animal(animal)] {
        let query = Query { filter, ..all };
        let (right, wrong): (Vec<u64>, Vec<u64>) = lasting.iter().partition(|id| query.matches(**id, &versions[*id]));
        cases.accepts(judge(&[search(query, 30, &right)]));
        cases.rejects("1 is missing", judge(&[search(query, 30, &right[1..])]));
        cases.rejects("does not match", judge(&[search(query, 30, &[right, wrong].concat())]));
    }

    let counted = |count| judge(&[Search { count, ..search(Query { wanted: Wanted::Count, ..all }, 30, &[]) }]);
    (6..=8).for_each(|count| cases.accepts(counted(count)));
    cases.rejects("not 6 to 8", counted(5));
    cases.rejects("not 6 to 8", counted(9));

    let nearest = |ids: &[u64]| judge(&[search(Query { wanted: Wanted::NearestTo(vector), ..all }, 30, ids)]);
    let mut ids = lasting;
    ids.sort_by_key(|id| distance(*id, vector));
    cases.accepts(nearest(&ids[..4]));
    cases.rejects("1 is missing", nearest(&ids[1..5]));
    cases.rejects("is missing", nearest(&ids[..3]));
    cases.rejects("5 neighbors", nearest(&ids[..5]));
    cases.rejects("not first", nearest(&[ids[3], ids[1], ids[2], ids[0]]));
}
