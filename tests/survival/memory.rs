//! The memory limit is one for the whole cluster. At it, only what adds data is refused.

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
    eventually("the limit of a new cluster", || match limit(&mut one) {
        0 => Err("none yet"),
        bytes => {
            assert_eq!(bytes, 1 << 20);
            Ok(())
        }
    });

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
    cluster.run_with(1, &["--max-memory=100mb", "--maxmemory-policy=allkeys-lru", "--write-timeout-ms=50000"]);
    let mut client = cluster.client(1);
    eventually("the policy of a new cluster", || {
        match redis::cmd("CONFIG").arg("GET").arg("maxmemory-policy").query::<(String, String)>(&mut client) {
            Ok((_, policy)) if policy == "allkeys-lru" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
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
