//! What nodes ask each other about a fatal entry. These are calls between programs, with a prefix
//! that keeps them from the program.
//!
//! ```text
//! call := "\xffkv-repl halt 1"  verb:u8  term  index  offset
//!
//! answer to Ask, Pledge, Decide := position:u8  n x (node  incarnation)    itself, then the members
//! answer to Checkpoint          := term  index  bytes                      of a new checkpoint
//! answer to Read                := the bytes of that file from the offset on
//! ```
//!
//! Numbers are little-endian `u64`. A failure answers with no bytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::checkpoints_of;
use crate::driver::events::{CoreSender, NodeEvent, ProgramCall};
use crate::driver::halt::{Halting, Position};
use crate::driver::shared::Shared;
use crate::driver::traits::StateMachine;
use crate::types::{EntryId, Incarnation, Index, Member, NodeId, Term};

const PREFIX: &[u8] = b"\xffkv-repl halt 1";
const PIECE_BYTES: u64 = 1 << 20;
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
const CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(3600);
/// A node restarts this long after it has decided to, so that its answer can leave.
const RESTART_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Ask,
    Pledge,
    /// All members have pledged.
    Decide,
    Checkpoint,
    Read,
}

pub(crate) struct Report {
    pub(crate) position: Position,
    pub(crate) from: Member,
    pub(crate) members: Vec<Member>,
}

/// A node's means to ask and to answer.
pub(crate) struct Party<S: StateMachine> {
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) halting: Arc<Halting>,
    pub(crate) core: CoreSender,
}

pub(crate) fn is_call(request: &[u8]) -> bool {
    request.starts_with(PREFIX)
}

impl<S: StateMachine> Party<S> {
    /// `None` if the node does not halt at fatal entries.
    pub(crate) fn of(shared: &Arc<Shared<S>>, core: &CoreSender) -> Option<Party<S>> {
        Some(Party { halting: shared.halting.get()?.clone(), shared: shared.clone(), core: core.clone() })
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        self.shared.core.borrow().configuration.members().collect()
    }

    /// `None` if the node cannot be asked.
    pub(crate) async fn ask(&self, node: NodeId, verb: Verb, entry: EntryId) -> Option<Report> {
        use Position::*;
        let mut answer = self.call(node, verb, entry, 0).await?;
        let position =
            *[Before, Halted, Pledged, Skipped, Applied, Passed].get(usize::from(answer.try_get_u8().ok()?))?;
        let mut member = || {
            Some(Member::new(
                NodeId::new(answer.try_get_u64_le().ok()?),
                Incarnation::new(answer.try_get_u64_le().ok()?),
            ))
        };
        Some(Report { position, from: member()?, members: std::iter::from_fn(member).collect() })
    }

    /// Has a node write a checkpoint that contains `entry`. Returns its last entry and its size.
    pub(super) async fn open_checkpoint(&self, node: NodeId, entry: EntryId) -> Option<(EntryId, u64)> {
        let mut answer = self.call(node, Verb::Checkpoint, entry, 0).await?;
        Some((take_id(&mut answer)?, answer.try_get_u64_le().ok()?))
    }

    pub(super) async fn call(&self, to: NodeId, verb: Verb, entry: EntryId, offset: u64) -> Option<Bytes> {
        let request = [PREFIX, &[verb as u8], &numbers([entry.term.get(), entry.index.get(), offset])].concat().into();
        let (reply, answer) = oneshot::channel();
        self.core.tell(NodeEvent::Call(ProgramCall { to, request, reply }));
        let within = if verb == Verb::Checkpoint { CHECKPOINT_TIME_MAX } else { ANSWER_TIME_MAX };
        timeout(within, answer).await.ok()?.ok()?.ok().filter(|answer| !answer.is_empty())
    }

    /// Answers a request for which [`is_call`] holds.
    pub(crate) async fn answer(self, from: NodeId, mut request: Bytes) -> Bytes {
        request.advance(PREFIX.len());
        let verbs = [Verb::Ask, Verb::Pledge, Verb::Decide, Verb::Checkpoint, Verb::Read];
        let verb = request.try_get_u8().ok().and_then(|verb| verbs.get(usize::from(verb)).copied());
        let (Some(verb), Some(entry), Ok(offset)) = (verb, take_id(&mut request), request.try_get_u64_le()) else {
            return Bytes::new();
        };
        let answer = match verb {
            Verb::Ask | Verb::Pledge | Verb::Decide => self.report(verb, entry).await,
            Verb::Checkpoint => self.write_checkpoint(from, entry).await,
            Verb::Read => self.on_disk(move |halting| read_piece(halting, from, offset)).await,
        };
        answer
            .inspect_err(|error| warn!(%from, ?verb, %error, "could not answer a halted node"))
            .unwrap_or_default()
            .into()
    }

    async fn report(&self, verb: Verb, entry: EntryId) -> io::Result<Vec<u8>> {
        // Such a log cannot be rewritten, nor repaired once the peers have pledged.
        let is_damaged = self.shared.core.borrow().is_damaged;
        if verb == Verb::Pledge && !is_damaged && self.on_disk(move |halting| halting.pledge(entry)).await? {
            let (reply, withdrawn) = oneshot::channel();
            self.core.tell(NodeEvent::Withdraw(reply));
            withdrawn.await.map_err(io::Error::other)?;
        }
        if verb == Verb::Decide && self.on_disk(move |halting| halting.decide(entry)).await? {
            self.restart_soon(format!("restarting to skip entry {}", entry.index));
        }
        let has_applied = self.shared.applied() >= entry.index && self.shared.may_serve();
        let position = self.on_disk(move |halting| Ok(halting.position(entry, has_applied, is_damaged))).await?;
        let members = [self.halting.me].into_iter().chain(self.members());
        Ok([vec![position as u8], numbers(members.flat_map(|one| [one.id.get(), one.incarnation.get()]))].concat())
    }

    async fn write_checkpoint(&self, peer: NodeId, entry: EntryId) -> io::Result<Vec<u8>> {
        let (reply, written) = oneshot::channel();
        self.core.tell(NodeEvent::AskedCheckpoint(reply));
        written.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
        let last = *self.shared.checkpoint.lock();
        let is_sound = self.shared.may_serve();
        if last.index < entry.index || !is_sound {
            return Err(io::Error::other("this node has no sound state with that entry"));
        }
        self.on_disk(move |halting| {
            let file = File::open(checkpoints_of(halting).path(last))?;
            let answer = numbers([last.term.get(), last.index.get(), file.metadata()?.len()]);
            halting.copied.lock().insert(peer, file);
            Ok(answer)
        })
        .await
    }

    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Halting) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let halting = self.halting.clone();
        spawn_blocking(move || work(&halting)).await?
    }

    /// Stops the node, which the program [opens again](crate::health::Health::starts_again).
    pub(super) fn restart_soon(&self, reason: String) {
        let core = self.core.clone();
        self.shared.starts_again.store(true, Ordering::Release);
        tokio::spawn(async move {
            sleep(RESTART_DELAY).await;
            core.tell(NodeEvent::Failed(reason));
        });
    }
}

/// The file is closed after its last piece.
fn read_piece(halting: &Halting, peer: NodeId, offset: u64) -> io::Result<Vec<u8>> {
    let file = halting.copied.lock().remove(&peer).ok_or(io::ErrorKind::NotFound)?;
    let left_bytes = file.metadata()?.len().saturating_sub(offset);
    let mut piece = vec![0; left_bytes.min(PIECE_BYTES) as usize];
    file.read_exact_at(&mut piece, offset)?;
    if left_bytes > PIECE_BYTES {
        halting.copied.lock().insert(peer, file);
    }
    Ok(piece)
}

fn numbers(all: impl IntoIterator<Item = u64>) -> Vec<u8> {
    all.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn take_id(from: &mut Bytes) -> Option<EntryId> {
    Some(EntryId::new(Term::new(from.try_get_u64_le().ok()?), Index::new(from.try_get_u64_le().ok()?)))
}
