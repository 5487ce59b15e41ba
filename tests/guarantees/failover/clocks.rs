//! TTLs while one clock is wrong, and the nodes cannot tell which.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redis::{Pipeline, cmd, pipe};

use crate::cluster::{Cluster, Setup, eventually};

const TTL_MS: u64 = 3000;
/// Stamps have whole milliseconds, and a leader ignores an uncertainty of two.
const RESOLUTION: Duration = Duration::from_millis(3);

/// The ways to give a key a TTL, with the name of each key.
fn locks(node: usize) -> Vec<(String, Pipeline)> {
    const SCRIPT: &str = "redis.call('set', KEYS[1], 'v', 'px', ARGV[1])
        for _ = 1, 3 do redis.call('append', KEYS[1], 'v') end";
    let ways = ["set", "multi", "pexpire", "getex", "script"];
    let lock = |way| {
        let (key, mut commands) = (format!("{way}:{node}"), pipe());
        match way {
            "set" => commands.cmd("SET").arg(&key).arg("v").arg("NX").arg("PX").arg(TTL_MS),
            "multi" => commands.atomic().cmd("PSETEX").arg(&key).arg(TTL_MS).arg("v").cmd("GET").arg(&key),
            "pexpire" => commands.set(&key, "v").cmd("PEXPIRE").arg(&key).arg(TTL_MS),
            "getex" => commands.set(&key, "v").cmd("GETEX").arg(&key).arg("PX").arg(TTL_MS),
            _ => commands.cmd("EVAL").arg(SCRIPT).arg(1).arg(&key).arg(TTL_MS),
        };
        (key, commands)
    };
    ways.into_iter().map(lock).collect()
}

/// The first two nodes go on from the last stamp. The third shows that this time is behind.
#[test]
fn locks_and_deliveries_last_while_the_time_catches_up_after_a_restart() {
    let mut cluster = Cluster::start_with(Setup { clock_offsets: [-60, 0, 0], ..Setup::default() });
    eventually("the cluster knows TTLs", || {
        cmd("SET").arg("first").arg("").arg("PX").arg(1).exec(&mut cluster.client(2))
    });
    cluster.settle();
    (1..=3).for_each(|id| cluster.kill(id));
    std::thread::sleep(Duration::from_millis(TTL_MS));
    (1..=2).for_each(|id| cluster.run(id));
    cluster.leader_among(&[1, 2]);

    let mut clients = [1, 2].map(|id| cluster.client(id));
    let mut held = Vec::new();
    for (node, client) in clients.iter_mut().enumerate() {
        for (key, commands) in locks(node) {
            let sent = eventually("a lock is granted", || {
                let sent = Instant::now();
                commands.exec(client).map(|()| sent)
            });
            held.push((key, sent));
        }
    }
    let mut stream = pipe();
    stream.cmd("XGROUP").arg(&["CREATE", "jobs", "workers", "$", "MKSTREAM"]).cmd("XADD").arg(&["jobs", "*", "n", "1"]);
    let delivered = Instant::now();
    stream.cmd("XREADGROUP").arg(&["GROUP", "workers", "ada", "STREAMS", "jobs", ">"]);
    stream.exec(&mut clients[0]).expect("the entry is delivered");
    let mut is_claimed = false;
    cluster.run(3);
    eventually("the locks expire", || {
        for client in &mut clients {
            held.retain(|(key, sent)| {
                let is_gone = cmd("EXISTS").arg(key).query::<u64>(client) == Ok(0);
                let lasted = sent.elapsed();
                assert!(!is_gone || lasted + RESOLUTION >= Duration::from_millis(TTL_MS), "{key} lasted {lasted:?}");
                !is_gone
            });
        }
        let claim = cmd("XAUTOCLAIM").arg(&["jobs", "workers", "bob"]).arg(TTL_MS).arg(&["0", "JUSTID"]).clone();
        is_claimed |=
            claim.query::<(String, Vec<String>, Vec<String>)>(&mut clients[1]).is_ok_and(|reply| !reply.1.is_empty());
        let idle = delivered.elapsed();
        assert!(!is_claimed || idle + RESOLUTION >= Duration::from_millis(TTL_MS), "claimed after {idle:?}");
        if held.is_empty() && is_claimed { Ok(()) } else { Err(format!("{held:?}")) }
    });

    eventually("the time is right again", || {
        let before = SystemTime::now().duration_since(UNIX_EPOCH).expect("a right clock");
        let (seconds, micros) = cmd("TIME").query(&mut clients[0]).map_err(|error| error.to_string())?;
        let behind = before.saturating_sub(Duration::from_secs(seconds) + Duration::from_micros(micros));
        if behind < Duration::from_millis(100) { Ok(()) } else { Err(format!("{behind:?} behind")) }
    });
    cluster.settle();
    cluster.expect_match();
}
