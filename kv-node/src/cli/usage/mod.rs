//! `kv-node usage`: shows which prefixes and keys take the memory.
//!
//! Each shard or file is a [source](sources) that lists its keys in order, on a thread of its own.
//! Merged, the keys of a prefix follow each other, so the [tree] needs to hold only the large ones.

mod report;
mod sources;
mod tree;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::sync_channel;
use std::thread;

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use itertools::Itertools;
use kv_repl::BoxError;

use self::sources::{Cluster, Selection, Source};
use self::tree::{Database, Tally};
use super::remote::access::Access;
use super::{print_error, print_line};

/// How many keys of each source wait to be counted.
const WAITING_COUNT_MAX: usize = 4096;

#[derive(Debug, Args)]
pub(super) struct UsageArgs {
    /// Read this backup instead of a cluster. It is a file that `kv-node backup` has written, - for
    /// standard input, or the directory of a sharded cluster.
    #[arg(value_name = "FILE|DIR")]
    backup: Option<PathBuf>,
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001.
    #[arg(long, value_name = "ADDR", required_unless_present = "backup")]
    addr: Option<String>,
    /// Count only this database.
    #[arg(long, value_name = "NUMBER")]
    database: Option<u32>,
    /// Count only the keys that begin with this text. The user needs permission to read them all.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// End a prefix at each of these ASCII characters.
    #[arg(long, value_name = "CHARACTERS", default_value = ":./", value_parser = ascii)]
    separators: String,
    /// List this many of the largest keys of each database.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(..=10_000))]
    largest: u16,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

/// A key and what it takes. Keys are ordered by database and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    database: u32,
    name: Bytes,
    kind: Bytes,
    bytes: u64,
    has_ttl: bool,
}

fn ascii(text: &str) -> Result<String, &'static str> {
    if text.is_ascii() { Ok(text.to_owned()) } else { Err("expected ASCII characters, such as :/") }
}

pub(super) fn run(args: &UsageArgs) -> ExitCode {
    match measure(args) {
        Ok(databases) => {
            print_line(if args.json { report::json(&databases) } else { report::text(&databases) });
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

fn measure(args: &UsageArgs) -> Result<Vec<Database>, BoxError> {
    let selection = Selection { database: args.database, prefix: args.prefix.as_bytes() };
    let style = ProgressStyle::with_template("reading {bar:40} {percent}%, {eta} left").expect("a valid template");
    let progress = ProgressBar::new(0).with_style(style);

    let databases = match (&args.backup, &args.addr) {
        (Some(path), _) => count(args, sources::of_backup(path, selection, &progress)?),
        (None, address) => {
            let cluster = Cluster::find(address.as_deref().expect("clap requires it"), &args.access)?;
            let databases = count(args, cluster.sources(selection, &progress));
            databases.and_then(|databases| cluster.check_unchanged().map(|()| databases))
        }
    };
    progress.finish_and_clear();
    databases
}

/// Fails if any source does, so that no part passes for the whole.
fn count(args: &UsageArgs, sources: Vec<Source<'_>>) -> Result<Vec<Database>, BoxError> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        let mut receivers = Vec::new();
        for source in sources {
            let (sender, receiver) = sync_channel(WAITING_COUNT_MAX);
            threads.push(scope.spawn(move || source(&mut |key| drop(sender.send(key)))));
            receivers.push(receiver);
        }

        let mut databases = Vec::new();
        for (number, keys) in &receivers.into_iter().kmerge().chunk_by(|key: &Key| key.database) {
            let mut tally = Tally::new(args.separators.as_bytes(), args.largest.into());
            keys.for_each(|key| tally.add(key));
            databases.push(tally.finish(number));
        }

        for thread in threads {
            thread.join().expect("a source does not panic")?;
        }
        Ok(databases)
    })
}
