//! A program that embeds `Groups`. It is built with the crates of both releases.
//!
//! Its arguments are the node's id, its directory, and the addresses of all nodes. It answers each
//! line `REQUEST GROUP [NUMBER]` with one line, and stops at the end of its input.

use std::error::Error;
use std::io::{self, BufRead, Write};
use std::net::TcpListener;
use std::time::Duration;

use kv_repl::transport::tcp::Tcp;
use kv_repl::{Groups, NodeId, Replica, ReplicaConfig, Role};
use kv_store::{Index, Op, Outcome, Store};
use tokio::runtime::Runtime;

pub(crate) const GROUPS: u64 = 4;

#[cfg_attr(test, expect(dead_code, reason = "today's nodes are threads of the test"))]
fn main() {
    serve(&std::env::args().skip(1).collect::<Vec<_>>(), io::stdin().lock(), io::stdout());
}

pub(crate) fn serve(arguments: &[String], input: impl BufRead, mut output: impl Write) {
    let [id, dir, addresses @ ..] = arguments else { panic!("too few arguments") };
    let id: u64 = id.parse().expect("a node id");
    let mut config = ReplicaConfig::new(id, dir, (1..).map(NodeId::new).zip(addresses.iter().cloned()));
    (config.checkpoint_log_bytes, config.log_segment_bytes) = (12_000, 1 << 20);
    config.write_timeout = Duration::from_secs(60);
    let listener = TcpListener::bind(&addresses[id as usize - 1]).expect("the port is free");
    let runtime = Runtime::new().expect("a runtime");
    let (groups, replicas) = runtime.block_on(async {
        let groups = Groups::open(&config, Tcp::new(listener).expect("within a runtime")).await.expect("it opens");
        let mut replicas = Vec::new();
        for group in 0..GROUPS {
            replicas.push(groups.start::<Store>(group, config.clone()).await.expect("it starts"));
        }
        (groups, replicas)
    });
    for line in input.lines().map_while(Result::ok) {
        let (request, numbers) = line.split_once(' ').expect("a group");
        let numbers: Vec<u64> = numbers.split(' ').map(|word| word.parse().expect("a number")).collect();
        let answer = runtime.block_on(answer(&replicas[numbers[0] as usize], request, &numbers[1..]));
        writeln!(output, "{}", answer.unwrap_or_else(|error| format!("error: {error}"))).expect("the test reads");
    }
    runtime.block_on(groups.shutdown());
}

async fn answer(replica: &Replica<Store>, request: &str, numbers: &[u64]) -> Result<String, Box<dyn Error>> {
    Ok(match (request, numbers) {
        ("increment", []) => match replica.write(Op::Increment { key: b"count", by: 1 }.encode()?.into()).await? {
            Outcome::Integer(count) => count.to_string(),
            other => return Err(format!("{other:?}").into()),
        },
        ("mark", []) => replica.marks().add().await?.get().to_string(),
        ("hash", [index]) => {
            format!("{:02x?}", replica.marks().get(Index::new(*index)).ok_or("no such mark yet")?.hash)
        }
        ("transfer", [to]) => replica.members().transfer_leadership(NodeId::new(*to)).await.map(|()| String::new())?,
        ("checkpoint", []) => replica.checkpoint().await?.get().to_string(),
        ("leads", []) => (replica.summary().role == Role::Leader).to_string(),
        ("got-checkpoint", []) => (replica.stats().checkpoint_bytes_received > 0).to_string(),
        ("votes", []) => {
            let status = replica.status();
            status.configuration.is_voter(status.me).to_string()
        }
        _ => panic!("unknown request: {request}"),
    })
}
