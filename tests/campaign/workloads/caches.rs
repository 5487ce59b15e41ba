//! Client-side caching. A client that has read a key hears of its change, or is disconnected. If it
//! makes the change itself, it hears of it with the reply. When slots leave its shard, it is
//! told to empty its cache.

use std::time::Instant;

use parking_lot::Mutex;

use super::{Cases, Workload, ensure};
use crate::client::{Client, Failure};
use crate::cluster::PATIENCE;
use crate::slots::Tag;
use crate::wire::Reply;

#[derive(Default)]
pub(super) struct Caches(Mutex<Vec<Change>>);

/// A confirmed change of a key that a connected client had cached.
#[derive(Clone, Copy)]
struct Change {
    key: u64,
    is_own: bool,
    invalidation: Invalidation,
}

#[derive(Clone, Copy, PartialEq)]
enum Invalidation {
    WithReply,
    Later,
    Never,
}

/// Fails at the message that invalidates all keys. It can come in the place of any reply.
fn unless_flushed(reply: Reply) -> Result<Reply, Failure> {
    if reply.at(0).text() == "invalidate" && *reply.at(1) == Reply::Nil { Err(Failure::Unknown) } else { Ok(reply) }
}

/// Fails if the connection ends first: a client then empties its cache.
fn cache_and_change(client: &mut Client) -> Result<Change, Failure> {
    let (key, is_own) = (client.new_id(), client.random.bool());
    let name = format!("{}cached:{key}", Tag::of(key));
    let read = format!("GET {name}");
    // The first read finds the key's shard.
    for request in [&read, "HELLO 3", "CLIENT TRACKING ON", &read] {
        unless_flushed(client.call(request).result?)?;
    }
    let (mut other, is_script) = (client.another(), client.random.bool());
    let writer = if is_own { &mut *client } else { &mut other };
    let written = match is_script {
        true => writer.eval("return redis.call('incr', KEYS[1])", &format!("1 {name}")),
        false => writer.call(&format!("INCR {name}")),
    };
    unless_flushed(written.result?)?;
    let (is_there, since) = (client.has_message(), Instant::now());
    let invalidation = loop {
        match client.listen()?.map(unless_flushed).transpose()? {
            Some(message) if message.at(1).at(0).text() == name => {
                break if is_there { Invalidation::WithReply } else { Invalidation::Later };
            }
            _ if since.elapsed() > PATIENCE => break Invalidation::Never,
            _ => {}
        }
    };
    Ok(Change { key, is_own, invalidation })
}

impl Workload for Caches {
    fn clients(&self) -> usize {
        2
    }

    fn step(&self, _number: usize, client: &mut Client) {
        if let Ok(change) = cache_and_change(client) {
            client.count_progress();
            self.0.lock().push(change);
        }
        client.disconnect();
    }

    fn check(&self) -> Result<(), String> {
        self.0.lock().iter().copied().try_for_each(check)
    }
}

fn check(Change { key, is_own, invalidation }: Change) -> Result<(), String> {
    ensure(invalidation != Invalidation::Never, || format!("cached:{key} was never invalidated"))?;
    ensure(!is_own || invalidation == Invalidation::WithReply, || format!("cached:{key} was stale after its own write"))
}

pub(super) fn test_checker(cases: &mut Cases) {
    let change = |is_own, invalidation| check(Change { key: 1, is_own, invalidation });
    cases.accepts(change(true, Invalidation::WithReply));
    cases.accepts(change(false, Invalidation::Later));
    cases.rejects("its own write", change(true, Invalidation::Later));
    cases.rejects("never", change(false, Invalidation::Never));
}
