//! Passes the keys of a snapshot and the commands after it to the cluster, or only checks them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use bytes::Bytes;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use kv_node_rdb::held::Hold;
use kv_node_rdb::ops::{Builder, Unfit, data_bytes, is_for_idempotency, is_whole, pending_bytes_of};
use kv_node_rdb::read::{Item, Part, Payload, read_document, read_file};
use kv_node_resp::{Oversized, REQUEST_BYTES_MAX};
use kv_server::unstable::command::catalog;
use kv_store::Space;
use kv_store::memory::KEY_OVERHEAD_BYTES;

use super::documents::Document;
use super::error::Error;
use super::indexes::change::Change;
use super::parser::Parser;
use super::rewrite::json::JsonModule;
use super::rewrite::{Rewritten, is, is_removal, rewrite};
use super::sorter::Sorter;
use super::target::Target;
use super::{now_ms, shown};
use crate::cli::print_line;

/// Most lines about what does not fit, and about values that change.
const LISTED_COUNT_MAX: usize = 1000;
const UNREADABLE_INDEXES: &str = "the search indexes of the snapshot (module type ft_index0) cannot be read from RDB: \
    use --from with a user who may run FT._LIST and FT.INFO, or run FT.CREATE on the cluster afterwards";

/// The settings of a cluster that decide what fits.
#[derive(Clone)]
pub(super) struct Limits {
    pub(super) databases_count: u64,
    pub(super) memory_bytes: Option<u64>,
    /// The limits that databases have of their own.
    pub(super) database_bytes: BTreeMap<u64, u64>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { databases_count: 16, memory_bytes: None, database_bytes: BTreeMap::new() }
    }
}

/// What happens to a key or command that does not fit, and to a value that changes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum OnUnfit {
    /// It is listed, and then skipped or changed.
    #[default]
    List,
    /// It was listed before.
    Skip,
    Stop,
}

#[derive(Clone, Default)]
pub(super) struct Options {
    pub(super) limits: Limits,
    pub(super) on_unfit: OnUnfit,
    pub(super) hold: Hold,
    /// Whether the cluster may have the keys already.
    pub(super) merges: bool,
    /// Whether the source answers `FT._LIST`, so that its indexes are not needed from a snapshot.
    pub(super) lists_indexes: bool,
    /// Keys with an earlier expiry time count as expired. By default, it is the present time.
    pub(super) began_ms: Option<u64>,
}

/// Names of keys, each with its database.
pub(super) type Keys = BTreeSet<(u64, Bytes)>;

/// What was read so far.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) keys_count: u64,
    expired_count: u64,
    libraries_count: u64,
    pub(super) indexes_count: u64,
    pub(super) commands_count: u64,
    /// The part of them that Redis may have sent for an expiry or an eviction.
    pub(super) removals_count: u64,
    pub(super) unfit_count: u64,
    /// The values that the cluster cannot store exactly.
    changed_count: u64,
    /// A lower bound of what the keys of snapshots count against the memory limits, by database.
    memory_bytes: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub(super) struct Loader {
    pub(super) options: Options,
    /// `None` in a dry run.
    pub(super) target: Option<Target>,
    pub(super) tally: Tally,
    /// The database of the next command.
    pub(super) database: u64,
    /// What has run the next command, if that changes a JSON document.
    pub(super) json_module: JsonModule,
    /// The replication id and offset in the last snapshot.
    pub(super) stream_start: (Option<String>, Option<u64>),
    /// The key that is being read, unless it is skipped.
    key: Option<Builder>,
    /// Its database and its share of [`Tally::memory_bytes`]; `None` if it has expired.
    key_bytes: Option<(u64, u64)>,
    /// Counts the keys of snapshots, including those that are skipped.
    key_number: u64,
    /// The numbers of keys that do not fit. A merge needs them from the check of its file.
    pub(super) unfit_keys: BTreeSet<u64>,
    listed: BTreeSet<String>,
    /// The whole values of a snapshot that the target has not got yet.
    values: Sorter,
    parser: Option<Parser>,
    /// The keys that commands have named, if those are wanted.
    pub(super) changed: Option<Keys>,
    /// The keys whose dumps do not fit.
    pub(super) skipped: Keys,
    /// The keys and commands whose expiry times are postponed, until that is reported.
    postponed: Vec<String>,
}

impl Loader {
    pub(super) fn new(options: Options, target: Option<Target>) -> Loader {
        Loader { options, target, ..Loader::default() }
    }

    /// Loads an RDB file, and returns its length.
    pub(super) fn snapshot(&mut self, source: &mut dyn Read) -> Result<u64, Error> {
        let began_ms = self.options.began_ms.unwrap_or_else(now_ms);
        self.values = Sorter::default();
        let length = read_file(source, &mut |item| match item {
            Item::Key { database, name, deadline_ms } => {
                let is_expired = deadline_ms.is_some_and(|deadline_ms| deadline_ms <= began_ms);
                self.key_number += 1;
                // It must not replace a key of the cluster.
                if self.options.merges && (is_expired || self.unfit_keys.contains(&self.key_number)) {
                    return Ok(());
                }
                self.key_bytes = (!is_expired).then_some((database, name.len() as u64 + KEY_OVERHEAD_BYTES));
                self.begin_key(database, name, deadline_ms, self.options.merges)
            }
            Item::Part(part) if is_whole(&part) && self.target.is_some() && !self.options.merges => self.whole(part),
            Item::Part(part) => self.part(part),
            Item::KeyEnd => self.end_snapshot_key(),
            Item::Library(text) => {
                self.tally.libraries_count += 1;
                self.run(vec!["FUNCTION".into(), "LOAD".into(), "REPLACE".into(), Bytes::copy_from_slice(text)])
            }
            // Before Redis 7, a snapshot has the scripts that later commands call by name.
            Item::Property { name: b"lua", value } => {
                self.run(vec!["SCRIPT".into(), "LOAD".into(), Bytes::copy_from_slice(value)])
            }
            Item::Property { name: b"repl-stream-db", value } => {
                self.database = str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
                Ok(())
            }
            Item::Property { name: b"repl-id", value } => {
                self.stream_start.0 = str::from_utf8(value).ok().map(str::to_owned);
                Ok(())
            }
            Item::Property { name: b"repl-offset", value } => {
                self.stream_start.1 = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
                Ok(())
            }
            Item::Property { name: b"valkey-ver", .. } => {
                self.json_module = JsonModule::Valkey;
                Ok(())
            }
            Item::Property { name: b"redis-ver", value } if self.json_module != JsonModule::Valkey => {
                self.json_module = JsonModule::of_redis(&String::from_utf8_lossy(value));
                Ok(())
            }
            Item::Property { .. } => Ok(()),
            Item::Indexes if self.options.lists_indexes => Ok(()),
            Item::Indexes => self.unfit(UNREADABLE_INDEXES.to_owned()),
            Item::Unsupported(what) => self.unfit(format!("{what} is not supported")),
        })?;
        self.pass_on_values().map(|()| length)
    }

    /// Loads a command of an AOF or a replication stream. Returns whether it concerns data.
    pub(super) fn command(&mut self, command: Vec<Bytes>) -> Result<bool, Error> {
        self.tally.removals_count += u64::from(is_removal(&command[0]));
        for (key, number) in self.json_module.rounded_numbers(&command) {
            self.report_rounded(self.database, key, number)?;
        }

        match rewrite(command, now_ms(), self.options.hold, self.json_module) {
            Rewritten::Nothing => return Ok(false),
            Rewritten::Select(database) => {
                self.database = database;
                return Ok(false);
            }
            _ if self.database >= self.options.limits.databases_count => self.unfit_database(self.database)?,
            Rewritten::Commands(commands) => commands.into_iter().try_for_each(|command| self.run(command))?,
            Rewritten::Postponed(commands) => {
                let words: Vec<String> = commands[0].iter().take(2).map(|word| shown(word)).collect();
                self.note_postponed(format!("the command {}", words.join(" ")))?;
                commands.into_iter().try_for_each(|command| self.run(command))?;
            }
            Rewritten::Idempotency(command) => self.run_for_idempotency(command)?,
            Rewritten::Restore { key, deadline_ms, payload } => self.replace(&key, deadline_ms, Some(&payload))?,
            Rewritten::Index(change) => self.change_index(&change)?,
            Rewritten::Unfit(what) => self.unfit(what)?,
        }
        self.tally.commands_count += 1;
        self.report_postponed().map(|()| true)
    }

    /// Passes over a command that is too large to be read. `start` has its first words.
    pub(super) fn too_large(&mut self, start: &[Bytes], limit: Oversized) -> Result<(), Error> {
        // Messages are not data.
        if start.first().is_some_and(|name| is(name, "PUBLISH") || is(name, "SPUBLISH")) {
            return Ok(());
        }
        let name = if start.is_empty() { "a command" } else { "the command" };
        let words: Vec<String> = std::iter::once(name.to_owned()).chain(start.iter().map(|word| shown(word))).collect();
        let excess = match limit {
            Oversized::Argument { bytes } => format!("an argument of {bytes} bytes"),
            Oversized::Request => format!("more than {REQUEST_BYTES_MAX} bytes"),
            Oversized::Count { count } => format!("{count} arguments"),
        };
        self.unfit(format!("{} has {excess}", words.join(" ")))
    }

    /// Gives a key of the selected database the value in a `DUMP` payload, or removes it.
    pub(super) fn replace(
        &mut self,
        key: &[u8],
        deadline_ms: Option<u64>,
        payload: Option<&[u8]>,
    ) -> Result<(), Error> {
        self.replace_with((self.database, Bytes::copy_from_slice(key)), deadline_ms, |this| {
            let Some(payload) = payload else { return Ok(()) };
            let corrupt = || Error::Fatal(format!("the dump of key {} has a wrong checksum", shown(key)));
            let read = Payload::new(payload).ok_or_else(corrupt)?.read(&mut |part| this.part(part));
            // Reading it again would not help.
            read.map_err(|error| if let Error::Temporary(text) = error { Error::Fatal(text) } else { error })?;
            this.finish_key()
        })
    }

    /// Gives a key the document that Redis has returned for it.
    pub(super) fn replace_document(&mut self, document: Document) -> Result<(), Error> {
        self.replace_with(document.key, document.deadline_ms, |this| {
            read_document(&document.value.text, &mut |part| this.part(part))?;
            this.finish_key()
        })
    }

    /// Removes a key, and lets `fill` build its new value.
    fn replace_with(
        &mut self,
        key: (u64, Bytes),
        deadline_ms: Option<u64>,
        fill: impl FnOnce(&mut Loader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if let Some(changed) = &mut self.changed {
            changed.insert(key.clone());
        }

        self.begin_key(key.0, &key.1, deadline_ms, true)?;
        fill(self)?;
        if self.key.take().is_none() {
            self.skipped.insert(key);
        }
        Ok(())
    }

    pub(super) fn target(&mut self) -> &mut Target {
        self.target.as_mut().expect("this is no dry run")
    }

    /// Fails if the keys certainly exceed the memory limit.
    pub(super) fn check_memory(&self) -> Result<(), Error> {
        let Limits { memory_bytes, database_bytes, .. } = &self.options.limits;
        let needed = &self.tally.memory_bytes;
        let check = |keys: &str, bytes: u64, name: &str, limit_bytes: u64| match bytes > limit_bytes {
            true => Err(Error::Fatal(format!(
                "{keys} need at least {}, but {name} is {}; nothing was written",
                HumanBytes(bytes),
                HumanBytes(limit_bytes)
            ))),
            false => Ok(()),
        };

        for (database, limit_bytes) in database_bytes {
            let bytes = needed.get(database).copied().unwrap_or(0);
            check(
                &format!("the keys of database {database}"),
                bytes,
                "its limit in maxmemory-databases",
                *limit_bytes,
            )?;
        }
        check("the keys", needed.values().sum(), "the cluster's maxmemory", memory_bytes.unwrap_or(u64::MAX))
    }

    /// Says what a dry run has found, and fails unless all of it fits.
    pub(super) fn verdict(&self) -> Result<(), Error> {
        print_line(format_args!(
            "found {}; at least {} in memory",
            self.tally,
            HumanBytes(self.tally.memory_bytes.values().sum())
        ));
        self.check_memory()?;
        self.require_fit().inspect(|()| print_line("everything fits; nothing was written"))
    }

    pub(super) fn require_fit(&self) -> Result<(), Error> {
        match (self.tally.unfit_count, self.tally.changed_count) {
            (0, 0) => Ok(()),
            (count, 0) => Err(Error::Fatal(format!(
                "{count} items do not fit; nothing was written. --skip-unsupported imports the rest"
            ))),
            (0, count) => Err(Error::Fatal(format!(
                "{count} values would change; nothing was written. Change them in Redis first, or accept that with \
                 --skip-unsupported"
            ))),
            (unfit_count, changed_count) => Err(Error::Fatal(format!(
                "{unfit_count} items do not fit, and {changed_count} values would change; nothing was written. Change \
                 them in Redis first, or accept both with --skip-unsupported"
            ))),
        }
    }

    fn begin_key(&mut self, database: u64, name: &[u8], deadline_ms: Option<u64>, replaces: bool) -> Result<(), Error> {
        self.key = None;
        let number = u32::try_from(database).ok().filter(|_| database < self.options.limits.databases_count);
        let Some(space) = number.map(Space::new) else { return self.unfit_database(database) };
        self.key = Some(Builder::holding(space, name, deadline_ms, self.options.hold));
        if replaces { self.build(Builder::remove) } else { Ok(()) }
    }

    /// The whole value of a key of a snapshot, which no other op concerns.
    fn whole(&mut self, part: Part<'_>) -> Result<(), Error> {
        self.count_bytes(&part);
        let mut values = std::mem::take(&mut self.values);
        let built = self.build(|key| {
            key.add(part)?;
            let op = key.take_ops().next().expect("a whole value is one op");
            values.add(key.place(), op);
            Ok(())
        });
        self.values = values;
        if self.values.is_full() { built.and_then(|()| self.pass_on_values()) } else { built }
    }

    fn pass_on_values(&mut self) -> Result<(), Error> {
        let Some(target) = &mut self.target else { return Ok(()) };
        self.values.take().try_for_each(|op| target.add_op(op))
    }

    fn part(&mut self, part: Part<'_>) -> Result<(), Error> {
        let stored_bytes = match &part {
            Part::Piece(piece) if is_for_idempotency(piece) => return self.part_for_idempotency(part),
            Part::Piece(piece) => pending_bytes_of(piece),
            Part::Rounded(number) => {
                if let Some((space, name)) = self.key.as_ref().map(Builder::place) {
                    let name = name.to_vec();
                    self.report_rounded(space, &name, number)?;
                }
                return Ok(());
            }
            Part::Unsupported(_) => 0,
        };
        self.count_bytes(&part);
        self.build(|key| key.add(part))?;
        if let (Some(target), Some(_)) = (&mut self.target, &self.key) {
            target.count_pending(stored_bytes);
        }
        Ok(())
    }

    fn count_bytes(&mut self, part: &Part<'_>) {
        if let (Some((_, bytes)), Part::Piece(piece)) = (&mut self.key_bytes, part) {
            *bytes += data_bytes(piece) as u64;
        }
    }

    fn part_for_idempotency(&mut self, part: Part<'_>) -> Result<(), Error> {
        let mut op = None;
        self.build(|key| key.add(part).map(|()| op = key.take_ops().next()))?;
        match (op, &mut self.target) {
            (Some(op), Some(target)) => target.add_uncounted(|target| target.add_op(op)),
            _ => Ok(()),
        }
    }

    fn run_for_idempotency(&mut self, command: Vec<Bytes>) -> Result<(), Error> {
        match (self.admit(&command)?, &mut self.target) {
            (Some(database), Some(target)) => target.add_uncounted(|target| target.add_command(database, command)),
            _ => Ok(()),
        }
    }

    fn end_snapshot_key(&mut self) -> Result<(), Error> {
        self.finish_key()?;
        if self.key.take().is_some() {
            self.tally.keys_count += 1;
            self.tally.expired_count += u64::from(self.key_bytes.is_none());
            if let Some((database, bytes)) = self.key_bytes {
                *self.tally.memory_bytes.entry(database).or_default() += bytes;
            }
        }
        Ok(())
    }

    fn finish_key(&mut self) -> Result<(), Error> {
        if let Some((space, name)) = self.key.as_ref().filter(|key| key.is_postponed()).map(Builder::place) {
            let what = format!("key {} in database {space}", shown(name));
            self.note_postponed(what)?;
        }
        self.build(Builder::finish)
    }

    /// Takes a step with the key, and passes on the ops. A key that does not fit is removed again.
    fn build(&mut self, step: impl FnOnce(&mut Builder) -> Result<(), Unfit>) -> Result<(), Error> {
        let Some(key) = &mut self.key else { return Ok(()) };
        let Err(unfit) = step(key) else { return pass_on(key, self.target.as_mut()) };
        if key.remove().is_ok() {
            pass_on(key, self.target.as_mut())?;
        }
        let (space, name) = key.place();
        let what = format!("key {} in database {space}: {unfit}", shown(name));
        self.key = None;
        self.unfit_keys.insert(self.key_number);
        self.unfit(what)
    }

    fn run(&mut self, command: Vec<Bytes>) -> Result<(), Error> {
        match (self.admit(&command)?, &mut self.target) {
            (Some(database), Some(target)) => target.add_command(database, command),
            _ => Ok(()),
        }
    }

    fn change_index(&mut self, change: &Change) -> Result<(), Error> {
        let may_be_ahead = self.options.lists_indexes;
        match (change.why_unfit(self.database), &mut self.target) {
            (Some(what), _) => self.unfit(what),
            (None, Some(target)) => target.add_separate(|target| change.apply(target, may_be_ahead)),
            (None, None) => Ok(()),
        }
    }

    /// Checks a command, and notes its keys. Returns its database, unless it does not fit.
    fn admit(&mut self, command: &[Bytes]) -> Result<Option<u64>, Error> {
        let parser = self.parser.get_or_insert_with(|| Parser::new(self.options.limits.databases_count));
        if let Some(what) = parser.why_unfit(self.database, command) {
            return self.unfit(what).map(|()| None);
        }
        if let Some(changed) = &mut self.changed {
            let keys = catalog().resolve(command).keys().unwrap_or_default();
            changed.extend(keys.iter().map(|key| (self.database, Bytes::copy_from_slice(key))));
        }
        // Libraries and scripts come while any database is selected.
        Ok(Some(if self.database < self.options.limits.databases_count { self.database } else { 0 }))
    }

    fn report_rounded(&mut self, database: impl std::fmt::Display, key: &[u8], number: &str) -> Result<(), Error> {
        self.report_change(&format!(
            "loses digits: key {} in database {database}: the JSON number {} becomes the nearest double",
            shown(key),
            shown(number.as_bytes())
        ))
    }

    /// Expiry times are held only if commands follow. The check of a file learns that later.
    fn note_postponed(&mut self, what: String) -> Result<(), Error> {
        if self.postponed.len() < LISTED_COUNT_MAX {
            self.postponed.push(what);
        }
        if self.target.is_some() { self.report_postponed() } else { Ok(()) }
    }

    fn report_postponed(&mut self) -> Result<(), Error> {
        for what in std::mem::take(&mut self.postponed) {
            self.report_change(&format!("expires later: {what}: a time in the years 3084 to 3642 moves to their end"))?;
        }
        Ok(())
    }

    /// Reports a value that the cluster cannot store exactly.
    fn report_change(&mut self, change: &str) -> Result<(), Error> {
        self.tally.changed_count += 1;
        match self.options.on_unfit {
            OnUnfit::Stop => return Err(Error::unless_accepted(change)),
            OnUnfit::List if self.tally.changed_count <= LISTED_COUNT_MAX as u64 => print_line(change),
            OnUnfit::List | OnUnfit::Skip => {}
        }
        Ok(())
    }

    fn unfit_database(&mut self, database: u64) -> Result<(), Error> {
        let count = self.options.limits.databases_count;
        self.unfit(format!("database {database}: the cluster has only {count}; start its nodes with more --databases"))
    }

    pub(super) fn unfit(&mut self, what: String) -> Result<(), Error> {
        self.tally.unfit_count += 1;
        match self.options.on_unfit {
            OnUnfit::Stop => return Err(Error::unless_skipped(&what)),
            OnUnfit::List if self.listed.len() < LISTED_COUNT_MAX && !self.listed.contains(&what) => {
                print_line(format_args!("does not fit: {what}"));
                self.listed.insert(what);
            }
            OnUnfit::List | OnUnfit::Skip => {}
        }
        Ok(())
    }
}

fn pass_on(key: &mut Builder, mut target: Option<&mut Target>) -> Result<(), Error> {
    key.take_ops().try_for_each(|op| target.as_mut().map_or(Ok(()), |target| target.add_op(op)))
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.keys_count)?;
        if self.expired_count > 0 {
            write!(f, " ({} of them expired)", self.expired_count)?;
        }
        let others = [
            (self.libraries_count, "function libraries"),
            (self.indexes_count, "search indexes"),
            (self.commands_count, "commands"),
            (self.changed_count, "changed values"),
        ];
        others.iter().filter(|(count, _)| *count > 0).try_for_each(|(count, name)| write!(f, ", {count} {name}"))
    }
}

/// Shows how much has been read, if standard error is a terminal.
pub(super) fn progress_bar(doing: &'static str, total_bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match total_bytes {
        Some(bytes) => (ProgressBar::new(bytes), "{msg} {bar:40} {bytes} of {total_bytes}, {eta} left"),
        None => (ProgressBar::no_length(), "{msg} {bytes}"),
    };
    bar.with_style(ProgressStyle::with_template(template).expect("a valid template")).with_message(doing)
}
