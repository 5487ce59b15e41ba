//! Pipelines that mix plain commands, transactions and scripts get the replies of Redis, which runs
//! their requests one by one.

use std::sync::mpsc;

use super::requests::Requests;
use super::scripts::script;
use super::{Redis, Run};
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, Request, words};

const PIPELINES: usize = 20;

/// About a quarter of its parts are scripts, and a quarter are transactions.
fn mixed(requests: &mut Requests) -> Vec<Request> {
    let mut pipeline = Vec::new();
    for _ in 0..requests.rng.usize(2..16) {
        let some: Vec<Request> = (0..requests.rng.usize(1..4)).map(|_| requests.one()).collect();
        match requests.rng.u8(..8) {
            0 => pipeline.push(script("EVAL_RO", &some)),
            1 => pipeline.push(script("EVAL", &some)),
            2 | 3 => pipeline.extend([words("MULTI")].into_iter().chain(some).chain([words("EXEC")])),
            _ => pipeline.extend(some),
        }
    }
    pipeline
}

fn compare_pipelines(redis: &Redis, address: &str, requests: Requests, mut goes_on: impl FnMut(usize) -> bool) {
    let kv = Connection::open(address).expect("the node listens");
    let mut run = Run { redis: redis.connect(), kv, requests, said: String::new() };
    let mut compare = || {
        run.compare(&[words("FLUSHALL"), words("SET text word")])?;
        for _ in (0..).take_while(|number| goes_on(*number)) {
            let pipeline = mixed(&mut run.requests);
            run.said.clear();
            run.compare(&pipeline)?;
        }
        (0..16).try_for_each(|database| run.compare_data(database))
    };
    compare().unwrap_or_else(|difference| panic!("{}{difference}", run.said));
}

#[test]
fn mixed_pipelines_get_the_replies_of_redis_on_every_node_and_through_a_failover() {
    let redis = Redis::start();
    let mut cluster = Cluster::start();
    let kinds = [Requests::new(1), Requests::with_collections(2), Requests::with_streams(3)];
    for (node, requests) in (1..).zip(kinds) {
        compare_pipelines(&redis, &cluster.front(node), requests, |number| number < PIPELINES);
    }

    let leader = cluster.leader();
    let follower = cluster.front(leader % 3 + 1);
    let (progress, numbers) = mpsc::sync_channel(0);
    std::thread::scope(|scope| {
        let goes_on = move |number| progress.send(number).is_ok();
        scope.spawn(|| compare_pipelines(&redis, &follower, Requests::with_collections(4), goes_on));
        for number in numbers.into_iter().take(PIPELINES) {
            // That pipeline is being sent now.
            if number == PIPELINES / 2 {
                cluster.kill(leader);
            }
        }
    });
}
