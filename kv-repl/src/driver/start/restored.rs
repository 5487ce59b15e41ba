//! The note beside the checkpoint of a restored node. It stays until the new cluster is complete:
//! see `bootstrap`.
//!
//! ```text
//!  kv-repl restored 1
//!  origin 726573746f726564...      names the restored state: 32 bytes
//!  last 1790000000000000           the index at which the checkpoint ends
//!  awaits 2 3                      only once the node has a cluster
//! ```
//!
//! Releases that do not know the note run the directory as a cluster of one node.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use kv_wal::NewFile;
use kv_wal::fs::RealFs;

use crate::driver::state::bootstrap::hex;
use crate::driver::state::replicated::newer_version;
use crate::types::{Index, NodeId};

/// The name of the file, in the directory of the checkpoints.
pub(super) const FILE: &str = "restored";
const NAME: &str = "kv-repl restored ";
const VERSION: &str = "1";

/// What a restored node knows of its new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Restored {
    /// Equal on all nodes that were restored from the same state.
    pub(super) origin: [u8; 32],
    /// The end of the log until the node first runs.
    pub(super) last: Index,
    /// The nodes that have to be added before this one serves. `None` while it has no cluster.
    pub(super) awaits: Option<Vec<NodeId>>,
}

impl Restored {
    /// Replaces the note durably.
    pub(super) fn store(&self, dir: &Path) -> io::Result<()> {
        let mut file = NewFile::create(Arc::new(RealFs), dir.join(FILE).with_extension("tmp"))?;
        file.write_all(self.encode().as_bytes())?;
        file.publish(&dir.join(FILE))
    }

    pub(super) fn read(dir: &Path) -> io::Result<Option<Restored>> {
        match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Restored::decode(&String::from_utf8_lossy(&bytes?)).map(Some),
        }
    }

    /// Removes the note durably.
    pub(super) fn remove(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(FILE))?;
        kv_wal::unstable::directory::sync(dir)
    }

    fn encode(&self) -> String {
        let ids = |ids: &Vec<NodeId>| ids.iter().map(|id| format!(" {id}")).collect::<String>();
        let awaits = self.awaits.as_ref().map(|awaits| format!("awaits{}\n", ids(awaits))).unwrap_or_default();
        format!("{NAME}{VERSION}\norigin {}\nlast {}\n{awaits}", hex(&self.origin), self.last.get())
    }

    fn decode(text: &str) -> io::Result<Restored> {
        let version = text.lines().next().and_then(|line| line.strip_prefix(NAME));
        if let Some(newer) = version.filter(|version| *version != VERSION && version.parse::<u32>().is_ok()) {
            return Err(newer_version(format!("restore marker of version {newer}")));
        }
        let parsed = Restored::parse(text).filter(|parsed| parsed.encode() == text);
        parsed.ok_or_else(|| io::Error::other(format!("the file {FILE:?} is corrupt; restore this node again")))
    }

    fn parse(text: &str) -> Option<Restored> {
        let mut lines = text.lines().skip(1);
        let digits = lines.next()?.strip_prefix("origin ")?;
        let byte = |at: usize| u8::from_str_radix(digits.get(2 * at..2 * at + 2)?, 16).ok();
        let origin = (0..32).map(byte).collect::<Option<Vec<u8>>>()?.try_into().ok()?;
        let last = Index::new(lines.next()?.strip_prefix("last ")?.parse().ok()?);
        let awaits =
            lines.next().map(|line| line.split(' ').filter_map(|id| id.parse().ok()).map(NodeId::new).collect());
        Some(Restored { origin, last, awaits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_is_read_as_it_was_stored_or_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        assert_eq!(Restored::read(dir.path()).expect("readable"), None);
        for awaits in [None, Some(vec![]), Some(vec![NodeId::new(2), NodeId::new(3)])] {
            let note = Restored { origin: [0xa7; 32], last: Index::new(900), awaits };
            note.store(dir.path()).expect("stored");
            assert_eq!(Restored::read(dir.path()).expect("readable"), Some(note));
        }
        // Golden bytes: a later release must read them.
        let text = fs::read_to_string(dir.path().join(FILE)).expect("readable");
        assert_eq!(text, format!("kv-repl restored 1\norigin {}\nlast 900\nawaits 2 3\n", "a7".repeat(32)));
        for damaged in ["", &text[..50], &text[..text.len() - 1], &text.replace("awaits", "awaitz")] {
            assert_eq!(Restored::decode(damaged).expect_err("damaged").kind(), io::ErrorKind::Other);
        }
        let newer = Restored::decode("kv-repl restored 2\n").expect_err("unknown");
        assert_eq!(newer.kind(), io::ErrorKind::Unsupported);
    }
}
