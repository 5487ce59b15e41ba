//! A script whose writes need several log entries takes effect as a whole or not at all.

use crate::cluster::resp::{Connection, Reply, words};
use crate::cluster::{Cluster, Setup, eventually};
use crate::data::archive::{archived, expect_equal, restore, state, sub_dir};

/// Adds `ARGV[2]` jobs after the first `ARGV[1]`. Their ids have `ARGV[3]` bytes more.
const FILL: &str = "for i = ARGV[1] + 1, ARGV[1] + ARGV[2] do
    local id = string.format('%036d', i) .. string.rep('.', ARGV[3])
    redis.call('HSET', 'rq:job:' .. id, 'status', 'queued') redis.call('RPUSH', 'queue', id) end";
/// What `rq empty` does.
const EMPTY: &str = "local count, id = 0, redis.call('LPOP', 'queue')
    while id do redis.call('DEL', 'rq:job:' .. id) count = count + 1 id = redis.call('LPOP', 'queue') end
    return count";

fn eval(script: &str, arguments: &str) -> Vec<Vec<u8>> {
    [vec![b"EVAL".to_vec(), script.as_bytes().to_vec()], words(format!("0 {arguments}").trim_end())].concat()
}

/// A cluster with an archive and a queue, and a connection to a follower.
fn with_jobs(count: usize, batch_count: usize, padding_bytes: usize) -> (Cluster, String, usize, Connection) {
    let arguments = ["--archive-interval=100ms"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
    let archive = sub_dir(&cluster, "archive").display().to_string();
    (1..=3).for_each(|id| cluster.run_with(id, &["--archive", &archive]));
    let follower = cluster.leader() % 3 + 1;
    let mut client = Connection::open(&cluster.address(follower)).expect("it listens");
    assert!(!client.ask("CONFIG SET script-timeout-ms 600000").is_error());
    for first in (0..count).step_by(batch_count) {
        let reply = client.ask_all(&[eval(FILL, &format!("{first} {batch_count} {padding_bytes}"))]).remove(0);
        assert!(!reply.is_error(), "{reply:?}");
    }
    (cluster, archive, follower, client)
}

#[test]
fn a_long_script_is_whole_through_a_failover_and_in_the_archive() {
    // The ids have 24 MB.
    let (mut cluster, archive, follower, mut client) = with_jobs(400, 100, 60_000);
    let (before, leader) = (state(&cluster, follower), cluster.leader());
    let last = |cluster: &Cluster| cluster.ask(follower).and_then(|status| status["last"].as_u64());
    let first = last(&cluster).expect("it answers");
    client.send(&[eval(EMPTY, "")]);
    eventually("its first parts arrive", || if last(&cluster) > Some(first + 5) { Ok(()) } else { Err("not yet") });
    cluster.kill(leader);
    assert_eq!(client.receive(), Reply::Line(":400".to_owned()), "it runs again if it was cut short");
    assert_eq!(client.ask("DBSIZE").integer(), Some(0));
    cluster.run(leader);
    cluster.settle();
    cluster.expect_match();

    let after = state(&cluster, follower);
    archived(&cluster, &[1, 2, 3], &after["index"]);
    expect_equal(&restore(&archive, &sub_dir(&cluster, "after"), &[], &[]), &after);
    // Its hash also covers the parts that wait.
    let midway = restore(&archive, &sub_dir(&cluster, "midway"), &["--to-index", &(first + 5).to_string()], &[]);
    assert_eq!((&midway["pairs"], &midway["bytes"]), (&before["pairs"], &before["bytes"]));
}

#[test]
#[ignore = "needs a release build"]
fn a_queue_of_a_million_jobs_can_be_emptied() {
    let (cluster, _, follower, client) = with_jobs(1_000_000, 10_000, 0);
    drop(client);
    let mut client = cluster.client(follower);
    client.set_read_timeout(None).expect("it can be set");
    assert_eq!(redis::cmd("EVAL").arg(EMPTY).arg(0).query(&mut client), Ok(1_000_000));
    assert_eq!(redis::cmd("DBSIZE").query(&mut client), Ok(0));
    cluster.settle();
    cluster.expect_match();
}
