//! Reads keys from a server with ordinary commands, and reduces each to a digest that does not
//! depend on the order or encoding of its elements.
//!
//! Each round sends the open requests of all keys at once. A reply may lead to more requests, such
//! as one for the next page.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
pub(super) use kv_node_rdb::fetch::Depth;
use kv_node_rdb::fetch::{
    ELEMENT_EXPIRY_PROBE, Producers, Reading, Request, SETTINGS_REQUEST, Scope, Server, expiry_ms, means_changed,
};
use kv_node_resp::{Frame, encode_request};
use kv_store::unstable::description::Terms;

use super::error::{Error, code_of};
use super::now_ms;
use super::source::call_if_offered;
use crate::cli::remote::client::Client;

/// Which of the newer commands a server has.
#[derive(Clone, Copy)]
pub(super) struct Knows {
    /// `PEXPIRETIME` of Redis 7. Otherwise expiry times are estimated from TTLs.
    pub(super) deadlines: bool,
    pub(super) server: Server,
}

pub(super) struct Digest {
    pub(super) value: u64,
    /// `u64::MAX` if it has none.
    pub(super) deadline_ms: u64,
    /// Whether it covers the length in place of the elements.
    pub(super) is_measured: bool,
    pub(super) is_document: bool,
    /// Whether it covers a number of a document only as the nearest double.
    pub(super) is_rounded: bool,
    pub(super) producers: Producers,
}

/// A request about a key.
enum Ask {
    Deadline,
    Value(Request),
}

/// What is known of a key.
struct Known {
    reading: Reading,
    deadline_ms: u64,
    terms: Terms,
    /// The terms so far. They are a set, because a scan may return an element twice.
    found: BTreeSet<u64>,
}

impl Knows {
    pub(super) fn of_cluster() -> Knows {
        Knows { deadlines: true, server: Server::new("KV.DUMP", true, None) }
    }

    pub(super) fn of(client: &mut Client) -> Result<Knows, Error> {
        let dump_command = if call_if_offered(client, &["KV.DUMP", ""])?.is_some() { "KV.DUMP" } else { "DUMP" };
        let settings = call_if_offered(client, SETTINGS_REQUEST)?;
        let mut knows = |request: &[&str]| {
            let mut encoded = Vec::new();
            encode_request(request, &mut encoded);
            client.send(&encoded)?;
            Ok::<_, Error>(!matches!(client.receive()?, Frame::Error(text) if text.starts_with("ERR unknown command")))
        };
        Ok(Knows {
            deadlines: knows(&["PEXPIRETIME", ""])?,
            server: Server::new(dump_command, knows(ELEMENT_EXPIRY_PROBE)?, settings.as_ref()),
        })
    }

    /// The command whose reply [`Knows::deadline_ms`] takes.
    pub(super) fn expiry_command(self) -> &'static str {
        if self.deadlines { "PEXPIRETIME" } else { "PTTL" }
    }

    /// `u64::MAX` for a key without an expiry time, and 0 for one that is absent.
    pub(super) fn deadline_ms(self, reply: &Frame) -> u64 {
        expiry_ms(reply, if self.deadlines { 0 } else { now_ms() })
    }
}

/// Those of these keys that a server does not have.
pub(super) fn absent(client: &mut Client, database: u64, keys: Vec<Bytes>) -> Result<Vec<Bytes>, Error> {
    if keys.is_empty() {
        return Ok(keys);
    }
    client.call(&["SELECT", &database.to_string()])?;
    let mut encoded = Vec::new();
    keys.iter().for_each(|key| encode_request(&[&b"EXISTS"[..], key], &mut encoded));
    client.send(&encoded)?;
    let mut absent = Vec::new();
    for key in keys {
        if client.receive()? != Frame::Integer(1) {
            absent.push(key);
        }
    }
    Ok(absent)
}

/// A digest for each key of a database; `None` if it is absent at the horizon.
pub(super) fn digests(
    client: &mut Client,
    knows: Knows,
    (database, keys): (u64, &[Bytes]),
    scope: Scope,
) -> Result<Vec<Option<Digest>>, Error> {
    if !keys.is_empty() {
        client.call(&["SELECT", &database.to_string()])?;
    }
    let mut all: Vec<Known> = keys.iter().map(|key| Known::new(key, knows, scope)).collect();
    let mut asks = Vec::new();
    for (at, known) in all.iter_mut().enumerate() {
        asks.extend(known.take_asks().chain([Ask::Deadline]).map(|ask| (at, ask)));
    }
    while !asks.is_empty() {
        let mut encoded = Vec::new();
        for (at, ask) in &asks {
            match ask {
                Ask::Deadline => encode_request(&[knows.expiry_command().as_bytes(), &keys[*at]], &mut encoded),
                Ask::Value(request) => encode_request(&request.words, &mut encoded),
            }
        }
        client.send(&encoded)?;
        for (at, ask) in std::mem::take(&mut asks) {
            match (client.receive()?, ask) {
                // The key then differs, and is read again.
                (Frame::Error(text), _) if means_changed(&text) => {}
                (Frame::Error(text), Ask::Value(request))
                    if request.is_optional && ["ERR", "NOPERM"].contains(&code_of(&text)) => {}
                (Frame::Error(text), _) => return Err(client.refusal(&text).into()),
                (reply, Ask::Deadline) => all[at].deadline_ms = knows.deadline_ms(&reply),
                (reply, Ask::Value(request)) => all[at].answer(request, &reply),
            }
            asks.extend(all[at].take_asks().map(|ask| (at, ask)));
        }
    }
    Ok(all.into_iter().map(|known| known.into_digest(scope.horizon_ms)).collect())
}

impl Known {
    fn new(key: &Bytes, knows: Knows, scope: Scope) -> Known {
        let reading = Reading::new(key.clone(), knows.server, scope);
        Known { reading, deadline_ms: 0, terms: Terms::new(scope.horizon_ms), found: BTreeSet::new() }
    }

    fn take_asks(&mut self) -> impl Iterator<Item = Ask> + use<> {
        self.reading.take_requests().into_iter().map(Ask::Value)
    }

    fn answer(&mut self, request: Request, reply: &Frame) {
        for piece in self.reading.answer(request, reply) {
            self.terms.add(&piece, &mut |term| _ = self.found.insert(term as u64));
        }
    }

    fn into_digest(self, horizon_ms: u64) -> Option<Digest> {
        let Known { reading, deadline_ms, found, .. } = self;
        let is_measured = reading.measured_length.is_some();
        let has_value = !found.is_empty() || is_measured || reading.is_foreign;
        if !has_value || deadline_ms <= horizon_ms {
            return None;
        }

        let mut hasher = DefaultHasher::new();
        (reading.type_name, reading.measured_length, found).hash(&mut hasher);
        Some(Digest {
            value: hasher.finish(),
            deadline_ms,
            is_measured,
            is_document: reading.is_document,
            is_rounded: reading.is_rounded,
            producers: reading.producers,
        })
    }
}
