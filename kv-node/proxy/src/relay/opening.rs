//! Opens the next link of a client.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Detach, End, closed_by_node, ended_by_node, new_hello};
use crate::Proxy;
use crate::bookmark::Bookmark;
use crate::discovery::{Leader, Leaders, Leadership, Route};
use crate::frame::{ClientHello, Hello, Malformed, ToProxy};
use crate::link::{Link, LinkError};

/// How long a node may take to attach a client.
const ATTACH_TIME_MAX: Duration = Duration::from_secs(10);
/// Most links to one leader that are being opened at a time. More would overflow its listen queue,
/// and their connections would then wait a second.
pub(crate) const OPENING_COUNT_MAX: usize = 256;

/// The links that are being opened, by their Raft cluster. Those to a frozen leader must not delay
/// those to another shard.
#[derive(Default)]
pub(crate) struct Openings(Mutex<BTreeMap<String, Arc<Queue>>>);

struct Queue {
    turns: Semaphore,
    /// How many links have been attached so far.
    attaches_count: AtomicU64,
}

impl Openings {
    fn to(&self, leader: &Leader) -> Arc<Queue> {
        let new = || Arc::new(Queue { turns: Semaphore::new(OPENING_COUNT_MAX), attaches_count: AtomicU64::new(0) });
        Arc::clone(self.0.lock().entry(leader.cluster.clone()).or_insert_with(new))
    }
}

/// Waits for a leader, and attaches the client to it. The pause ends early if the leader changes.
pub(super) async fn open_link(
    proxy: &Proxy,
    leaders: &mut watch::Receiver<Leaders>,
    route: &Route,
    hello: ClientHello,
    bookmark: &Bookmark,
    pause: Duration,
    deadline: Instant,
) -> Result<(Link, Leader), Detach> {
    if !pause.is_zero() {
        let before = leaders.borrow().on(route).clone();
        let _ = timeout(pause, leaders.wait_for(|now| *now.on(route) != before)).await;
    }
    let known = leaders.wait_for(|now| !matches!(now.on(route), Leadership::Unknown(_)));
    let _ = timeout_at(deadline, known).await;
    let leader = match leaders.borrow().on(route) {
        Leadership::Known(leader) => leader.clone(),
        Leadership::Refused(reason) => return Err(closed_by_node(reason)),
        Leadership::Unknown(reason) => return Err(io::Error::other(reason.clone()).into()),
    };

    let queue = proxy.openings.to(&leader);
    let attaching = async {
        // The wait for a turn is not the node's fault. If it counted, the end of a crowd would time
        // out together, and start over behind the others.
        let turn = queue.turns.acquire().await.expect("it is never closed");
        let attached = timeout(ATTACH_TIME_MAX, shake_hands(proxy, &leader, hello, bookmark, Some(turn))).await;
        attached.map_err(io::Error::from)?
    };
    // A leader that is frozen accepts connections, and answers nothing.
    let (link, term) = tokio::select! {
        attached = attaching => attached?,
        reason = await_loss(&queue, leaders, &leader, route.shard, deadline) => return Err(io::Error::other(reason).into()),
    };
    queue.attaches_count.fetch_add(1, Relaxed);
    Ok((link, Leader { term, ..leader }))
}

/// Returns why there is no point in waiting for this leader any longer.
async fn await_loss(
    queue: &Queue,
    leaders: &mut watch::Receiver<Leaders>,
    leader: &Leader,
    shard: Option<u64>,
    deadline: Instant,
) -> &'static str {
    let _ = timeout_at(deadline, leaders.wait_for(|now| now.replace(leader, shard))).await;

    // After its deadline, a client waits only while the queue moves.
    loop {
        let attaches_count = queue.attaches_count.load(Relaxed);
        let is_lost =
            |now: &Leaders| now.replace(leader, shard) || matches!(now.of(&leader.cluster), Leadership::Unknown(_));
        if timeout(ATTACH_TIME_MAX, leaders.wait_for(is_lost)).await.is_ok() {
            return "the leader has changed or is lost";
        }
        if queue.attaches_count.load(Relaxed) == attaches_count {
            return "the leader takes no new connections";
        }
    }
}

/// Attaches a client that does not exist, and leaves at once. An error says why that has failed.
pub(crate) async fn probe(proxy: &Proxy, leader: &Leader) -> Result<(), String> {
    match shake_hands(proxy, leader, new_hello(proxy, false), &Bookmark::new(), None).await {
        Ok(_) => Ok(()),
        Err(Detach::Lost(error)) => Err(error.to_string()),
        Err(Detach::End(End::Failed(_, reason) | End::Rejected(reason))) => Err(reason),
        Err(Detach::End(End::Ordinary)) => Err("it has closed the connection".to_owned()),
    }
}

/// Returns the link, and the term for which it is attached.
async fn shake_hands(
    proxy: &Proxy,
    leader: &Leader,
    hello: ClientHello,
    bookmark: &Bookmark,
    turn: Option<SemaphorePermit<'_>>,
) -> Result<(Link, u64), Detach> {
    let mut link = Link::open(&*proxy.dialer, &leader.address, leader.endpoint, &Hello::Client(hello)).await?;
    let mut answer = next_answer(&mut link, hello).await?;
    // The rest can wait for other clients, such as the one that gets the invalidations of this one.
    drop(turn);

    if answer.is_none() && hello.resumes {
        bookmark.send(&mut link).await?;
        answer = next_answer(&mut link, hello).await?;
    }
    let term = answer.ok_or(LinkError::Malformed(Malformed))?;
    Ok((link, term))
}

/// The term for which the node has attached the client, or `None` if it waits for the token.
async fn next_answer(link: &mut Link, hello: ClientHello) -> Result<Option<u64>, Detach> {
    let answer = link.next(|frame| match frame {
        ToProxy::Attached(term) => Ok(Some(term)),
        ToProxy::Ready => Ok(None),
        other => Err(ended_by_node(&other).unwrap_or(LinkError::Malformed(Malformed).into())),
    });
    match answer.await {
        // Other codes, such as `LOADING`, say that it is worth trying again.
        Err(LinkError::Refused(reply)) if !hello.resumes && reply.starts_with("ERR ") => {
            Err(Detach::End(End::Rejected(reply)))
        }
        answer => answer?,
    }
}
