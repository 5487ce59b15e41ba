//! Collections and channels, for programs without async code.

use kv_store::collections::{Reader, Runner, Step, StepError, Wait};
use kv_store::{ReadView, StoredValue};

use super::ReplicatedStore;
use super::runtime::Runtime;
use crate::StoreError;
use crate::collections::{self, Channel, ElementUpdate, MessageError};
use crate::store::TailError;

impl ReplicatedStore {
    kv_store::collection_accessors!();

    /// The Pub/Sub channel with this name.
    pub fn channel(&self, name: impl AsRef<[u8]>) -> Channel<Self> {
        Channel::new(self.clone(), name.as_ref())
    }

    /// See [`crate::ReplicatedStore::watch_elements`].
    ///
    /// # Errors
    ///
    /// Those of the async call.
    pub fn watch_elements(&self, key: &[u8]) -> Result<(Option<StoredValue>, ElementWatch), StoreError> {
        let (stored, watch) = self.wait(self.store().watch_elements(key))?;
        Ok((stored, ElementWatch { watch, runtime: self.runtime.clone() }))
    }
}

impl Runner for ReplicatedStore {
    type Output<R: Send + 'static> = Result<R, StoreError>;

    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Self::Output<R> {
        self.wait(self.store().run_step(step))
    }
}

impl Reader for ReplicatedStore {
    fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<R, StepError> + Send + 'static,
    ) -> Self::Output<R> {
        self.wait(self.store().run_read(read))
    }

    fn run_wait<R: Send + 'static>(&self, wait: Wait<R>) -> Self::Output<Option<R>> {
        self.wait(self.store().run_wait(wait))
    }
}

impl<T> Channel<ReplicatedStore, T> {
    /// Receives every message that is published after this call, as an iterator.
    pub fn subscribe(&self) -> Subscription<T> {
        Subscription { messages: self.subscribe_on(self.store.store()), runtime: self.store.runtime.clone() }
    }
}

/// A [`Subscription`](collections::Subscription) that is an iterator. Each item waits for the next
/// message.
#[derive(Debug)]
pub struct Subscription<T = bytes::Bytes> {
    messages: collections::Subscription<T>,
    runtime: Runtime,
}

impl<T> Iterator for Subscription<T> {
    type Item = Result<T, MessageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.messages.next())
    }
}

/// An [`ElementWatch`](collections::ElementWatch) that is an iterator. Each item waits for the next
/// update.
#[derive(Debug)]
pub struct ElementWatch {
    watch: collections::ElementWatch,
    runtime: Runtime,
}

impl Iterator for ElementWatch {
    type Item = Result<ElementUpdate, TailError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.watch.next())
    }
}
