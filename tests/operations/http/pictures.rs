//! The pictures of the page in `docs/images`. To take them again, after five minutes of load:
//!
//! ```sh
//! cargo build --release -p kv-node
//! KV_UPDATE=1 KV_NODE_BINARY=target/release/kv-node cargo test --test system pictures -- --ignored
//! ```

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use super::browser::{Browser, Look};
use super::page::overview;
use crate::cluster::{Cluster, Setup, eventually, free_port, kv_node};

/// The name of each picture, how the page is looked at, and the last part of it that is shown.
const PICTURES: [(&str, Look, &str); 2] = [
    ("page.png", Look { width: 1100, scheme: "light" }, "#usage"),
    ("page-phone.png", Look { width: 360, scheme: "dark" }, "#plots"),
];
/// What a plot shows: five minutes.
const SAMPLES: usize = 150;

/// Width and height of a picture.
fn size(png: &[u8]) -> [u32; 2] {
    assert!(png.starts_with(b"\x89PNG\r\n\x1a\n"), "no picture: {:?}", &png[..png.len().min(20)]);
    [16, 20].map(|at| u32::from_be_bytes(png[at..at + 4].try_into().expect("four bytes")))
}

#[test]
#[ignore = "needs Chromium"]
fn the_pictures_in_the_manual_can_be_taken_again() {
    let mut browser = Browser::start();
    let (mut cluster, port) = (Cluster::prepare(Setup::default()), free_port());
    for id in 1..=3 {
        let http = if id == 1 { port } else { free_port() };
        cluster.run_with(id, &["--http", &format!("127.0.0.1:{http}"), "--advertise", &format!("10.0.0.{id}:7001")]);
    }
    cluster.leader();
    let _waiting = super::page::use_all_types(&cluster);
    let nodes = [1, 2, 3].map(|id| cluster.address(id)).join(",");
    let is_update = std::env::var_os("KV_UPDATE").is_some();
    // An optimized build can keep the higher rate on two cores.
    let rate = if is_update { "12000" } else { "900" };
    let mut load = Command::new(kv_node());
    load.args(["bench", "--addr", &nodes, "--rate", rate, "--reads", "60%", "--keys", "50000", "--duration", "1h"]);
    let mut load = load.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");

    // The first look takes the browser much work, which would show in the plots.
    browser.open(port, "/", PICTURES[0].1);
    for samples in 1..=if is_update { SAMPLES } else { 2 } {
        eventually("more numbers", || {
            let shown = overview(port)["nodes"][0]["overview"]["series"]["writes_per_s"].as_array().map_or(0, Vec::len);
            if shown >= samples { Ok(()) } else { Err(format!("{shown} of {samples}")) }
        });
    }
    let taken = PICTURES.map(|(name, look, last)| {
        browser.open(port, "/", look);
        browser.wait_for("3 of 3 reachable");
        (name, browser.picture(look, last))
    });
    drop((load.kill(), load.wait()));
    for (name, picture) in taken {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/images").join(name);
        if is_update {
            fs::write(&path, &picture).expect("written");
        }
        let [new, shown] = [size(&picture), size(&fs::read(&path).expect("it is in the manual"))];
        // The height depends on the fonts of the machine.
        assert!(
            new[0] == shown[0] && new[1].abs_diff(shown[1]) < 60,
            "{name} has {shown:?} pixels, and the page {new:?}"
        );
    }
}
