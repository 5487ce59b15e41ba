//! Proves logins in the background, so that an idle connection survives a change of its password.
//!
//! A login is checked against the users that the node knows, which may be outdated. One read
//! barrier shows for all logins before it which users were in force.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::users::Access;
use crate::users::rules::Rules;

/// Time between two attempts while there is no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The users after a barrier that began after a login.
pub(super) type Round = Arc<OnceLock<Arc<Rules>>>;

#[derive(Debug, Default)]
pub(crate) struct LoginChecks {
    /// The round whose barrier has not begun.
    next: Mutex<Round>,
    wanted: Notify,
}

impl LoginChecks {
    /// The round for a login that happens now.
    pub(super) fn request(&self) -> Round {
        let round = Arc::clone(&self.next.lock());
        self.wanted.notify_one();
        round
    }
}

impl Access {
    /// Runs the rounds that logins request. It never returns. A shard does not `know_users` until
    /// it has asked the others for their changes.
    pub(crate) async fn prove_logins(&self, knows_users: impl Fn() -> bool) {
        loop {
            self.login_checks.wanted.notified().await;
            let round = std::mem::take(&mut *self.login_checks.next.lock());
            // Until no login waits for it any more.
            while Arc::strong_count(&round) > 1 {
                if self.replication.backend.barrier().await.is_ok() && knows_users() {
                    round.get_or_init(|| self.reload_rules());
                    break;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
