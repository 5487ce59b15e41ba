//! Keys that are written before the faults, so that every move has something to copy. Every read
//! finds them unchanged.

use kv_store::unstable::SLOTS_COUNT;
use parking_lot::Mutex;

use super::{Cases, Workload, ensure};
use crate::client::{Client, Failure};
use crate::slots::{BUSY_SLOTS, Tag};
use crate::wire::Reply;

const KEYS_PER_SLOT: usize = 20;

/// The first violation.
#[derive(Default)]
pub(super) struct Ballast(Mutex<Option<String>>);

/// The busy slots, and some from all over the range.
fn slots() -> Vec<u16> {
    BUSY_SLOTS.chain((BUSY_SLOTS.end..SLOTS_COUNT).step_by(128)).collect()
}

fn keys_of(slot: u16) -> Vec<String> {
    (0..KEYS_PER_SLOT).map(|number| format!("{}ballast:{number}", Tag(slot))).collect()
}

fn value_of(key: &str) -> String {
    key.repeat(12)
}

impl Ballast {
    fn read(&self, client: &mut Client, slot: u16) -> Result<(), Failure> {
        let keys = keys_of(slot);
        let values = client.call(&format!("MGET {}", keys.join(" "))).result?;
        if let Err(violation) = check(&keys, &values) {
            self.0.lock().get_or_insert(violation);
        }
        Ok(())
    }
}

impl Workload for Ballast {
    fn clients(&self) -> usize {
        1
    }

    fn prepare(&self, client: &mut Client) -> Result<(), Failure> {
        slots().into_iter().try_for_each(|slot| {
            let pairs: Vec<String> = keys_of(slot).iter().map(|key| format!("{key} {}", value_of(key))).collect();
            client.call(&format!("MSET {}", pairs.join(" "))).result.map(drop)
        })
    }

    fn step(&self, _: usize, client: &mut Client) {
        let slot = client.random.choice(slots()).expect("some slots");
        if self.read(client, slot).is_ok() {
            client.count_progress();
        }
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        slots().into_iter().try_for_each(|slot| self.read(client, slot))
    }

    fn check(&self) -> Result<(), String> {
        self.0.lock().clone().map_or(Ok(()), Err)
    }
}

fn check(keys: &[String], values: &Reply) -> Result<(), String> {
    keys.iter().enumerate().try_for_each(|(at, key)| {
        ensure(values.at(at).text() == value_of(key), || format!("{key} has changed to {:?}", values.at(at)))
    })
}

pub(super) fn test_checker(cases: &mut Cases) {
    let found = |value| check(&["a".to_owned()], &Reply::List(vec![value]));
    cases.accepts(found(Reply::Text(value_of("a"))));
    cases.rejects("changed to nil", found(Reply::Nil));
    cases.rejects("changed to b", found(Reply::Text(value_of("b"))));
}
