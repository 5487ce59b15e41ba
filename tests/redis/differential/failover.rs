//! Commands that the leader computes, at a failover and before an upgrade.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::functions::load;
use super::{Redis, compare};
use crate::cluster::resp::{Connection, several, words};
use crate::cluster::{Cluster, eventually};
use crate::operations::bootstrap::found_at_first_level;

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

#[test]
fn they_are_refused_with_their_transaction_until_the_upgrade() {
    let mut node = Cluster::prepare_one();
    found_at_first_level(&[node.dir(1)]);
    node.run_with(1, &["--hold-upgrade"]);
    node.leader_among(&[1]);
    let mut kv = Connection::open(&node.address(1)).expect("the node listens");
    let requests = [
        "PFADD h a",
        "PFMERGE h",
        "GEORADIUS g 1 1 1 M STORE k",
        "SORT l STORE k",
        "FUNCTION FLUSH",
        "FCALL f 0",
        "FCALL_RO f 0",
        "INCREX n",
        "DELIFEQ k v",
        "DELEX k IFEQ v",
        "KV.DUMP k",
        "JSON.GET k",
        "FT._LIST",
    ];
    for request in requests {
        let replies = kv.ask_all(&several(&format!("{request}; MULTI; SET k v; {request}; EXEC; DBSIZE")));
        let is_refused = |at: usize| format!("{:?}", replies[at]).contains("until the rolling upgrade is complete");
        assert!(is_refused(0) && is_refused(4) && replies[5].integer() == Some(0), "{request}: {replies:?}");
    }
    for request in ["JSON.DEBUG HELP", "FT.CURSOR HELP", "DELEX k", "DIGEST k", "DUMP k", "HGET h f"] {
        assert!(!kv.ask(request).is_error(), "{request} needs no level");
    }
    for request in ["HSET h f v", "HGET h f"] {
        let replies = kv.ask_all(&several(&format!("MULTI; SET k v; {request}; EVAL return(1) 0; EXEC; DBSIZE")));
        assert!(replies[4].is_error() && replies[5].integer() == Some(0), "{request}: {replies:?}");
    }
}
