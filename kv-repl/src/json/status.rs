//! The form of a node's status for serde. The names of the fields are those of the types, and stay.

use serde::{Serialize, Serializer};

use crate::Role;
use crate::driver::readiness::NotReady;
use crate::driver::state::bootstrap::hex;
use crate::driver::status::{PeerStatus, ReplicaStatus, StatusSummary};
use crate::types::{Configuration, Levels, NodeId};

#[derive(Serialize)]
struct StatusForm {
    id: u64,
    incarnation: String,
    role: &'static str,
    cause: String,
    term: u64,
    leader: Option<u64>,
    base: u64,
    last: u64,
    committed: u64,
    leader_committed: u64,
    applied: u64,
    hash_index: u64,
    state_hash: String,
    cluster: Option<String>,
    voters: Vec<u64>,
    learners: Vec<u64>,
    levels: LevelsForm,
    levels_known: LevelsForm,
    level_held_by: Vec<u64>,
    is_damaged: bool,
    obstacle: Option<String>,
    clock_ahead_ms: i64,
    time_ahead_ms: i64,
    checkpoint: u64,
    disk: Option<DiskForm>,
    states_undecided: bool,
    save_nondeterministic: bool,
    peers: Vec<PeerStatus>,
}

#[derive(Serialize)]
struct LevelsForm {
    replication: u16,
    machine: u16,
}

#[derive(Serialize)]
struct DiskForm {
    free_bytes: u64,
    needed_bytes: u64,
}

#[derive(Serialize)]
struct PeerForm<'a> {
    id: u64,
    peer_address: &'a str,
    client_address: Option<&'a str>,
    connected: bool,
    last_connected_ms: Option<u64>,
    connections_opened: u64,
    connections_failed: u64,
    problem: Option<String>,
    entries_behind: Option<u64>,
}

#[derive(Serialize)]
struct SummaryForm {
    role: &'static str,
    term: u64,
    leader: Option<u64>,
    committed: u64,
    applied: u64,
}

#[derive(Serialize)]
struct NotReadyForm<'a> {
    reason: String,
    missing: &'a [PeerStatus],
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

fn numbers(ids: impl IntoIterator<Item = NodeId>) -> Vec<u64> {
    ids.into_iter().map(NodeId::get).collect()
}

impl From<Levels> for LevelsForm {
    fn from(levels: Levels) -> LevelsForm {
        LevelsForm { replication: levels.replication, machine: levels.machine }
    }
}

impl Serialize for ReplicaStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let configuration: &Configuration = &self.configuration;
        let form = StatusForm {
            id: self.me.id.get(),
            incarnation: self.me.incarnation.to_string(),
            role: role(self.role),
            cause: self.cause.to_string(),
            term: self.term.get(),
            leader: self.leader.map(NodeId::get),
            base: self.base.get(),
            last: self.last.get(),
            committed: self.committed.get(),
            leader_committed: self.leader_committed.get(),
            applied: self.applied.get(),
            hash_index: self.hash_index.get(),
            state_hash: hex(&self.state_hash),
            cluster: self.cluster.map(|cluster| hex(&cluster)),
            voters: numbers(configuration.voters().iter().map(|member| member.id)),
            learners: numbers(configuration.learners().iter().map(|member| member.id)),
            levels: configuration.levels().into(),
            levels_known: self.levels_known.into(),
            level_held_by: numbers(self.level_held_by.iter().copied()),
            is_damaged: self.is_damaged,
            obstacle: self.obstacle.map(|obstacle| obstacle.to_string()),
            clock_ahead_ms: self.clock_ahead_ms,
            time_ahead_ms: self.time_ahead_ms,
            checkpoint: self.checkpoint.index.get(),
            disk: self.disk.map(|disk| DiskForm { free_bytes: disk.free_bytes, needed_bytes: disk.needed_bytes }),
            states_undecided: self.states_undecided,
            save_nondeterministic: self.is_save_nondeterministic,
            peers: self.peers.clone(),
        };
        form.serialize(serializer)
    }
}

impl Serialize for PeerStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let form = PeerForm {
            id: self.id.get(),
            peer_address: &self.peer_address,
            client_address: self.client_address.as_deref(),
            connected: self.connected,
            last_connected_ms: self.last_connected.map(|ago| ago.as_millis() as u64),
            connections_opened: self.connections_opened,
            connections_failed: self.connections_failed,
            problem: self.problem.as_ref().map(ToString::to_string),
            entries_behind: self.entries_behind,
        };
        form.serialize(serializer)
    }
}

impl Serialize for StatusSummary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let StatusSummary { term, leader, committed, applied, .. } = *self;
        let term = term.get();
        let committed = committed.get();
        let applied = applied.get();
        let form = SummaryForm { role: role(self.role), term, leader: leader.map(NodeId::get), committed, applied };
        form.serialize(serializer)
    }
}

impl Serialize for NotReady {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        NotReadyForm { reason: self.obstacle.to_string(), missing: &self.missing }.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::obstacle::Obstacle;
    use crate::driver::stats::Stats;
    use crate::types::{Incarnation, Member};

    #[test]
    fn a_status_is_plain_json() {
        let mut status = ReplicaStatus::initial(Member::new(NodeId::new(1), Incarnation::new(0x7f3a)));
        status.peers = vec![PeerStatus::initial(NodeId::new(2), "a \"host\":7101")];
        status.obstacle = Some(Obstacle::NotFounded);
        let json = serde_json::to_value(&status).expect("it has a form in JSON");
        assert_eq!((&json["id"], &json["role"]), (&1.into(), &"follower".into()));
        assert_eq!(json["incarnation"], "0000000000007f3a");
        assert_eq!(json["state_hash"], "0".repeat(64));
        assert_eq!(json["peers"][0]["peer_address"], "a \"host\":7101");
        assert_eq!(json["levels"]["machine"], 1);
        let not_ready = serde_json::to_value(status.not_ready()).expect("it has a form in JSON");
        assert_eq!(not_ready["missing"][0]["id"], 2);
        let stats = serde_json::to_value(Stats::default()).expect("it has a form in JSON");
        assert_eq!(stats["commands_executed"], 0);
    }
}
