//! What a handle asks of its store, as values. So every store runs the same methods, whether it
//! blocks or not, and a transaction can hold them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

use super::ElementError;
use crate::base::kind::WrongType;
use crate::base::limits::OpError;
use crate::keyspace::read_view::ReadView;
use crate::keyspace::store_id::StoreId;
use crate::op::Op;
use crate::op::builder::{Transaction, TransactionOutcome};
use crate::op::collection::CollectionOp;
use crate::outcome::Outcome;
use crate::types::json::condition::PartCondition;
use crate::types::requirement::Requirement;

/// Why a call of a handle failed. A store turns it into its own error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StepError {
    /// A key or an element is above a limit.
    #[error(transparent)]
    Op(#[from] OpError),
    /// An element does not fit the codec.
    #[error(transparent)]
    Element(#[from] ElementError),
    /// The store could not execute the op, for the reason in this outcome. Nothing has changed.
    #[error("the store could not execute the op: {:?}{}", .0, .0.advice())]
    Refused(Outcome),
}

impl Outcome {
    /// What the message of an error adds to the name of a failure.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Outcome::Invalid => {
                "; it needs a higher feature level: start or upgrade all members, and let the level rise. \
                 Below level 9, a transaction on parts of documents must be strict if it has a delete or a pop"
            }
            Outcome::WrongType => "; the key holds a value of another type, or the part of its document does",
            Outcome::OutOfMemory => "; the store is at its memory limit: delete keys, or raise the limit",
            Outcome::SpaceFull(_) => "; the database is at its own memory limit: delete keys, or raise that limit",
            Outcome::NoSource => {
                "; a key or a part of a document is absent, an element is missing, or a requirement does not hold"
            }
            Outcome::Overflow => "; a number or an index is out of range",
            Outcome::NotANumber => "; a value is not a number, or the result would not be finite",
            Outcome::TooLarge => "; a value would be too large, or the op exceeds another limit",
            Outcome::Failed { outcome, .. } => outcome.advice(),
            _ => "",
        }
    }
}

impl From<Outcome> for StepError {
    fn from(outcome: Outcome) -> Self {
        StepError::Refused(if let Outcome::Failed { outcome, .. } = outcome { *outcome } else { outcome })
    }
}

impl From<WrongType> for StepError {
    fn from(_: WrongType) -> Self {
        StepError::Refused(Outcome::WrongType)
    }
}

/// A condition for [`Transaction::only_if`] that owns its bytes. The `if_` methods of the handles
/// make one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a check does nothing until `only_if` adds it to a transaction"]
pub struct Check(Checked);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Checked {
    KeyPresent(Bytes),
    /// An encoded [`Requirement`], and the only store in which it can hold.
    Element(Bytes, Option<StoreId>),
    Part(Box<PartCondition>),
}

impl Check {
    /// Requires that a key is present.
    pub fn key_present(key: &[u8]) -> Check {
        Check(Checked::KeyPresent(Bytes::copy_from_slice(key)))
    }

    pub(super) fn part(condition: PartCondition) -> Check {
        Check(Checked::Part(Box::new(condition)))
    }

    pub(super) fn element(key: &[u8], requirement: Requirement<'_>) -> Result<Check, StepError> {
        Ok(Check(Checked::Element(requirement.on(key).encode()?.into(), None)))
    }

    pub(super) fn element_in(store: StoreId, key: &[u8], requirement: Requirement<'_>) -> Result<Check, StepError> {
        Ok(Check(Checked::Element(requirement.on(key).encode()?.into(), Some(store))))
    }
}

/// A write that has not been executed, for [`Transaction::step`]. `R` is its result: see
/// [`TransactionOutcome::result`]. The [module](super) has an example.
#[must_use = "a step does nothing until a transaction executes it"]
pub struct Step<R> {
    command: Bytes,
    level: u16,
    /// Becomes a condition of the transaction.
    check: Option<Check>,
    read: Arc<dyn Fn(Outcome) -> Result<R, StepError> + Send + Sync>,
}

impl<R> Step<R> {
    /// A step that executes `op`. `read` turns every outcome into its result, failures too.
    ///
    /// # Errors
    ///
    /// The op exceeds a limit.
    pub fn new(
        op: &Op<'_>,
        read: impl Fn(Outcome) -> Result<R, StepError> + Send + Sync + 'static,
    ) -> Result<Self, StepError> {
        Ok(Step { command: op.encode()?.into(), level: op.level(), check: None, read: Arc::new(read) })
    }

    /// The encoded op that executes the step alone, and the [level](Op#levels) that it needs.
    ///
    /// # Errors
    ///
    /// The op exceeds a limit.
    pub fn command(&self) -> Result<(Bytes, u16), OpError> {
        if self.check.is_none() {
            return Ok((self.command.clone(), self.level));
        }
        let op = Transaction::new().step(self).to_op();
        Ok((op.encode()?.into(), op.level()))
    }

    /// The result, from the outcome of its op or of its [`command`](Step::command).
    ///
    /// # Errors
    ///
    /// The op has failed, or an element does not fit the codec.
    pub fn result(&self, outcome: Outcome) -> Result<R, StepError> {
        (self.read)(outcome)
    }

    /// The only store that may execute it, if it settles a [`Delivery`](super::Delivery). Any other
    /// one returns [`Step::refusal`].
    pub fn store(&self) -> Option<StoreId> {
        match self.check {
            Some(Check(Checked::Element(_, store))) => store,
            _ => None,
        }
    }

    /// The result if its condition does not hold.
    ///
    /// # Errors
    ///
    /// The step has no result that says so.
    pub fn refusal(&self) -> Result<R, StepError> {
        self.result(Outcome::Failed { op: 0, outcome: Box::new(Outcome::NoSource) })
    }

    /// The same write, without its result.
    pub fn untyped(&self) -> Step<()> {
        let read = |outcome: Outcome| if outcome.is_failure() { Err(outcome.into()) } else { Ok(()) };
        Step { command: self.command.clone(), level: self.level, check: self.check.clone(), read: Arc::new(read) }
    }
}

impl Step<bool> {
    /// A step that executes `op` if `check` holds, and returns whether it did.
    pub(super) fn checked(check: Check, op: &Op<'_>) -> Result<Self, StepError> {
        let step = Step::new(op, |outcome| match outcome {
            Outcome::Failed { op: 0, outcome } if *outcome == Outcome::NoSource => Ok(false),
            failure if failure.is_failure() => Err(failure.into()),
            _ => Ok(true),
        })?;
        Ok(Step { check: Some(check), ..step })
    }
}

impl<R> fmt::Debug for Step<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("op", &decoded(&self.command)).finish_non_exhaustive()
    }
}

fn decoded(command: &[u8]) -> Op<'_> {
    Op::decode(command).expect("this module has encoded it")
}

impl<'a> Transaction<'a> {
    /// Adds a condition. All conditions are checked before the first op.
    #[must_use]
    pub fn only_if(self, check: &'a Check) -> Self {
        match &check.0 {
            Checked::KeyPresent(key) => self.if_present(key),
            Checked::Part(condition) => self.if_part(condition),
            Checked::Element(command, store) => {
                let Op::Collection { key, op: CollectionOp::Require(requirement) } = decoded(command) else {
                    unreachable!("a check has a requirement")
                };
                match store {
                    Some(store) => self.if_element_in(*store, key, requirement),
                    None => self.if_element(key, requirement),
                }
            }
        }
    }

    /// Adds a write on a collection as the next op. A step that settles a
    /// [`Delivery`](super::Delivery) also adds the condition that the job is from this queue and
    /// this store, and has not been delivered again.
    #[must_use]
    pub fn step<R>(self, step: &'a Step<R>) -> Self {
        step.check.iter().fold(self, Transaction::only_if).op(decoded(&step.command))
    }
}

impl TransactionOutcome {
    /// The result of `step`, which was the op at this position, from 0. `None` if a condition did
    /// not hold, or if there was no such op.
    ///
    /// # Errors
    ///
    /// An element does not fit the codec, or the op at that position was another one.
    pub fn result<R>(&self, position: usize, step: &Step<R>) -> Result<Option<R>, StepError> {
        let TransactionOutcome::Done { outcomes } = self else { return Ok(None) };
        outcomes.get(position).map(|outcome| step.result(outcome.clone())).transpose()
    }
}

/// A call that waits until a key has something for it.
pub struct Wait<R> {
    /// The key. The store makes another attempt whenever it is written.
    pub key: Bytes,
    /// After this time the result is `None`. With zero, the store makes one attempt.
    pub timeout: Duration,
    /// Set if it takes what it finds. Calls with the same key and the same line wait for the same
    /// thing, so they take turns, and a write wakes only the first of them.
    pub line: Option<u64>,
    /// Decides what to do with a state, at a time of the store's clock in milliseconds.
    pub attempt: Box<Attempts<R>>,
}

type Attempts<R> = dyn Fn(&ReadView, u64) -> Result<Attempt<R>, StepError> + Send + Sync;

impl<R> Wait<R> {
    /// The pause after steps that returned nothing, twice in a row. The state alone does not always
    /// show whether a step will succeed: that can depend on the leader's clock.
    pub const PAUSE: Duration = Duration::from_millis(5);
}

impl<R> fmt::Debug for Wait<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wait").field("key", &self.key).field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

/// What a [`Wait`] does next.
#[derive(Debug)]
pub enum Attempt<R> {
    /// Return this.
    Ready(R),
    /// Execute this step. If it returns nothing, another caller was faster: try again.
    Run(Step<Option<R>>),
    /// Execute this step, and try again even if the time is up.
    Prepare(Step<()>),
    /// Wait until the key is written, or for at most this long.
    Sleep(Duration),
}

/// A store that executes the writes of handles.
pub trait Runner {
    /// What a call returns: see the [module](super).
    type Output<R: Send + 'static>;

    /// Executes a step, or reports why there is none.
    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Self::Output<R>;
}

/// A store that also executes their reads.
pub trait Reader: Runner {
    /// Calls `read` with a state that has every acknowledged write.
    fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<R, StepError> + Send + 'static,
    ) -> Self::Output<R>;

    /// Makes attempts until one succeeds, or the time is up.
    fn run_wait<R: Send + 'static>(&self, wait: Wait<R>) -> Self::Output<Option<R>>;
}

/// Takes the place of the store after [`Collection::plan`](super::Collection::plan), and returns
/// each write as a [`Step`].
#[derive(Clone, Copy, Debug)]
pub struct Planner;

impl Runner for Planner {
    type Output<R: Send + 'static> = Result<Step<R>, StepError>;

    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Self::Output<R> {
        step
    }
}
