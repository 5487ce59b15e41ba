//! The bytes of a link between a proxy and a node.
//!
//! A link begins like any connection to the client port, with the request `KV.ATTACH hello`. An
//! error reply ends it. Otherwise both sides go on with frames:
//!
//! ```text
//! a new client                 a client that resumes            discovery
//! hello -->                    hello -->                        hello -->
//!   <-- attached, output         <-- ready                        <-- status
//! input -->                    resume, item... -->                <-- status ...
//!   <-- output ...               <-- attached, output
//!                              input -->  ...
//!
//! hello    := version:u8 (1)  1:u8  bytes(user)  bytes(password)...                  discovery
//!           | version:u8 (1)  3:u8  bytes(user)  bytes(password)...                  with shards
//!           | version:u8 (1)  4:u8  serves shards:u8  bytes(user)  bytes(password)...
//!                                                                               with successors
//!           | version:u8 (1)  2:u8  id:u64  attempt:u64  is remote:u8  resumes:u8    a client
//!             keeps messages:u8  allows dormancy:u8  [serves shards:u8]
//! frame    := kind:u8  length:u32  body
//!
//! from the proxy
//! 1 input  := acknowledged:u64  the client's bytes
//! 2 end    := silence in ms:u64                       the client has closed its sending side
//! 3 resume := offset:u64  silence in ms:u64  items:u64  has sent more:u8  token
//! 4 item   := bytes(key)  value
//! 5 ports  := ports                                   before input, to a node that has sent a roster
//! 6 keeps  := cluster                                 to a node that has sent its predecessors
//!
//! from the node
//! 1 output   := following:u64  offset:u64  limit:u64  flags:u8  bytes(token)  change...
//!               and behind the frame, so many following bytes for the client
//! 2 ready    :=
//! 3 attached := term:u64
//! 4 move     :=                                       attach again, to the leader
//! 5 close    := reason                                the final end; no reason if it is ordinary
//! 6 status   := term:u64  leads:u8  bytes(cluster)  bytes(refusal)  bytes(address)  bytes(member)...
//! 7 limit    := hard:u64  soft:u64  seconds:u64       only to a proxy that keeps messages
//! 8 status   := bytes(roster)  the body of 6          to discovery with shards
//! 9 status   := bytes(bytes(predecessor)...)  the body of 8        to discovery with successors
//!
//! flags    := 1: the token allows resuming  +  2: acknowledge this frame at once  +  4: only messages
//! change   := 1:u8  bytes(key)  bytes(value)  |  2:u8  bytes(key)  |  3:u8  bytes(prefix)
//! bytes    := length:u32  length x u8
//! ```
//!
//! Numbers are little-endian. `acknowledged` counts the output frames of the link that the proxy
//! has whole. `offset` is the place in the client's input from which a resumed link must send it
//! again. The proxy sends no input beyond `limit`, so that a node need not buffer much to get to an
//! acknowledgment. A node may close a link at any time, which means the same as `move`.
//!
//! The field in brackets is left out if it is 0. See [`Roster`] and [`Ports`] for the frames about
//! shards.

mod shards;
mod status;

use bytes::{BufMut, BytesMut};
use thiserror::Error;

pub use self::shards::{Ports, Roster, Seat};
pub use self::status::{CLUSTER_DIGITS, Status};

const VERSION: u8 = 1;
/// Two flags in a client's hello, which nodes of 0.1.6 read: the proxy keeps the messages of a slow
/// client, and lets an idle link be silent.
const CAPABILITIES: [u8; 2] = [1, 1];
const HEAD_BYTES: usize = 5;

/// Most bytes of the client in one input frame.
pub const INPUT_BYTES_MAX: usize = 64 << 10;

/// The error reply to a hello that a node cannot read.
pub const UNKNOWN_HELLO: &str =
    "ERR only kv-node proxy sends this command, and this one is of a newer release, or older than 0.1.6";

/// These bytes are no frame, or belong to a later release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a frame is malformed, too long, or of a newer release")]
pub struct Malformed;

/// A user, and the passwords to try.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// Empty if the proxy has no login.
    pub user: Vec<u8>,
    /// There are two while a password is rotated.
    pub passwords: Vec<Vec<u8>>,
}

/// The argument of `KV.ATTACH`.
#[derive(Clone, PartialEq, Eq)]
pub enum Hello {
    /// Asks for the node's [`Status`], now and whenever it changes.
    Discovery {
        /// Without one, the node names only its leader.
        login: Login,
        /// Whether the proxy has a port for each shard, and so needs the [`Roster`].
        serves_shards: bool,
        /// Whether it asks for the [predecessors](Status::predecessors), and for the roster in any
        /// case. A node of 0.1.6 refuses that.
        follows_successors: bool,
    },
    /// Asks the leader to serve a client.
    Client(ClientHello),
}

/// Says which client a link is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientHello {
    /// Random, secret, and the same on all links of the client.
    pub id: u64,
    /// Grows with each link of the client.
    pub attempt: u64,
    /// Whether the client runs on another machine than the proxy.
    pub is_remote: bool,
    /// Whether the proxy has a token.
    pub resumes: bool,
    /// Whether the proxy has a port for each shard, and sends the [`Ports`].
    pub serves_shards: bool,
}

/// A frame from the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToNode<'a> {
    /// The next bytes of the client, if there are any.
    Input {
        /// How many output frames the proxy has.
        acknowledged: u64,
        /// At most [`INPUT_BYTES_MAX`].
        bytes: &'a [u8],
    },
    /// No input follows, and the proxy will not resume the client.
    End {
        /// The time from the client's last input to its close.
        silence_ms: u64,
    },
    /// The last token, whose items follow in the order of their keys.
    Resume {
        /// The offset that came with the token. The input goes on there.
        offset: u64,
        /// The time since the token arrived.
        silence_ms: u64,
        /// How many items follow.
        items_count: u64,
        /// Whether any link has got input beyond the offset.
        has_sent_more: bool,
        /// As a node has sent it.
        token: &'a [u8],
    },
    /// One item of the client's state.
    Item {
        /// Its name.
        key: &'a [u8],
        /// Its last value.
        value: &'a [u8],
    },
    /// The encoded [`Ports`], which replace the earlier ones.
    Ports(&'a [u8]),
    /// The proxy does not use the node's cluster, because it keeps to this one, and an operator has
    /// to decide. Empty once that is over.
    KeepsTo(&'a [u8]),
}

/// A frame from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToProxy<'a> {
    /// Bytes for the client follow.
    Output(Output<'a>),
    /// The node waits for the token.
    Ready,
    /// The node serves the client as the leader of this term.
    Attached(u64),
    /// The node cannot serve the client now.
    Move,
    /// The client's connection must end, for this reason.
    Close(&'a str),
    /// What the node knows of its cluster.
    Status(Status),
    /// The limit for the client's unread messages, from now on.
    MessageLimit(MessageLimit),
}

/// The node's `client-output-buffer-limit` for subscribers. A size of 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageLimit {
    /// A client with more is disconnected.
    pub hard_bytes: u64,
    /// A client with more is disconnected when it has read nothing for `soft_s`.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_s: u64,
}

/// Whole replies and messages follow, and this is how to resume behind them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Output<'a> {
    /// How many bytes for the client follow the frame.
    pub following_bytes: u64,
    /// The input before this offset is not needed any more.
    pub offset: u64,
    /// The node takes input up to this offset.
    pub limit: u64,
    /// Whether another link can go on from here.
    pub is_resumable: bool,
    /// Whether the node waits for the acknowledgment even if the client sends nothing more.
    pub wants_acknowledgment: bool,
    /// Whether the bytes for the client count against its [`MessageLimit`].
    pub has_only_messages: bool,
    /// Only nodes understand it.
    pub token: &'a [u8],
    /// Encoded [changes](Change) of the items.
    pub changes: &'a [u8],
}

/// A change of the items that the proxy keeps for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Sets a key to a value.
    Put(&'a [u8], &'a [u8]),
    /// Removes a key.
    Remove(&'a [u8]),
    /// Removes all keys with this prefix.
    RemovePrefix(&'a [u8]),
}

/// Reads the fields of a body, a token or an item.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(pub &'a [u8]);

#[expect(clippy::missing_errors_doc, reason = "each fails if the bytes end too early")]
impl<'a> Fields<'a> {
    /// Reads one byte.
    pub fn byte(&mut self) -> Result<u8, Malformed> {
        self.0.split_off_first().copied().ok_or(Malformed)
    }

    /// Reads a byte that is 0 or 1.
    pub fn flag(&mut self) -> Result<bool, Malformed> {
        self.byte().and_then(|byte| if byte <= 1 { Ok(byte == 1) } else { Err(Malformed) })
    }

    /// Reads a `u64`.
    pub fn number(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads what [`put_bytes`] has written.
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = u32::from_le_bytes(self.array()?) as usize;
        self.0.split_off(..length).ok_or(Malformed)
    }

    /// Reads fields with `read` until no byte is left.
    pub fn all<T>(mut self, mut read: impl FnMut(&mut Self) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
        let mut all = Vec::new();
        while !self.0.is_empty() {
            all.push(read(&mut self)?);
        }
        Ok(all)
    }

    fn text(&mut self) -> Result<String, Malformed> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| Malformed)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (first, rest) = self.0.split_first_chunk().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*first)
    }
}

/// Writes bytes behind their length.
pub fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

impl Hello {
    /// The whole request, in RESP.
    pub fn to_request(&self) -> Vec<u8> {
        let mut hello = vec![VERSION];
        match self {
            Hello::Discovery { login: Login { user, passwords }, serves_shards, follows_successors } => {
                if *follows_successors {
                    hello.extend([4, u8::from(*serves_shards)]);
                } else {
                    hello.put_u8(if *serves_shards { 3 } else { 1 });
                }
                for word in [user].into_iter().chain(passwords) {
                    put_bytes(&mut hello, word);
                }
            }
            Hello::Client(client) => {
                hello.put_u8(2);
                hello.put_u64_le(client.id);
                hello.put_u64_le(client.attempt);
                hello.extend([client.is_remote, client.resumes].map(u8::from));
                hello.extend(CAPABILITIES);
                if client.serves_shards {
                    hello.put_u8(1);
                }
            }
        }
        [format!("*2\r\n$9\r\nKV.ATTACH\r\n${}\r\n", hello.len()).as_bytes(), &hello, b"\r\n"].concat()
    }

    /// Reads the argument of the request.
    ///
    /// # Errors
    ///
    /// It is none, or of another version.
    pub fn decode(argument: &[u8]) -> Result<Hello, Malformed> {
        let mut fields = Fields(argument);
        match (fields.byte()?, fields.byte()?) {
            (VERSION, kind @ (1 | 3 | 4)) => {
                let follows_successors = kind == 4;
                let serves_shards = if follows_successors { fields.flag()? } else { kind == 3 };
                let user = fields.bytes()?.to_vec();
                let passwords = fields.all(|fields| fields.bytes().map(<[u8]>::to_vec))?;
                Ok(Hello::Discovery { login: Login { user, passwords }, serves_shards, follows_successors })
            }
            (VERSION, 2) => {
                let id = fields.number()?;
                let attempt = fields.number()?;
                let is_remote = fields.flag()?;
                let resumes = fields.flag()?;
                // A proxy before 0.1.6 does not send them, and is refused.
                for _ in CAPABILITIES {
                    fields.flag()?;
                }
                let serves_shards = !fields.0.is_empty() && fields.flag()?;
                Ok(Hello::Client(ClientHello { id, attempt, is_remote, resumes, serves_shards }))
            }
            _ => Err(Malformed),
        }
    }
}

impl<'a> ToNode<'a> {
    /// Appends the frame.
    pub fn encode(self, out: &mut BytesMut) {
        match self {
            ToNode::Input { acknowledged, bytes } => put_frame(out, 1, |out| {
                out.put_u64_le(acknowledged);
                out.put_slice(bytes);
            }),
            ToNode::End { silence_ms } => put_frame(out, 2, |out| out.put_u64_le(silence_ms)),
            ToNode::Resume { offset, silence_ms, items_count, has_sent_more, token } => put_frame(out, 3, |out| {
                for number in [offset, silence_ms, items_count] {
                    out.put_u64_le(number);
                }
                out.put_u8(has_sent_more.into());
                out.put_slice(token);
            }),
            ToNode::Item { key, value } => {
                ToNode::encode_item_head(key, value.len(), out);
                out.put_slice(value);
            }
            ToNode::Ports(ports) => put_frame(out, 5, |out| out.put_slice(ports)),
            ToNode::KeepsTo(cluster) => put_frame(out, 6, |out| out.put_slice(cluster)),
        }
    }

    /// Appends the frame of an item, without its value.
    pub fn encode_item_head(key: &[u8], value_bytes: usize, out: &mut BytesMut) {
        out.put_u8(4);
        out.put_u32_le((size_of::<u32>() + key.len() + value_bytes) as u32);
        put_bytes(out, key);
    }

    /// The frame at the start of `buffer` and its length, once it is whole.
    ///
    /// # Errors
    ///
    /// It is malformed, or its body has more than `bytes_max`.
    pub fn decode(buffer: &'a [u8], bytes_max: usize) -> Result<Option<(ToNode<'a>, usize)>, Malformed> {
        let Some((kind, body)) = first_frame(buffer, bytes_max)? else { return Ok(None) };
        let mut fields = Fields(body);
        let frame = match kind {
            1 => ToNode::Input { acknowledged: fields.number()?, bytes: fields.0 },
            2 => ToNode::End { silence_ms: fields.number()? },
            3 => ToNode::Resume {
                offset: fields.number()?,
                silence_ms: fields.number()?,
                items_count: fields.number()?,
                has_sent_more: fields.flag()?,
                token: fields.0,
            },
            4 => ToNode::Item { key: fields.bytes()?, value: fields.0 },
            5 => ToNode::Ports(body),
            6 => ToNode::KeepsTo(body),
            _ => return Err(Malformed),
        };
        Ok(Some((frame, HEAD_BYTES + body.len())))
    }
}

impl<'a> ToProxy<'a> {
    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            ToProxy::Output(output) => put_frame(out, 1, |out| {
                out.put_u64_le(output.following_bytes);
                out.put_u64_le(output.offset);
                out.put_u64_le(output.limit);
                out.put_u8(
                    u8::from(output.is_resumable)
                        | u8::from(output.wants_acknowledgment) << 1
                        | u8::from(output.has_only_messages) << 2,
                );
                put_bytes(out, output.token);
                out.put_slice(output.changes);
            }),
            ToProxy::Ready => put_frame(out, 2, |_| {}),
            ToProxy::Attached(term) => put_frame(out, 3, |out| out.put_u64_le(*term)),
            ToProxy::Move => put_frame(out, 4, |_| {}),
            ToProxy::Close(reason) => put_frame(out, 5, |out| out.put_slice(reason.as_bytes())),
            ToProxy::Status(status) => put_frame(out, status.kind(), |out| status.encode(out)),
            ToProxy::MessageLimit(limit) => put_frame(out, 7, |out| {
                for number in [limit.hard_bytes, limit.soft_bytes, limit.soft_s] {
                    out.put_u64_le(number);
                }
            }),
        }
    }

    /// The frame at the start of `buffer` and its length, once it is whole. The bytes that follow
    /// an output frame do not count.
    ///
    /// # Errors
    ///
    /// It is malformed, or its body has more than `bytes_max`.
    pub fn decode(buffer: &'a [u8], bytes_max: usize) -> Result<Option<(ToProxy<'a>, usize)>, Malformed> {
        let Some((kind, body)) = first_frame(buffer, bytes_max)? else { return Ok(None) };
        let mut fields = Fields(body);
        let frame = match kind {
            1 => {
                let following_bytes = fields.number()?;
                let offset = fields.number()?;
                let limit = fields.number()?;
                let flags = fields.byte()?;
                ToProxy::Output(Output {
                    following_bytes,
                    offset,
                    limit,
                    is_resumable: flags & 1 != 0,
                    wants_acknowledgment: flags & 2 != 0,
                    has_only_messages: flags & 4 != 0,
                    token: fields.bytes()?,
                    changes: fields.0,
                })
            }
            2 => ToProxy::Ready,
            3 => ToProxy::Attached(fields.number()?),
            4 => ToProxy::Move,
            5 => ToProxy::Close(str::from_utf8(body).map_err(|_| Malformed)?),
            6 | 8 | 9 => ToProxy::Status(Status::decode(kind, fields)?),
            7 => ToProxy::MessageLimit(MessageLimit {
                hard_bytes: fields.number()?,
                soft_bytes: fields.number()?,
                soft_s: fields.number()?,
            }),
            _ => return Err(Malformed),
        };
        Ok(Some((frame, HEAD_BYTES + body.len())))
    }
}

impl Output<'_> {
    /// Sets `following_bytes` in the output frame at the start of `encoded`. A node knows that
    /// number only when it has encoded the replies behind the frame.
    pub fn set_following_bytes(encoded: &mut [u8], bytes: u64) {
        encoded[HEAD_BYTES..][..size_of::<u64>()].copy_from_slice(&bytes.to_le_bytes());
    }
}

impl<'a> Change<'a> {
    /// Appends the change.
    pub fn encode(self, out: &mut Vec<u8>) {
        let (kind, key) = match self {
            Change::Put(key, _) => (1, key),
            Change::Remove(key) => (2, key),
            Change::RemovePrefix(prefix) => (3, prefix),
        };
        out.put_u8(kind);
        put_bytes(out, key);
        if let Change::Put(_, value) = self {
            put_bytes(out, value);
        }
    }

    /// Reads the changes of an output frame.
    ///
    /// # Errors
    ///
    /// One of them is malformed.
    pub fn decode_all(changes: &'a [u8]) -> Result<Vec<Change<'a>>, Malformed> {
        Fields(changes).all(|fields| match (fields.byte()?, fields.bytes()?) {
            (1, key) => Ok(Change::Put(key, fields.bytes()?)),
            (2, key) => Ok(Change::Remove(key)),
            (3, prefix) => Ok(Change::RemovePrefix(prefix)),
            _ => Err(Malformed),
        })
    }
}

fn put_frame(out: &mut BytesMut, kind: u8, put_body: impl FnOnce(&mut BytesMut)) {
    out.put_slice(&[kind, 0, 0, 0, 0]);
    let start = out.len();
    put_body(out);
    let length = (out.len() - start) as u32;
    out[start - size_of::<u32>()..start].copy_from_slice(&length.to_le_bytes());
}

/// The kind and the body of the first frame, once it is whole.
fn first_frame(buffer: &[u8], bytes_max: usize) -> Result<Option<(u8, &[u8])>, Malformed> {
    let Some(([kind, length @ ..], rest)) = buffer.split_first_chunk::<HEAD_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > bytes_max {
        return Err(Malformed);
    }
    Ok(rest.get(..length).map(|body| (*kind, body)))
}

#[cfg(test)]
mod tests;
