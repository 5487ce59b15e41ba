//! The signals that a node reacts to.

use std::io;

use futures::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{service_manager, watched_files};

pub(crate) struct Signals {
    terminated: Signal,
    interrupted: Signal,
    hung_up: Signal,
    /// Whether the service manager knows that the node is ready. A reload ends with the same
    /// message, which must not come earlier.
    pub(crate) is_ready: bool,
    /// Whether [`Signals::stop`] has returned.
    pub(crate) has_stopped: bool,
    reloads: JoinSet<()>,
}

impl Signals {
    pub(crate) fn watch() -> io::Result<Signals> {
        Ok(Signals {
            terminated: signal(SignalKind::terminate())?,
            interrupted: signal(SignalKind::interrupt())?,
            hung_up: signal(SignalKind::hangup())?,
            is_ready: false,
            has_stopped: false,
            reloads: JoinSet::new(),
        })
    }

    /// Waits for a signal to stop, or for the command `SHUTDOWN`.
    pub(crate) async fn stop_or(&mut self, shutdown: &CancellationToken) {
        shutdown.run_until_cancelled(self.stop()).await;
    }

    /// Waits for SIGTERM or SIGINT. SIGHUP does not stop a node: it also comes when the terminal
    /// closes or when a script rotates logs.
    pub(crate) async fn stop(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminated.recv() => break,
                _ = self.interrupted.recv() => break,
                _ = self.hung_up.recv() => {
                    info!("SIGHUP: reloading certificates and passwords. The log goes to standard error");
                    // In a task, because a disk that hangs must not keep the node from stopping.
                    match self.is_ready {
                        true => self.reloads.spawn(service_manager::reload().boxed()),
                        false => self.reloads.spawn(watched_files::read_again().boxed()),
                    };
                }
                Some(_) = self.reloads.join_next() => {}
            }
        }
        self.has_stopped = true;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::process::{Signal, getpid, kill_process};
    use tokio::runtime::Runtime;
    use tokio::time::timeout;

    use super::Signals;

    /// A node that restarts gets a new runtime. Tokio does not promise this.
    #[test]
    fn a_signal_between_two_runtimes_is_not_lost() {
        let mut signals = Runtime::new().unwrap().block_on(async { Signals::watch() }).unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        let stopped =
            Runtime::new().unwrap().block_on(async { timeout(Duration::from_secs(60), signals.stop()).await });
        assert!(stopped.is_ok() && signals.has_stopped);
    }
}
