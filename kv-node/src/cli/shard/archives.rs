//! Keeps moved keys in the archive: warns of a target that has none, and waits for the others.
//!
//! Only the command waits. Neither the shards nor their clients depend on an upload.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_server::unstable::status::NodeStatus;
use kv_server::unstable::status::conditions::unarchived_text;

use super::plan::Move;
use crate::cli::remote::access::Access;
use crate::cli::remote::nodes;
use crate::cli::remote::shards::{ASK_AGAIN_AFTER, Fleet};
use crate::cli::{print_error, print_line};

/// How long a command waits for the uploads of all targets together.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(30);

/// Warns of each target that takes keys out of an archive. Returns the targets that may have one.
pub(super) fn check_targets(fleet: &Fleet<'_>, plan: &[Move], access: &Access) -> BTreeSet<u64> {
    // `None` if no node of the shard answers.
    let has_archive = |shard| statuses(fleet, shard, access).iter().map(|node| node.archive.is_some()).max();
    let has_archived_source = |to| plan.iter().any(|one| one.to == to && has_archive(one.from) == Some(true));

    let mut archived = BTreeSet::new();
    for to in plan.iter().map(|one| one.to).collect::<BTreeSet<u64>>() {
        if has_archive(to).unwrap_or_else(|| has_archived_source(to)) {
            archived.insert(to);
        } else if has_archived_source(to) {
            print_error(format_args!("warning: {}", unarchived_text(to)));
        }
    }
    archived
}

/// Waits until these shards have archived the keys that they have taken over, or warns.
pub(super) fn await_uploads(fleet: &mut Fleet<'_>, shards: &BTreeSet<u64>, access: &Access) {
    let deadline = Instant::now() + UPLOAD_TIME_MAX;
    for shard in shards {
        if await_upload(fleet, *shard, access, deadline) {
            print_line(format_args!("shard {shard} has archived the moved keys"));
        } else {
            print_error(format_args!(
                "warning: shard {shard} has not archived the moved keys yet. Until it has, they can be restored only \
                 from the archive of their former shard. For the cause, see kv-node status --addr {}",
                fleet.address_list(*shard)
            ));
        }
    }
}

fn await_upload(fleet: &mut Fleet<'_>, shard: u64, access: &Access, deadline: Instant) -> bool {
    let mut taken_over = None;
    loop {
        if taken_over.is_none() {
            taken_over = fleet.status(shard).map(|status| status.rules_index);
        }

        let archives: Vec<_> = statuses(fleet, shard, access).into_iter().filter_map(|node| node.archive).collect();
        if taken_over.is_some_and(|index| archives.iter().any(|archive| archive.last >= index)) {
            return true;
        }

        let is_down = !archives.is_empty() && archives.iter().all(|one| one.behind && one.problem.is_some());
        if is_down || Instant::now() >= deadline {
            return false;
        }
        sleep(2 * ASK_AGAIN_AFTER);
    }
}

/// The status of each node of a shard that answers.
fn statuses(fleet: &Fleet<'_>, shard: u64, access: &Access) -> Vec<NodeStatus> {
    fleet.address_list(shard).split_terminator(',').filter_map(|address| nodes::ask(address, access).ok()).collect()
}
