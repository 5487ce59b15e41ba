//! A restore and a recovery return the state that was saved, or refuse.

use std::fs;
use std::path::Path;

use kv_repl::backups::SavedState;
use kv_repl::backups::{InitialState, RestoreError};
use kv_repl::health::Obstacle;
use kv_repl::recovery::RecoverOptions;
use kv_repl::testing::MemoryLog;
use kv_repl::transport::memory::{Memory, MemoryNetwork};
use kv_repl::types::EntryId;
use kv_repl::{Consistency, Groups, Replica, ReplicatedStore, StartError, StateMachine};
use kv_store::Store;

use super::every_node::{ALL, Site};
use super::{backup_of_one, config};
use crate::upgrade::machine::{Score, Scores};
use crate::{PATIENCE, eventually, expect_equal_states, put, read, write};

const UPGRADED: &str = "scores 2\nalice 5 1700000000000\n";
const ALICE: Score = Score { points: 5, changed_ms: 1_700_000_000_000 };
const GROUP: u64 = 7;

fn loaded(saved: &str) -> InitialState<Scores<2>> {
    InitialState { machine: Scores::load(&mut saved.as_bytes()).expect("valid"), last: EntryId::ZERO, clock_ms: 0 }
}

async fn open<const VERSION: u16>(site: &Site, id: u64, peers: &[u64]) -> Result<Replica<Scores<VERSION>>, StartError> {
    Replica::open(site.config(id, peers), site.network.transport(&id.to_string())).await
}

async fn alice<const VERSION: u16>(node: &Replica<Scores<VERSION>>) -> Option<Score> {
    node.wait_ready(PATIENCE).await.expect("it serves");
    node.read(Consistency::Linearizable, |scores| scores.score("alice")).await.expect("a leader")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_state_keeps_its_newer_fields() {
    let site = Site::new();
    let mut nodes = Vec::new();
    for id in ALL {
        kv_repl::backups::restore(&site.home(id), id, |_| Ok(loaded(UPGRADED))).expect("restored");
        assert!(matches!(open::<1>(&site, id, &ALL).await, Err(StartError::Newer { .. })));
        nodes.push(open::<2>(&site, id, &ALL).await.expect("it starts"));
    }
    for node in &nodes {
        assert_eq!(alice(node).await, Some(ALICE));
    }
    for node in nodes {
        node.shutdown().await;
    }

    let options = RecoverOptions::new(site.home(2));
    kv_repl::recovery::recover::<Scores<2>>(options, site.network.transport("2")).await.expect("recovered");
    let node = open::<2>(&site, 2, &[2]).await.expect("it starts");
    assert_eq!(alice(&node).await, Some(ALICE));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_without_newer_fields_stays_readable_for_the_earlier_version() {
    let site = Site::new();
    kv_repl::backups::restore(&site.home(1), 1, |_| Ok(loaded("alice 5\n"))).expect("restored");
    let node = open::<1>(&site, 1, &[1]).await.expect("it starts");
    assert_eq!(alice(&node).await, Some(Score { changed_ms: 0, ..ALICE }));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_may_set_or_name_the_level() {
    let site = Site::new();
    let named = |id, level| {
        kv_repl::backups::restore_saved(&site.home(id), id, None, |_| {
            let mut saved = SavedState::from(loaded(UPGRADED));
            saved.level = Some(level);
            Ok(saved)
        })
    };
    for unknown in [0, 3] {
        assert!(matches!(named(1, unknown), Err(RestoreError::State(_))) && !site.home(1).exists());
    }
    named(1, 2).expect("restored");
    let mut state = loaded(UPGRADED);
    state.machine.set_level(2);
    kv_repl::backups::restore(&site.home(2), 2, |_| Ok(state)).expect("restored");
    for id in [1, 2] {
        let node = open::<2>(&site, id, &[id]).await.expect("it starts");
        assert_eq!(alice(&node).await, Some(ALICE));
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_that_differ_only_in_their_data_form_no_cluster() {
    let site = Site::new();
    let mut nodes = Vec::new();
    for (id, saved) in [(1, UPGRADED), (2, "scores 2\nalice 5 1\n")] {
        kv_repl::backups::restore(&site.home(id), id, |_| Ok(loaded(saved))).expect("restored");
        nodes.push(open::<2>(&site, id, &[1, 2]).await.expect("it starts"));
    }
    for node in &nodes {
        eventually("it says so", || (node.health().obstacle() == Some(Obstacle::OtherBackup)).then_some(())).await;
    }
    for node in nodes {
        node.shutdown().await;
    }
}

fn restore_group(home: &Path, id: u64, backup: &[u8]) {
    ReplicatedStore::restore(&home.join(format!("groups/{GROUP}")), id, &mut &backup[..]).expect("restored");
}

async fn open_groups(site: &Site, id: u64) -> Groups<Memory> {
    Groups::open(&site.config(id, &ALL), site.network.transport(&id.to_string())).await.expect("it opens")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_begins_with_the_state_that_was_restored_into_its_directory() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    ALL.iter().for_each(|id| restore_group(&site.home(*id), *id, &backup));
    for greeting in ["hello", "later"] {
        let (mut all, mut nodes) = (Vec::new(), Vec::new());
        for id in ALL {
            let groups = open_groups(&site, id).await;
            nodes.push(groups.start::<Store>(GROUP, site.config(id, &ALL)).await.expect("it starts"));
            all.push(groups);
        }
        for node in &nodes {
            node.wait_ready(PATIENCE).await.expect("it serves");
            assert_eq!(read(node, "greeting").await, Ok(Some(greeting.to_owned())));
        }
        write(&nodes[1], put("greeting", "later")).await.expect("confirmed");
        expect_equal_states([&nodes[0], &nodes[1], &nodes[2]]).await;
        for groups in all {
            groups.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_other_data_refuses_a_restored_state() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    let (groups, home) = (open_groups(&site, 1).await, site.home(1).join(format!("groups/{GROUP}")));
    let start = || groups.start::<Store>(GROUP, config(&site.home(1), 1, &[1]));
    let greeting = async || {
        let node = start().await.expect("it starts");
        let greeting = read(&node, "greeting").await.expect("a leader");
        write(&node, put("greeting", "own")).await.expect("confirmed");
        node.shutdown().await;
        greeting
    };
    assert_eq!(greeting().await, None);
    fs::remove_dir_all(&home).expect("the shared log still has the data");
    restore_group(&site.home(1), 1, &backup);
    assert!(matches!(start().await, Err(StartError::Restored { .. })));

    // Earlier releases wrote no note, and ran the group beside the restored files.
    fs::remove_file(home.join("checkpoints/restored")).expect("removed");
    assert_eq!(greeting().await.as_deref(), Some("own"));

    groups.remove(GROUP).await.expect("removed");
    restore_group(&site.home(1), 1, &backup);
    fs::write(home.join("restore.unfinished"), b"").expect("writable");
    assert!(matches!(start().await, Err(StartError::Unfinished { .. })));
    restore_group(&site.home(1), 1, &backup);
    // A start has crashed after it moved the files.
    for file in fs::read_dir(home.join("checkpoints")).expect("readable").map(|file| file.expect("a file")) {
        fs::rename(file.path(), home.join(file.file_name())).expect("moved");
    }
    assert_eq!(greeting().await.as_deref(), Some("hello"));
    groups.shutdown().await;

    for dir in [site.home(1), home] {
        let refused = kv_repl::recovery::recover::<Store>(RecoverOptions::new(&dir), site.network.transport("1")).await;
        assert!(refused.is_err(), "{} is not the directory of a single node", dir.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_log_does_not_begin_empty_beside_a_restored_state() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    site.restore(&[1], &backup);
    let (config, transport) = (site.config(1, &[1]), || MemoryNetwork::new().transport("1"));
    let refused = Replica::<Store>::start(config.clone(), MemoryLog::default(), transport()).await;
    assert!(matches!(refused, Err(StartError::Restored { .. })), "{refused:?}");
    assert!(Groups::open(&config, transport()).await.is_err());
}
