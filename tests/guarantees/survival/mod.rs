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
#[path = "../../support/cluster/wrong_state.rs"]
mod wrong_state;

use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::cluster::{Cluster, PATIENCE, eventually, free_port, kv_node, run_kv_node};

/// A cluster of one node.
struct Single {
    dir: TempDir,
    port: u16,
    arguments: Vec<String>,
    child: Option<Child>,
}

impl Single {
    fn new(more: &[&str]) -> Single {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let home = dir.path().join("node");
        Single::at(&home, dir, more)
    }

    /// The same with its data in the directory `home`.
    fn at(home: &Path, dir: TempDir, more: &[&str]) -> Single {
        let (port, peer_port) = (free_port(), free_port());
        let mut arguments = vec!["serve".to_owned(), "--id=1".to_owned(), format!("--dir={}", home.display())];
        arguments.push(format!("--peer-listen=127.0.0.1:{peer_port}"));
        arguments.push(format!("--peers=1=127.0.0.1:{peer_port}"));
        arguments.extend(more.iter().map(|word| (*word).to_owned()));
        if !more.iter().any(|word| word.starts_with("--listen=")) {
            arguments.push(format!("--listen=127.0.0.1:{port}"));
        }
        Single { dir, port, arguments, child: None }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(kv_node());
        command.args(&self.arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn start(&mut self, command: &mut Command) {
        self.child = Some(command.spawn().expect("kv-node starts"));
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
        let child = self.child.as_ref().expect("it was started");
        kill_process(Pid::from_child(child), signal).expect("it runs");
    }

    fn wait(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it was started");
        let started = Instant::now();
        while started.elapsed() < PATIENCE {
            if let Some(status) = child.try_wait().expect("it can be waited for") {
                return status;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        drop((child.kill(), child.wait()));
        panic!("the node does not end");
    }
}

impl Drop for Single {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have ended by itself.
            drop((child.kill(), child.wait()));
        }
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
