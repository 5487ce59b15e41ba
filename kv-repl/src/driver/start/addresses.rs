//! Stores the peers that a node was last started with. The log has the addresses only of nodes that
//! were added or moved since the bootstrap, and [`recovery::recover`](crate::recovery::recover)
//! needs all of them.
//!
//! ```text
//!  kv-repl peers 1
//!  1 10.0.0.1:7101
//!  2 10.0.0.2:7101
//! ```

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use kv_wal::NewFile;
use kv_wal::fs::RealFs;

use crate::types::NodeId;

/// The name of the file. The data directory of a node has it.
pub(super) const FILE: &str = "peers";
const VERSION: &str = "kv-repl peers 1";

/// Stores the list, unless the file has it already.
pub(super) fn store(dir: &Path, peers: &[(NodeId, String)]) -> io::Result<()> {
    let lines: String = peers.iter().map(|(id, address)| format!("{id} {address}\n")).collect();
    let text = format!("{VERSION}\n{lines}");
    if fs::read_to_string(dir.join(FILE)).is_ok_and(|stored| stored == text) {
        return Ok(());
    }
    let mut file = NewFile::create(Arc::new(RealFs), dir.join("peers.tmp"))?;
    file.write_all(text.as_bytes())?;
    file.publish(&dir.join(FILE))
}

/// The stored list. It is empty if there is none: releases before this file did not write it.
pub(super) fn read(dir: &Path) -> io::Result<Vec<(NodeId, String)>> {
    let text = match fs::read_to_string(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text?,
    };
    let Some((VERSION, lines)) = text.split_once('\n') else {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "the peer list has an unknown format"));
    };
    let peer = |line: &str| {
        let (id, address) = line.split_once(' ')?;
        Some((NodeId::new(id.parse().ok()?), address.to_owned()))
    };
    Ok(lines.lines().filter_map(peer).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_list_is_kept() {
        let dir = tempfile::tempdir().expect("temporary directory");
        assert_eq!(read(dir.path()).expect("readable"), []);
        let peers = |address: &str| vec![(NodeId::new(1), "one:1".to_owned()), (NodeId::new(2), address.to_owned())];
        for address in ["two:1", "two:2", "/run/a socket"] {
            store(dir.path(), &peers(address)).expect("stored");
            assert_eq!(read(dir.path()).expect("readable"), peers(address));
        }
        // Golden bytes: a later release must read them.
        let stored = fs::read_to_string(dir.path().join(FILE)).expect("readable");
        assert_eq!(stored, "kv-repl peers 1\n1 one:1\n2 /run/a socket\n");
        fs::write(dir.path().join(FILE), "kv-repl peers 2\n").expect("writable");
        assert_eq!(read(dir.path()).expect_err("unknown").kind(), io::ErrorKind::Unsupported);
    }
}
