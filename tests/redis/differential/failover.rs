//! Commands that the leader computes, at a failover.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::functions::load;
use super::{Redis, compare};
use crate::cluster::resp::{Connection, several, words};
use crate::cluster::{Cluster, eventually};

/// How many rounds the client sends before the leader is killed, and after it.
const ROUNDS: usize = 20;

#[test]
fn functions_hyperloglogs_and_geo_searches_survive_a_failover() {
    let (redis, mut cluster) = (Redis::start(), Cluster::start());
    let leader = cluster.leader();
    let mut kv = Connection::open(&cluster.front(leader % 3 + 1)).expect("the node listens");
    let mut redis = redis.connect();
    let (done, last) = (AtomicUsize::new(0), AtomicUsize::new(usize::MAX));
    let library =
        load("l", "redis.register_function('note', function(_, a) return redis.call('rpush', 'l', a[1]) end)");
    let mut repeated = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in (0..).take_while(|n| *n < last.load(SeqCst)) {
                let mut round = several(&format!(
                    "FCALL note 0 {n}; PFADD h {n} {n}x; GEOADD g 1 0.{n:05} {n}; \
                     GEOSEARCHSTORE near g FROMLONLAT 1 0 BYRADIUS 99 KM COUNT 30"
                ));
                round.insert(0, library.clone());
                redis.ask_all(&round);
                eventually("a round without errors", || {
                    let replies = kv.ask_all(&round);
                    let error = replies.iter().find(|reply| reply.is_error());
                    error.inspect(|_| repeated.push(n.to_string())).map_or(Ok(()), |error| Err(format!("{error:?}")))
                });
                done.store(n + 1, SeqCst);
            }
        });
        eventually("the first rounds", || if done.load(SeqCst) < ROUNDS { Err("too few") } else { Ok(()) });
        cluster.kill(leader);
        last.store(done.load(SeqCst) + ROUNDS, SeqCst);
    });
    for request in several("GET h; PFCOUNT h; ZRANGE near 0 -1 WITHSCORES; FUNCTION LIST WITHCODE") {
        let [theirs, ours] = [&mut redis, &mut kv].map(|one| one.ask_all(std::slice::from_ref(&request)).remove(0));
        compare(&request, &theirs, &ours).unwrap_or_else(|difference| panic!("{difference}"));
    }
    let [theirs, ours] = [&mut redis, &mut kv].map(|one| one.ask_all(&[words("LRANGE l 0 -1")]).remove(0));
    let mut calls = ours.items().to_vec();
    calls.dedup_by(|next, call| next == call && repeated.contains(&call.text().expect("a number")));
    assert_eq!(calls, theirs.items(), "each call has run once, unless the client has repeated it");
}
