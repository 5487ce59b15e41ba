//! `CLIENT PAUSE`: lets the requests of all clients of this node wait for a while.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Which requests wait. The greater one includes the lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Paused {
    Writes,
    Everything,
}

/// The pause that is in force, if any.
pub(crate) struct Pause {
    /// Whether there is one, as far as it is known without a look at the clock. All that a request
    /// reads while nothing is paused.
    is_set: AtomicBool,
    until: watch::Sender<Option<(Paused, Instant)>>,
}

impl Default for Pause {
    fn default() -> Self {
        Pause { is_set: AtomicBool::new(false), until: watch::Sender::new(None) }
    }
}

impl Pause {
    /// Begins a pause. If there is one, the longer and stricter parts of both count.
    pub(crate) fn begin(&self, what: Paused, until: Instant) {
        let (what, until) = self.present().map_or((what, until), |(old, end)| (what.max(old), until.max(end)));
        self.set(|present| *present = Some((what, until)));
    }

    pub(crate) fn end(&self) {
        self.set(|present| *present = None);
    }

    fn set(&self, change: impl FnOnce(&mut Option<(Paused, Instant)>)) {
        self.until.send_modify(|present| {
            change(present);
            self.is_set.store(present.is_some(), Relaxed);
        });
    }

    /// What is paused now.
    pub(crate) fn paused(&self) -> Option<Paused> {
        if !self.is_set.load(Relaxed) {
            return None;
        }
        let present = self.present();
        if present.is_none() {
            self.set(|present| *present = present.filter(|(_, until)| *until > Instant::now()));
        }
        present.map(|(what, _)| what)
    }

    fn present(&self) -> Option<(Paused, Instant)> {
        self.until.borrow().filter(|(_, until)| *until > Instant::now())
    }

    /// Waits until the pause ends or changes.
    pub(crate) async fn changed(&self) {
        let mut changes = self.until.subscribe();
        if let Some((_, until)) = self.present() {
            // The result does not matter: the caller looks again.
            let _ = timeout_at(until, changes.changed()).await;
        }
    }
}
