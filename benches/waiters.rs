//! What a call costs beside few and beside many waiters that it does not concern. The two rows of
//! each group should be about equal.

#[path = "shared/node.rs"]
mod node;
#[path = "shared/timing.rs"]
mod timing;

use std::sync::mpsc;
use std::thread;

use criterion::{Bencher, BenchmarkId, Criterion, criterion_group, criterion_main};
use kv_repl::ReplicatedStore;
use kv_repl::concurrency::{Lease, Mutex};
use kv_store::{DurableOptions, DurableStore};
use tempfile::TempDir;

use self::node::{HOUR, Node};
use self::timing::timing;

/// Measures one row for each count. `prepare` runs once for each, and returns the step to repeat.
fn rows<F: FnMut()>(criterion: &mut Criterion, name: &str, counts: [usize; 2], prepare: impl Fn(usize) -> F) {
    let mut group = criterion.benchmark_group(name);
    group.sample_size(10);
    for count in counts {
        let mut step = None;
        group.bench_function(BenchmarkId::from_parameter(count), |bencher: &mut Bencher<'_>| {
            bencher.iter(step.get_or_insert_with(|| prepare(count)));
        });
    }
    group.finish();
}

/// A durable store, and threads that do the jobs of its queue.
struct Workers {
    store: DurableStore,
    done: mpsc::Receiver<()>,
    _dir: TempDir,
}

impl Workers {
    fn start(count: usize) -> Workers {
        let dir = tempfile::tempdir().expect("a directory");
        let (store, _) = DurableStore::open(dir.path(), DurableOptions::recommended()).expect("it opens");
        let (report, done) = mpsc::channel();
        for _ in 0..count {
            let (queue, report) = (store.queue("jobs", HOUR), report.clone());
            thread::spawn(move || {
                while let Ok(Some(job)) = queue.take(HOUR) {
                    queue.ack(&job).expect("it is written");
                    report.send(()).expect("the job is awaited");
                }
            });
        }
        Workers { store, done, _dir: dir }
    }

    fn run_job(&self) {
        self.store.queue("jobs", HOUR).push("job").expect("it is written");
        self.done.recv().expect("a worker does it");
    }

    fn write(&self) {
        self.store.put(b"other", b"value").expect("it is written");
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.store.clone().close().expect("it closes, which ends the workers");
    }
}

fn idle_workers(criterion: &mut Criterion) {
    rows(criterion, "synced_job_beside_idle_workers", [1, 64], |count| {
        let workers = Workers::start(count);
        move || workers.run_job()
    });
    rows(criterion, "synced_write_beside_idle_workers", [1, 64], |count| {
        let workers = Workers::start(count);
        move || workers.write()
    });
}

impl Node {
    fn write(&self) {
        self.run(async |store| store.put(b"other", b"value").await).expect("it is written");
    }
}

fn names(count: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..count).map(|number| format!("name-{number}").into_bytes())
}

fn listeners(criterion: &mut Criterion) {
    rows(criterion, "in_memory_new_watch_and_write_beside_watches", [100, 10_000], |count| {
        let node = Node::start();
        let watches: Vec<_> = names(count).map(|key| node.store.watch_key(&key)).collect();
        move || {
            let _kept = (&watches, node.store.watch_key(b"new"));
            node.write();
        }
    });
    rows(criterion, "in_memory_write_beside_subscriptions", [100, 10_000], |count| {
        let node = Node::start();
        let subscriptions: Vec<_> = names(count).map(|name| node.store.channel(name).subscribe()).collect();
        move || {
            let _kept = &subscriptions;
            node.write();
        }
    });
    rows(criterion, "in_memory_write_beside_element_watches", [100, 10_000], |count| {
        let node = Node::start();
        let watch = |key: Vec<u8>| node.run(async |store| store.watch_elements(&key).await).expect("it is read");
        let watches: Vec<_> = names(count).map(watch).collect();
        move || {
            let _kept = &watches;
            node.write();
        }
    });
}

fn jobs_in_progress(criterion: &mut Criterion) {
    rows(criterion, "in_memory_job_beside_jobs_in_progress", [40, 4000], |count| {
        let node = Node::start();
        let push_and_take = async |store: &ReplicatedStore| {
            let queue = store.queue("jobs", HOUR);
            queue.push("job").await.expect("it is written");
            queue.take(HOUR).await.expect("it is written").expect("it was pushed")
        };
        (0..count).for_each(|_| drop(node.run(push_and_take)));
        move || {
            let job = node.run(push_and_take);
            node.run(async |store| store.queue("jobs", HOUR).ack(&job).await).expect("it is written");
        }
    });
}

/// Each waiter joins the queue again when it has had the lock.
fn lock_waiters(criterion: &mut Criterion) {
    rows(criterion, "in_memory_hand_over_of_a_lock_beside_waiters", [40, 4000], |count| {
        let node = Node::start();
        let lease = node.run(async |store| Lease::grant(store, HOUR).await).expect("it is granted");
        let (report, guards) = mpsc::channel();
        for _ in 0..count {
            let (mutex, report) = (Mutex::new(&lease, b"lock"), report.clone());
            node.runtime.spawn(async move {
                while let Ok(guard) = mutex.lock().await {
                    let (release, released) = tokio::sync::oneshot::channel::<()>();
                    if report.send(release).is_err() {
                        return;
                    }
                    // The measuring thread drops the sender.
                    let _ = released.await;
                    drop(guard);
                }
            });
        }
        // After one round, all waiters are in the queue.
        guards.iter().take(count).for_each(drop);
        move || {
            let _kept = &node;
            drop(guards.recv().expect("a waiter gets the lock"));
        }
    });
}

criterion_group! {
    name = benches;
    config = timing();
    targets = idle_workers, listeners, jobs_in_progress, lock_waiters
}
criterion_main!(benches);
