//! The steps of `docs/leaving.md` that take a sharded cluster to a Redis Cluster.

use std::path::Path;
use std::process::{Command, Stdio};

use super::{Sharded, shown};
use crate::cluster::resp::{Connection, words};
use crate::cluster::{Process, eventually, free_port};
use crate::redis::differential::redis_server;

fn start_primary(dir: &Path, [port, bus]: [u16; 2]) -> Process {
    let options = format!("--port {port} --bind 127.0.0.1 --cluster-enabled yes --cluster-port {bus} --appendonly no");
    let mut command = Command::new(redis_server());
    command.args(options.split(' ')).args(["--save", "", "--dir"]).arg(dir);
    Process::start(command.stdin(Stdio::null()).stdout(Stdio::null()))
}

fn ask(port: u16, request: &str) -> String {
    shown(&mut eventually("a connection", || Connection::open(&format!("127.0.0.1:{port}"))), request)
}

fn await_complete(port: u16) {
    eventually("all slots", || {
        Some(ask(port, "CLUSTER INFO")).filter(|info| info.contains("state:ok")).ok_or("not yet")
    });
}

#[test]
fn each_shard_becomes_a_primary_of_a_redis_cluster() {
    let cluster = Sharded::start(&[1, 1]);
    let requests: Vec<_> = (0..200).map(|number| words(&format!("SET key{number} {number} EX 9000"))).collect();
    (0..2).for_each(|shard| drop(cluster.connect(shard, 0).ask_all(&requests)));
    let ports = [(); 2].map(|()| [free_port(), free_port()]);
    let dirs = [0, 1].map(|shard| cluster.dir.path().join(format!("redis-{shard}")));
    dirs.iter().for_each(|dir| std::fs::create_dir(dir).expect("it is made"));
    let start_all = || [0, 1].map(|shard| start_primary(&dirs[shard], ports[shard]));

    let empty = start_all();
    for (shard, [port, _]) in ports.into_iter().enumerate() {
        let slots = cluster.status(shard, 0)["ownership"]["slots"].as_str().expect("a text").replace('-', " ");
        assert_eq!(ask(port, &format!("CLUSTER ADDSLOTSRANGE {slots}")), "+OK");
        assert_eq!(ask(port, &format!("CLUSTER MEET 127.0.0.1 {} {}", ports[0][0], ports[0][1])), "+OK");
    }
    for [port, _] in ports {
        await_complete(port);
        assert_eq!(ask(port, "CLUSTER SAVECONFIG"), "+OK");
    }
    drop(empty);
    for (shard, dir) in dirs.iter().enumerate() {
        let command = format!("backup --shard {} --format rdb --to {}", shard + 1, dir.join("dump.rdb").display());
        cluster.try_command_at(shard, &command).expect("a file");
    }
    let _loaded = start_all();
    ports.iter().for_each(|[port, _]| await_complete(*port));

    let client = redis::cluster::ClusterClient::new([format!("redis://127.0.0.1:{}", ports[0][0])]).expect("valid");
    let mut connection = client.get_connection().expect("it connects");
    for number in 0..200 {
        let [value, ttl]: [i64; 2] = ["GET", "TTL"]
            .map(|name| redis::cmd(name).arg(format!("key{number}")).query(&mut connection).expect("read"));
        assert!(value == number && ttl > 0, "key{number}");
    }
}
