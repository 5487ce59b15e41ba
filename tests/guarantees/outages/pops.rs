//! By default, a job outlasts the node and the connections of its worker, and only a worker's last
//! job can run twice. With `--at-least-once-pops=no`, no element goes to two clients.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::{ask, connect, roles, start, start_with};
use crate::cluster::resp::{Connection, words};
use crate::cluster::{Cluster, SHORT_WRITE_TIMEOUT, Setup, eventually};

fn expect_jobs(cluster: &Cluster, id: usize, expected: &str) {
    eventually("the jobs are in their queue", || {
        let jobs = ask(&mut connect(cluster, id), "SORT_RO jobs");
        if jobs == expected { Ok(()) } else { Err(jobs) }
    });
}

fn await_blocked_client(cluster: &Cluster, id: usize) {
    eventually("it waits", || {
        let clients = connect(cluster, id).ask("INFO clients").text().unwrap_or_default();
        if clients.contains("blocked_clients:1") { Ok(()) } else { Err(clients) }
    });
}

/// Sends a pop that the leader appends, and cannot commit before the followers resume.
fn pop_without_quorum(cluster: &Cluster, [leader, one, other]: [usize; 3]) -> Connection {
    let mut client = connect(cluster, leader);
    // The first write of a node opens its session.
    assert_eq!(ask(&mut client, "RPUSH jobs 1 2"), ":2");
    cluster.settle();
    [one, other].into_iter().for_each(|id| cluster.pause(id));
    client.send(&[words("BLPOP jobs 0")]);
    client
}

fn resume(cluster: &Cluster, [leader, one, other]: [usize; 3]) {
    [one, other].into_iter().for_each(|id| cluster.resume(id));
    eventually("a write follows the pop", || {
        let reply = connect(cluster, leader).ask("INCR n");
        reply.integer().ok_or(format!("{reply:?}"))
    });
}

#[test]
fn the_element_of_a_pop_that_got_unknown_returns() {
    let cluster = start(&[SHORT_WRITE_TIMEOUT]);
    let roles = roles(&cluster);
    let reply = format!("{:?}", pop_without_quorum(&cluster, roles).receive());
    assert!(reply.starts_with("-UNKNOWN "), "{reply}");
    resume(&cluster, roles);
    expect_jobs(&cluster, roles[0], r#"*[$"1", $"2"]"#);
}

#[test]
fn the_element_returns_if_the_client_has_given_up() {
    let cluster = start(&[]);
    let roles = roles(&cluster);
    drop(pop_without_quorum(&cluster, roles));
    eventually("the leader steps down", || {
        cluster.ask(roles[0]).filter(|status| status["role"] != "leader").ok_or("it leads")
    });
    resume(&cluster, roles);
    expect_jobs(&cluster, roles[0], r#"*[$"1", $"2"]"#);
}

/// The node stops reading behind a megabyte of requests, and so does not see the close.
#[test]
fn the_element_returns_if_the_client_has_left_behind_a_long_pipeline() {
    let cluster = Cluster::start_one();
    let (mut worker, mut producer) = (connect(&cluster, 1), connect(&cluster, 1));
    worker.send(&[words("BLPOP jobs 0")]);
    await_blocked_client(&cluster, 1);
    worker.send(&vec![words(&format!("ECHO {}", "x".repeat(1000))); 1100]);
    drop(worker);

    assert_eq!(ask(&mut producer, "RPUSH jobs 1"), ":1");
    eventually("its session ends", || {
        let clients = producer.ask("INFO clients").text().unwrap_or_default();
        if clients.contains("connected_clients:1\r") { Ok(()) } else { Err(clients) }
    });
    expect_jobs(&cluster, 1, r#"*[$"1"]"#);
}

#[test]
fn a_delivered_element_stays_gone_and_a_shutdown_is_no_timeout() {
    let mut cluster = start(&["--at-least-once-pops=no"]);
    let [leader, follower, _] = roles(&cluster);
    let mut worker = connect(&cluster, follower);
    assert_eq!(ask(&mut worker, "RPUSH jobs 1 2"), ":2");
    assert_eq!(ask(&mut worker, "BLPOP jobs 0"), r#"*[$"jobs", $"1"]"#);
    // Usually before the copy of the element is deleted.
    cluster.kill(follower);
    cluster.run(follower);
    cluster.await_writes(follower);

    let mut worker = connect(&cluster, follower);
    worker.send(&[words("BLPOP none 0"), words("DEL jobs")]);
    await_blocked_client(&cluster, follower);
    cluster.stop(follower);
    assert_eq!(worker.await_end(), 0);
    assert_eq!(ask(&mut connect(&cluster, leader), "LRANGE jobs 0 -1"), r#"*[$"2"]"#);
}

#[test]
fn a_lost_node_loses_no_job_and_returns_only_the_last_ones() {
    const JOBS_COUNT: usize = 5000;
    let faults: [fn(&mut Cluster, usize); 2] = [Cluster::kill, Cluster::stop];
    for fault in faults {
        let mut cluster = start(&[]);
        let [leader, follower, _] = roles(&cluster);
        let mut producer = connect(&cluster, leader);
        let jobs: Vec<String> = (0..JOBS_COUNT).map(|job| job.to_string()).collect();
        assert!(!producer.ask(&format!("RPUSH jobs {}", jobs.join(" "))).is_error());

        let fetched_count = AtomicUsize::new(0);
        let work = |mut worker: Connection| {
            let fetched = std::iter::from_fn(|| worker.try_ask("BRPOP jobs 0").ok()?.items()[1].text());
            fetched.inspect(|_| _ = fetched_count.fetch_add(1, SeqCst)).collect::<Vec<String>>()
        };
        let fetched = std::thread::scope(|scope| {
            let workers = [(); 16].map(|()| connect(&cluster, follower)).map(|worker| scope.spawn(|| work(worker)));
            eventually("jobs are fetched", || if fetched_count.load(SeqCst) > 200 { Ok(()) } else { Err("too few") });
            fault(&mut cluster, follower);
            workers.map(|worker| worker.join().expect("it ends with its connection"))
        });

        // The node returns all its copies at once.
        cluster.run(follower);
        let queued = eventually("each job has reached a worker, or is in the queue", || {
            let queued: BTreeSet<String> =
                producer.ask("LRANGE jobs 0 -1").items().iter().flat_map(|job| job.text()).collect();
            let known_count = queued.iter().chain(fetched.iter().flatten()).collect::<BTreeSet<_>>().len();
            if known_count == JOBS_COUNT { Ok(queued) } else { Err(format!("{} are lost", JOBS_COUNT - known_count)) }
        });
        let finished = fetched.iter().flat_map(|jobs| jobs.iter().rev().skip(1));
        assert_eq!(finished.filter(|job| queued.contains(*job)).count(), 0);
    }
}

/// Workers that take jobs as Celery does: with `BRPOP`, and then a write over another connection.
/// The node of the workers ends these connections in every way, and a job that was fetched just
/// before must return.
#[test]
fn a_job_returns_if_the_node_ends_its_workers_connections() {
    // A stall between two requests must not count as the worker's time to record its job.
    let variables = vec![("KV_TEST_REACTION_MS".to_owned(), "1500".to_owned())];
    let mut cluster = start_with(Setup { variables, ..Setup::default() }, &[]);
    let [leader, follower, _] = roles(&cluster);
    let mut producer = connect(&cluster, leader);
    assert_eq!(ask(&mut producer, "ACL SETUSER worker on nopass ~* +@all"), "+OK");

    // In one pipeline with the pop, so the copy cannot be deleted before.
    let mut interrupt = |cluster: &mut Cluster, job: &str, request: &str| {
        assert_eq!(ask(&mut producer, &format!("RPUSH jobs {job}")), ":1");
        let [mut popper, _recorder] = [(); 2].map(|()| log_in(cluster, follower));
        popper.send(&[words("BRPOP jobs 0"), words(request)]);
        assert_eq!(popper.receive().items()[1].text().as_deref(), Some(job));
        if request == "SHUTDOWN" {
            cluster.wait(follower);
            cluster.run(follower);
            cluster.await_writes(follower);
        }
        let returned = ask(&mut producer, "BRPOP jobs 30");
        assert!(returned.contains(job), "the job is lost after {request}: {returned}");
        // This proves that the producer has it. Otherwise a kill of that connection would return
        // it.
        assert_eq!(ask(&mut producer, "LLEN jobs"), ":0");
    };
    interrupt(&mut cluster, "killed", "CLIENT KILL USER worker");
    interrupt(&mut cluster, "stopped", "SHUTDOWN");

    // Neither the worker's own `QUIT` nor the end of another user's connection repeats a job.
    let (mut popper, mut other) = (log_in(&cluster, follower), connect(&cluster, follower));
    assert_eq!(ask(&mut other, "RPUSH jobs once"), ":1");
    popper.send(&["BRPOP jobs 0", "CLIENT KILL USER default", "QUIT"].map(words));
    other.await_end();
    // Until then, the kill may reach a new connection to the leader.
    popper.await_end();
    assert_eq!(ask(&mut connect(&cluster, leader), "BRPOP jobs 3"), "*-1");
}

/// Behind a load balancer, a worker has connections to several nodes, and drops all of them when
/// one breaks.
#[test]
fn a_job_returns_if_its_worker_leaves_when_another_member_is_lost() {
    let faults: [fn(&mut Cluster, usize); 3] = [Cluster::stop, Cluster::kill, |cluster, id| cluster.pause(id)];
    for fault in faults {
        let mut cluster = start(&[]);
        let [leader, staying, lost] = roles(&cluster);
        let mut producer = connect(&cluster, leader);
        assert_eq!(ask(&mut producer, "RPUSH jobs 1 2 3"), ":3");
        // The nodes call each other meanwhile, and so learn which members serve.
        assert_eq!(ask(&mut producer, "BLPOP none 1"), "*-1");

        fault(&mut cluster, lost);
        let [mut busy, mut leaving] = [(); 2].map(|()| connect(&cluster, staying));
        assert_eq!(ask(&mut busy, "BLPOP jobs 0"), r#"*[$"jobs", $"1"]"#);
        assert_eq!(ask(&mut leaving, "BLPOP jobs 0"), r#"*[$"jobs", $"2"]"#);
        // In a healthy cluster, both copies would be deleted by the end of this wait.
        assert_eq!(ask(&mut producer, "BLPOP none 0.2"), "*-1");
        assert_eq!(ask(&mut leaving, "QUIT"), "+OK");
        drop(leaving);
        expect_jobs(&cluster, leader, r#"*[$"2", $"3"]"#);
    }
}

fn log_in(cluster: &Cluster, id: usize) -> Connection {
    let mut connection = connect(cluster, id);
    assert_eq!(ask(&mut connection, "AUTH worker any"), "+OK");
    connection
}
