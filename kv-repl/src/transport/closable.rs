//! Drops a transport at once, although tasks still wait in its calls.
//!
//! An aborted task ends only when its runtime gets to it. But a program that has dropped a node may
//! bind the node's port in its next line.

use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::Poll;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::any::{AnyStream, AnyTransport, Connections};

type Connecting = BoxFuture<'static, io::Result<AnyStream>>;
/// A call of the transport; `None` when it has ended.
type Call = Arc<Mutex<Option<Connecting>>>;

/// Closes a transport when it is dropped. Its calls then wait for ever; its connections stay open.
pub(crate) struct CloseOnDrop(Arc<Mutex<Option<Open>>>);

struct Open {
    transport: Arc<AnyTransport>,
    calls: Vec<Call>,
}

struct EndOnDrop(Call);

impl AnyTransport {
    /// Returns the same transport, which lasts only until either of the two values is dropped.
    pub(crate) fn closable(self) -> (AnyTransport, CloseOnDrop) {
        let open = Arc::new(Mutex::new(Some(Open { transport: Arc::new(self), calls: Vec::new() })));
        (AnyTransport(Box::new(CloseOnDrop(open.clone()))), CloseOnDrop(open))
    }
}

impl CloseOnDrop {
    /// Leaves the transport open.
    pub(crate) fn disarm(mut self) {
        self.0 = Arc::default();
    }

    async fn run(&self, make: impl FnOnce(Arc<AnyTransport>) -> Connecting) -> io::Result<AnyStream> {
        let Some(call) = self.begin(make) else { return pending().await };
        poll_fn(|context| call.0.lock().as_mut().map_or(Poll::Pending, |call| call.poll_unpin(context))).await
    }

    fn begin(&self, make: impl FnOnce(Arc<AnyTransport>) -> Connecting) -> Option<EndOnDrop> {
        let mut open = self.0.lock();
        let open = open.as_mut()?;
        open.calls.retain(|call| Arc::strong_count(call) > 1);

        let call = Arc::new(Mutex::new(Some(make(open.transport.clone()))));
        open.calls.push(call.clone());
        Some(EndOnDrop(call))
    }
}

impl Connections for CloseOnDrop {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<AnyStream>> {
        let address = address.to_owned();
        self.run(|transport| async move { transport.0.connect(&address).await }.boxed()).boxed()
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<AnyStream>> {
        self.run(|transport| async move { transport.0.accept().await }.boxed()).boxed()
    }
}

// Each value is dropped under its lock, so that a second thread that closes waits for the first.
impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        for call in &self.calls {
            *call.lock() = None;
        }
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}
