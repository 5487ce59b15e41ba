//! A queue with at-least-once pops. Its workers fetch as Celery does: `BRPOP`, and a few
//! milliseconds later a write that records the job. A worker whose connection ends in between, or
//! whose write fails, forgets the job.
//!
//! The node keeps a copy of a job for at least 20 ms after its reply. So in the end, each confirmed
//! job is recorded or in the queue, except those in the last row:
//!
//! | the worker | its job |
//! |---|---|
//! | has got no reply | returns |
//! | has lost its connection within [`COPY_TIME`] of the reply | returns |
//! | has recorded it | stays recorded, and may return too |
//! | has failed later | may be lost |

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_losses, check_origin, ensure, example_writes};
use crate::client::{Client, Failure};
use crate::slots::Tag;

const TAG: Tag = Tag::of(4);
const PRODUCERS: usize = 2;
/// The node's 20 ms, less a margin for the way of the reply through the kernel.
const COPY_TIME: Duration = Duration::from_millis(17);
/// How long the final read waits for missing jobs. They should return after about five seconds.
const RETURN_TIME_MAX: Duration = Duration::from_secs(20);
const INTERRUPTED: &str = "jobs whose worker lost its connection right after the fetch";

#[derive(Default)]
pub(super) struct Jobs {
    history: Mutex<History>,
    first_final_read: OnceLock<Instant>,
}

#[derive(Default)]
struct History {
    pushes: Sent,
    /// The jobs that workers have got.
    fetches: Vec<(u64, Ending)>,
    /// The final contents of the queue, and the final records.
    waiting: Vec<u64>,
    recorded: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Recorded,
    /// The connection has ended while the node still had its copy.
    Interrupted,
    FailedLater,
}

impl Jobs {
    fn work(&self, client: &mut Client) -> Result<(), Failure> {
        let (reply, written_after) = client.fetch(&format!("BRPOP {TAG}jobs:waiting 0.5")).result?;
        let job = reply.at(1).number();
        if job == 0 {
            return Ok(());
        }
        let is_aimed_at = client.stage.report_fetch(client.server().expect("it has replied"));
        let delay = if is_aimed_at { COPY_TIME } else { Duration::from_millis(client.random.u64(..8)) };
        let ending = if client.await_hangup(delay) {
            let after = written_after.elapsed();
            client.stage.note(&format!("the worker of job {job} is disconnected within {after:?} of the reply"));
            if after < COPY_TIME { Ending::Interrupted } else { Ending::FailedLater }
        } else if client.call(&format!("HSET {TAG}jobs:unacked {job} 1")).result.is_ok() {
            client.count_progress();
            Ending::Recorded
        } else {
            Ending::FailedLater
        };
        client.stage.count(INTERRUPTED, u64::from(ending == Ending::Interrupted));
        self.history.lock().fetches.push((job, ending));
        Ok(())
    }
}

impl Workload for Jobs {
    fn clients(&self) -> usize {
        PRODUCERS + 4
    }

    fn step(&self, number: usize, client: &mut Client) {
        if number >= PRODUCERS {
            let _ = self.work(client);
            return;
        }
        let id = client.new_id();
        let call = client.call(&format!("LPUSH {TAG}jobs:waiting {id}")).map(drop);
        self.history.lock().pushes.insert(id, call);
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let reads = [format!("LRANGE {TAG}jobs:waiting 0 -1"), format!("HKEYS {TAG}jobs:unacked")];
        let replies = client.transaction(&reads).result?;
        let mut history = self.history.lock();
        history.waiting = replies.at(0).numbers();
        history.recorded = replies.at(1).numbers();
        let may_return = self.first_final_read.get_or_init(Instant::now).elapsed() < RETURN_TIME_MAX;
        if may_return && check(&history).is_err() { Err(Failure::Unknown) } else { Ok(()) }
    }

    fn check(&self) -> Result<(), String> {
        check(&self.history.lock())
    }
}

fn check(History { pushes, fetches, waiting, recorded }: &History) -> Result<(), String> {
    let jobs_that = |ending| fetches.iter().filter(move |fetch| fetch.1 == ending).map(|(job, _)| *job);
    let fetched: BTreeSet<u64> = fetches.iter().map(|(job, _)| *job).collect();
    check_origin(pushes, fetched.iter().copied())?;
    let mut kept = check_origin(pushes, waiting.iter().copied())?;
    if let Some(job) = jobs_that(Ending::Recorded).find(|job| !recorded.contains(job)) {
        return Err(format!("the confirmed record of job {job} is lost"));
    }
    kept.extend(recorded.iter().copied().chain(jobs_that(Ending::FailedLater)));
    let lost: Vec<u64> = jobs_that(Ending::Interrupted).filter(|job| !kept.contains(job)).collect();
    ensure(lost.is_empty(), || {
        format!("the jobs {lost:?} are lost, although their connections ended within {COPY_TIME:?} of the fetch")
    })?;
    check_losses(pushes, &kept, 0)?;
    // Only a fault makes a job return, and it meets a few jobs at most.
    let repeated_count = fetches.len() - fetched.len() + waiting.iter().filter(|job| fetched.contains(job)).count();
    ensure(repeated_count <= fetched.len() / 2, || {
        format!("{} jobs have returned {repeated_count} times", fetched.len())
    })
}

pub(super) fn test_checker(cases: &mut Cases) {
    use Ending::{FailedLater, Interrupted, Recorded};
    // Job 1 is done, and job 2 has been fetched as given.
    let queue = |endings: &[Ending], waiting: &[u64], recorded: &[u64]| {
        let fetches = endings.iter().map(|ending| (2, *ending)).chain([(1, Recorded)]).collect();
        check(&History { pushes: example_writes(), fetches, waiting: waiting.to_vec(), recorded: recorded.to_vec() })
    };
    cases.accepts(queue(&[Interrupted], &[3, 2], &[1]));
    cases.accepts(queue(&[Interrupted, Recorded], &[3, 5], &[1, 2]));
    cases.accepts(queue(&[Recorded], &[3, 2], &[1, 2]));
    cases.accepts(queue(&[FailedLater], &[3], &[1]));
    cases.rejects("the jobs [2] are lost", queue(&[Interrupted], &[3], &[1]));
    cases.rejects("1 of 3 confirmed writes are lost", queue(&[], &[3], &[1]));
    cases.rejects("1 of 3 confirmed writes are lost", queue(&[FailedLater], &[], &[1]));
    cases.rejects("record of job 2", queue(&[Recorded], &[3, 2], &[1]));
    cases.rejects("was refused", queue(&[], &[4, 3, 2], &[1]));
    cases.rejects("twice", queue(&[], &[3, 2, 2], &[1]));
    cases.rejects("have returned", queue(&[Recorded], &[3, 2, 1], &[1, 2]));
}
