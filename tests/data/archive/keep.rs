//! `--archive-keep` removes old states, and nothing that later ones need. One node at a time
//! writes.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::{OPTIONS, archived, expect_equal, json, refusal, restore, state, sub_dir, until_expired, write};
use crate::cluster::{Cluster, Setup, eventually};

const KEEP_MS: u64 = 5000;

/// The only node that writes the archive. For a moment there may be two.
fn writer(cluster: &Cluster, ids: &[usize]) -> usize {
    let writes = |id: &usize| cluster.ask(*id).is_some_and(|status| status["archive"]["writes"] == true);
    eventually("one node writes the archive", || {
        let all: Vec<usize> = ids.iter().copied().filter(writes).collect();
        if let [only] = all[..] { Ok(only) } else { Err(format!("{all:?}")) }
    })
}

#[test]
fn old_states_are_removed_and_kept_ones_can_be_restored() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let keep =
        [&["--archive", archive, "--archive-keep", "5s", "--archive-copy-interval", "1s"], &OPTIONS[..]].concat();
    let arguments = keep.iter().map(|word| (*word).to_owned()).collect();
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    archived(&cluster, &[1, 2, 3], &Value::from(1));

    write(&cluster, 1, 0);
    until_expired(&cluster, 1);
    let mut states = vec![state(&cluster, 1)];
    let first = states[0]["index"].to_string();
    let begins_at = || json(&["backup", "inspect", archive], &[])["histories"][0]["states"][0]["from"].clone();
    archived(&cluster, &[1, 2, 3], &states[0]["index"]);

    // The next writer removes what the first one has written.
    let killed = writer(&cluster, &[1, 2, 3]);
    cluster.kill(killed);
    let alive: Vec<usize> = (1..=3).filter(|id| *id != killed).collect();
    cluster.leader_among(&alive);
    eventually("the first state is removed", || {
        write(&cluster, alive[0], states.len() as u32);
        until_expired(&cluster, alive[0]);
        states.push(state(&cluster, alive[0]));
        let begin = begins_at();
        if begin["index"].as_u64() > states[0]["index"].as_u64() { Ok(()) } else { Err(begin.to_string()) }
    });
    archived(&cluster, &alive, &states.last().expect("a state")["index"]);
    writer(&cluster, &alive);
    // Nothing is removed any more.
    alive.iter().for_each(|id| cluster.kill(*id));
    let ended_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64;

    let begin = begins_at();
    let begin_ms = begin["clock_ms"].as_u64().expect("a time");
    assert!(begin_ms + KEEP_MS <= ended_ms, "{begin} is too late for an end at {ended_ms}");
    let gone = refusal(&["restore", archive, "--dir", "unused", "--to-index", &first], &[]);
    assert!(gone.contains("before the start of the archive"), "{gone}");
    let oldest = states.iter().find(|state| state["clock_ms"].as_u64() >= Some(begin_ms));
    for (number, state) in oldest.into_iter().chain(states.last()).enumerate() {
        let index = state["index"].to_string();
        let restored = restore(archive, &sub_dir(&cluster, &number.to_string()), &["--to-index", &index], &[]);
        expect_equal(&restored, state);
    }
    json(&["backup", "verify", archive], &[]);
}
