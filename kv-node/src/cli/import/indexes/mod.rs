//! Gives the cluster the search indexes of the source, and their aliases.
//!
//! A snapshot has them in a format that is private to the module. So they are read with `FT._LIST`,
//! `FT.INFO` and `FT.ALIASLIST`, at some time after the snapshot has begun. The stream then repeats
//! the [changes](change) since the snapshot. Each of those has its effect whatever the cluster has,
//! so both sides end up equal. A source without such a stream is [polled](Poller).

pub(super) mod change;
mod info;

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::Frame;

use self::change::{Change, why_unfit};
use super::error::Error;
use super::load::Loader;
use super::source::Source;
use super::target::Target;
use super::{reconnecting, shown};
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::{print_error, print_line};

const HIDDEN_ALIASES: &str = "warning: Redis does not answer FT.ALIASLIST, so the aliases that its search indexes have now \
    are not copied. If it has any, add them to the cluster with FT.ALIASADD";
/// Indexes that differ are compared again after these pauses. A running import may not have copied
/// them yet, because it polls some sources only every two seconds.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(2500)];

type Names = BTreeSet<Bytes>;
/// The index of each alias.
type Aliases = BTreeMap<Bytes, Bytes>;

/// The indexes of a source.
#[derive(Default)]
struct Indexes {
    /// The words of `FT.CREATE` after each name; `None` if the cluster cannot create the index.
    definitions: BTreeMap<Bytes, Option<Vec<Bytes>>>,
    aliases: Aliases,
    /// Whether the source has refused to name the aliases of an index.
    hides_aliases: bool,
    /// What does not fit.
    unfit: Vec<String>,
}

/// Returns whether the source lists its indexes. With `must_fit`, fails unless all of them fit.
pub(super) fn probe(source: &Source, must_fit: bool) -> Result<bool, Error> {
    let Some(indexes) = Indexes::of_source(source)? else { return Ok(false) };
    if must_fit && !indexes.unfit.is_empty() {
        let all = indexes.unfit.join("\n");
        return Err(Error::Fatal(format!("{all}; nothing was written. --skip-unsupported imports the rest")));
    }
    indexes.warn_of_hidden_aliases();
    Ok(true)
}

/// Counts the indexes for a dry run, and lists what does not fit.
pub(super) fn check(source: &Source, loader: &mut Loader) -> Result<(), Error> {
    let Some(indexes) = Indexes::of_source(source)? else { return Ok(()) };
    loader.options.lists_indexes = true;
    indexes.warn_of_hidden_aliases();
    indexes.report(loader)
}

/// Creates, replaces and drops indexes and aliases of the cluster, until it has those of the
/// source. It leaves an index alone if the source has one of that name that does not fit.
pub(super) fn copy(source: &Source, loader: &mut Loader) -> Result<(), Error> {
    if !loader.options.lists_indexes {
        return Ok(());
    }
    let indexes = reconnecting(|| Indexes::of_source(source))?;
    let indexes = indexes.ok_or_else(|| Error::fatal("Redis no longer answers FT._LIST"))?;
    indexes.report(loader)?;
    let target = loader.target();
    for (change, _) in indexes.differences(target)? {
        // An importer that another one has replaced stops here.
        target.commit()?;
        change.apply(target, false)?;
        if let Change::Drop { name, .. } = change {
            print_line(format_args!("dropped the search index {}, which Redis does not have", shown(&name)));
        }
    }
    Ok(())
}

/// Prints the indexes that differ, and fails if there are any. Those that do not fit do not count.
pub(super) fn compare(source: &Source, target: &mut Target) -> Result<(), Error> {
    let mut pauses = PAUSES.into_iter();
    let (indexes, differences) = loop {
        let Some(indexes) = reconnecting(|| Indexes::of_source(source))? else { return Ok(()) };
        let differences = indexes.differences(target)?;
        match pauses.next() {
            Some(pause) if !differences.is_empty() => sleep(pause),
            _ => break (indexes, differences),
        }
    };

    indexes.unfit.iter().for_each(|what| print_line(format_args!("does not fit: {what}")));
    for (change, how) in &differences {
        print_line(format_args!("{} {how}", change.subject()));
    }

    let has_aliases = differences.iter().any(|(change, _)| matches!(change, Change::Alias { .. }));
    match differences.len() {
        0 => Ok(()),
        count if has_aliases => Err(Error::Fatal(format!("{count} search indexes and aliases differ"))),
        count => Err(Error::Fatal(format!("{count} search indexes differ"))),
    }
}

/// Copies the indexes whenever the names on either side have changed. `FT.INFO` can be too slow
/// to ask all the time.
#[derive(Default)]
pub(super) struct Poller {
    /// The names of the source and of the cluster at the last copy.
    copied: Option<[Names; 2]>,
}

impl Poller {
    /// `clients` are connected to the primaries of the source.
    pub(super) fn poll<'a>(
        &mut self,
        clients: impl IntoIterator<Item = &'a mut Client>,
        source: &Source,
        loader: &mut Loader,
    ) -> Result<(), Error> {
        if !loader.options.lists_indexes {
            return Ok(());
        }
        let mut theirs = Names::new();
        for client in clients {
            // The client may have selected another database.
            let _refusal = call(client, &["SELECT".into(), "0".into()])?;
            theirs.extend(names(client)?.unwrap_or_default());
        }
        let ours = names_in_cluster(loader.target())?;
        if self.copied != Some([theirs.clone(), ours]) {
            copy(source, loader)?;
            self.copied = Some([theirs, names_in_cluster(loader.target())?]);
        }
        Ok(())
    }
}

impl Indexes {
    /// `None` if the source has no search, or does not permit `FT._LIST`.
    fn of_source(source: &Source) -> Result<Option<Indexes>, Error> {
        let mut indexes = Indexes::default();
        for mut primary in source.primaries()? {
            let client = &mut primary.client;
            let listed = match names(client)? {
                Ok(listed) => listed,
                Err(refusal) => {
                    if refusal.starts_with("NOPERM") {
                        print_error("warning: search indexes are left out, because the user may not run FT._LIST");
                    }
                    return Ok(None);
                }
            };
            for name in listed {
                if !indexes.definitions.contains_key(&name) {
                    indexes.add(client, name)?;
                }
            }
        }
        Ok(Some(indexes))
    }

    fn add(&mut self, client: &mut Client, name: Bytes) -> Result<(), Error> {
        let words = definition(client, &name)?;
        // It may have been dropped meanwhile.
        if words.is_err() && names(client)?.is_ok_and(|listed| !listed.contains(&name)) {
            return Ok(());
        }
        let unfit = match &words {
            Ok(words) => why_unfit(&name, words),
            Err(cause) => Some(format!("the search index {}: {cause}", shown(&name))),
        };
        if matches!(call(client, &["FT.SYNDUMP".into(), name.clone()])?, Ok(Frame::Array(all)) if !all.is_empty()) {
            self.unfit.push(format!("the synonyms of the search index {} are not supported", shown(&name)));
        }
        match aliases_of(client, &name)? {
            Some(aliases) => self.aliases.extend(aliases.into_iter().map(|alias| (alias, name.clone()))),
            None => self.hides_aliases = true,
        }
        self.definitions.insert(name, words.ok().filter(|_| unfit.is_none()));
        self.unfit.extend(unfit);
        Ok(())
    }

    fn warn_of_hidden_aliases(&self) {
        if self.hides_aliases {
            print_error(HIDDEN_ALIASES);
        }
    }

    fn report(&self, loader: &mut Loader) -> Result<(), Error> {
        loader.tally.indexes_count = self.definitions.values().flatten().count() as u64;
        self.unfit.iter().try_for_each(|what| loader.unfit(what.clone()))
    }

    /// The changes that the cluster needs, each with its reason.
    fn differences(&self, target: &mut Target) -> Result<Vec<(Change, &'static str)>, Error> {
        let present = names_in_cluster(target)?;
        let mut all = Vec::new();
        for name in present.iter().filter(|name| !self.definitions.contains_key(*name)) {
            all.push((Change::Drop { name: name.clone(), deletes_documents: false }, "is only in the cluster"));
        }
        for (name, words) in &self.definitions {
            let Some(words) = words else { continue };
            let create = Change::Create { name: name.clone(), words: words.clone() };
            if !present.contains(name) {
                all.push((create, "is only in Redis"));
            } else if target.retry_between_batches(|client| definition(client, name))?.as_ref() != Ok(words) {
                all.push((create, "has another definition"));
            }
        }

        if !self.hides_aliases {
            all.extend(self.alias_differences(&aliases_in_cluster(target)?, &present));
        }
        Ok(all)
    }

    /// An alias does not count if its index does not fit, unless the cluster has a substitute.
    fn alias_differences(&self, present: &Aliases, present_indexes: &Names) -> Vec<(Change, &'static str)> {
        let mut all = Vec::new();
        for alias in present.keys().filter(|alias| !self.aliases.contains_key(*alias)) {
            all.push((Change::Alias { alias: alias.clone(), index: None }, "is only in the cluster"));
        }
        for (alias, index) in &self.aliases {
            let has_index = self.definitions[index].is_some() || present_indexes.contains(index);
            let change = Change::Alias { alias: alias.clone(), index: Some(index.clone()) };
            match present.get(alias) {
                None if has_index => all.push((change, "is only in Redis")),
                Some(other) if other != index => all.push((change, "has another index")),
                _ => {}
            }
        }
        all
    }
}

/// The reply, or the text of an error that another attempt would get too.
fn call(client: &mut Client, request: &[Bytes]) -> Result<Result<Frame, String>, Error> {
    let error = match client.call(request) {
        Ok(reply) => return Ok(Ok(reply)),
        Err(error) => error,
    };
    let text = if let ClientError::Refused { text, .. } = &error { Some(text.clone()) } else { None };
    match (Error::from(error), text) {
        (Error::Fatal(_), Some(text)) => Ok(Err(text)),
        (error, _) => Err(error),
    }
}

/// The names of the indexes of a server, or its refusal.
fn names(client: &mut Client) -> Result<Result<Names, String>, Error> {
    match call(client, &["FT._LIST".into()])? {
        Ok(reply) => Ok(Ok(info::texts(&reply).ok_or_else(|| client.nonsense("not a reply to FT._LIST"))?)),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// A cluster that has no search yet has no indexes.
fn names_in_cluster(target: &mut Target) -> Result<Names, Error> {
    Ok(target.retry_between_batches(names)?.unwrap_or_default())
}

/// `None` if the server refuses to name them.
fn aliases_of(client: &mut Client, index: &Bytes) -> Result<Option<Names>, Error> {
    Ok(call(client, &["FT.ALIASLIST".into(), index.clone()])?.ok().and_then(|reply| info::texts(&reply)))
}

/// A cluster that has no aliases yet refuses the command.
fn aliases_in_cluster(target: &mut Target) -> Result<Aliases, Error> {
    let mut all = Aliases::new();
    for index in names_in_cluster(target)? {
        let aliases = target.retry_between_batches(|client| aliases_of(client, &index))?.unwrap_or_default();
        all.extend(aliases.into_iter().map(|alias| (alias, index.clone())));
    }
    Ok(all)
}

/// The words of `FT.CREATE` after the name, or why they are unknown.
fn definition(client: &mut Client, name: &Bytes) -> Result<Result<Vec<Bytes>, String>, Error> {
    let reply = call(client, &["FT.INFO".into(), name.clone()])?;
    Ok(reply.map_err(|refusal| format!("FT.INFO has failed: {refusal}")).and_then(|reply| info::words(&reply)))
}
