//! Backups as RDB files, which Redis and Valkey load.

use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use kv_store::backup;
use serde_json::json;

use super::save::{SaveError, Saved, write_to};
use crate::rdb::crc64_after;
use crate::rdb::write::{Dialect, Snapshot, readers_of, version_of};

/// The magic and the version.
const HEAD_BYTES: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RdbFormat {
    /// RDB for Redis. Valkey loads it too, unless a hash has field TTLs
    Rdb,
    /// RDB for Redis 8.6 and later, with the ids that streams remember for XADD IDMP
    Redis8Rdb,
    /// RDB for Valkey 9
    ValkeyRdb,
}

#[derive(Clone, Debug, Args)]
pub(super) struct ConvertArgs {
    /// Backup file written by `kv-node backup`, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Output file, or - for standard output. The file appears only once it is complete
    #[arg(long, value_name = "FILE")]
    pub(super) to: PathBuf,
    /// Format of the output
    #[arg(long, value_enum, default_value = "rdb")]
    format: RdbFormat,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// What is known of an RDB file.
#[derive(Debug)]
pub(super) struct RdbSummary {
    /// The last entry that it includes.
    index: u64,
    version: u16,
    bytes: u64,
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
        let RdbSummary { index, version, bytes } = *self;
        if as_json {
            return json!({ "index": index, "rdb_version": version, "file_bytes": bytes }).to_string();
        }
        format!("state    index {index}\nfile     {bytes} bytes\nformat   RDB {version}, for {}", readers_of(version))
    }
}

/// Reads a file of the state at `index` to its end, and verifies its checksum.
pub(super) fn verify(input: &mut dyn Read, index: u64) -> Result<RdbSummary, SaveError> {
    let mut check = Check::<io::Sink>::default();
    io::copy(input, &mut check).map_err(|_| SaveError::InvalidRdb)?;
    check.finish(index)
}

/// Needs as much memory as the data has in a node.
pub(super) fn convert(args: &ConvertArgs) -> Result<Saved, SaveError> {
    write_to(&args.to, args.force, |out| {
        let read = super::open(&args.file).map_err(Into::into).and_then(|mut file| backup::read(&mut *file, [0; 32]));
        let (store, summary) = read.map_err(|source| SaveError::Read { path: args.file.clone(), source })?;
        let dialect = args.format.dialect();
        let mut check = Check { out, head: Vec::new(), sum: 0, bytes: 0 };
        let mut buffered = BufWriter::with_capacity(1 << 20, &mut check);
        let written = Snapshot::of(store.view(), dialect).write(&mut buffered).and_then(|()| buffered.flush());
        drop(buffered);
        written.map_err(|source| SaveError::Write { path: args.to.clone(), source })?;
        check.finish(summary.last.index.get()).map(Saved::Rdb)
    })
}

impl<W> Check<W> {
    /// The checksum of bytes that end with their own checksum is zero.
    fn finish(self, index: u64) -> Result<RdbSummary, SaveError> {
        let version = version_of(&self.head).filter(|_| self.sum == 0).ok_or(SaveError::InvalidRdb)?;
        Ok(RdbSummary { index, version, bytes: self.bytes })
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
