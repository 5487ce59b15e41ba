//! Starts the processes of the nodes, waits for them, and stops them.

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

use super::{ClusterError, NodePlan, last_line};
use crate::cli::settings;

/// How long a node may take to stop by itself.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);

/// The running nodes.
#[derive(Default)]
pub(super) struct Children {
    running: JoinSet<Ended>,
    stop: CancellationToken,
}

/// How a node ended.
pub(super) struct Ended {
    id: u16,
    pid: u32,
    log: PathBuf,
    status: io::Result<ExitStatus>,
}

impl Children {
    /// Starts a node and returns its process id. Its log is appended to the file in its directory.
    pub(super) fn start(&mut self, plan: &NodePlan) -> Result<u32, ClusterError> {
        let log = plan.log_path();
        let failed = |source| ClusterError::Directory { path: log.clone(), source };
        let file = OpenOptions::new().create(true).append(true).open(&log).map_err(failed)?;
        let mut command = Command::new(&plan.program);
        for name in settings::variables_of_one_node() {
            command.env_remove(name);
        }
        let child = command
            .args(&plan.arguments)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            // In a process group of its own, so that Ctrl-C reaches only this process, which then
            // stops the nodes.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(ClusterError::Spawn)?;
        let pid = child.id().unwrap_or_default();
        let id = plan.id;
        let stop = self.stop.clone();
        self.running.spawn(async move { Ended { id, pid, log, status: run(child, stop).await } });
        Ok(pid)
    }

    /// Number of running nodes.
    pub(super) fn count(&self) -> usize {
        self.running.len()
    }

    /// Waits for the next node to end; `None` if all have ended.
    pub(super) async fn next_end(&mut self) -> Option<Ended> {
        match self.running.join_next().await? {
            Ok(ended) => Some(ended),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }

    /// Asks all nodes to stop, and waits until they have.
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
    /// Whether the node ended with exit status 0.
    pub(super) fn is_success(&self) -> bool {
        self.status.as_ref().is_ok_and(ExitStatus::success)
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} (pid {}) exited: ", self.id, self.pid)?;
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
