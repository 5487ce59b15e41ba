//! A server without sockets and threads, for the simulation in `tests/simulation`.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use kv_repl::Replica;
use kv_repl::transport::Transport;
use kv_repl::unstable::{AnyTransport, ReplicaExt};
use kv_store::Store;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::clients::connections::Endpoints;
use crate::jobs::executor::{self, Waits};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{About, NodeOptions};
pub use crate::session::ClientStream;
use crate::shards::bus::{Bus, BusTransport};
use crate::users::rules::LOOK_INTERVAL;
use crate::{command, server, session};

/// A node with its sessions and its executor. Call its methods within the runtime of its process.
pub struct SimulatedServer {
    node: Arc<Node>,
    executor: LocalBoxFuture<'static, ()>,
}

impl SimulatedServer {
    pub fn start(replica: Replica<Store>, about: About, options: NodeOptions) -> SimulatedServer {
        let (starter, starts) = channel();
        let node = Node::assemble(Arc::new(replica), about, options, command::catalog(), move |executor| {
            starter.send(executor).map_err(|_| std::io::Error::other("the server has ended"))
        });
        let executor = async move {
            if let Ok(executor) = Polled.receive(&starts, None).await {
                executor::serve(executor, &Polled).await;
            }
        };

        tokio::spawn(Arc::clone(&node.replication).hold_until_ready());
        tokio::spawn(Arc::clone(&node).serve_in_background());
        let looking = Arc::clone(&node);
        tokio::spawn(async move {
            let mut looks = interval(LOOK_INTERVAL);
            looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                looks.tick().await;
                server::look(&looking);
            }
        });
        SimulatedServer { node, executor: executor.boxed_local() }
    }

    /// Does the work of this node for its shard, as `kv-node serve` does. It reaches the other
    /// shards over `transport`. Its task panics where the node would stop.
    pub fn serve_shard(&self, transport: impl Transport) {
        let shards = self.node.shards.clone().expect("its options name a shard");
        let described = Arc::clone(&self.node);
        let bus = Bus {
            transport: Arc::new(BusTransport::new(AnyTransport::new(transport))),
            shards: Arc::clone(&shards),
            store: self.node.backend.replica().expect("it runs on one").for_background().into(),
            describe: Box::new(move || described.whole_shard()),
        };
        tokio::spawn(bus.run());
        tokio::spawn(async move { panic!("a node of a shard stops\n{}", shards.run().await) });
    }

    /// Starts the session of a client that has connected at this time.
    pub fn accept(&self, stream: Box<dyn ClientStream>, opened_at: Instant) {
        let endpoints = Endpoints { opened_at: self.node.replication.stalls.moment(opened_at), ..Endpoints::default() };
        let client = Client::with_endpoints(server::next_client_id(&self.node), endpoints, Arc::clone(&self.node));
        tokio::spawn(session::serve(stream, client, CancellationToken::new()));
    }

    /// Runs the executor until it has to wait. Nothing wakes it, so call this whenever the node has
    /// run or time has passed.
    pub fn run_executor(&mut self) {
        let polled = self.executor.poll_unpin(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending(), "the executor lasts as long as its node");
    }

    /// The memory that counts against the limit of all clients' buffers.
    pub fn buffered_bytes(&self) -> usize {
        self.node.buffers.bytes()
    }

    /// Each buffer in that memory: its bytes, and whether its client is still connected.
    pub fn buffers(&self) -> Vec<(usize, bool)> {
        self.node.buffers.counted()
    }
}

impl ClientStream for Box<dyn ClientStream> {
    fn is_closed(&self) -> bool {
        (**self).is_closed()
    }
}

/// Waits without a waker: see [`SimulatedServer::run_executor`].
struct Polled;

impl Waits for Polled {
    async fn until<T>(&self, future: impl Future<Output = T>) -> T {
        future.await
    }

    async fn sleep(&self, time: Duration) {
        let deadline = Instant::now() + time;
        poll_fn(|_| if Instant::now() < deadline { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    async fn receive<T>(&self, receiver: &Receiver<T>, within: Option<Duration>) -> Result<T, RecvTimeoutError> {
        let deadline = within.map(|time| Instant::now() + time);
        poll_fn(|_| match receiver.try_recv() {
            Ok(message) => Poll::Ready(Ok(message)),
            Err(TryRecvError::Disconnected) => Poll::Ready(Err(RecvTimeoutError::Disconnected)),
            Err(TryRecvError::Empty) if deadline.is_none_or(|at| Instant::now() < at) => Poll::Pending,
            Err(TryRecvError::Empty) => Poll::Ready(Err(RecvTimeoutError::Timeout)),
        })
        .await
    }
}
