//! Reads the value of a key from a server with ordinary commands, as pieces that can be compared.
//!
//! The caller sends the requests, so that it can pipeline those of many keys. A reply may lead to
//! more requests, such as one for the next page. Pieces may repeat elements, as scans do.
//!
//! Some facts differ between Redis and a correct copy. Each type leaves them out or sets them to
//! zero, and says why.

use std::mem::take;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::unstable::description::Piece;

use crate::held::release;
pub use crate::types::hash::ELEMENT_EXPIRY_PROBE;
pub use crate::types::json::{DOCUMENT_COMMAND, DocumentText};
use crate::types::stream::producers::Settings;
pub use crate::types::stream::producers::{Producers, SETTINGS_REQUEST};
use crate::types::{self, KindCommands};

/// Most elements that one request asks for.
pub(crate) const PAGE_COUNT: usize = 500;
/// Most elements that a [`Depth::Bounded`] reading takes of a collection.
pub(crate) const BOUNDED_COUNT_MAX: u64 = 2000;

/// What servers differ in.
#[derive(Clone, Copy)]
pub struct Server {
    pub(crate) has_element_expiry: bool,
    /// The command whose payload has all of a value, if any has.
    pub dump_command: &'static str,
    pub(crate) stream_settings: Settings,
}

impl Server {
    /// `has_element_expiry` says whether it knows [`ELEMENT_EXPIRY_PROBE`]. `settings` is its reply
    /// to [`SETTINGS_REQUEST`], unless it has the defaults or does not tell.
    pub fn new(dump_command: &'static str, has_element_expiry: bool, settings: Option<&Frame>) -> Server {
        Server { has_element_expiry, dump_command, stream_settings: Settings::of_server(settings) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Whole,
    /// The elements of a large key are only counted.
    Bounded,
}

/// What is read. It must be the same for both sides of a comparison.
#[derive(Clone, Copy)]
pub struct Scope {
    pub depth: Depth,
    /// What has expired at this time is left out: the two sides are not read at one moment.
    pub horizon_ms: u64,
}

type Then = Box<dyn FnOnce(&mut Reading, &Frame)>;

/// A request about a key, with what to do with its reply.
pub struct Request {
    pub words: Vec<Bytes>,
    /// Whether the reading can do without the reply, if the server does not offer the command.
    pub is_optional: bool,
    then: Then,
}

/// What is known of a key, beside its pieces.
pub struct Reading {
    /// The reply to `TYPE`.
    pub type_name: String,
    /// Whether the store has no such type, so that there are no pieces.
    pub is_foreign: bool,
    /// The length of the value, if its elements are left out.
    pub measured_length: Option<u64>,
    /// Whether its value is the reply to [`DOCUMENT_COMMAND`].
    pub is_document: bool,
    /// Whether it is a document with a number that its pieces do not have exactly.
    pub is_rounded: bool,
    pub producers: Producers,
    pub(crate) server: Server,
    pub(crate) scope: Scope,
    key: Bytes,
    requests: Vec<Request>,
    pieces: Vec<Piece>,
}

impl Reading {
    pub fn new(key: Bytes, server: Server, scope: Scope) -> Reading {
        let mut reading = Reading {
            type_name: String::new(),
            is_foreign: false,
            measured_length: None,
            is_document: false,
            is_rounded: false,
            producers: Producers::default(),
            server,
            scope,
            key,
            requests: Vec::new(),
            pieces: Vec::new(),
        };
        reading.ask("TYPE", Vec::new(), Reading::take_type);
        reading
    }

    /// The requests to send next, in this order. The reading has ended when all are answered.
    pub fn take_requests(&mut self) -> Vec<Request> {
        take(&mut self.requests)
    }

    /// Takes a reply that is no error, and returns the pieces in it.
    pub fn answer(&mut self, request: Request, reply: &Frame) -> Vec<Piece> {
        (request.then)(self, reply);
        take(&mut self.pieces)
    }

    /// Requests a command, which may have two words, with the key and these arguments.
    pub(crate) fn ask(
        &mut self,
        command: &'static str,
        arguments: Vec<Bytes>,
        then: impl FnOnce(&mut Reading, &Frame) + 'static,
    ) {
        let words = command.split(' ').map(Bytes::from).chain([self.key.clone()]).chain(arguments).collect();
        self.requests.push(Request { words, is_optional: false, then: Box::new(then) });
    }

    /// Requests the `DUMP` payload, which a server may refuse.
    pub(crate) fn ask_for_dump(&mut self, then: impl FnOnce(&mut Reading, &Frame) + 'static) {
        let words = vec![self.server.dump_command.into(), self.key.clone()];
        self.requests.push(Request { words, is_optional: true, then: Box::new(then) });
    }

    /// Scans a collection from `cursor` on, and calls `take_page` with the items of each reply.
    pub(crate) fn scan(&mut self, command: &'static str, cursor: Bytes, take_page: fn(&mut Reading, &[Frame])) {
        self.ask(command, vec![cursor, "COUNT".into(), argument(PAGE_COUNT)], move |reading, reply| {
            take_page(reading, items(item(reply, 1)));
            let next = bulk(item(reply, 0));
            if !next.is_empty() && next != "0" {
                reading.scan(command, next, take_page);
            }
        });
    }

    pub(crate) fn add(&mut self, piece: Piece) {
        self.pieces.push(piece);
    }

    fn take_type(&mut self, reply: &Frame) {
        if let Frame::Simple(name) = reply {
            self.type_name = name.to_string();
        }
        match (types::named(&self.type_name), self.scope.depth) {
            (None, _) => self.is_foreign = self.type_name != "none",
            (Some(kind), Depth::Whole) => (kind.fetch)(self),
            (Some(kind), Depth::Bounded) => {
                self.ask(kind.length, Vec::new(), move |reading, reply| reading.take_length(kind, reply));
            }
        }
    }

    fn take_length(&mut self, kind: &KindCommands, reply: &Frame) {
        self.measured_length = number(reply).filter(|length| *length > kind.bounded_length_max);
        if self.measured_length.is_some() { (kind.fetch_outline)(self) } else { (kind.fetch)(self) }
    }
}

/// Whether an error reply means that the key has just been replaced or removed.
pub fn means_changed(error: &str) -> bool {
    ["WRONGTYPE", "NOGROUP", "ERR no such", "Existing key has wrong"].iter().any(|start| error.starts_with(start))
}

/// The true expiry time for a reply that counts from `start_ms`, and may be [held](crate::held).
/// It is `u64::MAX` for "never", and 0 if there is no such key or element.
pub fn expiry_ms(reply: &Frame, start_ms: u64) -> u64 {
    match number(reply) {
        Some(ms) => release(start_ms + ms).unwrap_or(start_ms + ms),
        None if *reply == Frame::Integer(-1) => u64::MAX,
        None => 0,
    }
}

pub(crate) fn argument(number: usize) -> Bytes {
    number.to_string().into()
}

pub(crate) fn items(frame: &Frame) -> &[Frame] {
    if let Frame::Array(items) = frame { items } else { &[] }
}

pub(crate) fn item(frame: &Frame, at: usize) -> &Frame {
    static NULL: Frame = Frame::Null;
    items(frame).get(at).unwrap_or(&NULL)
}

pub(crate) fn bulk(frame: &Frame) -> Bytes {
    if let Frame::Bulk(bytes) = frame { bytes.clone() } else { Bytes::new() }
}

pub(crate) fn number(frame: &Frame) -> Option<u64> {
    match frame {
        Frame::Bulk(text) => str::from_utf8(text).ok()?.parse().ok(),
        Frame::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

/// Names and values, from a list that has them in turn.
pub(crate) fn pairs(list: &[Frame]) -> Vec<(Bytes, Bytes)> {
    list.chunks_exact(2).map(|pair| (bulk(&pair[0]), bulk(&pair[1]))).collect()
}

pub(crate) fn value_of<'a>(map: &'a Frame, name: &str) -> Option<&'a Frame> {
    items(map).chunks_exact(2).find(|pair| bulk(&pair[0]) == name).map(|pair| &pair[1])
}
