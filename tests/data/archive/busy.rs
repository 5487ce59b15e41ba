//! A cluster that writes more in an upload interval than its log usually keeps.

use redis::Commands;

use super::{archived, json, start_one, state, status_when};

#[test]
fn a_busy_node_leaves_no_gap() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    // For a follower, this log would keep 2 MB.
    let mut cluster = start_one(&["--archive", archive, "--archive-interval=1h", "--checkpoint-log-bytes=256kb"], &[]);
    status_when(&cluster, 1, "the first upload", |status| status["writes"] == true);

    let (mut client, value) = (cluster.client(1), "x".repeat(100_000));
    let mut write = |count| (0..count).for_each(|_| client.set::<_, _, ()>("key", &value).expect("confirmed"));
    write(100);
    let early = state(&cluster, 1);
    write(200);
    // Long before the interval ends.
    archived(&cluster, &[1], &early["index"]);

    cluster.stop(1);
    let shown = json(&["backup", "inspect", archive], &[]);
    assert_eq!(shown["histories"][0]["states"].as_array().map(Vec::len), Some(1), "{shown}");
}
