//! `kv-node restore --all-shards`: restores the shards of one cluster from their archive, so that
//! each slot is in exactly one of them.
//!
//! The shards upload on their own, and their clocks differ. So a [`cut`] can pass through a move:
//!
//! ```text
//! source   serves ---- releases ---- deletes the keys ---- | cut
//! target   copies ---- | cut ---- takes over ---- serves
//! ```
//!
//! Neither state has the slot then, but the source's archive still has the state before the
//! release. [`parts`] finds that state, and [`graft`] puts its keys back. No shard is set back for
//! it, so the other slots keep all their archived writes.

mod cut;
mod graft;
mod parts;

use std::path::Path;

use kv_node_archive::{Reader, Target, summarize};
use kv_node_util::utc::Utc;
use kv_repl::BoxError;
use kv_store::unstable::Slots;
use kv_store::unstable::memory::SpaceLimits;
use kv_store::{Op, Space, Store};

use self::cut::{Cut, Source, State};
use self::parts::Part;
use super::{Read, RestoreArgs, doubts, replay_history, to_directory};
use crate::cli::archive::address_of;
use crate::cli::backup::{Contents, ShardFiles};
use crate::cli::print_error;

/// Keys that are this much older than the rest lack more than the last uploads.
const LAG_MS_MAX: u64 = 60_000;

/// Which keys each restored shard gets.
struct Plan<'a> {
    args: &'a RestoreArgs,
    cut: Cut<'a>,
    parts: Vec<Part<'a>>,
}

/// Why the result may be wrong, one sentence each.
type Doubts = Vec<String>;

/// Makes a data directory for each shard, or for that of `--shard`. Returns why it may be wrong.
pub(super) fn to_directories(args: &RestoreArgs, dir: &Path) -> Result<Option<String>, String> {
    let mut restored = Vec::new();
    let result = carry_out(args, |plan, found| {
        for shard in plan.cut.shards.keys().copied().filter(|shard| plan.wants(*shard)) {
            let dir = if args.shard.is_some() { dir.to_owned() } else { dir.join(format!("shard-{shard}")) };
            to_directory(args, &dir, |secret| plan.load(shard, secret, found))?;
            restored.push(format!("shard {shard}"));
        }
        Ok(())
    });
    result.map_err(|error| match restored.is_empty() {
        true => format!("nothing was restored: {error}"),
        false => format!("stopped after {}: {error}", restored.join(", ")),
    })
}

/// Calls `copy` with each state and the slots to take from it, or with the reason why it cannot be
/// read, until that returns `false`. Returns why the keys may be wrong.
pub(super) fn for_each_part(
    args: &RestoreArgs,
    mut copy: impl FnMut(Result<Store, BoxError>, &Slots) -> bool,
) -> Result<Option<String>, BoxError> {
    carry_out(args, |plan, found| {
        let wanted = args.slots.clone().unwrap_or_else(Slots::all);
        for part in plan.parts.iter().filter(|part| plan.wants(part.shard) && !(&part.slots & &wanted).is_empty()) {
            if !copy(plan.replay(&part.from, [0; 32], found).map(|(store, _)| store), &part.slots) {
                break;
            }
        }
        Ok(())
    })
}

fn carry_out(
    args: &RestoreArgs,
    restore: impl FnOnce(&Plan<'_>, &mut Doubts) -> Result<(), BoxError>,
) -> Result<Option<String>, BoxError> {
    let (None, Some(archive)) = (ShardFiles::open(&args.file)?, address_of(&args.file, &args.s3)?) else {
        return Err("--all-shards is for archives: restore a backup without it".into());
    };
    let readers = Reader::open_with_shards(&archive)?;
    let sources = Source::all_of(&readers)?;
    let name = args.history.name(&args.access)?;
    let cut = Cut::find(&sources, args.target(), &args.choice(name.as_deref()))?;
    if let Some(shard) = args.shard.filter(|shard| !cut.shards.contains_key(shard)) {
        let all: Vec<String> = cut.shards.keys().map(u64::to_string).collect();
        return Err(format!("--shard is {shard}, but the shards to restore are {}", all.join(", ")).into());
    }

    let plan = Plan { args, parts: parts::find(&cut)?, cut };
    plan.print_warnings();
    let mut found = plan.doubts();
    if !found.is_empty() && !args.allow_unverified {
        let advice = "If the shards have separate archives, restore each without --all-shards. To accept the loss, \
                      add --allow-unverified";
        return Err(format!("{}.\n{advice}", found.join("; ")).into());
    }

    restore(&plan, &mut found)?;
    Ok((!found.is_empty()).then(|| found.join("; ")))
}

impl Plan<'_> {
    fn wants(&self, shard: u64) -> bool {
        self.args.shard.is_none_or(|wanted| wanted == shard)
    }

    /// Whether a time is long before the one to which the cluster is restored.
    fn is_old(&self, clock_ms: u64) -> bool {
        let ends = self.cut.shards.values().filter_map(|state| state.source.end(Target::Newest));
        let time_ms = self.args.to_time.or_else(|| ends.map(|end| end.clock_ms).max());
        time_ms.is_some_and(|time_ms| time_ms > clock_ms + LAG_MS_MAX)
    }

    fn print_warnings(&self) {
        for shard in &self.cut.absent {
            print_error(format_args!(
                "warning: the archive has no state of shard {shard} by then, so the restored cluster does without it"
            ));
        }
        for shard in &self.cut.superseded {
            print_error(format_args!("warning: shard {shard} was replaced, and the archive has only its predecessor"));
        }
        for (shard, state) in &self.cut.shards {
            if let Some(end) = state.source.end(Target::Newest).filter(|end| self.is_old(end.clock_ms)) {
                print_error(format_args!("warning: the archive of shard {shard} ends before the others, at {end}"));
            }
        }
        for Part { slots, from, shard, .. } in self.parts.iter().filter(|part| !part.is_in_place) {
            print_error(format_args!(
                "the slots {slots} were moving: shard {shard} gets their keys as shard {} had them at {}",
                from.ownership.shard, from.point
            ));
        }
    }

    /// The slots that lack their keys, or more than their last writes.
    fn doubts(&self) -> Doubts {
        let mut found = self.cut.unreadable.clone();

        // A data directory keeps the keys of withheld slots, but --into does not copy them.
        let keepers = self.cut.shards.values().filter(|_| self.args.dir.is_some());
        let mut missing = keepers.fold(Slots::all(), |left, state| &left - &state.ownership.withheld);
        for Part { slots, from, is_in_place, shard } in &self.parts {
            missing = &missing - slots;
            let has_successor = self.cut.superseded.contains(shard) || !is_in_place && !self.cut.absent.is_empty();
            if has_successor && self.is_old(from.point.clock_ms) {
                found.push(format!(
                    "the archive lacks the writes to the slots {slots} after {}",
                    Utc(from.point.clock_ms)
                ));
            }
        }
        if !missing.is_empty() {
            found.push(format!("the archive lacks the keys of the slots {missing}"));
        }
        found
    }

    /// The state of a shard with the keys of all its parts.
    fn load(&self, shard: u64, secret: [u8; 32], found: &mut Doubts) -> Result<(Store, Read), BoxError> {
        let state = &self.cut.shards[&shard];
        let (mut store, (Contents { mut summary, .. }, findings)) = self.replay(state, secret, found)?;

        let mut slots = Slots::default();
        for part in self.parts.iter().filter(|part| part.shard == shard) {
            slots = &slots | &part.slots;
            if !part.is_in_place {
                let (earlier, _) = self.replay(&part.from, [0; 32], found)?;
                graft::replace_keys(&mut store, summary.last.index, &part.slots, &earlier)?;
                summary = summarize(&store, summary.last, state.source.id);
            }
        }

        let own_limit = SpaceLimits::stored_in(&store).bytes_of(Space::ZERO);
        if store.memory_limit_bytes().into_iter().chain(own_limit).any(|limit| store.memory_bytes() > limit) {
            print_error(format_args!(
                "warning: shard {shard} exceeds maxmemory. With an eviction policy, it evicts keys once it runs"
            ));
        }

        let settling = state.ownership.clone().settling_op(&slots, self.cut.roster.clone());
        graft::apply(&mut store, summary.last.index, Op::decode(&settling)?)?;
        let contents = Contents::of_archive(summary, &store);
        Ok((store, (contents, findings)))
    }

    fn replay(&self, state: &State<'_>, secret: [u8; 32], found: &mut Doubts) -> Result<(Store, Read), BoxError> {
        let Source { reader, id, history } = state.source;
        let (store, (contents, findings)) =
            replay_history(reader, (*id, history), Target::Index(state.point.index), self.args, secret)?;
        found.extend(findings.as_ref().and_then(doubts));
        Ok((store, (contents, findings)))
    }
}
