//! `kv-node restore --into`: copies some keys of a saved state into a running cluster.
//!
//! Each key appears whole or not at all. A collection is built under a temporary name, with small
//! requests, and then renamed.

use std::collections::BTreeSet;
use std::thread;

use kv_node_rdb::commands::{Command, KeyCommands, Receiver, has_expired, signed, text};
use kv_node_resp::Frame;
use kv_server::unstable::backend::wall_clock_ms;
use kv_store::unstable::description::{Extent, describe};
use kv_store::unstable::{Slots, slot_of};
use kv_store::{ReadView, Space, StoredValueRef};
use parking_lot::Mutex;

use super::databases::Databases;
use super::indexes::Indexes;
use super::router::{Route, Router};
use super::temporary;
use crate::cli::remote::client::{Client, ClientError};

/// Threads that write at once, so that their writes share syncs.
const THREADS_COUNT: usize = 16;
/// A request ends after about so many bytes, or arguments.
const REQUEST_BYTES: usize = 1 << 20;
const REQUEST_WORDS_COUNT: usize = 4096;
/// A temporary key that an interrupted restore leaves behind expires after this time.
const TEMPORARY_MS: u64 = 24 * 3600 * 1000;
const LOST: &str = "the temporary key was evicted or deleted while it was built";

type Words = Vec<Vec<u8>>;

/// Which keys go where.
pub(super) struct Transfer<'a> {
    pub(super) router: Router<'a>,
    pub(super) databases: Databases,
    pub(super) prefix: &'a [u8],
    /// The slots of the saved names.
    pub(super) slots: Slots,
    /// What the name in the cluster has before the saved name.
    pub(super) added_prefix: &'a [u8],
    pub(super) replaces: bool,
    pub(super) is_dry_run: bool,
}

/// What has become of the keys, and of the search indexes on them.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub(super) restored: u64,
    /// How many of the restored keys exist in the cluster. Only a dry run knows that.
    pub(super) replaced: u64,
    /// The cluster has a key of the same name.
    pub(super) kept: u64,
    pub(super) expired: u64,
    /// The kept or replaced keys of a dry run, with their databases.
    pub(super) existing: BTreeSet<(u32, Vec<u8>)>,
    /// The slots that the saved states have.
    pub(super) slots: Slots,
    pub(super) indexes: Indexes,
    /// Why it has stopped early.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Copy)]
enum Fate {
    Restored,
    Replaced,
    Kept,
    Expired,
}

impl Copied {
    fn count(&mut self, fate: Fate) {
        match fate {
            Fate::Restored => self.restored += 1,
            Fate::Replaced => {
                self.restored += 1;
                self.replaced += 1;
            }
            Fate::Kept => self.kept += 1,
            Fate::Expired => self.expired += 1,
        }
    }
}

/// The value of `--slots`. An empty list is refused, because it may be an unset variable.
pub(super) fn parse_slots(text: &str) -> Result<Slots, String> {
    match text.parse::<Slots>() {
        Ok(slots) if slots.is_empty() => Err("expected slots, but the list is empty".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

impl Transfer<'_> {
    /// Copies the keys in these slots, and then the search indexes. Adds their fates to `copied`.
    pub(super) fn run(&self, state: &ReadView, slots: &Slots, copied: &mut Copied) {
        copied.slots = &copied.slots | slots;
        self.copy_keys(state, &(slots & &self.slots), copied);

        // The saved indexes are defined on the saved names, and belong to database 0.
        if copied.failure.is_none() && self.added_prefix.is_empty() && self.databases.contains(Space::ZERO) {
            let route = self.router.route(Space::ZERO, 0);
            copied.failure = copied.indexes.copy(state, self.prefix, route, self.is_dry_run).err();
        }
    }

    fn copy_keys(&self, state: &ReadView, slots: &Slots, copied: &mut Copied) {
        let spaces = state.spaces().map(|(space, _)| space).filter(|space| self.databases.contains(*space));
        let databases: Vec<(Space, ReadView)> = spaces.map(|space| (space, state.space(space))).collect();
        let pairs =
            databases.iter().flat_map(|(space, view)| view.prefix(self.prefix).map(move |stored| (*space, stored)));
        let pairs = Mutex::new(pairs.filter(|(_, (key, _))| slots.contains(slot_of(key))));
        let copied = Mutex::new(copied);
        let next = || if copied.lock().failure.is_some() { None } else { pairs.lock().next() };
        let work = || {
            while let Some((space, (key, stored))) = next() {
                let key = [self.added_prefix, key].concat();
                let fate = self.copy(space, &key, stored);
                let mut copied = copied.lock();
                match fate {
                    Ok(fate @ (Fate::Replaced | Fate::Kept)) if self.is_dry_run => {
                        copied.count(fate);
                        copied.existing.insert((space.get(), key));
                    }
                    Ok(fate) => copied.count(fate),
                    Err(error) => copied.failure = Some(format!("key {} of db{space}: {error}", key.escape_ascii())),
                }
            }
        };
        thread::scope(|scope| (0..THREADS_COUNT).for_each(|_| drop(scope.spawn(work))));
    }

    fn copy(&self, space: Space, key: &[u8], stored: StoredValueRef<'_>) -> Result<Fate, ClientError> {
        if stored.is_expired(wall_clock_ms()) {
            return Ok(Fate::Expired);
        }
        let route = self.router.route(space, slot_of(key));
        if self.is_dry_run {
            return Ok(match route.call(&[b"EXISTS", key])? {
                Frame::Integer(0) => Fate::Restored,
                _ if self.replaces => Fate::Replaced,
                _ => Fate::Kept,
            });
        }

        if let [request] = &requests(space, key, stored, |key| _ = key.add_at_once(stored, !self.replaces))[..] {
            return Ok(if route.call(&request.words)? == Frame::Null { Fate::Kept } else { Fate::Restored });
        }
        if !self.replaces && route.call(&[b"EXISTS", key])? != Frame::Integer(0) {
            return Ok(Fate::Kept);
        }
        let temporary = temporary::name(&[self.added_prefix, self.prefix].concat(), key);
        let mut builder = Builder { route, key: &temporary, expires: false, waiting: None };
        let fate = builder
            .build(space, stored)
            .and_then(|()| route.run(|client| self.publish(client, &temporary, key, stored)));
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
        let deadline = stored.deadline_ms.map(signed);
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
                let is_expired = *found == Frame::Integer(1) || has_expired(stored, wall_clock_ms());
                if is_expired { Ok(Fate::Expired) } else { Err(refused(LOST)) }
            }
            [Frame::Error(text), _] | [_, Frame::Error(text)] => Err(refused(text)),
            [_, Frame::Integer(0)] => Ok(Fate::Kept),
            [_, _] => Ok(Fate::Restored),
            _ => Err(client.nonsense("expected the replies of a transaction")),
        }
    }
}

/// A [`Command`] that owns its words.
struct Request {
    words: Words,
    /// How many of the words, at their end, are elements.
    elements_count: usize,
    bytes: usize,
    fallback: Option<Words>,
}

/// The requests that `make` gives for a key that is to get the value `source`.
fn requests(
    space: Space,
    key: &[u8],
    source: StoredValueRef<'_>,
    make: impl FnOnce(&mut KeyCommands<'_>),
) -> Vec<Request> {
    let mut all = Vec::new();
    let out = &mut |command: Command<'_>| all.push(Request::of(command));
    make(&mut KeyCommands { out, receiver: Receiver::Cluster { source, now_ms: wall_clock_ms() }, space, key });
    all
}

impl Request {
    fn of(Command { words, elements, fallback, .. }: Command<'_>) -> Request {
        Request {
            words: words.iter().chain(elements).map(|word| word.to_vec()).collect(),
            elements_count: elements.len(),
            bytes: elements.iter().map(|element| element.len()).sum(),
            fallback: fallback.map(|words| words.iter().map(|word| word.to_vec()).collect()),
        }
    }

    /// The words before its elements.
    fn start(&self) -> &[Vec<u8>] {
        &self.words[..self.words.len() - self.elements_count]
    }

    /// Whether it can take the elements of the next request too.
    fn can_join(&self, next: &Request) -> bool {
        self.elements_count > 0
            && next.elements_count > 0
            && self.start() == next.start()
            && self.bytes + next.bytes <= REQUEST_BYTES
            && self.elements_count + next.elements_count <= REQUEST_WORDS_COUNT
    }

    fn join(&mut self, mut next: Request) {
        self.words.extend(next.words.split_off(next.start().len()));
        self.elements_count += next.elements_count;
        self.bytes += next.bytes;
    }

    fn send(&self, route: Route<'_>) -> Result<(), ClientError> {
        match (route.call(&self.words), self.fallback.as_deref()) {
            (Err(ClientError::Refused { text, .. }), Some(fallback)) if text.starts_with("NOPERM") => {
                route.call(fallback).map(drop)
            }
            (reply, _) => reply.map(drop),
        }
    }
}

/// Builds a collection under a temporary key.
struct Builder<'a> {
    route: Route<'a>,
    key: &'a [u8],
    /// Whether that key has its TTL.
    expires: bool,
    /// The last request, which may still get more elements.
    waiting: Option<Request>,
}

impl Builder<'_> {
    fn build(&mut self, space: Space, mut stored: StoredValueRef<'_>) -> Result<(), ClientError> {
        // The key gets its own expiry time with its name.
        stored.deadline_ms = None;
        describe(stored, Extent::Whole, &mut |piece| {
            let all = requests(space, self.key, stored, |key| key.add_piece(&piece));
            all.into_iter().try_for_each(|request| self.add(request))
        })?;
        self.send_waiting()
    }

    fn add(&mut self, request: Request) -> Result<(), ClientError> {
        match &mut self.waiting {
            Some(waiting) if waiting.can_join(&request) => waiting.join(request),
            _ => {
                self.send_waiting()?;
                self.waiting = Some(request);
            }
        }
        Ok(())
    }

    fn send_waiting(&mut self) -> Result<(), ClientError> {
        let Some(request) = self.waiting.take() else { return Ok(()) };
        request.send(self.route)?;
        if !std::mem::replace(&mut self.expires, true) {
            self.route.call(&[b"PEXPIRE", self.key, &text(TEMPORARY_MS)])?;
        }
        Ok(())
    }
}
