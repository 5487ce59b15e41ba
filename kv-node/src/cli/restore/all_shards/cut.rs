//! Finds the histories of one sharded cluster in an archive, and the state of each at the target.

use std::collections::BTreeMap;

use kv_node_archive::{History, HistoryId, Point, ReadError, Reader, SlotsAt, Target, TargetError};
use kv_node_util::hex::hex;
use kv_node_util::utc::Utc;
use kv_repl::BoxError;
use kv_server::unstable::ownership::{Ownership, Roster};

use super::LAG_MS_MAX;
use crate::cli::archive_choice::{Candidate, Choice, period_ms};

const NOT_SHARDED: &str = "the archive has no state of a sharded cluster at the recovery target: see kv-node backup \
     inspect, and omit --all-shards for an unsharded cluster";

/// A history, with the archive that has it.
pub(super) struct Source<'a> {
    pub(super) reader: &'a Reader,
    pub(super) id: HistoryId,
    pub(super) history: History,
}

/// A state of a shard that has served in its cluster.
#[derive(Clone)]
pub(super) struct State<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) point: Point,
    pub(super) ownership: Ownership,
}

/// A sharded cluster at the recovery target.
#[derive(Default)]
pub(super) struct Cut<'a> {
    /// The shards to restore, by their numbers. There is at least one.
    pub(super) shards: BTreeMap<u64, State<'a>>,
    /// The shards that were removed or replaced by then.
    pub(super) former: Vec<State<'a>>,
    /// The shards of the cluster of which the archive has no state by then.
    pub(super) absent: Vec<u64>,
    /// The shards to restore whose state is that of a predecessor, because the archive has no
    /// other.
    pub(super) superseded: Vec<u64>,
    /// A sentence about each history that cannot be read, and may belong to the cluster.
    pub(super) unreadable: Vec<String>,
    /// The seats of the shards to restore. A cluster of release 0.1.3 has no roster.
    pub(super) roster: Option<Roster>,
}

/// The histories of one cluster, each with its last state up to the target.
type Group<'a> = Vec<(&'a Source<'a>, Result<Option<State<'a>>, ReadError>)>;

impl<'a> Source<'a> {
    pub(super) fn all_of(readers: &'a [Reader]) -> Result<Vec<Source<'a>>, ReadError> {
        let mut sources = Vec::new();
        for reader in readers {
            sources.extend(reader.histories()?.into_iter().map(|(id, history)| Source { reader, id, history }));
        }
        Ok(sources)
    }

    /// `None` unless the shard has served with these slots.
    pub(super) fn state(&'a self, slots: &SlotsAt) -> Option<State<'a>> {
        Some(State { source: self, point: slots.point, ownership: self.served(&slots.setting)? })
    }

    /// Where the last span ends that has begun by the target.
    pub(super) fn end(&self, target: Target) -> Option<Point> {
        let target = target.within(&self.history);
        self.history.spans().iter().rfind(|span| target.allows(span.from)).map(|span| span.to)
    }

    fn describe(&self, error: &ReadError) -> String {
        format!("the history {} cannot be read: {error}", self.id)
    }

    fn served(&self, setting: &[u8]) -> Option<Ownership> {
        Ownership::of_setting(setting).filter(|own| own.has_served_in(&hex(&self.id.cluster)))
    }

    fn last_state(&'a self, target: Target) -> Result<Option<State<'a>>, ReadError> {
        self.reader.check_unique(self.id, &self.history, target)?;
        let Some(end) = self.end(target) else { return Ok(None) };
        let target = if target.is_in(&self.history) { target } else { Target::Index(end.index) };
        Ok(self.state(&self.reader.slots_at(self.id, &self.history, target)?))
    }
}

impl<'a> Cut<'a> {
    pub(super) fn find(sources: &'a [Source<'a>], target: Target, choice: &Choice<'_>) -> Result<Cut<'a>, BoxError> {
        let mut unreadable = Vec::new();
        let mut states = Vec::new();
        for (source, state) in choose_cluster(sources, target, choice, &mut unreadable)? {
            match state {
                Ok(state) => states.extend(state),
                Err(ReadError::Target(TargetError::Repeated { first, last })) => {
                    return Err(format!(
                        "that time is ambiguous, because the clocks of a shard were set back: in the history {}, it can \
                         mean index {first} or index {last}. Choose a time before or after the repeated ones",
                        source.id
                    )
                    .into());
                }
                Err(ReadError::Target(TargetError::Skipped { step })) => {
                    return Err(format!(
                        "the time of a shard stepped over that time when its clocks were set, at index {step} of the \
                         history {}. Earlier entries may have been written after it. Choose a time that kv-node backup \
                         log shows",
                        source.id
                    )
                    .into());
                }
                Err(error) => unreadable.push(source.describe(&error)),
            }
        }
        let states = choose_histories(states, target, choice)?;

        let mut roster = states.iter().filter_map(|state| state.ownership.roster.clone()).reduce(|mut all, one| {
            all.merge(&one.seats);
            all
        });
        let cut = match &roster {
            Some(roster) => Cut::by_roster(states, roster, target),
            None => Cut::by_numbers(states, target, choice)?,
        };
        if cut.shards.is_empty() {
            return Err(unreadable.first().map_or(NOT_SHARDED, String::as_str).into());
        }
        cut.check_ends(target)?;

        if let Some(roster) = &mut roster {
            roster.keep_only(|shard| cut.shards.contains_key(&shard));
        }
        Ok(Cut { unreadable, roster, ..cut })
    }

    /// A number belongs to the holder of its seat or, until that has served, to its predecessor.
    fn by_roster(mut states: Vec<State<'a>>, roster: &Roster, target: Target) -> Cut<'a> {
        let is_holder = |state: &State<'_>| roster.is_held_by(state.ownership.shard, &hex(&state.source.id.cluster));
        states.sort_by_cached_key(|state| (is_holder(state), state.source.end(target).map(|end| end.clock_ms)));
        let mut absent: Vec<u64> = roster.registered().filter(|shard| roster.seats[shard].is_held()).collect();

        let mut shards = BTreeMap::new();
        let mut former = Vec::new();
        for state in states {
            let own = &state.ownership;
            if absent.contains(&own.shard) && own.seat(own.shard).is_some_and(|seat| seat.is_held()) {
                former.extend(shards.insert(own.shard, state));
            } else {
                former.push(state);
            }
        }
        absent.retain(|shard| !shards.contains_key(shard));
        let superseded = shards.iter().filter(|(_, state)| !is_holder(state)).map(|(shard, _)| *shard).collect();
        Cut { shards, former, absent, superseded, ..Cut::default() }
    }

    /// Without a roster, only their times tell two histories of one number apart.
    fn by_numbers(states: Vec<State<'a>>, target: Target, choice: &Choice<'_>) -> Result<Cut<'a>, String> {
        let mut numbered = BTreeMap::<u64, Vec<_>>::new();
        for state in states {
            let candidates = numbered.entry(state.ownership.shard).or_default();
            candidates.push(candidate(&[state.source], target, state));
        }

        let mut cut = Cut::default();
        for (shard, candidates) in numbered {
            let state = choice.among(candidates).map_err(|error| {
                format!("restore shard {shard} with --shard in place of --all-shards, because {error}")
            })?;
            if state.ownership.claim().is_empty() && !target.is_in(&state.source.history) {
                cut.former.push(state);
            } else {
                cut.shards.insert(shard, state);
            }
        }
        Ok(cut)
    }

    fn check_ends(&self, target: Target) -> Result<(), String> {
        let short = self.shards.iter().filter(|(_, state)| !target.is_in(&state.source.history));
        let first = short.filter_map(|(shard, state)| Some((state.source.end(target)?.clock_ms, shard))).min();
        let Some((end_ms, shard)) = first else { return Ok(()) };
        Err(format!(
            "the archive of shard {shard} ends, or has a gap, at {}. To restore all shards to that time, use --to-time \
             {end_ms}",
            Utc(end_ms)
        ))
    }
}

/// The group is empty if the choice is an unsharded cluster.
fn choose_cluster<'a>(
    sources: &'a [Source<'a>],
    target: Target,
    choice: &Choice<'_>,
    unreadable: &mut Vec<String>,
) -> Result<Group<'a>, BoxError> {
    let mut groups = BTreeMap::<Option<String>, Group<'a>>::new();
    let mut candidates = Vec::new();
    for source in sources {
        // Damage to the entries of another cluster must not prevent the restore.
        let state = source.last_state(target);
        let ownership = match &state {
            Ok(Some(state)) => Some(state.ownership.clone()),
            _ => match source.reader.slots_setting(source.id, &source.history) {
                Ok(setting) => {
                    if choice.names(source.id) && is_unsharded(source, &setting, sources) {
                        let remark = "  unsharded".to_owned();
                        candidates.push(Candidate { remark, ..candidate(&[source], target, Group::new()) });
                    }
                    source.served(&setting)
                }
                Err(error) => {
                    unreadable.push(source.describe(&error));
                    None
                }
            },
        };
        if let Some(ownership) = ownership {
            groups.entry(ownership.roster.map(|roster| roster.id)).or_default().push((source, state));
        }
    }
    if groups.is_empty() {
        return Ok(Group::new());
    }

    for group in groups.into_values() {
        let sources: Vec<&Source<'_>> = group.iter().map(|(source, _)| *source).collect();
        if sources.iter().any(|source| choice.names(source.id)) {
            let remark = "  with the other shards of its cluster".to_owned();
            candidates.push(Candidate { remark, ..candidate(&sources, target, group) });
        }
    }
    Ok(choice.among(candidates)?)
}

/// Whether a history that ends with this setting of the slots is that of an unsharded cluster.
fn is_unsharded(source: &Source<'_>, setting: &[u8], all: &[Source<'_>]) -> bool {
    if let Some(own) = Ownership::of_setting(setting) {
        return own.is_undivided && source.served(setting).is_none();
    }

    // An added shard has no such setting either, but only in its first moments.
    let periods = period_ms([&source.history]).zip(period_ms(all.iter().map(|one| &one.history)));
    periods.is_some_and(|(own, whole)| own.start() == whole.start() || own.end() - own.start() > LAG_MS_MAX)
}

/// Keeps one state of each Raft cluster. One that was started from an old copy has several
/// histories.
fn choose_histories<'a>(states: Vec<State<'a>>, target: Target, choice: &Choice<'_>) -> Result<Vec<State<'a>>, String> {
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for state in states {
        let remark = format!("  shard {}", state.ownership.shard);
        let candidates = clusters.entry(state.source.id.cluster).or_default();
        candidates.push(Candidate { remark, ..candidate(&[state.source], target, state) });
    }

    let choose = |mut candidates: Vec<Candidate<State<'a>>>| {
        if candidates.iter().any(|one| choice.names(one.id)) {
            candidates.retain(|one| choice.names(one.id));
        }
        choice.among(candidates)
    };
    clusters.into_values().map(choose).collect()
}

fn candidate<T>(sources: &[&Source<'_>], target: Target, value: T) -> Candidate<T> {
    Candidate {
        id: sources[0].id,
        period_ms: period_ms(sources.iter().map(|source| &source.history)),
        remark: String::new(),
        covers: target != Target::Newest && sources.iter().any(|source| target.is_in(&source.history)),
        value,
    }
}
