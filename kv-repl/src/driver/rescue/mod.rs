//! The task of a halted node. It asks its peers until one has applied the entry, and then copies
//! that node's state. If one has skipped the entry, it does the same.
//!
//! The copy needs no majority that agrees on it, unlike that of a diverged node: two halted nodes
//! go on acknowledging entries, so the third one may have confirmed writes that only its state has.

pub(crate) mod calls;

use std::convert::Infallible;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kv_wal::fs::RealFs;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::{info, warn};

use self::calls::{Party, Verb};
use crate::Role;
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::halt::{DEATHS_MAX, Halting, Position, record};
use crate::driver::shared::Shared;
use crate::driver::traits::StateMachine;
use crate::types::{EntryId, Member, NodeId};

const ASK_INTERVAL: Duration = Duration::from_millis(250);
const FAILED_PAUSE: Duration = Duration::from_secs(5);

/// Makes a node halt at fatal entries. Returns its task.
pub(crate) fn start<S: StateMachine>(
    halting: Halting,
    shared: &Arc<Shared<S>>,
    core: &CoreSender,
) -> impl Future<Output = ()> + use<S> {
    let halting = shared.halting.get_or_init(|| Arc::new(halting)).clone();
    run(Party { shared: shared.clone(), halting, core: core.clone() })
}

/// Waits until the node halts, and ends when it restarts.
async fn run<S: StateMachine>(party: Party<S>) {
    party.halting.halted.notified().await;
    let entry = party.halting.halt().expect("the node has halted").entry;
    let reason = tokio::select! {
        reason = find_way_on(&party, entry) => reason,
        never = pass_leadership_on(&party, entry) => match never {},
    };
    party.restart_soon(reason);
}

/// Returns why the node has to restart.
async fn find_way_on<S: StateMachine>(party: &Party<S>, entry: EntryId) -> String {
    // A leader may have sent it a checkpoint.
    while party.shared.applied() < entry.index {
        let members = party.members();
        let has_pledged = party.halting.has_pledged();
        let peers = members.iter().filter(|member| member.id != party.halting.me.id);
        let reports = join_all(peers.map(|peer| party.ask(peer.id, Verb::Ask, entry))).await;
        let find = |position| reports.iter().flatten().find(|report| report.position == position);
        if has_pledged && find(Position::Skipped).is_some() {
            party.ask(party.halting.me.id, Verb::Decide, entry).await;
        } else if let Some(peer) = find(Position::Applied).map(|report| report.from).filter(|_| party.halting.may_copy)
        {
            match copy_state(party, peer.id, entry, has_pledged && !members.contains(&peer)).await {
                Ok(()) => break,
                Err(error) => warn!(peer = %peer.id, %error, "could not copy the state of a peer; will retry"),
            }
            sleep(FAILED_PAUSE).await;
        } else if let Some(report) = find(Position::Passed).filter(|one| has_pledged && members.contains(&one.from)) {
            match party.on_disk(Halting::revoke_pledge).await {
                Ok(()) => {
                    return format!("restarting, because node {} cannot skip entry {}", report.from.id, entry.index);
                }
                Err(error) => warn!(%error, "could not revoke the promise to skip an entry; will retry"),
            }
        }
        sleep(ASK_INTERVAL).await;
    }
    format!("restarting with the state of a node that has applied entry {}", entry.index)
}

/// A halted leader takes no writes, so any voter that has not halted is a better one.
async fn pass_leadership_on<S: StateMachine>(party: &Party<S>, entry: EntryId) -> Infallible {
    loop {
        for peer in party.members().into_iter().filter(|member| member.id != party.halting.me.id) {
            if party.shared.core.borrow().role != Role::Leader || party.halting.has_pledged() {
                break;
            }
            let position = party.ask(peer.id, Verb::Ask, entry).await.map(|report| report.position);
            if matches!(position, None | Some(Position::Applied | Position::Before)) {
                let (reply, ended) = oneshot::channel();
                party.core.tell(NodeEvent::Transfer { to: Some(peer.id), reply });
                // If it fails, the next peer is tried.
                let _ = ended.await;
            }
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Stores a checkpoint of the peer. The next start verifies and loads it.
async fn copy_state<S: StateMachine>(
    party: &Party<S>,
    peer: NodeId,
    entry: EntryId,
    may_follow_skip: bool,
) -> io::Result<()> {
    let no_answer = || io::Error::other("it did not answer");
    let (last, file_bytes) = party.open_checkpoint(peer, entry).await.ok_or_else(no_answer)?;
    // The peer may have joined after a skip, which drops entries of the same term only.
    if may_follow_skip && last.term <= entry.term {
        return Err(io::Error::other("its state has no entry of a later term yet"));
    }
    info!(%peer, %last, file_bytes, "copying the state of a peer that has applied the entry");
    let mut file = party.on_disk(|halting| checkpoints_of(halting).create()).await?;
    let mut offset = 0;
    while offset < file_bytes {
        let piece = party.call(peer, Verb::Read, last, offset).await.ok_or_else(no_answer)?;
        offset += piece.len() as u64;
        file = party.on_disk(move |_| file.write_all(&piece).map(|()| file)).await?;
    }
    party.on_disk(move |halting| record::write_copy(&halting.dir, halting.me, last, 0)).await?;
    party.on_disk(move |halting| file.publish(&checkpoints_of(halting).path(last))).await
}

/// Removes the checkpoint that was copied from a peer, if two processes have died while loading it.
/// A halted node is of more use than one that cannot start.
pub(crate) fn before_load(dir: &Path, me: Member, checkpoints: &CheckpointDir) -> io::Result<()> {
    let Some((last, loads_count)) = record::read_copy(dir, me) else { return Ok(()) };
    if loads_count >= DEATHS_MAX && checkpoints.list()?.contains(&last) {
        warn!(%last, "this node has died twice while loading the state of a peer; give it more memory, and restart it");
        std::fs::remove_file(checkpoints.path(last))?;
    }
    record::write_copy(dir, me, last, loads_count + 1)
}

fn checkpoints_of(halting: &Halting) -> CheckpointDir {
    CheckpointDir::for_reading(&halting.dir, Arc::new(RealFs))
}
