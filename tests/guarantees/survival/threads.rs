//! Clients cannot make a node start more threads than the manual says, and it survives a system
//! that refuses new ones.

use std::fs::{self, File};
use std::process::Command;
use std::thread::available_parallelism;

use redis::{Cmd, Commands, Value, cmd};

use super::Single;
use crate::cluster::{eventually, require};

/// The user `nobody`. The limit of processes does not apply to root.
const NOBODY: &str = "65534";

fn pid(node: &Single) -> u32 {
    node.process.as_ref().expect("it was started").id()
}

fn thread_names(node: &Single) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", pid(node))).expect("the node runs");
    // A thread may have ended meanwhile.
    let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.map(|name| name.trim().to_owned()).collect()
}

/// A command that runs a program as another user than root, with access to the test's files.
fn without_root(program: impl AsRef<std::ffi::OsStr>) -> Command {
    if !rustix::process::getuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid", NOBODY, "--regid", NOBODY, "--clear-groups"]);
    command.args(["--inh-caps", "+dac_override", "--ambient-caps", "+dac_override"]).arg(program);
    command
}

/// Sets the node's soft limit of processes, and returns the earlier one.
fn limit_threads(node: &Single, limit: &str) -> String {
    let prlimit = |arguments: &[&str]| {
        let output = without_root("prlimit").arg(format!("--pid={}", pid(node))).args(arguments).output();
        let output = output.expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    let earlier = prlimit(&["--nproc", "--noheadings", "--output=SOFT"]);
    prlimit(&[&format!("--nproc={limit}:")]);
    earlier
}

#[test]
fn a_rush_of_slow_requests_takes_a_bounded_number_of_threads() {
    let threads_max = 70 + 11 * available_parallelism().map_or(1, usize::from).max(2) + 1;
    let mut node = Single::new(&["--threads", "1"]);
    node.start(&mut node.command());
    node.serves();
    let () = node.connection().mset(&[("a", "ab".repeat(100)), ("b", "ba".repeat(100))]).expect("confirmed");

    let script = |client: usize| format!("{} return {client}", "do local a = {1, 2, 3} end ".repeat(2000));
    let rushes: [(&str, &dyn Fn(usize) -> Cmd); 4] = [
        ("INFO", &|_| cmd("INFO")),
        ("KV.STATUS SETUP", &|_| cmd("KV.STATUS").arg("SETUP").clone()),
        ("LCS", &|_| cmd("LCS").arg(&["a", "b", "LEN"]).clone()),
        ("SCRIPT LOAD", &|client| cmd("SCRIPT").arg("LOAD").arg(script(client)).clone()),
    ];
    let mut clients: Vec<_> = (0..threads_max + 100).map(|_| node.connection()).collect();
    for (name, request) in rushes {
        for (number, client) in clients.iter_mut().enumerate() {
            client.send_packed_command(&request(number).get_packed_command()).expect("sent");
        }
        for client in &mut clients {
            client.recv_response().and_then(Value::extract_error).expect("a reply");
        }

        // Idle threads stay for ten seconds, so this is the peak.
        let count = thread_names(&node).len();
        assert!(count <= threads_max, "{count} threads after a rush of {name}");
    }
}

#[test]
fn a_thread_that_cannot_start_fails_only_the_requests_that_need_it() {
    require(&["prlimit", "setpriv"]);
    let mut node = Single::new(&[]);
    let log = node.dir.path().join("stderr");
    let mut command = without_root(node.command().get_program());
    node.start(command.args(&node.arguments).stderr(File::create(&log).expect("created")));
    node.serves();
    let mut client = node.connection();

    let earlier = limit_threads(&node, "1");
    let script = cmd("EVAL").arg("return redis.call('incr', 'n')").arg(0).clone();
    for request in [&script, &cmd("SAVE")] {
        let error = request.exec(&mut client).expect_err("it needs a thread");
        assert!(error.to_string().contains("cannot start a thread"), "{error}");
    }

    eventually("the idle applier ends", || {
        if thread_names(&node).iter().any(|name| name == "kv-apply") { Err("it runs") } else { Ok(()) }
    });
    // `FLUSHALL` is too slow for the event loop, and the others block.
    for request in ["FLUSHALL", "SET n 5", "KEYS *", "INFO", "KV.STATUS SETUP"] {
        let words: Vec<&str> = request.split(' ').collect();
        cmd(words[0]).arg(&words[1..]).exec(&mut client).expect(request);
    }
    assert!(fs::read_to_string(&log).expect("readable").contains("its work waits for a shared one"));

    limit_threads(&node, &earlier);
    assert_eq!(script.query(&mut client), Ok(6));
    eventually("a checkpoint", || cmd("SAVE").exec(&mut client));
}
