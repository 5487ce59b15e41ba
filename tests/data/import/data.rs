//! Random data of every type and encoding, and a comparison that shares no code with the import.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::server::other_program;
use crate::cluster::resp::{Connection, Reply, Request, several, show_request, words};
use crate::redis::differential::collections::{deadline_of, reads_of};
use crate::redis::differential::requests::Requests;

/// Random commands use the databases 0, 1 and 15, and may flush them.
pub(super) const DATABASES: [u32; 2] = [2, 14];
/// On both sides of the limits of packed encodings, and of one op.
const SIZES: [usize; 4] = [1, 20, 150, 1100];

/// How much of a stream is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Streams {
    Exactly,
    /// Redis does not replicate every change of consumers, delivery times and counts.
    AsReplicated,
}

fn element(rng: &mut Rng) -> Vec<u8> {
    match rng.u32(..8) {
        ..3 => (rng.i64(..) >> rng.u32(..64)).to_string().into(),
        3 => b"compressible ".repeat(rng.usize(..5)),
        _ => (0..rng.usize(..20)).map(|_| rng.u8(..)).collect(),
    }
}

fn with(start: &str, rest: impl IntoIterator<Item = Vec<u8>>) -> Request {
    words(start).into_iter().chain(rest).collect()
}

fn collections(rng: &mut Rng, size: usize) -> Vec<Request> {
    let mut elements = |count| (0..count).map(|_| element(rng)).collect::<Vec<_>>();
    let mut requests = vec![
        with(&format!("RPUSH list:{size}"), elements(size)),
        with(&format!("SADD set:{size}"), elements(size)),
        with(&format!("HSET hash:{size}"), elements(2 * size)),
        with(&format!("HSET fields:{size} kept 1 soon 2 late 3"), elements(2 * size)),
        with(&format!("SET string:{size}"), [elements(size).concat()]),
    ];
    requests.push(with(
        &format!("SADD numbers:{size}"),
        (0..size).map(|_| (rng.i64(..) >> (size % 60)).to_string().into()),
    ));
    let scored = |rng: &mut Rng| {
        let score = [f64::from(rng.i8(..)), rng.f64() * 1e9, -1e-300, f64::INFINITY, f64::NEG_INFINITY][rng.usize(..5)];
        [format!("{score:e}").into_bytes(), element(rng)]
    };
    requests.push(with(&format!("ZADD zset:{size}"), (0..size).flat_map(|_| scored(rng))));
    for number in 1..=size {
        let field = if rng.bool() { "shared" } else { "other 1 field" };
        requests.push(with(&format!("XADD stream:{size} {number}-{} {field}", 9 - number % 3), [element(rng)]));
    }
    let rest = "HEXPIRE fields:# 5000 FIELDS 1 soon; HEXPIRE fields:# 900000 FIELDS 1 late; EXPIRE list:# 7000; \
        EXPIRE string:# 8000; XGROUP CREATE stream:# busy 0; XGROUP CREATE stream:# idle $; \
        XREADGROUP GROUP busy ada COUNT 3 STREAMS stream:# >; XREADGROUP GROUP busy bob COUNT 1050 STREAMS stream:# >; \
        XGROUP CREATECONSUMER stream:# idle eve; XACK stream:# busy 3-9; XDEL stream:# 1-8 5-7";
    requests.extend(several(&rest.replace('#', &size.to_string())));
    requests
}

/// Writes keys of every type. Each stream has pending entries that were removed.
pub(super) fn fill(redis: &mut Connection, seed: u64) {
    let rng = &mut Rng::with_seed(seed);
    for (database, sizes) in DATABASES.into_iter().zip([&SIZES[..], &SIZES[..2]]) {
        let mut requests = vec![words(&format!("SELECT {database}"))];
        requests.extend(sizes.iter().flat_map(|size| collections(rng, *size)));
        requests.extend((0..50).map(|_| with("SET", [element(rng), element(rng)])));
        // The length of a listpack's element takes another byte from 16,383 on.
        requests.extend((16_376..16_381).map(|bytes| with("RPUSH long", [vec![b'x'; bytes]])));
        requests.extend(several("XGROUP CREATE empty group 0 MKSTREAM; SELECT 0"));
        for (request, reply) in requests.iter().zip(redis.ask_all(&requests)) {
            let may_be_unknown = request[0] == b"HEXPIRE" && other_program().is_some();
            assert!(!reply.is_error() || may_be_unknown, "{}: {reply:?}", show_request(request));
        }
    }
}

/// Sends the random requests of the differential tests, except those that would remove all data.
pub(super) fn write_randomly(redis: &mut Connection, seed: u64, count: usize) {
    let has = |request: &Request, word: &str| request.iter().any(|one| one.eq_ignore_ascii_case(word.as_bytes()));
    // Redis lets this index overflow, and accepts it.
    let overflows = |request: &Request| has(request, "lset") && has(request, "9223372036854775807");
    let is_kept = |request: &Request| !has(request, "flushall") && !overflows(request);
    for mut requests in [Requests::new(seed), Requests::with_collections(seed), Requests::with_streams(seed)] {
        let all: Vec<_> = (0..count).map(|_| requests.any()).filter(is_kept).collect();
        // Valkey 9.1 does not complete its replies to some of these pipelines.
        all.chunks(if other_program().is_some() { 1 } else { count }).for_each(|some| drop(redis.ask_all(some)));
    }
    redis.ask("SELECT 0");
}

#[track_caller]
pub(super) fn expect_equal(redis: &mut Connection, cluster: &mut Connection, streams: Streams) {
    let streams = if other_program().is_some() { Streams::AsReplicated } else { streams };
    let (expected, found) = (dump(redis, streams), dump(cluster, streams));
    assert!(!expected.is_empty(), "Redis has no data");
    assert_eq!(found.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    for (read, value) in expected {
        assert_eq!(found[&read], value, "{read}");
    }
}

/// The value and deadline of each key.
fn dump(server: &mut Connection, streams: Streams) -> BTreeMap<String, (Reply, Reply)> {
    let mut all = BTreeMap::new();
    for database in (0..16).rev() {
        server.ask(&format!("SELECT {database}"));
        let keys = server.ask("KEYS *");
        let reads = reads_of(server, &keys);
        let deadlines = server.ask_all(&reads.iter().map(deadline_of).collect::<Vec<_>>());
        for ((read, value), deadline) in reads.iter().zip(server.ask_all(&reads)).zip(deadlines) {
            let items = value.items();
            let value = match &read[0][..] {
                b"SMEMBERS" => sorted(items.to_vec()),
                b"HGETALL" => hash(server, &read[1], items),
                b"ZRANGE" => {
                    Reply::Many(b'*', items.chunks(2).flat_map(|pair| [pair[0].clone(), score(&pair[1])]).collect())
                }
                b"XINFO" => stream(&value, streams),
                _ => value,
            };
            all.insert(format!("{} in {database}", show_request(read)), (value, deadline));
        }
    }
    all
}

fn sorted(mut items: Vec<Reply>) -> Reply {
    items.sort();
    Reply::Many(b'*', items)
}

fn score(text: &Reply) -> Reply {
    Reply::Line((text.text().expect("a score").parse::<f64>().expect("a number") + 0.0).to_string())
}

fn hash(server: &mut Connection, key: &[u8], items: &[Reply]) -> Reply {
    let names = items.iter().step_by(2).map(|name| if let Reply::Bulk(_, name) = name { name.clone() } else { vec![] });
    let start = [key.to_vec(), b"FIELDS".to_vec(), (items.len() / 2).to_string().into()];
    let deadlines = server.ask_all(&[with("HPEXPIRETIME", start.into_iter().chain(names))]).remove(0);
    let deadline = |at: usize| deadlines.items().get(at).cloned().unwrap_or(Reply::Line(":-1".into()));
    sorted(items.chunks(2).enumerate().map(|(at, pair)| Reply::Many(b'*', [pair, &[deadline(at)]].concat())).collect())
}

/// The fields of `XINFO STREAM FULL` that do not depend on how a server stores the stream.
fn stream(info: &Reply, streams: Streams) -> Reply {
    let each =
        |list: &Reply, part: &dyn Fn(&Reply) -> Reply| Reply::Many(b'*', list.items().iter().map(part).collect());
    let field = |pair: &[Reply]| {
        let value = match (&pair[0].text()?[..], streams) {
            ("groups", _) | ("consumers", Streams::Exactly) => each(&pair[1], &|one| stream(one, streams)),
            ("pending", Streams::AsReplicated) => each(&pair[1], &|one| Reply::Many(b'*', one.items()[..2].to_vec())),
            ("length" | "last-generated-id" | "max-deleted-entry-id" | "entries-added" | "entries", _)
            | ("name" | "last-delivered-id", _)
            | ("pending" | "seen-time" | "active-time" | "entries-read", Streams::Exactly) => pair[1].clone(),
            _ => return None,
        };
        Some([pair[0].clone(), value])
    };
    Reply::Many(b'*', info.items().chunks(2).filter_map(field).flatten().collect())
}
