//! When copies of the state are made.

use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use redis::Commands;
use serde_json::Value;
use tempfile::TempDir;

use super::{archived, json, state};
use crate::cluster::{Cluster, Setup, eventually};

const INTERVAL: Duration = Duration::from_millis(300);

/// A cluster that copies its state as often as it can, and its archive.
fn start() -> (TempDir, Cluster) {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let arguments = vec![
        format!("--archive={}", place.path().display()),
        format!("--archive-interval={}ms", INTERVAL.as_millis()),
        "--archive-copy-interval=1ms".to_owned(),
    ];
    let cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    archived(&cluster, &[1, 2, 3], &Value::from(1));
    (place, cluster)
}

/// The number of copies. The archive must have no gap.
fn copies(place: &TempDir) -> usize {
    let shown = json(&["backup", "inspect", place.path().to_str().expect("a plain path")], &[]);
    shown["histories"][0]["copies"].as_array().expect("a list").len()
}

/// A gap before a copy would stay if the node that writes the archive were killed at that moment.
#[test]
fn a_copy_is_never_ahead_of_the_entries() {
    let (place, cluster) = start();
    thread::scope(|scope| {
        let (_running, stopped) = mpsc::channel::<()>();
        let mut client = cluster.client(1);
        scope.spawn(move || {
            let mut several = redis::pipe();
            several.incr("one", 1).incr("other", 1);
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                several.exec(&mut client).expect("confirmed");
            }
        });
        eventually("many copies", || match copies(&place) {
            8.. => Ok(()),
            few => Err(few),
        });
    });
}

#[test]
fn an_idle_cluster_makes_no_more_copies_and_keeps_no_state_for_them() {
    let (place, cluster) = start();
    let () = cluster.client(1).set("key", "value").expect("confirmed");
    eventually("the copies end", || {
        let before = copies(&place);
        thread::sleep(10 * INTERVAL);
        if before > 1 && copies(&place) == before { Ok(()) } else { Err(before) }
    });
    let mut client = cluster.client(1);
    for index in 1..=state(&cluster, 1)["index"].as_u64().expect("an index") {
        let kept = redis::cmd("KV.HASH").arg(index).exec(&mut client);
        assert_eq!(kept.expect_err("no state is kept").code(), Some("NOMARK"));
    }
}
