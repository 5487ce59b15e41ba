//! Starts the processes of the nodes and the proxy, waits for them, and stops them.

use std::ffi::OsString;
use std::fmt;
use std::fs::OpenOptions;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{ClusterError, last_line};
use crate::cli::shell;

/// How long a process may take to stop by itself.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

/// How a process is started.
pub(super) struct Launch {
    /// What messages call it, such as "node 1".
    pub(super) name: String,
    /// The file to which its output is appended.
    pub(super) log: PathBuf,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<OsString>,
    /// The environment variables that it must not inherit.
    pub(super) hidden_variables: Vec<String>,
}

/// Running processes.
#[derive(Default)]
pub(super) struct Children {
    running: JoinSet<Ended>,
    stop: CancellationToken,
}

/// How a process ended.
pub(super) struct Ended {
    name: String,
    pid: u32,
    log: PathBuf,
    status: io::Result<ExitStatus>,
}

impl Launch {
    /// The shell command that starts this process by hand.
    pub(super) fn command_line(&self) -> String {
        // What the process does not get, a shell that has it must not give it either.
        let variables = self.hidden_variables.iter().filter(|name| std::env::var_os(name).is_some());
        let without: Vec<&str> = variables.flat_map(|name| ["-u", name]).collect();
        let env = if without.is_empty() { String::new() } else { format!("env {} ", without.join(" ")) };
        let words = std::iter::once(self.program.as_os_str()).chain(self.arguments.iter().map(OsString::as_os_str));
        env + &shell::join(words)
    }
}

impl Children {
    /// Starts a process and returns its id.
    pub(super) fn start(&mut self, launch: &Launch) -> Result<u32, ClusterError> {
        let name = launch.name.clone();
        let log = launch.log.clone();
        let failed = |source| ClusterError::Directory { path: log.clone(), source };
        let file = OpenOptions::new().create(true).append(true).open(&log).map_err(failed)?;
        let mut command = Command::new(&launch.program);
        for name in &launch.hidden_variables {
            command.env_remove(name);
        }
        let child = command
            .args(&launch.arguments)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            // In a process group of its own, so that Ctrl-C reaches only this process, which then
            // stops the nodes.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|source| ClusterError::Spawn { name: name.clone(), source })?;
        let pid = child.id().unwrap_or_default();
        let stop = self.stop.clone();
        self.running.spawn(async move { Ended { name, pid, log, status: run(child, stop).await } });
        Ok(pid)
    }

    /// Number of running processes.
    pub(super) fn count(&self) -> usize {
        self.running.len()
    }

    /// Waits for the next process to end; `None` if all have ended.
    pub(super) async fn next_end(&mut self) -> Option<Ended> {
        match self.running.join_next().await? {
            Ok(ended) => Some(ended),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }

    /// Asks all processes to stop, and waits until they have.
    pub(super) async fn stop(mut self) -> Vec<Ended> {
        self.stop.cancel();
        let mut all = Vec::new();
        while let Some(ended) = self.next_end().await {
            all.push(ended);
        }
        all
    }
}

async fn run(mut child: Child, stop: CancellationToken) -> io::Result<ExitStatus> {
    tokio::select! {
        status = child.wait() => return status,
        () = stop.cancelled() => {}
    }
    // The process has not been waited for, so its id cannot belong to another process yet.
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid {
        kill_process(pid, Signal::TERM)?;
    }
    match timeout(STOP_TIME_MAX, child.wait()).await {
        Ok(status) => status,
        Err(_) => {
            child.kill().await?;
            child.wait().await
        }
    }
}

impl Ended {
    /// Whether the process ended with exit status 0.
    pub(super) fn is_success(&self) -> bool {
        self.status.as_ref().is_ok_and(ExitStatus::success)
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {}) exited: ", self.name, self.pid)?;
        match &self.status {
            Ok(status) => write!(f, "{status}")?,
            Err(error) => write!(f, "{error}")?,
        }
        write!(f, "; its log is {}", self.log.display())?;
        match last_line(&self.log) {
            Some(line) => write!(f, ", and ends with: {line}"),
            None => Ok(()),
        }
    }
}
