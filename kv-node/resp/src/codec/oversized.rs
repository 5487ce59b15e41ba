//! Requests that are well formed, but exceed a limit.

use bytes::{Buf, BytesMut};
use kv_store::limits::VALUE_BYTES_MAX;
use thiserror::Error;

use super::{ARGUMENTS_COUNT_MAX, ProtocolError, REQUEST_BYTES_MAX, RequestError, take_bulk_length};

/// The limit that a request exceeds. The text is its error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Oversized {
    #[error("ERR string exceeds maximum allowed size: an argument has {bytes} bytes, and the limit is {} MiB", VALUE_BYTES_MAX >> 20)]
    Argument { bytes: usize },
    #[error("ERR the request exceeds the limit of {} MiB", REQUEST_BYTES_MAX >> 20)]
    Request,
    #[error("ERR the request has {count} arguments, and the limit is {ARGUMENTS_COUNT_MAX}")]
    Count { count: usize },
}

/// Why a request is not decoded.
pub(super) enum Fault {
    Protocol(ProtocolError),
    Oversized(Oversized, Rest),
}

impl From<ProtocolError> for Fault {
    fn from(error: ProtocolError) -> Fault {
        Fault::Protocol(error)
    }
}

impl From<Fault> for RequestError {
    fn from(fault: Fault) -> RequestError {
        RequestError::Protocol(match fault {
            Fault::Protocol(error) => error,
            Fault::Oversized(Oversized::Argument { .. }, _) => ProtocolError::InvalidBulkLength,
            Fault::Oversized(Oversized::Request, _) => ProtocolError::RequestTooLong,
            Fault::Oversized(Oversized::Count { .. }, _) => ProtocolError::InvalidCount,
        })
    }
}

/// The part of a request that has not arrived yet.
#[derive(Debug)]
pub(super) struct Rest {
    /// What is missing of the current argument, once its header has been read.
    bulk_bytes: Option<usize>,
    /// Number of missing arguments, including the current one.
    missing_count: usize,
}

impl Rest {
    pub(super) fn of(missing_count: usize) -> Rest {
        Rest { bulk_bytes: None, missing_count }
    }

    pub(super) fn within(bulk_bytes: usize, missing_count: usize) -> Rest {
        Rest { bulk_bytes: Some(bulk_bytes), missing_count }
    }

    /// Drops what `source` has of it. Returns whether that was all. The framing is still checked:
    /// after a wrong length, data would pass for commands.
    pub(super) fn discard(&mut self, source: &mut BytesMut) -> Result<bool, ProtocolError> {
        while self.missing_count > 0 {
            if self.bulk_bytes.is_none() {
                self.bulk_bytes = take_bulk_length(source)?;
            }
            let Some(missing_bytes) = &mut self.bulk_bytes else { return Ok(false) };
            let dropped_bytes = source.len().min(*missing_bytes);
            source.advance(dropped_bytes);
            *missing_bytes -= dropped_bytes;
            match source.get(..2) {
                None => return Ok(false),
                Some(b"\r\n") => source.advance(2),
                Some(_) => return Err(ProtocolError::InvalidBulkLength),
            }
            self.bulk_bytes = None;
            self.missing_count -= 1;
        }
        Ok(true)
    }
}
