//! How a shard takes the slots that an operator has assigned to it.

use kv_store::ReadView;
use kv_store::unstable::Slots;

use crate::shards::calls::Failure;
use crate::shards::host::Host;
use crate::shards::membership::survey::Survey;
use crate::shards::ownership::Ownership;

/// Takes the wanted slots, unless another shard has or wants any of them.
pub(in crate::shards) async fn take_wanted(host: &dyn Host, own: &Ownership) -> Result<(), Failure> {
    let survey = Survey::take(host, own).await;
    let end = |now: &mut Ownership, _: &ReadView| {
        // Another node may have ended this request, and a later one wants the same.
        if (&now.wanted, now.epoch) == (&own.wanted, own.epoch) {
            now.failure = survey.as_ref().map_or_else(|failure| Some(failure.to_string()), |all| objection(all, now));
            let gained = if now.failure.is_none() { own.wanted.clone() } else { Slots::default() };
            now.gain_unowned(&gained, survey.as_ref().map_or(0, Survey::newest_epoch));
            now.wanted = Slots::default();
        }
        Ok(())
    };
    host.update(end).await
}

fn objection(survey: &Survey, own: &Ownership) -> Option<String> {
    if let Err(failure) = survey.check_settled() {
        return Some(failure.to_string());
    }
    for other in survey.live() {
        let shard = other.shard;
        let taken = &(&(&other.claim() | &other.wanted) | &other.sealed()) & &own.wanted;
        if !taken.is_empty() {
            return Some(format!("shard {shard} has the slots {taken}"));
        }
        let kept = &(&other.withheld & &own.wanted) - &own.withheld;
        if !kept.is_empty() {
            return Some(format!(
                "shard {shard} keeps keys of the slots {kept}: assign them to it, or use kv-node shard discard {shard}"
            ));
        }
    }
    let lost = &survey.lost_slots(&own.claims) & &own.wanted;
    (!lost.is_empty()).then(|| format!("the slots {lost} belong to a shard that has come back empty"))
}
