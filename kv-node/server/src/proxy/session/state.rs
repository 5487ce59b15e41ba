//! The state of a connection, as the items that its proxy keeps.
//!
//! ```text
//! key                     value
//! a                       bytes(user)  password
//! b                       bytes(request)...    those that restore the settings
//! c  kind:u8  name        [epoch:u64]          a subscription; for a shard channel, with its slot's epoch
//! e                       (slot:u64  epoch:u64)...   those of the watched keys, on a divided shard
//! p  shard:u64            index:u64  term:u64  epoch:u64  log   a subscriber's position in another shard
//! s  SHA-1 in hex         the text of a script
//! w                       unwritten until:u64 (0: written)  (space:u64  index:u64  op:u64  bytes(key))...
//! request := bytes(word)...
//! ```
//!
//! Anyone can make items up. So the next leader checks the password, and each item needs the
//! permission for the command that would have made it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{BufMut, Bytes};
use kv_node_proxy::frame::{Change, Fields, Malformed, put_bytes};
use kv_node_resp::FrameExt;
use kv_store::unstable::slot_of;
use kv_store::{Index, Space, Version};

use super::error::AttachError;
use super::token::count;
use crate::clients::shard_positions::{Intake, ShardPosition, ShardPositions};
use crate::clients::watched::{Tracked, Watched, Watches};
use crate::command::{self, Action, catalog};
use crate::node::client::{Client, Replies};
use crate::proxy::attachment::uncertainty::Uncertainty;
use crate::proxy::attachment::{Attachment, SCRIPTS_BYTES_MAX, SCRIPTS_COUNT_MAX};
use crate::pubsub::subscriptions::{Kind, Subscriptions};
use crate::pubsub::tracking::Mode;
use crate::replication::staleness::Staleness;

pub(super) const LOGIN: &[u8] = b"a";
const SETTINGS: &[u8] = b"b";
const SUBSCRIPTION: &[u8] = b"c";
const EPOCHS: &[u8] = b"e";
const SHARD_POSITION: &[u8] = b"p";
const SCRIPT: &[u8] = b"s";
const WATCHES: &[u8] = b"w";
/// Most bytes of the settings, and of the watched keys. Each of their words takes several times its
/// bytes in memory.
const SETTINGS_BYTES_MAX: usize = 1 << 20;
const WATCHES_BYTES_MAX: usize = 4 << 20;

/// The commands that may restore settings.
const RESTORING: &str = "hello select readonly client|setname client|setinfo client|capa client|reply client|no-evict \
    client|no-touch client|tracking client|caching";

/// What the proxy has of a connection's state.
#[derive(Default)]
pub(super) struct Sent {
    /// What the next frame has to tell it.
    changes: Vec<u8>,
    summary: Option<Summary>,
    login: Vec<u8>,
    settings: Vec<u8>,
    watches: Vec<u8>,
    epochs: Vec<u8>,
    shard_positions: ShardPositions,
}

/// The parts of the state that a [plain](crate::command::spec::Resuming::Plain) request can change.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Summary {
    database: Space,
    replies: Replies,
    has_exception: bool,
    watched_count: usize,
}

impl Sent {
    /// Its first change makes the proxy forget what a resume has not restored.
    pub(super) fn new() -> Sent {
        let mut sent = Sent::default();
        Change::RemovePrefix(b"").encode(&mut sent.changes);
        sent
    }

    pub(super) fn take_changes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.changes)
    }

    pub(super) fn forget_lost_channels(&mut self, client: &mut Client) {
        for topic in client.subscriptions.take_lost_topics() {
            remove_subscription(&topic, &mut self.changes);
        }
    }

    /// Notes the changes since the last call. `has_settings` says whether other than plain requests
    /// have run.
    pub(super) fn update(&mut self, client: &mut Client, attachment: &Attachment, has_settings: bool) {
        let changes = &mut self.changes;
        for (digest, text) in attachment.take_script_changes() {
            let key = [SCRIPT, &digest.to_hex()].concat();
            text.as_ref().map_or(Change::Remove(&key), |text| Change::Put(&key, text)).encode(changes);
        }
        encode_subscriptions(client, changes);

        let summary = Some(Summary {
            database: client.database,
            replies: client.replies,
            has_exception: client.tracking.as_ref().is_some_and(|tracking| tracking.has_exception),
            watched_count: client.watched.iter().len(),
        });
        if std::mem::replace(&mut self.summary, summary) == summary && !has_settings {
            return;
        }
        for (key, sent, now) in [
            (LOGIN, &mut self.login, encode_login(client)),
            (SETTINGS, &mut self.settings, encode_settings(client)),
            (WATCHES, &mut self.watches, encode_watches(client)),
            (EPOCHS, &mut self.epochs, encode_epochs(client)),
        ] {
            if *sent != now {
                *sent = now;
                if sent.is_empty() { Change::Remove(key) } else { Change::Put(key, sent) }.encode(changes);
            }
        }
    }

    /// Notes the changes that lead to these positions.
    pub(super) fn set_shard_positions(&mut self, now: ShardPositions) {
        let changes = &mut self.changes;
        for shard in self.shard_positions.keys().filter(|shard| !now.contains_key(*shard)) {
            Change::Remove(&key_of_position(*shard)).encode(changes);
        }
        for (shard, position) in &now {
            if self.shard_positions.get(shard) != Some(position) {
                let numbers = [position.index.get(), position.term, position.epoch].map(u64::to_le_bytes);
                let value = [numbers.as_flattened(), position.log.as_bytes()].concat();
                Change::Put(&key_of_position(*shard), &value).encode(changes);
            }
        }
        self.shard_positions = now;
    }

    /// Moves the positions of some shards within their logs. An unknown position stays unknown.
    pub(super) fn raise_shard_positions(&mut self, indexes: &BTreeMap<u64, Index>) {
        let mut now = self.shard_positions.clone();
        for (shard, position) in &mut now {
            position.index = indexes.get(shard).copied().unwrap_or(position.index);
        }
        self.set_shard_positions(now);
    }
}

fn key_of_position(shard: u64) -> Vec<u8> {
    [SHARD_POSITION, &shard.to_le_bytes()].concat()
}

/// Whether the connection has no state that the items lack. A new field of a client has to be
/// named here before this compiles.
pub(super) fn is_complete(client: &Client) -> bool {
    let Client {
        // In the items, or in the token.
        login: _,
        needs_auth: _,
        protocol: _,
        replies: _,
        subscriptions: _,
        tracking: _,
        watched: _,
        database: _,
        staleness: _,
        role_at_open: _,
        connection: _,
        // Replayed from its `MULTI`.
        transaction: _,
        // About the node, or only within a request.
        node: _,
        rules: _,
        admission_pending: _,
        place: _,
        awaits_check_in: _,
        has_remote_passengers: _,
        has_confirmations: _,
        in_transaction_or_script: _,
        in_script: _,
        planning: _,
        proxy_ports: _,
        parks_as: _,
        script_slots: _,
        // Only for a replica, which a proxy cannot serve.
        handshake: _,
        is_unsettled,
        key_watch,
        monitor,
        backup,
    } = client;
    !is_unsettled && key_watch.is_none() && monitor.is_none() && backup.is_none()
}

fn encode_subscriptions(client: &mut Client, changes: &mut Vec<u8>) {
    let subscriptions = &mut client.subscriptions;
    let Some(changed) = subscriptions.changes.replace(Vec::new()) else {
        // They are new, or `RESET` has replaced them.
        Change::RemovePrefix(SUBSCRIPTION).encode(changes);
        for kind in Kind::ALL {
            for name in subscriptions.names(kind) {
                put_subscription(subscriptions, &kind.topic(name), changes);
            }
        }
        return;
    };

    for (topic, is_added) in changed {
        if is_added { put_subscription(subscriptions, &topic, changes) } else { remove_subscription(&topic, changes) }
    }
}

fn put_subscription(subscriptions: &Subscriptions, topic: &[u8], changes: &mut Vec<u8>) {
    let epoch = subscriptions.epoch_of(topic).map(u64::to_le_bytes);
    Change::Put(&[SUBSCRIPTION, topic].concat(), epoch.as_ref().map_or(&[], |epoch| epoch)).encode(changes);
}

fn remove_subscription(topic: &[u8], changes: &mut Vec<u8>) {
    Change::Remove(&[SUBSCRIPTION, topic].concat()).encode(changes);
}

fn encode_login(client: &Client) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(password) = client.login.password.as_ref().filter(|_| !client.needs_auth) {
        put_bytes(&mut out, &client.login.user);
        out.put_slice(password);
    }
    out
}

fn encode_settings(client: &Client) -> Vec<u8> {
    let mut out = Vec::new();
    let mut add = |command: &str, arguments: &[&[u8]]| {
        let mut request = Vec::new();
        for word in command.split(' ').map(str::as_bytes).chain(arguments.iter().copied()) {
            put_bytes(&mut request, word);
        }
        put_bytes(&mut out, &request);
    };

    let activity = &client.connection.activity;
    let names = client.connection.names().clone();
    for (is_set, command) in [
        (client.protocol.number() == 3, "HELLO 3"),
        (client.database != Space::ZERO, &*format!("SELECT {}", client.database.get())),
        (client.staleness == Staleness::Any, "READONLY"),
        (activity.follows_redirects.load(Relaxed), "CLIENT CAPA redirect"),
        (activity.is_never_evicted.load(Relaxed), "CLIENT NO-EVICT ON"),
        (activity.touches_nothing.load(Relaxed), "CLIENT NO-TOUCH ON"),
        (client.replies == Replies::Off, "CLIENT REPLY OFF"),
        (client.replies == Replies::SkipOne, "CLIENT REPLY SKIP"),
    ] {
        if is_set {
            add(command, &[]);
        }
    }
    if let Staleness::AtMost { age_ms } = client.staleness {
        add(&format!("READONLY {age_ms}"), &[]);
    }
    for (command, name) in [
        ("CLIENT SETNAME", &names.name.unwrap_or_default()),
        ("CLIENT SETINFO LIB-NAME", &names.library),
        ("CLIENT SETINFO LIB-VER", &names.library_version),
    ] {
        if !name.is_empty() {
            add(command, &[name]);
        }
    }

    if let Some(tracking) = &client.tracking {
        let mode = match tracking.mode {
            Mode::Read => "",
            Mode::OptIn => " OPTIN",
            Mode::OptOut => " OPTOUT",
            Mode::Broadcast => " BCAST",
        };
        let redirect = Some(activity.redirect.load(Relaxed)).filter(|id| *id > 0).map(|id| format!(" REDIRECT {id}"));
        let noloop = if tracking.is_noloop { " NOLOOP" } else { "" };
        let prefixes = tracking.cache.prefixes.lock();
        // The empty prefix covers all others, and a request with both is refused.
        let named = prefixes.iter().filter(|_| !prefixes.contains(&Bytes::new()));
        let options: Vec<&[u8]> = named.flat_map(|prefix| [&b"PREFIX"[..], prefix]).collect();
        add(&format!("CLIENT TRACKING ON{}{mode}{noloop}", redirect.unwrap_or_default()), &options);
        if tracking.has_exception {
            add(if tracking.mode == Mode::OptIn { "CLIENT CACHING YES" } else { "CLIENT CACHING NO" }, &[]);
        }
    }
    out
}

fn encode_watches(client: &Client) -> Vec<u8> {
    let mut out = Vec::new();
    let Some(replica) = client.node.backend.replica().filter(|_| client.watched.iter().len() > 0) else { return out };
    let applied = replica.summary().applied;
    let is_intact = client.watched.tracked() != Tracked::Written && !client.watched.is_incomplete;
    out.put_u64_le(if is_intact { applied.get() } else { 0 });

    for Watched { space, key, version } in client.watched.iter() {
        for number in [space.get().into(), version.index.get(), version.op.into()] {
            out.put_u64_le(number);
        }
        put_bytes(&mut out, key);
    }
    out
}

fn encode_epochs(client: &Client) -> Vec<u8> {
    let mut out = Vec::new();
    for (slot, epoch) in client.watched.epochs.iter().filter(|_| client.rules.is_divided()) {
        out.put_u64_le((*slot).into());
        out.put_u64_le(*epoch);
    }
    out
}

/// The items that a proxy has sent.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) login: Option<(Bytes, Bytes)>,
    settings: Vec<Vec<Bytes>>,
    subscriptions: Vec<(Kind, Bytes)>,
    /// The epochs of the shard channels among them.
    channel_epochs: Vec<(Bytes, u64)>,
    /// The epochs of the slots of the watched keys.
    slot_epochs: BTreeMap<u64, u64>,
    shard_positions: ShardPositions,
    scripts: Vec<Bytes>,
    watches: Option<(Option<Index>, Vec<Watched>)>,
}

impl Stored {
    /// An item of an unknown kind is an error: a later release has stored something that would be
    /// lost.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        let copy = Bytes::copy_from_slice;
        let mut fields = Fields(value);
        match key.split_at_checked(1).ok_or(Malformed)? {
            (LOGIN, []) => self.login = Some((copy(fields.bytes()?), copy(fields.0))),
            (SETTINGS, []) if value.len() <= SETTINGS_BYTES_MAX => {
                self.settings = fields.all(|fields| Fields(fields.bytes()?).all(|words| words.bytes().map(copy)))?;
            }
            (SUBSCRIPTION, [kind, name @ ..]) => {
                self.subscriptions.push((*Kind::ALL.get(usize::from(*kind)).ok_or(Malformed)?, copy(name)));
                if !value.is_empty() {
                    self.channel_epochs.push((copy(name), fields.number()?));
                }
            }
            (EPOCHS, []) if value.len() <= WATCHES_BYTES_MAX => {
                self.slot_epochs = fields.all(|fields| Ok((fields.number()?, fields.number()?)))?.into_iter().collect();
            }
            (SHARD_POSITION, shard) => {
                let shard = u64::from_le_bytes(shard.try_into().map_err(|_| Malformed)?);
                let index = Index::new(fields.number()?);
                let term = fields.number()?;
                let epoch = fields.number()?;
                let log = str::from_utf8(fields.0).map_err(|_| Malformed)?.into();
                self.shard_positions.insert(shard, ShardPosition { log, index, term, epoch });
            }
            (SCRIPT, _) => self.scripts.push(copy(value)),
            (WATCHES, []) if value.len() <= WATCHES_BYTES_MAX => {
                let unwritten_until = Some(Index::new(count(&mut fields)?)).filter(|index| *index != Index::ZERO);
                let small = |fields: &mut Fields<'_>| u32::try_from(fields.number()?).map_err(|_| Malformed);
                let keys = fields.all(|fields| {
                    let space = Space::new(small(fields)?);
                    let version = Version { index: Index::new(fields.number()?), op: small(fields)? };
                    Ok(Watched { space, version, key: copy(fields.bytes()?) })
                })?;
                self.watches = Some((unwritten_until, keys));
            }
            _ => return Err(Malformed),
        }
        Ok(())
    }

    /// Whether it is the state of a new connection.
    pub(super) fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.subscriptions.is_empty() && self.watches.is_none()
    }

    /// The client that gets this one's invalidations, if that is another one.
    pub(super) fn redirect(&self) -> Option<u64> {
        self.settings.iter().find_map(|request| match &request[..] {
            [_, tracking, _, word, id, ..] if tracking == "TRACKING" && word == "REDIRECT" => {
                str::from_utf8(id).ok()?.parse().ok()
            }
            _ => None,
        })
    }

    /// Gives a new client, which has logged in, the rest of this state. It has got the messages up
    /// to the entry `position`. An error says what is missing.
    pub(super) async fn restore(
        self,
        client: &mut Client,
        attachment: &Attachment,
        position: Index,
    ) -> Result<(), AttachError> {
        let node = Arc::clone(&client.node);
        node.pubsub.catch_up_with_messages();
        for request in &self.settings {
            restore_setting(client, request).map_err(AttachError::Close)?;
        }
        if client.replies == Replies::SkipTwo {
            client.takes_reply();
        }
        restore_scripts(client, attachment, &self.scripts).map_err(AttachError::Close)?;

        if let Some((unwritten_until, keys)) = self.watches {
            if !keys.iter().all(|watched| may_watch(client, watched)) {
                return Err(AttachError::Close("its user may no longer watch its keys"));
            }
            // Without its epoch, a slot counts as having been elsewhere.
            let slots = keys.iter().filter(|_| node.shards.is_some()).map(|watched| slot_of(&watched.key));
            let epochs = slots.map(|slot| (slot, self.slot_epochs.get(&slot.into()).copied().unwrap_or(0))).collect();
            client.watched = Watches::resume(&node.replication, keys, unwritten_until);
            client.watched.epochs = epochs;
        }

        if !self.subscriptions.is_empty() {
            let positions = (position, self.shard_positions);
            restore_subscriptions(client, attachment, &self.subscriptions, &self.channel_epochs, positions).await?;
        }

        client.publish();
        if let Some(tracking) = &mut client.tracking {
            tracking.invalidate_all(&node.pubsub);
        }
        node.pubsub.repeat_redirected_invalidations(&client.connection);
        Ok(())
    }
}

async fn restore_subscriptions(
    client: &mut Client,
    attachment: &Attachment,
    all: &[(Kind, Bytes)],
    epochs: &[(Bytes, u64)],
    (position, shard_positions): (Index, ShardPositions),
) -> Result<(), AttachError> {
    let node = Arc::clone(&client.node);
    if !command::may_subscribe(client, all) {
        return Err(AttachError::Close("its user may no longer have its subscriptions"));
    }

    node.pubsub.await_reports(&shard_positions).await;
    *attachment.intake() = Intake::Paused;
    let resumed = node.pubsub.resume_subscriptions(&client.connection, all, position).await;
    client.subscriptions = resumed.map_err(|error| AttachError::of_recall(error, Uncertainty::MessagesMissing))?;
    if !node.pubsub.resume_other_shards(&client.connection, attachment, all, shard_positions) {
        return Err(AttachError::Close("it may have missed messages of other shards"));
    }
    for (name, epoch) in epochs {
        client.subscriptions.set_epoch(name, *epoch);
    }
    command::publish_subscriptions(client);
    // A slot may have left while the client had no link.
    if node.is_divided() {
        node.pubsub.ask_to_check_slots(&client.connection);
    }
    Ok(())
}

fn restore_setting(client: &mut Client, words: &[Bytes]) -> Result<(), &'static str> {
    const REFUSED: &str = "the leader refuses its database, its tracking or another of its settings";
    let request = catalog().resolve(Some(words).filter(|words| !words.is_empty()).ok_or(REFUSED)?);
    let name = request.command.map(|command| command.name).ok_or(REFUSED)?;
    if !RESTORING.split_whitespace().any(|restoring| restoring == name) || command::is_login(request) {
        return Err(REFUSED);
    }

    match command::receive(client, request).action {
        Ok(Action::Reply(reply)) if reply.error_code().is_none() => Ok(()),
        // It may have told its names before it logged in as a user who may not.
        _ if matches!(name, "client|setname" | "client|setinfo") => Ok(()),
        _ => Err(REFUSED),
    }
}

fn restore_scripts(client: &Client, attachment: &Attachment, scripts: &[Bytes]) -> Result<(), &'static str> {
    if scripts.len() > SCRIPTS_COUNT_MAX || scripts.iter().map(Bytes::len).sum::<usize>() > SCRIPTS_BYTES_MAX {
        return Err("it has too many scripts");
    }

    let node = &client.node;
    for text in scripts {
        let may_send = |name: &'static str| {
            command::may_send(client, catalog().resolve(&[name.into(), text.clone(), "0".into()])) == Some(true)
        };
        // A client without the script gets `NOSCRIPT`, as after a restart of Redis.
        if (may_send("eval") || may_send("eval_ro"))
            && let Ok(digest) = node.scripts.add(text, node.options.script_time_max)
        {
            attachment.note_script(digest, text);
        }
    }
    Ok(())
}

pub(super) fn may_select(client: &Client, database: Space) -> bool {
    let request = [Bytes::from_static(b"select"), database.get().to_string().into()];
    // Before a login, the permissions would be those of the default user.
    !client.needs_auth
        && database.get() < client.node.databases_count()
        && command::may_send(client, catalog().resolve(&request)) == Some(true)
}

fn may_watch(client: &Client, watched: &Watched) -> bool {
    let request = [Bytes::from_static(b"watch"), watched.key.clone()];
    let command = catalog().resolve(&request).command.expect("it is a command");
    watched.space.get() < client.node.databases_count()
        && client.rules.check(&client.login.user, command, &request, watched.space).is_ok()
}
