//! Neither tables nor shards change a result, and tables keep to their memory.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use kv_node_resp::Protocol;
use kv_store::values::json::{Binary, JsonChange, JsonOp, PathRef};
use kv_store::{
    Expiry, ExpiryCondition, Failure, HashOp, Index as LogIndex, Op, ReadView, SLOTS_COUNT, Slots, Space, Store,
    end_of_prefix,
};

use super::{Bench, LIMITS, shown, words};
use crate::planted::{Mistake, PLANTED};
use crate::{Index, Parts, Progress, Question, Searchable};

const HASH_SCHEMA: &str = "PREFIX 3 a: c: a:1 SCHEMA t TEXT INDEXEMPTY u TEXT WEIGHT 0.3 NOSTEM g TAG INDEXMISSING \
                           n NUMERIC p GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const JSON_SCHEMA: &str = "ON JSON PREFIX 2 a: c: SCHEMA $.t AS t TEXT INDEXEMPTY $.u AS u TEXT WEIGHT 0.3 NOSTEM \
                           $.g AS g TAG INDEXMISSING $.n AS n NUMERIC $.p AS p GEO \
                           $.v[*] AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 9] = ["run", "runs", "running", "cat", "Cats", "catalog", "dog", "the", "dying"];
const TAGS: [&str; 5] = ["x", "X", "xy", "y", ""];
const CLAUSES: [&str; 24] = [
    "*",
    "run",
    "running",
    "cats",
    "die",
    "@u:runs",
    "@t:cat*",
    "*og",
    "%cut%",
    "\"cat dog\"",
    "(run dog)=>{$slop:1;$weight:2}",
    "@t:\"\"",
    "@g:{x}",
    "@g:{y|xy}",
    "@g:{*y}",
    "@g:{x*}",
    "ismissing(@g)",
    "@n:[0 2]",
    "@n:[(-1 (2]",
    "@n:[3 1]",
    "@n!=0",
    "@n>=-0",
    "@p:[1 1 120 km]",
    "@v:[VECTOR_RANGE 1 $v]",
];
const SEARCHES: [&str; 9] = [
    "",
    "LIMIT 0 0",
    "NOCONTENT LIMIT 1 2",
    "SORTBY n LIMIT 0 2",
    "SORTBY n DESC LIMIT 1 2 RETURN 1 n",
    "SORTBY g LIMIT 0 3",
    "INKEYS 3 a:1 a:2 b:1",
    "WITHSCORES LIMIT 0 99",
    "WITHSCORES SORTBY n LIMIT 0 1",
];
const AGGREGATIONS: [&str; 3] = ["LOAD 2 __key n", "GROUPBY 1 @g REDUCE SUM 1 @n", "LOAD 1 __key ADDSCORES"];

/// A store, its lagging tables, and earlier views of it.
struct World {
    bench: Bench,
    is_json: bool,
    random: Rng,
    clock_ms: u64,
    earlier: Vec<ReadView>,
}

impl World {
    fn new(seed: u64) -> World {
        let is_json = seed.is_multiple_of(2);
        let bench = Bench::new(if is_json { JSON_SCHEMA } else { HASH_SCHEMA }, &[]);
        World { bench, is_json, random: Rng::with_seed(seed), clock_ms: 1, earlier: Vec::new() }
    }

    fn pick(&mut self, all: &[&'static str]) -> &'static str {
        all[self.random.usize(..all.len())]
    }

    fn text(&mut self) -> String {
        // A long text is more than the tables take.
        let count = if self.random.u8(..60) == 0 { 900 } else { self.random.usize(..5) };
        (0..count).map(|_| self.pick(&WORDS)).collect::<Vec<_>>().join(" ")
    }

    /// The value of a field in a hash, or its JSON text.
    fn value(&mut self, field: &str) -> Vec<u8> {
        let numbers = ["-1", "-0.0", "0", "1", "2", "2.5", "3"];
        let count = if self.is_json && self.random.u8(..4) == 0 { self.random.usize(..3) } else { 1 };
        let scalar = |_| match field {
            "t" | "u" => format!("\"{}\"", self.text()),
            "g" if !self.is_json => format!("{}, {}", self.pick(&TAGS), self.pick(&TAGS)),
            "g" => format!("\"{}\"", self.pick(&TAGS)),
            "n" if self.random.u8(..20) == 0 => "\"unfit\"".to_owned(),
            "n" => self.pick(&numbers).to_owned(),
            "p" => format!("\"{},{}\"", self.random.u8(..3), self.random.u8(..4)),
            _ if self.is_json => format!("[{},{}]", self.random.u8(..3), self.random.u8(..3)),
            _ => [self.random.u8(..3), self.random.u8(..3)].map(char::from).into_iter().collect(),
        };
        let all = (0..count).map(scalar).collect::<Vec<_>>().join(",");
        match self.is_json {
            true if count != 1 || field == "v" => format!("[{all}]").into(),
            true => all.into(),
            false => all.replace('"', "").into(),
        }
    }

    fn op(&mut self) -> Vec<u8> {
        let key = format!("{}{}", self.pick(&["a:", "a:", "b:", "c:"]), self.random.u8(..30)).into_bytes();
        let key = &key[..];
        let mut fields = Vec::new();
        for name in ["t", "u", "g", "n", "p", "v"] {
            if self.random.u8(..5) > 0 {
                fields.push((name, self.value(name)));
            }
        }
        let members = fields.iter().map(|(name, value)| format!("\"{name}\":{}", String::from_utf8_lossy(value)));
        let json = Binary::parse(format!("{{{}}}", members.collect::<Vec<_>>().join(",")).as_bytes());
        let after_ms = self.random.i64(1..40);
        let end = end_of_prefix(key);
        let op = match self.random.u8(..100) {
            0 => Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) },
            1 => Op::DeleteRange { from: b"", to: end.as_deref() },
            2..5 => Op::Append { key, value: b"another type" },
            5..13 => Op::Delete { keys: vec![key] },
            13..20 => Op::ExpireIn { key, after_ms, condition: ExpiryCondition::Always, want_value: false },
            20..30 if !self.is_json => {
                let fields = vec![self.pick(&["t", "g", "n", "v"]).as_bytes()];
                HashOp::Expire { fields, deadline: Expiry::In(after_ms as u64), condition: ExpiryCondition::Always }
                    .on(key)
            }
            _ if self.is_json => {
                let value = json.as_ref().expect("it is JSON").as_ref();
                JsonOp::At { path: PathRef::ROOT, change: JsonChange::set(value) }.on(key)
            }
            _ => {
                let fields = fields.iter().map(|(name, value)| (name.as_bytes(), &value[..]));
                HashOp::Set { fields: fields.chain([(&b"other"[..], &b""[..])]).collect(), if_absent: false }.on(key)
            }
        };
        if self.random.u8(..10) > 0 {
            return op.encode().unwrap();
        }
        let then = vec![op, Op::Append { key: b"n", value: b"x" }, Op::Increment { key: b"n", by: 1 }];
        Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure: Failure::Undo }
            .encode()
            .unwrap()
    }

    fn write(&mut self, store: &mut Store, index: u64) {
        self.clock_ms += self.random.u64(..3);
        store.apply(LogIndex::new(index), self.clock_ms, &self.op());
    }

    /// Lets the store and its tables move on, and returns a view: mostly the present one, else an
    /// earlier one, one at a later time, or a fork whose versions other writes will get.
    fn next_view(&mut self) -> ReadView {
        let mut store = std::mem::replace(&mut self.bench.store, Store::new([7; 32]));
        for _ in 0..self.random.u8(..12) {
            self.bench.applied_count += 1;
            self.write(&mut store, self.bench.applied_count);
        }
        let mut fork = store.fork();
        fork.stop_hashing();
        self.write(&mut fork, self.bench.applied_count + 1);
        self.earlier.extend([store.view(), fork.view()]);
        self.bench.store = store;
        match self.random.u8(..4) {
            0 => {}
            1 => _ = self.bench.indexer.work(self.bench.store.view(), self.random.usize(1..6), Duration::ZERO),
            _ => self.bench.catch_up(),
        }
        match self.random.u8(..6) {
            0 | 1 => self.earlier.iter().rev().take(6).nth(self.random.usize(..6)).unwrap_or(&fork).clone(),
            2 => self.bench.store.at(self.clock_ms + 20),
            _ => self.bench.store.view(),
        }
    }

    fn filter(&mut self, depth: usize) -> String {
        match self.random.u8(..if depth == 0 { 1 } else { 7 }) {
            0..3 => self.pick(&CLAUSES).to_owned(),
            3 | 4 => format!("({} {})", self.filter(depth - 1), self.filter(depth - 1)),
            5 => format!("({} | {})", self.filter(depth - 1), self.filter(depth - 1)),
            _ => format!("({}({}))", self.pick(&["-", "-", "~"]), self.filter(depth - 1)),
        }
    }

    fn request(&mut self) -> (Question, Vec<Bytes>) {
        let mut query = self.filter(2);
        if self.random.u8(..4) == 0 {
            query = format!("({query})=>[KNN {} @v $v AS d]", self.random.u8(..5));
        }
        let (question, options) = match self.random.u8(..12) {
            0 => (Question::Info, ""),
            1 | 2 => (Question::Aggregate, self.pick(&AGGREGATIONS)),
            _ => (Question::Search, self.pick(&SEARCHES)),
        };
        let options = words(&format!("{options} PARAMS 2 v \"\\x01\\x02\" DIALECT 2"));
        (question, [query.into()].into_iter().chain(options).collect())
    }

    fn scanned(&self, view: &ReadView) -> Index {
        Index::new(view, self.bench.definition(), LIMITS)
    }
}

/// The reply without the figures of the tables.
fn answer(index: &dyn Searchable, question: Question, words: &[Bytes]) -> String {
    let reply = shown(match question {
        Question::Search => index.search(words, Protocol::Resp2),
        Question::Aggregate => index.aggregate(words).map(|mut rows| rows.take(usize::MAX, Protocol::Resp2)),
        Question::Info => index.info(Protocol::Resp2),
    });
    assert!(!reply.starts_with("ERR"), "{words:?}: {reply}");
    reply.split(" memory_reserved").next().expect("there is a first part").to_owned()
}

/// The first request of a history whose result the tables change.
fn first_difference(seed: u64) -> Option<String> {
    let mut world = World::new(seed);
    for _ in 0..60 {
        let view = world.next_view();
        let slots: Slots = if world.random.u8(..4) == 0 { (4000..SLOTS_COUNT).collect() } else { Slots::all() };
        let scanned = world.scanned(&view).in_slots(&slots);
        let indexed = world.scanned(&view).in_slots(&slots).with_tables(&world.bench.indexer);
        for _ in 0..4 {
            let (question, words) = world.request();
            let [found, expected] = [&indexed, &scanned].map(|index| answer(index, question, &words));
            if found != expected {
                return Some(format!("seed {seed}, {question:?} {words:?}:\n{found}\n{expected}"));
            }
        }
    }
    None
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("KV_SEEDS").map_or(12, |count| count.parse().expect("KV_SEEDS is a number"))
}

#[test]
fn tables_change_no_result_under_writes_expiry_rollbacks_and_lag() {
    if let Some(difference) = seeds().find_map(first_difference) {
        panic!("{difference}");
    }
}

#[test]
fn the_comparison_finds_each_planted_mistake() {
    use Mistake::{ExpiryIgnored, NewKeysIgnored, OldValuesKept, PhraseTakenForExact, TiesCut};
    for mistake in [NewKeysIgnored, ExpiryIgnored, OldValuesKept, PhraseTakenForExact, TiesCut] {
        PLANTED.set(Some(mistake));
        assert!((0..60).any(|seed| first_difference(seed).is_some()), "{mistake:?}");
    }
}

/// Only the scores of words differ: each shard computes them from its own documents.
#[test]
fn the_parts_of_shards_give_the_result_of_one_node() {
    let shards: [Slots; 3] = [0..3000, 3000..9000, 9000..SLOTS_COUNT].map(Iterator::collect);
    for mut world in seeds().take(6).map(World::new) {
        for _ in 0..80 {
            let view = world.next_view();
            let (question, mut words) = world.request();
            let has = |word: &str| words.iter().any(|other| other == word);
            if has("WITHSCORES") || has("ADDSCORES") {
                words[0] = "@g:{x}".into();
            } else if question == Question::Search && !has("SORTBY") && !words[0].ends_with(b"AS d]") {
                words.extend(["SORTBY", "n"].map(Bytes::from));
            }
            let part =
                |slots| world.scanned(&view).in_slots(slots).with_tables(&world.bench.indexer).part(question, &words);
            let parts = shards.iter().map(part).collect::<Result<_, _>>().unwrap();
            let merged = answer(&Parts::new(world.bench.definition(), LIMITS, parts), question, &words);
            assert_eq!(merged, answer(&world.scanned(&view), question, &words), "{question:?} {words:?}");
        }
    }
}

impl Bench {
    fn figure(&self, name: &str) -> i64 {
        let info = shown(self.index().info(Protocol::Resp2));
        let (_, rest) = info.split_once(&format!(" {name}=")).expect("the figure exists");
        rest.split([' ', '}']).next().and_then(|figure| figure.parse().ok()).expect("it is an integer")
    }

    /// Lets the tables catch up, and adds what that has allocated to `real_bytes`. Checks that
    /// against their estimate, and this against the reserved memory.
    #[track_caller]
    fn check_memory(&self, real_bytes: &mut i64) {
        *real_bytes += allocation_counter::measure(|| self.catch_up()).bytes_current;
        let [estimated, reserved] = ["memory_used", "memory_reserved"].map(|name| self.figure(name));
        assert_eq!(reserved, self.store.reserved_bytes() as i64);
        assert!(*real_bytes <= estimated && estimated <= reserved * 13 / 10, "{real_bytes}, {estimated}, {reserved}");
    }
}

#[test]
fn usual_documents_fit_into_the_reserved_memory() {
    let schema =
        "PREFIX 1 doc: SCHEMA t TEXT id TAG g TAG n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 64 DISTANCE_METRIC IP";
    let mut bench = Bench::new(schema, &[]);
    let mut random = Rng::with_seed(1);
    let mut real_bytes = 0;
    for at in 0..3000 {
        let text: Vec<String> = (0..20).map(|_| format!("word{}s", random.u16(..1000))).collect();
        let vector = "v".repeat(64);
        bench.put(&format!(
            "doc:{at} t '{}' id {:032x} g {} n {at} v {vector}",
            text.join(" "),
            random.u128(..),
            at % 7
        ));
        if at % 100 == 0 {
            // The excerpt would free nodes of the store, which are no memory of the tables.
            std::mem::forget(bench.store.view());
            bench.check_memory(&mut real_bytes);
        }
    }
    bench.check_memory(&mut real_bytes);
    assert_eq!(bench.figure("docs_outside_tables"), 0);
    assert!(real_bytes > bench.figure("memory_reserved") / 3, "{real_bytes}");
}

#[test]
fn documents_that_do_not_fit_are_read_until_there_is_room() {
    let mut bench = Bench::new("SCHEMA t TEXT", &[]);
    for at in 0..200 {
        bench.put(&format!("k{at} t {}", (0..50).map(|word| format!("{at}w{word},")).collect::<String>()));
    }
    let mut real_bytes = 0;
    bench.check_memory(&mut real_bytes);
    assert!((100..200).contains(&bench.figure("docs_outside_tables")));
    assert_eq!(bench.search("7w7|199w7 NOCONTENT"), "[2 k199 k7]");

    bench.put(&format!("large other {}", "x".repeat(2 << 20)));
    bench.check_memory(&mut real_bytes);
    assert_eq!(bench.figure("docs_outside_tables"), 0);

    bench.apply(&Op::DeleteRange { from: b"k1", to: None });
    bench.check_memory(&mut real_bytes);
    assert_eq!(bench.search("0w7|199w7 NOCONTENT"), "[1 k0]");
}

#[test]
fn keys_that_are_too_long_for_the_reserved_memory_are_scanned() {
    let mut bench = Bench::new("SCHEMA n NUMERIC", &[]);
    (0..100).for_each(|at| bench.put(&format!("{at:02000} n {at}")));
    bench.check_memory(&mut 0);
    assert_eq!(bench.figure("docs_outside_tables"), 100);
    assert_eq!(bench.search("@n:[5,9] LIMIT 0 0"), "[5]");
}

/// With no time at all, a request fails at its first look at the clock, after a fixed amount of
/// work.
#[test]
fn the_work_of_a_selective_query_does_not_follow_the_size_of_the_index() {
    let mut bench = Bench::new("SCHEMA t TEXT g TAG n NUMERIC", &[]);
    (0..3000).for_each(|at| bench.put(&format!("k{at} t 'all w{}' g all,g{} n {at}", at % 500, at % 500)));
    bench.limits.time_default = Duration::ZERO;
    let requests =
        ["w7", "@g:{g7}", "'@n:[7 12]'", "'@n:[0 inf] @g:{g7}'", "* SORTBY n DESC", "@g:{all} LIMIT 0 0", "'-@g:{g7}'"];
    assert!(requests.iter().all(|request| bench.search(request).starts_with("ERR Timeout")));
    bench.catch_up();
    bench.put("k7 t changed");
    for request in requests {
        assert!(!bench.search(request).starts_with("ERR"), "{request}");
    }
}

#[test]
fn the_indexer_is_not_idle_before_it_has_the_last_state() {
    let mut bench = Bench::new("SCHEMA n NUMERIC", &[]);
    bench.put("k1 n 1");
    let work = |bench: &Bench| bench.indexer.work(bench.store.view(), 1, Duration::ZERO);
    assert_eq!(work(&bench), Progress::Behind);
    bench.put("k2 n 2");
    while work(&bench) != Progress::Idle {}
    assert_eq!(bench.figure("docs_outside_tables"), 0);
}

#[test]
fn a_search_that_keeps_the_tables_holds_up_neither_the_indexer_nor_other_searches() {
    let mut bench = Bench::new("SCHEMA n NUMERIC", &["k1 n 1"]);
    bench.put("k2 n 2");
    let shared = bench.indexer.tables_of(&bench.definition()).expect("it has tables");
    let kept = shared.read();
    assert_eq!(bench.indexer.work(bench.store.view(), 9, LIMITS.time_max), Progress::Busy);
    assert_eq!((bench.search("* NOCONTENT"), bench.figure("docs_outside_tables")), ("[2 k1 k2]".to_owned(), 1));
    drop(kept);
    bench.catch_up();
    assert_eq!(bench.figure("docs_outside_tables"), 0);
}
