//! How much a search reads, and how much the indexer does.

use std::time::Duration;

use kv_store::{ExpiryCondition, Op};

use super::{Bench, LIMITS};
use crate::{Indexer, Progress};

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

/// Reading one long document is enough work to look at the clock, and the results are short.
#[test]
fn ranking_sorting_and_counting_read_only_the_results() {
    let mut bench = Bench::new("SCHEMA t TEXT g TAG h TAG", &[]);
    bench.indexer = Indexer::new(64 << 20);
    let filler = "filler ".repeat(3000);
    (0..20).for_each(|at| bench.put(&format!("long{at} t 'red foxes run {filler}' g b h B")));
    bench.put("a t 'red fox running' g a h A");
    bench.put("b t 'fox red' g a h A");
    let searches = [
        ("fox LIMIT 0 2", "[22 b a]"),
        ("fox|runs|absent LIMIT 0 1", "[22 a]"),
        ("'\"red fox\"'", "[1 a]"),
        ("'(red run)=>{$slop:1}' LIMIT 0 0", "[21]"),
        ("'@g:{a|b} re*' LIMIT 0 1", "[22 b]"),
        ("red SORTBY g LIMIT 0 2", "[22 a b]"),
        ("red SORTBY h DESC LIMIT 0 2", "[22 long0 long1]"),
    ];
    let aggregations = [
        ("red GROUPBY 1 @h REDUCE COUNT 0 AS c", "[2 {h=A c=2} {h=B c=20}]"),
        ("red LOAD * LIMIT 1 1", "[22 {t=fox red g=a h=A}]"),
    ];
    let check = |bench: &Bench, holds: &dyn Fn(&str, &str) -> bool| {
        let found = searches.map(|(request, expected)| (bench.search(&format!("{request} NOCONTENT")), expected));
        let rows = aggregations.map(|(request, expected)| (bench.aggregate(request), expected));
        for (reply, expected) in found.into_iter().chain(rows) {
            assert!(holds(&reply, expected), "{reply}, {expected}");
        }
    };

    bench.limits.time_default = Duration::ZERO;
    check(&bench, &|reply, _| reply.starts_with("ERR Timeout"));
    bench.catch_up();
    bench.put("changed t other");
    check(&bench, &|reply, expected| reply == expected);
}

/// Indexing a word allocates at least once.
#[test]
fn a_write_that_changes_no_field_of_the_schema_indexes_nothing() {
    let text: String = (0..500).map(|at| format!("w{at},")).collect();
    let hash = ("SCHEMA t TEXT", format!("k t {text} other OTHER"));
    let json = ("ON JSON SCHEMA $.t AS t TEXT", format!(r#"k {{"t":["{text}"],"other":"OTHER"}}"#));
    for (schema, document) in [hash, json] {
        let mut bench = Bench::new(schema, &[&document]);
        let allocations_count = |bench: &Bench| allocation_counter::measure(|| bench.catch_up()).count_total;

        bench.put(&document.replace("OTHER", "new"));
        assert!(allocations_count(&bench) < 200);
        bench.apply(&Op::ExpireIn { key: b"k", after_ms: 9, condition: ExpiryCondition::Always, want_value: false });
        assert!(allocations_count(&bench) < 200);
        assert_eq!((bench.search("w7 NOCONTENT"), bench.figure("docs_outside_tables")), ("[1 k]".to_owned(), 0));

        bench.put(&document.replace("w7,", "new,"));
        assert!(allocations_count(&bench) > 500);
        assert_eq!(bench.search("w7 NOCONTENT"), "[0]");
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
