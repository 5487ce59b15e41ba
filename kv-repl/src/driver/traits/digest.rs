//! The default digest of a state machine: the hash of what it saves.
//!
//! That may take any time, and may fail, but [`StateMachine::digest`] can say neither. So the
//! default leaves a note on its thread for the driver, which calls it through [`observe`].

use std::cell::Cell;
use std::io;

use sha2::{Digest, Sha256};

use super::StateMachine;

/// What the default digest has done on a thread.
#[derive(Default)]
enum Note {
    #[default]
    Unobserved,
    NotCalled,
    Saved,
    Failed(io::Error),
}

thread_local! {
    static NOTE: Cell<Note> = const { Cell::new(Note::Unobserved) };
}

/// The result of code that computes digests.
pub(crate) struct Observed<T> {
    /// The error is that of [`StateMachine::save`].
    pub(crate) result: io::Result<T>,
    /// Whether the default digest was used.
    pub(crate) has_saved: bool,
}

/// Runs code that calls [`StateMachine::digest`].
pub(crate) fn observe<T>(compute: impl FnOnce() -> T) -> Observed<T> {
    let _outer = RestoreOnDrop(NOTE.replace(Note::NotCalled));
    let value = compute();

    match NOTE.take() {
        Note::Unobserved | Note::NotCalled => Observed { result: Ok(value), has_saved: false },
        Note::Saved => Observed { result: Ok(value), has_saved: true },
        Note::Failed(error) => Observed { result: Err(error), has_saved: true },
    }
}

struct RestoreOnDrop(Note);

impl Drop for RestoreOnDrop {
    fn drop(&mut self) {
        NOTE.set(std::mem::take(&mut self.0));
    }
}

pub(super) fn of_saved_bytes<S: StateMachine>(machine: &S) -> [u8; 32] {
    let mut hash = Hashing(Sha256::new());
    let saved = S::save(&machine.view(), &mut hash);

    let note = match (NOTE.take(), saved) {
        (Note::Unobserved, Err(error)) => panic!("the state has no digest, because it cannot be saved: {error}"),
        (_, Err(error)) => Note::Failed(error),
        (Note::NotCalled, Ok(())) => Note::Saved,
        (earlier, Ok(())) => earlier,
    };
    NOTE.set(note);
    hash.0.finalize().into()
}

/// Hashes what is written to it.
struct Hashing(Sha256);

impl io::Write for Hashing {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
