//! Finds the leader of each shard, and follows changes of the members.
//!
//! Each node sends its [`Status`] whenever that changes. So the proxy needs
//! no timeout for a leader that hangs: its successor says that there is a later term.

mod leaders;
mod reports;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

pub(crate) use self::leaders::{Leader, Leaders, Leadership, Route};
use self::reports::{LEARNED_COUNT_MAX, PassedOver, Report, Reports};
use crate::Proxy;
use crate::frame::{Hello, Malformed, Status, ToNode, ToProxy};
use crate::link::{Link, LinkError};

/// A node repeats its status every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Keeps the proxy's leaders up to date, for ever.
pub(crate) async fn run(proxy: &Arc<Proxy>) {
    let mut reports = Reports::new(&proxy.options.addresses);
    let (sender, mut arrivals) = mpsc::channel(LEARNED_COUNT_MAX);
    let passed_over = watch::Sender::new(PassedOver::new());
    let mut tasks = JoinSet::new();
    let mut watched = BTreeMap::<String, AbortHandle>::new();
    let mut warnings = BTreeMap::new();
    let has_login = !proxy.dialer.login().is_ok_and(|login| login.passwords.is_empty());
    loop {
        let wanted = reports.addresses();
        for (address, task) in watched.extract_if(.., |address, _| !wanted.contains(address)) {
            task.abort();
            warnings.remove(&address);
        }
        for address in wanted {
            let start = || {
                let watcher = Watcher {
                    proxy: Arc::clone(proxy),
                    address: address.clone(),
                    reports: sender.clone(),
                    passed_over: passed_over.subscribe(),
                };
                tasks.spawn(watcher.run())
            };
            watched.entry(address.clone()).or_insert_with(start);
        }
        while let Some(ended) = tasks.try_join_next() {
            if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        }

        let (address, report) = arrivals.recv().await.expect("this task has a sender");
        if reports.add(address.clone(), report, Instant::now()) {
            publish(proxy, reports.leaders());
            let now = reports.passed_over();
            if *passed_over.borrow() != now {
                passed_over.send_replace(now);
            }
        }
        let warning = reports.warning(&address, has_login);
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
struct Watcher {
    proxy: Arc<Proxy>,
    address: String,
    reports: mpsc::Sender<(String, Report)>,
    passed_over: watch::Receiver<PassedOver>,
}

impl Watcher {
    async fn run(mut self) {
        loop {
            let Err(mut error) = self.listen(true).await;
            // A node of 0.1.6 knows only the hello without successors.
            if error.is_unknown_hello() {
                let Err(again) = self.listen(false).await;
                error = again;
            }
            // The receiver ends together with this task.
            let _ = self.reports.send((self.address.clone(), Err(error))).await;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn listen(&mut self, follows_successors: bool) -> Result<Infallible, LinkError> {
        let Proxy { dialer, options, .. } = &*self.proxy;
        let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "it does not answer");
        let hello =
            Hello::Discovery { login: dialer.login()?, serves_shards: options.serves_shards, follows_successors };
        let mut link =
            timeout(SILENCE_MAX, Link::open(&**dialer, &self.address, None, &hello)).await.map_err(silent)??;

        // A node closes the link at a frame that it does not know.
        let mut takes_frames = false;
        let mut deadline = Instant::now() + SILENCE_MAX;
        self.passed_over.mark_changed();
        loop {
            tokio::select! {
                status = timeout_at(deadline, next_status(&mut link)) => {
                    let status = status.map_err(silent)??;
                    takes_frames = status.predecessors.is_some();
                    let _ = self.reports.send((self.address.clone(), Ok((status, link.endpoint)))).await;
                    deadline = Instant::now() + SILENCE_MAX;
                }
                Ok(()) = self.passed_over.changed(), if takes_frames => {
                    let cluster = self.passed_over.borrow_and_update().get(&self.address).cloned().unwrap_or_default();
                    link.put(ToNode::KeepsTo(cluster.as_bytes()));
                }
            }
        }
    }
}

/// It can be cancelled, because the link keeps what was sent and received so far.
async fn next_status(link: &mut Link) -> Result<Status, LinkError> {
    let status = link.next(|frame| match frame {
        ToProxy::Status(status) => Ok(status),
        _ => Err(Malformed),
    });
    Ok(status.await??)
}
