//! A refusal that no node keeps, and that the next leader may not repeat.

use std::sync::Arc;

use bytes::BytesMut;
use kv_node_proxy::frame::{ClientHello, Hello, ToNode};
use tokio::io::AsyncWriteExt;

use super::world::{Connection, connect};
use crate::backend::testing::TestBackend;
use crate::command::tests::node;
use crate::options::NodeOptions;

async fn send_input(link: &mut Connection, acknowledged: u64, requests: &str) {
    let mut frame = BytesMut::new();
    ToNode::Input { acknowledged, bytes: requests.as_bytes() }.encode(&mut frame);
    link.0.write_all(&frame).await.expect("the node reads");
}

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

            let mut link = Connection(connect(&node));
            let hello = ClientHello {
                id: 7,
                attempt: 1,
                is_remote: false,
                resumes: false,
                keeps_messages: false,
                allows_dormancy: false,
            };
            link.0.write_all(&Hello::Client(hello).to_request()).await.expect("the node reads");
            link.skip_frames(2).await;

            send_input(&mut link, 1, &format!("{before}INCR n\r\n{removal}\r\n")).await;
            link.skip_frames(1).await;
            assert_eq!(direct.ask("EXISTS n").await, ":1", "{before}{removal}");
            send_input(&mut link, 2, "").await;
            link.read_to(":1").await;
        }
    }
}
