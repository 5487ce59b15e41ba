//! The time and memory of one request. A request that exceeds either fails as a whole.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::error::{Result, SearchError};

/// The clock is read after so many steps. A step is a few nanoseconds of work.
const STEPS_PER_CHECK: usize = 1 << 14;

/// The error of a request that has no time left.
pub const TOO_LONG: SearchError = SearchError::Limit(
    "ERR Timeout limit was reached: the search has no result; give it a longer TIMEOUT, or a narrower query",
);
/// The error of a request that needs more memory than its limit.
pub const TOO_LARGE: SearchError = SearchError::Limit(
    "ERR the search exceeds the memory limit of a request (--max-request-memory): ask for fewer results or fields",
);

/// What a request may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time of a request without `TIMEOUT`.
    pub time_default: Duration,
    /// The time of a request with a longer `TIMEOUT`, or with `TIMEOUT 0`.
    pub time_max: Duration,
    /// The memory for intermediate results and the reply.
    pub bytes_max: usize,
    /// How long the request has waited for its turn. That is a part of its time.
    pub waited: Duration,
}

impl Limits {
    /// The whole time of a request with this `TIMEOUT`.
    pub fn time(&self, timeout: Option<Duration>) -> Duration {
        match timeout {
            None => self.time_default,
            Some(Duration::ZERO) => self.time_max,
            Some(timeout) => timeout.min(self.time_max),
        }
    }
}

pub(crate) struct Budget {
    deadline: Option<Instant>,
    steps_count: Cell<usize>,
    left_bytes: Cell<usize>,
}

impl Budget {
    pub(crate) fn new(limits: Limits, timeout: Option<Duration>) -> Budget {
        let left = limits.time(timeout).saturating_sub(limits.waited);
        Budget { deadline: Some(Instant::now() + left), ..Budget::untimed(limits.bytes_max) }
    }

    /// The budget of a request that may have waited. Fails if that has taken all its time.
    pub(crate) fn start(limits: Limits, timeout: Option<Duration>) -> Result<Budget> {
        let is_late = !limits.waited.is_zero() && limits.waited >= limits.time(timeout);
        if is_late { Err(TOO_LONG) } else { Ok(Budget::new(limits, timeout)) }
    }

    pub(crate) fn untimed(bytes_max: usize) -> Budget {
        Budget { deadline: None, steps_count: Cell::new(0), left_bytes: Cell::new(bytes_max) }
    }

    /// A budget with the same deadline, and memory of its own.
    pub(crate) fn beside(&self, bytes_max: usize) -> Budget {
        Budget { deadline: self.deadline, ..Budget::untimed(bytes_max) }
    }

    pub(crate) fn spend(&self, steps_count: usize) -> Result {
        let total = self.steps_count.get().saturating_add(steps_count);
        if total < STEPS_PER_CHECK {
            self.steps_count.set(total);
            return Ok(());
        }
        self.steps_count.set(0);
        if self.deadline.is_none_or(|deadline| Instant::now() < deadline) { Ok(()) } else { Err(TOO_LONG) }
    }

    pub(crate) fn left_bytes(&self) -> usize {
        self.left_bytes.get()
    }

    /// Checks that there is room for something that is dropped at once.
    pub(crate) fn check_room(&self, bytes: usize) -> Result {
        if bytes <= self.left_bytes() { self.spend(bytes / 16) } else { Err(TOO_LARGE) }
    }

    pub(crate) fn hold(&self, bytes: usize) -> Result {
        self.check_room(bytes)?;
        self.left_bytes.set(self.left_bytes() - bytes);
        Ok(())
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.left_bytes.set(self.left_bytes() + bytes);
    }
}
