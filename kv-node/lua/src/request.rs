//! The requests that scripts make, word by word.

use bytes::{Bytes, BytesMut};
use mlua::{MultiValue, Value};

use super::number;

/// A longer word gets an allocation of its own.
const SHORT_BYTES_MAX: usize = 128;
/// Short words share allocations of this size. A host that keeps one word keeps all of that.
const BLOCK_BYTES: usize = 1024;
/// The room of a longer request is not kept.
const KEPT_WORDS_MAX: usize = 64;

/// A request, whose memory serves one call after the other.
#[derive(Default)]
pub(super) struct Request {
    words: Vec<Bytes>,
    /// The unused rest of a block.
    block: BytesMut,
}

impl Request {
    /// Reads the arguments of a call. An error has the text of the reply.
    pub(super) fn read(&mut self, values: &MultiValue) -> Result<&[Bytes], &'static str> {
        if values.is_empty() {
            return Err("ERR Please specify at least one argument for this redis lib call");
        }

        self.words.clear();
        for value in values {
            let word = match *value {
                Value::String(ref text) => self.copy(&text.as_bytes()),
                Value::Integer(number) if number.unsigned_abs() < 100_000_000_000_000_000 => {
                    self.copy(itoa::Buffer::new().format(number).as_bytes())
                }
                Value::Integer(number) => number::argument(number as f64).into(),
                Value::Number(number) => number::argument(number).into(),
                _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
            };
            self.words.push(word);
        }
        Ok(&self.words)
    }

    fn copy(&mut self, word: &[u8]) -> Bytes {
        if word.len() > SHORT_BYTES_MAX {
            return Bytes::copy_from_slice(word);
        }
        if !self.block.try_reclaim(word.len()) {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.block.extend_from_slice(word);
        self.block.split().freeze()
    }

    /// Frees the words.
    pub(super) fn clear(&mut self) {
        self.words.clear();
        self.words.shrink_to(KEPT_WORDS_MAX);
    }
}
