//! What the fuzz target and the property test run.

use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::Protocol;
use kv_store::unstable::json::{Binary, JsonChange, JsonOp, PathRef};
use kv_store::{Index as LogIndex, Op, Space, Store};

use crate::{Definition, Index, Indexer, Limits, Searchable as _, catalog};

const SCHEMA: &str = "ON JSON SCHEMA $.t AS t TEXT INDEXEMPTY $.g AS g TAG INDEXMISSING $.n AS n NUMERIC $.p AS p GEO \
                      $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const DOCUMENTS: [&str; 3] = [
    r#"{"t":"a cat runs","g":["x","é"],"n":[1,2],"p":"1,2","v":[1,0]}"#,
    r#"{"t":["","cats"],"v":[0,0]}"#,
    r#"{"n":"x"}"#,
];

/// Takes any bytes as a query and the words that follow it, with a line break between two words,
/// and runs them as a search and as an aggregation in both dialects. A search must have the same
/// result with tables as without.
///
/// # Panics
///
/// If this crate has a bug.
pub fn exercise(data: &[u8]) {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    for (number, text) in (1..).zip(DOCUMENTS) {
        let value = Binary::parse(text.as_bytes()).expect("it is JSON");
        let op = JsonOp::At { path: PathRef::ROOT, change: JsonChange::set(value.as_ref()) };
        store.apply(LogIndex::new(number), 0, &op.on(text.as_bytes()).encode().expect("it is short"));
    }
    let schema: Vec<Bytes> = SCHEMA.split(' ').map(Bytes::from).collect();
    let time = Duration::from_secs(1);
    let limits = Limits { time_default: time, time_max: time, bytes_max: 1 << 20, waited: Duration::ZERO };
    let definition = || Definition::parse(b"i", &schema).expect("it is valid");
    let stored = catalog::encode(&store, &definition()).expect("there is room");
    let put = Op::Append { key: &catalog::key_of(b"i"), value: &stored }.in_space(Space::SYSTEM).encode();
    store.apply(LogIndex::new(DOCUMENTS.len() as u64 + 1), 0, &put.expect("it is short"));
    let indexer = Indexer::default();
    indexer.work(store.view(), usize::MAX, time);
    let scanned = Index::new(&store, definition(), limits);
    let index = Index::new(&store, definition(), limits).with_tables(&indexer);
    let given: Vec<Bytes> = data.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect();
    _ = Definition::parse(b"i", &given);
    for dialect in ["1", "2"] {
        let words = [&given[..], &["PARAMS", "2", "x", "12", "DIALECT", dialect].map(Bytes::from)].concat();
        if let [Ok(found), Ok(expected)] = [&index, &scanned].map(|index| index.search(&words, Protocol::Resp2)) {
            assert_eq!(found, expected);
        }
        _ = index.aggregate(&words).map(|mut rows| rows.take(usize::MAX, Protocol::Resp3));
    }
}
