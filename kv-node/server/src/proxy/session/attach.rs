//! The start of a client's link.
//!
//! Before a client resumes, the leader makes sure that it knows the fate of all its earlier writes:
//!
//! | they were for | none can still be executed after |
//! |---|---|
//! | an earlier term | a barrier, because this leader has then committed an entry of its own |
//! | this term | the earlier session has ended, and the executor has cancelled its jobs. It does that under the lock of the log, which waits for all ops that are under way |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use kv_node_proxy::frame::{ClientHello, Malformed, ToNode, ToProxy};
use kv_node_resp::Frame;
use kv_repl::unstable::{Note, notes_bytes_max};
use kv_repl::{Replica, Role};
use kv_store::{Outcome, Store, Term};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::discovery::refusal_of_proxy;
use super::error::AttachError;
use super::link::Link;
use super::send;
use super::state::{LOGIN, Stored, may_select};
use super::token::{Token, check_count};
use crate::clients::connections::{Connection, Listed};
use crate::jobs::trace::JobTrace;
use crate::jobs::wire;
use crate::node::Node;
use crate::node::client::Client;
use crate::planted::{self, Mistake, rule};
use crate::proxy::attachment::allowances::Allowance;
use crate::proxy::attachment::uncertainty::Uncertainty;
use crate::proxy::attachment::{Attachment, WaitingRequest};
use crate::proxy::batch::label::Label;
use crate::proxy::batch::{Recalled, Replay};
use crate::session::stream::{ClientStream, Half};
use crate::users::protection::{Admission, REFUSAL};

/// How long the start of a link may take.
const ATTACH_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a client waits for the one that gets its invalidations, which may resume later.
const REDIRECT_TIME_MAX: Duration = Duration::from_secs(5);
/// Most bytes of the token and the items: before a login, and after it.
const LOCKED_BYTES_MAX: usize = 64 << 10;
const STATE_BYTES_MAX: usize = 128 << 20;
/// About what an item takes, beside its bytes.
const ITEM_BYTES: usize = 64;

/// A client that is ready for its session.
pub(super) struct Attached<'a> {
    pub(super) client: Client,
    pub(super) link: Link,
    pub(super) replay: Replay,
    pub(super) listed: Listed<'a>,
}

/// What a proxy has sent to resume a client, beside its items.
struct Resumed {
    token: Token,
    offset: u64,
    silence: Duration,
    items_count: u64,
    /// Whether a node may have got a request that the token does not answer.
    has_sent_more: bool,
}

/// Attaches a client, or tells the proxy why not. `first` is the client that has sent the hello.
pub(super) async fn attach<'a, S: ClientStream>(
    node: &'a Arc<Node>,
    stream: &mut Half<S>,
    first: Client,
    hello: ClientHello,
) -> Option<Attached<'a>> {
    let attached =
        timeout(ATTACH_TIME_MAX, try_attach(node, stream, first, hello)).await.unwrap_or(Err(AttachError::Move));
    let answer = match &attached {
        Ok(attached) => ToProxy::Attached(attached.link.attachment().term.get()),
        Err(AttachError::Move) => ToProxy::Move,
        Err(AttachError::Close(reason)) => ToProxy::Close(reason),
    };
    debug!(attempt = hello.attempt, resumes = hello.resumes, ?answer, "a proxy has asked for a link");
    send(stream, answer).await.ok().and(attached.ok())
}

async fn try_attach<'a, S: ClientStream>(
    node: &'a Arc<Node>,
    stream: &mut Half<S>,
    first: Client,
    hello: ClientHello,
) -> Result<Attached<'a>, AttachError> {
    let replica = node.backend.replica().ok_or(AttachError::Move)?;
    let term = own_term(node, replica)?;
    if let Some(reason) = refusal_of_proxy(node, hello.serves_shards) {
        return Err(AttachError::Close(reason));
    }
    if first.admission_pending || hello.is_remote && !node.access.always_authenticates() {
        match node.access.admit_for_certain().await {
            Admission::Admitted => {}
            Admission::Undecided => return Err(AttachError::Move),
            Admission::Refused => return Err(AttachError::Close(REFUSAL)),
        }
    }

    let allowance = Allowance::new(&node.attachments.grants, notes_bytes_max(replica));
    let attachment = Arc::new(Attachment::new(hello, term, allowance));
    let mut connection = Connection::new(attachment.client_id(), first.connection.endpoints.clone());
    connection.attachment = Some(Arc::clone(&attachment));
    connection.mailbox.limit_by(&node.options.message_limit);
    let mut client = Client::of(Arc::new(connection), Arc::clone(node));
    client.proxy_ports.clone_from(&attachment.ports);
    let cluster = *node.attachments.cluster(&*node.backend).ok_or(AttachError::Move)?;

    if hello.resumes {
        send(stream, ToProxy::Ready).await?;
        return resume(node, replica, Reader::new(stream), client, &attachment, cluster).await;
    }
    let listed = replace_earlier_session(node, &client, &attachment).await?;
    let token = Token { cluster, term, floor: replica.summary().applied, ..Token::default() };
    let replay = Replay::new(Arc::clone(&attachment), &token, BTreeMap::new());
    let link = Link::new(&mut client, attachment, token, 0, false);
    Ok(Attached { client, link, replay, listed })
}

/// The term in which this node leads, and serves clients.
fn own_term(node: &Node, replica: &Replica<Store>) -> Result<Term, AttachError> {
    let now = replica.summary();
    let serves = now.role == Role::Leader && !node.is_stopping.load(Relaxed) && !node.replication.holds_clients();
    if serves { Ok(now.term) } else { Err(AttachError::Move) }
}

async fn resume<'a, S: ClientStream>(
    node: &'a Node,
    replica: &Replica<Store>,
    mut reader: Reader<'_, S>,
    mut client: Client,
    attachment: &Arc<Attachment>,
    cluster: [u8; 16],
) -> Result<Attached<'a>, AttachError> {
    let asked_at = Instant::now();
    let Resumed { token, offset, silence, items_count, has_sent_more } = reader.read_token().await?;
    if token.cluster != cluster {
        return Err(AttachError::Close("its cluster was replaced by a restored or another one"));
    }
    if node.backend.barrier().await.is_err()
        || own_term(node, replica)? != attachment.term
        || token.term > attachment.term
    {
        return Err(AttachError::Move);
    }

    node.access.reload_rules();
    client.follow_rules();
    client.log_out();
    let stored = reader.read_items(&mut client, items_count).await?;
    if client.needs_auth && token.is_logged_in || !token.is_logged_in && !stored.is_empty() {
        return Err(AttachError::Close("its login is no longer valid"));
    }

    let listed = replace_earlier_session(node, &client, attachment).await?;
    if node.access.barred.is_closed(attachment.id) {
        return Err(AttachError::Close(""));
    }
    let mut replies = BTreeMap::new();
    if token.is_logged_in && has_sent_more && !token.is_dormant {
        let must_settle = token.term == attachment.term && !planted::is(Mistake::ResumedBeforeSettled);
        if must_settle && !node.jobs.cancel_attached(attachment.receipt_id(0)).await {
            return Err(AttachError::Move);
        }
        // The executor also ends a cancellation if this node no longer leads.
        if own_term(node, replica)? != attachment.term {
            return Err(AttachError::Move);
        }
        replies = unanswered_replies(node, attachment, &token).await?;
    }
    if token.is_logged_in {
        if let Some(id) = stored.redirect() {
            // Without that client, its tracking is refused below.
            let _ = timeout(REDIRECT_TIME_MAX, node.connections.await_listing(id)).await;
        }
        stored.restore(&mut client, attachment, token.position).await?;
        node.parking.confirm_answered(attachment, token.answered);
        client.publish();
        if node.access.was_killed_within(silence.saturating_add(asked_at.elapsed()), &client.connection) {
            return Err(AttachError::Close(""));
        }
    }
    if token.answered > token.first && token.database != client.database && !may_select(&client, token.database) {
        return Err(AttachError::Close("its user may no longer select its database"));
    }

    let waited = token.waited_ms.map(|waited_ms| Duration::from_millis(waited_ms).saturating_add(silence));
    let since = waited.and_then(|waited| Instant::now().checked_sub(waited));
    *attachment.wait() = WaitingRequest { since, stream_ids: token.stream_ids.clone() };
    let replay = Replay::new(Arc::clone(attachment), &token, replies);
    let token = Token { term: attachment.term, is_dormant: false, ..token };
    let link = Link::new(&mut client, Arc::clone(attachment), token, offset, replay.has_replies());
    Ok(Attached { client, link, replay, listed })
}

/// Lists the client, once the session of its earlier link has ended.
async fn replace_earlier_session<'a>(
    node: &'a Node,
    client: &Client,
    own: &Attachment,
) -> Result<Listed<'a>, AttachError> {
    loop {
        let other = match node.connections.add_unless_present(&client.connection) {
            Ok(listed) => return Ok(listed),
            Err(other) => other,
        };
        let is_earlier = |earlier: &&Attachment| earlier.id == own.id && earlier.attempt < own.attempt;
        let earlier = other.attachment.as_deref().filter(is_earlier).ok_or(AttachError::Move)?;
        // One that a limit or an operator has ended stays closed.
        if !other.signal.is_stopped() {
            other.move_at_once();
        }
        earlier.unlisted.wait().await;
    }
}

/// The results of the executed requests whose replies the client lacks, by their numbers.
async fn unanswered_replies(
    node: &Node,
    attachment: &Attachment,
    token: &Token,
) -> Result<BTreeMap<u64, Recalled>, AttachError> {
    let notes = match node.replication.notes_after(attachment.id, token.floor).await {
        Ok(notes) => notes,
        Err(_) if planted::is(Mistake::MissingOutcomesPassForNone) => Vec::new(),
        Err(error) => return Err(AttachError::of_recall(error, Uncertainty::OutcomesMissing)),
    };

    let mut replies = BTreeMap::new();
    for note in notes {
        match note {
            Note::Receipt(_) if planted::is(Mistake::ReceiptsIgnored) => {}
            Note::Receipt(note) => {
                for (request, reply) in wire::decode_numbered(note).filter(|(request, _)| *request >= token.answered) {
                    replies.insert(request, Recalled::Reply(reply_in_receipt(reply)?));
                }
            }
            Note::Outcome { request, label, outcome } => {
                // An op that has met other permissions than it was checked against has not run.
                let has_run = rule(Mistake::OtherRulesTakenForOutcome, outcome != Outcome::OtherRules);
                if has_run && request >= token.answered {
                    replies.insert(request, Recalled::Outcome(Label::decode(&label), outcome));
                }
            }
        }
    }
    Ok(replies)
}

fn reply_in_receipt(reply: Bytes) -> Result<Frame, AttachError> {
    if reply.is_empty() {
        return Err(AttachError::Close(Uncertainty::ReplyTooLarge.reason()));
    }
    let mut reply = Frame::Encoded(reply);
    JobTrace::split_off(&mut reply);
    Ok(reply)
}

/// Reads the frames with which a proxy resumes a client.
struct Reader<'a, S> {
    stream: &'a mut Half<S>,
    buffer: BytesMut,
    read_bytes: usize,
    bytes_max: usize,
}

impl<'a, S: ClientStream> Reader<'a, S> {
    fn new(stream: &'a mut Half<S>) -> Self {
        Reader { stream, buffer: BytesMut::new(), read_bytes: 0, bytes_max: LOCKED_BYTES_MAX }
    }

    async fn read_token(&mut self) -> Result<Resumed, AttachError> {
        self.read(|frame| {
            let ToNode::Resume { offset, silence_ms, items_count, has_sent_more, token } = frame else {
                return Err(Malformed);
            };
            let silence = Duration::from_millis(silence_ms);
            Ok(Resumed {
                token: Token::decode(token)?,
                offset: check_count(offset)?,
                silence,
                items_count,
                has_sent_more,
            })
        })
        .await
    }

    /// The login is the first item. The client logs in with it at once.
    async fn read_items(&mut self, client: &mut Client, count: u64) -> Result<Stored, AttachError> {
        let mut stored = Stored::default();
        for number in 0..count {
            self.bytes_max = if client.needs_auth { LOCKED_BYTES_MAX } else { STATE_BYTES_MAX };
            self.read(|frame| match frame {
                ToNode::Item { key, value } if key != LOGIN || number == 0 => stored.add(key, value),
                _ => Err(Malformed),
            })
            .await?;

            if let Some((user, password)) = stored.login.take() {
                let login = client.check_login("AUTH", &user, &password);
                client.log_in(login.map_err(|_| AttachError::Close("its login is no longer valid"))?);
            }
        }

        // The barrier has shown that these users are in force.
        if !client.needs_auth {
            client.confirm_login();
        }
        Ok(stored)
    }

    async fn read<T>(&mut self, handle: impl FnOnce(ToNode<'_>) -> Result<T, Malformed>) -> Result<T, AttachError> {
        loop {
            let room_bytes = self.bytes_max.checked_sub(self.read_bytes).ok_or(Malformed)?;
            if let Some((frame, length)) = ToNode::decode(&self.buffer, room_bytes)? {
                let result = handle(frame)?;
                self.buffer.advance(length);
                self.read_bytes += length + ITEM_BYTES;
                return Ok(result);
            }

            self.buffer.reserve(4 << 10);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(AttachError::Move);
            }
        }
    }
}
