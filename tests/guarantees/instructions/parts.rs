//! The parts whose instructions are counted. Each prepares its data, and then does some operations.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use kv_store::Index;

use crate::filled::{filled, key, put};
use crate::three_cores::{ThreeCores, commands};
use crate::wire::{append_entries, decode_frame, decode_requests, encode_frame, encode_replies, requests};

pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// How many operations `run` does.
    pub(crate) operations: u64,
    pub(crate) run: fn(),
}

const VALUE_BYTES: usize = 128;
const KEYS: u64 = 1024;
const OPERATIONS: usize = 256;
/// Entries of one message, and commands that are proposed together.
const TOGETHER: usize = 64;

pub(crate) const PARTS: [Part; 9] = [
    part("decode_request", decode_request),
    part("encode_reply", encode_reply),
    part("encode_entry", encode_entry),
    part("decode_entry", decode_entry),
    part("commit_alone", || commit(1)),
    part("commit_together", || commit(TOGETHER)),
    part("store_get", store_get),
    part("store_overwrite", || store_put(0)),
    part("store_put_new", || store_put(KEYS)),
];

const fn part(name: &'static str, run: fn()) -> Part {
    Part { name, operations: OPERATIONS as u64, run }
}

/// Valgrind counts what happens within this function, which it finds by its name.
#[inline(never)]
fn count_instructions_of(work: &mut dyn FnMut()) {
    work();
}

fn decode_request() {
    let mut received = BytesMut::from(&requests(OPERATIONS, VALUE_BYTES)[..]);
    count_instructions_of(&mut || assert_eq!(decode_requests(&mut received), OPERATIONS));
}

fn encode_reply() {
    let (value, mut out) = (Bytes::from(vec![7; VALUE_BYTES]), BytesMut::new());
    count_instructions_of(&mut || encode_replies(OPERATIONS, &value, &mut out));
    assert!(out.len() > OPERATIONS * VALUE_BYTES);
}

fn encode_entry() {
    let (frame, mut out) = (append_entries(TOGETHER, VALUE_BYTES), BytesMut::new());
    count_instructions_of(&mut || (0..OPERATIONS / TOGETHER).for_each(|_| encode_frame(&frame, &mut out)));
    assert!(out.len() > OPERATIONS * VALUE_BYTES);
}

fn decode_entry() {
    let (frame, mut received) = (append_entries(TOGETHER, VALUE_BYTES), BytesMut::new());
    (0..OPERATIONS / TOGETHER).for_each(|_| encode_frame(&frame, &mut received));
    count_instructions_of(&mut || {
        while !received.is_empty() {
            black_box(decode_frame(&mut received));
        }
    });
}

/// All three nodes of a cluster commit and apply commands.
fn commit(together: usize) {
    let (mut cores, proposals) = (ThreeCores::new(0), commands(together));
    count_instructions_of(&mut || (0..OPERATIONS / together).for_each(|_| cores.commit(&proposals)));
}

fn store_get() {
    let store = filled(KEYS, VALUE_BYTES);
    let keys: Vec<[u8; 16]> = numbers().map(key).collect();
    count_instructions_of(&mut || assert!(keys.iter().all(|key| black_box(store.get(key)).is_some())));
}

/// Puts values under the keys of the numbers from `first` on. The store has those below [`KEYS`].
fn store_put(first: u64) {
    let mut store = filled(KEYS, VALUE_BYTES);
    let puts: Vec<Vec<u8>> = numbers().map(|number| put(first + number, VALUE_BYTES, b'x')).collect();
    count_instructions_of(&mut || {
        for (put, index) in puts.iter().zip(KEYS + 1..) {
            black_box(store.apply(Index::new(index), 0, put));
        }
    });
}

/// Numbers below [`KEYS`], each once, in no order.
fn numbers() -> impl Iterator<Item = u64> {
    (0..OPERATIONS as u64).map(|number| number * 7919 % KEYS)
}
