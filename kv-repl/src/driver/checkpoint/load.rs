//! Loads the state from a received checkpoint while its pieces arrive, on a thread of its own. So
//! little work is left after the last piece.

use std::io::{self, Read};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use bytes::{Buf, Bytes};
use tracing::Span;

use super::file;
use crate::driver::machines::{Machines, Made};
use crate::driver::state::replicated::ReplicationState;
use crate::driver::traits::StateMachine;

/// Most pieces that wait to be read.
const WAITING_MAX: usize = 8;

/// Without the state machine, if the file was only verified.
type Loaded<S> = io::Result<(Option<Made<S>>, ReplicationState)>;

/// Loads a state from pieces of a file. The state is dropped with this.
pub(crate) struct StateLoader<S> {
    pieces: Option<SyncSender<Bytes>>,
    thread: Option<JoinHandle<Loaded<S>>>,
    machines: Arc<Machines<S>>,
}

impl<S: StateMachine> StateLoader<S> {
    /// If it `only_verifies`, it checks the checksums of the file, and needs no memory for a state.
    pub(crate) fn begin(machines: Arc<Machines<S>>, only_verifies: bool) -> io::Result<Self> {
        let (pieces, received) = sync_channel(WAITING_MAX);
        let mut input = Pieces { received, piece: Bytes::new() };
        let span = Span::current();
        let makes = machines.clone();
        let load = move |data: &mut dyn Read| match only_verifies {
            true => Ok(io::copy(data, &mut io::sink()).map(|_| None)?),
            false => makes.load(data).map(Some),
        };
        let read = move || span.in_scope(|| file::read_with(&mut input, load));
        let thread = thread::Builder::new().name("kv-load".to_owned()).spawn(read)?;
        Ok(StateLoader { pieces: Some(pieces), thread: Some(thread), machines })
    }

    /// The makers of the state machine.
    pub(crate) fn machines(&self) -> &Arc<Machines<S>> {
        &self.machines
    }

    /// Adds the next piece. Fails as soon as an earlier piece is known to be invalid.
    pub(crate) fn take(&mut self, piece: Bytes) -> io::Result<()> {
        let is_taken = self.pieces.as_ref().is_some_and(|pieces| pieces.send(piece).is_ok());
        if is_taken {
            Ok(())
        } else {
            self.end().and(Err(io::Error::other("trailing data after the end of the checkpoint")))
        }
    }

    /// Returns the state. Call this after the last piece.
    pub(crate) fn finish(mut self) -> Loaded<S> {
        self.end()
    }
}

impl<S> StateLoader<S> {
    fn end(&mut self) -> Loaded<S> {
        self.pieces = None;
        match self.thread.take() {
            Some(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            None => Err(io::Error::other("loading this checkpoint has already failed")),
        }
    }
}

impl<S> Drop for StateLoader<S> {
    fn drop(&mut self) {
        self.pieces = None;
        // The result is no longer needed.
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

/// The pieces as one stream.
struct Pieces {
    received: Receiver<Bytes>,
    piece: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.received.recv() {
                Ok(piece) => self.piece = piece,
                Err(_) => return Ok(0),
            }
        }
        let count = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
