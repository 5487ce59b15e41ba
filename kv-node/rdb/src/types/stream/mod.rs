//! Streams. This file has the limits that the store has and Redis has not.

pub(super) mod commands;
mod fetch;
pub(crate) mod producers;
pub(super) mod read;
pub(crate) mod write;

use kv_store::journal::{Edit, StreamEdit};
use kv_store::limits::VALUE_BYTES_MAX;
use kv_store::memory::KEY_OVERHEAD_BYTES;
use kv_store::unstable::STREAM_NAME_BYTES_MAX;
use kv_store::unstable::description::{Piece, StreamPiece};
use kv_store::values::stream::Deduplication;
use kv_store::{Kind, OpError};

use super::{KindCommands, flat};
use crate::fetch::BOUNDED_COUNT_MAX;
use crate::ops::Unfit;

/// One batch of an import may have so many [`pending_bytes`].
pub const PENDING_BYTES_MAX: usize = 256 << 20;

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::Stream,
    removal: None,
    length: "XLEN",
    bounded_length_max: BOUNDED_COUNT_MAX,
    fetch: fetch::whole,
    fetch_outline: fetch::head,
};

fn piece(edit: StreamEdit) -> Piece {
    Piece::Edit(Edit::Stream(Box::new(edit)))
}

/// Redis 8.6 writes settings and counters for every stream. While they are the initial ones, they
/// are left out, so that the stream shows none.
pub(super) fn admit(piece: &StreamPiece) -> Result<bool, Unfit> {
    match piece {
        StreamPiece::Empty => Ok(true),
        StreamPiece::Consumer { name, .. } => check_name(name).map(|()| true),
        StreamPiece::Counters { deduplication, .. } => {
            Ok(deduplication.added_count > 0 || deduplication.repeated_count > 0)
        }
    }
}

/// Like [`admit`], for an edit.
pub(super) fn admit_edit(edit: &StreamEdit) -> Result<bool, Unfit> {
    match edit {
        StreamEdit::Added(_, fields) => {
            // Each item is stored with its length.
            let bytes = flat(fields).map(|item| item.len() + (item.len() | 1).ilog2() as usize / 7 + 1).sum();
            if bytes > VALUE_BYTES_MAX { Err(OpError::ValueTooLong { bytes }.into()) } else { Ok(true) }
        }
        StreamEdit::Group(name, _) => check_name(name).map(|()| true),
        StreamEdit::Deduplicated(seconds, count) => {
            let initial = Deduplication::default();
            Ok(*seconds != initial.seconds || *count != initial.count)
        }
        StreamEdit::Trimmed(_) | StreamEdit::Removed(_) | StreamEdit::Last { .. } | StreamEdit::Remembered(..) => {
            Ok(true)
        }
    }
}

fn check_name(name: &[u8]) -> Result<(), Unfit> {
    match name.len() {
        ..=STREAM_NAME_BYTES_MAX => Ok(()),
        bytes => Err(Unfit::Unsupported(format!("a group or consumer with a name of {bytes} bytes"))),
    }
}

pub(super) fn data_bytes(edit: &StreamEdit) -> usize {
    if let StreamEdit::Added(_, fields) = edit { flat(fields).map(<[u8]>::len).sum() } else { 0 }
}

/// About what a consumer with so many pending entries takes in the store. That can be hundreds of
/// times the size of its op, because each entry is stored twice, with the names.
pub fn pending_bytes(group: &[u8], consumer: &[u8], pending_count: usize) -> usize {
    (1 + pending_count) * 2 * (group.len() + consumer.len() + KEY_OVERHEAD_BYTES as usize)
}

/// The [`pending_bytes`] of any piece.
pub fn pending_bytes_of(piece: &Piece) -> usize {
    let Piece::Stream(StreamPiece::Consumer { group, name, pending, .. }) = piece else { return 0 };
    pending_bytes(group, name, pending.len())
}

/// Whether a piece serves to recognize a repeated `XADD IDMP`.
pub fn is_for_idempotency(piece: &Piece) -> bool {
    if let Piece::Edit(Edit::Stream(edit)) = piece {
        return matches!(**edit, StreamEdit::Deduplicated(..) | StreamEdit::Remembered(..));
    }
    matches!(piece, Piece::Stream(StreamPiece::Counters { .. }))
}

/// Whether `XADD` takes this idempotency key. If it does not, there is no need to remember it.
pub fn can_be_repeated(producer: &[u8], message: &[u8]) -> bool {
    [producer, message].iter().all(|name| (1..=STREAM_NAME_BYTES_MAX).contains(&name.len()))
}
