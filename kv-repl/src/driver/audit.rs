//! The types with which a state machine verifies its own memory.

use std::{fmt, io};

use thiserror::Error;

/// Verifies one slice of a state, without the lock on that state.
/// [`StateMachine::audit`](crate::StateMachine::audit) returns it.
///
/// Here each balance is stored with its complement:
///
/// ```
/// use std::sync::Arc;
///
/// use kv_repl::machine::{Audit, AuditedSlice, StateCorruption};
///
/// fn audit(balances: &Arc<Vec<(u64, u64)>>, from: &[u8], bytes_max: u64) -> Option<Audit> {
///     let (balances, first) = (balances.clone(), from.try_into().map_or(0, usize::from_le_bytes));
///     Some(Box::new(move || {
///         let end = balances.len().min(first + bytes_max.div_ceil(16) as usize);
///         let slice = balances.get(first..end).unwrap_or_default();
///         if slice.iter().any(|(balance, complement)| *balance != !complement) {
///             return Err(StateCorruption::new("a balance does not match its complement"));
///         }
///         let next = (end < balances.len()).then(|| end.to_le_bytes().to_vec());
///         Ok(AuditedSlice::new(16 * slice.len() as u64, next))
///     }))
/// }
///
/// let balances = Arc::new(vec![(5, !5), (7, !6)]);
/// let next = audit(&balances, &[], 16).unwrap()()?.next.unwrap();
/// assert!(audit(&balances, &next, 16).unwrap()().is_err());
/// # Ok::<(), StateCorruption>(())
/// ```
pub type Audit = Box<dyn FnOnce() -> Result<AuditedSlice, StateCorruption> + Send>;

/// The result of an [`Audit`] that has found nothing wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditedSlice {
    /// The verified bytes. They decide how long the node pauses before the next slice.
    pub bytes: u64,
    /// Where the next slice begins; `None` after the last one.
    pub next: Option<Vec<u8>>,
}

impl AuditedSlice {
    /// A slice of so many bytes, after which the audit continues at `next`.
    pub fn new(bytes: u64, next: Option<Vec<u8>>) -> AuditedSlice {
        AuditedSlice { bytes, next }
    }
}

/// The memory of a state machine does not hold what its commands have written. See [`Audit`] for
/// an example.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the state in memory is corrupt: {0}")]
pub struct StateCorruption(String);

impl StateCorruption {
    /// `found` says what is wrong, for the log of the node.
    pub fn new(found: impl fmt::Display) -> StateCorruption {
        StateCorruption(found.to_string())
    }

    /// The corruption that this error was made from, if any.
    pub(crate) fn within(error: &io::Error) -> Option<&StateCorruption> {
        error.get_ref()?.downcast_ref()
    }
}

/// For [`StateMachine::save`](crate::StateMachine::save).
impl From<StateCorruption> for io::Error {
    fn from(corruption: StateCorruption) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, corruption)
    }
}
