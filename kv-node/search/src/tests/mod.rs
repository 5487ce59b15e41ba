//! Requests on small stores, with their exact replies.

mod aggregations;
mod highlights;
mod limits;
mod memory;
mod queries;
mod searches;
mod tables;
mod work;

use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt, Protocol, split_words};
use kv_store::unstable::json::{Binary, JsonChange, JsonOp, PathRef};
use kv_store::values::hash::HashOp;
use kv_store::{Op, PutManyCondition, ReadView, Space, Store};

use crate::error::Result;
use crate::{Definition, Index, Indexer, Limits, Progress, Searchable as _, catalog};

const LIMITS: Limits = Limits {
    time_default: Duration::from_secs(600),
    time_max: Duration::from_secs(600),
    bytes_max: 64 << 20,
    waited: Duration::ZERO,
};

/// A store with one index.
struct Bench {
    store: Store,
    indexer: Indexer,
    applied_count: u64,
    limits: Limits,
}

/// Splits a line as `redis-cli` does.
fn words(line: &str) -> Vec<Bytes> {
    split_words(line.as_bytes()).expect("the quotes are balanced")
}

fn definition_in(state: &ReadView) -> Definition {
    catalog::find(state, b"i").unwrap().expect("the index exists")
}

/// A reply on one line.
fn show(frame: &Frame) -> String {
    let join = |items: Vec<String>| items.join(" ");
    match frame {
        Frame::Array(items) | Frame::Set(items) => format!("[{}]", join(items.iter().map(show).collect())),
        Frame::Map(pairs) => {
            format!("{{{}}}", join(pairs.iter().map(|(k, v)| format!("{}={}", show(k), show(v))).collect()))
        }
        Frame::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Frame::Simple(text) | Frame::Double(text) => text.to_string(),
        Frame::Integer(integer) => integer.to_string(),
        Frame::Null => "nil".to_owned(),
        other => panic!("no reply has {other:?}"),
    }
}

fn shown(result: Result<Frame>) -> String {
    result.map_or_else(|error| error.to_string(), |frame| show(&frame))
}

impl Bench {
    /// Each document is a key, followed by a JSON text or by fields with their values.
    fn new(schema: &str, documents: &[&str]) -> Bench {
        let store = Store::new([7; 32]);
        let mut bench = Bench { store, indexer: Indexer::default(), applied_count: 0, limits: LIMITS };
        bench.store.set_level(Store::LEVEL_MAX);
        bench.define(&Definition::parse(b"i", &words(schema)).expect("the schema is valid"));
        documents.iter().for_each(|document| bench.put(document));
        bench.catch_up();
        bench
    }

    fn define(&mut self, definition: &Definition) {
        let key = catalog::key_of(b"i");
        let value = catalog::encode(&self.store, definition).unwrap();
        let put = Op::PutMany { pairs: vec![(&key, &value)], condition: PutManyCondition::Always };
        self.apply(&put.in_space(Space::SYSTEM));
    }

    /// The line has the words of `FT.ALTER` after the name.
    fn alter(&mut self, line: &str) {
        self.define(&self.definition().altered(&words(line)).unwrap());
    }

    fn put(&mut self, document: &str) {
        let (key, rest) = document.split_once(' ').expect("a key and a value");
        if rest.starts_with('{') {
            let value = Binary::parse(rest.as_bytes()).expect("it is JSON");
            self.apply(&JsonOp::At { path: PathRef::ROOT, change: JsonChange::set(value.as_ref()) }.on(key.as_bytes()));
        } else {
            let words = words(rest);
            let fields = words.chunks(2).map(|pair| (&pair[0][..], &pair[1][..])).collect();
            self.apply(&HashOp::Set { fields, if_absent: false }.on(key.as_bytes()));
        }
    }

    fn apply(&mut self, op: &Op<'_>) {
        self.applied_count += 1;
        assert!(!self.store.apply(kv_store::Index::new(self.applied_count), 0, &op.encode().unwrap()).is_failure());
    }

    fn catch_up(&self) {
        while self.indexer.work(self.store.view(), 1000, LIMITS.time_max) != Progress::Idle {}
    }

    fn definition(&self) -> Definition {
        definition_in(&self.store)
    }

    fn index(&self) -> Index {
        Index::new(&self.store, self.definition(), self.limits).with_tables(&self.indexer)
    }

    fn search(&self, line: &str) -> String {
        shown(self.index().search(&words(line), Protocol::Resp2))
    }

    fn aggregate(&self, line: &str) -> String {
        shown(self.index().aggregate(&words(line)).map(|mut rows| rows.take(usize::MAX, Protocol::Resp2)))
    }

    /// Checks which keys each query finds, in key order, or how its error begins.
    #[track_caller]
    fn check(&self, options: &str, cases: &[(&str, &str)]) {
        for (query, expected) in cases {
            let request =
                [vec![Bytes::from(query.to_string())], words(&format!("NOCONTENT LIMIT 0 99 {options}"))].concat();
            match self.index().search(&request, Protocol::Resp2) {
                Ok(reply) => {
                    let mut keys: Vec<String> = reply.items().expect("an array")[1..].iter().map(show).collect();
                    keys.sort();
                    assert_eq!(keys.join(" "), *expected, "{query}");
                }
                Err(error) => {
                    assert!(expected.starts_with("ERR") && error.to_string().starts_with(expected), "{query}: {error}")
                }
            }
        }
    }
}
