//! Opens the next link of a client.

use std::io;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Detach, closed_by_node};
use crate::Proxy;
use crate::checkpoint::Checkpoint;
use crate::discovery::{Leader, Leadership};
use crate::frame::{ClientHello, Hello, Malformed, ToProxy};
use crate::link::{Link, malformed};

/// How long a node may take to attach a client.
const ATTACH_TIME_MAX: Duration = Duration::from_secs(10);

/// Waits for a leader, and attaches the client to it. The pause ends early if the leader changes.
pub(super) async fn open_link(
    proxy: &Proxy,
    leadership: &mut watch::Receiver<Leadership>,
    hello: ClientHello,
    checkpoint: &Checkpoint,
    pause: Duration,
    deadline: Instant,
) -> Result<(Link, Leader), Detach> {
    if !pause.is_zero() {
        let _ = timeout(pause, leadership.changed()).await;
    }
    let known = leadership.wait_for(|now| !matches!(now, Leadership::Unknown(_)));
    let _ = timeout_at(deadline, known).await;
    let leader = match &*leadership.borrow_and_update() {
        Leadership::Known(leader) => leader.clone(),
        Leadership::Refused(reason) => return Err(closed_by_node(reason)),
        Leadership::Unknown(reason) => return Err(io::Error::other(reason.clone()).into()),
    };

    // A leader that is frozen accepts connections, and answers nothing.
    let attached = tokio::select! {
        attached = timeout(ATTACH_TIME_MAX, shake_hands(proxy, &leader, hello, checkpoint)) => attached,
        _ = leadership.wait_for(|now| now.replaces(&leader)) => return Err(io::Error::other("there is a later leader").into()),
    };
    let (link, term) = attached.map_err(io::Error::from)??;
    Ok((link, Leader { term, ..leader }))
}

/// Returns the link, and the term for which it is attached.
async fn shake_hands(
    proxy: &Proxy,
    leader: &Leader,
    hello: ClientHello,
    checkpoint: &Checkpoint,
) -> Result<(Link, u64), Detach> {
    let mut permit = Some(proxy.opening.acquire().await);
    let mut link = Link::open(&*proxy.dialer, &leader.address, &Hello::Client(hello)).await?;
    loop {
        let term = link.next(|frame| match frame {
            ToProxy::Attached(term) => Ok(Some(term)),
            ToProxy::Ready if permit.take().is_some() && hello.resumes => Ok(None),
            ToProxy::Move => Err(Detach::Lost(io::Error::other("the node cannot serve it now"))),
            ToProxy::Close(reason) => Err(closed_by_node(reason)),
            _ => Err(Detach::Lost(malformed(Malformed))),
        });
        match term.await?? {
            Some(term) => return Ok((link, term)),
            None => checkpoint.encode(&mut link.unsent),
        }
    }
}
