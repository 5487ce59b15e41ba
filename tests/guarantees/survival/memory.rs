//! The memory limit is one for the whole cluster. At it, only what adds data is refused. A node
//! needs little more than the limit counts.

use std::fs;

use redis::{Commands, Connection};

use crate::cluster::{Cluster, Setup, eventually};

fn limit(connection: &mut Connection) -> u64 {
    let (_, bytes): (String, u64) =
        redis::cmd("CONFIG").arg("GET").arg("maxmemory").query(connection).expect("it is answered");
    bytes
}

#[test]
fn full_memory_refuses_writes_until_something_is_deleted() {
    let arguments = ["--max-memory", "1mb"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let [mut one, mut two] = [1, 2].map(|id| cluster.client(id));
    assert_eq!(limit(&mut one), 1 << 20);

    let value = vec![7_u8; 100_000];
    let refused = (0..100).find_map(|key| one.set::<_, _, ()>(key, &value).err()).expect("the limit is reached");
    assert!(refused.to_string().contains("OOM"), "{refused}");
    assert!(two.set::<_, _, ()>("another", &value).is_err(), "the limit holds on every node");
    assert_eq!(two.get::<_, Vec<u8>>(0).expect("reads go on"), value);
    assert_eq!(two.del::<_, u64>(0).expect("deletes go on"), 1);
    one.set::<_, _, ()>("another", &value).expect("there is room again");

    let policy: (String, String) =
        redis::cmd("CONFIG").arg("GET").arg("maxmemory-policy").query(&mut two).expect("it is answered");
    assert_eq!(policy.1, "noeviction");

    // The option is for new clusters: a later start does not change the limit.
    assert_eq!(cluster.client(3).del::<_, u64>("absent"), Ok(0), "this write follows any limit that node 3 has set");
    redis::cmd("CONFIG").arg("SET").arg("maxmemory").arg("2mb").exec(&mut two).expect("it is set");
    cluster.stop(3);
    cluster.run(3);
    for id in 1..=3 {
        let mut client = cluster.client(id);
        // Without a leader, `CONFIG GET` soon answers with what the node has.
        eventually("a read", || client.exists::<_, bool>("absent"));
        assert_eq!(limit(&mut client), 2 << 20, "node {id}");
    }
}

/// Each pipeline has more than the room between the limit and its ceiling.
#[test]
fn a_cache_refuses_no_write_also_after_its_limit_is_lowered() {
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--max-memory=100mb", "--maxmemory-policy=allkeys-lru"]);
    let mut client = cluster.client(1);
    cluster.leader();
    client.set::<_, _, ()>("source", vec![7_u8; 4 << 20]).expect("confirmed");
    for (round, limit) in ["100mb", "20mb"].into_iter().enumerate() {
        let mut writes = redis::pipe();
        writes.cmd("CONFIG").arg("SET").arg("maxmemory").arg(limit);
        for key in 0..40 {
            writes.setrange(format!("{round}:{key}"), 4 << 20, "x");
        }
        writes.exec(&mut client).expect("no write is refused");
    }
    eventually("the data fit", || match redis::cmd("DBSIZE").query::<u64>(&mut client) {
        Ok(1..=5) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn info(cluster: &Cluster, id: usize, field: &str) -> u64 {
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut cluster.client(id)).expect("it is answered");
    info.get(field).expect("the field exists")
}

#[test]
fn a_new_node_is_small_on_disk_and_counts_by_the_second_formula() {
    let mut cluster = Cluster::prepare_one();
    let usual = cluster.arguments(1).iter().take_while(|word| *word != "--log-segment-bytes").cloned();
    let (usual, port) = (usual.collect::<Vec<_>>(), cluster.address(1).rsplit(':').next().unwrap().parse().unwrap());
    cluster.use_arguments(1, port, &usual.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.run(1);
    cluster.leader();
    eventually("the formula", || Some(()).filter(|()| info(&cluster, 1, "maxmemory_formula") == 2).ok_or("not yet"));
    let files = ["log", "checkpoints"].into_iter().flat_map(|dir| fs::read_dir(cluster.dir(1).join(dir)).unwrap());
    let bytes: u64 = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum();
    assert!(bytes < 10_000_000, "{bytes} bytes");

    cluster.client(1).set::<_, _, ()>("k", vec![7_u8; 300_000]).expect("confirmed");
    eventually("the reserve of a node in use", || match fs::metadata(cluster.dir(1).join("checkpoints/reserve")) {
        Ok(file) if file.len() > 64 << 20 => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn memory_returns_to_the_system_after_scattered_deletions() {
    let cluster = Cluster::start_one();
    let mut client = cluster.client(1);
    let anonymous_kib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(1))).expect("it runs");
        status.split("RssAnon:").nth(1).and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).unwrap()
    };
    let empty_kib = anonymous_kib();
    for first in (0..50_000).step_by(1000) {
        let mut writes = redis::pipe();
        (first..first + 1000).for_each(|key| _ = writes.setrange(key, 2000, "x"));
        writes.exec(&mut client).expect("confirmed");
    }
    // Each page of the allocator keeps some.
    let deleted: Vec<_> = (0..50_000).filter(|key| key % 10 > 0).collect();
    deleted.chunks(1000).for_each(|keys| client.del::<_, ()>(keys).expect("confirmed"));
    eventually("less than the values took, with the buffers of the node", || {
        match anonymous_kib().saturating_sub(empty_kib) {
            ..100_000 => Ok(()),
            kib => Err(format!("{kib} KiB")),
        }
    });
    assert_eq!(client.strlen::<_, u64>(49_990), Ok(2001));
}

#[test]
fn a_follower_with_much_data_restarts_to_load_a_checkpoint() {
    let arguments = ["--catch-up-restart-bytes=1mb", "--log-segment-bytes", "1mb"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let leader = cluster.leader();
    let (mut client, behind) = (cluster.client(leader), leader % 3 + 1);
    let mut write = |round: u8| {
        (0..20).for_each(|key| client.set::<_, _, ()>(key, vec![round; 100_000]).expect("confirmed"));
        redis::cmd("SAVE").exec(&mut client).expect("a checkpoint");
    };
    write(0);
    cluster.settle_on_disks();
    redis::cmd("SAVE").exec(&mut cluster.client(behind)).expect("a checkpoint");
    cluster.stop(behind);
    (1..6).for_each(&mut write);
    cluster.run(behind);
    eventually("a restart", || Some(cluster.log(behind)).filter(|log| log.contains("to save memory")).ok_or("none"));
    write(9);
    cluster.settle();
    cluster.expect_match();
    assert_eq!(cluster.log(behind).matches("received a checkpoint").count(), 1);
    assert_eq!(cluster.client(behind).get(7), Ok(vec![9_u8; 100_000]));
}
