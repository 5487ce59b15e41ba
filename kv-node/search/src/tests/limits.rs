//! A request beyond a limit fails as a whole, and no input causes a panic.

use std::time::Duration;

use proptest::prelude::*;

use super::{Bench, LIMITS, words};
use crate::testing::exercise;
use crate::{Limits, Question};

fn many() -> Bench {
    let mut bench = Bench::new("SCHEMA t TEXT", &[]);
    (0..2000).for_each(|at| bench.put(&format!("k{at} t word{at}")));
    bench
}

#[test]
fn a_request_without_time_left_has_no_result() {
    let mut bench = many();
    bench.limits.time_default = Duration::ZERO;
    assert!(bench.search("word7").starts_with("ERR Timeout limit was reached"));
    assert!(bench.aggregate("*").starts_with("ERR Timeout limit was reached"));
    assert_eq!(bench.search("word7 NOCONTENT TIMEOUT 0"), "[1 k7]");
    bench.limits.time_max = Duration::ZERO;
    assert!(bench.search("word7 TIMEOUT 600000").starts_with("ERR Timeout limit was reached"));
}

#[test]
fn the_time_of_a_request_includes_its_wait() {
    let mut bench = Bench::new("SCHEMA t TEXT", &["k t x"]);
    bench.limits.waited = Duration::from_secs(2);
    assert!(bench.search("x TIMEOUT 2000").starts_with("ERR Timeout limit was reached"));
    assert!(bench.aggregate("x TIMEOUT 1999").starts_with("ERR Timeout limit was reached"));
    assert_eq!(bench.search("x NOCONTENT TIMEOUT 60000"), "[1 k]");

    assert_eq!(Question::Search.timeout(&words("TIMEOUT RETURN 1 TIMEOUT TIMEOUT 7")), Some(Duration::from_millis(7)));
    assert_eq!(Question::Aggregate.timeout(&words("* LOAD 2 TIMEOUT 7")), None);
}

/// The tables have none of the documents.
#[test]
fn the_memory_of_an_aggregation_follows_its_result() {
    let mut bench = many();
    bench.limits.bytes_max = 32 << 10;
    for (steps, expected) in [
        ("LOAD * LIMIT 1 1", "[2000 {t=word1}]"),
        ("APPLY upper(@t) AS u SORTBY 2 @u DESC MAX 1", "[2000 {t=word999 u=WORD999}]"),
        ("APPLY strlen(@t) AS n FILTER @n>7 GROUPBY 1 @n REDUCE COUNT 0 AS c", "[1 {n=8 c=1000}]"),
        ("APPLY strlen(@t) AS n GROUPBY 0 REDUCE MIN 1 @n AS a REDUCE MAX 1 @n AS z", "[1 {a=5 z=8}]"),
        ("APPLY strlen(@t) AS n GROUPBY 0 REDUCE SUM 1 @n AS s REDUCE TOLIST 1 @n AS l", "[1 {s=14890 l=[5 6 7 8]}]"),
    ] {
        assert_eq!(bench.aggregate(&format!("* {steps}")), expected);
        let part = bench.index().part(Question::Aggregate, &words(&format!("* {steps}")));
        assert_eq!(part.is_ok_and(|part| part.len() < 200), !steps.contains("SUM"), "{steps}");
    }
    assert!(bench.aggregate("* GROUPBY 1 @t").contains("exceeds the memory limit"));
    assert!(bench.aggregate("* GROUPBY 0 REDUCE TOLIST 1 @t").contains("exceeds the memory limit"));
}

#[test]
fn the_memory_of_a_search_follows_its_page() {
    let mut bench = many();
    bench.limits.bytes_max = 64 << 10;
    assert_eq!(bench.search("* SORTBY t LIMIT 0 2 NOCONTENT"), "[2000 k0 k1]");
    assert!(bench.search("* LIMIT 0 2000").contains("exceeds the memory limit"));
    assert!(bench.aggregate("* LOAD *").contains("exceeds the memory limit"));
}

/// With no time at all, a request fails as soon as it has counted enough work to look at the clock.
#[test]
fn work_that_does_not_follow_the_number_of_documents_counts_too() {
    let items = vec!["[]"; 5000].join(",");
    let tags = ",".repeat(2000);
    let mut bench = Bench::new("ON JSON SCHEMA $.n AS n NUMERIC $.g AS g TAG SEPARATOR , INDEXEMPTY", &[]);
    bench.put(&format!(r#"k {{"g":"{tags}","items":[{items}]}}"#));
    bench.limits.time_default = Duration::ZERO;
    assert_eq!(bench.search("* NOCONTENT"), "[1 k]");
    for request in [
        format!("'@n:[$x $x]' PARAMS 2 x {}1", "0".repeat(20_000)),
        format!("@g:{{{}}} NOCONTENT", ["x*"; 20].join("|")),
        "* RETURN 1 $..absent".to_owned(),
    ] {
        assert!(bench.search(&request).starts_with("ERR Timeout"), "{}", &request[..20]);
    }
    bench.limits = Limits { bytes_max: 64 << 10, ..LIMITS };
    assert!(bench.search(&format!("* RETURN 1 ${}", ".a".repeat(1000))).contains("exceeds the memory limit"));
}

#[test]
fn deep_queries_and_expressions_are_refused() {
    let bench = Bench::new("SCHEMA t TEXT", &["k t x"]);
    let nested = |depth: usize, inner: &str| format!("{}{inner}{}", "(".repeat(depth), ")".repeat(depth));
    for dialect in ["DIALECT 1", "DIALECT 2"] {
        let too_deep = "ERR the query exceeds a limit";
        bench.check(dialect, &[(&nested(127, "x"), "k"), (&nested(9999, "x"), too_deep)]);
        bench.check(dialect, &[(&"-".repeat(9999), too_deep), (&"@t:".repeat(9999), too_deep)]);
    }
    assert_eq!(bench.aggregate(&format!("* APPLY 1{} AS r", "+1".repeat(511))), "[1 {r=512}]");
    for expression in [nested(9999, "1"), "1+".repeat(9999), "1^".repeat(9999), "!".repeat(9999)] {
        assert!(bench.aggregate(&format!("* APPLY {expression} AS r")).contains("at most 64 levels"));
    }
}

proptest! {
    #[test]
    fn no_request_causes_a_panic(pieces in prop::collection::vec(prop::sample::select(PIECES), 0..12)) {
        exercise(pieces.concat().as_bytes());
    }
}

const PIECES: &[&str] = &[
    "cat",
    "é",
    " ",
    "\\",
    "\"",
    "'",
    "w'",
    "*",
    "%",
    "$x",
    "|",
    "-",
    "~",
    "(",
    ")",
    "{",
    "}",
    "[",
    "]",
    "@t:",
    "@g:{x",
    "@n:[1 ",
    "@n>",
    "@p:[1 2 3 km]",
    "@v:[VECTOR_RANGE 1 $x]",
    "=>[KNN 2 @v $x",
    "=>{$slop:1",
    "ismissing(@g",
    "1",
    "\nAPPLY\n@n",
    "\nGROUPBY\n1\n@g",
    "\nSORTBY\n",
    "\nLIMIT\n1\n",
    "\nHIGHLIGHT\nRETURN\n1\nt",
    "\nSUMMARIZE\nLEN\n1",
];
