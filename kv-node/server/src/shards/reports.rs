//! The last report of each other shard that a node has got over the [bus](super::bus).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::time::Instant;
use tracing::warn;

use super::map::Shard;

/// If a shard with a leader has reported nothing but an older state for this long, it was put back.
const ROLLBACK_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Reports {
    all: RwLock<BTreeMap<u64, Shard>>,
    /// Since when each shard has reported nothing but an older state, although it has a leader.
    outdated_since: Mutex<BTreeMap<u64, Instant>>,
}

/// What a report means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Noted {
    Newest,
    /// Another node of its shard knows more.
    Outdated,
    /// Its shard has an earlier log than before.
    PutBack,
}

impl Reports {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, BTreeMap<u64, Shard>> {
        self.all.read()
    }

    pub(super) fn all(&self) -> Vec<Shard> {
        self.read().values().cloned().collect()
    }

    pub(super) fn retain(&self, is_kept: impl Fn(&Shard) -> bool) {
        self.all.write().retain(|_, shard| is_kept(shard));
    }

    /// Notes a report that is not from its shard itself, unless that has sent one.
    pub(super) fn fill_in(&self, shard: Shard) {
        let mut all = self.all.write();
        if all.get(&shard.number).is_none_or(|known| !known.is_live || known.term == 0) {
            all.insert(shard.number, shard);
        }
    }

    pub(super) fn note(&self, shard: Shard) -> Noted {
        let mut all = self.all.write();
        let mut outdated_since = self.outdated_since.lock();
        let noted = match all.get(&shard.number).filter(|known| known.is_live) {
            // A node that is starting, or has lost its disk, does not know its slots yet.
            Some(_) if !shard.is_live => Noted::Outdated,
            Some(known) if known.cluster != shard.cluster => {
                warn!(
                    shard = shard.number,
                    "another cluster runs as this shard now: make sure that the former one is stopped"
                );
                Noted::Newest
            }
            Some(known) if known.term > shard.term || known.epoch > shard.epoch => {
                let since = shard.has_leader.then(|| *outdated_since.entry(shard.number).or_insert_with(Instant::now));
                if since.is_some_and(|since| since.elapsed() > ROLLBACK_TIME) {
                    Noted::PutBack
                } else {
                    Noted::Outdated
                }
            }
            _ => Noted::Newest,
        };
        if noted != Noted::Outdated {
            outdated_since.remove(&shard.number);
            all.insert(shard.number, shard);
        }
        noted
    }

    pub(super) fn note_unreachable(&self, number: u64, address: &str) {
        let mut all = self.all.write();
        let Some(shard) = all.get_mut(&number) else { return };
        for member in shard.members.iter_mut().filter(|member| member.peer_address == address) {
            member.is_connected = false;
            shard.has_leader &= !member.is_master;
        }
    }

    /// The peer addresses of the members of a shard: its leader first, and the others at random.
    pub(super) fn addresses_of(&self, number: u64) -> Vec<String> {
        let all = self.read();
        let mut members: Vec<_> = all.get(&number).into_iter().flat_map(|shard| &shard.members).collect();
        fastrand::shuffle(&mut members);
        members.sort_by_key(|member| !member.is_master);
        members.into_iter().map(|member| member.peer_address.clone()).collect()
    }

    /// The term of a shard, if it has a leader.
    pub(super) fn led_term_of(&self, number: u64) -> Option<u64> {
        self.read().get(&number).filter(|shard| shard.has_leader).map(|shard| shard.term)
    }
}
