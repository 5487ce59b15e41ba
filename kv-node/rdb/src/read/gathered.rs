//! Gathers the elements of a collection into pieces.

use std::mem::take;

use kv_store::description::Piece;

use super::{ReadError, Reader};

/// Most elements in one piece, and most bytes unless it has only one. An import is resumed by the
/// number of its ops, also by another release, so these limits and the order of the pieces stay.
pub(crate) const PIECE_COUNT_MAX: usize = 1000;
const PIECE_BYTES_MAX: usize = 64 << 10;

/// The elements that wait for their piece.
pub(crate) struct Gathered<T> {
    elements: Vec<T>,
    bytes: usize,
    into_pieces: fn(Vec<T>) -> Vec<Piece>,
}

impl<T> Gathered<T> {
    pub(crate) fn new(into_pieces: fn(Vec<T>) -> Vec<Piece>) -> Gathered<T> {
        Gathered { elements: Vec::new(), bytes: 0, into_pieces }
    }

    /// Adds an element of so many bytes.
    pub(crate) fn add<E: From<ReadError>>(
        &mut self,
        reader: &mut Reader<'_, E>,
        element: T,
        bytes: usize,
    ) -> Result<(), E> {
        if self.elements.len() == PIECE_COUNT_MAX || self.bytes + bytes > PIECE_BYTES_MAX {
            self.pass_on(reader)?;
        }
        self.elements.push(element);
        self.bytes += bytes;
        Ok(())
    }

    /// Gives the reader the pieces for the elements so far.
    pub(crate) fn pass_on<E: From<ReadError>>(&mut self, reader: &mut Reader<'_, E>) -> Result<(), E> {
        if self.elements.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        (self.into_pieces)(take(&mut self.elements)).into_iter().try_for_each(|piece| reader.piece(piece))
    }
}
