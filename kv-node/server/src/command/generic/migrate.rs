//! `MIGRATE`: restores keys on another server, and then deletes them here.
//!
//! Redis blocks all clients meanwhile. Here they go on, so a key is deleted only if it still has
//! the version that was sent.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_node_rdb::write::{Dialect, has_deduplication};
use kv_node_resp::{Code, Effect, Frame, FrameExt, LINE_BYTES_MAX, Protocol, ReplyReader, parse_integer};
use kv_node_util::blocking::block;
use kv_store::transactions::Failure;
use kv_store::unstable::slot_of;
use kv_store::{Op, Outcome, ReadView, Space, Version};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::dump::serialize;
use crate::clients::watched::unchanged;
use crate::command::args::Arguments;
use crate::command::slots;
use crate::command::spec::flags::REMOVE;
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::secrets::{follows, is_word};
use crate::command::spec::{Argument, Category, CommandError, Resuming, quote};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;
use crate::users::rules::Rules;

/// Keys are sent until there are so many, or so many bytes. Then their replies are read.
const BATCH_KEYS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// What a timeout of zero or less stands for, as in Redis.
const DEFAULT_TIMEOUT_MS: u64 = 1000;
/// The place of the first option.
const OPTIONS_AT: usize = 6;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "migrate",
    arity: -6,
    secrets: is_secret,
    flags: REMOVE,
    keys: Keys::at(keys::TAKE, 3).or_rest(keys::TAKE, after_keys),
    categories: Some(&[Category::Keyspace, Category::Dangerous]),
    tips: &["nondeterministic_output"],
    resuming: Some(Resuming::Never),
    since: "2.6.0",
    complexity: "O(size of the values)",
    summary: "Moves or copies keys to another server.",
    arguments: &[
        Argument::string("host"),
        Argument::integer("port"),
        Argument::one_of("key-selector", &[Argument::key("key"), Argument::word("empty-string", "")]),
        Argument::integer("destination-db"),
        Argument::integer("timeout"),
        Argument::word("copy", "COPY").optional(),
        Argument::word("replace", "REPLACE").optional(),
        Argument::one_of(
            "authentication",
            &[
                Argument::string("auth").after("AUTH"),
                Argument::block("auth2", &[Argument::string("username"), Argument::string("password")]).after("AUTH2"),
            ],
        )
        .optional(),
        Argument::key("keys").at(1).after("KEYS").optional_multiple(),
    ],
    differs: "Does not block other clients: a key that changes meanwhile is not deleted, and the reply is an error. \
              Not allowed in transactions and scripts. The connection to the target is not encrypted.",
    run: migrate,
    ..Command::DEFAULT
}];

/// The place after the option `KEYS`. A password may be that word too.
fn after_keys(request: &[Bytes]) -> Option<usize> {
    let mut at = OPTIONS_AT;
    loop {
        at += match &request.get(at)?.to_ascii_uppercase()[..] {
            b"KEYS" => return Some(at + 1),
            b"AUTH" => 2,
            b"AUTH2" => 3,
            _ => 1,
        };
    }
}

/// The login, and all arguments of a malformed request. `AUTH` is also found among the keys, where
/// it stands by mistake.
fn is_secret(request: &[Bytes], at: usize) -> bool {
    follows(request, at, "auth", 1) || follows(request, at, "auth2", 2) || at > 0 && !is_well_formed(request)
}

fn is_well_formed(request: &[Bytes]) -> bool {
    /// Only a request that repeats options has more. A log asks once for each argument.
    const OPTIONS_COUNT_MAX: usize = 8;

    let [_, host, port, _, database, timeout_ms, options @ ..] = request else { return false };
    // A URL may have a password.
    let is_host = is_word(host) && !host.contains(&b'@');
    if !is_host || [port, database, timeout_ms].iter().any(|number| parse_integer(number).is_none()) {
        return false;
    }

    let mut at = 0;
    for _ in 0..OPTIONS_COUNT_MAX {
        let Some(option) = options.get(at) else { return at == options.len() };
        at += match option.get(..8).unwrap_or(option).to_ascii_uppercase().as_slice() {
            b"KEYS" => return true,
            b"COPY" | b"REPLACE" => 1,
            b"AUTH" => 2,
            b"AUTH2" => 3,
            _ => return false,
        };
    }
    false
}

struct Migration {
    node: Arc<Node>,
    /// Those that the request was checked against.
    rules: Arc<Rules>,
    space: Space,
    host: String,
    /// `None` if the argument is no port.
    port: Option<u16>,
    database: i64,
    time_max: Duration,
    keys: Vec<Bytes>,
    keeps: bool,
    replaces: bool,
    /// The arguments of `AUTH`, if any.
    login: Vec<Bytes>,
}

/// A key as it was sent.
struct Sent {
    key: Bytes,
    dialect: Dialect,
    version: Version,
    deadline_ms: Option<u64>,
}

fn migrate(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut keeps = false;
    let mut replaces = false;
    let mut login = &[][..];
    let mut keys = &request[3..4];
    let mut options = Arguments::new(&request[OPTIONS_AT..]);
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"COPY" => keeps = true,
            b"REPLACE" => replaces = true,
            b"AUTH" => login = options.several(1)?,
            b"AUTH2" => login = options.several(2)?,
            b"KEYS" if request[3].is_empty() => keys = options.several(options.rest().len() as u64)?,
            b"KEYS" => {
                return Err(CommandError::other(
                    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                ));
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let timeout_ms = u64::try_from(integer(&request[5])?).ok().filter(|ms| *ms > 0);
    let migration = Migration {
        node: Arc::clone(&client.node),
        rules: Arc::clone(&client.rules),
        space: client.database,
        host: String::from_utf8_lossy(&request[1]).into_owned(),
        port: parse_integer(&request[2]).and_then(|port| port.try_into().ok()),
        database: integer(&request[4])?,
        time_max: Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)),
        keys: keys.to_vec(),
        keeps,
        replaces,
        login: login.to_vec(),
    };
    Action::wait(async move { Ok(migration.run().await.unwrap_or_else(|error| error)) })
}

impl Migration {
    /// After an error about one key it goes on with the others, and then returns the first.
    async fn run(&self) -> Result<Frame, Frame> {
        // The TTLs that are sent count from now, and the state has the users that are in force.
        self.node.replication.advance_clock(self.rules.version).await?;
        let mut left: Vec<Bytes> =
            self.read(|view| Ok(self.keys.iter().filter(|key| view.get(key).is_some()).cloned().collect()))?;
        left.sort_unstable();
        left.dedup();
        if left.is_empty() {
            return Ok(no_key());
        }
        let mut target = self.connect().await?;
        let mut left = VecDeque::from(left);
        let mut outcome = Ok(());
        let mut has_sent = false;
        // Whether the target may know the format that holds the idempotency keys of streams.
        let mut may_be_new = true;
        while !left.is_empty() {
            let (requests, sent) = match self.read(|view| self.next_batch(view, &mut left, may_be_new)) {
                Ok(batch) => batch,
                Err(Frame::Refused(refusal)) if has_sent => {
                    return outcome.and(Err(Frame::Refused(refusal.with(Effect::Unknown))));
                }
                Err(error) => return outcome.and(Err(error)),
            };
            has_sent |= !sent.is_empty();
            target.send(&requests).await?;
            let mut restored = Vec::new();
            for key in sent {
                let reply = target.reply().await?;
                if key.dialect == Dialect::Redis8 && reply.as_ref().is_err_and(is_about_format) {
                    may_be_new = false;
                    left.push_back(key.key);
                    continue;
                }
                restored.extend(Some(key).filter(|_| reply.is_ok() && !self.keeps));
                outcome = outcome.and(reply);
            }
            outcome = outcome.and(self.delete(&restored).await);
        }
        outcome.map(|()| if has_sent { Frame::OK } else { no_key() })
    }

    /// Reads the database as it is now, unless the rules for it have changed. A view keeps all that
    /// is overwritten in memory, so none is held while the target is awaited.
    fn read<T>(&self, work: impl FnOnce(&ReadView) -> Result<T, CommandError>) -> Result<T, Frame> {
        block(|| {
            let view = self.node.replication.local_view().space(self.space);
            if !slots::still_passes(&self.rules, &self.node.access.rules_of(&view), &self.keys) {
                // The next attempt is checked against the new ones.
                self.node.access.reload_rules();
                let reason = "the ACL users or the slots have changed meanwhile: send it again";
                return Err(Frame::Refused(Code::TryAgain.because(reason)));
            }
            work(&view).map_err(CommandError::into_frame)
        })
    }

    /// No key is sent before the target has selected the database.
    async fn connect(&self) -> Result<Target, Frame> {
        let failed = || Frame::error("IOERR error or timeout connecting to the client");
        let port = self.port.ok_or_else(failed)?;
        let connecting = async { TcpStream::connect(&self.addresses(port).await?[..]).await };
        let stream = timeout(self.time_max, connecting).await.ok().and_then(Result::ok).ok_or_else(failed)?;
        stream.set_nodelay(true).map_err(|_| failed())?;
        let mut target = Target { stream: BufReader::new(stream), time_max: self.time_max };
        let login = (!self.login.is_empty()).then(|| [&["AUTH".into()], &self.login[..]].concat());
        for words in login.into_iter().chain([vec!["SELECT".into(), self.database.to_string().into()]]) {
            target.send(&as_request(words).to_bytes(Protocol::Resp2)).await?;
            target.reply().await??;
        }
        Ok(target)
    }

    async fn addresses(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = self.host.parse() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let name = (self.host.clone(), port);
        self.node.threads.lookups.run(move || name.to_socket_addrs().map(Vec::from_iter)).await?
    }

    /// Takes some keys. Returns the requests for those that are still present.
    fn next_batch(
        &self,
        view: &ReadView,
        left: &mut VecDeque<Bytes>,
        may_be_new: bool,
    ) -> Result<(BytesMut, Vec<Sent>), CommandError> {
        let mut requests = BytesMut::new();
        let mut sent = Vec::new();
        let now_ms = self.node.backend.clock_ms_for(view);
        while requests.len() < BATCH_BYTES_MAX
            && sent.len() < BATCH_KEYS_MAX
            && let Some(key) = left.pop_front()
        {
            let Some(stored) = view.get(&key) else { continue };
            let dialect = if may_be_new && has_deduplication(stored) { Dialect::Redis8 } else { Dialect::Redis };
            let ttl_ms = stored.deadline_ms.map_or(0, |at_ms| at_ms.saturating_sub(now_ms).max(1));
            let mut words = vec!["RESTORE".into(), key.clone(), ttl_ms.to_string().into(), serialize(stored, dialect)?];
            words.extend(self.replaces.then(|| "REPLACE".into()));
            as_request(words).encode(Protocol::Resp2, &mut requests);
            sent.push(Sent { key, dialect, version: stored.version, deadline_ms: stored.deadline_ms });
        }
        Ok((requests, sent))
    }

    /// Deletes those keys that have not changed.
    async fn delete(&self, keys: &[Sent]) -> Result<(), Frame> {
        let op = |Sent { key, version, .. }: &Sent| {
            let conditions = vec![unchanged(self.space, key, *version)];
            let in_space = |op| Op::in_space(op, self.space);
            let then = vec![in_space(Op::Delete { keys: vec![key] })];
            let otherwise = vec![in_space(Op::GetRange { key, first: 1, last: 0 })];
            let op = Op::Transaction { conditions, then, otherwise, failure: Failure::GoOn };
            Bytes::from(op.encode().expect("a stored key is within all limits"))
        };
        let outcomes = slots::submit(&self.node, &self.rules, &self.keys, keys.iter().map(op).collect()).await;
        let clock_ms = self.node.backend.with_state(|state| state.clock_ms());
        let rules = self.node.access.rules.current();
        let is_moving = |key: &[u8]| rules.state_of(slot_of(key)) != self.rules.state_of(slot_of(key));
        keys.iter().zip(outcomes).try_for_each(|(Sent { key, deadline_ms, .. }, outcome)| {
            let kept = |why| Frame::error(format!("ERR key '{}' was copied but not deleted: {why}", quote(key, 128)));
            match outcome? {
                Outcome::Transaction { held: true, .. } => Ok(()),
                Outcome::Transaction { outcomes, .. } if outcomes == [Outcome::Value(None)] => match deadline_ms {
                    // It expires on the target too.
                    Some(at_ms) if *at_ms <= clock_ms => Ok(()),
                    _ => Err(Frame::error(format!(
                        "ERR key '{}' was copied but has been removed here meanwhile; delete it on the target",
                        quote(key, 128)
                    ))),
                },
                Outcome::Transaction { .. } => Err(kept("it has changed meanwhile; retry with REPLACE")),
                Outcome::OtherRules if is_moving(key) => Err(kept("its slot has moved meanwhile; retry with REPLACE")),
                Outcome::OtherRules => Err(kept("permissions have changed meanwhile; retry with REPLACE")),
                refused => Err(reply_to_write(refused)),
            }
        })
    }
}

/// Whether the target has refused a payload because it cannot read it.
fn is_about_format(refusal: &Frame) -> bool {
    matches!(refusal, Frame::Error(text) if text.contains("payload version") || text.contains("Bad data format"))
}

fn no_key() -> Frame {
    Frame::Simple("NOKEY".into())
}

fn as_request(words: Vec<Bytes>) -> Frame {
    Frame::Array(words.into_iter().map(Frame::Bulk).collect())
}

/// The connection to the other server. The timeout is for each step, as in Redis.
struct Target {
    stream: BufReader<TcpStream>,
    time_max: Duration,
}

impl Target {
    async fn send(&mut self, mut bytes: &[u8]) -> Result<(), Frame> {
        while !bytes.is_empty() {
            let Ok(Ok(count @ 1..)) = timeout(self.time_max, self.stream.write(bytes)).await else {
                return Err(Frame::error("IOERR error or timeout writing to target instance"));
            };
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// The outer error is that of the connection, and the inner one that of the request.
    async fn reply(&mut self) -> Result<Result<(), Frame>, Frame> {
        // Only a line is expected, so the target cannot make this node reserve memory.
        let mut limited = (&mut self.stream).take(LINE_BYTES_MAX as u64);
        let mut reader = ReplyReader::default();
        reader.bulk_bytes_max = 0;
        match timeout(self.time_max, reader.read_async(&mut limited)).await {
            Ok(Ok(reply)) if reply == Frame::OK => Ok(Ok(())),
            Ok(Ok(Frame::Error(text))) => {
                let text = quote(text.as_bytes(), 256);
                Ok(Err(Frame::error(format!("ERR Target instance replied with error: {text}"))))
            }
            _ => Err(Frame::error("IOERR error or timeout reading to target instance")),
        }
    }
}
