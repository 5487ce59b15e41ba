//! Finds the leader, and follows changes of the members.
//!
//! Each node sends its [`Status`] whenever that changes. So the proxy needs no timeout for a leader
//! that hangs: its successor says that there is a later term.
//!
//! An address may lead to another cluster by mistake. The proxy keeps to one cluster, which only
//! the addresses of its options decide:
//!
//! | it has chosen | it chooses a cluster if |
//! |---|---|
//! | none | most addresses lead to it, or all have been tried and none leads to another |
//! | another | most addresses lead to it, as after a restore |

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::Proxy;
use crate::frame::{Hello, Malformed, Status, ToProxy};
use crate::link::{Link, LinkError};

/// A node repeats its status every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Most addresses that are learned from the nodes.
const LEARNED_COUNT_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) address: String,
    /// Where discovery has reached it.
    pub(crate) endpoint: Option<SocketAddr>,
    pub(crate) cluster: String,
    pub(crate) term: u64,
}

/// What the proxy knows of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    Known(Leader),
    /// There may be one soon. This says why there is none now.
    Unknown(String),
    /// The cluster cannot be served through a proxy, for this reason.
    Refused(String),
}

impl Leadership {
    /// Whether the links to this leader have to move.
    pub(crate) fn replaces(&self, earlier: &Leader) -> bool {
        match self {
            Leadership::Known(now) => now.term > earlier.term || now.cluster != earlier.cluster,
            Leadership::Unknown(_) => false,
            Leadership::Refused(_) => true,
        }
    }
}

/// The last status at an address and the endpoint that has sent it, or why there is none.
type Report = Result<(Status, Option<SocketAddr>), LinkError>;

/// What the nodes have said.
struct Reports {
    configured: BTreeSet<String>,
    /// The members of the chosen cluster, as its last leader has named them.
    learned: BTreeSet<String>,
    by_address: BTreeMap<String, Report>,
    cluster: Option<String>,
}

impl Reports {
    fn new(addresses: &[String]) -> Reports {
        let configured = addresses.iter().cloned().collect();
        Reports { configured, learned: BTreeSet::new(), by_address: BTreeMap::new(), cluster: None }
    }

    fn addresses(&self) -> impl Iterator<Item = &String> {
        self.configured.union(&self.learned)
    }

    fn add(&mut self, address: String, report: Report) {
        self.by_address.insert(address, report);
        if let Some(cluster) = self.choose_cluster().filter(|cluster| self.cluster.as_ref() != Some(cluster)) {
            self.cluster = Some(cluster);
            self.learned.clear();
        }

        // Only a leader knows that a member has left. Without one, any node may name the next, and
        // so may a node of a later term than the leader's.
        let leader = self.leader().map(|(_, status)| status);
        let is_informed = |status: &&Status| leader.is_none_or(|leader| status.term > leader.term);
        let informed = self.members().map(|(_, status)| status).filter(is_informed).chain(leader);
        let named = informed.flat_map(|status| [&status.address].into_iter().chain(&status.members));
        let kept = self.learned.iter().filter(|_| leader.is_none());
        let members: BTreeSet<String> = named.chain(kept).filter(|address| !address.is_empty()).cloned().collect();
        self.learned = members.into_iter().take(LEARNED_COUNT_MAX).collect();
        self.by_address.retain(|address, _| self.configured.contains(address) || self.learned.contains(address));
    }

    /// How many configured addresses lead to each cluster.
    fn votes(&self) -> BTreeMap<&str, usize> {
        let mut votes = BTreeMap::new();
        for (status, _) in self.configured.iter().filter_map(|address| self.by_address.get(address)?.as_ref().ok()) {
            if !status.cluster.is_empty() {
                *votes.entry(&*status.cluster).or_default() += 1;
            }
        }
        votes
    }

    fn choose_cluster(&self) -> Option<String> {
        let votes = self.votes();
        let are_all_tried = self.configured.iter().all(|address| self.by_address.contains_key(address));
        let is_only_one = self.cluster.is_none() && are_all_tried && votes.len() == 1;
        let chosen = votes.into_iter().find(|(_, count)| is_only_one || 2 * count > self.configured.len());
        chosen.map(|(cluster, _)| cluster.to_owned())
    }

    /// The nodes of the chosen cluster that answer.
    fn members(&self) -> impl Iterator<Item = (&String, &Status)> {
        let answering =
            self.by_address.iter().filter_map(|(address, report)| Some((address, &report.as_ref().ok()?.0)));
        answering.filter(|(_, status)| self.cluster.as_ref() == Some(&status.cluster))
    }

    /// A node's own address is preferred, because another one may be that of a load balancer.
    fn leader(&self) -> Option<(&String, &Status)> {
        let leaders = self.members().filter(|(_, status)| status.leads);
        // Without a login, the leader's own address stands among the members.
        let is_own = |address: &String, status: &Status| *address == status.address || status.members.contains(address);
        leaders.max_by_key(|(address, status)| (status.term, is_own(address, status)))
    }

    fn leadership(&self) -> Leadership {
        match self.leader() {
            Some((_, status)) if !status.refusal.is_empty() => Leadership::Refused(status.refusal.clone()),
            Some((address, status)) => Leadership::Known(Leader {
                address: address.clone(),
                endpoint: self.by_address[address].as_ref().ok().and_then(|(_, endpoint)| *endpoint),
                cluster: status.cluster.clone(),
                term: status.term,
            }),
            None => self.without_leader(),
        }
    }

    fn without_leader(&self) -> Leadership {
        // Clients would wait in vain. A single node may be the first one of a change to TLS.
        let requires_tls =
            |address: &&String| matches!(self.by_address.get(*address), Some(Err(LinkError::RequiresTls)));
        if 2 * self.configured.iter().filter(requires_tls).count() > self.configured.len() {
            return Leadership::Refused(LinkError::RequiresTls.to_string());
        }

        let mut refusals = self.by_address.values().flatten().map(|(status, _)| &status.refusal);
        if self.cluster.is_none() && self.votes().len() > 1 {
            // The shards of a divided cluster are different clusters too.
            let mistake = "the addresses in --addr belong to different clusters";
            return match refusals.find(|refusal| !refusal.is_empty()) {
                Some(refusal) => Leadership::Refused(refusal.clone()),
                None => Leadership::Unknown(mistake.to_owned()),
            };
        }

        let failures = self.by_address.iter().filter_map(|(address, report)| Some((address, report.as_ref().err()?)));
        let failures: String = failures.map(|(address, failure)| format!("; {address}: {failure}")).collect();
        Leadership::Unknown(format!("no node that answers is the leader{failures}"))
    }

    /// What an operator should know about an address.
    fn warning(&self, report: &Report) -> Option<String> {
        let status = match report {
            Ok((status, _)) => status,
            Err(failure) => return Some(failure.to_string()),
        };
        if !status.cluster.is_empty() && self.cluster.as_ref().is_some_and(|chosen| *chosen != status.cluster) {
            Some("it belongs to another cluster, and is ignored".to_owned())
        } else if status.address.is_empty() {
            Some("it names the members only after a login with --password-file, so keep --addr up to date".to_owned())
        } else {
            None
        }
    }
}

/// Keeps the proxy's leadership up to date, for ever.
pub(crate) async fn run(proxy: &Arc<Proxy>) {
    let mut reports = Reports::new(&proxy.options.addresses);
    let (sender, mut arrivals) = mpsc::channel(LEARNED_COUNT_MAX);
    let mut tasks = JoinSet::new();
    let mut watched = BTreeMap::<String, AbortHandle>::new();
    let mut warnings = BTreeMap::new();
    loop {
        let wanted: BTreeSet<&String> = reports.addresses().collect();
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
        let warning = reports.warning(&report);
        if warnings.insert(address.clone(), warning.clone()).flatten() != warning
            && let Some(problem) = warning
        {
            warn!(node = address, problem, "a node has a problem");
        }
        reports.add(address, report);
        publish(proxy, reports.leadership());
    }
}

fn publish(proxy: &Proxy, now: Leadership) {
    proxy.leadership.send_if_modified(|before| {
        if *before == now {
            return false;
        }
        match (&*before, &now) {
            (_, Leadership::Known(Leader { address, cluster, term, .. })) => {
                info!(address, cluster, term, "found the leader")
            }
            (_, Leadership::Refused(reason)) => warn!(reason, "the cluster cannot be served"),
            (Leadership::Unknown(_), Leadership::Unknown(_)) => {}
            (_, Leadership::Unknown(_)) => info!("lost the leader: clients wait for the next one"),
        }
        *before = now;
        true
    });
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
    let hello = Hello::Discovery(proxy.dialer.login()?);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn status(cluster: &str, term: u64, leads: bool) -> Report {
        Ok((Status { cluster: cluster.into(), term, leads, ..Status::default() }, None))
    }

    fn naming(report: Report, address: &str, members: &[&str]) -> Report {
        let members = members.iter().map(|member| member.to_string()).collect();
        report.map(|(status, endpoint)| (Status { address: address.into(), members, ..status }, endpoint))
    }

    fn down() -> Report {
        Err(io::Error::other("down").into())
    }

    /// The address of the leader after each report.
    fn leaders(reports: &mut Reports, arrivals: Vec<(&str, Report)>) -> Vec<String> {
        let after = |(address, report): (&str, Report)| {
            reports.add(address.to_owned(), report);
            if let Leadership::Known(leader) = reports.leadership() { leader.address } else { "-".to_owned() }
        };
        arrivals.into_iter().map(after).collect()
    }

    fn three() -> Reports {
        Reports::new(&["a", "b", "c"].map(String::from))
    }

    #[test]
    fn a_later_leader_replaces_one_that_is_silent() {
        let arrivals = vec![("a", status("x", 1, true)), ("b", status("x", 1, false)), ("c", status("x", 2, true))];
        assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "c"]);
    }

    #[test]
    fn a_wrong_address_is_never_used_even_if_it_answers_first_or_alone() {
        let arrivals = vec![
            ("a", status("wrong", 9, true)),
            ("b", status("x", 1, true)),
            ("c", status("x", 1, false)),
            ("b", down()),
            ("c", down()),
        ];
        assert_eq!(leaders(&mut three(), arrivals), ["-", "-", "b", "-", "-"]);
    }

    #[test]
    fn a_restored_cluster_is_followed_once_most_addresses_lead_to_it() {
        let arrivals = vec![
            ("a", status("x", 5, true)),
            ("b", status("x", 5, false)),
            ("a", status("restored", 1, true)),
            ("b", status("restored", 1, false)),
        ];
        assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "-", "a"]);
    }

    #[test]
    fn members_are_learned_and_forgotten() {
        let mut reports = Reports::new(&["a".to_owned()]);
        let arrivals = vec![
            ("a", naming(status("x", 1, false), "a", &["b", "c"])),
            ("b", naming(status("x", 1, true), "b", &["d"])),
        ];
        assert_eq!(leaders(&mut reports, arrivals), ["-", "b"]);
        assert_eq!(reports.addresses().collect::<Vec<_>>(), ["a", "b", "d"]);
    }

    #[test]
    fn without_a_login_a_follower_leads_to_the_successor_of_a_silent_leader() {
        let arrivals = vec![
            ("a", naming(status("x", 1, true), "", &["a"])),
            ("b", naming(status("x", 2, false), "", &["d"])),
            ("d", naming(status("x", 2, true), "", &["d"])),
            ("a", down()),
        ];
        assert_eq!(leaders(&mut three(), arrivals), ["-", "a", "d", "d"]);
    }

    #[test]
    fn clients_are_refused_once_most_nodes_require_tls() {
        let mut reports = three();
        for (address, is_refused) in [("a", false), ("b", true)] {
            reports.add(address.to_owned(), Err(LinkError::RequiresTls));
            assert_eq!(matches!(reports.leadership(), Leadership::Refused(_)), is_refused);
        }
    }
}
