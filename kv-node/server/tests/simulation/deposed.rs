//! A leader that was replaced without knowing it.
//!
//! Random runs seldom get here: any write that such a leader has taken keeps its reads waiting.

use std::time::Duration;

use kv_repl::testing::sim::Fault;
use kv_server::unstable::planted::{Mistake, PLANTED};
use tokio::time::sleep;

use crate::resp::Value;
use crate::scene::Disturbance;
use crate::steady::{NEAR, Routes, play};

/// The reply of the old leader to a request that reads the key.
fn read_after_newer_write(mistake: Option<Mistake>, request: &'static str) -> Value {
    play(NEAR, move |scene, Routes { leader, follower }| async move {
        PLANTED.set(mistake);
        let mut old = scene.connect(leader, "client of the old leader");
        let mut other = scene.connect(follower, "client of the majority");
        old.ask("SET key old").await.expect("the leader answers");
        sleep(Duration::from_millis(20)).await;

        scene.plan(Duration::ZERO, Disturbance::AtLeader(Fault::Isolation));
        sleep(Duration::from_millis(1)).await;
        assert_eq!(other.ask("SET key new").await.expect("a new leader answers").texts(), ["OK"]);
        old.ask(request).await.expect("the old leader answers")
    })
}

#[test]
fn a_deposed_leader_reads_no_old_value() {
    for (request, mistake) in [
        ("GET key", Mistake::ReadWithoutBarrier),
        // It could write, but only reads.
        ("EVAL return(redis.call('GET',KEYS[1])) 1 key", Mistake::ReadingRoundUnconfirmed),
    ] {
        let reply = read_after_newer_write(None, request);
        assert!(matches!(reply, Value::Error(_)) || reply.texts() == ["new"], "{request}: {reply:?}");
        assert_eq!(read_after_newer_write(Some(mistake), request).texts(), ["old"], "{request}");
    }
}
