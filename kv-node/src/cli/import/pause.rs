//! The pause of writes on Redis.
//!
//! It is short and is renewed, so it ends soon after the importer does, however that ends. Only a
//! cutover that has all writes makes it long.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};

use super::error::{Error, code_of};
use super::shards::Primary;
use super::source::Source;
use crate::cli::print_error;
use crate::cli::remote::client::{Client, ClientError};

const SHORT_MS: &str = "1500";
const RENEWAL_INTERVAL: Duration = Duration::from_millis(300);
/// Redis stays paused after a cutover, so that a forgotten client waits instead of losing writes.
const LONG_MS: &str = "86400000";
/// The exit status of a process that was interrupted.
const INTERRUPTED: i32 = 130;

/// Renews a short pause until it is dropped.
pub(super) struct ShortPause {
    stop: Option<Sender<()>>,
    renewing: Option<JoinHandle<()>>,
}

impl ShortPause {
    /// Pauses writes, for `time_max` at most. `None` if Redis refuses that.
    pub(super) fn begin(
        source: &Source,
        primaries: &[Primary],
        time_max: Duration,
    ) -> Result<Option<ShortPause>, Error> {
        let mut clients = primaries.iter().map(|one| source.connect(&one.server)).collect::<Result<Vec<_>, _>>()?;
        match pause(&mut clients, SHORT_MS) {
            Err(ClientError::Refused { text: refusal, .. }) if ["ERR", "NOPERM"].contains(&code_of(&refusal)) => {
                print_error(format_args!("cannot pause writes, so no client may write any more: {refusal}"));
                return Ok(None);
            }
            paused => paused?,
        }
        let (stop, stopped) = channel();
        let began = Instant::now();
        // If a renewal fails, the cutover notices the writes that follow.
        let renew = move || {
            while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && began.elapsed() < time_max
                && pause(&mut clients, SHORT_MS).is_ok()
            {}
        };
        Ok(Some(ShortPause { stop: Some(stop), renewing: Some(std::thread::spawn(renew)) }))
    }
}

impl Drop for ShortPause {
    fn drop(&mut self) {
        self.stop = None;
        self.renewing.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

fn pause<'a>(clients: impl IntoIterator<Item = &'a mut Client>, ms: &str) -> Result<(), ClientError> {
    clients.into_iter().try_for_each(|client| client.call(&["CLIENT", "PAUSE", ms, "WRITE"]).map(drop))
}

pub(super) fn pause_for_long(primaries: &mut [Primary]) -> Result<(), Error> {
    Ok(pause(primaries.iter_mut().map(|primary| &mut primary.client), LONG_MS)?)
}

/// Ends the long pause, with new connections. Returns whether all servers have done so.
pub(super) fn unpause(source: &Source, primaries: &[Primary]) -> bool {
    let unpause = |primary: &Primary| Ok::<_, Error>(source.connect(&primary.server)?.call(&["CLIENT", "UNPAUSE"])?);
    let failed = |primary: &&Primary| {
        let address = &primary.server.address;
        unpause(primary)
            .inspect_err(|error| print_error(format_args!("run CLIENT UNPAUSE on {address}: {error}")))
            .is_err()
    };
    primaries.iter().filter(failed).count() == 0
}

/// Ctrl-C and SIGTERM wait until the result is dropped.
pub(super) fn defer_signals() -> MutexGuard<'static, ()> {
    static DEFERRING: Mutex<()> = Mutex::new(());
    static LISTENING: LazyLock<()> = LazyLock::new(|| {
        // Without handlers the signals end the process at once, as `kill -9` does.
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() else { return };
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
        let [Ok(mut first), Ok(mut second)] = runtime.block_on(async { kinds.map(signal) }) else { return };
        std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::select! { _ = first.recv() => {}, _ = second.recv() => {} }
            });
            let _last = DEFERRING.lock();
            std::process::exit(INTERRUPTED);
        });
    });
    let guard = DEFERRING.lock().unwrap_or_else(PoisonError::into_inner);
    LazyLock::force(&LISTENING);
    guard
}
