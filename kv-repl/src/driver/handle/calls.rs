//! Calls to the program that runs another node.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::time::{Instant, timeout_at};

use super::replica::Replica;
use super::topics::Calls;
use crate::driver::error::CallError;
use crate::driver::event_loop::calls::room_for;
use crate::driver::events::{NodeEvent, ProgramCall};
use crate::driver::traits::StateMachine;
use crate::message::CALL_BYTES_MAX;
use crate::types::{NodeId, WAIT_MAX};

impl<S: StateMachine> Calls<'_, S> {
    /// Sets the function that answers calls from other members, in place of an earlier one. It gets
    /// the node that calls, and the request.
    ///
    /// Each call runs in a task of its own, many at a time. A panic in it stops this node. The
    /// function may hold a clone of this handle; the node then runs until [`Replica::shutdown`].
    ///
    /// ```
    #[doc = include_str!("../../doc/ledger.md")]
    #[doc = include_str!("../../doc/node.md")]
    /// let ledger = node.clone();
    /// node.calls().serve(move |_from, name| {
    ///     let name = String::from_utf8_lossy(&name).into_owned();
    ///     let balance = ledger.local(|ledger, _| ledger.0.get(&name).copied());
    ///     Box::pin(async move { Bytes::from(format!("{balance:?}")) })
    /// });
    /// node.write("alice 5".to_owned()).await?;
    /// assert_eq!(node.calls().send(NodeId::new(1), "alice".into()).await?, "Some(5)");
    #[doc = include_str!("../../doc/end.md")]
    /// ```
    pub fn serve(&self, handler: impl Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static) {
        self.replica.serve_calls_with_prefix(b"", handler);
    }

    /// Sends a request to the program of another member, and returns its answer. A call to this
    /// node runs its own function. The request is sent once, and is handled even if this future is
    /// dropped meanwhile.
    ///
    /// Waits for an answer as long as a write does: see
    /// [`ReplicaConfig::write_timeout`](crate::ReplicaConfig::write_timeout). Request and answer
    /// have at most [`CALL_BYTES_MAX`] bytes.
    ///
    /// # Errors
    ///
    /// [`CallError::may_have_arrived`] says whether the other program may have got the request.
    pub async fn send(self, to: NodeId, request: Bytes) -> Result<Bytes, CallError> {
        self.send_within(to, request, self.replica.inner.write_timeout).await
    }

    /// Like [`Calls::send`], but waits for the answer for this long.
    ///
    /// # Errors
    ///
    /// As for [`Calls::send`].
    pub async fn send_within(self, to: NodeId, request: Bytes, within: Duration) -> Result<Bytes, CallError> {
        if request.len() > CALL_BYTES_MAX {
            return Err(CallError::TooLarge);
        }
        let deadline = Instant::now() + within.min(WAIT_MAX);
        let room = self.replica.inner.calling.acquire_many(room_for(&request));
        let _room = timeout_at(deadline, room).await.map_err(|_| CallError::Busy)?.expect("it is never closed");
        if self.replica.inner.shared.stopped.borrow().is_some() {
            return Err(CallError::Stopped);
        }
        if self.replica.inner.cluster.borrow().is_none() {
            return Err(CallError::NotConnected { to });
        }
        let (reply, answer) = oneshot::channel();
        self.replica.inner.core.tell(NodeEvent::Call(ProgramCall { to, request, reply }));
        timeout_at(deadline, answer).await.map_err(|_| CallError::NoAnswer)?.unwrap_or(Err(CallError::Lost))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Like [`Calls::serve`], for only the requests that begin with `prefix`, so that a library can
    /// make calls beside its program. The function with the longest such prefix gets the whole
    /// request.
    ///
    /// Requests that begin with `\0kv-` are those of kv-node's embedded server. They never reach
    /// the function of `Calls::serve`.
    pub(crate) fn serve_calls_with_prefix(
        &self,
        prefix: &'static [u8],
        handler: impl Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static,
    ) {
        let handler = Arc::new(handler);
        let program = Handle::try_current().ok().filter(|_| self.inner.own_runtime);
        let Some(program) = program else { return self.inner.shared.serve_calls(prefix, handler) };
        // On the program's runtime: the function may block it, but not the node's.
        let aside = move |from: NodeId, request: Bytes| {
            let handler = handler.clone();
            let answer = program.spawn(async move { handler(from, request).await });
            let answered = async move {
                match answer.await.map_err(JoinError::try_into_panic) {
                    Ok(answer) => answer,
                    Err(Ok(panic)) => resume_unwind(panic),
                    // The program's runtime has ended: the caller waits until its time is up.
                    Err(Err(_)) => std::future::pending().await,
                }
            };
            Box::pin(answered) as BoxFuture<'static, Bytes>
        };
        self.inner.shared.serve_calls(prefix, Arc::new(aside));
    }
}
