//! Locks with a TTL. A client may rely on its lock from the reply until the TTL has passed, counted
//! from the request, or until it begins to release it. These periods must not overlap.

use std::thread::sleep;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Cases, Workload, ensure};
use crate::client::{Call, Client};
use crate::slots::Tag;
use crate::wire::Reply;

/// The manual allows a key to expire this much too early.
const TOLERANCE_MICROS: u64 = 3000;
/// Clients move on to new locks after this time, in case a wrong clock has made one last for hours.
const GENERATION_MICROS: u64 = 20_000_000;
const EXTEND: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2])";
const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])";

#[derive(Default)]
pub(super) struct Locks(Mutex<Vec<Tenure>>);

/// A period in which a client relied on a lock.
#[derive(Clone, Debug)]
struct Tenure {
    key: String,
    token: u64,
    from: u64,
    until: u64,
    /// Whether the server said within the TTL that the client did not have the lock.
    is_denied: bool,
}

impl Workload for Locks {
    fn clients(&self) -> usize {
        6
    }

    /// Three clients compete for each of two locks. The second has TTLs that outlast a failover.
    fn step(&self, number: usize, client: &mut Client) {
        let lock = 2 * (client.stage.now() / GENERATION_MICROS) + number as u64 % 2;
        let key = format!("{}lock:{lock}", Tag::of(lock));
        let (token, ttl_ms) = (client.new_id(), client.random.u64([50..400, 1000..5000][number % 2].clone()));
        let end_of = |call: &Call<Reply>| call.called + 1000 * ttl_ms - TOLERANCE_MICROS;
        let taken = client.call(&format!("SET {key} {token} NX PX {ttl_ms}"));
        if !taken.result.as_ref().is_ok_and(|reply| reply.text() == "OK") {
            return;
        }
        client.count_progress();
        let arguments = format!("1 {key} {token} {ttl_ms}");
        let mut tenure = Tenure { key, token, from: taken.returned, until: end_of(&taken), is_denied: false };
        let is_denied = |call: &Call<Reply>, until| call.result == Ok(Reply::Nil) && call.returned < until;
        if client.random.bool() {
            sleep(Duration::from_millis(client.random.u64(..ttl_ms / 2)));
            let extended = client.eval(EXTEND, &arguments);
            tenure.is_denied |= is_denied(&extended, tenure.until);
            if extended.result.as_ref().is_ok_and(|reply| reply.number() == 1) {
                tenure.until = end_of(&extended);
            }
        }
        // The other locks expire.
        if client.random.bool() {
            sleep(Duration::from_millis(client.random.u64(..ttl_ms / 2)));
            let released = client.eval(RELEASE, &arguments);
            tenure.is_denied |= is_denied(&released, tenure.until);
            tenure.until = tenure.until.min(released.called);
        }
        self.0.lock().push(tenure);
    }

    fn check(&self) -> Result<(), String> {
        check(self.0.lock().clone())
    }
}

fn check(mut tenures: Vec<Tenure>) -> Result<(), String> {
    if let Some(Tenure { key, token, .. }) = tenures.iter().find(|tenure| tenure.is_denied) {
        return Err(format!("{token} has lost {key} within its TTL"));
    }
    // The reply came after the TTL.
    tenures.retain(|tenure| tenure.from < tenure.until);
    tenures.sort_by_key(|tenure| (tenure.key.clone(), tenure.from));
    tenures.array_windows().try_for_each(|[first, second]| {
        ensure(first.key != second.key || first.until <= second.from, || {
            let micros = first.until.min(second.until) - second.from;
            format!("{} and {} both held {} for {micros} µs", first.token, second.token, first.key)
        })
    })
}

pub(super) fn test_checker(cases: &mut Cases) {
    let held = |key: &str, from, until| Tenure { key: key.into(), token: from, from, until, is_denied: false };
    cases.accepts(check(vec![held("a", 20, 30), held("a", 10, 20), held("b", 15, 25), held("a", 25, 9)]));
    cases.rejects("both held", check(vec![held("a", 19, 30), held("b", 15, 25), held("a", 10, 20)]));
    cases.rejects("within its TTL", check(vec![Tenure { is_denied: true, ..held("a", 10, 20) }]));
}
