//! Copies a server that refuses `PSYNC`: its keys by `SCAN` and `DUMP`, and again those that
//! keyspace notifications name.
//!
//! Notifications can be lost, and some writes have none, such as `XACK` and `FLUSHDB`. So the copy
//! is only close to Redis, and is no state that Redis has had. A cutover compares and repairs all
//! keys while Redis is paused.

use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_rdb::position::Stage;
use kv_node_rdb::read::Payload;
use kv_node_resp::{Frame, encode_request};

use super::compare::{Comparer, Difference, Host, Scan, verdict};
use super::cutover::Migration;
use super::digest::{Depth, Knows};
use super::documents::{self, DOCUMENTS_AT_ONCE};
use super::error::Error;
use super::indexes::{self, Poller};
use super::load::{Keys, Loader, OnUnfit, Options};
use super::notices::Notices;
use super::shards::Primary;
use super::source::{Source, call_if_offered, databases_in_use, field};
use super::target::Target;
use super::{ImportArgs, reconnecting};
use crate::cli::print_line;

/// Few, because Redis holds their dumps until they are read.
const KEYS_AT_ONCE: usize = 100;
const IDLE_PAUSE: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Copier<'a> {
    source: &'a Source,
    loader: Loader,
    primaries: Vec<(Primary, Knows)>,
    notices: Option<Notices>,
    /// Whether the cluster may have keys of an earlier copy.
    has_copied: bool,
    may_flush: bool,
    copied_count: u64,
    /// When the connections were last used.
    pinged: Instant,
    /// What [`Copier::count_writes`] has said before the last drain.
    drained: Vec<Option<String>>,
    /// Copied again during this comparison.
    repaired: Option<Keys>,
    poller: Poller,
}

pub(super) fn dry_run(source: &Source, mut target: Option<Target>) -> Result<(), Error> {
    let limits = target.as_mut().map(Target::limits).transpose()?.unwrap_or_default();
    let mut copier = Copier::with(source, Loader::new(Options { limits, ..Options::default() }, None), false);
    indexes::check(source, &mut copier.loader)?;
    copier.connect()?;
    copier.copy_all()?;
    copier.loader.tally.keys_count = copier.copied_count;
    copier.loader.verdict()
}

impl<'a> Copier<'a> {
    /// Takes over from any other importer.
    pub(super) fn new(args: &ImportArgs, source: &'a Source, mut target: Target) -> Result<Copier<'a>, Error> {
        let require_room = |target: &mut Target| match target.stage {
            Stage::Copying { .. } => Ok(()),
            _ if args.flush => Ok(()),
            _ => target.require_empty("--flush removes them first"),
        };
        require_room(&mut target)?;
        let limits = target.limits()?;
        for mut primary in source.primaries()? {
            primary.check_slots()?;
            primary.client.call(&["SCAN", "0", "COUNT", "1"])?;
        }
        let lists_indexes = indexes::probe(source, !args.skip_unsupported)?;
        target.claim().and_then(|()| require_room(&mut target))?;
        let has_copied = matches!(target.stage, Stage::Copying { .. });
        if !has_copied {
            target.begin(true)?;
            target.stage = Stage::Copying { origins: Vec::new() };
            target.commit()?;
        }
        let on_unfit = if args.skip_unsupported { OnUnfit::List } else { OnUnfit::Stop };
        let loader = Loader::new(Options { limits, on_unfit, lists_indexes, ..Options::default() }, Some(target));
        Ok(Copier { may_flush: args.flush, ..Copier::with(source, loader, has_copied) })
    }

    fn with(source: &'a Source, loader: Loader, has_copied: bool) -> Copier<'a> {
        let (primaries, notices, copied_count, drained, repaired) = Default::default();
        Copier {
            source,
            loader,
            primaries,
            notices,
            has_copied,
            may_flush: false,
            copied_count,
            pinged: Instant::now(),
            drained,
            repaired,
            poller: Poller::default(),
        }
    }

    /// Copies, and follows changes for as long as that is possible.
    pub(super) fn run(&mut self) -> Result<(), Error> {
        reconnecting(|| {
            self.synchronize()?;
            let mut reported = (Instant::now(), None);
            while self.notices.is_some() {
                if reported.1.is_none()
                    || reported.0.elapsed() > REPORT_INTERVAL && reported.1 != Some(self.copied_count)
                {
                    print_line(format_args!("following notifications: {} keys copied", self.copied_count));
                    reported = (Instant::now(), Some(self.copied_count));
                }
                self.keep_up()?;
                sleep(IDLE_PAUSE);
            }
            Ok(())
        })?;
        print_line(
            "later writes are not copied. --cut-over brings the cluster up to date, and --finish ends the import as it is",
        );
        Ok(())
    }

    fn connect(&mut self) -> Result<(), Error> {
        let probe = |mut primary: Primary| Knows::of(&mut primary.client).map(|knows| (primary, knows));
        self.primaries = self.source.primaries()?.into_iter().map(probe).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Subscribes, and then copies all that the cluster lacks.
    fn synchronize(&mut self) -> Result<(), Error> {
        self.notices = None;
        self.notices = Notices::subscribe(self.source, &self.source.primaries()?)?;
        self.connect()?;
        self.require_same_origin()?;
        if std::mem::replace(&mut self.has_copied, true) {
            print_line("comparing all keys, and copying those that differ");
            Comparer::new(self.source).search(self)?;
        } else {
            print_line("copying all keys");
            self.copy_all()?;
        }
        self.copy_functions()?;
        indexes::copy(self.source, &mut self.loader)?;
        self.loader.target().commit()?;
        print_line(format_args!("copied {} keys", self.copied_count));
        Ok(())
    }

    /// Redis may have restarted without its data. Then the cluster has the only copy.
    fn require_same_origin(&mut self) -> Result<(), Error> {
        let mut present = Vec::new();
        for (Primary { client, .. }, _) in &mut self.primaries {
            let names = [("server", "run_id"), ("replication", "master_replid"), ("replication", "master_replid2")];
            let ids =
                names.iter().map(|(section, name)| field(client, section, name)).collect::<Result<Vec<_>, _>>()?;
            present
                .push(ids.into_iter().flatten().filter(|id| id.bytes().any(|digit| digit != b'0')).collect::<Vec<_>>());
        }
        let target = self.loader.target();
        let Stage::Copying { origins } = &mut target.stage else { unreachable!("it has begun") };
        let is_known =
            |before: &Vec<String>| before.is_empty() || present.iter().flatten().any(|id| before.contains(id));
        if !self.may_flush && !origins.iter().all(is_known) {
            return Err(Error::fatal(
                "Redis has restarted, or is not the server that was copied. The cluster keeps its data. --flush goes on \
                 with the keys that Redis has now, and --finish ends the import as it is",
            ));
        }
        *origins = present;
        target.commit()
    }

    fn copy_all(&mut self) -> Result<(), Error> {
        let mut reported = Instant::now();
        for shard in 0..self.primaries.len() {
            for (database, _) in databases_in_use(&mut self.primaries[shard].0.client)? {
                let mut scan = Scan::of(database);
                while !scan.has_ended {
                    let keys = scan.next(&mut self.primaries[shard].0.client)?;
                    self.copy(keys.into_iter().map(|key| (database, key)).collect())?;
                    if reported.elapsed() > REPORT_INTERVAL {
                        print_line(format_args!("at {} keys", self.copied_count));
                        reported = Instant::now();
                    }
                }
            }
        }
        Ok(())
    }

    fn copy_functions(&mut self) -> Result<(), Error> {
        let client = &mut self.primaries[0].0.client;
        let has_any =
            matches!(call_if_offered(client, &["FUNCTION", "LIST"])?, Some(Frame::Array(all)) if !all.is_empty());
        if has_any && let Some(Frame::Bulk(payload)) = call_if_offered(client, &["FUNCTION", "DUMP"])? {
            self.loader.database = 0;
            self.loader.command(vec!["FUNCTION".into(), "RESTORE".into(), payload])?;
        }
        Ok(())
    }

    /// Gives these keys the values that Redis has now.
    fn copy(&mut self, keys: Keys) -> Result<(), Error> {
        let keys: Vec<_> = keys.into_iter().collect();
        let mut unreadable = Vec::new();
        for chunk in keys.chunk_by(|one, next| one.0 == next.0).flat_map(|same| same.chunks(KEYS_AT_ONCE)) {
            self.loader.database = chunk[0].0;
            for (primary, knows) in &mut self.primaries {
                let own: Vec<&Bytes> = chunk.iter().map(|(_, key)| key).filter(|key| primary.has(key)).collect();
                if own.is_empty() {
                    continue;
                }
                let client = &mut primary.client;
                client.call(&["SELECT", &self.loader.database.to_string()])?;
                let mut encoded = Vec::new();
                for key in &own {
                    [knows.expiry_command(), knows.server.dump_command]
                        .iter()
                        .for_each(|name| encode_request(&[name.as_bytes(), key], &mut encoded));
                }
                client.send(&encoded)?;
                for key in own {
                    match (client.receive()?, client.receive()?) {
                        (Frame::Error(text), _) | (_, Frame::Error(text)) => return Err(client.refusal(&text).into()),
                        (_, Frame::Bulk(payload)) if Payload::is_unknown_document(&payload) => {
                            unreadable.push((self.loader.database, key.clone()));
                        }
                        (deadline, Frame::Bulk(payload)) => {
                            let deadline_ms =
                                Some(knows.deadline_ms(&deadline)).filter(|ms| ![0, u64::MAX].contains(ms));
                            self.loader.replace(key, deadline_ms, Some(&payload))?;
                            self.copied_count += 1;
                        }
                        _ => self.loader.replace(key, None, None)?,
                    }
                }
            }
        }
        self.copy_documents(&unreadable)
    }

    /// Gives these keys the documents that Redis has now, even if their dumps cannot be read.
    fn copy_documents(&mut self, keys: &[(u64, Bytes)]) -> Result<(), Error> {
        for chunk in keys.chunks(DOCUMENTS_AT_ONCE) {
            for (primary, knows) in &mut self.primaries {
                for document in documents::read(primary, *knows, chunk)? {
                    self.loader.replace_document(document)?;
                    self.copied_count += 1;
                }
            }
        }
        Ok(())
    }

    /// Figures that change with each write, as far as Redis shows any.
    fn count_writes(&self, primaries: &mut [Primary]) -> Result<Vec<Option<String>>, Error> {
        let mut counts = vec![self.notices.as_ref().map(|notices| notices.writes_count().to_string())];
        for primary in primaries {
            for name in ["rdb_changes_since_last_save", "rdb_last_save_time"] {
                counts.push(field(&mut primary.client, "persistence", name)?);
            }
        }
        Ok(counts)
    }
}

impl Host for Copier<'_> {
    fn target(&mut self) -> &mut Target {
        self.loader.target()
    }

    fn keep_up(&mut self) -> Result<(), Error> {
        if self.pinged.elapsed() > REPORT_INTERVAL {
            self.primaries.iter_mut().try_for_each(|(primary, _)| primary.client.call(&["PING"]).map(drop))?;
            let clients = self.primaries.iter_mut().map(|(primary, _)| &mut primary.client);
            self.poller.poll(clients, self.source, &mut self.loader)?;
            self.pinged = Instant::now();
        }
        let keys = self.notices.as_ref().map(Notices::take).transpose()?.unwrap_or_default();
        if keys.is_empty() {
            return self.loader.target().report();
        }
        self.copy(keys).and_then(|()| self.loader.target().commit())
    }

    fn repair(&mut self, differences: Vec<Difference>) -> Result<Vec<Difference>, Error> {
        if !differences.is_empty() {
            if let Some(repaired) = &mut self.repaired {
                repaired.extend(differences.iter().map(|one| one.key.clone()));
            }

            // The comparison reads the text of a document, so a copy of that text is equal.
            let (documents, others): (Vec<_>, Vec<_>) = differences.into_iter().partition(|one| one.is_in_document);
            self.copy_documents(&Vec::from_iter(documents.into_iter().map(|one| one.key)))?;
            self.copy(others.into_iter().map(|one| one.key).collect())?;
            self.loader.target().commit()?;
        }
        Ok(Vec::new())
    }
}

impl Migration for Copier<'_> {
    /// It compares all keys meanwhile.
    const PAUSE_TIME_MAX: Duration = Duration::MAX;

    fn target(&mut self) -> &mut Target {
        self.loader.target()
    }

    fn prepare(&mut self) -> Result<(), Error> {
        reconnecting(|| self.synchronize())
    }

    fn approach(&mut self) -> Result<(), Error> {
        self.keep_up()
    }

    fn drain(&mut self, primaries: &mut [Primary], _are_paused: bool) -> Result<bool, Error> {
        self.connect().and_then(|()| self.require_same_origin()).and_then(|()| self.keep_up())?;
        (self.drained, self.repaired) = (self.count_writes(primaries)?, Some(Keys::new()));
        let mut comparer = Comparer::new(self.source);
        let keys_count = comparer.search(self)?.keys_count;
        self.copy_functions().and_then(|()| self.loader.target().commit())?;
        indexes::copy(self.source, &mut self.loader)?;
        let repaired = self.repaired.take().unwrap_or_default();
        let mut differences = comparer.different(self, repaired, Depth::Whole)?;
        // The given connections have been idle meanwhile.
        if !self.is_drained(&mut self.source.primaries()?)? {
            return Ok(false);
        }
        let count = differences.len();
        differences.retain(|difference| !self.loader.skipped.contains(&difference.key));
        verdict(&differences)?;
        let skipped = if count > 0 { format!(", but for {count} that were skipped") } else { String::new() };
        print_line(format_args!("compared {keys_count} keys: both sides are equal{skipped}{}", comparer.caveat()));
        Ok(true)
    }

    fn is_drained(&mut self, primaries: &mut [Primary]) -> Result<bool, Error> {
        Ok(self.count_writes(primaries)? == self.drained)
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.loader.target().finish(false)
    }
}
