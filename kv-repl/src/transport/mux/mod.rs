//! The port of [`Groups`](crate::Groups): one connection to each peer carries the streams of all
//! groups.
//!
//! To a group, a stream is a connection like any other, with its own handshake. It ends when the
//! group stops on either node. A peer that knows only version 1 of the [request](super::request)
//! gets a connection for each group instead, and may dial this port in the same way.
//!
//! No task waits for connections: one of the groups accepts for all. Each trunk has a task, which
//! also dials it. If that ends, even by a panic, its streams fail and their groups dial again.
//!
//! With streams, instead of messages with a group number, the handshake is the same code as for a
//! single cluster. A silent trunk is not closed at once, because under load all groups would
//! reconnect together. A lost packet delays all groups of a trunk. On a slow link, a message can
//! wait behind up to 1 MiB for each group that sends a checkpoint.

mod frame;
mod streams;
mod trunk;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

pub(crate) use self::trunk::Inlet;
use self::trunk::{Running, Trunk};
use super::any::{AnyStream, AnyTransport, Connections};
use super::closable::CloseOnDrop;
use super::mismatch::Mismatch;
use super::request::{self, BACKLOG, UNNAMED_MAX};

/// Most accepted trunks. Further peers get a connection for each group.
const TRUNKS_MAX: usize = 4096;
/// The least time from a failed attempt to the next one at the same address. The groups that ask
/// meanwhile share that attempt.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);
/// The time limit of an attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The port. Its connections end when it and the transports of all its groups are dropped.
#[derive(Clone)]
pub(crate) struct MuxPort(Arc<Port>);

struct Port {
    inner: Arc<AnyTransport>,
    _listening: CloseOnDrop,
    groups: Arc<Backlogs>,
    /// Held by the group that accepts for all.
    accepting: tokio::sync::Mutex<()>,
    unnamed: Arc<Semaphore>,
    trunks: Arc<Semaphore>,
    /// The last attempt at each address.
    dialed: Mutex<BTreeMap<String, Attempt>>,
    tasks: Mutex<JoinSet<()>>,
}

/// For each group, the streams that it has not accepted yet.
#[derive(Default)]
struct Backlogs(Mutex<BTreeMap<u64, mpsc::Sender<AnyStream>>>);

/// An attempt to open a trunk. It goes on when the groups that wait for it give up.
#[derive(Clone)]
struct Attempt(watch::Receiver<Option<Outcome>>);

struct Outcome {
    ended_at: Instant,
    /// `None` if the peer takes only a connection for each group.
    result: io::Result<Option<Arc<Trunk>>>,
}

/// The transport of one group.
struct GroupTransport {
    port: Arc<Port>,
    group: u64,
    incoming: tokio::sync::Mutex<mpsc::Receiver<AnyStream>>,
}

impl MuxPort {
    pub(crate) fn new(inner: AnyTransport) -> MuxPort {
        let (inner, listening) = inner.closable();
        MuxPort(Arc::new(Port {
            inner: Arc::new(inner),
            _listening: listening,
            groups: Arc::default(),
            accepting: tokio::sync::Mutex::default(),
            unnamed: Arc::new(Semaphore::new(UNNAMED_MAX)),
            trunks: Arc::new(Semaphore::new(TRUNKS_MAX)),
            dialed: Mutex::default(),
            tasks: Mutex::default(),
        }))
    }

    /// The transport for a group, in place of an earlier one. When it is dropped, streams for the
    /// group are refused.
    pub(crate) fn group(&self, group: u64) -> AnyTransport {
        let (sender, incoming) = mpsc::channel(BACKLOG);
        self.0.groups.0.lock().insert(group, sender);
        AnyTransport(Box::new(GroupTransport { port: self.0.clone(), group, incoming: incoming.into() }))
    }

    /// Closes all trunks. Call it when the groups have stopped.
    pub(crate) async fn close(self) {
        let mut tasks = mem::take(&mut *self.0.tasks.lock());
        tasks.shutdown().await;
    }
}

impl fmt::Debug for MuxPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MuxPort").field("groups", &self.0.groups.0.lock().len()).finish_non_exhaustive()
    }
}

impl Backlogs {
    fn of(&self, group: u64) -> Option<mpsc::Sender<AnyStream>> {
        self.0.lock().get(&group).filter(|backlog| !backlog.is_closed()).cloned()
    }
}

impl Attempt {
    /// Whether it is still running, or its trunk is open.
    fn is_usable(&self) -> bool {
        let has_task = self.0.has_changed().is_ok();
        match &*self.0.borrow() {
            Some(outcome) => matches!(&outcome.result, Ok(Some(trunk)) if trunk.is_open()),
            None => has_task,
        }
    }

    /// When the next attempt may begin, if that is in the future.
    fn pause_end(&self) -> Option<Instant> {
        self.0.borrow().as_ref().map(|outcome| outcome.ended_at + ATTEMPT_PAUSE).filter(|end| *end > Instant::now())
    }

    async fn result(mut self) -> io::Result<Option<Arc<Trunk>>> {
        let outcome = self.0.wait_for(Option::is_some).await.map_err(|_| io::ErrorKind::ConnectionAborted)?;
        let result = &outcome.as_ref().expect("just waited for it").result;
        result.as_ref().cloned().map_err(|error| match Mismatch::of(error) {
            Some(mismatch) => mismatch.into(),
            None => io::Error::new(error.kind(), error.to_string()),
        })
    }
}

/// Dials a connection for all groups. `None` if the peer takes only a connection for each group.
async fn dial(transport: Arc<AnyTransport>, address: &str) -> io::Result<Option<AnyStream>> {
    let dialing = async {
        let mut connection = transport.connect(address).await?;
        Ok(request::ask_for_all(&mut connection, address).await?.then_some(connection))
    };
    timeout(ATTEMPT_TIMEOUT, dialing).await?
}

impl Port {
    async fn connect(&self, address: &str, group: u64) -> io::Result<AnyStream> {
        if let Some(trunk) = self.attempt_at(address).result().await? {
            return trunk.open(group).await?.ok_or_else(|| request::no_group(address, group));
        }
        let mut connection = self.inner.connect(address).await?;
        request::ask_for_group(&mut connection, address, group).await?;
        Ok(connection)
    }

    /// The usable attempt at this address. Starts one if there is none.
    fn attempt_at(&self, address: &str) -> Attempt {
        let mut dialed = self.dialed.lock();
        let pause_end = match dialed.get(address) {
            Some(last) if last.is_usable() => return last.clone(),
            last => last.and_then(Attempt::pause_end),
        };
        // Forgets the addresses that are no longer dialed.
        dialed.retain(|_, last| last.is_usable() || last.pause_end().is_some());
        let attempt = self.start_attempt(address.to_owned(), pause_end);
        dialed.insert(address.to_owned(), attempt.clone());
        attempt
    }

    /// Starts the task that dials a trunk, and then serves it.
    fn start_attempt(&self, address: String, pause_end: Option<Instant>) -> Attempt {
        let transport = self.inner.clone();
        let (outcome, attempt) = watch::channel(None);
        self.spawn(async move {
            if let Some(end) = pause_end {
                sleep_until(end).await;
            }
            let end_with = |result| drop(outcome.send_replace(Some(Outcome { ended_at: Instant::now(), result })));
            match dial(transport, &address).await {
                Ok(Some(connection)) => {
                    let running = Running::new();
                    end_with(Ok(Some(running.0.clone())));
                    running.serve(connection, None).await;
                }
                other => end_with(other.map(|_| None)),
            }
        });
        Attempt(attempt)
    }

    /// Accepts a connection, and starts its task. Dropping the future loses none.
    async fn accept_for_all(&self) -> io::Result<()> {
        let _turn = self.accepting.lock().await;
        let mut connection = self.inner.accept().await?;
        let Ok(unnamed) = self.unnamed.clone().try_acquire_owned() else { return Ok(()) };
        let groups = self.groups.clone();
        let room = self.trunks.clone().try_acquire_owned();
        self.spawn(async move {
            let named = request::answer(&mut connection, room.is_ok(), |group| groups.of(group).is_some()).await;
            drop(unnamed);
            match named {
                // If the group has just ended or does not keep up, the peer dials again.
                Ok(Some(group)) => drop(groups.of(group).map(|backlog| backlog.try_send(connection))),
                Ok(None) => Running::new().serve(connection, Some(&|group| groups.of(group))).await,
                Err(error) => debug!(%error, "refused a connection: it is not for any group on this node"),
            }
            drop(room);
        });
        Ok(())
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }
}

impl Connections for GroupTransport {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<AnyStream>> {
        Box::pin(self.port.connect(address, self.group))
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<AnyStream>> {
        Box::pin(async {
            let mut incoming = self.incoming.lock().await;
            loop {
                tokio::select! {
                    stream = incoming.recv() => return stream.ok_or_else(|| io::ErrorKind::NotConnected.into()),
                    accepted = self.port.accept_for_all() => accepted?,
                }
            }
        })
    }
}

impl Drop for GroupTransport {
    fn drop(&mut self) {
        self.incoming.get_mut().close();
        let mut groups = self.port.groups.0.lock();
        // A later transport of this group has another channel, which is open.
        if groups.get(&self.group).is_some_and(mpsc::Sender::is_closed) {
            groups.remove(&self.group);
        }
    }
}

#[cfg(test)]
mod tests;
