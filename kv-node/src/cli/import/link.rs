//! The connection of a replica to Redis.
//!
//! ```text
//! -> PSYNC id offset
//! <- +CONTINUE [new id]                                           then commands
//!  | +FULLRESYNC id offset   $length RDB | $EOF:mark RDB mark     then commands
//! -> REPLCONF ACK offset                                          after each commit, and when idle
//! ```
//!
//! While Redis prepares a snapshot, it sends empty lines. After a `rename-command`, it takes
//! `PSYNC` for `SYNC`: it never continues, and leaves out the line `FULLRESYNC`.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kv_node_resp::{Recorded, RecordedDecoder, encode_request};
use kv_server::unstable::export::IDEMPOTENCY_CAPABILITY;

use super::backlog::Backlog;
use super::error::Error;
use super::load::{Loader, progress_bar};
use super::source::SILENCE_TIME_MAX;
use crate::cli::remote::access::Stream;
use crate::cli::remote::client::{Client, ClientError};

const LINE_BYTES_MAX: u64 = 1024;
/// How long one [`Link::receive`] waits for commands, and how much it takes.
const WAIT_TIME_MAX: Duration = Duration::from_millis(100);
const RECEIVED_BYTES_MAX: usize = 1 << 20;

pub(super) struct Link {
    address: String,
    stream: BufReader<Stream>,
    decoder: RecordedDecoder,
    received: BytesMut,
    last_heard: Instant,
    /// The line that begins a snapshot, if it has been read.
    snapshot_line: Option<String>,
    /// Present if the server is a node of kv.
    pub(super) backlog: Option<Backlog>,
}

/// The answer to `PSYNC`.
pub(super) enum Start {
    /// After a failover, the stream goes on under a new id.
    Continue { new_id: Option<String> },
    /// The id is empty if only the snapshot itself has id and offset.
    Snapshot { id: String, offset: u64 },
}

impl Link {
    /// Asks for the stream after an offset, or for a snapshot.
    pub(super) fn open(mut client: Client, psync: &str, after: Option<(&str, u64)>) -> Result<(Link, Start), Error> {
        // Older releases refuse these. Valkey needs the second one to send expiry times of fields.
        let capabilities = ["REPLCONF", "capa", "eof", "capa", "psync2", "capa", IDEMPOTENCY_CAPABILITY];
        for request in [&capabilities[..], &["REPLCONF", "version", "9.0.0"]] {
            match client.call(request) {
                Ok(_) | Err(ClientError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let address = client.address().to_owned();
        let stream = client.into_stream();
        let (decoder, received) = Default::default();
        let mut link =
            Link { address, stream, decoder, received, last_heard: Instant::now(), snapshot_line: None, backlog: None };
        let (id, next) = after.map_or(("?", "-1".to_owned()), |(id, offset)| (id, (offset + 1).to_string()));
        link.send(&[psync, id, &next])?;
        let line = link.line()?;
        if line.starts_with("-ERR") || line.starts_with("-NOPERM") {
            return Err(refusal(&link.address, psync, &line[1..]));
        }
        let start = match line.split(' ').collect::<Vec<_>>()[..] {
            ["+CONTINUE"] if after.is_some() => Some(Start::Continue { new_id: None }),
            ["+CONTINUE", id] if after.is_some() => Some(Start::Continue { new_id: Some(id.to_owned()) }),
            ["+FULLRESYNC", id, offset] => offset.parse().ok().map(|offset| Start::Snapshot { id: id.into(), offset }),
            [first] if first.starts_with('$') => {
                link.snapshot_line = Some(line.clone());
                Some(Start::Snapshot { id: String::new(), offset: 0 })
            }
            _ => None,
        };
        start.ok_or_else(|| link.unexpected(&line)).map(|start| (link, start))
    }

    /// Loads the snapshot that [`Start::Snapshot`] has announced, and writes a copy of it.
    pub(super) fn load_snapshot(
        &mut self,
        loader: &mut Loader,
        copy: &mut dyn Write,
        idle: &mut Idle<'_>,
    ) -> Result<(), Error> {
        let line = self.snapshot_line.take().map_or_else(|| self.line(), Ok)?;
        let mark = line.strip_prefix("$EOF:");
        let bytes = line.strip_prefix('$').and_then(|bytes| bytes.parse().ok());
        if mark.is_none() && bytes.is_none() {
            return Err(self.unexpected(&line));
        }
        let bar = progress_bar("loading the snapshot", bytes);
        let source = idle.during((&mut self.stream).take(bytes.unwrap_or(u64::MAX)));
        let mut shown = Shown { source, copy, failure: None, unshown_bytes: 0, bar: &bar };
        let loaded = loader.snapshot(&mut shown);
        let failure = shown.failure.take();
        drop(shown);
        bar.finish_and_clear();
        if let Some(error) = failure {
            return Err(Error::Fatal(format!("cannot write the snapshot to --spool: {error}")));
        }
        let read_bytes = loaded.map_err(|error| match error {
            Error::Temporary(cause) => Error::Temporary(format!("the snapshot of {}: {cause}", self.address)),
            other => other,
        })?;
        let mut end = vec![0; mark.map_or(0, str::len)];
        self.stream.read_exact(&mut end).map_err(|error| self.lost(&error))?;
        self.last_heard = Instant::now();
        match bytes.is_none_or(|bytes| bytes == read_bytes) && end == mark.unwrap_or("").as_bytes() {
            true => Ok(()),
            false => Err(Error::Fatal(format!("the snapshot of {} does not end where it should", self.address))),
        }
    }

    /// Takes what has arrived. If it `waits`, it waits a moment for that. Returns whether it has
    /// left some for the next call.
    pub(super) fn receive(&mut self, waits: bool) -> Result<bool, Error> {
        let before = self.received.len();
        self.stream.get_ref().socket().set_nonblocking(!waits).map_err(|error| self.lost(&error))?;
        let filled = self.fill(before + RECEIVED_BYTES_MAX);
        self.stream.get_ref().socket().set_nonblocking(false).map_err(|error| self.lost(&error))?;
        if self.received.len() > before {
            // An error comes again, after these commands.
            self.last_heard = Instant::now();
            return Ok(filled.is_ok());
        }
        match filled {
            Err(error) if error.kind() != ErrorKind::WouldBlock && error.kind() != ErrorKind::Interrupted => {
                Err(self.lost(&error))
            }
            _ if self.last_heard.elapsed() > SILENCE_TIME_MAX => Err(self.lost(&ErrorKind::TimedOut.into())),
            _ => Ok(false),
        }
    }

    /// The next command that was received, and its length in the stream.
    pub(super) fn next_command(&mut self) -> Result<Option<(Recorded, u64)>, Error> {
        let invalid = |error| Error::Fatal(format!("Redis has replicated a command that cannot be read ({error})"));
        self.decoder.decode(&mut self.received).map_err(invalid)
    }

    /// Tells Redis that the cluster has committed the stream up to here.
    pub(super) fn acknowledge(&mut self, offset: u64) -> Result<(), Error> {
        self.send(&["REPLCONF", "ACK", &offset.to_string()])
    }

    fn fill(&mut self, bytes_max: usize) -> io::Result<()> {
        self.stream.get_ref().socket().set_read_timeout(Some(WAIT_TIME_MAX))?;
        while self.received.len() < bytes_max {
            let more = self.stream.fill_buf()?;
            let count = more.len();
            if count == 0 {
                return Err(closed());
            }
            self.received.extend_from_slice(more);
            self.stream.consume(count);
            self.stream.get_ref().socket().set_nonblocking(true)?;
        }
        Ok(())
    }

    fn send(&mut self, request: &[&str]) -> Result<(), Error> {
        let mut encoded = Vec::new();
        let stream = self.stream.get_mut();
        encode_request(request, &mut encoded);
        stream.write_all(&encoded).and_then(|()| stream.flush()).map_err(|error| self.lost(&error))
    }

    /// The next line that is not empty.
    fn line(&mut self) -> Result<String, Error> {
        loop {
            let mut line = String::new();
            match (&mut self.stream).take(LINE_BYTES_MAX).read_line(&mut line) {
                Err(error) => return Err(self.lost(&error)),
                Ok(_) if !line.ends_with('\n') => return Err(self.lost(&closed())),
                Ok(_) if line.trim().is_empty() => {}
                Ok(_) => return Ok(line.trim().to_owned()),
            }
        }
    }

    fn lost(&self, error: &io::Error) -> Error {
        Error::Temporary(format!("{}: {error}", self.address))
    }

    fn unexpected(&self, line: &str) -> Error {
        let text = format!("{} (in reply to PSYNC)", line.trim_start_matches('-'));
        ClientError::Refused { address: self.address.clone(), text }.into()
    }
}

fn refusal(address: &str, psync: &str, text: &str) -> Error {
    Error::Fatal(format!(
        "{address} refuses {psync}: {text}. If the command was renamed, give its name in --psync-command. Otherwise \
         --scan copies the keys with ordinary commands, or import an RDB export"
    ))
}

/// Links that are not read while a snapshot is loaded. Redis drops a replica that is silent for
/// long.
pub(super) struct Idle<'a> {
    links: Vec<&'a mut Link>,
    last_sent: Instant,
}

impl<'a> Idle<'a> {
    pub(super) fn of(links: impl IntoIterator<Item = &'a mut Link>) -> Idle<'a> {
        Idle { links: links.into_iter().collect(), last_sent: Instant::now() }
    }

    /// Sends an empty line on each link now and then, as long as `source` is being read.
    pub(super) fn during<R: Read>(&mut self, source: R) -> impl Read + use<'_, 'a, R> {
        KeepingAlive { source, idle: self, unchecked_bytes: 0 }
    }
}

struct KeepingAlive<'i, 'a, R> {
    source: R,
    idle: &'i mut Idle<'a>,
    /// What was read since the last look at the clock.
    unchecked_bytes: usize,
}

impl<R: Read> Read for KeepingAlive<'_, '_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.unchecked_bytes += count;
        if self.unchecked_bytes >= 1 << 16 {
            self.unchecked_bytes = 0;
            if self.idle.last_sent.elapsed() > Duration::from_secs(1) {
                self.idle.last_sent = Instant::now();
                // A link that has failed says so when it is read.
                let streams = self.idle.links.iter_mut().map(|link| link.stream.get_mut());
                streams.for_each(|stream| drop(stream.write_all(b"\n").and_then(|()| stream.flush())));
            }
        }
        Ok(count)
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")
}

/// Shows progress in steps: the RDB reader takes a few bytes at a time.
struct Shown<'a, R> {
    source: R,
    copy: &'a mut dyn Write,
    /// Why the copy could not be written.
    failure: Option<io::Error>,
    unshown_bytes: u64,
    bar: &'a indicatif::ProgressBar,
}

impl<R: Read> Read for Shown<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if let Err(error) = self.copy.write_all(&buffer[..count]) {
            return Err(self.failure.insert(error).kind().into());
        }
        self.unshown_bytes += count as u64;
        if self.unshown_bytes >= 1 << 16 {
            self.bar.inc(std::mem::take(&mut self.unshown_bytes));
        }
        Ok(count)
    }
}
