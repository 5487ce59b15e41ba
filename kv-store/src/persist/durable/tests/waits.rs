//! Calls that wait for elements: what they cost, and that none misses its element.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use kv_wal::testing::SimFs;

use super::*;
use crate::Space;
use crate::collections::{Attempt, Collection, Delivery, Reader, Runner, Step, StepError, Wait, kind};

/// Long enough for any expected event.
const PATIENCE: Duration = Duration::from_secs(60);

/// A store that counts the attempts of its waiting calls.
struct Counting {
    store: DurableStore,
    attempts_count: Arc<AtomicU64>,
    /// Is called after each attempt that has found nothing.
    on_sleep: Arc<dyn Fn() + Send + Sync>,
}

impl Runner for Counting {
    type Output<R: Send + 'static> = Result<R, DurableError>;

    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Self::Output<R> {
        self.store.run_step(step)
    }
}

impl Reader for Counting {
    fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<R, StepError> + Send + 'static,
    ) -> Self::Output<R> {
        self.store.run_read(read)
    }

    fn run_wait<R: Send + 'static>(&self, wait: Wait<R>) -> Self::Output<Option<R>> {
        let (attempts_count, on_sleep, inner) = (self.attempts_count.clone(), self.on_sleep.clone(), wait.attempt);
        let attempt = Box::new(move |view: &ReadView, now_ms| {
            attempts_count.fetch_add(1, Ordering::Relaxed);
            let attempt = inner(view, now_ms)?;
            if let Attempt::Sleep(_) = attempt {
                on_sleep();
            }
            Ok(attempt)
        });
        self.store.run_wait(Wait { key: wait.key, timeout: wait.timeout, line: wait.line, attempt })
    }
}

type Taken = Receiver<Result<Option<Delivery>, DurableError>>;

/// Starts a thread that takes one job of the queue `q`. Returns when it has found none.
fn idle_worker(store: &DurableStore, attempts_count: &Arc<AtomicU64>, visibility_timeout: Duration) -> Taken {
    let ((slept, sleeps), (report, taken)) = (channel(), channel());
    let on_sleep = Arc::new(move || _ = slept.send(()));
    let counting = Counting { store: store.clone(), attempts_count: attempts_count.clone(), on_sleep };
    let queue = Collection::new(counting, "q", kind::Queue { visibility_timeout });
    thread::spawn(move || drop(report.send(queue.take(Duration::MAX))));
    sleeps.recv_timeout(PATIENCE).unwrap();
    taken
}

fn job_of(worker: &Taken) -> Delivery {
    worker.recv_timeout(PATIENCE).unwrap().unwrap().unwrap()
}

#[test]
fn idle_workers_add_no_entries_and_sleep_through_other_writes() {
    const WORKERS: u64 = 16;
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let attempts_count = Arc::default();
    let workers: Vec<_> = (0..WORKERS).map(|_| idle_worker(&store, &attempts_count, PATIENCE)).collect();

    (0..20).for_each(|_| store.put(b"other", b"").unwrap());
    assert!(attempts_count.load(Ordering::Relaxed) <= WORKERS + 1, "{attempts_count:?}");

    let before = store.status().last;
    (0..WORKERS).for_each(|_| _ = store.queue("q", PATIENCE).push("job").unwrap());
    workers.iter().for_each(|worker| drop(job_of(worker)));
    assert_eq!(store.status().last.since(before), 2 * WORKERS + 1, "a push and a take each, and the group");
}

#[test]
fn a_call_that_leaves_when_it_is_chosen_passes_its_turn_on() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let first = store.inner.shared.commit.waiters.add("q".into(), Some(PATIENCE.as_millis() as u64));
    let worker = idle_worker(&store, &Arc::default(), PATIENCE);
    let id = store.queue("q", PATIENCE).push("job").unwrap();
    assert!(worker.recv_timeout(Duration::from_millis(20)).is_err(), "it is not its turn");
    drop(first);
    assert_eq!(job_of(&worker).id(), id);
}

#[test]
fn a_worker_does_not_wait_behind_one_with_a_longer_visibility_timeout() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let queue = store.queue("q", PATIENCE);
    let id = queue.push("job").unwrap();
    let _abandoned = queue.take(Duration::ZERO).unwrap().unwrap();
    let _patient = idle_worker(&store, &Arc::default(), Duration::MAX);
    let impatient = idle_worker(&store, &Arc::default(), Duration::from_millis(5));
    fixture.at(5);
    assert_eq!(job_of(&impatient).id(), id);
    store.close().unwrap();
}

#[test]
fn a_job_that_comes_with_a_whole_space_wakes_a_worker() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let swap = Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) };
    let id = store.queue("q", PATIENCE).push("job").unwrap();
    store.apply(&swap).unwrap();
    let worker = idle_worker(&store, &Arc::default(), PATIENCE);
    store.apply(&swap).unwrap();
    assert_eq!(job_of(&worker).id(), id);
}

#[test]
fn a_failed_sync_ends_all_waiting_calls() {
    let (fixture, fs) = (Fixture::new(), SimFs::new(3));
    let (store, _) = fixture.open_on(&fs, SMALL).unwrap();
    let workers = [(); 3].map(|()| idle_worker(&store, &Arc::default(), PATIENCE));
    fs.fail_sync_after(0);
    store.put(b"other", b"").unwrap_err();
    for worker in workers {
        assert!(matches!(worker.recv_timeout(PATIENCE), Ok(Err(DurableError::Poisoned))));
    }
}
