//! A command means the same alone, in a pipeline, in `MULTI` and in a script. In none of these ways
//! does the log grow with the size of the values.

use std::collections::BTreeSet;
use std::ops::Range;

use kv_wal::{Index, Log, Options};

use super::collections::{self, reads_of};
use super::requests::{DATABASES, FORMS, NEWER_FORMS, Requests};
use super::rules::agree;
use super::scripts::script;
use crate::cluster::resp::{Connection, Reply, Request, several, show_request, words};
use crate::cluster::{Cluster, uses_proxy};

/// Most bytes that a request may add to the log beyond its own, with the writes around it.
const LOGGED_BYTES_MAX: usize = 2000;
/// How often a form is drawn. Of each of its commands, one request that fails is sent, and at most
/// two that do not.
const DRAWS: usize = 20;

#[derive(Clone, Copy, Debug)]
enum Way {
    Alone,
    Pipelined,
    InMulti,
    InScript,
}

#[test]
fn every_command_is_the_same_in_four_ways_on_small_values() {
    on_strings(20);
}

#[test]
#[ignore = "repeats every command on large values"]
fn every_command_is_the_same_in_four_ways_on_large_values() {
    on_strings(100_000);
}

#[test]
fn every_command_on_collections_is_the_same_in_four_ways() {
    let forms = [collections::FORMS, NEWER_FORMS].concat();
    four_ways(&forms, Requests::with_collections(1), &starting_collections(1), &starting_collections(3000));
}

#[test]
fn every_command_on_streams_is_the_same_in_four_ways() {
    let start = several(
        "SELECT 0; MULTI; FLUSHALL; SET text word; XADD t1 1-1 a 1; XADD t1 2-1 b 2; XADD t1 3-1 c 3; \
         XGROUP CREATE t1 g1 0; XREADGROUP GROUP g1 c1 COUNT 2 STREAMS t1 >; COPY t1 t2; XDEL t2 2-1; EXEC",
    );
    four_ways(collections::STREAM_FORMS, Requests::with_streams(1), &start, &start);
}

fn on_strings(value_bytes: usize) {
    four_ways(&[FORMS, NEWER_FORMS].concat(), Requests::new(1), &starting_data(20), &starting_data(value_bytes));
}

/// Requests are chosen on the data of `small`, and compared on that of `start`.
pub(super) fn four_ways(forms: &[&str], random: Requests, small: &[Request], start: &[Request]) {
    let mut node = Cluster::prepare_one();
    // The log is read at the end. On a slow machine, the time of applying it would truncate it.
    node.run_with(1, &["--checkpoint-log-bytes=8gb"]);
    node.leader();
    let mut kv = Connection::open(&node.front(1)).expect("the node listens");
    let (mut failures, mut logged) = (Vec::new(), Vec::new());
    for request in requests(&mut kv, forms, random, small) {
        let [alone, others @ ..] = [Way::Alone, Way::Pipelined, Way::InMulti, Way::InScript].map(|way| {
            kv.ask_all(start);
            let first = next_index(&mut kv);
            let reply = send(&mut kv, way, &request);
            let name = format!("{} ({way:?})", show_request(&request));
            logged.push((
                name.clone(),
                request.iter().map(|word| word.len() + 1).sum::<usize>(),
                first..next_index(&mut kv),
            ));
            (name, reply, data(&mut kv), way)
        });
        for (name, reply, data, way) in others {
            let is_rounded = matches!(way, Way::InScript) && is_inexact(&alone.1);
            // Lua has one null, and as in Redis, so has a move that does not wait.
            let is_move = [&b"blmove"[..], b"brpoplpush"].contains(&&request[0].to_ascii_lowercase()[..]);
            let has_one_null = matches!(way, Way::InScript) || (is_move && matches!(way, Way::InMulti));
            let is_null = has_one_null && format!("{:?}", alone.1).replace("*-1", "$-1") == format!("{reply:?}");
            if !is_rounded && !is_null && !agree(&request, &alone.1, &reply) {
                failures.push(format!("{name}: {reply:?}, but alone {:?}", alone.1));
            }
            let mut pairs = alone.2.iter().zip(&data);
            if let Some(pair) = pairs.find(|((request, alone), (_, other))| !agree(request, alone, other)) {
                failures.push(format!(
                    "{name}: after it, {}: {:?}, but alone {:?}",
                    show_request(&pair.0.0),
                    pair.1.1,
                    pair.0.1
                ));
            }
        }
    }
    node.kill(1);
    let (log, _) = Log::open(&node.dir(1).join("log"), Options::default().with_segment_bytes(4 << 20)).expect("a log");
    let bytes_of = |indexes: Range<Index>| log.reader().iter(indexes).map(|entry| entry.expect("kept").frame().len());
    let sizes: Vec<(String, usize, usize)> =
        logged.into_iter().map(|(name, own, indexes)| (name, own, bytes_of(indexes).sum())).collect();
    assert!(sizes.iter().filter(|(_, _, bytes)| *bytes > 0).count() > sizes.len() / 2, "the writes are not in the log");
    // Through a proxy, the log also has the replies.
    if !uses_proxy() {
        let large = sizes.iter().filter(|(_, own, bytes)| *bytes > own + LOGGED_BYTES_MAX);
        failures.extend(large.map(|(name, _, bytes)| format!("{name}: {bytes} bytes in the log")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Values of this size with and without a deadline, a number, and absent keys.
fn starting_data(value_bytes: usize) -> Vec<Request> {
    several(&format!(
        "SELECT 0; MULTI; FLUSHALL; MSET a first b second c 7 text word; SETRANGE a {value_bytes} x; \
         SETRANGE b {value_bytes} yz; PEXPIREAT b 4150000000000; COPY a key:1; COPY b a DB 1; EXEC"
    ))
}

/// Two collections of each type. The first has an element of this size, and a deadline.
fn starting_collections(element_bytes: usize) -> Vec<Request> {
    let (long, at) = ("x".repeat(element_bytes), 4_150_000_000_000u64);
    several(&format!(
        "SELECT 0; MULTI; FLUSHALL; MSET a first text word; SADD single only; ZADD names 0 a 0 b 0 c 0 m5; \
         HSET h1 a 1 b x c {long}; HSET h2 a 2 7 y; RPUSH l1 a b {long} a 7 c; RPUSH l2 c a; \
         SADD s1 a b 7 {long}; SADD s2 a c; ZADD z1 1 a 2 b 2 {long} 7 c; ZADD z2 -1 a 3 7; \
         PEXPIREAT h1 {at}; PEXPIREAT l1 {at}; PEXPIREAT s1 {at}; PEXPIREAT z1 {at}; EXEC"
    ))
}

/// Requests for each command of each form. Most random ones fail or do nothing, so they are tried.
fn requests(kv: &mut Connection, forms: &[&str], mut random: Requests, start: &[Request]) -> Vec<Request> {
    let mut chosen = Vec::new();
    for form in forms {
        let mut seen = BTreeSet::new();
        let commands_count = form.split(' ').take(1).flat_map(|names| names.split('|')).count();
        for _ in 0..DRAWS {
            let request = random.of(form);
            let reply = kv.ask_all(&[start, std::slice::from_ref(&request)].concat()).pop().expect("a reply");
            let is_on_value = request
                .iter()
                .take(3)
                .any(|word| matches!(word[..], [b'a' | b'b'] | [b'h' | b'l' | b's' | b'z' | b't', b'1']));
            if seen.insert((request[0].to_ascii_lowercase(), (!reply.is_error()).then_some(is_on_value))) {
                chosen.push(request);
            }
            // Collections have many commands, so one success of each must do.
            let succeeded: BTreeSet<_> = seen.iter().filter_map(|(name, done)| done.map(|_| name)).collect();
            if random.has_collections && succeeded.len() == commands_count {
                break;
            }
        }
    }
    chosen
}

/// Returns the reply to the request. The writes around it change no data, in whichever database.
fn send(kv: &mut Connection, way: Way, request: &Request) -> Reply {
    let mut all = several("SET other 1; DEL other; SET other 2; DEL other");
    all.insert(2, request.clone());
    let requests = match way {
        Way::Alone => return kv.ask_all(std::slice::from_ref(request)).remove(0),
        Way::Pipelined => return kv.ask_all(&all).remove(2),
        Way::InMulti => [several("MULTI"), all, several("EXEC")].concat(),
        Way::InScript => vec![script("EVAL", &all)],
    };
    let last = kv.ask_all(&requests).pop().expect("a reply");
    last.items().get(2).unwrap_or(&last).clone()
}

/// Whether a reply has a number that Lua cannot express.
fn is_inexact(reply: &Reply) -> bool {
    reply.integer().is_some_and(|number| number.unsigned_abs() >= 1 << 53) || reply.items().iter().any(is_inexact)
}

fn next_index(kv: &mut Connection) -> Index {
    let status: serde_json::Value = serde_json::from_str(&kv.ask("KV.STATUS").text().expect("a text")).expect("JSON");
    Index::new(status["last"].as_u64().expect("an index") + 1)
}

/// Requests for all keys, values and deadlines, with their replies.
fn data(kv: &mut Connection) -> Vec<(Request, Reply)> {
    let mut data = Vec::new();
    for database in DATABASES {
        let keys = kv.ask_all(&several(&format!("SELECT {database}; KEYS *"))).remove(1);
        let mut requests = reads_of(kv, &keys);
        requests.sort();
        requests.extend(requests.clone().iter().map(collections::deadline_of));
        let replies = kv.ask_all(&requests);
        data.push((words("KEYS *"), keys));
        data.extend(requests.into_iter().zip(replies));
    }
    data
}
