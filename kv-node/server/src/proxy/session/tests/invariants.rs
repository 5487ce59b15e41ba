//! A session whose own state is wrong.

use tokio::io::AsyncReadExt;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::world::World;
use crate::planted::{Mistake, PLANTED};
use crate::replication::backend::testing::PATIENCE;

#[test]
fn a_broken_invariant_closes_its_client_without_a_resume() {
    let plant = || PLANTED.set(Some(Mistake::TokenSkipsRequest));
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().on_thread_start(plant).build().unwrap();
    runtime.block_on(async {
        let world = World::start().await;
        let mut client = world.proxied();
        client.send("INCR n\r\n").await;

        let mut replies = Vec::new();
        timeout(PATIENCE, client.0.read_to_end(&mut replies)).await.expect("the client is closed").unwrap();
        assert_eq!(replies, b"");
        assert_eq!(*world.cluster.close_reasons.lock(), [""], "the leader refuses the first resume");
        assert_eq!(world.direct().ask("INCR n").await, ":2");
        world.stop().await;
    });
}
