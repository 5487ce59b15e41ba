//! Scripts that go wrong. The cluster and its other clients go on.

use std::thread::JoinHandle;

use redis::{Commands, RedisResult, Value};

use crate::cluster::{Cluster, Setup, eventually};

fn start(arguments: &[&str]) -> Cluster {
    Cluster::start_with(Setup { arguments: arguments.iter().copied().map(str::to_owned).collect(), ..Setup::default() })
}

fn eval(cluster: &Cluster, id: usize, script: &str) -> RedisResult<Value> {
    redis::cmd("EVAL").arg(script).arg(0).query(&mut cluster.client(id))
}

/// The same on a thread of its own.
fn eval_meanwhile(cluster: &Cluster, id: usize, script: &'static str) -> JoinHandle<RedisResult<Value>> {
    let mut client = cluster.client(id);
    client.set_read_timeout(None).expect("a timeout can be removed");
    std::thread::spawn(move || redis::cmd("EVAL").arg(script).arg(0).query(&mut client))
}

#[track_caller]
fn expect_error(reply: RedisResult<Value>, part: &str) {
    let text = reply.expect_err("the script fails").to_string();
    assert!(text.contains(part), "{text}");
}

#[test]
fn other_clients_are_served_while_a_script_never_ends() {
    let cluster = start(&["--script-timeout-ms", "600000", "--write-timeout-ms", "600000"]);
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    eval(&cluster, follower, "redis.log(redis.LOG_WARNING, 'handed over')").expect("it runs");
    eventually("the line in the leader's log", || cluster.log(leader).find("handed over").ok_or("none"));
    let endless = "redis.call('INCR', 'n')
                   redis.log(redis.LOG_WARNING, 'it has begun')
                   while true do redis.call('INCR', 'n') end";
    let endless = eval_meanwhile(&cluster, follower, endless);
    eventually("the script runs on the leader", || {
        let log = cluster.log(leader);
        if log.contains("it has begun") { Ok(()) } else { Err(log) }
    });
    let next = eval_meanwhile(&cluster, leader, "return redis.call('INCR', 'n')");
    for id in 1..=3 {
        let _: () = cluster.client(id).set("key", id).expect("confirmed");
        assert_eq!(cluster.client(id % 3 + 1).get("key"), Ok(id));
    }
    assert!(!endless.is_finished() && !next.is_finished(), "scripts run one after another");
    let killed: RedisResult<String> = redis::cmd("SCRIPT").arg("KILL").query(&mut cluster.client(follower));
    assert_eq!(killed.as_deref(), Ok("OK"));
    expect_error(endless.join().expect("no panic"), "Script killed by user with SCRIPT KILL");
    assert_eq!(next.join().expect("no panic"), Ok(Value::Int(1)), "the killed script has written nothing");
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn a_script_that_runs_too_long_is_stopped() {
    let cluster = start(&["--script-timeout-ms", "100", "--write-timeout-ms", "600000"]);
    for id in 1..=3 {
        let reply = eval(&cluster, id, "redis.call('INCR', 'n') while true do end");
        expect_error(reply, "it ran for more than 100 ms; nothing was written");
        // A pause of the machine counts as time of the script.
        let count = eventually("a short script", || eval(&cluster, id, "return redis.call('INCR', 'm')"));
        assert_eq!(count, Value::Int(id as i64));
    }
    assert_eq!(cluster.client(1).get("n"), Ok(None::<i64>));
}

#[test]
fn a_script_that_needs_too_much_memory_is_stopped() {
    let cluster = start(&["--script-timeout-ms", "600000", "--write-timeout-ms", "600000"]);
    for (script, error) in [
        ("redis.call('SET', 'half', 1) local text = 'x' while true do text = text .. text end", "not enough memory"),
        (
            "local text, all = string.rep('x', 1e7), {} for i = 1, 100 do all[i] = {text} end return all",
            "not enough memory",
        ),
        (
            "local text = string.rep('x', 1e6) for number = 1, 1e9 do redis.call('SET', number, text) end",
            "its writes exceed the size limit; nothing was written",
        ),
    ] {
        expect_error(eval(&cluster, 1, script), error);
        assert_eq!(eval(&cluster, 1, "return redis.call('DBSIZE')"), Ok(Value::Int(0)));
    }
}

/// Each of these is one call of a library function, or none at all.
#[test]
fn a_library_function_cannot_end_or_hang_the_node() {
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--script-timeout-ms", "500", "--write-timeout-ms", "600000"]);
    eventually("a first script", || eval(&cluster, 1, "return redis.call('SET', 'key', 1)"));
    for script in [
        "return string.find(string.rep('a', 2e6), string.rep('a?', 2e6))",
        "return string.find(string.rep('a', 60), string.rep('a?', 60) .. string.rep('a', 60) .. 'b')",
        "table.insert({}, -2^31, 1)",
        &format!("return {}a", "a or ".repeat(1 << 20)),
    ] {
        assert!(eval(&cluster, 1, script).is_err_and(|error| error.code() == Some("ERR")), "{script:.100}");
        assert_eq!(eval(&cluster, 1, "return redis.call('STRLEN', 'key')"), Ok(Value::Int(1)));
    }
}

#[test]
fn the_first_script_may_set_a_deadline() {
    let cluster = start(&[]);
    assert_eq!(eval(&cluster, 1, "return redis.call('SET', 'a', 1, 'EX', 1000)"), Ok(Value::Okay));
    let ttl: i64 = cluster.client(2).ttl("a").expect("readable");
    assert!((900..=1000).contains(&ttl), "{ttl}");
}
