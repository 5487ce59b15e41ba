//! Finds the leader of each shard, and follows changes of the members.
//!
//! Each node sends its [`Status`](crate::frame::Status) whenever that changes. So the proxy needs
//! no timeout for a leader that hangs: its successor says that there is a later term.

mod leaders;
mod reports;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

pub(crate) use self::leaders::{Leader, Leaders, Leadership, Route};
use self::reports::{LEARNED_COUNT_MAX, Report, Reports};
use crate::Proxy;
use crate::frame::{Hello, Malformed, ToProxy};
use crate::link::{Link, LinkError};

/// A node repeats its status every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Keeps the proxy's leaders up to date, for ever.
pub(crate) async fn run(proxy: &Arc<Proxy>) {
    let mut reports = Reports::new(&proxy.options.addresses);
    let (sender, mut arrivals) = mpsc::channel(LEARNED_COUNT_MAX);
    let mut tasks = JoinSet::new();
    let mut watched = BTreeMap::<String, AbortHandle>::new();
    let mut warnings = BTreeMap::new();
    loop {
        let wanted = reports.addresses();
        for (address, task) in watched.extract_if(.., |address, _| !wanted.contains(address)) {
            task.abort();
            warnings.remove(&address);
        }
        for address in wanted {
            let start = || tasks.spawn(watch(Arc::clone(proxy), address.clone(), sender.clone()));
            watched.entry(address.clone()).or_insert_with(start);
        }
        while let Some(ended) = tasks.try_join_next() {
            if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        }

        let (address, report) = arrivals.recv().await.expect("this task has a sender");
        if reports.add(address.clone(), report) {
            publish(proxy, reports.leaders());
        }
        let warning = reports.warning(&address);
        if warnings.insert(address.clone(), warning.clone()).flatten() != warning
            && let Some(problem) = warning
        {
            warn!(node = address, problem, "a node has a problem");
        }
    }
}

fn publish(proxy: &Proxy, now: Leaders) {
    proxy.leaders.send_if_modified(|before| {
        if *before == now {
            return false;
        }

        if now.shards.len() > 1 {
            for (shard, cluster) in &now.shards {
                if let Some(leadership) = now.by_cluster.get(cluster) {
                    log_change(Some(*shard), before.by_cluster.get(cluster), leadership);
                }
            }
        } else {
            log_change(None, Some(&before.any), &now.any);
        }
        *before = now;
        true
    });
}

fn log_change(shard: Option<u64>, before: Option<&Leadership>, now: &Leadership) {
    match (before, now) {
        _ if before == Some(now) => {}
        (_, Leadership::Known(Leader { address, cluster, term, .. })) => {
            info!(shard, address, cluster, term, "found the leader")
        }
        (_, Leadership::Refused(reason)) => warn!(shard, reason, "the cluster cannot be served"),
        (None | Some(Leadership::Unknown(_)), Leadership::Unknown(_)) => {}
        (_, Leadership::Unknown(_)) => info!(shard, "lost the leader: clients wait for the next one"),
    }
}

/// Reports each status at an address, and each failure.
async fn watch(proxy: Arc<Proxy>, address: String, reports: mpsc::Sender<(String, Report)>) {
    loop {
        let Err(error) = listen(&proxy, &address, &reports).await;
        // The receiver ends together with this task.
        let _ = reports.send((address.clone(), Err(error))).await;
        sleep(RETRY_PAUSE).await;
    }
}

async fn listen(
    proxy: &Proxy,
    address: &str,
    reports: &mpsc::Sender<(String, Report)>,
) -> Result<Infallible, LinkError> {
    let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "it does not answer");
    let hello = Hello::Discovery {
        login: proxy.dialer.login()?,
        serves_shards: proxy.options.serves_shards,
        follows_successors: false,
    };
    let mut link = timeout(SILENCE_MAX, Link::open(&*proxy.dialer, address, None, &hello)).await.map_err(silent)??;
    loop {
        let status = link.next(|frame| match frame {
            ToProxy::Status(status) => Ok(status),
            _ => Err(Malformed),
        });
        let status = timeout(SILENCE_MAX, status).await.map_err(silent)???;
        let _ = reports.send((address.to_owned(), Ok((status, link.endpoint)))).await;
    }
}
