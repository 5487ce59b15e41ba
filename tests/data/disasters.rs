//! Random sequences of writes, growth into shards, backups and disasters, with default options.
//!
//! After each command that succeeds, the cluster has every key that the manual promises, or serves
//! nobody. Nodes stop in order before a disaster, so the archive has all confirmed writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use fastrand::Rng;
use tempfile::TempDir;

use crate::cluster::resp::{Connection, Reply};
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, eventually, run_kv_node, say, value_of};

const STEPS_COUNT: usize = 9;

#[derive(Clone, Copy, Debug)]
enum Step {
    Grow,
    BackUp,
    CopyDirectories,
    Wipe,
    StartFromCopies,
    Recover,
    RestoreBackup,
}

/// What a backup holds.
#[derive(Clone)]
struct Saved {
    path: PathBuf,
    keys: Vec<String>,
    shards_count: usize,
}

/// Each shard has one node. With one shard, the cluster is unsharded.
struct World {
    place: TempDir,
    shards: [Cluster; 2],
    shards_count: usize,
    /// The keys that the cluster must have.
    keys: Vec<String>,
    names_count: usize,
    backup: Saved,
    /// Copies of the present cluster's directories.
    copies: Option<PathBuf>,
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs").success());
}

fn succeed(words: &[&str]) {
    let output = run_kv_node(words);
    assert!(output.status.success(), "{words:?}: {output:?}");
}

impl World {
    fn start() -> World {
        let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let backup = Saved { path: PathBuf::new(), keys: Vec::new(), shards_count: 1 };
        let shards = [(); 2].map(|()| Cluster::prepare_one());
        let mut world =
            World { place, shards, shards_count: 1, keys: Vec::new(), names_count: 0, backup, copies: None };
        world.run();
        world.write();
        world.back_up();
        world
    }

    fn archive(&self) -> String {
        self.place.path().join("archive").display().to_string()
    }

    fn new_name(&mut self) -> String {
        self.names_count += 1;
        format!("name{}", self.names_count)
    }

    fn run(&mut self) {
        for shard in 0..self.shards_count {
            let sharding = if self.shards_count > 1 { shard_arguments(&self.shards, shard).into() } else { Vec::new() };
            self.run_shard(shard, &sharding);
        }
    }

    fn run_shard(&mut self, shard: usize, sharding: &[String]) {
        let archive = format!("--archive={}", self.archive());
        let options: Vec<&str> = sharding.iter().chain([&archive]).map(String::as_str).collect();
        self.shards[shard].run_with(1, &options);
    }

    fn stop(&mut self) {
        self.shards[..self.shards_count].iter_mut().for_each(|shard| shard.stop(1));
    }

    /// The reply of the shard that has the key, or the last error.
    fn ask(&self, request: &str) -> Result<Reply, String> {
        let mut failure = String::new();
        for shard in &self.shards[..self.shards_count] {
            match Connection::open(&shard.address(1)).and_then(|mut client| client.expect_success(request)) {
                Ok(reply) => return Ok(reply),
                Err(error) => failure = error.to_string(),
            }
        }
        Err(failure)
    }

    fn write(&mut self) {
        for _ in 0..4 {
            let key = self.new_name();
            eventually("a write", || self.ask(&format!("SET {key} 1")));
            self.keys.push(key);
        }
    }

    /// Waits until all keys are served, or a shard waits for the operator. No key may ever be
    /// absent meanwhile.
    fn serves(&self) -> bool {
        eventually("all keys, or a hold", || {
            let replies: Vec<_> = self.keys.iter().map(|key| (key, self.ask(&format!("EXISTS {key}")))).collect();
            for (key, reply) in &replies {
                assert_ne!(reply.as_ref().ok().and_then(Reply::integer), Some(0), "{key} is lost");
            }
            let Some(failure) = replies.into_iter().find_map(|(_, reply)| reply.err()) else { return Ok(true) };

            let conditions = |shard: &Cluster| shard.ask(1).unwrap_or_default()["conditions"].to_string();
            let all: String = self.shards[..self.shards_count].iter().map(conditions).collect();
            if all.contains("started_empty") || all.contains("rolled_back") { Ok(false) } else { Err(failure) }
        })
    }

    fn grow(&mut self) {
        let address = self.shards[0].address(1);
        succeed(&["shard", "enable", "--addr", &address]);
        self.stop();
        self.run_shard(0, &shard_arguments(&self.shards[..1], 0));
        await_all_slots(&self.shards[..1]);

        let _ = fs::remove_dir_all(self.shards[1].dir(1));
        self.run_shard(1, &shard_arguments(&self.shards, 1));
        self.shards_count = 2;
        // The archive may have the shard 2 of an earlier cluster.
        eventually("the confirmation", || self.shards[1].connect(1).expect_success("KV.STARTEMPTY"));
        let peer = format!("2={}", value_of(self.shards[1].arguments(1), "--peer-listen"));
        succeed(&["shard", "add", &peer, "--addr", &address]);
        succeed(&["shard", "rebalance", "--yes", "--addr", &address]);
        self.copies = None;
    }

    fn back_up(&mut self) {
        let name = self.new_name();
        let path = self.place.path().join(name);
        succeed(&["backup", "--to", &path.display().to_string(), "--addr", &self.shards[0].address(1)]);
        self.backup = Saved { path, keys: self.keys.clone(), shards_count: self.shards_count };
    }

    fn copy_directories(&mut self) {
        self.stop();
        let path = self.place.path().join("copy");
        (0..self.shards_count)
            .for_each(|shard| copy(&self.shards[shard].dir(1), &path.with_extension(shard.to_string())));
        self.copies = Some(path);
        self.run();
    }

    fn put_copy_back(&self, shard: usize) {
        if let Some(path) = &self.copies {
            copy(&path.with_extension(shard.to_string()), &self.shards[shard].dir(1));
        }
    }

    /// Restores all shards from this source, and starts them.
    fn restore(&mut self, source: &[&str]) {
        for (number, shard) in (1..).zip(&self.shards[..self.shards_count]) {
            let _ = fs::remove_dir_all(shard.dir(1));
            let target = [format!("--dir={}", shard.dir(1).display()), format!("--shard={number}")];
            let target = target[..self.shards_count].iter().map(String::as_str);
            succeed(&["restore"].into_iter().chain(source.iter().copied()).chain(target).collect::<Vec<_>>());
        }
        self.copies = None;
        self.run();
    }

    fn restore_archive(&mut self, history: &str) {
        let archive = self.archive();
        let source = [&archive, "--history", history, "--all-shards"];
        self.restore(if self.shards_count > 1 { &source } else { &source[..3] });
    }

    /// Returns whether `kv-node recover` has accepted the directory.
    fn recover(&mut self) -> bool {
        let own = self.shards[0].arguments(1);
        let settings = ["id", "dir", "listen", "peer-listen", "peers"]
            .map(|name| format!("{name} = '{}'\n", value_of(own, &format!("--{name}"))));
        let config = self.place.path().join("kv-node.toml");
        fs::write(&config, format!("{}archive = '{}'\n", settings.concat(), self.archive())).expect("written");
        let output = run_kv_node(&["recover", "apply", "--config", &config.display().to_string()]);
        assert!(output.status.success() || String::from_utf8_lossy(&output.stderr).contains("archive"), "{output:?}");
        output.status.success()
    }

    fn take(&mut self, step: Step, shard: usize) {
        let status = eventually("a status", || self.shards[0].ask(1).ok_or("no answer"));
        let history = status["cluster_id"].as_str().expect("an id");
        match step {
            Step::Grow if self.shards_count == 1 => self.grow(),
            Step::Grow | Step::BackUp => self.back_up(),
            Step::CopyDirectories => self.copy_directories(),
            Step::Wipe | Step::StartFromCopies => {
                self.stop();
                match step {
                    Step::Wipe => fs::remove_dir_all(self.shards[shard].dir(1)).expect("removed"),
                    _ => self.put_copy_back(shard),
                }
                self.run();
                if !self.serves() {
                    self.stop();
                    self.restore_archive(history);
                }
            }
            Step::Recover => {
                self.stop();
                self.put_copy_back(0);
                if self.shards_count == 1 && self.recover() {
                    self.copies = None;
                    self.run();
                } else {
                    self.restore_archive(history);
                }
            }
            Step::RestoreBackup => {
                self.stop();
                let Saved { path, keys, shards_count } = self.backup.clone();
                (self.keys, self.shards_count) = (keys, shards_count);
                self.restore(&[&path.display().to_string()]);
            }
        }
    }
}

fn run_seed(seed: u64) {
    use Step::{BackUp, CopyDirectories, Grow, Recover, RestoreBackup, StartFromCopies, Wipe};
    let mut random = Rng::with_seed(seed);
    let mut world = World::start();
    for _ in 0..STEPS_COUNT {
        let choices = [Grow, BackUp, CopyDirectories, CopyDirectories, Wipe, StartFromCopies, Recover, RestoreBackup];
        let step = random.choice(choices).expect("there are some");
        say(&format!("KV_SEED={seed}: {step:?}"));

        world.take(step, random.usize(..world.shards_count));
        assert!(world.serves(), "the cluster is held after {step:?}");
        world.write();
    }
}

fn seeds(default: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    match (number("KV_SEED"), number("KV_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(count)) => default.start..default.start + count,
        (None, None) => default,
    }
}

#[test]
fn no_command_that_succeeds_loses_a_write() {
    // They mostly wait for the archive.
    std::thread::scope(|scope| seeds(0..3).for_each(|seed| _ = scope.spawn(move || run_seed(seed))));
}
