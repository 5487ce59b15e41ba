//! A cache and a queue in one cluster, each in a database of its own.

use std::time::Duration;

use kv_repl::testing::sim::Fault;
use tokio::time::sleep;

use crate::resp::{Socket, Value, words};
use crate::scene::{Disturbance, Route};
use crate::steady::{NEAR, Routes, play};

const ROUNDS_COUNT: i64 = 40;

async fn succeed(socket: &mut Socket, request: &str) -> Value {
    let reply = socket.ask(request).await.expect("the connection stays");
    assert!(!matches!(reply, Value::Error(_)), "{:.40}: {reply:?}", request);
    reply
}

/// The cache first meets its own limit, and then the queue takes its room in the cluster.
#[test]
fn a_queue_keeps_its_jobs_beside_a_flooded_cache() {
    play(NEAR, |scene, Routes { leader, .. }| async move {
        let limits = "CONFIG SET maxmemory 100000 maxmemory-databases 1=50000:allkeys-lru";
        succeed(&mut scene.connect(leader, "operator"), limits).await;
        let mut queue = scene.connect(Route::Proxy, "queue");
        let mut cache = scene.connect(Route::Proxy, "cache");
        succeed(&mut cache, "SELECT 1").await;
        succeed(&mut queue, "SET lock held EX 1000").await;

        let value = "v".repeat(1000);
        for round in 1..=ROUNDS_COUNT {
            if round % 10 == 0 {
                scene.plan(
                    Duration::ZERO,
                    Disturbance::AtLeader(if round == 20 { Fault::Kill } else { Fault::Transfer }),
                );
            }
            let flood: Vec<_> = (0..20).map(|number| words(&format!("SET page:{round}:{number} {value}"))).collect();
            cache.send_whole(&flood);
            succeed(&mut queue, &format!("RPUSH jobs {value}")).await;
            succeed(&mut queue, &format!("EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1 jobs {value}")).await;
            for _ in flood {
                assert!(!matches!(cache.next().await.expect("the connection stays"), Value::Error(_)));
            }
        }

        sleep(Duration::from_secs(1)).await;
        assert_eq!(succeed(&mut queue, "LLEN jobs").await, Value::Number(2 * ROUNDS_COUNT));
        assert_eq!(succeed(&mut queue, "EXISTS lock").await, Value::Number(1));
        let pages = succeed(&mut cache, "DBSIZE").await;
        assert!(matches!(pages, Value::Number(10..20)), "the cache has the rest of the limit: {pages:?}");
    });
}
