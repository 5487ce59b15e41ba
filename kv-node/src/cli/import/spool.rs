//! Snapshots of Redis that wait in a directory while they are loaded. Redis cannot send the same
//! snapshot twice, so only these can be resumed.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};

use kv_node_rdb::position::Stream;

use super::error::Error;
use super::link::{Idle, Link};
use super::load::{Loader, Options, progress_bar};

const BUFFER_BYTES: usize = 256 << 10;

/// The file for the snapshot with which a stream begins.
pub(super) struct Spooled(PathBuf);

impl Spooled {
    pub(super) fn of(dir: &Path, stream: &Stream) -> Spooled {
        let id: String = stream.replication_id.chars().filter(char::is_ascii_alphanumeric).collect();
        Spooled(dir.join(format!("snapshot-{id}-{}.rdb", stream.offset)))
    }

    pub(super) fn exists(&self) -> bool {
        self.0.is_file()
    }

    /// Receives the snapshot. It gets its name when it is complete and durable.
    pub(super) fn write(&self, link: &mut Link, options: Options, idle: &mut Idle<'_>) -> Result<(), Error> {
        let dir = self.0.parent().expect("it is in a directory");
        let file = fs::create_dir_all(dir).and_then(|()| tempfile::Builder::new().prefix("partial-").tempfile_in(dir));
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, file.map_err(|error| self.failed(&error))?);
        link.load_snapshot(&mut Loader::new(options, None), &mut file, idle)?;
        let file = file.into_inner().map_err(|error| self.failed(error.error()))?;
        file.as_file().sync_all().map_err(|error| self.failed(&error))?;
        file.persist(&self.0).map(drop).map_err(|error| self.failed(&error.error))
    }

    pub(super) fn load(&self, loader: &mut Loader, idle: &mut Idle<'_>) -> Result<(), Error> {
        let file = File::open(&self.0).map_err(|error| self.failed(&error))?;
        let bar = progress_bar("loading the snapshot", file.metadata().ok().map(|about| about.len()));
        let loaded = loader.snapshot(&mut BufReader::with_capacity(BUFFER_BYTES, idle.during(bar.wrap_read(file))));
        bar.finish_and_clear();
        match loaded {
            // Reading it again would not help.
            Err(Error::Temporary(cause)) => Err(Error::Fatal(format!("{}: {cause}", self.0.display()))),
            loaded => loaded.map(drop),
        }
    }

    pub(super) fn remove(&self) -> Result<(), Error> {
        fs::remove_file(&self.0).map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> Error {
        Error::Fatal(format!("{}: {error}", self.0.display()))
    }
}
