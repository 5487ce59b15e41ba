//! What a server shows of its values, as named facts.
//!
//! The *place* of a fact is its origin and the way to it, separated by tabs: for example
//! `XPENDING`, `group workers`, `pending 5-1`, `deliveries`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;

use kv_store::unstable::description::Piece;

use super::replies::{self, Reader, time_ms};
use super::writer::{Value, ask_all, request};
use super::{ask, connect, description, run, temporary_file};
use crate::cluster::eventually;
use crate::cluster::resp::Reply;

/// What a server shows.
pub(super) struct Observation {
    /// All its keys, in order.
    pub(super) keys: Vec<Reply>,
    /// The facts of each value that was asked for.
    pub(super) values: Vec<Facts>,
    /// Its time afterwards.
    time_ms: i64,
}

/// What a server shows of one value.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) by_place: BTreeMap<String, Reply>,
    /// The description.
    pub(super) pieces: Vec<Piece>,
    pub(super) is_packed: bool,
    /// How far the server's clock is ahead of the original's.
    pub(super) shift_ms: i64,
}

/// A step of a place that names a part of a value, such as `group workers`.
pub(super) fn step(sort: &str, name: &[u8]) -> String {
    format!("{sort} {}", name.escape_ascii())
}

pub(super) fn below(place: &str, step: impl Display) -> String {
    format!("{place}\t{step}")
}

pub(super) fn bulk(bytes: &[u8]) -> Reply {
    Reply::Bulk(b'$', bytes.to_vec())
}

impl Facts {
    pub(super) fn add(&mut self, place: &str, name: impl Display, fact: Reply) {
        let known = self.by_place.entry(below(place, name)).or_insert_with(|| fact.clone());
        assert_eq!(*known, fact, "two facts below {place}");
    }

    pub(super) fn add_text(&mut self, place: &str, name: impl Display, fact: impl ToString) {
        self.add(place, name, Reply::Line(fact.to_string()));
    }

    /// Adds a time, by the clock of the original. Zero and negative numbers are marks.
    pub(super) fn add_time(&mut self, place: &str, name: impl Display, at_ms: i64) {
        self.add_text(place, name, if at_ms > 0 { at_ms - self.shift_ms } else { at_ms });
    }
}

/// Reads the descriptions from a backup, and the replies from the server.
pub(super) fn observe(address: &str, values: &[Value], shift_ms: i64) -> Observation {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let file = temporary_file(&dir, "backup");
    let status = connect(address).ask("KV.STATUS").text().expect("a text");
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    let shard = status["shard"].as_u64().map(|number| format!("--shard={number}"));
    run(&["backup", "--addr", address, "--to", &file].into_iter().chain(shard.as_deref()).collect::<Vec<_>>());
    let (store, _) = kv_store::backup::read(&mut File::open(file).expect("a backup"), [7; 32]).expect("it is intact");
    let mut server = connect(address);
    let mut all = Vec::new();
    for value in values {
        let mut facts = Facts { shift_ms, ..Facts::default() };
        if let Some(stored) = store.get(&value.key) {
            description::add(&mut facts, stored);
        }
        replies::add(&mut Reader { server: &mut server, key: &value.key, facts: &mut facts }, value.kind);
        all.push(facts);
    }
    let mut keys = ask(&mut server, "KEYS *").items().to_vec();
    keys.sort();
    Observation { keys, values: all, time_ms: time_ms(&ask(&mut server, "TIME")) }
}

impl Observation {
    /// The original has answered the retries while it was written.
    pub(super) fn of_original(address: &str, values: &[Value]) -> Observation {
        let mut original = observe(address, values, 0);
        let requests: Vec<_> = values.iter().map(|value| request("TYPE #", &value.key, [])).collect();
        for (value, reply) in values.iter().zip(ask_all(&mut connect(address), &requests)) {
            assert_eq!(reply.text().as_deref(), Some(value.kind.name()), "a value of the form {:?}", value.form);
        }
        for (value, facts) in values.iter().zip(&mut original.values) {
            add_retries(facts, value, value.retries.iter().map(|(_, reply)| reply.clone()));
        }
        original
    }

    /// Also sends the retries, which change the copy.
    pub(super) fn of_copy(address: &str, values: &[Value], original: &Observation, shift_ms: i64) -> Observation {
        let mut server = connect(address);
        // An idle time is never negative, so it would hide a time that the clock has not reached.
        eventually("the time of the original", || {
            let now_ms = time_ms(&ask(&mut server, "TIME"));
            if now_ms >= original.time_ms + shift_ms { Ok(()) } else { Err(now_ms) }
        });
        let mut copy = observe(address, values, shift_ms);
        for (value, facts) in values.iter().zip(&mut copy.values) {
            let requests: Vec<_> = value.retries.iter().map(|(request, _)| request.clone()).collect();
            add_retries(facts, value, server.ask_all(&requests).into_iter());
        }
        copy
    }
}

fn add_retries(facts: &mut Facts, value: &Value, replies: impl Iterator<Item = Reply>) {
    for ((_, first), reply) in value.retries.iter().zip(replies) {
        facts.add("a retry", format!("idempotency {}", first.text().expect("an id")), reply);
    }
}
