//! Reads keys from a server with ordinary commands, and reduces each to a digest that does not
//! depend on the order or encoding of its elements.
//!
//! Each round sends the open requests of all keys at once. A reply may lead to more requests, such
//! as one for the next page.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use kv_node_rdb::held::release;
use kv_node_resp::{Frame, encode_request};

use super::error::{Error, code_of};
use super::now_ms;
use super::producers::{Producers, Settings};
use super::source::{call_if_offered, number_of};
use crate::cli::client::Client;

const PAGE_COUNT: usize = 500;
/// Where a HyperLogLog caches its count, which reads change in Redis.
const CACHED_COUNT: std::ops::Range<usize> = 8..16;

/// What a [`Depth::Bounded`] comparison reads of a key at most.
const BOUNDED_COUNT_MAX: u64 = 2000;
const BOUNDED_BYTES_MAX: u64 = 1 << 20;
/// Only a dump has the idempotency keys of a stream. It blocks Redis, so its size is limited.
const DUMPED_BYTES_MAX: usize = 16 << 20;
/// About what an entry takes in a dump, beside its fields.
const ENTRY_BYTES: usize = 16;

/// Which of the newer commands a server has.
#[derive(Clone, Copy)]
pub(super) struct Knows {
    /// `PEXPIRETIME`. Otherwise expiry times are estimated from TTLs.
    pub(super) deadlines: bool,
    field_expiries: bool,
    /// The command whose payload has the idempotency keys of a stream, if any has.
    pub(super) dump_command: &'static str,
    stream_settings: Settings,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Whole,
    /// The elements of a large key are only counted.
    Bounded,
}

pub(super) struct Digest {
    pub(super) value: u64,
    /// `u64::MAX` if it has none.
    pub(super) deadline_ms: u64,
    /// Whether it covers the length in place of the elements.
    pub(super) is_measured: bool,
    pub(super) producers: Producers,
}

/// A request about a key.
enum Ask {
    Type,
    Deadline,
    /// With the command for that.
    Length(&'static str),
    String,
    List {
        first: usize,
    },
    SortedSet {
        first: usize,
    },
    Set {
        cursor: Bytes,
    },
    Hash {
        cursor: Bytes,
    },
    /// With the hashes of the fields and their values.
    FieldExpiries {
        fields: Vec<Bytes>,
        hashes: Vec<u64>,
    },
    Entries {
        from: Bytes,
    },
    Stream,
    Dump,
    Groups,
    Pending {
        group: Bytes,
        from: Bytes,
    },
}

/// What is known of a key.
#[derive(Default)]
struct Reading {
    kind: String,
    deadline_ms: u64,
    /// Hashes, because a scan may return an element twice.
    elements: BTreeSet<u64>,
    is_measured: bool,
    producers: Producers,
    /// The size of a stream's entries.
    entries_bytes: usize,
}

impl Knows {
    pub(super) fn of_cluster() -> Knows {
        Knows { deadlines: true, field_expiries: true, dump_command: "KV.DUMP", stream_settings: Settings::default() }
    }

    pub(super) fn of(client: &mut Client) -> Result<Knows, Error> {
        let dump_command = if call_if_offered(client, &["KV.DUMP", ""])?.is_some() { "KV.DUMP" } else { "DUMP" };
        let stream_settings = Settings::of_server(client)?;
        let mut knows = |request: &[&str]| {
            let mut encoded = Vec::new();
            encode_request(request, &mut encoded);
            client.send(&encoded)?;
            Ok::<_, Error>(!matches!(client.receive()?, Frame::Error(text) if text.starts_with("ERR unknown command")))
        };
        Ok(Knows {
            deadlines: knows(&["PEXPIRETIME", ""])?,
            field_expiries: knows(&["HPEXPIRETIME", "", "FIELDS", "1", ""])?,
            dump_command,
            stream_settings,
        })
    }

    /// The command whose reply [`Knows::deadline_ms`] takes.
    pub(super) fn expiry_command(self) -> &'static str {
        if self.deadlines { "PEXPIRETIME" } else { "PTTL" }
    }

    /// `u64::MAX` for a key without an expiry time, and 0 for one that is absent.
    pub(super) fn deadline_ms(self, reply: &Frame) -> u64 {
        deadline_ms(reply, if self.deadlines { 0 } else { now_ms() })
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

/// A digest for each key of a database; `None` if it is absent at `horizon_ms`.
pub(super) fn digests(
    client: &mut Client,
    knows: Knows,
    (database, keys): (u64, &[Bytes]),
    depth: Depth,
    horizon_ms: u64,
) -> Result<Vec<Option<Digest>>, Error> {
    if !keys.is_empty() {
        client.call(&["SELECT", &database.to_string()])?;
    }
    let mut readings: Vec<Reading> = keys.iter().map(|_| Reading::default()).collect();
    let mut asks: Vec<(usize, Ask)> = (0..keys.len()).flat_map(|at| [(at, Ask::Type), (at, Ask::Deadline)]).collect();
    while !asks.is_empty() {
        let mut encoded = Vec::new();
        asks.iter().for_each(|(at, ask)| encode_request(&ask.request(&keys[*at], knows), &mut encoded));
        client.send(&encoded)?;
        for (at, ask) in std::mem::take(&mut asks) {
            match client.receive()? {
                // The key has just been replaced or removed. Then it differs, and is read again.
                Frame::Error(text)
                    if ["WRONGTYPE", "NOGROUP", "ERR no such"].iter().any(|code| text.starts_with(code)) => {}
                Frame::Error(text) if matches!(ask, Ask::Dump) && ["ERR", "NOPERM"].contains(&code_of(&text)) => {}
                Frame::Error(text) => return Err(client.refusal(&text).into()),
                reply => asks
                    .extend(readings[at].take(ask, &reply, knows, depth, horizon_ms).into_iter().map(|ask| (at, ask))),
            }
        }
    }
    let digest = |Reading { kind, deadline_ms, elements, is_measured, producers, .. }| {
        let is_present = deadline_ms > horizon_ms && !elements.is_empty();
        is_present.then(|| Digest { value: hash((kind, elements)), deadline_ms, is_measured, producers })
    };
    Ok(readings.into_iter().map(digest).collect())
}

impl Ask {
    fn request(&self, key: &Bytes, knows: Knows) -> Vec<Bytes> {
        let text = |number: usize| Bytes::from(number.to_string());
        let page = |from: &Bytes| vec![from.clone(), "+".into(), "COUNT".into(), text(PAGE_COUNT)];
        let (name, rest): (&'static str, Vec<Bytes>) = match self {
            Ask::Type => ("TYPE", vec![]),
            Ask::Deadline => (knows.expiry_command(), vec![]),
            Ask::Length(name) => (name, vec![]),
            Ask::String => ("GET", vec![]),
            Ask::List { first } => ("LRANGE", vec![text(*first), text(first + PAGE_COUNT - 1)]),
            Ask::SortedSet { first } => {
                ("ZRANGE", vec![text(*first), text(first + PAGE_COUNT - 1), "WITHSCORES".into()])
            }
            Ask::Set { cursor } => ("SSCAN", vec![cursor.clone(), "COUNT".into(), text(PAGE_COUNT)]),
            Ask::Hash { cursor } => ("HSCAN", vec![cursor.clone(), "COUNT".into(), text(PAGE_COUNT)]),
            Ask::FieldExpiries { fields, .. } => {
                ("HPEXPIRETIME", [&["FIELDS".into(), text(fields.len())], &fields[..]].concat())
            }
            Ask::Entries { from } => ("XRANGE", page(from)),
            Ask::Stream => ("XINFO STREAM", vec![]),
            Ask::Dump => (knows.dump_command, vec![]),
            Ask::Groups => ("XINFO GROUPS", vec![]),
            Ask::Pending { group, from } => {
                ("XPENDING", vec![group.clone(), from.clone(), "+".into(), text(PAGE_COUNT)])
            }
        };
        name.split(' ').map(Bytes::from).chain([key.clone()]).chain(rest).collect()
    }
}

impl Reading {
    /// Takes the reply to a request, and returns the requests that follow from it.
    fn take(&mut self, ask: Ask, reply: &Frame, knows: Knows, depth: Depth, horizon_ms: u64) -> Vec<Ask> {
        let all = items(reply);
        let next = match ask {
            Ask::Type => return self.take_type(reply, depth),
            Ask::Length(_) => return self.take_length(number_of(reply).unwrap_or(0)),
            Ask::Deadline => {
                self.deadline_ms = knows.deadline_ms(reply);
                None
            }
            Ask::String => self.add(match bytes(reply) {
                value if value.starts_with(b"HYLL") && value.len() >= CACHED_COUNT.end => {
                    (&value[..CACHED_COUNT.start], &value[CACHED_COUNT.end..])
                }
                value => (value, &b""[..]),
            }),
            Ask::List { first } => {
                self.elements.extend((first..).zip(all.iter().map(bytes)).map(hash));
                (all.len() == PAGE_COUNT).then_some(Ask::List { first: first + PAGE_COUNT })
            }
            Ask::SortedSet { first } => {
                // Servers write a score with more or fewer digits. The sum turns -0 into 0.
                let bits = |score| Some((str::from_utf8(bytes(score)).ok()?.parse::<f64>().ok()? + 0.0).to_bits());
                self.elements.extend(all.chunks_exact(2).map(|pair| hash((bytes(&pair[0]), bits(&pair[1])))));
                (all.len() == 2 * PAGE_COUNT).then_some(Ask::SortedSet { first: first + PAGE_COUNT })
            }
            Ask::Set { .. } => {
                self.elements.extend(items(item(reply, 1)).iter().map(bytes).map(hash));
                next_cursor(reply).map(|cursor| Ask::Set { cursor })
            }
            Ask::Hash { .. } => return self.take_fields(reply, knows.field_expiries),
            Ask::FieldExpiries { hashes, .. } => {
                let fields = hashes.into_iter().zip(all.iter().map(|reply| deadline_ms(reply, 0)));
                self.elements.extend(fields.filter(|(_, deadline_ms)| *deadline_ms > horizon_ms).map(hash));
                None
            }
            Ask::Entries { .. } => self.take_entries(all),
            Ask::Stream => {
                self.producers = Producers::of(reply, knows.stream_settings);
                self.add(field(reply, "last-generated-id"))
            }
            Ask::Dump => {
                self.producers.take_dump(bytes(reply), horizon_ms);
                None
            }
            Ask::Groups => {
                self.elements
                    .extend(all.iter().map(|group| hash((field(group, "name"), field(group, "last-delivered-id")))));
                let pending =
                    |group| Ask::Pending { group: Bytes::copy_from_slice(field(group, "name")), from: "-".into() };
                return all.iter().map(pending).collect();
            }
            Ask::Pending { group, .. } => {
                let pending = |one| hash((&group, bytes(item(one, 0)), bytes(item(one, 1))));
                self.elements.extend(all.iter().map(pending));
                next_page(all).map(|from| Ask::Pending { group, from })
            }
        };
        next.into_iter().collect()
    }

    fn take_type(&mut self, reply: &Frame, depth: Depth) -> Vec<Ask> {
        self.kind = if let Frame::Simple(kind) = reply { kind.to_string() } else { String::new() };
        let lengths = [
            ("string", "STRLEN"),
            ("list", "LLEN"),
            ("zset", "ZCARD"),
            ("set", "SCARD"),
            ("hash", "HLEN"),
            ("stream", "XLEN"),
        ];
        match lengths.iter().find(|(kind, _)| *kind == self.kind && depth == Depth::Bounded) {
            Some((_, command)) => vec![Ask::Length(command)],
            None => self.asks_for_elements(),
        }
    }

    fn take_length(&mut self, length: u64) -> Vec<Ask> {
        self.is_measured = length > if self.kind == "string" { BOUNDED_BYTES_MAX } else { BOUNDED_COUNT_MAX };
        if !self.is_measured {
            return self.asks_for_elements();
        }
        self.add(length);
        if self.kind == "stream" { vec![Ask::Stream] } else { Vec::new() }
    }

    fn asks_for_elements(&mut self) -> Vec<Ask> {
        match &self.kind[..] {
            "none" => vec![],
            "string" => vec![Ask::String],
            "list" => vec![Ask::List { first: 0 }],
            "zset" => vec![Ask::SortedSet { first: 0 }],
            "set" => vec![Ask::Set { cursor: "0".into() }],
            "hash" => vec![Ask::Hash { cursor: "0".into() }],
            "stream" => vec![Ask::Stream, Ask::Entries { from: "-".into() }, Ask::Groups],
            _ => self.add("of a module").into_iter().collect(),
        }
    }

    fn take_entries(&mut self, page: &[Frame]) -> Option<Ask> {
        for entry in page {
            let fields: Vec<&[u8]> = items(item(entry, 1)).iter().map(bytes).collect();
            self.entries_bytes += ENTRY_BYTES + fields.iter().map(|text| text.len()).sum::<usize>();
            self.elements.insert(hash((bytes(item(entry, 0)), fields)));
        }
        match next_page(page) {
            Some(from) => Some(Ask::Entries { from }),
            None => (self.producers.needs_dump() && self.entries_bytes <= DUMPED_BYTES_MAX).then_some(Ask::Dump),
        }
    }

    fn take_fields(&mut self, reply: &Frame, has_expiries: bool) -> Vec<Ask> {
        let pairs = items(item(reply, 1)).chunks_exact(2).map(|pair| (bytes(&pair[0]), bytes(&pair[1])));
        let (fields, hashes): (Vec<_>, Vec<_>) = pairs.map(|pair| (Bytes::copy_from_slice(pair.0), hash(pair))).unzip();
        let next = next_cursor(reply).map(|cursor| Ask::Hash { cursor });
        if has_expiries && !fields.is_empty() {
            return next.into_iter().chain([Ask::FieldExpiries { fields, hashes }]).collect();
        }
        self.elements.extend(hashes.into_iter().map(|field| hash((field, u64::MAX))));
        next.into_iter().collect()
    }

    /// Adds the last element that a request leads to.
    fn add(&mut self, element: impl Hash) -> Option<Ask> {
        self.elements.insert(hash(element));
        None
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A time that counts from `start_ms`; -1 means never, and -2 that there is no such key or field.
fn deadline_ms(reply: &Frame, start_ms: u64) -> u64 {
    match number_of(reply) {
        Some(ms) => release(start_ms + ms).unwrap_or(start_ms + ms),
        None if *reply == Frame::Integer(-1) => u64::MAX,
        None => 0,
    }
}

fn items(frame: &Frame) -> &[Frame] {
    if let Frame::Array(items) = frame { items } else { &[] }
}

fn item(frame: &Frame, at: usize) -> &Frame {
    static NULL: Frame = Frame::Null;
    items(frame).get(at).unwrap_or(&NULL)
}

fn bytes(frame: &Frame) -> &[u8] {
    if let Frame::Bulk(bytes) = frame { bytes } else { b"" }
}

fn field<'a>(map: &'a Frame, name: &str) -> &'a [u8] {
    value_of(map, name).map_or(b"", bytes)
}

pub(super) fn value_of<'a>(map: &'a Frame, name: &str) -> Option<&'a Frame> {
    items(map).chunks_exact(2).find(|pair| bytes(&pair[0]) == name.as_bytes()).map(|pair| &pair[1])
}

fn next_cursor(reply: &Frame) -> Option<Bytes> {
    Some(bytes(item(reply, 0))).filter(|cursor| !matches!(*cursor, b"" | b"0")).map(Bytes::copy_from_slice)
}

/// The id of the last item of a full page. The next page repeats it, as Redis 5 cannot exclude it.
fn next_page(page: &[Frame]) -> Option<Bytes> {
    page.get(PAGE_COUNT - 1).map(|last| Bytes::copy_from_slice(bytes(item(last, 0))))
}
