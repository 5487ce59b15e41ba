//! Neither tables nor shards change a result.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use kv_node_resp::Protocol;
use kv_store::transactions::Failure;
use kv_store::unstable::json::{Binary, JsonChange, JsonOp, PathRef};
use kv_store::unstable::{SLOTS_COUNT, Slots, StoreExt};
use kv_store::values::hash::HashOp;
use kv_store::{Expiry, ExpiryCondition, Index as LogIndex, Op, ReadView, Space, Store, end_of_prefix};

use super::{Bench, LIMITS, definition_in, shown, words};
use crate::planted::{Mistake, PLANTED};
use crate::{Index, Parts, Question, Searchable};

const HASH_SCHEMA: &str = "PREFIX 3 a: c: a:1 LANGUAGE german SCHEMA t TEXT INDEXEMPTY \
                           u TEXT WEIGHT 0.3 NOSTEM SORTABLE g TAG INDEXMISSING \
                           n NUMERIC p GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const JSON_SCHEMA: &str = "ON JSON PREFIX 2 a: c: SCHEMA $.t AS t TEXT INDEXEMPTY $.u AS u TEXT WEIGHT 0.3 NOSTEM \
                           $.g AS g TAG INDEXMISSING $.n AS n NUMERIC $.p AS p GEO \
                           $.v[*] AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
/// Its weights are added without rounding, and both text fields are stemmed.
const ROUND_SCHEMA: &str = "PREFIX 2 a: c: SCORE 0.7 SCHEMA t TEXT INDEXEMPTY WEIGHT 2.5 u TEXT \
                            g TAG INDEXMISSING SORTABLE n NUMERIC p GEO \
                            v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC IP";
/// What `FT.ALTER` adds in a history, for hashes and for JSON. The words change matches and scores,
/// and no tag fits the last field.
const ADDED_FIELDS: [[&str; 2]; 3] = [
    ["g AS h TEXT WEIGHT 2", "$.g AS h TEXT WEIGHT 2"],
    ["other TEXT", "$.u AS w TEXT"],
    ["g AS m NUMERIC", "$.g AS m NUMERIC"],
];
const WORDS: [&str; 10] = ["run", "runs", "running", "cat", "Cats", "catalog", "dog", "the", "dying", "Ärzte"];
const TAGS: [&str; 5] = ["x", "X", "xy", "y", ""];
const CLAUSES: [&str; 35] = [
    "*",
    "xy|y",
    "arzt|ärzten",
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
    "\"run running cats\"",
    "\"dog dog\"",
    "@u:\"cat the dog\"",
    "(run|cats|dying|catalog)",
    "((run|cat*) dog)=>{$slop:0;$inorder:true}",
    "((cats dog) run -dying)=>{$slop:2}",
    "((dog @g:{x}|cat) run ~cats)=>{$inorder:true}",
    "(ru* run)=>{$weight:0.1}",
    "(dog)=>{$weight:0}",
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
const SEARCHES: [&str; 18] = [
    "",
    "LIMIT 0 0",
    "NOCONTENT LIMIT 1 2",
    "SORTBY n LIMIT 0 2",
    "SORTBY n DESC LIMIT 1 2 RETURN 1 n",
    "SORTBY g LIMIT 0 3",
    "SORTBY g DESC LIMIT 2 9 NOCONTENT",
    "SORTBY u LIMIT 0 4 NOCONTENT",
    "WITHSCORES NOCONTENT LIMIT 0 3",
    "WITHSCORES NOCONTENT LIMIT 2 5 VERBATIM",
    "WITHSCORES NOCONTENT SLOP 1",
    "WITHSCORES NOCONTENT INFIELDS 1 t",
    "INKEYS 3 a:1 a:2 b:1",
    "WITHSCORES LIMIT 0 99",
    "WITHSCORES SORTBY n LIMIT 0 1",
    "WITHSCORES NOCONTENT LANGUAGE german",
    "SORTBY g LIMIT 0 2 WITHSORTKEYS HIGHLIGHT",
    "LIMIT 0 2 RETURN 2 t u SUMMARIZE LEN 2 HIGHLIGHT FIELDS 1 t",
];
const AGGREGATIONS: [&str; 19] = [
    "LOAD 2 __key n",
    "GROUPBY 1 @g REDUCE SUM 1 @n",
    "LOAD 1 __key ADDSCORES",
    "LOAD 1 __key ADDSCORES SORTBY 2 @__score DESC MAX 3",
    "LOAD * LIMIT 1 2",
    "LOAD 1 __key SORTBY 2 @n DESC MAX 3",
    "LOAD 1 __key SORTBY 2 @g ASC LIMIT 1 3 FILTER exists(@g)",
    "LOAD 1 __key SORTBY 4 @g DESC @n ASC MAX 4 GROUPBY 0 REDUCE TOLIST 1 @__key",
    "LOAD 1 __key FILTER exists(@n) APPLY -@n AS n SORTBY 1 @n",
    "LOAD 1 __key FILTER exists(@n) LIMIT 1 2",
    "GROUPBY 1 @g REDUCE COUNT 0",
    "LOAD 1 __key GROUPBY 1 @u REDUCE COUNT 0 AS c SORTBY 2 @c DESC MAX 2",
    "GROUPBY 0 REDUCE COUNT 0 LIMIT 0 1",
    "GROUPBY 2 @n @g REDUCE COUNT 0",
    "GROUPBY 1 @g REDUCE MIN 1 @n REDUCE COUNT 0 REDUCE MAX 1 @n",
    "GROUPBY 0 REDUCE TOLIST 1 @n REDUCE COUNT_DISTINCT 1 @g REDUCE COUNT 0",
    "GROUPBY 1 @n REDUCE FIRST_VALUE 1 @__key REDUCE FIRST_VALUE 4 @__key BY @g DESC",
    "FILTER exists(@n) APPLY @n/@n AS r GROUPBY 0 REDUCE MAX 1 @r REDUCE FIRST_VALUE 3 @__key BY @r",
    "FILTER exists(@n) APPLY floor(@n/2) AS half LOAD * GROUPBY 1 @half REDUCE COUNT 0",
];

/// A store, its lagging tables, and earlier views of it.
struct World {
    bench: Bench,
    is_json: bool,
    /// For each prefix.
    keys_count: u16,
    random: Rng,
    clock_ms: u64,
    earlier: Vec<ReadView>,
}

impl World {
    fn new(seed: u64) -> World {
        let is_json = seed.is_multiple_of(2);
        let hash_schema = if seed % 4 == 1 { HASH_SCHEMA } else { ROUND_SCHEMA };
        let bench = Bench::new(if is_json { JSON_SCHEMA } else { hash_schema }, &[]);
        World { bench, is_json, keys_count: 30, random: Rng::with_seed(seed), clock_ms: 1, earlier: Vec::new() }
    }

    /// A world whose ids fill several windows of a scorer.
    fn large(seed: u64) -> World {
        let mut world = World { keys_count: 400, ..World::new(seed) };
        for at in 0..300 {
            let key = format!("c:{at}");
            let op = world.put(key.as_bytes(), |op| op.encode().unwrap());
            world.bench.applied_count += 1;
            world.bench.store.apply(LogIndex::new(world.bench.applied_count), 0, &op);
        }
        world
    }

    fn pick(&mut self, all: &[&'static str]) -> &'static str {
        all[self.random.usize(..all.len())]
    }

    fn text(&mut self) -> String {
        // A long text is more than the tables take.
        let count = match self.random.u16(..2 * self.keys_count) {
            0 => 900,
            1 => 300,
            2..12 => 25,
            _ => self.random.usize(..5),
        };
        (0..count).map(|_| self.pick(&WORDS)).collect::<Vec<_>>().join(" ")
    }

    /// The value of a field in a hash, or its JSON text.
    fn value(&mut self, field: &str) -> Vec<u8> {
        let numbers = ["-1", "-0.0", "0", "1", "2", "2.5", "3"];
        let count = if self.is_json && self.random.u8(..4) == 0 { self.random.usize(..3) } else { 1 };
        let scalar = |_| match field {
            "t" | "u" => format!("\"{}\"", self.text()),
            "g" if !self.is_json && self.random.bool() => format!("{}, {}", self.pick(&TAGS), self.pick(&TAGS)),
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

    /// Encodes an op that writes random values to most fields of a document.
    fn put(&mut self, key: &[u8], encode: impl FnOnce(Op<'_>) -> Vec<u8>) -> Vec<u8> {
        let mut fields = Vec::new();
        for name in ["t", "u", "g", "n", "p", "v"] {
            if self.random.u8(..5) > 0 {
                fields.push((name, self.value(name)));
            }
        }

        if self.is_json {
            let members = fields.iter().map(|(name, value)| format!("\"{name}\":{}", String::from_utf8_lossy(value)));
            let json = Binary::parse(format!("{{{}}}", members.collect::<Vec<_>>().join(",")).as_bytes()).unwrap();
            return encode(JsonOp::At { path: PathRef::ROOT, change: JsonChange::set(json.as_ref()) }.on(key));
        }
        let fields = fields.iter().map(|(name, value)| (name.as_bytes(), &value[..]));
        encode(HashOp::Set { fields: fields.chain([(&b"other"[..], &b""[..])]).collect(), if_absent: false }.on(key))
    }

    fn op(&mut self) -> Vec<u8> {
        let key = format!("{}{}", self.pick(&["a:", "a:", "b:", "c:"]), self.random.u16(..self.keys_count));
        let key = key.as_bytes();
        let is_undone = self.random.u8(..10) == 0;
        let encode = |op: Op<'_>| {
            if !is_undone {
                return op.encode().unwrap();
            }
            let then = vec![op, Op::Append { key: b"n", value: b"x" }, Op::Increment { key: b"n", by: 1 }];
            let failure = Failure::Undo;
            Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure }.encode().unwrap()
        };

        let after_ms = self.random.i64(1..40);
        let end = end_of_prefix(key);
        let op = match self.random.u8(..100) {
            0 if self.keys_count < 100 => Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) },
            1 => Op::DeleteRange { from: b"", to: end.as_deref() },
            2..5 => Op::Append { key, value: b"another type" },
            5..13 => Op::Delete { keys: vec![key] },
            13..20 => Op::ExpireIn { key, after_ms, condition: ExpiryCondition::Always, want_value: false },
            20..30 if !self.is_json => {
                let fields = vec![self.pick(&["t", "g", "n", "v"]).as_bytes()];
                HashOp::Expire { fields, deadline: Expiry::In(after_ms as u64), condition: ExpiryCondition::Always }
                    .on(key)
            }
            30..36 if !self.is_json => {
                let field = self.pick(&["other", "u"]).as_bytes();
                HashOp::Set { fields: vec![(field, self.pick(&WORDS).as_bytes())], if_absent: false }.on(key)
            }
            _ => return self.put(key, encode),
        };
        encode(op)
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

    /// Adds the fields in the course of a history. The last one, after which few documents fit,
    /// comes near its end.
    fn alter_when_due(&mut self, view_number: usize, views_count: usize) {
        let due = [views_count / 4, views_count / 2, views_count - 3];
        if let Some(at) = due.iter().position(|number| *number == view_number) {
            self.bench.alter(&format!("SCHEMA ADD {}", ADDED_FIELDS[at][usize::from(self.is_json)]));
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
        let (question, options) = match self.random.u8(..16) {
            0 => (Question::Info, ""),
            1 => return (Question::TagValues, words("g")),
            2..8 => (Question::Aggregate, self.pick(&AGGREGATIONS)),
            _ => (Question::Search, self.pick(&SEARCHES)),
        };
        let options = words(&format!("{options} PARAMS 2 v \"\\x01\\x02\" DIALECT 2"));
        (question, [query.into()].into_iter().chain(options).collect())
    }

    fn scanned(&self, view: &ReadView) -> Index {
        Index::new(view, definition_in(view), LIMITS)
    }
}

/// The reply without the figures of the tables.
fn answer(index: &dyn Searchable, question: Question, words: &[Bytes]) -> String {
    let reply = shown(match question {
        Question::Search => index.search(words, Protocol::Resp2),
        Question::Aggregate => index.aggregate(words).map(|mut rows| rows.take(usize::MAX, Protocol::Resp2)),
        Question::Info => index.info(Protocol::Resp2),
        Question::TagValues => index.tag_values(words),
    });
    assert!(!reply.starts_with("ERR"), "{words:?}: {reply}");
    reply.split(" memory_reserved").next().expect("there is a first part").to_owned()
}

/// The first request of a history whose result the tables change.
fn first_difference(seed: u64) -> Option<String> {
    let (mut world, views_count) = if seed % 5 == 4 { (World::large(seed), 15) } else { (World::new(seed), 60) };
    for number in 0..views_count {
        world.alter_when_due(number, views_count);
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
    0..std::env::var("KV_SEEDS").map_or(6, |count| count.parse().expect("KV_SEEDS is a number"))
}

#[test]
fn tables_change_no_result_under_writes_expiry_rollbacks_and_lag() {
    if let Some(difference) = seeds().find_map(first_difference) {
        panic!("{difference}");
    }
}

/// Each mistake has the seed with which its search begins. That only saves time.
#[test]
fn the_comparison_finds_each_planted_mistake() {
    for (mistake, first_seed) in [
        (Mistake::NewKeysIgnored, 0),
        (Mistake::ExpiryIgnored, 0),
        (Mistake::OldValuesKept, 0),
        (Mistake::PhraseTakenForExact, 0),
        (Mistake::TiesCut, 0),
        (Mistake::WeightsMultiplied, 1),
        (Mistake::OutdatedWordsCounted, 5),
        (Mistake::AlterIgnored, 0),
    ] {
        PLANTED.set(Some(mistake));
        assert!((first_seed..60).any(|seed| first_difference(seed).is_some()), "{mistake:?}");
    }
}

/// Only the scores of words differ: each shard computes them from its own documents.
#[test]
fn the_parts_of_shards_give_the_result_of_one_node() {
    let shards: [Slots; 3] = [0..3000, 3000..9000, 9000..SLOTS_COUNT].map(Iterator::collect);
    for mut world in seeds().take(3).map(World::new) {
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
            let merged = answer(&Parts::new(definition_in(&view), LIMITS, parts), question, &words);
            assert_eq!(merged, answer(&world.scanned(&view), question, &words), "{question:?} {words:?}");
        }
    }
}
