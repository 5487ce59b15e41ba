//! Follows a live Redis as its replica, and cuts over.
//!
//! The position in the cluster has the replication id and offset, and changes in the transaction
//! that applies the commands before it. So any importer can resume there, and applies each command
//! once.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::error::Error;
use super::link::{Link, Start};
use super::load::{Loader, OnUnfit, Options, Tally};
use super::position::Stage;
use super::source::{Source, is_primary, replication_offset};
use super::target::Target;
use super::{ImportArgs, compare};
use crate::cli::client::{Client, ClientError};
use crate::cli::{print_error, print_line};

const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A cutover pauses Redis when catching up takes no longer than this.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);
/// Redis stays paused after a cutover, so that a forgotten client waits instead of losing writes.
const PAUSE_MS: &str = "86400000";

struct Follower<'a> {
    args: &'a ImportArgs,
    source: &'a Source,
    loader: Loader,
}

/// The connections to one server.
struct Session {
    link: Link,
    /// For requests, which a link cannot make.
    control: Client,
}

pub(super) fn dry_run(source: &Source, mut target: Option<Target>) -> Result<(), Error> {
    let limits = target.as_mut().map(Target::limits).transpose()?.unwrap_or_default();
    let mut loader = Loader::new(Options { limits, ..Options::default() }, None);
    Link::open(source.find()?.1, None)?.0.load_snapshot(&mut loader)?;
    loader.verdict()
}

pub(super) fn run(args: &ImportArgs, source: &Source, mut target: Target) -> Result<(), Error> {
    let require_room = |target: &mut Target| match target.stage {
        Stage::Following { .. } => Ok(()),
        _ if args.flush => Ok(()),
        Stage::Releasing => Err(Error::fatal("a cutover was interrupted: complete it with kv-node import --finish")),
        _ => target.require_empty("--flush removes them first"),
    };
    // An importer that is running must not be stopped by one that cannot work.
    require_room(&mut target)?;
    let limits = target.limits()?;
    let (_, mut control) = source.find()?;
    if args.cut_over {
        require_primary(&mut control)?;
    }
    target.claim().and_then(|()| require_room(&mut target))?;
    let on_unfit = if args.skip_unsupported { OnUnfit::List } else { OnUnfit::Stop };
    let options = Options { limits, on_unfit, holds: true, merges: false };
    let mut follower = Follower { args, source, loader: Loader::new(options, Some(target)) };
    let mut last_cause = String::new();
    loop {
        let opened = follower.open().inspect(|_| last_cause.clear());
        match opened.and_then(|session| follower.follow(session)) {
            Ok(session) => return follower.cut_over(session),
            Err(Error::Temporary(cause)) => {
                if cause != last_cause {
                    print_error(format_args!("{cause}; reconnecting"));
                }
                last_cause = cause;
                sleep(RECONNECT_PAUSE);
            }
            Err(Error::TakenOver) if !args.cut_over => {
                print_line(Error::TakenOver);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
    }
}

fn require_primary(control: &mut Client) -> Result<(), Error> {
    match is_primary(control)? {
        true => Ok(()),
        false => Err(Error::Fatal(format!("{} is a replica: a cutover needs the primary", control.address()))),
    }
}

impl Follower<'_> {
    fn target(&mut self) -> &mut Target {
        self.loader.target.as_mut().expect("this is no dry run")
    }

    /// Connects, and loads a snapshot unless Redis can go on from the position.
    fn open(&mut self) -> Result<Session, Error> {
        let (server, client) = self.source.find()?;
        let (address, stage) = (client.address().to_owned(), self.target().stage.clone());
        let after = match &stage {
            Stage::Following { replication_id, offset, .. } => Some((&replication_id[..], *offset)),
            _ => None,
        };
        let resumes = after.is_some();
        let (mut link, start) = Link::open(client, after)?;
        self.target().stage = match (start, stage) {
            (Start::Continue { new_id }, Stage::Following { replication_id, offset, database }) => {
                print_line(format_args!("resuming from {address} at offset {offset}"));
                self.loader.database = database;
                Stage::Following { replication_id: new_id.unwrap_or(replication_id), offset, database }
            }
            (Start::Snapshot { id, offset }, _) if self.args.flush || !resumes => {
                print_line(format_args!("loading a snapshot of {address}"));
                (self.loader.tally, self.loader.database) = (Tally::default(), 0);
                self.target().begin(true)?;
                link.load_snapshot(&mut self.loader)?;
                print_line(format_args!("loaded {}", self.loader.tally));
                Stage::Following { replication_id: id, offset, database: self.loader.database }
            }
            // Redis may have restarted without its data. Then the cluster has the only copy.
            _ => {
                return Err(Error::Fatal(format!(
                    "{address} cannot resume the import: it has restarted, its repl-backlog-size is too small, or it was \
                     promoted with fewer writes than the cluster has. The cluster keeps its data. --flush starts \
                     over, and --finish ends the import as it is"
                )));
            }
        };
        self.target().commit()?;
        Ok(Session { link, control: self.source.connect(server)? })
    }

    /// Applies commands and reports the lag. Returns only to cut over.
    fn follow(&mut self, mut session: Session) -> Result<Session, Error> {
        let mut reported = None;
        loop {
            let (began, end) = (Instant::now(), replication_offset(&mut session.control)?);
            let now = (end.saturating_sub(self.offset()), self.loader.tally.commands_count);
            if reported.replace(now) != Some(now) {
                print_line(format_args!("following: lag {} bytes, {} commands applied", now.0, now.1));
            }
            while began.elapsed() < REPORT_INTERVAL {
                self.step(&mut session.link)?;
                if self.args.cut_over && self.offset() >= end && began.elapsed() <= CATCH_UP_TIME_MAX {
                    return Ok(session);
                }
            }
        }
    }

    /// Applies the commands that have arrived.
    fn step(&mut self, link: &mut Link) -> Result<(), Error> {
        let before = self.offset();
        link.receive()?;
        while let Some((command, bytes)) = link.next_command()? {
            self.loader.command(command)?;
            let selected = self.loader.database;
            if let Stage::Following { offset, database, .. } = &mut self.target().stage {
                (*offset, *database) = (*offset + bytes, selected);
            }
        }
        if self.offset() != before {
            self.target().commit()?;
        }
        link.acknowledge(self.offset())
    }

    fn offset(&mut self) -> u64 {
        if let Stage::Following { offset, .. } = self.target().stage { offset } else { 0 }
    }

    fn catch_up(&mut self, session: &mut Session) -> Result<(), Error> {
        let end = replication_offset(&mut session.control)?;
        while self.offset() < end {
            self.step(&mut session.link)?;
        }
        Ok(())
    }

    fn cut_over(&mut self, mut session: Session) -> Result<(), Error> {
        require_primary(&mut session.control)?;
        let is_paused = match session.control.call(&["CLIENT", "PAUSE", PAUSE_MS, "WRITE"]) {
            Ok(_) => true,
            Err(refusal @ ClientError::Refused { .. }) => {
                print_error(format_args!("cannot pause writes, so no client may write any more: {refusal}"));
                false
            }
            Err(error) => return Err(error.into()),
        };
        if is_paused {
            print_line("writes on Redis are paused for 24 hours, or until CLIENT UNPAUSE");
        }
        if let Err(error) = self.drain(session) {
            // The cutover that has taken over relies on the pause.
            let unpause = || Ok::<_, Error>(self.source.find()?.1.call(&["CLIENT", "UNPAUSE"])?);
            if is_paused && !matches!(error, Error::TakenOver) && unpause().is_ok() {
                print_line("Redis takes writes again");
            }
            return Err(Error::Fatal(format!("the cutover has failed: {error}")));
        }
        self.target().finish(true)?;
        print_line("the cutover is complete: point your clients at the cluster");
        Ok(())
    }

    /// Applies the last commands, and compares.
    fn drain(&mut self, mut session: Session) -> Result<(), Error> {
        self.catch_up(&mut session)?;
        if self.args.no_compare {
            return Ok(());
        }
        // Redis would drop a replica that is silent for so long.
        drop(session);
        let (source, commands_count) = (self.source, self.loader.tally.commands_count);
        compare::run(source, self.target())?;
        let mut session = self.open()?;
        self.catch_up(&mut session)?;
        if self.loader.tally.commands_count != commands_count {
            print_error("Redis has taken writes during the comparison. They are imported, but later ones are not");
        }
        Ok(())
    }
}
