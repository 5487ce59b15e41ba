//! What a node knows of the clients that are behind a proxy. [`proxy`](crate::proxy) explains how
//! they are served.

pub(crate) mod allowances;
pub(crate) mod loans;
pub(crate) mod ports;
pub(crate) mod uncertainty;

use std::collections::{HashSet, VecDeque};
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kv_node_lua::Digest;
use kv_node_proxy::frame::ClientHello;
use kv_repl::NodeId;
use kv_repl::unstable::{ReceiptId, ReplicaExt};
use kv_store::Term;
use kv_store::values::stream::StreamId;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep};

use self::allowances::{Allowance, Grants};
use self::ports::ProxyPorts;
use self::uncertainty::Uncertainty;
use crate::clients::connections::NODE_IDS;
use crate::clients::shard_positions::Intake;
use crate::replication::backend::Backend;

/// The most scripts, and their most bytes, that a proxy keeps for one client. Then it forgets the
/// oldest.
pub(crate) const SCRIPTS_COUNT_MAX: usize = 512;
pub(crate) const SCRIPTS_BYTES_MAX: usize = 8 << 20;
/// How often a node looks whether it has loaded its data. A backend has no event for that.
const LOADING_INTERVAL: Duration = Duration::from_millis(100);

/// One client of a proxy, while this node serves it as the leader of one term.
#[derive(Debug)]
pub(crate) struct Attachment {
    /// Only the proxy and the nodes know it. It is the owner of the client's receipts.
    pub(crate) id: u64,
    /// A later link of the client has a greater one.
    pub(crate) attempt: u64,
    pub(crate) term: Term,
    /// The number of the first request of the present batch, among all that the client has sent.
    first_request: AtomicU64,
    /// The offset up to which the session takes input.
    pub(crate) input_limit: AtomicU64,
    /// Present if the proxy has a port for each shard.
    pub(crate) ports: Option<Arc<ProxyPorts>>,
    /// Makes the digests of its requests unpredictable for the client.
    pub(crate) salt: u32,
    /// Whether its position is about to be older than the messages that the nodes keep.
    pub(crate) needs_token: AtomicBool,
    pub(crate) departure: Departure,
    pub(crate) allowance: Mutex<Allowance>,
    /// Set when its session has ended, so that a later link can take its place.
    pub(crate) unlisted: SetOnce<()>,
    ending: OnceLock<Ending>,
    wait: Mutex<WaitingRequest>,
    scripts: Mutex<Scripts>,
    intake: Mutex<Intake>,
}

/// When the writes of a client that has given up are dropped, unless they have begun. It may have
/// sent them again on another connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Departure(Arc<OnceLock<Instant>>);

impl Departure {
    /// A client that closes sooner after its last request has not waited for a reply, or has closed
    /// only its sending side. It expects its requests to run.
    const SILENCE_MIN: Duration = Duration::from_millis(500);
    /// Only a write that has waited this long is dropped.
    const WAIT_MIN: Duration = Duration::from_secs(1);

    /// The client has closed its side, this long after its last input.
    pub(crate) fn note_close(&self, silence: Duration) {
        if silence >= Departure::SILENCE_MIN {
            self.0.get_or_init(|| Instant::now() + Departure::WAIT_MIN.saturating_sub(silence));
        }
    }

    pub(crate) fn drops_writes(&self) -> bool {
        self.0.get().is_some_and(|from| Instant::now() >= *from)
    }
}

/// Why the session ends, if neither the client nor a limit has ended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The proxy is to resume it, here or elsewhere.
    Move,
    /// It cannot be resumed safely, for this reason.
    Unsure(Uncertainty),
}

/// What the next leader must know of a request that waits.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitingRequest {
    pub(crate) since: Option<Instant>,
    /// For `XREAD`: the id after which it reads, for each stream.
    pub(crate) stream_ids: Vec<StreamId>,
}

/// The scripts that the client expects the node to have in its cache.
#[derive(Debug, Default)]
struct Scripts {
    known: HashSet<Digest>,
    /// With the length of each.
    oldest_first: VecDeque<(Digest, usize)>,
    bytes: usize,
    /// What the proxy does not know yet: a script to keep, or one to forget.
    changes: Vec<(Digest, Option<Bytes>)>,
}

impl Attachment {
    pub(crate) fn new(hello: ClientHello, term: Term, allowance: Allowance) -> Attachment {
        let ClientHello { id, attempt, serves_shards, .. } = hello;
        let (first_request, input_limit, needs_token, departure, ending, wait, scripts) = Default::default();
        Attachment {
            id,
            attempt,
            term,
            first_request,
            input_limit,
            ports: serves_shards.then(Arc::default),
            salt: getrandom::u32().expect("the system has random numbers"),
            needs_token,
            departure,
            allowance: Mutex::new(allowance),
            unlisted: SetOnce::new(),
            ending,
            wait,
            scripts,
            intake: Mutex::default(),
        }
    }

    /// The reply to `CLIENT ID`. It is the same on every node, names none of them, and does not
    /// reveal the id of the attachment. JavaScript can represent it.
    pub(crate) fn client_id(&self) -> u64 {
        const FIRST: u64 = 1 << 52;
        let hash = Sha256::digest(self.id.to_le_bytes());
        let random = u64::from_le_bytes(*hash.first_chunk().expect("it has 32 bytes"));
        (FIRST + random % FIRST) / NODE_IDS * NODE_IDS
    }

    /// The id for the receipts of jobs that begin with this request.
    pub(crate) fn receipt_id(&self, request: u64) -> ReceiptId {
        ReceiptId::of_owner(self.term, self.id, request)
    }

    pub(crate) fn first_request(&self) -> u64 {
        self.first_request.load(Relaxed)
    }

    /// The next batch begins with this request.
    pub(crate) fn go_to(&self, request: u64) {
        self.first_request.store(request, Relaxed);
    }

    /// The first call counts.
    pub(crate) fn end_with(&self, ending: Ending) {
        self.ending.get_or_init(|| ending);
    }

    pub(crate) fn ending(&self) -> Option<Ending> {
        self.ending.get().copied()
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.ending() == Some(Ending::Move)
    }

    /// The present request waits. Returns how long it has waited at earlier leaders.
    pub(crate) fn begin_wait(&self) -> Duration {
        let now = Instant::now();
        now - *self.wait.lock().since.get_or_insert(now)
    }

    /// The ids after which the present `XREAD` reads: those of an earlier leader, or else
    /// `resolve`.
    pub(crate) fn fix_stream_ids(&self, resolve: impl FnOnce() -> Vec<StreamId>) -> Vec<StreamId> {
        let ids = &mut self.wait.lock().stream_ids;
        if ids.is_empty() {
            *ids = resolve();
        }
        ids.clone()
    }

    pub(crate) fn wait(&self) -> parking_lot::MutexGuard<'_, WaitingRequest> {
        self.wait.lock()
    }

    pub(crate) fn intake(&self) -> parking_lot::MutexGuard<'_, Intake> {
        self.intake.lock()
    }

    /// The client has used a script that only this node's cache has. It may name it later.
    pub(crate) fn note_script(&self, digest: Digest, text: &[u8]) {
        let scripts = &mut *self.scripts.lock();
        if text.len() > SCRIPTS_BYTES_MAX || !scripts.known.insert(digest) {
            return;
        }
        scripts.oldest_first.push_back((digest, text.len()));
        scripts.bytes += text.len();
        scripts.changes.push((digest, Some(Bytes::copy_from_slice(text))));

        while (scripts.known.len() > SCRIPTS_COUNT_MAX || scripts.bytes > SCRIPTS_BYTES_MAX)
            && let Some((oldest, bytes)) = scripts.oldest_first.pop_front()
        {
            scripts.known.remove(&oldest);
            scripts.bytes -= bytes;
            scripts.changes.push((oldest, None));
        }
    }

    /// The scripts that the proxy has to keep from now on, or to forget if there is no text.
    pub(crate) fn take_script_changes(&self) -> Vec<(Digest, Option<Bytes>)> {
        mem::take(&mut self.scripts.lock().changes)
    }
}

/// What the proxies of a node share.
#[derive(Default)]
pub(crate) struct Attachments {
    /// The term and its leader. They are followed only while a proxy listens.
    leadership: watch::Sender<(Term, Option<NodeId>)>,
    has_listener: tokio::sync::Notify,
    cluster: OnceLock<[u8; 16]>,
    pub(crate) grants: Arc<Grants>,
}

impl Attachments {
    /// The start of the cluster's id, once this node knows it.
    pub(crate) fn cluster(&self, backend: &dyn Backend) -> Option<&[u8; 16]> {
        if self.cluster.get().is_none() {
            let id = backend.status().cluster?;
            self.cluster.get_or_init(|| *id.first_chunk().expect("it has 32 bytes"));
        }
        self.cluster.get()
    }

    /// Changes with the term and its leader.
    pub(crate) fn watch_leadership(&self) -> watch::Receiver<(Term, Option<NodeId>)> {
        let receiver = self.leadership.subscribe();
        self.has_listener.notify_one();
        receiver
    }

    /// Serves [`watch_leadership`](Attachments::watch_leadership), for ever.
    pub(crate) async fn follow_leadership(&self, backend: &dyn Backend) {
        loop {
            self.has_listener.notified().await;
            let Some(replica) = backend.replica() else {
                // It is still loading its data.
                sleep(LOADING_INTERVAL).await;
                if self.leadership.receiver_count() > 0 {
                    self.has_listener.notify_one();
                }
                continue;
            };

            while self.leadership.receiver_count() > 0 {
                let known = *self.leadership.borrow();
                let now = replica.wait_for_leadership(move |term, leader| (term, leader) != known).await;
                self.leadership.send_replace(now);
            }
        }
    }
}
