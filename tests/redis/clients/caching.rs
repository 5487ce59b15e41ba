//! redis-py caches values only if the server calls itself `redis`.

use std::process::Command;

use crate::cluster::{Cluster, require};

#[test]
fn redis_py_caches_values_of_a_node_that_announces_redis() {
    require(&["python3"]);
    let mut cluster = Cluster::start();
    cluster.kill(1);
    cluster.run_with(1, &["--announce-as-redis"]);
    cluster.await_writes(1);
    cluster.leader();
    let run = |ids: [usize; 2]| {
        let here = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/clients");
        let ports = ids.map(|id| cluster.address(id).rsplit(':').next().expect("a port").to_owned());
        let mut python = Command::new("python3");
        python.env("PYTHONPATH", format!("{here}/site-packages")).env("PYTHONDONTWRITEBYTECODE", "1");
        let output = python.arg(format!("{here}/caching.py")).args(ports).output().expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (has_worked, errors) = run([1, 2]);
    assert!(has_worked, "{errors}");
    let (has_worked, errors) = run([2, 1]);
    assert!(!has_worked && errors.contains("client-side caching is supported by Redis"), "{errors}");
}
