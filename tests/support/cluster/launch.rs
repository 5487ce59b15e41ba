//! The launcher: the command line of a node, and a process that cannot outlive its test.

use std::fmt::Display;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::{eventually, free_port};

/// What every `kv-node serve` must be told.
pub struct Serve<'a> {
    pub id: usize,
    pub dir: &'a Path,
    pub listen: SocketAddr,
    pub peer_listen: SocketAddr,
    /// The ids of the members, and the addresses at which this node reaches them.
    pub peers: Vec<(usize, SocketAddr)>,
}

impl Serve<'_> {
    /// The only node of a cluster, on free ports.
    pub fn alone(dir: &Path) -> Serve<'_> {
        let peer_listen = loopback(free_port());
        Serve { id: 1, dir, listen: loopback(free_port()), peer_listen, peers: vec![(1, peer_listen)] }
    }

    /// The arguments of `kv-node`. Each value is a word of its own, so [`value_of`] finds it.
    pub fn arguments(&self) -> Vec<String> {
        let peers: Vec<String> = self.peers.iter().map(|(id, address)| format!("{id}={address}")).collect();
        let options: [(&str, &dyn Display); 5] = [
            ("--id", &self.id),
            ("--dir", &self.dir.display()),
            ("--listen", &self.listen),
            ("--peer-listen", &self.peer_listen),
            ("--peers", &peers.join(",")),
        ];

        let mut arguments = vec!["serve".to_owned()];
        for (option, value) in options {
            arguments.extend([option.to_owned(), value.to_string()]);
        }
        arguments
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// The word that follows an option.
pub fn value_of<'a>(arguments: &'a [String], option: &str) -> &'a str {
    &arguments[arguments.iter().position(|word| word == option).expect("the option is given") + 1]
}

/// A child process that ends when it is dropped.
pub struct Process {
    child: Child,
    signal_on_drop: Signal,
}

impl Process {
    pub fn start(command: &mut Command) -> Process {
        // A node would warn of this variable, which is for the tests.
        command.env_remove("KV_NODE_BINARY");
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
        Process { child, signal_on_drop: Signal::KILL }
    }

    /// Starts a process without input, and appends its output to a file.
    pub fn start_logged(command: &mut Command, log: &Path) -> Process {
        let log = File::options().create(true).append(true).open(log).expect("a log file");
        Process::start(command.stdin(Stdio::null()).stdout(log.try_clone().expect("a handle")).stderr(log))
    }

    /// Starts a process that must stop children of its own, such as `kv-node cluster`. Dropping it
    /// sends SIGTERM.
    pub fn start_supervisor(command: &mut Command) -> Process {
        let mut process = Process::start(command);
        process.signal_on_drop = Signal::TERM;
        process
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the child exists");
    }

    /// Stops all its threads until it gets SIGCONT.
    pub fn pause(&self) {
        self.signal(Signal::STOP);

        // On a busy machine, its other threads run on until one of them has taken the signal.
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.child)), stopped).expect("the child can be waited for");
    }

    /// Its exit status, if it has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the child can be waited for")
    }

    /// Waits until it ends, or fails after [`super::PATIENCE`].
    pub fn await_exit(&mut self) -> ExitStatus {
        eventually("the exit of a process", || self.exit_status().ok_or("it runs"))
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The id of a process that has ended may belong to another one by now.
        if self.exit_status().is_none() {
            self.signal(self.signal_on_drop);
            self.child.wait().expect("the child can be waited for");
        }
    }
}
