//! `kv-node restore --into`: copies some keys of a saved state into a running cluster.
//!
//! Each key appears whole or not at all. A collection is built under a temporary name, in pieces
//! that keep requests small, and then renamed.

use std::thread;

use kv_node_resp::Frame;
use kv_server::backend::wall_clock_ms;
use kv_server::node::replication::levels::TOO_NEW;
use kv_store::{
    HashRef, Kind, ListRef, ReadView, SetRef, Slots, SortedSetRef, Space, StoredValueRef, StreamId, StreamRef, slot_of,
};
use parking_lot::Mutex;

use super::router::{Route, Router};
use super::temporary;
use crate::cli::remote::client::{Client, ClientError};

/// Threads that write at once, so that their writes share syncs.
const THREADS_COUNT: usize = 16;
/// A request ends after about so many bytes, or arguments.
const PIECE_BYTES: usize = 1 << 20;
const PIECE_WORDS_COUNT: usize = 4096;
/// A temporary key that an interrupted restore leaves behind expires after this time.
const TEMPORARY_MS: u64 = 24 * 3600 * 1000;
const OF_ITS_KIND: &str = "the pair is of this kind";
const LOST: &str = "the temporary key was evicted or deleted while it was built";

type Words = Vec<Vec<u8>>;

/// Which keys go where.
pub(super) struct Transfer<'a> {
    pub(super) router: Router<'a>,
    pub(super) prefix: &'a [u8],
    pub(super) replaces: bool,
}

/// What has become of the keys.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub(super) restored: u64,
    /// The cluster has a key of the same name.
    pub(super) kept: u64,
    pub(super) expired: u64,
    /// Why it has stopped early.
    pub(super) failure: Option<String>,
}

enum Fate {
    Restored,
    Kept,
    Expired,
}

impl Transfer<'_> {
    /// Copies the keys in these slots, and adds their fates to `copied`.
    pub(super) fn run(&self, state: &ReadView, slots: &Slots, copied: &mut Copied) {
        let spaces = state.spaces().map(|(space, _)| space).filter(|space| *space != Space::SYSTEM);
        let databases: Vec<(Space, ReadView)> = spaces.map(|space| (space, state.space(space))).collect();
        let pairs =
            databases.iter().flat_map(|(space, view)| view.prefix(self.prefix).map(move |stored| (*space, stored)));
        let pairs = Mutex::new(pairs.filter(|(_, (key, _))| slots.contains(slot_of(key))));
        let copied = Mutex::new(copied);
        let next = || if copied.lock().failure.is_some() { None } else { pairs.lock().next() };
        let work = || {
            while let Some((space, (key, stored))) = next() {
                let fate = self.copy(self.router.route(space, slot_of(key)), key, stored);
                let mut copied = copied.lock();
                match fate {
                    Ok(Fate::Restored) => copied.restored += 1,
                    Ok(Fate::Kept) => copied.kept += 1,
                    Ok(Fate::Expired) => copied.expired += 1,
                    Err(error) => copied.failure = Some(format!("key {} of db{space}: {error}", key.escape_ascii())),
                }
            }
        };
        thread::scope(|scope| (0..THREADS_COUNT).for_each(|_| drop(scope.spawn(work))));
    }

    fn copy(&self, route: Route<'_>, key: &[u8], stored: StoredValueRef<'_>) -> Result<Fate, ClientError> {
        if stored.is_expired(wall_clock_ms()) {
            return Ok(Fate::Expired);
        }
        if stored.kind() == Kind::String {
            let deadline = stored.deadline_ms.map(text);
            let mut request = vec![b"SET", key, stored.value];
            request.extend(deadline.iter().flat_map(|deadline| [&b"PXAT"[..], deadline]));
            request.extend((!self.replaces).then_some(&b"NX"[..]));
            return Ok(if route.call(&request)? == Frame::Null { Fate::Kept } else { Fate::Restored });
        }
        if !self.replaces && route.call(&[b"EXISTS", key])? != Frame::Integer(0) {
            return Ok(Fate::Kept);
        }
        let temporary = temporary::name(self.prefix, key);
        let mut builder = Builder { route, key: &temporary, expires: false };
        let fate =
            builder.build(stored).and_then(|()| route.run(|client| self.publish(client, &temporary, key, stored)));
        if !matches!(fate, Ok(Fate::Restored)) {
            // If this fails too, the key expires.
            let _ = route.call(&[&b"DEL"[..], &temporary]);
        }
        fate
    }

    fn publish(
        &self,
        client: &mut Client,
        from: &[u8],
        to: &[u8],
        stored: StoredValueRef<'_>,
    ) -> Result<Fate, ClientError> {
        let address = client.address().to_owned();
        let refused = |text: &str| ClientError::Refused { address: address.clone(), text: text.to_owned() };
        // Without its TTL, the key was removed and begun again, and lacks elements.
        if client.call(&[b"PTTL", from])? == Frame::Integer(-1) {
            return Err(refused(LOST));
        }
        let deadline = stored.deadline_ms.map(text);
        let expire: Vec<&[u8]> = match &deadline {
            Some(deadline) => vec![b"PEXPIREAT", from, deadline],
            None => vec![b"PERSIST", from],
        };
        let rename: &[u8] = if self.replaces { b"RENAME" } else { b"RENAMENX" };
        // Together, so that an interruption leaves no temporary key that never expires.
        client.call(&["MULTI"])?;
        if let Err(error) = client.call(&expire).and_then(|_| client.call(&[rename, from, to])) {
            let _ = client.call(&["DISCARD"]);
            return Err(error);
        }
        let replies = if let Frame::Array(replies) = client.call(&["EXEC"])? { replies } else { Vec::new() };
        match &replies[..] {
            [found, Frame::Error(text)] if text == "ERR no such key" => {
                // If the key was still there, its expiry time has removed it.
                let is_expired = *found == Frame::Integer(1) || has_expired(stored);
                if is_expired { Ok(Fate::Expired) } else { Err(refused(LOST)) }
            }
            [Frame::Error(text), _] | [_, Frame::Error(text)] => Err(refused(text)),
            [_, Frame::Integer(0)] => Ok(Fate::Kept),
            [_, _] => Ok(Fate::Restored),
            _ => Err(client.nonsense("expected the replies of a transaction")),
        }
    }
}

/// Whether the expiry time of a key has passed, or those of all its fields.
fn has_expired(stored: StoredValueRef<'_>) -> bool {
    let now_ms = wall_clock_ms();
    if stored.kind() != Kind::Hash || stored.is_expired(now_ms) {
        return stored.is_expired(now_ms);
    }
    let hash = HashRef::of(Some(stored)).expect(OF_ITS_KIND);
    hash.iter().all(|(field, _)| matches!(hash.get_with_expiry(field), Some((_, Some(at_ms))) if at_ms <= now_ms))
}

fn text(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// Builds a collection under a temporary key.
struct Builder<'a> {
    route: Route<'a>,
    key: &'a [u8],
    /// Whether that key has its TTL.
    expires: bool,
}

impl Builder<'_> {
    fn build(&mut self, stored: StoredValueRef<'_>) -> Result<(), ClientError> {
        let kind = stored.kind();
        let stored = Some(stored);
        match kind {
            Kind::Hash => self.hash(HashRef::of(stored).expect(OF_ITS_KIND)),
            Kind::List => {
                let list = ListRef::of(stored).expect(OF_ITS_KIND);
                self.add("RPUSH", list.range(0..list.len()).map(|element| vec![element.to_vec()]))
            }
            Kind::Set => self.add("SADD", SetRef::of(stored).expect(OF_ITS_KIND).iter().map(|one| vec![one.to_vec()])),
            Kind::SortedSet => {
                let set = SortedSetRef::of(stored).expect(OF_ITS_KIND);
                let members = set.range(0..set.len());
                self.add(
                    "ZADD",
                    members.map(|(member, score)| vec![text(format!("{:e}", score.get())), member.to_vec()]),
                )
            }
            Kind::Stream => self.stream(StreamRef::of(stored).expect(OF_ITS_KIND)),
            _ => unreachable!("strings need no temporary key"),
        }
    }

    fn hash(&mut self, hash: HashRef<'_>) -> Result<(), ClientError> {
        self.add("HSET", hash.iter().map(|(field, value)| vec![field.to_vec(), value.to_vec()]))?;
        for (field, _) in hash.iter() {
            if let Some((_, Some(deadline_ms))) = hash.get_with_expiry(field) {
                self.call("HPEXPIREAT", vec![text(deadline_ms), text("FIELDS"), text(1), field.to_vec()])?;
            }
        }
        Ok(())
    }

    fn stream(&mut self, stream: StreamRef<'_>) -> Result<(), ClientError> {
        let all = || StreamId { ms: 0, sequence: 0 }..=StreamId::MAX;
        if stream.is_empty() {
            // No command creates an empty stream alone.
            self.call("XGROUP CREATE", vec![text("temporary"), text(0), text("MKSTREAM")])?;
            self.call("XGROUP DESTROY", vec![text("temporary")])?;
        }
        for entry in stream.range(all()) {
            let fields = entry.fields().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]);
            self.call("XADD", [text(entry.id)].into_iter().chain(fields).collect())?;
        }
        let last = stream.last_id();
        let added = stream.added_count();
        let removed = stream.greatest_removed();
        self.call("XSETID", vec![text(last), text("ENTRIESADDED"), text(added), text("MAXDELETEDID"), text(removed)])?;
        for group in stream.groups() {
            let name = group.name.to_vec();
            let read = group.read_count.map_or_else(|| text(-1), text);
            self.call("XGROUP CREATE", vec![name.clone(), text(group.last_delivered), text("ENTRIESREAD"), read])?;
            for consumer in stream.consumers(group.name) {
                self.call("XGROUP CREATECONSUMER", vec![name.clone(), consumer.name.to_vec()])?;
            }
            for pending in stream.pending(group.name, all()) {
                let mut words = vec![name.clone(), pending.consumer.to_vec(), text(0), text(pending.id)];
                words.extend([text("TIME"), text(pending.delivered_ms), text("FORCE"), text("JUSTID")]);
                words.extend([text("RETRYCOUNT"), text(pending.deliveries_count)]);
                self.call("XCLAIM", words)?;
            }
        }
        self.idempotency_keys(stream)
    }

    fn idempotency_keys(&mut self, stream: StreamRef<'_>) -> Result<(), ClientError> {
        let Some(settings) = stream.deduplication() else { return Ok(()) };
        let options = vec![text("IDMP-DURATION"), text(settings.seconds), text("IDMP-MAXSIZE"), text(settings.count)];
        self.call("XCFGSET", options)?;
        for (once, id) in stream.remembered().filter(|(_, id)| !settings.has_expired(*id, wall_clock_ms())) {
            let command = if stream.get(id).is_some() { "XIDMPRECORD" } else { "KV.XIDMPRECORD" };
            match self.call(command, vec![once.producer.to_vec(), once.message.to_vec(), text(id)]) {
                // A cluster with nodes of release 0.1.3 cannot be given the key of a deleted entry.
                Err(ClientError::Refused { text, .. })
                    if text.starts_with("ERR unknown command") || text == TOO_NEW => {}
                other => other?,
            }
        }
        Ok(())
    }

    /// Sends elements, many in one request.
    fn add(&mut self, command: &str, elements: impl Iterator<Item = Words>) -> Result<(), ClientError> {
        let mut words = Words::new();
        let mut bytes = 0;
        for element in elements {
            let more: usize = element.iter().map(Vec::len).sum();
            if !words.is_empty() && (bytes + more > PIECE_BYTES || words.len() >= PIECE_WORDS_COUNT) {
                self.call(command, std::mem::take(&mut words))?;
                bytes = 0;
            }
            bytes += more;
            words.extend(element);
        }
        if words.is_empty() { Ok(()) } else { self.call(command, words) }
    }

    fn call(&mut self, command: &str, arguments: Words) -> Result<(), ClientError> {
        let request: Words = command.split(' ').map(text).chain([self.key.to_vec()]).chain(arguments).collect();
        self.route.call(&request)?;
        if !std::mem::replace(&mut self.expires, true) {
            self.route.call(&[b"PEXPIRE", self.key, &text(TEMPORARY_MS)])?;
        }
        Ok(())
    }
}
