//! The programs of each release. `tests/releases/build` builds those of earlier ones.

use std::path::{Path, PathBuf};

use kv_repl::types::Levels;
use kv_repl::{StateMachine, Store};

use super::binary::kv_node;

/// A release, named after its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Of31b17bd,
    Of18e0686,
    Of70b3a89b,
    Of6d95db43,
    OfAfaa303f,
    Of19b04c3e,
    Of81646353,
    Today,
}

impl Release {
    /// Path of its `kv-node`.
    pub fn kv_node(self) -> PathBuf {
        if self == Release::Today { kv_node().to_owned() } else { self.program("kv-node") }
    }

    /// Path of `tests/releases/upgrade/groups_node.rs`, built with the crates of this earlier
    /// release.
    pub fn groups_node(self) -> PathBuf {
        self.program("groups-node")
    }

    /// Path of `tests/releases/upgrade/store_replay.rs`, built with the crates of this earlier
    /// release.
    pub fn store_replay(self) -> PathBuf {
        self.program("store-replay")
    }

    /// The highest feature levels that it supports: of replication, and of the store.
    pub fn levels(self) -> (u16, u16) {
        match self {
            Release::Of31b17bd => (1, 1),
            Release::Of18e0686 => (4, 3),
            Release::Of70b3a89b => (5, 4),
            Release::Of6d95db43 => (6, 5),
            Release::OfAfaa303f => (6, 6),
            Release::Of19b04c3e => (7, 7),
            Release::Of81646353 => (8, 8),
            Release::Today => (Levels::REPLICATION_MAX, <Store as StateMachine>::LEVEL_MAX),
        }
    }

    /// Whether it supports this level of the store.
    pub fn has_store_level(self, level: u16) -> bool {
        self.levels().1 >= level
    }

    /// A program in `KV_RELEASE_BINARIES` if it is there, and otherwise in `target/releases`.
    fn program(self, name: &str) -> PathBuf {
        let commit = format!("{self:?}").replace("Of", "").to_lowercase();
        let given = std::env::var_os("KV_RELEASE_BINARIES").map(|dir| std::path::absolute(dir).expect("a path"));
        let built = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("releases");
        let mut paths = given.into_iter().chain([built]).map(|dir| dir.join(format!("{name}-{commit}")));
        let found = paths.find(|path| path.is_file());
        found.unwrap_or_else(|| panic!("{name} of {commit} is missing: run `tests/releases/build {commit}`"))
    }
}
