//! Compares the keys of Redis and the cluster, also while the import follows.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_rdb::fetch::Scope;
use kv_node_resp::Frame;

use super::digest::{Depth, Digest, Knows, absent, digests};
use super::documents::{self, DOCUMENTS_AT_ONCE};
use super::error::Error;
use super::load::Keys;
use super::shards::Primary;
use super::source::{Source, databases_in_use};
use super::target::Target;
use super::{indexes, now_ms, reconnecting, shown};
use crate::cli::print_line;
use crate::cli::remote::client::Client;

const KEYS_AT_ONCE: usize = 500;
/// The search ends after so many keys that differ, and so many of them are printed.
const DIFFERENT_COUNT_MAX: usize = 100_000;
const LISTED_COUNT_MAX: usize = 100;
/// A key that differs may just have been written, so it is compared again after these pauses.
const PAUSES: [Duration; 3] = [Duration::from_millis(50), Duration::from_millis(250), Duration::from_secs(1)];
/// Keys and fields that expire so soon count as absent: the two sides are not read at one moment.
const EXPIRY_MARGIN_MS: u64 = 2000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The import in which a comparison runs.
pub(super) trait Host {
    fn target(&mut self) -> &mut Target;

    /// Does its own work, between two steps of the comparison.
    fn keep_up(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// Whether it will have this key compared again anyway.
    fn is_changed(&self, _key: &(u64, Bytes)) -> bool {
        false
    }

    /// Before Redis 7, the stream has TTLs and not expiry times, so those of the cluster are late
    /// by the lag. Returns whether it sets this one.
    fn correct_expiry(&mut self, _key: &(u64, Bytes), _deadline_ms: u64) -> Result<bool, Error> {
        Ok(false)
    }

    /// Takes keys that differ. Returns those that it has not repaired.
    fn repair(&mut self, differences: Vec<Difference>) -> Result<Vec<Difference>, Error> {
        Ok(differences)
    }
}

impl Host for Target {
    fn target(&mut self) -> &mut Target {
        self
    }
}

/// A shard of either side.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Cluster(usize),
    Redis(usize),
}

pub(super) struct Difference {
    /// With its database.
    pub(super) key: (u64, Bytes),
    how: &'static str,
    /// Whether both sides have a JSON document, and these differ.
    pub(super) is_in_document: bool,
}

/// The result of a comparison of all keys.
pub(super) struct Search {
    pub(super) keys_count: u64,
    pub(super) differences: Vec<Difference>,
    /// Not if too many keys differ.
    pub(super) is_complete: bool,
}

pub(super) struct Comparer<'a> {
    source: &'a Source,
    /// Empty while it is not connected.
    primaries: Vec<(Primary, Knows)>,
    /// The keys whose last comparison has left out their elements.
    measured: Keys,
    /// The documents whose numbers had more digits in Redis at their last comparison.
    rounded: Keys,
}

/// Prints the keys and search indexes that differ, and fails if there are any.
pub(super) fn run(source: &Source, target: &mut Target) -> Result<(), Error> {
    source.primaries()?;
    let mut comparer = Comparer::new(source);
    let Search { keys_count, mut differences, is_complete } = comparer.search(target)?;
    // Keys that turn out equal must not hide that the search has ended early.
    for pause in PAUSES.into_iter().filter(|_| is_complete) {
        if !differences.is_empty() {
            sleep(pause);
            differences =
                comparer.different(target, differences.into_iter().map(|one| one.key).collect(), Depth::Whole)?;
        }
    }
    let of_indexes = indexes::compare(source, target);
    verdict(&differences).and(of_indexes)?;
    print_line(format_args!("compared {keys_count} keys: both sides are equal{}", comparer.caveat()));
    Ok(())
}

/// Prints differences, and fails if there are any.
pub(super) fn verdict(differences: &[Difference]) -> Result<(), Error> {
    for Difference { key: (database, key), how, .. } in differences.iter().take(LISTED_COUNT_MAX) {
        print_line(format_args!("key {} in database {database} {how}", shown(key)));
    }
    match differences.len() {
        0 => Ok(()),
        count @ DIFFERENT_COUNT_MAX.. => Err(Error::Fatal(format!("at least {count} keys differ"))),
        count => Err(Error::Fatal(format!("{count} keys differ"))),
    }
}

impl<'a> Comparer<'a> {
    pub(super) fn new(source: &'a Source) -> Comparer<'a> {
        Comparer { source, primaries: Vec::new(), measured: Keys::new(), rounded: Keys::new() }
    }

    /// What has to be added to "equal".
    pub(super) fn caveat(&self) -> String {
        let mut caveat = String::new();
        if let count @ 1.. = self.measured.len() {
            caveat += &format!(
                ". Of {count} large keys that were written meanwhile, only type, length and TTL were compared"
            );
        }
        if let count @ 1.. = self.rounded.len() {
            caveat += &format!(". {count} JSON documents have numbers that are rounded in the cluster");
        }
        caveat
    }

    pub(super) fn search(&mut self, host: &mut dyn Host) -> Result<Search, Error> {
        let in_use =
            |all: &mut [(Primary, Knows)]| all.iter_mut().map(|(one, _)| databases_in_use(&mut one.client)).collect();
        let theirs: Vec<Vec<(u64, u64)>> = self.on_redis(in_use)?;
        let total_count: u64 = theirs.iter().flatten().map(|(_, keys_count)| keys_count).sum();
        let mut search = Search { keys_count: 0, differences: Vec::new(), is_complete: true };
        let mut shown_at = Instant::now();
        let of_shards = theirs.iter().enumerate();
        let mut sides: BTreeSet<_> =
            of_shards.flat_map(|(shard, all)| all.iter().map(move |one| (Side::Redis(shard), one.0))).collect();
        for (database, _) in host.target().databases()? {
            sides.extend((0..host.target().lanes().len()).map(|lane| (Side::Cluster(lane), database)));
        }
        // The cluster comes last.
        for (side, database) in sides.into_iter().rev() {
            let mut scan = Scan::of(database);
            while !scan.has_ended {
                let keys = match side {
                    Side::Redis(shard) => self.on_redis(|all| scan.next(&mut all[shard].0.client))?,
                    Side::Cluster(lane) => self.only_in_cluster(host, lane, &mut scan)?,
                };
                search.keys_count += if matches!(side, Side::Redis(_)) { keys.len() as u64 } else { 0 };
                let mut found =
                    self.different(host, keys.into_iter().map(|key| (database, key)).collect(), Depth::Whole)?;
                found.retain(|difference| !host.is_changed(&difference.key));
                search.differences.extend(host.repair(found)?);
                if search.differences.len() >= DIFFERENT_COUNT_MAX {
                    return Ok(Search { is_complete: false, ..search });
                }
                if shown_at.elapsed() > PROGRESS_INTERVAL {
                    print_line(format_args!("at {} of about {total_count} keys", search.keys_count));
                    shown_at = Instant::now();
                }
            }
        }
        search.differences.sort_by(|one, other| one.key.cmp(&other.key));
        search.differences.dedup_by(|one, other| one.key == other.key);
        Ok(search)
    }

    /// Those of the cluster's next keys that Redis does not have.
    fn only_in_cluster(&mut self, host: &mut dyn Host, lane: usize, scan: &mut Scan) -> Result<Vec<Bytes>, Error> {
        let keys = host.target().lanes()[lane].retry(|client| scan.next(client))?;
        host.keep_up()?;
        self.on_redis(|all| {
            let mut found = Vec::new();
            for (primary, _) in all {
                let own: Vec<Bytes> = keys.iter().filter(|key| primary.has(key)).cloned().collect();
                found.extend(absent(&mut primary.client, scan.database, own)?);
            }
            Ok(found)
        })
    }

    /// Those of these keys that differ.
    pub(super) fn different(
        &mut self,
        host: &mut dyn Host,
        keys: Keys,
        depth: Depth,
    ) -> Result<Vec<Difference>, Error> {
        let keys: Vec<_> = keys.into_iter().collect();
        let mut found = Vec::new();
        for chunk in keys.chunk_by(|one, next| one.0 == next.0).flat_map(|same| same.chunks(KEYS_AT_ONCE)) {
            let database = chunk[0].0;
            let horizon_ms = now_ms() + EXPIRY_MARGIN_MS;
            let names: Vec<Bytes> = chunk.iter().map(|(_, name)| name.clone()).collect();
            let scope = Scope { depth, horizon_ms };
            let mut theirs = self.on_redis(|all| {
                let mut theirs = BTreeMap::new();
                for (primary, knows) in all {
                    let own: Vec<Bytes> = names.iter().filter(|name| primary.has(name)).cloned().collect();
                    let digests = digests(&mut primary.client, *knows, (database, &own), scope)?;
                    theirs.extend(own.into_iter().zip(digests));
                }
                Ok(theirs)
            })?;
            let mut ours = BTreeMap::new();
            for lane in host.target().lanes() {
                let own: Vec<Bytes> = names.iter().filter(|name| lane.has(name)).cloned().collect();
                let digests = lane.retry(|client| digests(client, Knows::of_cluster(), (database, &own), scope))?;
                ours.extend(own.into_iter().zip(digests));
            }

            // A digest cannot tell a number from the short form in which Redis shows it.
            let differs = |key: &&(u64, Bytes)| {
                let [theirs, ours] = [&theirs, &ours].map(|digests| digests.get(&key.1).and_then(Option::as_ref));
                are_different_documents(theirs, ours)
            };
            let suspects: Vec<_> = chunk.iter().filter(differs).cloned().collect();
            for name in self.equal_documents(host, &suspects)? {
                if let (Some(Some(theirs)), Some(Some(ours))) = (theirs.get(&name), ours.get_mut(&name)) {
                    ours.value = theirs.value;
                }
            }

            let tolerance_ms =
                if self.primaries.iter().all(|(_, knows)| knows.deadlines) { 0 } else { EXPIRY_MARGIN_MS };
            let tolerance = Tolerance { expiry_ms: tolerance_ms, allows_rounding: host.target().skips_failures };
            let mut has_corrected = false;
            for key in chunk {
                let ours = ours.remove(&key.1).flatten();
                match ours.as_ref().is_some_and(|ours| ours.is_measured) {
                    true => self.measured.insert(key.clone()),
                    false => self.measured.remove(key),
                };
                let theirs = theirs.remove(&key.1).flatten();
                match theirs.as_ref().is_some_and(|theirs| theirs.is_rounded) {
                    true => self.rounded.insert(key.clone()),
                    false => self.rounded.remove(key),
                };
                let is_in_document = are_different_documents(theirs.as_ref(), ours.as_ref());
                let is_late = |theirs: &&Digest| {
                    ours.as_ref().is_some_and(|ours| {
                        ours.value == theirs.value && (theirs.deadline_ms..u64::MAX).contains(&ours.deadline_ms)
                    })
                };
                let earlier_ms =
                    theirs.as_ref().filter(is_late).filter(|_| tolerance_ms > 0).map(|theirs| theirs.deadline_ms);
                let Some(how) = how_different(theirs, ours, tolerance) else { continue };
                match earlier_ms {
                    Some(deadline_ms) if host.correct_expiry(key, deadline_ms)? => has_corrected = true,
                    _ => found.push(Difference { key: key.clone(), how, is_in_document }),
                }
            }
            if has_corrected {
                host.target().commit()?;
            }
            host.keep_up()?;
        }
        Ok(found)
    }

    /// Reads documents of one database from both sides, and returns the names of the equal ones.
    fn equal_documents(&mut self, host: &mut dyn Host, keys: &[(u64, Bytes)]) -> Result<Vec<Bytes>, Error> {
        let mut equal = Vec::new();
        for chunk in keys.chunks(DOCUMENTS_AT_ONCE) {
            let theirs = self.on_redis(|all| {
                let mut theirs = Vec::new();
                for (primary, knows) in all {
                    theirs.extend(documents::read(primary, *knows, chunk)?);
                }
                Ok(theirs)
            })?;
            for lane in host.target().lanes() {
                let own: Vec<_> = theirs.iter().filter(|document| lane.has(&document.key.1)).collect();
                if !own.is_empty() {
                    equal.extend(lane.retry(|client| documents::equal_in_cluster(client, chunk[0].0, &own))?);
                }
            }
        }
        Ok(equal)
    }

    fn on_redis<T>(&mut self, mut work: impl FnMut(&mut [(Primary, Knows)]) -> Result<T, Error>) -> Result<T, Error> {
        reconnecting(|| {
            if self.primaries.is_empty() {
                let probe = |mut primary: Primary| Knows::of(&mut primary.client).map(|knows| (primary, knows));
                self.primaries = self.source.primaries()?.into_iter().map(probe).collect::<Result<_, _>>()?;
            }
            work(&mut self.primaries).inspect_err(|_| self.primaries.clear())
        })
    }
}

fn are_different_documents(theirs: Option<&Digest>, ours: Option<&Digest>) -> bool {
    theirs.zip(ours).is_some_and(|(theirs, ours)| theirs.is_document && ours.is_document && theirs.value != ours.value)
}

/// What may differ between two keys that count as equal.
#[derive(Clone, Copy)]
struct Tolerance {
    expiry_ms: u64,
    allows_rounding: bool,
}

fn how_different(theirs: Option<Digest>, ours: Option<Digest>, tolerance: Tolerance) -> Option<&'static str> {
    match (theirs, ours) {
        (None, None) => None,
        (Some(_), None) => Some("is only in Redis"),
        (None, Some(_)) => Some("is only in the cluster"),
        (Some(theirs), Some(ours)) if theirs.value != ours.value => Some("has another value"),
        (Some(theirs), Some(ours)) if theirs.deadline_ms.abs_diff(ours.deadline_ms) > tolerance.expiry_ms => {
            Some("has another TTL")
        }
        (Some(theirs), Some(_)) if theirs.is_rounded && !tolerance.allows_rounding => {
            Some("has a JSON number that loses digits: make it a string in Redis, or add --skip-unsupported")
        }
        (Some(theirs), Some(ours)) => theirs.producers.how_different(&ours.producers),
    }
}

/// A scan of one database.
pub(super) struct Scan {
    database: u64,
    /// `None` at the start. After an error the scan starts over, because another server may answer.
    cursor: Option<Bytes>,
    pub(super) has_ended: bool,
}

impl Scan {
    pub(super) fn of(database: u64) -> Scan {
        Scan { database, cursor: None, has_ended: false }
    }

    pub(super) fn next(&mut self, client: &mut Client) -> Result<Vec<Bytes>, Error> {
        let cursor = self.cursor.take().unwrap_or(Bytes::from_static(b"0"));
        client.call(&["SELECT", &self.database.to_string()])?;
        let request = ["SCAN".into(), cursor, "COUNT".into(), KEYS_AT_ONCE.to_string().into()];
        if let Frame::Array(reply) = client.call::<Bytes>(&request)?
            && let [Frame::Bulk(next), Frame::Array(keys)] = &reply[..]
        {
            (self.cursor, self.has_ended) = (Some(next.clone()), next == "0");
            return Ok(keys
                .iter()
                .filter_map(|key| if let Frame::Bulk(key) = key { Some(key.clone()) } else { None })
                .collect());
        }
        Err(client.nonsense("not a reply to SCAN").into())
    }
}
