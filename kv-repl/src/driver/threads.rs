//! Starts the threads of a node. If one of them fails or panics, the event loop is told and the
//! node stops: otherwise its clients would wait for ever.

use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::task::spawn_blocking;
use tracing::{Span, error, warn};

use crate::driver::events::{CoreSender, NodeEvent};
pub(crate) use crate::system::lower_priority;

/// Starts a thread that runs `work`, within the caller's span. If `work` fails or panics, the node
/// stops with a reason that begins with `what`.
pub(crate) fn spawn(
    what: &'static str,
    core: CoreSender,
    work: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(format!("kv-{what}")).spawn(guarded(what, core, work))
}

fn guarded(
    what: &'static str,
    core: CoreSender,
    work: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> impl FnOnce() + Send + 'static {
    let span = Span::current();
    move || {
        let _within = span.enter();
        let outcome = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(panicked(&*panic)));
        if let Err(trouble) = outcome {
            let reason = format!("{what}: {trouble}");
            // Before logging, which may fail too.
            core.tell(NodeEvent::Failed(reason.clone()));
            error!(%reason, "a thread failed; this node is stopped until it is restarted");
        }
    }
}

/// The same for work that can take its time: if there are too few processors, the other threads run
/// first.
pub(crate) fn spawn_background(
    what: &'static str,
    core: CoreSender,
    work: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn(what, core, move || {
        lower_priority();
        work()
    })
}

/// Waits until a thread has ended, and everything that it used is released.
pub(crate) type Ending = Box<dyn FnOnce() + Send>;

/// Carries out tasks in order, on a thread that is there only while there are some. So a process
/// with many idle nodes has few threads. While the system refuses that thread, it borrows one of
/// the runtime.
pub(crate) struct Worker<T: Send + 'static>(Arc<Queue<T>>);

struct Queue<T> {
    what: &'static str,
    core: CoreSender,
    span: Span,
    /// How long the thread waits for another task.
    linger: Duration,
    /// Carries out a task, or cleans up before the thread ends. It is locked by the thread that
    /// uses it, and gone after a failure.
    work: Mutex<Option<Work<T>>>,
    state: Mutex<QueueState<T>>,
    changed: Condvar,
}

struct QueueState<T> {
    tasks: VecDeque<T>,
    /// Whether a thread will see the next task.
    is_served: bool,
    /// Whether the system has refused the last thread.
    was_refused: bool,
    thread: Option<JoinHandle<()>>,
    is_closed: bool,
}

type Work<T> = Box<dyn FnMut(Option<T>) -> Result<(), String> + Send>;

impl<T: Send + 'static> Worker<T> {
    /// `work` gets each task, and `None` when no other one has come for `linger`. If it fails, the
    /// node stops, as for [`spawn`]. It is dropped by the returned [`Ending`].
    pub(crate) fn new(
        what: &'static str,
        core: CoreSender,
        linger: Duration,
        work: impl FnMut(Option<T>) -> Result<(), String> + Send + 'static,
    ) -> (Worker<T>, Ending) {
        let work = Mutex::new(Some(Box::new(work) as Work<T>));
        let state = Mutex::new(QueueState {
            tasks: VecDeque::new(),
            is_served: false,
            was_refused: false,
            thread: None,
            is_closed: false,
        });
        let queue = Arc::new(Queue { what, core, span: Span::current(), linger, work, state, changed: Condvar::new() });
        let ended = queue.clone();
        (Worker(queue), Box::new(move || ended.end()))
    }

    /// Queues a task. After the end, the task is dropped.
    pub(crate) fn push(&self, task: T) {
        let mut state = self.0.state.lock();
        if state.is_closed {
            return;
        }
        state.tasks.push_back(task);
        if mem::replace(&mut state.is_served, true) {
            self.0.changed.notify_one();
            return;
        }

        let _within = self.0.span.enter();
        let what = self.0.what;
        let queue = self.0.clone();
        match spawn(what, self.0.core.clone(), move || queue.run(true)) {
            Ok(thread) => {
                state.thread = Some(thread);
                state.was_refused = false;
            }
            Err(error) => {
                if !mem::replace(&mut state.was_refused, true) {
                    warn!(%error, what, "could not start a thread; its work waits for a shared one");
                }
                // It does not linger there, because other work may be waiting for that thread.
                let queue = self.0.clone();
                spawn_blocking(guarded(what, self.0.core.clone(), move || queue.run(false)));
            }
        }
    }
}

impl<T: Send + 'static> Drop for Worker<T> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<T> Queue<T> {
    /// Works until the queue is empty. If it `lingers`, it waits a while for another task, unless
    /// the queue is closed.
    fn run(&self, lingers: bool) -> Result<(), String> {
        let mut slot = self.work.lock();
        let Some(mut work) = slot.take() else { return Ok(()) };

        let mut is_idle = false;
        let mut state = self.state.lock();
        loop {
            if let Some(task) = state.tasks.pop_front() {
                drop(state);
                work(Some(task))?;
                is_idle = false;
                state = self.state.lock();
            } else if is_idle || state.is_closed || !lingers {
                state.is_served = false;
                *slot = Some(work);
                return Ok(());
            } else if self.changed.wait_for(&mut state, self.linger).timed_out() && state.tasks.is_empty() {
                drop(state);
                work(None)?;
                is_idle = true;
                state = self.state.lock();
            }
        }
    }

    fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    fn end(&self) {
        self.close();
        let thread = self.state.lock().thread.take();
        if let Some(thread) = thread {
            // It has reported its own failure.
            let _ = thread.join();
        }

        // A borrowed thread may still be working, or may never have begun.
        if let Err(reason) = self.run(false) {
            error!(%reason, what = self.what, "the last tasks of a thread failed");
        }
        let work = self.work.lock().take();
        drop(work);
    }
}

/// The reason for a panic, as an error message.
pub(crate) fn panicked(panic: &(dyn Any + Send)) -> String {
    format!("panicked: {}", message_of(panic))
}

/// The message of a panic.
pub(crate) fn message_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// A worker that reports each task and each of its ends.
    fn worker(linger: Duration) -> (Worker<u32>, Ending, Receiver<Option<u32>>) {
        let (sender, done) = channel();
        let (core, _) = CoreSender::channel();
        let (worker, ending) =
            Worker::new("test", core, linger, move |task| sender.send(task).map_err(|e| e.to_string()));
        (worker, ending, done)
    }

    #[test]
    fn an_idle_thread_ends_and_the_next_task_starts_another() {
        let (worker, ending, done) = worker(Duration::ZERO);
        for task in 0..100 {
            worker.push(task);
            assert_eq!(done.recv(), Ok(Some(task)));
            assert_eq!(done.recv(), Ok(None), "it cleans up before it ends");
        }
        ending();
        worker.push(100);
        assert!(done.recv().is_err(), "everything is released");
    }

    #[test]
    fn all_queued_tasks_are_carried_out_before_the_end() {
        let (worker, ending, done) = worker(Duration::MAX);
        (0..1000).for_each(|task| worker.push(task));
        drop(worker);
        ending();
        assert!(done.into_iter().eq((0..1000).map(Some)));
    }

    #[test]
    fn a_failure_stops_the_node() {
        let (core, mut events) = CoreSender::channel();
        let (worker, ending) =
            Worker::new("test", core, Duration::MAX, |_: Option<()>| Err("a planted mistake".to_owned()));
        worker.push(());
        ending();
        assert!(matches!(events.try_recv(), Ok(NodeEvent::Failed(reason)) if reason == "test: a planted mistake"));
    }
}
