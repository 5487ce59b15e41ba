//! A refusal that no node keeps, and that the next leader may not repeat.

use std::sync::Arc;

use super::world::{Connection, connect};
use crate::command::tests::node;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_behind_misconf_waits_until_the_proxy_has_that_refusal() {
    for removal in ["DEL n", "EVAL \"return redis.call('del', 'n')\" 0"] {
        for before in ["", "GET n\r\n", "DEL other\r\n"] {
            let mut backend = TestBackend::new();
            backend.has_full_cluster = true;
            let backend = Arc::new(backend);
            let node = node(Arc::clone(&backend), NodeOptions::default());
            let mut direct = Connection(connect(&node));
            direct.ask("SET n 1").await;
            backend.fill_disk();

            let mut link = Connection::link(&node, 1, false).await;
            link.skip_frames(2).await;

            link.send_input(1, &format!("{before}INCR n\r\n{removal}\r\n")).await;
            link.skip_frames(1).await;
            assert_eq!(direct.ask("EXISTS n").await, ":1", "{before}{removal}");
            link.send_input(2, "").await;
            link.read_to(":1").await;
        }
    }
}
