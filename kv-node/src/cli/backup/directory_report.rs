//! `kv-node backup verify` and `inspect` for the directory of a sharded cluster.

use std::path::Path;

use kv_node_util::utc::Utc;
use kv_store::backup::BackupError;
use serde_json::{Value, json};

use super::contents::Contents;
use super::directory::ShardFiles;
use crate::cli::print_line;

/// Shows each file as `read` finds it, and then the whole. Returns whether all is well.
pub(super) fn show(all: &ShardFiles, read: fn(&Path) -> Result<Contents, BackupError>, as_json: bool) -> bool {
    let mut problems = all.problems();
    let mut shards = Vec::new();
    for file in &all.files {
        match read(&file.path) {
            Ok(contents) => shards.push((file.shard.number(), contents)),
            Err(error) => problems.push(format!("{}: {error}", file.path.display())),
        }
    }
    print(&shards, &problems, as_json);
    problems.is_empty()
}

/// Prints the backups of shards, by their numbers, and what they lack to be a whole cluster.
pub(super) fn print(shards: &[(u64, Contents)], problems: &[String], as_json: bool) {
    if as_json {
        let entry = |(shard, contents): &(u64, Contents)| json!({ "shard": shard, "backup": contents.to_json() });
        let shards: Vec<Value> = shards.iter().map(entry).collect();
        return print_line(json!({ "shards": shards, "problems": problems }));
    }
    for (shard, contents) in shards {
        print_line(format_args!("shard {shard}:\n{contents}"));
    }
    print_line("all shards:");
    let times_ms = || shards.iter().map(|(_, contents)| contents.summary.clock_ms);
    if let Some((first_ms, last_ms)) = times_ms().min().zip(times_ms().max()) {
        print_line(format_args!("states   from {} to {}", Utc(first_ms), Utc(last_ms)));
    }
    if problems.is_empty() {
        print_line("slots    complete: each is in one file");
    }
    problems.iter().for_each(|problem| print_line(format_args!("problem  {problem}")));
}
