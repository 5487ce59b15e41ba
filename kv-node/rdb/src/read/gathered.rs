//! Gathers the elements of a collection into pieces. An import is resumed by the number of its ops,
//! also by another release, so the order of the pieces stays.

use kv_store::unstable::description::{Chunker, Piece};

use super::{ReadError, Reader};

/// The elements that wait for their piece.
pub(crate) struct Gathered<T> {
    elements: Chunker<T>,
    into_pieces: fn(Vec<T>) -> Vec<Piece>,
}

impl<T> Gathered<T> {
    pub(crate) fn new(into_pieces: fn(Vec<T>) -> Vec<Piece>) -> Gathered<T> {
        Gathered { elements: Chunker::default(), into_pieces }
    }

    /// Adds an element of so many bytes.
    pub(crate) fn add<E: From<ReadError>>(
        &mut self,
        reader: &mut Reader<'_, E>,
        element: T,
        bytes: usize,
    ) -> Result<(), E> {
        let Some(full) = self.elements.push(element, bytes) else { return Ok(()) };
        (self.into_pieces)(full).into_iter().try_for_each(|piece| reader.piece(piece))
    }

    /// Gives the reader the pieces for the elements so far.
    pub(crate) fn pass_on<E: From<ReadError>>(&mut self, reader: &mut Reader<'_, E>) -> Result<(), E> {
        let Some(rest) = self.elements.flush() else { return Ok(()) };
        (self.into_pieces)(rest).into_iter().try_for_each(|piece| reader.piece(piece))
    }
}
