//! One thread that writes the logs of many nodes in this process, for nodes that share a log.
//!
//! It takes the tasks of all nodes that have gathered, writes them, and syncs each log. If the logs
//! are parts of one, the first sync covers the others, which then return at once.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tracing::{Span, error};

use super::log_writer::{FULL_PAUSE, LogQueue, LogTask, Writer, Written};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::threads::{Ending, panicked};
use crate::driver::traits::{Log, LogError};

/// After this time without a message, the logs are idle.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// A [`Writer`] whose log may be of any type.
pub(super) trait AnyWriter: Send {
    fn push(&mut self, task: LogTask);
    fn write(&mut self) -> Result<Written, LogError>;
    fn sync(&mut self, written: Written, started: Instant) -> Result<(), LogError>;
    fn is_full(&self) -> bool;
    fn core(&self) -> &CoreSender;
}

impl<L: Log> AnyWriter for Writer<L> {
    fn push(&mut self, task: LogTask) {
        Writer::push(self, task);
    }

    fn write(&mut self) -> Result<Written, LogError> {
        Writer::write(self)
    }

    fn sync(&mut self, written: Written, started: Instant) -> Result<(), LogError> {
        Writer::sync(self, written, started)
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn core(&self) -> &CoreSender {
        &self.core
    }
}

enum Message {
    /// A node with this number begins. The sender is dropped when its log is released.
    Begin {
        node: u64,
        writer: Box<dyn AnyWriter>,
        span: Span,
        ended: Sender<()>,
    },
    Task {
        node: u64,
        task: LogTask,
    },
    End {
        node: u64,
    },
}

/// The thread, which ends when this and the queues of all nodes are dropped.
pub(crate) struct LogThread {
    messages: Sender<Message>,
    next_node: AtomicU64,
}

/// A node whose log the thread writes.
struct Node {
    writer: Box<dyn AnyWriter>,
    span: Span,
    _ended: Sender<()>,
}

/// Tells the thread that a node has ended.
struct EndOnDrop(Sender<Message>, u64);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        let _ = self.0.send(Message::End { node: self.1 });
    }
}

impl LogThread {
    /// `when_idle` is called when no work has come for a while, also while writes wait for room. It
    /// is called again after each pause until it returns true.
    pub(crate) fn start(when_idle: impl Fn() -> bool + Send + 'static) -> io::Result<(LogThread, JoinHandle<()>)> {
        let (messages, received) = channel();
        let thread = thread::Builder::new().name("kv-log".to_owned()).spawn(move || run(&received, &when_idle))?;
        Ok((LogThread { messages, next_node: AtomicU64::new(0) }, thread))
    }

    /// Writes this log, too, until its queue is dropped.
    pub(super) fn add(&self, writer: Box<dyn AnyWriter>) -> (LogQueue, Ending) {
        let node = self.next_node.fetch_add(1, Ordering::Relaxed);
        let (ended, ends) = channel();
        let core = writer.core().clone();
        let begin = Message::Begin { node, writer, span: Span::current(), ended };
        if self.messages.send(begin).is_err() {
            core.tell(NodeEvent::Failed("log: the writer thread has exited".to_owned()));
        }
        let end = EndOnDrop(self.messages.clone(), node);
        let queue = move |task| {
            // If the thread has failed, it has told all nodes.
            let _ = end.0.send(Message::Task { node, task });
            None
        };
        let ending = move || {
            // Nothing is ever sent.
            let _ = ends.recv();
        };
        (Box::new(queue), Box::new(ending))
    }
}

fn run(messages: &Receiver<Message>, when_idle: &dyn Fn() -> bool) {
    let mut nodes = Nodes { all: BTreeMap::new(), full: BTreeSet::new(), full_until: Instant::now() };
    let work = AssertUnwindSafe(|| while nodes.work(messages, when_idle) {});
    if let Err(panic) = catch_unwind(work) {
        let reason = format!("log: {}", panicked(&*panic));
        // Before logging, which may fail too.
        nodes.all.values().for_each(|node| node.writer.core().tell(NodeEvent::Failed(reason.clone())));
        error!(%reason, "the log writer thread failed; its nodes are stopped until they are restarted");
        // Releases the logs.
        drop(nodes);
        refuse(messages, &reason);
    }
}

/// Tells the nodes that begin later that the thread has failed, until no more can come.
fn refuse(messages: &Receiver<Message>, reason: &str) {
    for message in messages {
        if let Message::Begin { writer, .. } = message {
            writer.core().tell(NodeEvent::Failed(reason.to_owned()));
        }
    }
}

/// The nodes whose logs the thread writes.
struct Nodes {
    all: BTreeMap<u64, Node>,
    /// Those whose writes wait for room on the disk.
    full: BTreeSet<u64>,
    /// When writes that found the disk full are tried again.
    full_until: Instant,
}

impl Nodes {
    /// Takes the messages that have gathered, or waits for one. Writes and syncs the logs that have
    /// tasks. Returns false when no more messages will come.
    fn work(&mut self, messages: &Receiver<Message>, when_idle: &dyn Fn() -> bool) -> bool {
        let is_full = !self.full.is_empty();
        let pause = if is_full { self.full_until.saturating_duration_since(Instant::now()) } else { IDLE_AFTER };
        let first = messages.recv_timeout(pause).or_else(|error| {
            let is_done = when_idle();
            if is_done && !is_full { messages.recv().map_err(|_| RecvTimeoutError::Disconnected) } else { Err(error) }
        });
        if matches!(first, Err(RecvTimeoutError::Disconnected)) {
            return false;
        }
        let mut busy = BTreeSet::new();
        let mut ending = Vec::new();
        for message in first.into_iter().chain(messages.try_iter()) {
            match message {
                Message::Begin { node, writer, span, ended } => {
                    self.all.insert(node, Node { writer, span, _ended: ended });
                }
                Message::Task { node, task } => {
                    // A node whose log has failed is about to stop.
                    if let Some(found) = self.all.get_mut(&node) {
                        found.writer.push(task);
                        busy.insert(node);
                    }
                }
                Message::End { node } => ending.push(node),
            }
        }
        self.write(busy);
        // The writes that a full disk refused were never acknowledged.
        ending.iter().for_each(|node| self.remove(*node));
        true
    }

    /// Writes and syncs the logs of these nodes, and of those that wait for room if it is time.
    fn write(&mut self, mut nodes: BTreeSet<u64>) {
        if Instant::now() >= self.full_until {
            nodes.extend(&self.full);
            self.full_until = Instant::now() + FULL_PAUSE;
        } else {
            nodes.retain(|node| !self.full.contains(node));
        }
        let write = |node| Some((node, self.attempt(node, |writer| writer.write())?));
        let written: Vec<(u64, Written)> = nodes.into_iter().filter_map(write).collect();
        let started = Instant::now();
        for (node, written) in written {
            self.attempt(node, |writer| writer.sync(written, started));
        }
    }

    /// Works on the log of a node. If that fails, the node stops.
    fn attempt<T>(&mut self, id: u64, work: impl FnOnce(&mut dyn AnyWriter) -> Result<T, LogError>) -> Option<T> {
        let node = self.all.get_mut(&id)?;
        let within = node.span.enter();
        match work(&mut *node.writer) {
            Ok(done) => {
                if node.writer.is_full() {
                    self.full.insert(id);
                } else {
                    self.full.remove(&id);
                }
                Some(done)
            }
            Err(failure) => {
                let reason = format!("log: {failure}");
                node.writer.core().tell(NodeEvent::Failed(reason.clone()));
                error!(%reason, "the log has failed; this node is stopped until it is restarted");
                drop(within);
                self.remove(id);
                None
            }
        }
    }

    fn remove(&mut self, node: u64) {
        self.full.remove(&node);
        self.all.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::sync::mpsc::UnboundedReceiver;

    use super::*;
    use crate::types::EntryId;

    /// The calls of all writers, in order.
    type Calls = Arc<Mutex<Vec<String>>>;

    struct Stub {
        name: &'static str,
        calls: Calls,
        core: CoreSender,
        /// Writes that are left until one fails.
        until_failure: usize,
        is_full: bool,
    }

    impl AnyWriter for Stub {
        fn push(&mut self, _task: LogTask) {}

        fn write(&mut self) -> Result<Written, LogError> {
            self.calls.lock().push(format!("write {}", self.name));
            self.until_failure = self.until_failure.checked_sub(1).ok_or_else(|| LogError::new("a planted mistake"))?;
            Ok((None, None))
        }

        fn sync(&mut self, _written: Written, _started: Instant) -> Result<(), LogError> {
            self.calls.lock().push(format!("sync {}", self.name));
            Ok(())
        }

        fn is_full(&self) -> bool {
            self.is_full
        }

        fn core(&self) -> &CoreSender {
            &self.core
        }
    }

    /// Nodes that wait for no room, the queue of the thread, and its other end.
    fn nodes() -> (Nodes, Sender<Message>, Receiver<Message>) {
        let (sender, messages) = channel();
        let full_until = Instant::now() + FULL_PAUSE * 1000;
        (Nodes { all: BTreeMap::new(), full: BTreeSet::new(), full_until }, sender, messages)
    }

    fn begin(
        messages: &Sender<Message>,
        (node, name): (u64, &'static str),
        calls: &Calls,
        (until_failure, is_full): (usize, bool),
    ) -> (UnboundedReceiver<NodeEvent>, Receiver<()>) {
        let (core, events) = CoreSender::channel();
        let (ended, ends) = channel();
        let writer = Box::new(Stub { name, calls: calls.clone(), core, until_failure, is_full });
        messages.send(Message::Begin { node, writer, span: Span::none(), ended }).expect("it is there");
        (events, ends)
    }

    fn task(messages: &Sender<Message>, node: u64) {
        messages.send(Message::Task { node, task: LogTask::Truncate(EntryId::ZERO) }).expect("it is there");
    }

    #[test]
    fn all_logs_are_written_before_the_first_sync() {
        let ((mut nodes, sender, messages), calls) = (nodes(), Calls::default());
        let _one = begin(&sender, (1, "one"), &calls, (9, false));
        let _two = begin(&sender, (2, "two"), &calls, (9, false));
        let _idle = begin(&sender, (3, "idle"), &calls, (9, false));
        [2, 1, 2].into_iter().for_each(|node| task(&sender, node));
        assert!(nodes.work(&messages, &|| true));
        assert_eq!(*calls.lock(), ["write one", "write two", "sync one", "sync two"]);
        drop(sender);
        assert!(!nodes.work(&messages, &|| true), "no more messages will come");
    }

    #[test]
    fn a_log_that_fails_stops_its_node_only() {
        let ((mut nodes, sender, messages), calls) = (nodes(), Calls::default());
        let (mut events, ends) = begin(&sender, (1, "bad"), &calls, (0, false));
        let (mut others, _running) = begin(&sender, (2, "good"), &calls, (9, false));
        [1, 2, 1].into_iter().for_each(|node| task(&sender, node));
        assert!(nodes.work(&messages, &|| true));
        assert_eq!(*calls.lock(), ["write bad", "write good", "sync good"]);
        assert!(matches!(events.try_recv(), Ok(NodeEvent::Failed(reason)) if reason == "log: a planted mistake"));
        assert!(ends.recv().is_err(), "the log is released");
        assert!(others.try_recv().is_err());
    }

    #[test]
    fn a_log_without_room_does_not_delay_the_others_and_is_tried_again_later() {
        let ((mut nodes, sender, messages), calls) = (nodes(), Calls::default());
        let _full = begin(&sender, (1, "full"), &calls, (9, true));
        let _good = begin(&sender, (2, "good"), &calls, (9, false));
        task(&sender, 1);
        assert!(nodes.work(&messages, &|| true));
        assert_eq!(std::mem::take(&mut *calls.lock()), ["write full", "sync full"], "this finds the disk full");
        [1, 2].into_iter().for_each(|node| task(&sender, node));
        assert!(nodes.work(&messages, &|| true));
        assert_eq!(*calls.lock(), ["write good", "sync good"]);
        nodes.full_until = Instant::now();
        assert!(nodes.work(&messages, &|| true));
        assert_eq!(calls.lock()[2..], ["write full", "sync full"]);
    }

    #[test]
    fn idle_work_is_retried_until_it_is_done() {
        let ((mut nodes, sender, messages), calls) = (nodes(), Calls::default());
        let _one = begin(&sender, (1, "one"), &calls, (9, false));
        assert!(nodes.work(&messages, &|| panic!("a message is waiting")));
        let when_idle = || {
            calls.lock().push("idle".to_owned());
            let is_done = calls.lock().len() == 2;
            if is_done {
                task(&sender, 1);
            }
            is_done
        };
        (0..2).for_each(|_| assert!(nodes.work(&messages, &when_idle)));
        assert_eq!(*calls.lock(), ["idle", "idle", "write one", "sync one"]);
    }

    #[test]
    fn idle_work_is_done_while_a_log_waits_for_room() {
        let ((mut nodes, sender, messages), calls) = (nodes(), Calls::default());
        let _full = begin(&sender, (1, "full"), &calls, (9, true));
        task(&sender, 1);
        assert!(nodes.work(&messages, &|| true));
        nodes.full_until = Instant::now();
        let when_idle = || {
            calls.lock().push("idle".to_owned());
            true
        };
        assert!(nodes.work(&messages, &when_idle));
        assert_eq!(calls.lock()[2..], ["idle", "write full", "sync full"]);
    }

    #[test]
    fn nodes_that_begin_after_the_thread_has_failed_are_told() {
        let ((_, sender, messages), calls) = (nodes(), Calls::default());
        let (mut events, ends) = begin(&sender, (1, "late"), &calls, (9, false));
        task(&sender, 1);
        drop(sender);
        refuse(&messages, "log: it has failed");
        assert!(matches!(events.try_recv(), Ok(NodeEvent::Failed(reason)) if reason == "log: it has failed"));
        assert!(ends.recv().is_err(), "the log is released");
    }

    #[test]
    fn a_node_that_ends_has_its_last_tasks_written() {
        let ((mut nodes, sender, messages), calls) = (nodes(), Calls::default());
        let (_, ends) = begin(&sender, (1, "one"), &calls, (9, false));
        task(&sender, 1);
        drop(EndOnDrop(sender.clone(), 1));
        assert!(nodes.work(&messages, &|| true));
        assert_eq!(*calls.lock(), ["write one", "sync one"]);
        assert!(ends.recv().is_err(), "the log is released");
    }
}
