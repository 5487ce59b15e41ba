//! The members of the other shards, as they last reported them. With these keys of the system
//! space, a node that restarts shows clients the whole map, even if a shard stays down.
//!
//! ```text
//! members:NUMBER := JSON of `Stored`
//! ```

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use kv_store::unstable::LEVEL_FLOOR;
use kv_store::{ReadView, Space};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::{debug, info};

use super::Shards;
use super::common::items::writing_ops;
use super::host::Host;
use super::map::{Member, Shard};
use crate::shards::ownership::{Ownership, Stage};

const LOOK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(PartialEq, Serialize, Deserialize)]
struct Stored {
    /// The id of the Raft cluster. After a restore, the addresses are those of the original.
    raft: String,
    /// In the order of their ids, and none is a master or connected.
    members: Vec<Member>,
}

fn key_of(shard: u64) -> String {
    format!("members:{shard}")
}

fn stored(state: &ReadView, shard: u64) -> Option<Stored> {
    serde_json::from_slice(state.get_in(Space::SYSTEM, key_of(shard).as_bytes())?.value).ok()
}

/// What stands for the report of a shard until this node gets one. Its term is 0.
pub(super) fn report_of(state: &ReadView, own: &Ownership, shard: u64) -> Option<Shard> {
    let seat = own.seat(shard)?;
    let Stored { raft, mut members } = stored(state, shard).filter(|stored| seat.is_held_by(&stored.raft))?;
    members.sort_by_key(|member| member.port == 0);
    members.first_mut()?.is_master = true;
    Some(Shard {
        number: shard,
        is_live: true,
        epoch: 0,
        slots: own.claims.held_by(shard),
        released: Vec::new(),
        moves_to: None,
        cluster: raft,
        term: 0,
        has_leader: false,
        store_level: LEVEL_FLOOR,
        figures: None,
        members,
    })
}

impl Shards {
    /// Stores the members in the reports when they change, while this node leads.
    pub(super) async fn store_members(&self) -> Infallible {
        loop {
            sleep(LOOK_INTERVAL).await;
            if !self.is_leader() || self.host().stage() != Stage::Member {
                continue;
            }
            let changed = self.changed_members();
            let shards: Vec<u64> = changed.keys().copied().collect();
            let ops =
                writing_ops(&changed.into_iter().map(|(shard, text)| (key_of(shard).into(), Some(text))).collect());
            if ops.is_empty() {
                continue;
            }
            match self.host().submit_while(&ops, |_, _| Ok(())).await {
                Ok(_) => shards.iter().for_each(|shard| info!(shard, "stored the members of another shard")),
                Err(failure) => debug!(reason = %failure, "cannot store the members of other shards"),
            }
        }
    }

    fn changed_members(&self) -> BTreeMap<u64, Bytes> {
        let state = self.local();
        let mut changed = BTreeMap::new();
        for Shard { number, cluster, members, has_leader, .. } in self.reports.all() {
            let before = stored(&state, number).filter(|before| before.raft == cluster);
            // A node without a leader may know outdated members, but those are better than none.
            if !has_leader && before.is_some() {
                continue;
            }
            let mut now = Stored { raft: cluster, members };
            now.members.sort_by(|one, other| one.id.cmp(&other.id));
            for member in &mut now.members {
                (member.is_master, member.is_connected) = (false, false);
                // A node does not know the client address of a peer that it has not met.
                let known = before.iter().flat_map(|before| &before.members).find(|known| known.id == member.id);
                if let Some(known) = known.filter(|_| member.port == 0) {
                    (member.host, member.port) = (known.host.clone(), known.port);
                }
            }
            if before.as_ref() != Some(&now) {
                let text = serde_json::to_vec(&now).expect("it has no maps");
                changed.insert(number, text.into());
            }
        }
        changed
    }
}
