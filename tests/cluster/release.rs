//! The `kv-node` of each release. Earlier ones are built from their sources in `tests/releases`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use kv_repl::types::Levels;
use kv_repl::{StateMachine, Store};

use super::binary::{cargo, kv_node};

/// A release, named after its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Of31b17bd,
    Of18e0686,
    Today,
}

impl Release {
    /// Path of its `kv-node`, which is built on the first call. To use programs that are built
    /// already, name a directory that has them as `kv-node-COMMIT` in `KV_RELEASE_BINARIES`.
    pub fn kv_node(self) -> &'static Path {
        static BUILT: [OnceLock<PathBuf>; 2] = [const { OnceLock::new() }; 2];
        let Some(commit) = self.commit() else { return kv_node() };
        BUILT[self as usize].get_or_init(|| prebuilt(commit).unwrap_or_else(|| build(commit)))
    }

    /// The highest feature levels that it supports: of replication, and of the store.
    pub fn levels(self) -> (u16, u16) {
        match self {
            Release::Of31b17bd => (1, 1),
            Release::Of18e0686 => (4, 3),
            Release::Today => (Levels::REPLICATION_MAX, <Store as StateMachine>::LEVEL_MAX),
        }
    }

    fn commit(self) -> Option<&'static str> {
        match self {
            Release::Of31b17bd => Some("31b17bd"),
            Release::Of18e0686 => Some("18e0686"),
            Release::Today => None,
        }
    }
}

/// Path of `tests/upgrade/groups_node.rs` as a program of 18e0686. It is built with that release's
/// `kv-node`, also if `KV_RELEASE_BINARIES` has that.
pub fn groups_node_of_18e0686() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("18e0686").with_file_name("groups-node"))
}

fn prebuilt(commit: &str) -> Option<PathBuf> {
    let dir = std::path::absolute(std::env::var_os("KV_RELEASE_BINARIES")?).expect("a path");
    Some(dir.join(format!("kv-node-{commit}"))).filter(|path| path.is_file())
}

/// Builds a release beside today's dependencies, so that only its own crates are compiled.
fn build(commit: &str) -> PathBuf {
    let shared = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let sources = shared.join(commit);
    fs::create_dir_all(&sources).expect("a directory");
    let lock = File::create(shared.join(format!("{commit}.lock"))).expect("a file");
    lock.lock().expect("another test may unpack the same sources, and ends");
    unpack(commit, &sources);
    let mut command = cargo();
    // Built as in `binary.rs`. Any other way would compile all dependencies again, with
    // other features.
    command.current_dir(&sources).args(["test", "--workspace", "--no-run", "--quiet", "--test", "binary"]);
    // Compiled crates go to the shared build directory. The program does not, or it would replace
    // today's.
    let build_dir = shared.parent().expect("the target directory").display().to_string();
    command.args(["--target-dir", "target", "--config", &format!("build.build-dir={build_dir:?}")]);
    // Its own crates take less time to compile unoptimized than they save in a test.
    for name in ["kv-wal", "kv-store", "kv-repl"] {
        command.args(["--config", &format!("profile.dev.package.{name}.opt-level=0")]);
    }
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    if profile == "release" {
        command.arg("--release");
    }
    let output = command.output().expect("cargo runs");
    assert!(output.status.success(), "{commit} does not build:\n{}", String::from_utf8_lossy(&output.stderr));
    let program = sources.join("target").join(profile).join("kv-node");
    let version = Command::new(&program).arg("--version").output().expect("it runs").stdout;
    assert!(String::from_utf8_lossy(&version).contains(commit), "{} is not of {commit}", program.display());
    program
}

fn unpack(commit: &str, sources: &Path) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let archive = root.join(format!("tests/releases/{commit}/source.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(sources).status().expect("tar runs");
    assert!(unpacked.success());
    // In a shared build directory, cargo considers two crates the same if they have the same name,
    // version and path in the workspace. With today's version number, the old program would be
    // linked with today's crates.
    let manifest = fs::read_to_string(sources.join("Cargo.toml")).expect("it was unpacked");
    let renamed = manifest.replacen("version = \"0.1.0\"", &format!("version = \"0.1.0+{commit}\""), 1);
    // With today's versions and profiles of the dependencies, only its own crates are compiled.
    let today = fs::read_to_string(root.join("Cargo.toml")).expect("the manifest");
    let manifest = renamed.replace(profiles_of_tests(&renamed), profiles_of_tests(&today));
    fs::write(sources.join("Cargo.toml"), manifest).expect("it can be written");
    fs::copy(root.join("Cargo.lock"), sources.join("Cargo.lock")).expect("it can be copied");
    // Cargo builds a program with the features of tests only for a test of its package, and
    // 31b17bd has none.
    fs::create_dir_all(sources.join("kv-node/tests")).expect("a directory");
    fs::write(sources.join("kv-node/tests/binary.rs"), "//! Empty.\n").expect("it can be written");
    if commit == "18e0686" {
        let programs = sources.join("kv-node/src/bin");
        fs::create_dir_all(&programs).expect("a directory");
        fs::copy(root.join("tests/upgrade/groups_node.rs"), programs.join("groups-node.rs")).expect("it can be copied");
    }
}

/// The part of a workspace's manifest that says how tests are compiled.
fn profiles_of_tests(manifest: &str) -> &str {
    let first = manifest.find("[profile.dev]").expect("a profile for tests");
    let next = manifest.find("[profile.release]").expect("a profile for releases after it");
    &manifest[first..next]
}
