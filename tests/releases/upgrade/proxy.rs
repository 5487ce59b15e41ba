//! A proxy that is started before the upgrade of its cluster.

use crate::cluster::{Cluster, Proxy, Release, Setup};

#[test]
fn a_proxy_serves_once_no_node_runs_afaa303f() {
    let mut cluster = Cluster::prepare(Setup::steady());
    for id in 1..=3 {
        cluster.run_program(id, &Release::OfAfaa303f.kv_node(), &[]);
    }
    cluster.leader();
    let proxy = Proxy::start(&cluster, &[]);

    for id in 1..=3 {
        cluster.await_writes(id);
        proxy.await_readiness(503);
        cluster.stop(id);
        cluster.run(id);
        cluster.await_writes(id);
    }

    proxy.await_readiness(200);
    let mut client = proxy.connect();
    assert_eq!(client.ask("INCR proxied").integer(), Some(1));
    cluster.stop(cluster.leader());
    assert_eq!(client.ask("INCR proxied").integer(), Some(2));
}
