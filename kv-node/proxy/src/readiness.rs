//! Finds out whether a new client would be served, by attaching one.
//!
//! Discovery cannot tell: its connections stay open while the leader is at its limit of clients,
//! after a certificate has expired, and behind a firewall that drops only new connections.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::discovery::{Leader, Leadership};
use crate::{Proxy, relay};

/// As long as discovery waits for a silent node.
const PROBE_TIME_MAX: Duration = Duration::from_secs(3);
/// A result is used for this long, so that frequent checks do not load the leader.
const RESULT_AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Readiness(Mutex<Option<Probed>>);

struct Probed {
    leader: Leader,
    at: Instant,
    problem: Option<String>,
}

impl Readiness {
    /// Why a new client would not be served now, if it would not.
    pub(crate) async fn problem(&self, proxy: &Proxy) -> Option<String> {
        let last = &mut *self.0.lock().await;
        // The clients of a single shard can do without its port.
        let shards = proxy.shards();
        let lacks_port = |shard: &&u64| !proxy.ports.borrow().contains_key(shard);
        if let Some(shard) = shards.iter().find(lacks_port).filter(|_| shards.len() > 1) {
            return Some(format!("shard {shard} has no port: see the log of the proxy"));
        }

        // One shard that is down must not take the clients of all others out of service.
        let leader = match &proxy.leaders.borrow().any {
            _ if proxy.stopping.is_cancelled() => return Some("the proxy is stopping".to_owned()),
            _ if proxy.clients.available_permits() == 0 => return Some("the proxy is at --max-clients".to_owned()),
            Leadership::Unknown(reason) | Leadership::Refused(reason) => return Some(reason.clone()),
            Leadership::Known(leader) => leader.clone(),
        };
        if let Some(last) = last.as_ref().filter(|last| last.leader == leader && last.at.elapsed() < RESULT_AGE_MAX) {
            return last.problem.clone();
        }

        let probed = timeout(PROBE_TIME_MAX, relay::probe(proxy, &leader)).await;
        let failure = probed.unwrap_or_else(|_| Err("it does not answer".to_owned())).err();
        let problem = failure.map(|failure| format!("the leader at {} takes no new client: {failure}", leader.address));
        last.insert(Probed { leader, at: Instant::now(), problem }).problem.clone()
    }
}
