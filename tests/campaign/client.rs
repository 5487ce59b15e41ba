//! A client that records when it called, when the call returned, and what it knows of the outcome.
//!
//! On shards it follows `MOVED` and `ASK`, and repeats no other request. It learns the owner of a
//! slot only from these errors, so it often asks a shard that has given the slot away.
//!
//! With `--grow`, it is one of two [kinds](ClientKind) instead, and changes with the phase.
//!
//! With `--proxy`, it outwaits every fault. An unknown outcome or the end of its connection is a
//! violation, unless the cluster has lost its quorum since the client connected.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use parking_lot::Mutex;

use crate::cluster::PATIENCE;
use crate::entrance::Entrance;
use crate::phases::ClientKind;
use crate::resharding::master_of;
use crate::slots::slot_in;
use crate::stage::Stage;
use crate::wire::{Reply, Wire, words};

/// The errors that promise that nothing was applied. The last two are those of Redis.
const REFUSALS: [&str; 7] = ["CLUSTERDOWN", "LOADING", "TRYAGAIN", "MISCONF", "EXECABORT", "READONLY", "MASTERDOWN"];
/// The errors that promise nothing. Any other error is a violation.
const DOUBTS: [&str; 2] = ["UNKNOWN", "UNBLOCKED"];
/// A client waits up to this long between two operations.
const PAUSE_MS_MAX: u64 = 120;
/// A request that is redirected more often counts as refused.
const REDIRECTIONS_MAX: usize = 4;

/// What the clients of one workload count.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) confirmed: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) unknown: AtomicU64,
    /// Operations that show that the workload works, such as a lock that was granted.
    pub(crate) progress: AtomicU64,
    /// The first error that the manual does not allow here.
    pub(crate) surprise: Mutex<Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Failure {
    /// It had no effect, and never will.
    Refused,
    /// It may have taken effect, or may do so later.
    Unknown,
}

/// A request, with the times of [`Stage::now`].
#[derive(Clone, Debug)]
pub(crate) struct Call<T = ()> {
    pub(crate) called: u64,
    pub(crate) returned: u64,
    pub(crate) result: Result<T, Failure>,
}

impl<T> Call<T> {
    pub(crate) fn new(called: u64, returned: u64, result: Result<T, Failure>) -> Call<T> {
        Call { called, returned, result }
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Call<U> {
        Call::new(self.called, self.returned, self.result.map(convert))
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.result, Err(Failure::Refused))
    }

    /// Whether this call was confirmed before that time.
    pub(crate) fn precedes(&self, time: u64) -> bool {
        self.result.is_ok() && self.returned < time
    }
}

/// It keeps its connection until a call fails or it [rests](Client::rest).
pub(crate) struct Client<'a> {
    pub(crate) stage: &'a Stage,
    pub(crate) random: Rng,
    tally: &'a Tally,
    name: String,
    wire: Option<Wire>,
    /// When it has last connected, if that was to a proxy.
    proxied_since: Option<u64>,
    /// The server that the last `MOVED` or map has named for each slot.
    owners: HashMap<u16, SocketAddr>,
    /// The slot of the last request with a key.
    slot: Option<u16>,
    /// The redirection among the last replies.
    redirection: Option<Redirection>,
    /// Only with `--grow`.
    kind: Option<ClientKind>,
    /// Its number in its workload, if it follows the phases.
    number: Option<usize>,
}

#[derive(Clone, Copy)]
enum Redirection {
    Moved {
        slot: u16,
        to: SocketAddr,
    },
    /// Redis Cluster sends it for a key that has left during a move.
    Ask {
        to: SocketAddr,
    },
}

impl Redirection {
    fn of(reply: &Reply) -> Option<Redirection> {
        match words(reply.error()?)[..] {
            ["MOVED", slot, to] => Some(Redirection::Moved { slot: slot.parse().ok()?, to: to.parse().ok()? }),
            ["ASK", _, to] => Some(Redirection::Ask { to: to.parse().ok()? }),
            _ => None,
        }
    }
}

impl<'a> Client<'a> {
    pub(crate) fn new(stage: &'a Stage, tally: &'a Tally, name: String, seed: u64) -> Client<'a> {
        let random = Rng::with_seed(seed);
        let kind = stage.growth.as_ref().map(|growth| growth.lock().kind_for(0));
        let owners = HashMap::new();
        Client {
            stage,
            random,
            tally,
            name,
            wire: None,
            proxied_since: None,
            owners,
            slot: None,
            redirection: None,
            kind,
            number: None,
        }
    }

    /// A client of the same workload, with another connection.
    pub(crate) fn another(&mut self) -> Client<'a> {
        let other = Client::new(self.stage, self.tally, format!("{}b", self.name), self.random.u64(..));
        Client { kind: self.kind, ..other }
    }

    pub(crate) fn kind(&self) -> Option<ClientKind> {
        self.kind
    }

    /// Takes the kind that the phase has for this number, now and after each [rest](Client::rest).
    pub(crate) fn follow_phases(&mut self, number: usize) {
        let Some(growth) = &self.stage.growth else { return };
        let kind = Some(growth.lock().switch(&self.name, number));
        self.number = Some(number);
        if self.kind != kind {
            self.kind = kind;
            self.owners.clear();
            self.disconnect();
        }
    }

    fn must_switch(&self) -> bool {
        let (Some(growth), Some(number)) = (&self.stage.growth, self.number) else { return false };
        self.kind != Some(growth.lock().kind_for(number))
    }

    /// Counts a confirmed write that was sent at this time, if that was in the present phase.
    pub(crate) fn count_for_phase(&self, called: u64) {
        let (Some(growth), Some(kind)) = (&self.stage.growth, self.kind) else { return };
        let growth = growth.lock();
        if called >= growth.since && growth.phase.client_kinds().contains(&kind) {
            self.stage.count(&growth.phase.writes(kind), 1);
        }
    }

    /// Waits before the next operation, and sometimes moves to another server. Returns false when
    /// the run is over.
    pub(crate) fn rest(&mut self) -> bool {
        sleep(Duration::from_millis(self.random.u64(..PAUSE_MS_MAX + self.stage.backoff_ms.load(Relaxed))));
        if self.random.u8(..50) == 0 {
            self.disconnect();
        }
        if let Some(number) = self.number {
            self.follow_phases(number);
        }
        !self.stage.is_over.load(Relaxed)
    }

    pub(crate) fn disconnect(&mut self) {
        self.wire = None;
    }

    /// The server that it is connected to.
    pub(crate) fn server(&self) -> Option<SocketAddr> {
        self.wire.as_ref().map(|wire| wire.address)
    }

    /// A number that is used only once in the run, and is not 0.
    pub(crate) fn new_id(&self) -> u64 {
        self.stage.new_id()
    }

    pub(crate) fn count_progress(&self) {
        self.tally.progress.fetch_add(1, Relaxed);
    }

    /// Sends a request whose words are separated by blanks.
    pub(crate) fn call(&mut self, request: &str) -> Call<Reply> {
        self.call_words(words(request))
    }

    pub(crate) fn call_words(&mut self, request: Vec<&str>) -> Call<Reply> {
        let requests = [request];
        self.at_owner(&requests, |client| client.pipeline(&requests, Wire::exchange))
    }

    /// `arguments` begins with the number of keys.
    pub(crate) fn eval(&mut self, script: &str, arguments: &str) -> Call<Reply> {
        self.call_words([vec!["EVAL", script], words(arguments)].concat())
    }

    /// Runs the requests in a transaction. Returns the reply of `EXEC`.
    pub(crate) fn transaction(&mut self, requests: &[impl AsRef<str>]) -> Call<Reply> {
        let requests: Vec<_> = requests.iter().map(AsRef::as_ref).chain(["EXEC"]).map(words).collect();
        self.at_owner(&requests, |client| {
            // If `MULTI` were refused in a pipeline, the other requests would run one by one.
            let begun = client.pipeline(&[vec!["MULTI"]], Wire::exchange);
            if begun.result.is_err() {
                return Call { result: Err(Failure::Refused), ..begun };
            }
            client.pipeline(&requests, Wire::exchange)
        })
    }

    /// Sends a blocking pop, and outwaits every fault, because a client that leaves may lose its
    /// element. With the reply, it returns a moment shortly before the server has written it.
    pub(crate) fn fetch(&mut self, request: &str) -> Call<(Reply, Instant)> {
        let exchange = |wire: &mut Wire, requests: &[Vec<&str>]| {
            wire.send(requests)?;
            requests.iter().map(|_| wire.await_input(PATIENCE).and_then(|_| wire.read())).collect()
        };
        let requests = [words(request)];
        let call = self.at_owner(&requests, |client| client.pipeline(&requests, exchange));
        call.map(|reply| (reply, self.wire.as_ref().expect("only a failure drops it").silent_at))
    }

    /// Sends nothing for this long. Returns true as soon as the server ends the connection.
    pub(crate) fn await_hangup(&mut self, timeout: Duration) -> bool {
        let has_ended = self.wire.as_mut().is_some_and(|wire| wire.await_input(timeout).unwrap_or(true));
        if let Some(wire) = self.wire.take_if(|_| has_ended) {
            self.stage.count_failure(wire.address);
            self.blame_proxy("the connection has ended between two requests");
        }
        has_ended
    }

    /// Sends requests at once, and again if the last one is redirected. Returns the outcomes of
    /// each time that they were sent.
    pub(crate) fn call_all(&mut self, requests: &[Vec<&str>]) -> Vec<Vec<Result<Reply, Failure>>> {
        let attempts = RefCell::new(Vec::new());
        let exchange = |wire: &mut Wire, requests: &[Vec<&str>]| {
            let replies = wire.exchange(requests);
            attempts.borrow_mut().push(replies.as_ref().ok().cloned());
            replies
        };
        self.at_owner(requests, |client| client.pipeline(requests, exchange));

        let outcomes = |replies: Option<Vec<Reply>>| match replies {
            Some(replies) => {
                replies.into_iter().zip(requests).map(|(reply, words)| self.classify(reply, words[0])).collect()
            }
            None => vec![Err(Failure::Unknown); requests.len()],
        };
        attempts.into_inner().into_iter().map(outcomes).collect()
    }

    /// Whether a message has arrived together with the last reply.
    pub(crate) fn has_message(&self) -> bool {
        self.wire.as_ref().is_some_and(Wire::has_more)
    }

    /// The next pushed message, or `None` after a quiet while. Fails if the connection has ended.
    pub(crate) fn listen(&mut self) -> Result<Option<Reply>, Failure> {
        // A listener would not rest for a long time.
        if self.must_switch() {
            self.disconnect();
        }
        let wire = self.wire.as_mut().ok_or(Failure::Unknown)?;
        let message = wire.listen();
        self.stage.note(&format!("{} at {} hears {message:?}", self.name, wire.address));
        if let Err(error) = &message {
            self.blame_proxy(&format!("the connection of a listener has ended ({error})"));
        }
        message.map_err(|_| Failure::Unknown).inspect_err(|_| self.disconnect())
    }

    /// Makes an attempt at the owner of the requests' slot, and another after each redirection. A
    /// connection with a state stays where it is, and gets only one.
    fn at_owner(&mut self, requests: &[Vec<&str>], attempt: impl Fn(&mut Self) -> Call<Reply>) -> Call<Reply> {
        self.slot = slot_in(requests).or(self.slot);
        self.redirection = None;
        if self.wire.as_ref().is_some_and(|wire| wire.has_state) {
            return attempt(self);
        }
        if let (Some(owner), Some(server)) = (self.owner(), self.server())
            && !self.stage.entrance.lock().equals_of(owner).contains(&server)
        {
            self.disconnect();
        }
        let mut call = attempt(self);
        for _ in 0..REDIRECTIONS_MAX {
            if self.redirection.is_none() || !call.is_refused() {
                break;
            }
            call = attempt(self);
        }
        call
    }

    fn owner(&self) -> Option<SocketAddr> {
        self.owners.get(&self.slot?).copied()
    }

    /// The outcome is that of the last request.
    fn pipeline(
        &mut self,
        requests: &[Vec<&str>],
        exchange: impl Fn(&mut Wire, &[Vec<&str>]) -> io::Result<Vec<Reply>>,
    ) -> Call<Reply> {
        let wire = self.wire.take().or_else(|| self.connect());
        let called = self.stage.now();
        let Some(mut wire) = wire else { return Call::new(called, called, Err(Failure::Refused)) };
        let replies = exchange(&mut wire, requests);
        let returned = self.stage.now();
        self.redirection = replies.iter().flatten().find_map(|reply| self.redirection_in(reply));
        let reply = replies.map(|mut replies| replies.pop().expect("one for each request"));
        let shown = |word: &&str| format!("{:.48}", word.lines().next().unwrap_or(""));
        let shown = requests.iter().map(|words| words.iter().map(shown).collect::<Vec<_>>().join(" "));
        let shown = shown.collect::<Vec<_>>().join("; ");
        self.stage.note(&format!("{} at {} called {called}: {shown} -> {reply:?}", self.name, wire.address));
        let result = reply.map_err(|_| Failure::Unknown).and_then(|reply| self.classify(reply, &shown));
        if result == Err(Failure::Unknown) {
            self.blame_proxy(&format!("the outcome of {shown} is unknown"));
        }
        if let Some(Redirection::Moved { slot, to }) = self.redirection {
            self.slot = Some(slot);
            self.owners.insert(slot, to);
        }
        if self.redirection.is_some() && result == Err(Failure::Refused) {
            return Call::new(called, returned, result);
        }
        match requests.last().expect("at least one")[0] {
            "WATCH" | "MULTI" | "HELLO" => wire.has_state = true,
            "EXEC" => wire.has_state = false,
            _ => {}
        }
        let counter = match result {
            Ok(_) => &self.tally.confirmed,
            Err(Failure::Refused) => &self.tally.refused,
            Err(Failure::Unknown) => &self.tally.unknown,
        };
        counter.fetch_add(1, Relaxed);
        match result {
            Ok(_) => self.wire = Some(wire),
            Err(_) => self.count_failure(wire.address),
        }
        Call::new(called, returned, result)
    }

    /// Records a violation, if a proxy should have hidden this failure.
    fn blame_proxy(&self, failure: &str) {
        if self.proxied_since.is_some_and(|since| self.stage.has_had_quorum_since(since)) {
            let violation = format!("at {}, although a quorum was reachable: {failure}", self.stage.now());
            self.tally.surprise.lock().get_or_insert(violation);
        }
    }

    /// To a plain client, a redirection is an error like any other.
    fn redirection_in(&self, reply: &Reply) -> Option<Redirection> {
        Redirection::of(reply).filter(|_| self.kind != Some(ClientKind::Plain))
    }

    fn classify(&self, reply: Reply, request: &str) -> Result<Reply, Failure> {
        let Some(error) = reply.error().or_else(|| reply.items().iter().find_map(Reply::error)) else {
            return Ok(reply);
        };
        let code = error.split(' ').next().unwrap_or("");
        if REFUSALS.contains(&code) || self.redirection_in(&reply).is_some() {
            // Within the reply of `EXEC`, it says nothing of the other commands.
            return Err(if reply.error().is_some() { Failure::Refused } else { Failure::Unknown });
        }
        if !DOUBTS.contains(&code) {
            self.tally.surprise.lock().get_or_insert_with(|| format!("unexpected reply to {request}: {reply:?}"));
        }
        Err(Failure::Unknown)
    }

    fn connect(&mut self) -> Option<Wire> {
        if let Some(Redirection::Ask { to }) = self.redirection.take() {
            let mut wire = Wire::open(to).ok()?;
            return wire.exchange(&[vec!["ASKING"]]).ok().map(|_| wire);
        }
        let entrance = self.stage.entrance.lock().clone();
        let mut server = entrance.choose(self.owner(), &mut self.random)?;
        if let Entrance::Proxy { password, .. } = &entrance {
            return self.connect_to_proxy(server, password);
        }
        if self.kind == Some(ClientKind::Cluster) && self.owner().is_none() {
            server = self.look_up_master(server)?;
        }
        if self.stage.avoided.lock().contains(&server) {
            self.count_failure(server);
            return None;
        }
        Wire::open(server).inspect_err(|_| self.count_failure(server)).ok()
    }

    /// The proxy must hide a fault during the login as during any other request.
    fn connect_to_proxy(&mut self, proxy: SocketAddr, password: &str) -> Option<Wire> {
        self.proxied_since = Some(self.stage.now());
        // The port of a removed shard is closed.
        let wire = Wire::open(proxy).inspect_err(|_| self.count_failure(proxy));
        let mut wire = wire.and_then(|wire| wire.with_patience(PATIENCE)).ok()?;

        let reply = wire.send(&[vec!["AUTH", password]]).and_then(|()| wire.read());
        self.stage.note(&format!("{} at {proxy} logs in -> {reply:?}", self.name));
        let result = reply.map_err(|_| Failure::Unknown).and_then(|reply| self.classify(reply, "AUTH"));
        if result == Err(Failure::Unknown) {
            self.blame_proxy("the outcome of AUTH is unknown");
        }
        result.ok().map(|_| wire)
    }

    /// Asks a server for the map of slots, and returns the master of this client's slot.
    fn look_up_master(&mut self, server: SocketAddr) -> Option<SocketAddr> {
        let slot = self.slot.unwrap_or(0);
        let master = master_of(slot, server);
        self.stage.note(&format!("{} at {server} finds slot {slot} at {master:?}", self.name));
        match master {
            Some(master) => _ = self.owners.insert(slot, master),
            None => self.count_failure(server),
        }
        master
    }

    /// The owner may be gone for good, so the next request goes to any server.
    fn count_failure(&mut self, server: SocketAddr) {
        self.stage.count_failure(server);
        self.owners.retain(|_, owner| *owner != server);
        if let Some(slot) = self.slot {
            self.owners.remove(&slot);
        }
    }
}
