//! An archive in S3 whose server answers errors, or nothing.

use serde_json::Value;

use super::server::{Mode, SECRET, Server};
use super::{OPTIONS, archived, expect_equal, json, restore, state, sub_dir, until_expired, write};
use crate::cluster::{Cluster, Setup, eventually};

/// Whether any node says that the archive is behind.
fn is_behind(cluster: &Cluster) -> bool {
    let is_behind = |id| cluster.ask(id).is_some_and(|status| status["archive"]["behind"] == true);
    (1..=3).any(is_behind)
}

#[test]
fn an_archive_in_s3_catches_up_after_errors_and_silence() {
    let server = Server::start();
    let (archive, variables) = ("s3://archive/some/prefix", server.variables());
    let arguments = [&["--archive", archive], &OPTIONS[..]].concat().iter().map(|word| (*word).to_owned()).collect();
    let setup = Setup { arguments, variables: variables.clone(), ..Setup::default() };
    let cluster = Cluster::start_with(setup);
    let mut states: Vec<Value> = Vec::new();
    // What was written before the archive began cannot be restored.
    archived(&cluster, &[1, 2, 3], &Value::from(1));
    for (round, mode) in (0..).zip([Mode::Works, Mode::Refuses, Mode::Hangs]) {
        server.set(mode);
        write(&cluster, 1, round);
        until_expired(&cluster, 1);
        states.push(state(&cluster, 1));
        if mode != Mode::Works {
            eventually("it is behind", || if is_behind(&cluster) { Ok(()) } else { Err("no alarm") });
            server.set(Mode::Works);
        }
        archived(&cluster, &[1, 2, 3], &states[round as usize]["index"]);
        eventually("the alarm ends", || if is_behind(&cluster) { Err("still behind") } else { Ok(()) });
    }
    let logs: String = (1..=3).map(|id| cluster.log(id)).collect();
    for line in ["the archive is behind", "the archive is up to date again", "this node is now the archive writer"] {
        assert!(logs.contains(line), "no line with {line:?}");
    }
    assert!(!logs.contains(SECRET), "credentials are in a log");
    for (number, state) in states.iter().enumerate() {
        let target = sub_dir(&cluster, &format!("restored{number}"));
        let index = state["index"].to_string();
        expect_equal(&restore(archive, &target, &["--to-index", &index], &variables), state);
    }
    json(&["backup", "verify", archive], &variables);
}
