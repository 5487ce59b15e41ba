//! Follows a live Redis as its replica, or each primary of a Redis Cluster.
//!
//! The position in the cluster has the replication ids and offsets, and changes in the transaction
//! that applies the commands before it. So any importer can resume there, and applies each command
//! once.

use std::io::sink;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_rdb::held::Hold;
use kv_node_rdb::position::{Replication, Stage, Stream};
use kv_node_resp::Recorded;

use super::backlog::{Backlog, Lag};
use super::digest::Knows;
use super::documents::{self, DOCUMENTS_AT_ONCE};
use super::error::Error;
use super::indexes::change::Change;
use super::indexes::{self, Poller};
use super::link::{Idle, Link, Start};
use super::load::{Keys, Loader, OnUnfit, Options, Tally};
use super::rewrite::is;
use super::rewrite::json::JsonModule;
use super::shards::{Primary, position_text};
use super::source::{Server, Source, field, replication_offset};
use super::spool::Spooled;
use super::target::Target;
use super::{ImportArgs, reconnecting};
use crate::cli::{print_error, print_line};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause when none of several shards has sent anything.
const IDLE_PAUSE: Duration = Duration::from_millis(2);
/// So often one process begins a load by itself, before it gives up.
const BEGINS_COUNT_MAX: u32 = 3;
/// How long the stream may take to reach the end of that of a paused primary.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);
/// Before this release, Redis replicates scripts and not their effects. Those may read the clock.
const REDIS_WITH_EFFECTS: u32 = 5;

pub(super) struct Follower<'a> {
    args: &'a ImportArgs,
    source: &'a Source,
    pub(super) loader: Loader,
    /// In the order of the streams. Empty while it is not connected.
    shards: Vec<Shard>,
    /// How often this process has begun the load that is unfinished. It may begin its own again.
    begins_count: u32,
    /// When it has last printed its lag, with that and the number of commands.
    reported: Option<(Instant, (Lag, u64))>,
    poller: Poller,
    /// The documents that [`Follower::copy_documents`] has replaced.
    pub(super) copied: Keys,
}

/// The connections to one server.
struct Shard {
    link: Link,
    /// For requests, which a link cannot make.
    primary: Primary,
    json_module: JsonModule,
}

pub(super) fn dry_run(source: &Source, mut target: Option<Target>) -> Result<(), Error> {
    let limits = target.as_mut().map(Target::limits).transpose()?.unwrap_or_default();
    let mut loader = Loader::new(Options { limits, ..Options::default() }, None);
    indexes::check(source, &mut loader)?;
    for primary in source.primaries()? {
        Link::open(primary.client, &source.psync_command, None)?.0.load_snapshot(
            &mut loader,
            &mut sink(),
            &mut Idle::of([]),
        )?;
    }
    loader.verdict()
}

impl<'a> Follower<'a> {
    /// Takes over from any other importer.
    pub(super) fn new(args: &'a ImportArgs, source: &'a Source, mut target: Target) -> Result<Follower<'a>, Error> {
        let require_room = |target: &mut Target| match target.stage {
            Stage::Replicating(_) => Ok(()),
            _ if args.flush => Ok(()),
            Stage::Releasing => {
                Err(Error::fatal("a cutover was interrupted: complete it with kv-node import --finish"))
            }
            _ => target.require_empty("--flush removes them first"),
        };
        // An importer that is running must not be stopped by one that cannot work.
        require_room(&mut target)?;
        let limits = target.limits()?;
        source.primaries()?.iter_mut().try_for_each(Primary::check_slots)?;
        let is_resumed = matches!(target.stage, Stage::Replicating(_));
        let lists_indexes = indexes::probe(source, !is_resumed && !args.skip_unsupported)?;
        target.claim().and_then(|()| require_room(&mut target))?;
        let on_unfit = if args.skip_unsupported { OnUnfit::List } else { OnUnfit::Stop };
        let loader = Loader::new(Options { limits, on_unfit, lists_indexes, ..Options::default() }, Some(target));
        Ok(Follower {
            args,
            source,
            loader,
            shards: Vec::new(),
            begins_count: 0,
            reported: None,
            poller: Poller::default(),
            copied: Keys::new(),
        })
    }

    /// Follows until it fails, or another importer takes over.
    pub(super) fn run(&mut self) -> Error {
        loop {
            if let Err(error) = self.connected(|this| this.report().and_then(|()| this.step(true))) {
                return error;
            }
        }
    }

    /// Applies what has arrived.
    pub(super) fn keep_up(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        while self.connected(|this| this.step(false))? && began.elapsed() < REPORT_INTERVAL {}
        Ok(())
    }

    /// Applies all that Redis has executed so far.
    pub(super) fn catch_up(&mut self) -> Result<(), Error> {
        self.connected(Follower::catch_up_once)
    }

    /// Applies all that these primaries have executed so far. It may be following their replicas.
    pub(super) fn drain(&mut self, primaries: &mut [Primary]) -> Result<(), Error> {
        let began = Instant::now();
        let mut ends = Vec::new();
        for (primary, stream) in primaries.iter_mut().zip(self.replication().streams.clone()) {
            ends.push(replication_offset(&mut primary.client)?);
            if field(&mut primary.client, "replication", "master_replid")?
                .is_some_and(|id| *id != *stream.replication_id)
            {
                return Err(Error::Fatal(format!(
                    "the import has followed another primary than {}",
                    primary.server.address
                )));
            }
        }
        while self.lag_bytes(&ends) > 0 {
            if began.elapsed() > DRAIN_TIME_MAX {
                return Err(Error::fatal("the last writes of Redis do not arrive"));
            }
            self.step(true)?;
        }
        Ok(())
    }

    fn catch_up_once(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        let ends = self.ends()?;
        while self.lag_bytes(&ends) > 0 {
            self.step(true)?;
            if began.elapsed() > REPORT_INTERVAL {
                self.report()?;
            }
        }
        Ok(())
    }

    /// Copies the definitions that the stream has not carried, such as one after a change by an
    /// alias that the cluster lacks. Those that do not fit were skipped before, or are still to
    /// come in the stream.
    pub(super) fn repair_indexes(&mut self) -> Result<(), Error> {
        let on_unfit = std::mem::replace(&mut self.loader.options.on_unfit, OnUnfit::List);
        let copied = indexes::copy(self.source, &mut self.loader);
        self.loader.options.on_unfit = on_unfit;
        copied
    }

    /// Replaces these documents by those of Redis, except the ones that commands have changed.
    ///
    /// A text is read at an unknown offset of the stream. If no command names its key until the
    /// import has passed that offset, it is also the value at the import's position. Otherwise the
    /// import would apply a command to a document that already has its effect.
    pub(super) fn copy_documents(&mut self, keys: &[(u64, Bytes)]) -> Result<(), Error> {
        for chunk in keys.chunks(DOCUMENTS_AT_ONCE) {
            let documents = self.connected(|this| {
                let mut all = Vec::new();
                for Shard { primary, .. } in &mut this.shards {
                    let knows = Knows::of(&mut primary.client)?;
                    all.extend(documents::read(primary, knows, chunk)?);
                }
                Ok(all)
            })?;
            self.catch_up()?;

            for document in documents {
                if self.loader.changed.as_ref().is_some_and(|changed| !changed.contains(&document.key)) {
                    self.copied.insert(document.key.clone());
                    self.loader.replace_document(document)?;
                }
            }
            self.loader.target().commit()?;
        }
        Ok(())
    }

    /// Ends the import.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        let releases = self.loader.options.hold == Hold::Shift;
        self.loader.target().finish(releases)
    }

    /// Does some work, and connects first if that is needed.
    fn connected<T>(&mut self, mut work: impl FnMut(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let done = reconnecting(|| {
            let opened = if self.shards.is_empty() { self.open() } else { Ok(()) };
            opened.and_then(|()| work(self)).inspect_err(|_| self.shards.clear())
        });
        if matches!(done, Err(Error::SlotsMoved)) {
            self.loader.target().abandon()?;
        }
        done
    }

    fn replication(&mut self) -> &mut Replication {
        match &mut self.loader.target().stage {
            Stage::Replicating(replication) => replication,
            other => unreachable!("it is connected, and the stage is {other:?}"),
        }
    }

    /// Connects, and loads the snapshots of the shards that cannot go on from the position.
    fn open(&mut self) -> Result<(), Error> {
        if let Some(obstacle) = self.resume(None)? {
            let is_replicating = matches!(self.loader.target().stage, Stage::Replicating(_));
            let may_begin = !is_replicating || self.args.flush || self.begins_count > 0;
            if !may_begin || self.begins_count == BEGINS_COUNT_MAX {
                return Err(obstacle);
            }
            if is_replicating {
                print_error("the import cannot be resumed, and starts over");
            }
            let first = self.begin()?;
            self.resume(Some(first))?.map_or(Ok(()), Err)?;
        }
        self.begins_count = 0;
        Ok(())
    }

    /// Removes all keys, once the first primary has promised a snapshot. Returns the link to it.
    fn begin(&mut self) -> Result<(Link, Start), Error> {
        let mut primaries = self.source.primaries()?;
        let first = self.open_link(&primaries[0].server, None)?;
        let version = field(&mut primaries[0].client, "server", "redis_version")?.unwrap_or_default();
        let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        (self.begins_count, self.loader.tally) = (self.begins_count + 1, Tally::default());
        let target = self.loader.target();
        target.begin(true)?;
        let clock_ms = if major >= Some(REDIS_WITH_EFFECTS) { Some(target.hold_clock()?) } else { None };
        let shards_count = primaries.len();
        let streams = Vec::new();
        target.stage = Stage::Replicating(Replication { clock_ms, shards_count, streams, items_count: None });
        target.commit().map(|()| first)
    }

    /// Goes on from the position, with this link to the `first` primary if there is one. Returns
    /// why that is impossible, if it is.
    fn resume(&mut self, mut first: Option<(Link, Start)>) -> Result<Option<Error>, Error> {
        self.shards.clear();
        let Stage::Replicating(stored) = self.loader.target().stage.clone() else {
            return Ok(Some(Error::fatal("the cluster has no import to resume")));
        };
        let primaries = self.source.primaries()?;
        let is_same = |(stream, primary): (&Stream, &Primary)| *stream.slots == position_text(&primary.slots);
        if primaries.len() != stored.shards_count || !stored.streams.iter().zip(&primaries).all(is_same) {
            return Ok(Some(Error::SlotsMoved));
        }
        self.loader.options.hold = stored.clock_ms.map_or(Hold::Shift, Hold::Clock);
        if let Some((items_count, stream)) = stored.items_count.zip(stored.streams.last()) {
            let spooled = self.args.spool.as_ref().map(|dir| Spooled::of(dir, stream)).filter(Spooled::exists);
            let Some(spooled) = spooled else {
                return Ok(Some(Error::fatal(
                    "the import was interrupted while it loaded a snapshot, of which it has no copy in --spool. --flush \
                     starts over",
                )));
            };
            print_line("resuming the load of the snapshot");
            self.loader.target().skipped_count = items_count;
            self.load(|loader, _| spooled.load(loader, &mut Idle::of([]))).and_then(|()| spooled.remove())?;
        }
        for primary in primaries {
            if let Some(obstacle) = self.open_shard(primary, first.take())? {
                return Ok(Some(obstacle));
            }
        }
        self.loader.target().commit().map(|()| None)
    }

    fn open_shard(&mut self, mut primary: Primary, opened: Option<(Link, Start)>) -> Result<Option<Error>, Error> {
        let is_kv = self.source.is_kv(&mut primary.client)?;
        let json_module = if is_kv { JsonModule::Redis8 } else { JsonModule::of_server(&mut primary.client)? };
        let number = self.shards.len();
        let address = &primary.server.address;
        let stream = self.replication().streams.get(number).cloned();
        let after = stream.as_ref().map(|stream| (&stream.replication_id[..], stream.offset));
        let open = || self.open_link(&primary.server, after);
        let (mut link, start) = opened.map_or_else(open, Ok)?;
        match (start, stream) {
            (Start::Continue { new_id }, Some(stream)) => {
                print_line(format_args!("resuming from {address} at offset {}", stream.offset));
                self.replication().streams[number].replication_id = new_id.map_or(stream.replication_id, Into::into);
            }
            (Start::Snapshot { id, offset }, None) => {
                print_line(format_args!("loading a snapshot of {address}"));
                // The snapshot is older than these definitions, so the stream misses no change.
                indexes::copy(self.source, &mut self.loader)?;
                let slots = position_text(&primary.slots).into();
                self.load_snapshot(&mut link, Stream { slots, replication_id: id.into(), offset, database: 0 })?;
            }
            // Redis may have restarted without its data. Then the cluster has the only copy.
            _ => {
                return Ok(Some(Error::Fatal(format!(
                    "{address} cannot resume the import: it has restarted, its repl-backlog-size is too small, or it was \
                     promoted with fewer writes than the cluster has. The cluster keeps its data. --flush starts \
                     over, and --finish ends the import as it is"
                ))));
            }
        }
        self.shards.push(Shard { link, primary, json_module });
        // The streams of earlier shards wait during the snapshot of the next one.
        if self.replication().streams.len() < self.replication().shards_count {
            self.catch_up_once()?;
        }
        Ok(None)
    }

    fn open_link(&self, server: &Server, after: Option<(&str, u64)>) -> Result<(Link, Start), Error> {
        let mut client = self.source.connect(server)?;
        let backlog = if self.source.is_kv(&mut client)? { Some(Backlog::announce(&mut client)?) } else { None };
        let (mut link, start) = Link::open(client, &self.source.psync_command, after)?;
        link.backlog = backlog;
        Ok((link, start))
    }

    fn load_snapshot(&mut self, link: &mut Link, stream: Stream) -> Result<(), Error> {
        let spooled = self.args.spool.as_ref().map(|dir| Spooled::of(dir, &stream));
        if let Some(spooled) = &spooled {
            spooled.write(link, self.loader.options.clone(), &mut Idle::of(links_of(&mut self.shards)))?;
        }
        let replication = self.replication();
        replication.streams.push(stream);
        replication.items_count = Some(0);
        let Some(spooled) = spooled else {
            return self
                .load(|loader, earlier| link.load_snapshot(loader, &mut sink(), &mut Idle::of(links_of(earlier))));
        };
        self.load(|loader, earlier| spooled.load(loader, &mut Idle::of(links_of(earlier).chain([link]))))?;
        spooled.remove()
    }

    /// Loads the snapshot of the last stream. `read` also gets the earlier shards.
    fn load(&mut self, read: impl FnOnce(&mut Loader, &mut [Shard]) -> Result<(), Error>) -> Result<(), Error> {
        self.loader.database = 0;
        read(&mut self.loader, &mut self.shards)?;
        print_line(format_args!("loaded {}", self.loader.tally));
        let database = self.loader.database;
        let (id, offset) = std::mem::take(&mut self.loader.stream_start);
        let replication = self.replication();
        let stream = replication.streams.last_mut().expect("it has begun");
        stream.database = database;
        if stream.replication_id.is_empty() {
            let (id, offset) = id.zip(offset).ok_or_else(|| Error::fatal("a renamed PSYNC needs Redis 4 or later"))?;
            (stream.replication_id, stream.offset) = (id.into(), offset);
        }
        replication.items_count = None;
        self.loader.target().commit()
    }

    /// Prints the lag now and then.
    fn report(&mut self) -> Result<(), Error> {
        if self.reported.is_some_and(|(at, _)| at.elapsed() < REPORT_INTERVAL) {
            return Ok(());
        }
        // The stream of a kv has no definitions.
        if let [Shard { link: Link { backlog: Some(_), .. }, primary, .. }] = &mut self.shards[..] {
            self.poller.poll([&mut primary.client], self.source, &mut self.loader)?;
        }
        let measured_at = Instant::now();
        let Some(lag) = self.lag()? else { return Ok(()) };
        let commands_count = self.loader.tally.commands_count;
        let now = (lag, commands_count);
        if self.reported.replace((measured_at, now)).is_none_or(|(_, before)| before != now) {
            let entries = lag.entries_count.map(|count| format!(", {count} log entries behind")).unwrap_or_default();
            print_line(format_args!("following: lag {} bytes, {commands_count} commands applied{entries}", lag.bytes));
            self.loader.target().lag_bytes = Some(lag.bytes);
            self.loader.target().commit()?;
        }
        Ok(())
    }

    /// `None` while the source does not know it.
    fn lag(&mut self) -> Result<Option<Lag>, Error> {
        if let [Shard { link, primary, .. }] = &mut self.shards[..]
            && let Some(backlog) = &mut link.backlog
        {
            return backlog.measure(&mut primary.client);
        }
        let ends = self.ends()?;
        Ok(Some(Lag { bytes: self.lag_bytes(&ends), entries_count: None }))
    }

    /// The ends of the replication streams, up to which no slot has moved.
    fn ends(&mut self) -> Result<Vec<u64>, Error> {
        let end = |Shard { primary, .. }: &mut Shard| {
            replication_offset(&mut primary.client).and_then(|end| primary.check_slots().map(|()| end))
        };
        self.shards.iter_mut().map(end).collect()
    }

    fn lag_bytes(&mut self, ends: &[u64]) -> u64 {
        ends.iter().zip(&self.replication().streams).map(|(end, stream)| end.saturating_sub(stream.offset)).sum()
    }

    /// Applies the commands that have arrived, and returns whether more wait. If it `waits`,
    /// it waits a moment for some.
    fn step(&mut self, waits: bool) -> Result<bool, Error> {
        let count = self.shards.len();
        let mut has_any = false;
        let mut has_more = false;
        let is_sharded = !self.replication().streams[0].slots.is_empty();
        for number in 0..count {
            has_more |= self.shards[number].link.receive(waits && count == 1)?;
            self.loader.database = self.replication().streams[number].database;
            self.loader.json_module = self.shards[number].json_module;
            while let Some((recorded, bytes)) = self.shards[number].link.next_command()? {
                if let (true, Recorded::Command(words) | Recorded::TooLarge { start: words, .. }) =
                    (is_sharded, &recorded)
                {
                    self.check_for_one_shard(words)?;
                }
                match recorded {
                    Recorded::Command(command) => _ = self.loader.command(command)?,
                    Recorded::TooLarge { start, limit } => self.loader.too_large(&start, limit)?,
                }
                let database = self.loader.database;
                let stream = &mut self.replication().streams[number];
                (stream.offset, stream.database, has_any) = (stream.offset + bytes, database, true);
            }
        }
        if has_any { self.loader.target().commit() } else { self.loader.target().report() }?;
        for number in 0..count {
            let offset = self.replication().streams[number].offset;
            self.shards[number].link.acknowledge(offset)?;
        }
        if waits && count > 1 && !has_any {
            sleep(IDLE_PAUSE);
        }
        Ok(has_more)
    }

    /// Refuses the commands that would also affect the keys of other shards, or that move slots.
    fn check_for_one_shard(&mut self, command: &[Bytes]) -> Result<(), Error> {
        let is_any = |names: &[&str]| command.first().is_some_and(|first| names.iter().any(|name| is(first, name)));
        if is_any(&["RESTORE-ASKING", "TRIMSLOTS", "CLUSTER"]) {
            return Err(Error::SlotsMoved);
        }
        if is_any(&["FLUSHALL", "FLUSHDB", "SFLUSH"]) && self.replication().shards_count > 1 {
            self.loader.target().abandon()?;
            return Err(Error::fatal("a shard of the Redis Cluster was flushed: start the import over with --flush"));
        }
        let deletes_documents = matches!(Change::of(command), Some(Change::Drop { deletes_documents: true, .. }));
        if deletes_documents && self.replication().shards_count > 1 {
            self.loader.target().abandon()?;
            return Err(Error::fatal(
                "a shard of the Redis Cluster has dropped an index with its documents: start the import over with \
                 --flush",
            ));
        }
        Ok(())
    }
}

fn links_of(shards: &mut [Shard]) -> impl Iterator<Item = &mut Link> {
    shards.iter_mut().map(|shard| &mut shard.link)
}
