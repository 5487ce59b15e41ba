//! Backups as RDB files, which Redis and Valkey load.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use kv_node_rdb::crc64_after;
use kv_node_rdb::write::joined::Plan;
use kv_node_rdb::write::{Dialect, HEAD_BYTES, Snapshot, file_needs_json_module, readers_of, version_of};
use kv_store::{ReadView, backup};
use serde_json::json;

use super::USE_DIRECTORY;
use super::directory::ShardFiles;
use super::save::{SaveError, Saved, write_to};
use super::saved_shard::{Mismatch, SavedShard};

const MODULE_NOTE: &str = "needs    the JSON module: a server without it cannot load this file";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RdbFormat {
    /// Redis reads it, and Valkey unless fields have TTLs
    Rdb,
    /// Redis 8.6 and later read it, with the ids of XADD IDMP
    Redis8Rdb,
    /// Valkey 9 reads it
    ValkeyRdb,
}

#[derive(Clone, Debug, Args)]
pub(super) struct ConvertArgs {
    /// Convert this backup. It is a file that `kv-node backup` has written, - for standard input,
    /// or the directory of a sharded cluster, whose shards become one file.
    #[arg(value_name = "FILE|DIR")]
    file: PathBuf,
    /// Write the result to this file. It appears only once it is complete. Use - for standard
    /// output.
    #[arg(long, value_name = "FILE")]
    pub(super) to: PathBuf,
    /// Convert only this shard. Without this option, the backup must be a whole cluster.
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
    /// Write this variant of RDB.
    #[arg(long, value_enum, default_value = "rdb")]
    format: RdbFormat,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
    /// Print the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// What is known of an RDB file.
#[derive(Debug)]
pub(super) struct RdbSummary {
    origin: Origin,
    version: u16,
    needs_json_module: bool,
    bytes: u64,
}

/// Where the keys of an RDB file come from.
#[derive(Debug)]
enum Origin {
    /// The state after the entry with this index.
    State {
        index: u64,
        shard: Option<SavedShard>,
    },
    AllShards {
        count: usize,
    },
}

/// Sees the bytes of a file on their way.
#[derive(Default)]
struct Check<W> {
    out: W,
    head: Vec<u8>,
    sum: u64,
    bytes: u64,
}

impl RdbFormat {
    /// The option of `KV.BACKUP`.
    pub(super) fn option(self) -> &'static str {
        match self {
            RdbFormat::Rdb => "RDB",
            RdbFormat::Redis8Rdb => "REDIS8RDB",
            RdbFormat::ValkeyRdb => "VALKEYRDB",
        }
    }

    fn dialect(self) -> Dialect {
        match self {
            RdbFormat::Rdb => Dialect::Redis,
            RdbFormat::Redis8Rdb => Dialect::Redis8,
            RdbFormat::ValkeyRdb => Dialect::Valkey,
        }
    }
}

impl RdbSummary {
    pub(super) fn text(&self, as_json: bool) -> String {
        let RdbSummary { origin, version, needs_json_module, bytes } = self;
        let (mut json, state) = match origin {
            Origin::State { index, .. } => (json!({ "index": index }), format!("index {index}")),
            Origin::AllShards { count } => (json!({ "shards_count": count }), format!("all {count} shards")),
        };
        json["rdb_version"] = (*version).into();
        json["needs_json_module"] = (*needs_json_module).into();
        json["file_bytes"] = (*bytes).into();
        let readers = readers_of(*version);
        let mut text = format!("state    {state}\nfile     {bytes} bytes\nformat   RDB {version}, for {readers}");
        if *needs_json_module {
            text = format!("{text}\n{MODULE_NOTE}");
        }
        if let Some(shard) = self.shard() {
            shard.add_to(&mut json);
            text = format!("{text}\n{}", shard.line());
        }
        if as_json { json.to_string() } else { text }
    }

    /// The shard, if the file has the keys of one.
    fn shard(&self) -> Option<&SavedShard> {
        match &self.origin {
            Origin::State { shard, .. } => shard.as_ref(),
            Origin::AllShards { .. } => None,
        }
    }
}

/// Reads a file of the state at `index` to its end, and verifies its checksum.
pub(super) fn verify(input: &mut dyn Read, index: u64, shard: Option<SavedShard>) -> Result<RdbSummary, SaveError> {
    let mut check = Check::<io::Sink>::default();
    io::copy(input, &mut check).map_err(|_| SaveError::InvalidRdb)?;
    check.finish(Origin::State { index, shard })
}

/// Needs as much memory as the data has in a node.
pub(super) fn convert(args: &ConvertArgs) -> Result<Saved, SaveError> {
    write_to(&args.to, args.force, |out| {
        let mut check = Check { out, head: Vec::new(), sum: 0, bytes: 0 };
        let mut buffered = BufWriter::with_capacity(1 << 20, &mut check);
        let origin = match ShardFiles::open(&args.file).map_err(SaveError::Shards)? {
            Some(all) if args.shard.is_none() => convert_directory(args, &all, &mut buffered)?,
            Some(all) => convert_file(args, &all.choose(args.shard).map_err(SaveError::Shards)?.path, &mut buffered)?,
            None => convert_file(args, &args.file, &mut buffered)?,
        };
        buffered.flush().map_err(|source| args.write_error(source))?;
        drop(buffered);
        check.finish(origin).map(Saved::Rdb)
    })
}

fn convert_file(args: &ConvertArgs, path: &Path, out: &mut dyn Write) -> Result<Origin, SaveError> {
    let read = super::open(path).map_err(Into::into).and_then(|mut file| backup::read(&mut *file, [0; 32]));
    let (store, summary) = read.map_err(|source| SaveError::Read { path: path.to_owned(), source })?;
    let shard = SavedShard::of(&store);
    Mismatch::check_file(path, shard.as_ref(), args.shard)
        .map_err(|mismatch| SaveError::Shards(mismatch.with_advice(USE_DIRECTORY)))?;
    let written = match &shard {
        Some(shard) => write_shard(&store, shard, args.format.dialect(), out),
        None => Snapshot::of(store.view(), args.format.dialect()).write(out),
    };
    written.map_err(|source| args.write_error(source))?;
    Ok(Origin::State { index: summary.last.index.get(), shard })
}

fn write_shard(state: &ReadView, shard: &SavedShard, dialect: Dialect, out: &mut dyn Write) -> io::Result<()> {
    let slots = shard.complete_slots();
    let mut plan = Plan::new(dialect);
    plan.add(state, &slots)?;
    let mut joined = plan.begin(out)?;
    joined.add(state, &slots)?;
    joined.finish()
}

fn convert_directory(args: &ConvertArgs, all: &ShardFiles, out: &mut dyn Write) -> Result<Origin, SaveError> {
    all.require_whole().map_err(SaveError::Shards)?;
    let failed = |source| args.write_error(source);
    let mut plan = Plan::new(args.format.dialect());
    for (file, slots) in all.with_slots() {
        let state = file.load().map_err(SaveError::Shards)?;
        plan.add(&state, &slots).map_err(failed)?;
    }
    let mut joined = plan.begin(out).map_err(failed)?;
    for (file, slots) in all.with_slots() {
        let state = file.load().map_err(SaveError::Shards)?;
        joined.add(&state, &slots).map_err(failed)?;
    }
    joined.finish().map_err(failed)?;
    Ok(Origin::AllShards { count: all.files.len() })
}

impl ConvertArgs {
    fn write_error(&self, source: io::Error) -> SaveError {
        SaveError::Write { path: self.to.clone(), source }
    }
}

impl<W> Check<W> {
    /// The checksum of bytes that end with their own checksum is zero.
    fn finish(self, origin: Origin) -> Result<RdbSummary, SaveError> {
        let version = version_of(&self.head).filter(|_| self.sum == 0).ok_or(SaveError::InvalidRdb)?;
        Ok(RdbSummary { origin, version, needs_json_module: file_needs_json_module(&self.head), bytes: self.bytes })
    }
}

impl<W: Write> Write for Check<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes)?;
        self.head.extend(bytes.iter().take(HEAD_BYTES - self.head.len()));
        (self.sum, self.bytes) = (crc64_after(self.sum, bytes), self.bytes + bytes.len() as u64);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
