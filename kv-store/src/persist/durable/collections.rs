//! Runs the calls of collection handles on a durable store.

use std::time::Instant;

use super::{DurableError, DurableStore};
use crate::collections::{Attempt, Reader, Runner, Step, StepError, Wait};
use crate::keyspace::read_view::ReadView;

impl DurableStore {
    crate::collection_accessors!();
}

impl Runner for DurableStore {
    type Output<R: Send + 'static> = Result<R, DurableError>;

    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Self::Output<R> {
        let step = step?;
        if step.store().is_some_and(|store| store != self.store_id()) {
            return Ok(step.refusal()?);
        }
        let (command, _) = step.command()?;
        Ok(step.result(self.apply(&crate::Op::decode(&command)?)?)?)
    }
}

impl Reader for DurableStore {
    fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<R, StepError> + Send + 'static,
    ) -> Self::Output<R> {
        Ok(read(&self.view())?)
    }

    fn run_wait<R: Send + 'static>(&self, wait: Wait<R>) -> Self::Output<Option<R>> {
        let shared = &self.inner.shared;
        let started = Instant::now();
        let mut has_missed = false;
        let mut waiter = None;
        loop {
            let view = self.view();
            let attempt = (wait.attempt)(&view, view.clock_ms().max((shared.clock)()))?;
            drop(view);
            let left = wait.timeout.saturating_sub(started.elapsed());
            match attempt {
                Attempt::Ready(result) => return Ok(Some(result)),
                Attempt::Prepare(step) => self.run_step(Ok(step))?,
                Attempt::Run(step) => match self.run_step(Ok(step))? {
                    None if !left.is_zero() && has_missed => std::thread::sleep(Wait::<R>::PAUSE),
                    None if !left.is_zero() => has_missed = true,
                    result => return Ok(result),
                },
                Attempt::Sleep(_) if left.is_zero() => return Ok(None),
                Attempt::Sleep(time) => {
                    let waiter = waiter.get_or_insert_with(|| shared.commit.waiters.add(wait.key.clone(), wait.line));
                    // Checked after it was added, so that a later failure or closing wakes it.
                    shared.commit.state().check()?;
                    has_missed = false;
                    waiter.sleep(time, left);
                }
            }
        }
    }
}

impl From<StepError> for DurableError {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Op(error) => error.into(),
            StepError::Element(error) => error.into(),
            StepError::Refused(outcome) => outcome.into(),
        }
    }
}
