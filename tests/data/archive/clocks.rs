//! The clocks of all machines are wrong when the cluster starts, and are corrected later.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use redis::{Commands, Connection};
use tempfile::TempDir;

use super::{OPTIONS, archived, expect_equal, prepare, refusal, restore, state, sub_dir};
use crate::cluster::{Cluster, eventually, find_clock_library, missing};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: i64 = 3_600_000;

/// A directory with the archive, and the file from which all nodes read their clocks.
struct Machines(TempDir);

impl Machines {
    fn new() -> Machines {
        Machines(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory"))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("a plain path").to_owned()
    }

    fn set_clocks(&self, ahead_hours: i64) {
        fs::write(self.path("next"), format!("{ahead_hours:+}h\n")).expect("written");
        fs::rename(self.path("next"), self.path("clock")).expect("renamed");
    }

    fn start(&self, ahead_hours: i64, more: &[&str]) -> Cluster {
        self.set_clocks(ahead_hours);
        let library = find_clock_library().unwrap_or_else(|| missing("libfaketime"));
        let variables = [
            ("LD_PRELOAD", library.to_str().expect("a plain path")),
            ("FAKETIME_TIMESTAMP_FILE", &self.path("clock")),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut cluster = prepare(&[&["--archive", &self.path("archive")], &OPTIONS[..], more].concat(), &variables);
        (1..=3).for_each(|id| cluster.run(id));
        cluster.await_writes(cluster.leader());
        cluster
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

fn await_time(client: &mut Connection, ahead_hours: i64) {
    eventually("the cluster time follows the clocks", || {
        let (seconds, _): (i64, u64) = redis::cmd("TIME").query(client).map_err(|error| error.to_string())?;
        let off_ms = seconds * 1000 - now_ms() as i64 - ahead_hours * HOUR_MS;
        if off_ms.abs() < HOUR_MS / 2 { Ok(()) } else { Err(format!("it is off by {off_ms} ms")) }
    });
}

fn add_and_trim(client: &mut Connection) -> redis::RedisResult<String> {
    redis::cmd("XADD").arg("log").arg("MINID").arg(now_ms() - 60 * MINUTE_MS).arg("*").arg("f").arg("v").query(client)
}

#[test]
fn writes_mean_what_the_corrected_clocks_show_and_ttls_keep_their_time() {
    for ahead_hours in [2, -8] {
        let machines = Machines::new();
        let mut cluster = machines.start(ahead_hours, &[]);
        let mut client = cluster.client(1);
        client.set_ex::<_, _, ()>("lock", "mine", 1200).expect("confirmed");
        archived(&cluster, &[1, 2, 3], &state(&cluster, 1)["index"]);

        machines.set_clocks(0);
        await_time(&mut client, 0);
        client.hset::<_, _, _, ()>("session", "user", 7).expect("confirmed");
        client.pexpire_at::<_, ()>("session", (now_ms() + 30 * MINUTE_MS) as i64).expect("confirmed");
        add_and_trim(&mut client).expect("confirmed");

        let original = state(&cluster, 1);
        archived(&cluster, &[1, 2, 3], &original["index"]);
        let time = original["clock_ms"].to_string();
        let restored = restore(&machines.path("archive"), &sub_dir(&cluster, "new"), &["--to-time", &time], &[]);
        expect_equal(&restored, &original);

        (1..=3).for_each(|id| cluster.kill(id));
        (1..=3).for_each(|id| cluster.run(id));
        cluster.await_writes(2);
        let mut client = cluster.client(2);
        let [lock_s, session_s] = ["lock", "session"].map(|key| client.ttl::<_, i64>(key).expect("read"));
        assert!((600..=1200).contains(&lock_s) && (1200..=1800).contains(&session_s), "{lock_s}, {session_s}");
        assert_eq!(redis::cmd("XLEN").arg("log").query(&mut client), Ok(1));
        cluster.expect_match();
    }
}

#[test]
fn a_restart_with_clocks_that_are_ahead_shortens_no_older_ttl_and_repeats_no_time() {
    let machines = Machines::new();
    let mut cluster = machines.start(0, &[]);
    let end_ms = now_ms() + 30 * 60 * MINUTE_MS;
    redis::cmd("SET").arg(&["token", "1", "PXAT"]).arg(end_ms).exec(&mut cluster.client(1)).expect("confirmed");
    archived(&cluster, &[1, 2, 3], &state(&cluster, 1)["index"]);

    (1..=3).for_each(|id| cluster.kill(id));
    machines.set_clocks(24);
    (1..=3).for_each(|id| cluster.run(id));
    cluster.await_writes(1);
    let mut client = cluster.client(1);
    client.set_ex::<_, _, ()>("lock", "mine", 1200).expect("confirmed");

    // The nodes were down for an hour.
    machines.set_clocks(1);
    await_time(&mut client, 1);
    client.set::<_, _, ()>("later", 1).expect("confirmed");
    assert_eq!(client.pexpire_time("token"), Ok(end_ms));
    assert!((600..=1200).contains(&client.ttl::<_, i64>("lock").expect("read")));

    let original = state(&cluster, 1);
    archived(&cluster, &[1, 2, 3], &original["index"]);
    let time = original["clock_ms"].to_string();
    let restored = restore(&machines.path("archive"), &sub_dir(&cluster, "new"), &["--to-time", &time], &[]);
    expect_equal(&restored, &original);
}

#[test]
fn a_time_that_has_occurred_twice_is_refused_with_both_indexes() {
    let machines = Machines::new();
    let cluster = machines.start(0, &[]);
    let mut client = cluster.client(1);
    let mut write_at = |ahead_hours| {
        machines.set_clocks(ahead_hours);
        await_time(&mut client, ahead_hours);
        client.set::<_, _, ()>("hours", ahead_hours).expect("confirmed");
        let written = state(&cluster, 1);
        archived(&cluster, &[1, 2, 3], &written["index"]);
        written
    };
    let written = write_at(0);
    let later = write_at(-1)["index"].as_u64().expect("an index");

    // For all that the archive knows, the cluster has reached that time again.
    let time = written["clock_ms"].to_string();
    let said = refusal(&["restore", &machines.path("archive"), "--dir", "new", "--to-time", &time], &[]);
    let (_, indexes) = said.split_once("that time is ambiguous").unwrap_or_else(|| panic!("{said}"));
    let indexes: Vec<u64> = indexes.split(|one: char| !one.is_ascii_digit()).filter_map(|n| n.parse().ok()).collect();
    assert!(written["index"].as_u64() <= Some(indexes[0]) && indexes[0] < later && later <= indexes[1], "{said}");

    let index = indexes[0].to_string();
    expect_equal(
        &restore(&machines.path("archive"), &sub_dir(&cluster, "new"), &["--to-index", &index], &[]),
        &written,
    );
}

#[test]
fn a_time_that_a_step_has_skipped_is_refused() {
    let machines = Machines::new();
    let cluster = machines.start(-8, &[]);
    let mut client = cluster.client(1);
    client.set::<_, _, ()>("precious", 1).expect("confirmed");
    archived(&cluster, &[1, 2, 3], &state(&cluster, 1)["index"]);
    let time = now_ms().to_string();
    redis::cmd("FLUSHALL").exec(&mut client).expect("confirmed");

    // An hour later, so that the time is certainly skipped.
    machines.set_clocks(1);
    await_time(&mut client, 1);
    client.set::<_, _, ()>("later", 1).expect("confirmed");
    archived(&cluster, &[1, 2, 3], &state(&cluster, 1)["index"]);
    let said = refusal(&["restore", &machines.path("archive"), "--dir", "new", "--to-time", &time], &[]);
    assert!(said.contains("stepped over that time at index") && said.contains("--to-index"), "{said}");
}

#[test]
fn an_absolute_time_follows_the_clocks_from_the_moment_they_are_set() {
    let machines = Machines::new();
    let cluster = machines.start(0, &[]);
    let mut client = cluster.client(cluster.leader());
    for (round, ahead_hours) in [2, 0].into_iter().cycle().take(20).enumerate() {
        let end_ms = (now_ms() + 30 * MINUTE_MS).saturating_add_signed(ahead_hours * HOUR_MS);
        client.del::<_, ()>("token").expect("confirmed");
        machines.set_clocks(ahead_hours);
        let script = "return redis.call('SET', 'token', 1, 'PXAT', ARGV[1])";
        let words: &[&str] = if round % 4 < 2 { &["SET", "token", "1", "PXAT"] } else { &["EVAL", script, "0"] };
        redis::Cmd::new().arg(words).arg(end_ms).exec(&mut client).expect("confirmed");

        await_time(&mut client, ahead_hours);
        let left_s: i64 = client.ttl("token").expect("read");
        assert!((1200..=1800).contains(&left_s), "round {round}: {left_s}");
    }
}

#[test]
fn a_cluster_that_cannot_step_refuses_absolute_times_until_it_is_upgraded() {
    let machines = Machines::new();
    let cluster = machines.start(2, &["--hold-upgrade"]);
    machines.set_clocks(0);
    eventually("the condition", || {
        let conditions = cluster.ask(1).map(|status| status["conditions"].to_string()).unwrap_or_default();
        if conditions.contains("cluster_time_wrong") { Ok(()) } else { Err(conditions) }
    });
    assert!(!cluster.run_tool(1, &["status", "--strict"]).status.success());
    let advice = String::from_utf8_lossy(&cluster.run_tool(1, &["doctor"]).stdout).into_owned();
    assert!(advice.contains("If these are right, leave them") && !advice.contains("NTP client"), "{advice}");

    let mut client = cluster.client(1);
    client.set_ex::<_, _, ()>("session", 7, 1200).expect("a relative time is taken");
    let soon_ms = now_ms() + 30 * MINUTE_MS;
    let in_script = format!("return redis.call('SET', 'session', 8, 'PXAT', '{soon_ms}')");
    for error in [
        client.pexpire_at::<_, ()>("session", soon_ms as i64).unwrap_err(),
        add_and_trim(&mut client).unwrap_err(),
        redis::cmd("EVAL").arg(&in_script).arg(0).exec(&mut client).unwrap_err(),
    ] {
        assert!(error.to_string().contains("s ahead of the clocks of the nodes"), "{error}");
    }

    assert!(cluster.run_tool(1, &["upgrade"]).status.success());
    await_time(&mut client, 0);
    assert_eq!(client.pexpire_at("session", soon_ms as i64), Ok(true));
    assert_eq!(client.get("session"), Ok(7));
}
