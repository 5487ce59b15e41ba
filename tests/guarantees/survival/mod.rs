//! Common trouble on a server does not stop a node: its log cannot be written, open files run out,
//! its terminal closes, its memory is full, or its data takes long to read. Tested with one or
//! three real processes.

mod corruption;
mod extremes;
mod files;
pub(crate) mod full_disk;
mod full_disks;
mod healing;
mod loading;
mod logging;
mod long_scripts;
mod memory;
mod permissions;
mod places;
mod sizing;
mod threads;
#[path = "../../support/cluster/wrong_state.rs"]
mod wrong_state;

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::cluster::{Cluster, PATIENCE, Process, Serve, Timeouts, eventually, kv_node, run_kv_node};

/// A cluster of one node.
struct Single {
    process: Option<Process>,
    dir: TempDir,
    port: u16,
    arguments: Vec<String>,
}

impl Single {
    fn new(more: &[&str]) -> Single {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let home = dir.path().join("node");
        Single::at(&home, dir, more)
    }

    /// The same with its data in the directory `home`.
    fn at(home: &Path, dir: TempDir, more: &[&str]) -> Single {
        let serve = Serve::alone(home);
        let mut arguments = serve.arguments();
        arguments.extend(more.iter().map(|word| (*word).to_owned()));
        Single { process: None, dir, port: serve.listen.port(), arguments }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, 1);
        command.args(&self.arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn start(&mut self, command: &mut Command) {
        self.process = Some(Process::start(command));
    }

    fn connection(&self) -> redis::Connection {
        let client = redis::Client::open(format!("redis://127.0.0.1:{}/", self.port)).expect("an address");
        let connection = eventually("a connection", || client.get_connection_with_timeout(Duration::from_secs(5)));
        connection.set_read_timeout(Some(PATIENCE)).expect("it can be set");
        connection
    }

    /// Waits until a write is confirmed.
    fn serves(&self) {
        eventually("a confirmed write", || redis::cmd("SET").arg("k").arg("v").exec(&mut self.connection()));
    }

    fn signal(&self, signal: Signal) {
        self.process.as_ref().expect("it was started").signal(signal);
    }

    fn wait(&mut self) -> ExitStatus {
        self.process.take().expect("it was started").await_exit()
    }
}

/// Gives leadership to this node.
fn lead(cluster: &Cluster, id: usize) {
    eventually("the node leads", || {
        let output = run_kv_node(&["leader", "transfer", &id.to_string(), "--addr", &cluster.address(id)]);
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    });
}

/// The same command with a limit of `count` open files.
fn with_open_files(command: &Command, count: u64) -> Command {
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {count} && exec \"$0\" \"$@\"")]);
    limited.arg(command.get_program()).args(command.get_args());
    limited.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    limited
}
