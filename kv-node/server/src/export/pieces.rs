//! An RDB file that is written while it is read. The writer has a thread for blocking work, and
//! stays at most two pieces ahead.

use std::io::{self, Write};

use bytes::Bytes;
use kv_node_rdb::write::Snapshot;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

/// Size of all pieces but the last.
const PIECE_BYTES: usize = 1 << 20;

/// The pieces of a file. The writer stops when this is dropped.
pub(crate) struct Pieces(mpsc::Receiver<io::Result<Bytes>>);

struct Cutter {
    piece: Vec<u8>,
    pieces: mpsc::Sender<io::Result<Bytes>>,
}

/// Counts bytes until nobody waits for the result.
struct Counter<'a> {
    bytes: u64,
    cutter: &'a Cutter,
}

impl Pieces {
    /// The bytes of the file.
    pub(crate) fn of(snapshot: Snapshot) -> Pieces {
        Pieces::written_by(move |out| snapshot.write(out))
    }

    /// The same after `$`, their number and a line end. The file is made twice for that.
    pub(crate) fn with_length(snapshot: Snapshot) -> Pieces {
        Pieces::written_by(move |out| {
            let mut counter = Counter { bytes: 0, cutter: out };
            snapshot.write(&mut counter)?;
            let bytes = counter.bytes;
            write!(out, "${bytes}\r\n")?;
            snapshot.write(out)
        })
    }

    /// The same between `$EOF:`, this mark and a line end, and the mark again.
    pub(crate) fn with_end_mark(snapshot: Snapshot, mark: String) -> Pieces {
        Pieces::written_by(move |out| {
            write!(out, "$EOF:{mark}\r\n")?;
            snapshot.write(out)?;
            out.write_all(mark.as_bytes())
        })
    }

    fn written_by(write: impl FnOnce(&mut Cutter) -> io::Result<()> + Send + 'static) -> Pieces {
        let (pieces, receiver) = mpsc::channel(1);
        spawn_blocking(move || {
            let mut out = Cutter { piece: Vec::new(), pieces };
            let end = write(&mut out).and_then(|()| out.flush()).map(|()| Bytes::new());
            // The receiver may be gone; ignore the error.
            let _ = out.pieces.blocking_send(end);
        });
        Pieces(receiver)
    }

    /// The next piece, which is empty after the last one. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Bytes> {
        self.0.recv().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    }

    /// The same on a thread that may block.
    pub(crate) fn blocking_next(&mut self) -> io::Result<Bytes> {
        self.0.blocking_recv().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    }
}

impl Write for Cutter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == PIECE_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::take(&mut self.piece);
        self.pieces.blocking_send(Ok(piece.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Counter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if self.cutter.pieces.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
