//! What happens when a session finds that its own state is wrong.
//!
//! A panic ends the node, and a proxy would then replay the request to each next leader. So a
//! broken invariant ends only its connection. Use these checks only for the state of one session:
//! nothing repairs what other tasks share.

use std::panic::{AssertUnwindSafe, Location, resume_unwind};

use futures::FutureExt;
use tracing::error;

/// An invariant that did not hold.
#[derive(Debug)]
pub(super) struct Broken {
    consequence: &'static str,
    location: &'static Location<'static>,
}

/// Ends the present session unless the condition `holds`. The message says what would go wrong.
#[track_caller]
#[inline]
pub(crate) fn invariant(holds: bool, consequence: &'static str) {
    if !holds {
        broken(consequence);
    }
}

/// Ends the present session.
#[track_caller]
#[cold]
pub(crate) fn broken(consequence: &'static str) -> ! {
    resume_unwind(Box::new(Broken { consequence, location: Location::caller() }))
}

/// Runs a session until it ends or breaks an invariant. Any panic still ends the node.
pub(super) fn contain<T>(session: impl Future<Output = T>) -> impl Future<Output = Result<T, Box<Broken>>> {
    let ended = AssertUnwindSafe(session).catch_unwind();
    ended.map(|ended| ended.map_err(|panic| panic.downcast().unwrap_or_else(|panic| resume_unwind(panic))))
}

impl Broken {
    /// Logs it. A debug build also panics, so that no test passes over it.
    pub(super) fn report(&self, client: u64) {
        let Broken { consequence, location } = self;
        error!(client, %location, "disconnected a client after an internal error: {consequence}");
        debug_assert!(false, "{consequence} ({location})");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_broken_invariant_is_contained() {
        assert!(contain(async { invariant(true, "nothing") }).await.is_ok());
        let broken = contain(async { invariant(false, "a loss") }).await.unwrap_err();
        assert_eq!((broken.consequence, broken.location.file()), ("a loss", file!()));
    }

    #[tokio::test]
    #[should_panic = "shared state"]
    async fn a_panic_is_not_contained() {
        let _: Result<(), _> = contain(async { panic!("shared state") }).await;
    }
}
