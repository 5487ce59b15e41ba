//! The cluster that is imported into: batches that it applies exactly once.
//!
//! One batch is under way while the next one is gathered. Each names the position that it expects,
//! and the one that it leads to. After a failure, the stored position tells what to do:
//!
//! | stored position | the batch | |
//! |---|---|---|
//! | the next one | was applied | go on |
//! | the expected one | was not applied, or not yet | send it again: only one copy can apply |
//! | another one | | another importer has taken over |
//!
//! In a sharded cluster, each shard gets its part of every batch, and the position. The first shard
//! applies it before the others, so an importer that takes over stops the earlier one there.

use std::collections::BTreeMap;
use std::mem;
use std::ops::RangeInclusive;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_rdb::ops::PENDING_BYTES_MAX;
use kv_node_rdb::position::{Position, Stage};
use kv_node_resp::Frame;
use kv_server::unstable::command::hold_clock;
use kv_store::memory::EvictionPolicy;
use kv_store::unstable::memory::{SPACE_LIMITS_SETTING, SpaceLimit, SpaceLimits};
use kv_store::unstable::{Effect, OpExt};
use kv_store::{Op, Space};

use super::batch::{Answer, Batch, Command, Gathered, failure};
use super::error::Error;
use super::lane::{Lane, ask_position, by_slot};
use super::load::Limits;
use super::now_ms;
use super::source::{databases_in_use, field, number_of};
use crate::cli::print_error;
use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};

/// Batches grow while they are quick, and shrink before they come near the cluster's write timeout.
const BATCH_BYTES: RangeInclusive<usize> = 4 << 10..=1 << 20;
const BATCH_TIME_MAX: Duration = Duration::from_millis(500);
/// What an op or command counts beside its bytes.
const ITEM_BYTES: usize = 100;
/// How long a new importer waits until the earlier one has brought all shards to one position.
const ALIGNED_WITHIN: Duration = Duration::from_secs(5);
/// An importer without work shows so often that it runs.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Target {
    lanes: Vec<Lane>,
    /// Where everything that was added so far leads to. The next batch stores it.
    pub(super) stage: Stage,
    pub(super) lag_bytes: Option<u64>,
    /// So many of the next ops and commands are in the cluster already.
    pub(super) skipped_count: u64,
    last_sent: Instant,
    importer: u32,
    batches_count: u64,
    /// The size of what all lanes have gathered.
    gathered_bytes: usize,
    batch_bytes_max: usize,
    /// Whether `--skip-unsupported` was given.
    pub(super) skips_failures: bool,
}

impl Target {
    pub(super) fn connect(address: &str, access: &Access, skips_failures: bool) -> Result<Target, Error> {
        let mut target = Target {
            lanes: Lane::all(address, access)?,
            stage: Stage::None,
            lag_bytes: None,
            skipped_count: 0,
            last_sent: Instant::now(),
            importer: fastrand::u32(..),
            batches_count: 0,
            gathered_bytes: 0,
            batch_bytes_max: *BATCH_BYTES.start(),
            skips_failures,
        };
        target.learn_position(&["KV.IMPORTPOSITION"]).map(|()| target)
    }

    /// Stops any other importer, and learns how far it has come.
    pub(super) fn claim(&mut self) -> Result<(), Error> {
        let claim = ["KV.IMPORTPOSITION", "CLAIM"];
        self.learn_position(&claim)?;
        let (first, others) = self.lanes.split_first_mut().expect("a cluster has a shard");
        let is_aligned = |stored: &Bytes| stored.trim_ascii_end() == first.position.trim_ascii_end();
        let began = Instant::now();
        for lane in others {
            while !is_aligned(&lane.retry(|client| ask_position(client, &claim[..1]))?)
                && began.elapsed() < ALIGNED_WITHIN
            {
                sleep(RETRY_PAUSE);
            }
            lane.position = lane.retry(|client| ask_position(client, &claim))?;
            if !is_aligned(&lane.position) {
                self.stage = Stage::Failed;
            }
        }
        Ok(())
    }

    /// Does something that can be repeated, on whichever node of the first shard works.
    pub(super) fn retry<T>(&mut self, work: impl FnMut(&mut Client) -> Result<T, Error>) -> Result<T, Error> {
        self.lanes[0].retry(work)
    }

    pub(super) fn lanes(&mut self) -> &mut [Lane] {
        &mut self.lanes
    }

    /// Fails if the cluster evicts: the rest of a key that is evicted between two batches would
    /// create it anew.
    pub(super) fn limits(&mut self) -> Result<Limits, Error> {
        let mut setting = |name: &str| {
            self.retry(|client| match client.call(&["CONFIG", "GET", name]) {
                Ok(Frame::Array(stored)) => Ok(stored.into_iter().nth(1)),
                Ok(_) => Ok(None),
                Err(ClientError::Refused { text, .. }) if text.starts_with("NOPERM") => Ok(None),
                Err(error) => Err(error.into()),
            })
        };
        let databases_count = setting("databases")?.as_ref().and_then(number_of);
        let memory_bytes = setting("maxmemory")?.as_ref().and_then(number_of).filter(|bytes| *bytes > 0);
        let databases = match setting(SPACE_LIMITS_SETTING)? {
            Some(Frame::Bulk(text)) => SpaceLimits::decode(&text).unwrap_or_default(),
            _ => SpaceLimits::default(),
        };
        // `CONFIG GET` shows the policy of the selected database.
        let evicts = match databases.policy_of(Space::ZERO) {
            None => matches!(setting("maxmemory-policy")?, Some(Frame::Bulk(policy)) if policy != "noeviction"),
            Some(_) => {
                let policy = self.retry(|client| field(client, "memory", "maxmemory_policy_cluster"))?;
                policy.is_some_and(|policy| policy != "noeviction")
            }
        };

        if evicts && memory_bytes.is_some() {
            return Err(Error::fatal(
                "the cluster may evict keys during the import; nothing was written. Run CONFIG SET maxmemory-policy \
                 noeviction first, in a database without a policy of its own, and restore the policy afterwards",
            ));
        }
        let may_evict = |limit: &&SpaceLimit| {
            limit.bytes.or(memory_bytes).is_some()
                && limit.policy.map_or(evicts, |own| own != EvictionPolicy::NoEviction)
        };
        if let Some(SpaceLimit { space, .. }) = databases.all().iter().find(may_evict) {
            return Err(Error::Fatal(format!(
                "database {space} may evict keys during the import; nothing was written. Give it the policy noeviction \
                 first, and afterwards run CONFIG SET {SPACE_LIMITS_SETTING} {databases}"
            )));
        }

        let of_all_shards = |bytes: u64| bytes.saturating_mul(self.lanes.len() as u64);
        let own_limit = |limit: &SpaceLimit| Some((limit.space.get().into(), of_all_shards(limit.bytes?)));
        Ok(Limits {
            databases_count: databases_count.unwrap_or(Limits::default().databases_count),
            memory_bytes: memory_bytes.map(of_all_shards),
            database_bytes: databases.all().iter().filter_map(own_limit).collect(),
        })
    }

    /// Fails if the cluster has keys.
    pub(super) fn require_empty(&mut self, advice: &str) -> Result<(), Error> {
        let keys_count: u64 = self.databases()?.iter().map(|(_, keys_count)| keys_count).sum();
        let origin = if self.stage == Stage::None { "" } else { " and an unfinished import" };
        match keys_count {
            0 => Ok(()),
            _ => Err(Error::Fatal(format!("the cluster has {keys_count} keys{origin}; nothing was written. {advice}"))),
        }
    }

    /// Begins to load from the start. With `flushes`, all keys are removed first.
    pub(super) fn begin(&mut self, flushes: bool) -> Result<(), Error> {
        self.drop_gathered();
        (self.stage, self.skipped_count) = (Stage::Loading, 0);
        // The position is empty again after the import, so a late copy of the first batch can apply
        // then. It must not remove anything.
        self.commit()?;
        if flushes {
            self.add_op(Op::ClearAll.encode().expect("it has no limits"))?;
            self.commit()?;
        }
        Ok(())
    }

    /// Stops the clock of the cluster until the import ends, and returns its time.
    pub(super) fn hold_clock(&mut self) -> Result<u64, Error> {
        self.add_op(hold_clock().encode().expect("it is short"))?;
        self.commit()?;
        let time = |client: &mut Client| {
            let Frame::Array(time) = client.call(&["TIME"])? else { return Err(client.nonsense("no time").into()) };
            match time.iter().map(number_of).collect::<Vec<_>>()[..] {
                [Some(seconds), Some(micros)] => Ok(seconds * 1000 + micros / 1000),
                _ => Err(client.nonsense("no time").into()),
            }
        };
        self.lanes.iter_mut().try_fold(0, |latest, lane| Ok(latest.max(lane.retry(time)?)))
    }

    /// Adds one op or command that does no harm if a resumed import repeats it. The position does
    /// not count it, so it means the same as that of an importer that has left such items out.
    pub(super) fn add_uncounted(&mut self, add: impl FnOnce(&mut Target) -> Result<(), Error>) -> Result<(), Error> {
        if self.skipped_count == 0 {
            add(self)?;
            self.stage.items_count().into_iter().for_each(|count| *count -= 1);
        }
        Ok(())
    }

    /// Makes a change that cannot be part of a batch, after all that was added. A resumed import
    /// may repeat it, but no earlier one.
    pub(super) fn add_separate(&mut self, change: impl FnOnce(&mut Target) -> Result<(), Error>) -> Result<(), Error> {
        if self.skips_item() {
            return Ok(());
        }
        self.commit()?;
        change(self)?;
        self.stage.items_count().into_iter().for_each(|count| *count += 1);
        Ok(())
    }

    /// Like [`Target::retry`], in database 0, and also while a batch is under way.
    pub(super) fn retry_between_batches<T>(
        &mut self,
        mut work: impl FnMut(&mut Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.settle_all()?;
        self.retry(|client| {
            client.call(&["SELECT", "0"])?;
            work(client)
        })
    }

    /// Reports what the cluster has refused, which stops the import unless it skips such things.
    pub(super) fn skip_or_stop(&self, what: &str) -> Result<(), Error> {
        if !self.skips_failures {
            return Err(Error::unless_skipped(what));
        }
        print_error(what);
        Ok(())
    }

    pub(super) fn add_op(&mut self, op: Vec<u8>) -> Result<(), Error> {
        if self.skips_item() {
            return Ok(());
        }
        self.make_room(op.len(), self.lanes.iter().any(|lane| !lane.gathered.commands.is_empty()))?;
        match &mut self.lanes[..] {
            [only] => only.gathered.ops.push(op),
            all => {
                let key = key_of(&op);
                let lanes = all.iter_mut().filter(|lane| key.is_none_or(|key| lane.has(key)));
                lanes.for_each(|lane| lane.gathered.ops.push(op.clone()));
            }
        }
        self.stage.items_count().into_iter().for_each(|count| *count += 1);
        Ok(())
    }

    /// The last op stores so many bytes of pending entries. Half of their limit fills the largest
    /// batch.
    pub(super) fn count_pending(&mut self, bytes: usize) {
        if self.skipped_count == 0 {
            self.gathered_bytes += bytes.div_ceil(PENDING_BYTES_MAX / 2 / BATCH_BYTES.end());
        }
    }

    pub(super) fn add_command(&mut self, database: u64, command: Vec<Bytes>) -> Result<(), Error> {
        if self.skips_item() {
            return Ok(());
        }
        self.make_room(
            command.iter().map(Bytes::len).sum(),
            self.lanes.iter().any(|lane| !lane.gathered.ops.is_empty()),
        )?;
        let parts = if self.lanes[0].slots.is_some() { by_slot(command) } else { Ok(vec![(None, command)]) };
        if let Err(command) = &parts {
            self.skip_or_stop(&failure(command, "its keys are in several slots"))?;
        }
        for (key, mut words) in parts.into_iter().flatten() {
            let mut lanes =
                self.lanes.iter_mut().filter(|lane| key.as_ref().is_none_or(|key| lane.has(key))).peekable();
            while let Some(lane) = lanes.next() {
                let words = if lanes.peek().is_some() { words.clone() } else { mem::take(&mut words) };
                lane.gathered.commands.push(Command { database, words, before: self.stage.clone() });
            }
        }
        self.stage.items_count().into_iter().for_each(|count| *count += 1);
        Ok(())
    }

    fn skips_item(&mut self) -> bool {
        let skips = self.skipped_count > 0;
        self.skipped_count -= u64::from(skips);
        skips
    }

    /// Commits if it has been quiet for long, so that the cluster can tell it from one that is
    /// gone.
    pub(super) fn report(&mut self) -> Result<(), Error> {
        if self.last_sent.elapsed() > REPORT_INTERVAL { self.commit() } else { Ok(()) }
    }

    /// Whether another importer is known to have changed the position. It asks only once.
    pub(super) fn is_taken_over(&mut self) -> bool {
        let first = &mut self.lanes[0];
        let stored = first.client().and_then(|client| ask_position(client, &["KV.IMPORTPOSITION"]));
        first.sent.is_none() && stored.is_ok_and(|stored| stored != first.position)
    }

    /// Marks the import as one that must not be resumed.
    pub(super) fn abandon(&mut self) -> Result<(), Error> {
        self.drop_gathered();
        self.stage = Stage::Failed;
        self.commit()
    }

    /// Waits until the cluster has the stage, and all that was added.
    pub(super) fn commit(&mut self) -> Result<(), Error> {
        self.send()?;
        self.settle_all()
    }

    /// Ends the import, and its hold on the clock. With `releases`, expiry times that it has
    /// shifted are moved back first.
    pub(super) fn finish(&mut self, releases: bool) -> Result<(), Error> {
        self.commit()?;
        if releases {
            self.stage = Stage::Releasing;
            self.commit()?;
            for (database, _) in self.databases()? {
                (0..self.lanes.len()).try_for_each(|lane| self.release(lane, database))?;
            }
        }
        self.stage = Stage::None;
        self.commit()
    }

    fn release(&mut self, lane: usize, database: u64) -> Result<(), Error> {
        let mut request: [Bytes; 4] = ["KV.IMPORTHELD".into(), database.to_string().into(), Bytes::new(), "0".into()];
        loop {
            let reply = self.lanes[lane].retry(|client| Ok(client.call(&request)?))?;
            let step = if let Frame::Array(step) = &reply { &step[..] } else { &[] };
            let [Frame::Array(ops), next_key, Frame::Integer(cursor)] = step else {
                return Err(Error::fatal("unexpected reply to KV.IMPORTHELD"));
            };
            for op in ops {
                let Frame::Bulk(op) = op else { continue };
                self.add_op(op.to_vec())?;
            }
            if !ops.is_empty() {
                self.commit()?;
            }
            let Frame::Bulk(key) = next_key else { return Ok(()) };
            (request[2], request[3]) = (key.clone(), cursor.to_string().into());
        }
    }

    /// The databases that have keys, and how many.
    pub(super) fn databases(&mut self) -> Result<Vec<(u64, u64)>, Error> {
        // `INFO` shows what its node has applied. The read before it waits until that is all.
        let in_use =
            |client: &mut Client| ask_position(client, &["KV.IMPORTPOSITION"]).and_then(|_| databases_in_use(client));
        let mut all = BTreeMap::new();
        for lane in &mut self.lanes {
            lane.retry(in_use)?.into_iter().for_each(|(database, count)| *all.entry(database).or_default() += count);
        }
        Ok(all.into_iter().collect())
    }

    fn learn_position(&mut self, request: &[&str]) -> Result<(), Error> {
        self.lanes[0].position = self.retry(|client| ask_position(client, request))?;
        let unknown = || Error::fatal("another release of kv-node has begun an import: end it with that release");
        self.stage = Position::decode(&self.lanes[0].position).ok_or_else(unknown)?.stage;
        Ok(())
    }

    fn drop_gathered(&mut self) {
        self.lanes.iter_mut().for_each(|lane| lane.gathered = Gathered::default());
        self.gathered_bytes = 0;
    }

    fn position_at(&mut self, stage: Stage) -> Bytes {
        (self.batches_count, self.last_sent) = (self.batches_count + 1, Instant::now());
        let importer = self.importer;
        let batch = self.batches_count;
        let lag_bytes = self.lag_bytes;
        Position { importer, batch, stage, sent_ms: Some(now_ms()), lag_bytes }.encode()
    }

    fn make_room(&mut self, bytes: usize, has_other_kind: bool) -> Result<(), Error> {
        if has_other_kind || self.gathered_bytes > 0 && self.gathered_bytes + bytes > self.batch_bytes_max {
            self.send()?;
        }
        self.gathered_bytes += bytes + ITEM_BYTES;
        Ok(())
    }

    fn send(&mut self) -> Result<(), Error> {
        let next = self.position_at(self.stage.clone());
        let bytes = mem::take(&mut self.gathered_bytes);
        let batch = |lane: &mut Lane| {
            Batch::new(lane.position.clone(), next.clone(), Gathered { bytes, ..mem::take(&mut lane.gathered) })
        };
        let batches: Vec<Batch> = self.lanes.iter_mut().map(batch).collect();
        self.settle_all()?;
        for (lane, batch) in batches.into_iter().enumerate() {
            if lane == 1 {
                self.settle(0)?;
            }
            self.lanes[lane].post(batch);
        }
        Ok(())
    }

    fn settle_all(&mut self) -> Result<(), Error> {
        (0..self.lanes.len()).try_for_each(|lane| self.settle(lane))
    }

    /// Waits until the batch that is under way to a shard is applied.
    fn settle(&mut self, lane: usize) -> Result<(), Error> {
        let Some(batch) = self.lanes[lane].sent.take() else { return Ok(()) };
        let mut is_sent = self.lanes[lane].client.is_some();
        let began = Instant::now();
        let answer = self.lanes[lane].retry(|client| {
            if !mem::take(&mut is_sent) {
                match ask_position(client, &["KV.IMPORTPOSITION"])? {
                    stored if stored == batch.next => return Ok(Answer::Lost),
                    stored if stored == batch.expected => client.send(&batch.encoded)?,
                    _ => return Err(Error::TakenOver),
                }
            }
            batch.receive(client)
        })?;
        let failures = match answer {
            Answer::Applied(failures) => failures,
            Answer::Lost if batch.commands.is_empty() => Vec::new(),
            Answer::Lost => {
                print_error("a batch of commands was applied, but its replies are lost: one may have failed unnoticed");
                Vec::new()
            }
            Answer::Discarded(error) => {
                self.lanes[lane].client = None;
                return self.send_in_halves(lane, batch, &error);
            }
        };
        let fitting_bytes = match began.elapsed() {
            waited if waited > BATCH_TIME_MAX => batch.bytes.min(self.batch_bytes_max) / 2,
            waited if waited < BATCH_TIME_MAX / 4 => self.batch_bytes_max.max(2 * batch.bytes),
            _ => self.batch_bytes_max,
        };
        self.batch_bytes_max = fitting_bytes.clamp(*BATCH_BYTES.start(), *BATCH_BYTES.end());
        failures.into_iter().try_for_each(|what| self.fail(lane, what))
    }

    /// Applies a batch that the cluster has discarded. The size of a command does not tell how much
    /// it writes or replies, so a batch can exceed the limits of a transaction.
    fn send_in_halves(&mut self, lane: usize, batch: Batch, error: &str) -> Result<(), Error> {
        let Batch { expected, next, mut commands, bytes, .. } = batch;
        if let [Command { words, .. }] = &commands[..] {
            self.skip_or_stop(&failure(words, error))?;
            self.lanes[lane].post(Batch::new(expected, next, Gathered::default()));
            return self.settle(lane);
        }
        let rest = commands.split_off(commands.len() / 2);
        let middle = self.position_at(rest[0].before.clone());
        for (expected, next, commands) in [(expected, middle.clone(), commands), (middle, next, rest)] {
            self.lanes[lane].post(Batch::new(expected, next, Gathered { ops: Vec::new(), commands, bytes: bytes / 2 }));
            self.settle(lane)?;
        }
        Ok(())
    }

    /// The rest of the command's batch is applied, so the import must not be resumed unknowingly.
    fn fail(&mut self, lane: usize, what: String) -> Result<(), Error> {
        print_error(what);
        if self.skips_failures {
            return Ok(());
        }
        let failed = self.position_at(Stage::Failed);
        let expected = self.lanes[lane].position.clone();
        self.lanes[lane].post(Batch::new(expected, failed, Gathered::default()));
        self.settle(lane)?;
        Err(Error::fatal(
            "the import is incomplete: repeat it with --skip-unsupported. Add --flush, or, to keep the cluster's other \
             keys, run kv-node import --finish first and add --merge",
        ))
    }
}

/// The key of an op, unless it concerns all shards.
fn key_of(op: &[u8]) -> Option<&[u8]> {
    let mut key = None;
    Op::decode(op).ok()?.for_each_effect(&mut |effect| {
        if let Effect::Key(Space::ZERO, name, _) = effect {
            key = Some(name);
        }
    });
    key
}
