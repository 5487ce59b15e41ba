//! Pub/sub and `KV.WATCH`. Until it is told otherwise, a listener gets every message once, and all
//! listeners get them in the same order. That also holds if a watch resumes on another node.
//! A subscriber that reconnects gets nothing that its node has delivered before.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_order, check_origin, ensure, example_writes};
use crate::client::{Client, Failure};
use crate::cluster::PATIENCE;
use crate::slots::Tag;
use crate::wire::Reply;

const TAG: Tag = Tag::of(5);
const SENDERS: usize = 2;
/// A watcher starts over after so many attempts to resume that brought no message.
const RESUMES_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Style {
    Channel,
    /// Its subscriptions end when its slot moves. Between shards, `PUBLISH` may lose messages.
    ShardChannel,
    Watch,
}

pub(super) struct Feed {
    style: Style,
    sent: Mutex<Sent>,
    hearings: Mutex<Vec<Hearing>>,
}

/// What one subscription or watch has received.
#[derive(Clone, Default)]
struct Hearing {
    /// When it was confirmed.
    since: u64,
    /// The node of a subscription, from its request until its end.
    stay: Option<(SocketAddr, Range<u64>)>,
    ids: Vec<u64>,
    /// The index from which a watch resumes.
    position: u64,
    /// Whether it stayed open after the faults, but did not get a last message.
    is_silent: bool,
}

impl Feed {
    pub(super) fn new(style: Style) -> Feed {
        Feed { style, sent: Mutex::default(), hearings: Mutex::default() }
    }

    /// Returns the id of the message, if it was confirmed.
    fn send(&self, client: &mut Client) -> Option<u64> {
        let id = client.new_id();
        let request = match self.style {
            Style::Channel => format!("PUBLISH news {id}"),
            Style::ShardChannel => format!("SPUBLISH {TAG}news {id}"),
            // A key for each message, because a log entry reports only the last value of a key.
            Style::Watch => format!("SET watched:{id} {id}"),
        };
        let keys = if self.style == Style::ShardChannel { format!("1 {TAG}news") } else { "0".to_owned() };
        let call = match client.random.u8(..6) {
            0 => client.transaction(&[request]),
            1 => client.eval("return redis.call(unpack(ARGV))", &format!("{keys} {request}")),
            _ => client.call(&request),
        };
        self.sent.lock().insert(id, call.clone().map(drop));
        call.result.ok().map(|_| id)
    }

    fn subscribe(&self, client: &mut Client) -> Result<Hearing, Failure> {
        let call = match self.style {
            Style::ShardChannel => client.call(&format!("SSUBSCRIBE {TAG}news")),
            _ => client.call("SUBSCRIBE news"),
        };
        call.result.clone()?;
        let mut hearing = Hearing { since: call.returned, ..Hearing::default() };
        let node = client.server();
        self.listen(client, &mut hearing);
        hearing.stay = node.map(|node| (node, call.called..client.stage.now()));
        Ok(hearing)
    }

    fn watch(&self, client: &mut Client) -> Result<Hearing, Failure> {
        client.call("HELLO 3").result?;
        let call = client.call("KV.WATCH watched:");
        let mut hearing = Hearing { since: call.returned, position: call.result?.number(), ..Hearing::default() };
        self.listen(client, &mut hearing);
        let mut attempts = 0;
        while attempts < RESUMES_MAX && client.rest() {
            let (before, resume) = (hearing.position, format!("KV.WATCH watched: FROM {}", hearing.position));
            if client.call("HELLO 3").result.is_ok() && client.call(&resume).result.is_ok() {
                self.listen(client, &mut hearing);
            }
            attempts = if hearing.position == before { attempts + 1 } else { 0 };
        }
        Ok(hearing)
    }

    /// Listens until the server or the run ends it. Now and then, the listener leaves by itself.
    fn listen(&self, client: &mut Client, hearing: &mut Hearing) {
        let (mut last, mut ended) = (None, None);
        while last.is_none_or(|last| !hearing.ids.contains(&last)) {
            if client.stage.is_over.load(Relaxed) {
                last = last.or_else(|| self.send(&mut client.another()));
                if ended.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
                    hearing.is_silent = last.is_some();
                    break;
                }
            }
            let Ok(message) = client.listen() else { break };
            let Some(message) = message else { continue };
            match message.at(0).text() {
                "message" | "smessage" => hearing.ids.push(message.at(2).number()),
                "kv.watch" => {
                    hearing.position = message.at(1).number();
                    hearing.ids.extend(message.at(2).items().iter().map(|change| change.at(2)).map(Reply::number));
                }
                _ => break,
            }
            client.count_progress();
            if client.random.u16(..300) == 0 {
                break;
            }
        }
        client.disconnect();
    }
}

impl Workload for Feed {
    fn clients(&self) -> usize {
        SENDERS + 3
    }

    fn step(&self, number: usize, client: &mut Client) {
        if number < SENDERS {
            self.send(client);
            return;
        }
        let hearing = match self.style {
            Style::Channel | Style::ShardChannel => self.subscribe(client),
            Style::Watch => self.watch(client),
        };
        self.hearings.lock().extend(hearing);
    }

    fn check(&self) -> Result<(), String> {
        check(&self.sent.lock(), &self.hearings.lock())
    }
}

fn check(sent: &Sent, hearings: &[Hearing]) -> Result<(), String> {
    let mut successors = BTreeMap::new();
    for Hearing { since, ids, is_silent, .. } in hearings {
        ensure(!is_silent, || format!("the listener since {since} gets nothing, but is not disconnected"))?;
        let heard = check_origin(sent, ids.iter().copied())?;
        check_order(sent, ids)?;
        let latest = ids.iter().map(|id| sent[id].called).max().unwrap_or(0);
        let mut due = sent.iter().filter(|(_, call)| call.called > *since && call.precedes(latest));
        if let Some((id, _)) = due.find(|(id, _)| !heard.contains(id)) {
            return Err(format!("the listener since {since} has missed {id}, but got later messages"));
        }
        for [id, next] in ids.array_windows() {
            let other = successors.entry(id).or_insert(next);
            ensure(*other == next, || format!("after {id}, one listener got {next} and another {other}"))?;
        }
    }
    let subscriptions = || hearings.iter().filter_map(|hearing| Some((hearing.stay.as_ref()?, &hearing.ids)));
    for ((node, stay), ids) in subscriptions() {
        let mut earlier = subscriptions().filter(|((other, before), _)| other == node && before.end < stay.start);
        if let Some(id) = ids.first().filter(|id| earlier.any(|(_, heard)| heard.contains(id))) {
            return Err(format!("{node} has delivered {id} again, to a later subscriber"));
        }
    }
    Ok(())
}

pub(super) fn test_checker(cases: &mut Cases) {
    let heard = |since, ids: &[u64]| Hearing { since, ids: ids.to_vec(), ..Hearing::default() };
    let feed = |hearings: &[Hearing]| check(&example_writes(), hearings);
    cases.accepts(feed(&[heard(0, &[1, 2, 3, 5]), heard(0, &[1]), heard(12, &[2, 3]), heard(50, &[3, 5])]));
    cases.rejects("has missed 2", feed(&[heard(0, &[1, 3])]));
    cases.rejects("has missed 1", feed(&[heard(0, &[2, 3])]));
    cases.rejects("twice", feed(&[heard(0, &[1, 2, 2])]));
    cases.rejects("comes after", feed(&[heard(0, &[2, 1])]));
    cases.rejects("was refused", feed(&[heard(0, &[1, 2, 3, 4])]));
    cases.rejects("not disconnected", feed(&[Hearing { is_silent: true, ..heard(0, &[1]) }]));
    let at =
        |port, stay, ids| Hearing { stay: Some((SocketAddr::from(([127, 0, 0, 1], port)), stay)), ..heard(40, ids) };
    cases.accepts(feed(&[at(1, 0..40, &[2, 3]), at(2, 41..50, &[3]), at(1, 39..50, &[3])]));
    cases.rejects("again", feed(&[at(1, 0..40, &[2, 3]), at(1, 41..50, &[3])]));
    let mut concurrent = example_writes();
    concurrent.values_mut().for_each(|call| call.called = 1);
    cases.rejects("one listener got", check(&concurrent, &[heard(0, &[1, 2, 3]), heard(0, &[1, 3, 2])]));
}
