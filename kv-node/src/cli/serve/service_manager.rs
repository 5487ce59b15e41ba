//! Tells systemd, or another service manager that started this process, when the node is ready,
//! reloads and stops (`Type=notify`). Without one, nothing is sent.

use std::path::Path;

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tokio::time::interval;
use tracing::warn;

use super::watched_files;

/// The shard whose unit reads a configuration with this name. The plain unit reads any other.
pub(in crate::cli) fn shard_of_config(name: &str) -> Option<u64> {
    name.strip_prefix("shard-")?.strip_suffix(".toml")?.parse().ok()
}

/// The unit that reads a configuration with this name.
pub(in crate::cli) fn unit_of_config(name: &str) -> String {
    shard_of_config(name).map_or("kv-node".to_owned(), |shard| format!("kv-node@{shard}"))
}

/// The command that starts the node of a configuration.
pub(in crate::cli) fn start_command(config: &Path) -> String {
    format!("sudo systemctl start {}", unit_of_config(&config.file_name().unwrap_or_default().to_string_lossy()))
}

/// Sends the text that `systemctl status` shows.
pub(crate) fn show(status: &str) {
    send(&[NotifyState::Status(status)]);
}

/// The node has read its data and takes clients. The other nodes need not run yet: they may be
/// started after this one.
pub(crate) fn ready(status: &str) {
    send(&[NotifyState::Ready, NotifyState::Status(status)]);
}

pub(crate) fn stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Reads certificates and passwords again. The service manager waits until that is done.
pub(crate) async fn reload() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => send(&[NotifyState::Reloading, now]),
        Err(error) => warn!(%error, "cannot read the clock for the service manager"),
    }
    watched_files::read_again().await;
    send(&[NotifyState::Ready]);
}

/// Tells the service manager that this process works, as often as it wants (`WatchdogSec=`). Like
/// `/livez`, this depends on no disk and no other node: a restart would not help against these.
pub(crate) async fn feed_watchdog() {
    let Some(limit) = watchdog_enabled().filter(|limit| !limit.is_zero()) else { return };
    let mut times = interval(limit / 3);
    loop {
        times.tick().await;
        send(&[NotifyState::Watchdog]);
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        warn!(%error, "cannot notify systemd (NOTIFY_SOCKET)");
    }
}
