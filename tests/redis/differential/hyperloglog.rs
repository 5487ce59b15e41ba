//! HyperLogLogs: the same counts and the same bytes as in Redis.

use fastrand::Rng;

use super::requests::Requests;
use super::ways::four_ways;
use super::{Pair, run_family};
use crate::cluster::resp::{Reply, Request, several, words};

pub(crate) const FORMS: &[&str] = &[
    "PFADD pk ?items",
    "PFADD pk items items",
    "PFCOUNT pk ?pk ?pk",
    "PFMERGE pk ?pk ?pk",
    "PEXPIREAT p1 4150000000000",
    "HSET hash a 1",
    "DEL p3",
];

/// The words that a part of a form stands for.
pub(super) fn expand(rng: &mut Rng, word: &str) -> Option<Vec<Vec<u8>>> {
    Some(match word {
        "pk" => words(["p1", "p1", "p2", "p2", "p3", "p3", "text", "hash"][rng.usize(..8)]),
        "items" => (0..rng.usize(1..40)).map(|_| rng.u32(..500).to_string().repeat(rng.usize(..8)).into()).collect(),
        _ => return None,
    })
}

/// Clears the cached count, which only Redis' `PFCOUNT` writes.
pub(super) fn forget_count(value: &mut [u8]) {
    if value.starts_with(b"HYLL") && value.len() > 16 {
        value[8..16].fill(0);
    }
}

fn add(key: &str, elements: std::ops::Range<u32>) -> Request {
    words(&format!("PFADD {key}")).into_iter().chain(elements.map(|n| n.to_string().into())).collect()
}

fn set(key: &str, value: &[u8]) -> Request {
    vec!["SET".into(), key.into(), value.into()]
}

#[test]
fn random_hyperloglog_requests_get_the_replies_of_redis() {
    run_family(FORMS);
}

/// `p1` is dense, and much larger than what a command may log.
#[test]
fn every_hyperloglog_command_is_the_same_in_four_ways() {
    let start = several("SELECT 0; MULTI; FLUSHALL; SET text word; SETRANGE p1 12303 x; SETRANGE p1 0 HYLL");
    let start = [start, vec![add("p1", 0..3), add("p2", 2..9), words("EXEC")]].concat();
    let forms = ["PFADD p1|p2|p3|text ?items", "PFCOUNT pk ?pk", "PFMERGE p1 p2", "PFMERGE p3 p2"];
    four_ways(&forms, Requests::with_forms(1, FORMS), &start, &start);
}

#[test]
fn a_growing_hyperloglog_has_the_bytes_and_counts_of_redis() {
    let mut pair = Pair::start();
    pair.compare(&[add("few", 900_000..900_300)]);
    let ends = (1..=25).map(|n| n * 80).chain([5000, 20_000, 60_000]);
    for elements in ends.scan(0, |start, end| Some(std::mem::replace(start, end)..end)) {
        let reads = several("GET h; PFCOUNT h; PFCOUNT h few; DEL union; PFMERGE union few h; GET union");
        pair.compare(&[vec![add("h", elements)], reads].concat());
    }
    // With the count that Redis has cached.
    let Reply::Bulk(_, value) = pair.redis.ask("GET h") else { panic!("not a string") };
    pair.compare(&[set("copy", &value), words("PFCOUNT copy"), add("copy", 70_000..71_000), words("PFCOUNT copy")]);
    pair.compare(&several("PFADD h e; WATCH h; PFADD h e; MULTI; PFCOUNT h; EXEC"));
}

#[test]
fn corrupt_hyperloglogs_are_refused() {
    let mut pair = Pair::start();
    let sparse = |runs: &[u8]| [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", runs].concat();
    let short_dense = [&b"HYLL"[..], &[0; 12299]].concat();
    let other_encoding = b"HYLL\x02\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff".to_vec();
    let runs = [&b""[..], b"\x7f\xfe", b"\x7f\xff\x80", b"\x7f\xff\x7f\xff\x83", b"\x7f\xfe\x83"];
    for value in runs.map(sparse).into_iter().chain([short_dense, other_encoding, b"HYLL".into()]) {
        pair.compare(&[vec![set("bad", &value)], several("PFCOUNT bad; PFCOUNT no bad; PFMERGE new bad")].concat());
        assert!(pair.kv.ask("PFADD bad a").is_error());
        pair.compare(&several("GET bad; EXISTS new"));
    }
    pair.kv.ask_all(&[set("bad", &sparse(b"\x7f\xfe\x40"))]);
    assert!(pair.kv.ask("PFCOUNT bad").is_error(), "its last run is cut off");
}
