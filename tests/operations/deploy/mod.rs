//! The packages in `deploy/` fit the program: nodes are started with the arguments and variables
//! that the files there have.
//!
//! No systemd, Docker or Kubernetes runs here. A test does what these do: it reads the file, gives
//! each node its name, and asks the probes. Each node has an address of this machine, in place of
//! its host name. The Helm chart has tests of its own, in `helm`, with a real control plane.

mod compose;
mod haproxy;
mod image;
mod kubernetes;
mod nodes;
mod systemd;
mod yaml;

use std::path::{Path, PathBuf};

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Seconds in a time such as `30s` or `30`.
fn seconds(time: &str) -> u64 {
    time.trim_end_matches('s').parse().unwrap_or_else(|error| panic!("{time}: {error}"))
}

/// The longest stop: 5 seconds for requests, 4 to hand leadership over, 10 for a disk that hangs,
/// 10 for the archive.
const STOP_SECONDS: u64 = 5 + 4 + 10 + 10;
