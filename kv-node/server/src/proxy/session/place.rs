//! Where in the client's input the next leader would begin.
//!
//! ```text
//! requests   | MULTI | SET | EXEC | GET | MULTI | SET | INCR | ...
//!                                       ^ first        ^ answered
//! ```
//!
//! The place moves to the end of each batch, or to the `MULTI` of a transaction that is open then.
//! Within a batch, only the number of the answered requests grows.

use kv_store::Space;

use super::token::Token;
use crate::planted::{self, Mistake};
use crate::session::invariants::invariant;

pub(super) struct Place {
    pub(super) token: Token,
    /// The offset of the token's first request.
    offset: u64,
    /// The offset of the present batch.
    batch_offset: u64,
    /// Whether the client may have an executed request whose reply has not been put.
    pub(super) holds_floor: bool,
    /// Whether a token has the stream ids of the request that waits.
    pub(super) has_stream_ids: bool,
    encoded_token: Vec<u8>,
}

impl Place {
    pub(super) fn new(token: Token, offset: u64, holds_floor: bool) -> Place {
        Place { token, offset, batch_offset: offset, holds_floor, has_stream_ids: false, encoded_token: Vec::new() }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn batch_offset(&self) -> u64 {
        self.batch_offset
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.token.first < self.token.answered
    }

    /// The requests before this number are answered. The other arguments hold behind them.
    pub(super) fn answer_until(&mut self, answered: u64, database: Space, is_refused: bool) {
        invariant(answered >= self.token.answered, "an answered request would run again");
        self.token.answered = answered;
        self.token.database = database;
        self.token.is_refused = is_refused;
    }

    /// The next leader begins with this request, at this offset.
    pub(super) fn begin_at(&mut self, first: u64, offset: u64) {
        invariant(first >= self.token.first, "a resume would number its requests wrongly");
        invariant(offset >= self.offset, "a resume would need input that the proxy has dropped");
        self.token.first = first + u64::from(planted::is(Mistake::TokenSkipsRequest));
        self.offset = offset;
    }

    /// The next batch begins at this offset.
    pub(super) fn end_batch_at(&mut self, offset: u64) {
        invariant(offset >= self.batch_offset, "a batch would end before its start");
        self.batch_offset = offset;
    }

    /// The offset and the token for the next frame.
    pub(super) fn encode(&mut self) -> (u64, &[u8]) {
        invariant(self.token.first <= self.token.answered, "a resume would skip requests");
        invariant(self.offset <= self.batch_offset, "the proxy would drop input that has not run");
        invariant(!(self.token.is_dormant && self.holds_floor), "a resume would miss an executed write");
        self.encoded_token.clear();
        self.token.encode(&mut self.encoded_token);
        (self.offset, &self.encoded_token)
    }
}
