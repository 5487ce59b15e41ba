//! The programs of today and of the previous release, which `tests/releases/build` builds.

use std::path::{Path, PathBuf};

use kv_repl::types::Levels;
use kv_repl::{StateMachine, Store};

use super::binary::kv_node;

/// The commit of the previous release.
const PREVIOUS: &str = "81646353";

/// A release whose nodes can be in one cluster with today's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Previous,
    Today,
}

impl Release {
    /// Path of its `kv-node`.
    pub fn kv_node(self) -> PathBuf {
        match self {
            Release::Previous => previous_program("kv-node"),
            Release::Today => kv_node().to_owned(),
        }
    }

    /// The highest feature levels that it supports: of replication, and of the store.
    pub fn levels(self) -> (u16, u16) {
        match self {
            Release::Previous => (8, 8),
            Release::Today => (Levels::REPLICATION_MAX, <Store as StateMachine>::LEVEL_MAX),
        }
    }
}

/// Path of a program of the previous release: in `KV_RELEASE_BINARIES` if it is there, and
/// otherwise in `target/releases`.
pub fn previous_program(name: &str) -> PathBuf {
    let given = std::env::var_os("KV_RELEASE_BINARIES").map(|dir| std::path::absolute(dir).expect("a path"));
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("releases");
    let mut paths = given.into_iter().chain([built]).map(|dir| dir.join(format!("{name}-{PREVIOUS}")));
    let found = paths.find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} of {PREVIOUS} is missing: run `tests/releases/build {PREVIOUS}`"))
}
