//! Runs a node on a tokio runtime of its own, for programs that may block theirs: see
//! [`ReplicaConfig::own_runtime`](crate::ReplicaConfig::own_runtime).

use std::io;
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use super::in_use::InUse;
use crate::driver::config::StartError;
use crate::driver::handle::replica::Replica;
use crate::driver::traits::{BoxError, StateMachine};
use crate::transport::any::AnyTransport;

/// One thread can wait for a disk while the other sends heartbeats.
const WORKERS: usize = 2;
/// How long the end of the runtime waits for work that blocks.
const ENDS_WITHIN: Duration = Duration::from_secs(1);

/// Starts a node with `opening`, on a runtime that ends after the node.
pub(super) async fn open<S: StateMachine, F>(
    transport: AnyTransport,
    in_use: InUse,
    opening: impl FnOnce(AnyTransport, InUse) -> F,
) -> Result<Replica<S>, StartError>
where
    F: Future<Output = Result<Replica<S>, StartError>> + Send + 'static,
{
    // If this call is cancelled, the port is free at once.
    let (transport, listening) = transport.closable();
    let opening = opening(transport, in_use.clone());

    let other = |error: io::Error| StartError::Other(BoxError::from(error));
    let runtime = Builder::new_multi_thread().worker_threads(WORKERS).thread_name("kv-runtime").enable_all().build();
    let runtime = runtime.map_err(other)?;
    let (reply, opened) = oneshot::channel();
    let thread =
        thread::Builder::new().name("kv-runtime".to_owned()).spawn(move || run(runtime, opening, reply, in_use));
    thread.map_err(other)?;

    let replica = opened.await.unwrap_or_else(|_| Err(StartError::Other("the node panicked during startup".into())))?;
    listening.disarm();
    Ok(replica)
}

fn run<S: StateMachine>(
    runtime: Runtime,
    opening: impl Future<Output = Result<Replica<S>, StartError>>,
    mut reply: oneshot::Sender<Result<Replica<S>, StartError>>,
    in_use: InUse,
) {
    runtime.block_on(async {
        let opened = tokio::select! {
            opened = opening => opened,
            () = reply.closed() => return,
        };
        let stopped = opened.as_ref().ok().map(|replica| replica.inner.shared.stopped.subscribe());
        // If the caller has given up, this drops the node, which then stops.
        drop(reply.send(opened));
        drop(in_use);
        if let Some(mut stopped) = stopped {
            // An error means that nothing of the node is left.
            let _ = stopped.wait_for(Option::is_some).await;
        }
    });
    runtime.shutdown_timeout(ENDS_WITHIN);
}
