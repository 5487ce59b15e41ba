//! A request beyond a limit fails as a whole, and no input causes a panic.

use std::time::Duration;

use proptest::prelude::*;

use super::{Bench, LIMITS};
use crate::Limits;
use crate::testing::exercise;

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
];
