//! Shows each entry, with the state, to a part of this crate that knows the state machine.
//! Nothing is observed until that part begins, and then the applier pays for it.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::driver::state::replicated::{Effect, Replicated};
use crate::driver::traits::StateMachine;
use crate::types::{Entry, Index};

/// Sees the entries as they are applied. The state is locked for writing during all calls.
pub(crate) trait Observer<S: StateMachine>: Any + Send + Sync {
    /// A batch of entries follows.
    fn begin_batch(&self, state: &mut Replicated<S>);

    /// Applies an entry with [`Replicated::apply`], and returns the same effect.
    fn apply(&self, state: &mut Replicated<S>, entry: &Entry) -> Effect<S::Outcome>;

    /// A batch of entries has been applied. Returns whether to show the next ones too.
    fn finish_batch(&self, state: &mut Replicated<S>) -> bool;

    /// The state was replaced by a received one, whose last entry is `last`.
    fn state_replaced(&self, last: Index);

    /// The state was found to differ from the majority's, or to equal it again.
    fn state_compared(&self, is_diverged: bool);
}

/// The observer of a node, if it has one.
pub(crate) struct Observation<S> {
    /// Changes only while the state is locked, which also orders it.
    is_active: AtomicBool,
    observer: OnceLock<Arc<dyn Observer<S> + Send + Sync>>,
}

impl<S> Default for Observation<S> {
    fn default() -> Self {
        Observation { is_active: AtomicBool::new(false), observer: OnceLock::new() }
    }
}

impl<S: StateMachine> Observation<S> {
    /// The observer, if it is active. Without one, this costs a relaxed load.
    pub(crate) fn observer(&self) -> Option<&(dyn Observer<S> + Send + Sync)> {
        if self.is_active.load(Ordering::Relaxed) { self.observer.get().map(|observer| &**observer) } else { None }
    }

    /// Shows all entries from the next one on to the observer of this node, which is made by `make`
    /// at the first call. The state must be locked for reading.
    #[cfg(feature = "store")]
    pub(crate) fn begin<O: Observer<S>>(&self, make: impl FnOnce() -> O) -> Arc<O> {
        let observer: Arc<dyn Any + Send + Sync> = self.observer.get_or_init(|| Arc::new(make())).clone();
        self.is_active.store(true, Ordering::Relaxed);
        observer.downcast().expect("a node has one kind of observer")
    }

    /// Shows no more entries. The state must be locked for writing.
    pub(crate) fn end(&self) {
        self.is_active.store(false, Ordering::Relaxed);
    }
}
