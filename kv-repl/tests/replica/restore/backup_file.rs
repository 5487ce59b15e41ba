//! Backups of any state machine: `backup_to` and `restore_from`.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kv_repl::backups::{BackupError, BackupInfo, RestoreError};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Index;
use kv_repl::{BoxError, Replica, ReplicaConfig, StateMachine};

use crate::PATIENCE;
use crate::upgrade::machine::{Outcome, Scores};

async fn open<S: StateMachine>(dir: &Path, id: u64, peers: &[u64], network: &MemoryNetwork) -> Replica<S> {
    let mut config: ReplicaConfig = super::config(dir, id, peers);
    (config.write_timeout, config.read_timeout, config.founding_mark) = (PATIENCE, PATIENCE, Some(*b"our mark"));
    Replica::open(config, network.transport(&id.to_string())).await.expect("it starts")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_state_level_clock_and_mark_of_a_backup() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (network, file) = (MemoryNetwork::new(), dir.path().join("backup"));
    let one: Replica<Scores<2>> = open(&dir.path().join("old-1"), 1, &[1, 2], &network).await;
    assert!(matches!(one.backups().write_local_to(&file).await, Err(BackupError::NoState)));
    let two: Replica<Scores<2>> = open(&dir.path().join("old-2"), 2, &[1, 2], &network).await;
    crate::eventually("level 2", || one.local(|scores, _| scores.can_rename().then_some(()))).await;
    one.write("add alice 5".to_owned()).await.expect("confirmed");
    let (score, applied) = one.local(|scores, applied| (scores.score("alice").expect("present"), applied));
    let info = two.backups().write_to(&file).await.expect("written");
    assert_eq!((info.level, Some(info.cluster)), (2, one.status().cluster));
    assert!(info.last.index >= applied && info.clock_ms >= score.changed_ms && score.changed_ms > 0, "{info:?}");
    assert_eq!(BackupInfo::verify(&file).expect("whole"), info);
    one.write("add alice 100".to_owned()).await.expect("confirmed");
    two.shutdown().await;
    let later = one.backups().write_local_to(&dir.path().join("later")).await.expect("it needs no quorum");
    assert!(later.last.index > info.last.index);
    one.shutdown().await;

    let refused = kv_repl::backups::restore_from::<Scores<1>>(&dir.path().join("1"), 1, &file).expect_err("too new");
    assert!(refused.to_string().ends_with("it has feature level 2, and this state machine supports 1"), "{refused}");
    let (network, mut nodes) = (MemoryNetwork::new(), Vec::<Replica<Scores<2>>>::new());
    for id in 1..=3 {
        let home = dir.path().join(id.to_string());
        // Node 3 begins empty.
        if id < 3 {
            assert_eq!(kv_repl::backups::restore_from::<Scores<2>>(&home, id, &file).expect("restored"), info);
        }
        nodes.push(open(&home, id, &[1, 2, 3], &network).await);
        if id == 1 {
            let begun = nodes[0].backups().write_local_to(&dir.path().join("begun")).await.expect("written");
            assert_eq!((begun.level, begun.clock_ms, begun.founding_mark), (2, info.clock_ms, *b"our mark"));
        }
    }
    for node in &nodes {
        node.wait_ready(PATIENCE).await.expect("ready");
        assert_eq!(node.local(|scores, _| scores.score("alice")), Some(score));
    }
    assert_eq!(nodes[2].write("rename alice bob".to_owned()).await, Ok(Outcome::Points(5)));
    assert_ne!(nodes[0].status().cluster, Some(info.cluster));
    for node in nodes {
        node.shutdown().await;
    }
}

static FAILS_TO_SAVE: AtomicBool = AtomicBool::new(false);

/// All commands, one after the other. It panics if it has to load a part of them.
#[derive(Clone)]
struct Text(Vec<u8>);

const TEXT_BYTES: usize = 400_000;

impl StateMachine for Text {
    type Command = Vec<u8>;
    type Outcome = ();
    type View = Text;

    fn create(_secret: [u8; 32]) -> Text {
        Text(Vec::new())
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        self.0.extend_from_slice(command);
    }

    fn view(&self) -> Text {
        self.clone()
    }

    fn digest(&self) -> [u8; 32] {
        [0; 32]
    }

    fn save(view: &Text, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&view.0)?;
        if FAILS_TO_SAVE.load(Ordering::Relaxed) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn load(input: &mut dyn io::Read) -> Result<Text, BoxError> {
        let mut text = vec![0; TEXT_BYTES];
        input.read_exact(&mut text).expect("only a whole backup is loaded");
        Ok(Text(text))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_backup_keeps_the_earlier_one_and_a_damaged_one_changes_nothing() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (backups, new) = (dir.path().join("backups"), dir.path().join("new"));
    let file = backups.join("text");
    let node: Replica<Text> = open(&dir.path().join("old"), 1, &[1], &MemoryNetwork::new()).await;
    node.write(vec![7; TEXT_BYTES]).await.expect("confirmed");
    assert!(
        matches!(node.backups().write_to(&file).await, Err(BackupError::File { .. })),
        "there is no such directory"
    );
    fs::create_dir(&backups).expect("created");
    let info = node.backups().write_to(&file).await.expect("written");
    node.write(vec![8]).await.expect("confirmed");
    FAILS_TO_SAVE.store(true, Ordering::Relaxed);
    let failed = node.backups().write_to(&file).await.expect_err("saving fails");
    FAILS_TO_SAVE.store(false, Ordering::Relaxed);
    assert!(matches!(failed, BackupError::File { source, .. } if source.kind() == io::ErrorKind::StorageFull));
    assert_eq!(fs::read_dir(&backups).expect("readable").count(), 1, "no temporary file is left");
    assert_eq!(BackupInfo::verify(&file).expect("whole"), info);
    node.shutdown().await;

    let whole = fs::read(&file).expect("readable");
    let flipped = |at: usize| [&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat();
    for (bytes, reason) in [
        (Vec::new(), "truncated"),
        (whole[..whole.len() / 2].to_vec(), "truncated"),
        (whole[..whole.len() - 1].to_vec(), "truncated"),
        (flipped(0), "not a file of"),
        (flipped(whole.len() / 2), "corrupt block"),
        (flipped(whole.len() - 1), "checksum mismatch"),
    ] {
        fs::write(&file, bytes).expect("writable");
        let refused = kv_repl::backups::restore_from::<Text>(&new, 1, &file).expect_err("damaged");
        assert!(matches!(refused, RestoreError::State(_)) && refused.to_string().contains(reason), "{refused}");
        assert!(!new.exists());
    }
    fs::write(&file, whole).expect("writable");
    assert_eq!(kv_repl::backups::restore_from::<Text>(&new, 1, &file).expect("restored"), info);
}
