//! Client-side caching. A client that has read a key hears of its change, or is disconnected. If it
//! makes the change itself, it hears of it with the reply.

use std::time::Instant;

use parking_lot::Mutex;

use super::{Cases, Workload, ensure};
use crate::client::{Client, Failure};
use crate::cluster::PATIENCE;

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

/// Fails if the connection ends first: a client then empties its cache.
fn cache_and_change(client: &mut Client) -> Result<Change, Failure> {
    let (key, is_own) = (client.new_id(), client.random.bool());
    for request in ["HELLO 3", "CLIENT TRACKING ON", &format!("GET cached:{key}")] {
        client.call(request).result?;
    }
    let (mut other, is_script) = (client.another(), client.random.bool());
    let writer = if is_own { &mut *client } else { &mut other };
    let written = match is_script {
        true => writer.eval("return redis.call('incr', KEYS[1])", &format!("1 cached:{key}")),
        false => writer.call(&format!("INCR cached:{key}")),
    };
    written.result?;
    let (is_there, since) = (client.has_message(), Instant::now());
    let invalidation = loop {
        match client.listen()? {
            Some(message) if message.at(1).at(0).text() == format!("cached:{key}") => {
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
