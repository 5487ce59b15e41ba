//! The paused clock on which sessions run in tests.
//!
//! Time passes only while no session and no client has anything to do, so a busy machine fires no
//! timer early. Tokio alone would then jump to the next timer, also while the replica or the
//! executor works on another thread. So the clock moves in ticks, never faster than real time.

use std::cell::RefCell;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};

const TICK: Duration = Duration::from_millis(4);
/// Tokio rounds each timer up by at most this.
const ROUNDING: Duration = Duration::from_millis(1);

thread_local! {
    /// Alive as long as the runtime of this thread has a paused clock.
    static TICKER: RefCell<Weak<()>> = const { RefCell::new(Weak::new()) };
}

/// Pauses the clock of this runtime, unless it is paused already or has several threads.
pub(crate) fn pause_clock() {
    if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread || TICKER.with_borrow(Weak::strong_count) > 0
    {
        return;
    }
    let ticker = Arc::new(());
    TICKER.set(Arc::downgrade(&ticker));

    tokio::time::pause();
    tokio::spawn(async move {
        let _ticker = ticker;
        loop {
            // The clock stands still while a blocking task runs. This one ends with the runtime.
            let (_running, ended) = mpsc::channel::<()>();
            let _ = tokio::task::spawn_blocking(move || ended.recv_timeout(TICK + ROUNDING)).await;
            tokio::time::sleep(TICK).await;
        }
    });
}
