//! A job scheduler that survives the crash of a node, on a cluster of three within this process.
//!
//! Jobs wait in a sorted set, by their time. One elected scheduler moves the due ones to a queue,
//! and workers complete each exactly once. The test cluster lets an hour pass at once, and a Redis
//! client checks the result.
//!
//! ```sh
//! cargo run -p kv-node --example job_scheduler
//! ```

#![expect(clippy::print_stdout, reason = "it shows what happens")]

use std::collections::BTreeMap;
use std::time::Duration;

use kv_node::testing::TestCluster;
use kv_repl::collections::{Delivery, Queue, SortedSet};
use kv_repl::concurrency::{Election, Lease};
use kv_repl::{ReplicatedStore, Transaction, TransactionOutcome, json};
use redis::Commands;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const POLL: Duration = Duration::from_millis(10);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// Equal jobs are one member of the sorted set, so each has a name of its own.
#[derive(Serialize, Deserialize)]
struct Job {
    name: String,
}

/// The application, as it runs on one node.
#[derive(Clone)]
struct App {
    node: usize,
    store: ReplicatedStore,
    /// The score of a job is its time, in milliseconds since 1970.
    scheduled: SortedSet<ReplicatedStore, Job>,
    ready: Queue<ReplicatedStore, Job>,
}

impl App {
    fn new(node: usize, store: ReplicatedStore) -> App {
        let scheduled = store.sorted_set("scheduled").with(json::codec());
        let ready = store.queue("ready", MINUTE).with(json::codec());
        App { node, store, scheduled, ready }
    }

    /// The cluster's time, which also decides leases and redeliveries.
    fn now_ms(&self) -> f64 {
        self.store.clock_ms() as f64
    }

    async fn schedule(&self, name: &str, delay: Duration) -> Result {
        self.scheduled.insert(&Job { name: name.into() }, self.now_ms() + delay.as_millis() as f64).await?;
        Ok(())
    }

    /// Waits until this node is elected. Then moves due jobs to the queue, until it is deposed.
    async fn lead(&self) -> Result {
        let lease = Lease::grant(&self.store, MINUTE).await?;
        let election = Election::new(&self.store, b"scheduler");
        let leadership = election.campaign(&lease, self.node.to_string().as_bytes()).await?;
        println!("node {} is the scheduler", self.node);
        while leadership.is_held() {
            let now = self.now_ms();
            for (job, _) in self.scheduled.range_by_score(..=now, 100).await? {
                // Since the read, the job may have been cancelled or postponed, and this node
                // deposed.
                let is_due = self.scheduled.if_score(&job, ..=now)?;
                let (remove, push) = (self.scheduled.plan().remove(&job)?, self.ready.plan().push(&job)?);
                let transaction = leadership.transaction().strict().only_if(&is_due).step(&remove).step(&push);
                if let TransactionOutcome::Refused { condition: 0, .. } = self.store.transact(&transaction).await? {
                    return Err("the scheduler's write was fenced off".into());
                }
            }
            sleep(POLL).await;
        }
        Err(leadership.lost().await.into())
    }

    async fn work(&self) -> Result {
        while let Some(delivery) = self.ready.take(Duration::MAX).await? {
            self.complete(&delivery).await?;
        }
        Ok(())
    }

    /// The effect of a job and its acknowledgement are one transaction. It is refused if the job
    /// has been delivered again, so the effect happens exactly once.
    async fn complete(&self, delivery: &Delivery<Job>) -> Result<bool> {
        let name = delivery.value()?.name;
        let (ack, count) = (self.ready.plan().ack(delivery)?, self.store.hash("runs").plan().increment(&name, 1)?);
        let is_done = self.store.transact(&Transaction::new().strict().step(&ack).step(&count)).await?.is_done();
        if is_done {
            println!("node {} has completed {name:?}, in delivery {}", self.node, delivery.deliveries_count());
        }
        Ok(is_done)
    }

    /// Starts a candidate and a worker, which end with the result. After an error they begin again:
    /// their conditions make that safe, even if the outcome of a write is unknown.
    fn spawn(&self) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for is_worker in [false, true] {
            let app = self.clone();
            tasks.spawn(async move {
                while let Err(error) = if is_worker { app.work().await } else { app.lead().await } {
                    println!("node {} begins again: {error}", app.node);
                    sleep(POLL).await;
                }
            });
        }
        tasks
    }

    async fn wait_until_completed(&self, count: u64) -> Result {
        while self.store.hash("runs").len().await? < count {
            sleep(POLL).await;
        }
        Ok(())
    }
}

async fn run(cluster: &mut TestCluster) -> Result {
    let leader = cluster.leader();
    let [first, second, third] = [0, 1, 2].map(|n| (leader + n) % 3).map(|node| App::new(node, cluster.store(node)));

    // A worker takes a job, and stalls.
    second.ready.push(&Job { name: "resize".into() }).await?;
    let stalled = second.ready.take(Duration::ZERO).await?.ok_or("the queue is empty")?;

    for (name, delay) in [("welcome", Duration::ZERO), ("invoice", HOUR), ("remind", HOUR), ("renew", 24 * HOUR)] {
        second.schedule(name, delay).await?;
    }

    // The Raft leader campaigns before the others, so that one crash takes both leaders.
    let doomed = first.spawn();
    second.wait_until_completed(1).await?;
    let _survivors = [second.spawn(), third.spawn()];
    cluster.kill(leader);
    drop(doomed);
    println!("node {leader} has crashed, and an hour passes");

    // All leases expire, the stalled job is delivered again, and two more jobs are due.
    cluster.advance(HOUR);
    second.wait_until_completed(4).await?;
    assert!(!second.complete(&stalled).await?, "the stalled worker is too late");

    // The collections are ordinary keys of Redis.
    let mut redis = redis::Client::open(cluster.url(third.node))?.get_connection()?;
    let runs: BTreeMap<String, u64> = redis.hgetall("runs")?;
    assert_eq!(runs, ["invoice", "remind", "resize", "welcome"].map(|name| (name.to_owned(), 1)).into());
    assert_eq!(redis.zrange::<_, Vec<String>>("scheduled", 0, -1)?, [r#"{"name":"renew"}"#]);
    assert_eq!(redis::cmd("XLEN").arg("ready").query::<u64>(&mut redis)?, 0);
    println!("each due job has run once: {runs:?}");
    Ok(())
}

#[tokio::main]
async fn main() -> Result {
    // The limit only turns a hang into a failure.
    timeout(2 * MINUTE, run(&mut TestCluster::start(3))).await?
}
