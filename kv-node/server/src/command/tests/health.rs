//! What `INFO` and `CLUSTER` say about peers that are connected, but slow or silent.

use std::sync::Arc;
use std::time::Duration;

use kv_repl::health::Obstacle;
use kv_repl::status::{PeerStatus, ReplicaStatus};
use kv_repl::types::{Configuration, Incarnation, Member};
use kv_repl::{NodeId, Role};

use super::talk_to;
use crate::replication::backend::testing::TestBackend;

fn peer(id: u64, silent_s: u64, stalled_s: Option<u64>) -> PeerStatus {
    let mut peer = PeerStatus::initial(NodeId::new(id), "peer:7101");
    peer.connected = true;
    peer.client_address = Some(format!("host:{id}"));
    peer.last_heard = Some(Duration::from_secs(silent_s));
    peer.stalled_for = stalled_s.map(Duration::from_secs);
    peer
}

fn follow(status: &mut ReplicaStatus, leader: PeerStatus) {
    status.role = Role::Follower;
    status.leader = Some(leader.id);
    status.peers = vec![leader];
}

#[track_caller]
fn check(edit_status: fn(&mut ReplicaStatus), expected: &str) {
    let mut backend = TestBackend::new();
    backend.edit_status = edit_status;
    let info = talk_to(Arc::new(backend), b"INFO replication\r\n");
    assert!(info.contains(expected), "{info}");
}

#[test]
fn a_follower_that_answers_but_stores_nothing_is_offline() {
    check(
        |status| status.peers = vec![peer(2, 0, Some(30)), peer(3, 2, None)],
        "connected_slaves:1\r\n\
         slave0:ip=host,port=3,state=online,offset=0,lag=2\r\n\
         slave1:ip=host,port=2,state=offline,offset=0,lag=30\r\n",
    );
}

#[test]
fn a_follower_shows_the_silence_of_its_leader() {
    check(|status| follow(status, peer(2, 3, None)), "master_link_status:up\r\nmaster_last_io_seconds_ago:3\r\n");
    check(|status| follow(status, peer(2, 9, None)), "master_link_status:down\r\nmaster_last_io_seconds_ago:-1\r\n");
}

#[test]
fn a_removed_node_names_the_members_although_it_hears_none() {
    let mut backend = TestBackend::new();
    backend.edit_status = |status| {
        let member = Member::new(NodeId::new(2), Incarnation::new(2));
        status.configuration = Configuration::new(vec![member]).into();
        status.peers = vec![peer(2, 60, None)];
        (status.role, status.leader, status.obstacle) = (Role::Follower, None, Some(Obstacle::Removed));
    };
    let slots = talk_to(Arc::new(backend), b"CLUSTER SLOTS\r\n");
    assert!(slots.contains("host\r\n:2\r\n"), "{slots}");
}
