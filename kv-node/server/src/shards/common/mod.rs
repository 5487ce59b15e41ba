//! What all shards have in common: users, functions, settings and search indexes.
//!
//! A client changes these [`items`] on any shard. Its node first takes the items of all other
//! shards ([`catch_up`]). Then it makes the change, stamps it above all that it knows, and sends
//! its items to the others ([`spread`]), where the greater stamp wins. So a change that begins
//! after another was confirmed wins, whatever the clocks say. Concurrent ones
//! [take turns](change).
//!
//! A shard that was out of reach catches up when it [checks in](super::membership::check_in), and
//! from its neighbour, with which it compares a digest every second.

pub(crate) mod change;
pub(super) mod inheritance;
pub(crate) mod items;
pub(super) mod patience;
pub(super) mod turns;

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_store::unstable::SLOTS_SETTING;
use kv_store::{Op, Outcome, ReadView};
use tokio::time::sleep;
use tracing::{debug, info};

use self::items::{Item, Items};
use self::patience::Patience;
use super::calls::{Answer, CallResult, Failure, Message, Request};
use super::directory::registered;
use super::host::{CALL_TIME_MAX, Host};
use super::membership::seats::check_member;
use crate::shards::ownership::{Ownership, Stage};
use crate::users::acl::SETTING;

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Merge {
    /// The greater stamp wins.
    Newer,
    /// The same, right after a client's change. That gets the present time as its stamp, if this is
    /// greater: it then also beats earlier changes on shards that cannot be reached.
    AfterChange,
    /// The items of the other shard win, while this one is still in this stage.
    Theirs(Stage),
}

/// Stamps this shard's changes, and takes some of `theirs`. Returns the items.
async fn merge(host: &dyn Host, theirs: &Items, mut how: Merge) -> Result<Items, Failure> {
    let _alone = host.memory().merging.lock().await;
    loop {
        let state = host.current().await?;
        if let Merge::Theirs(stage) = how
            && Ownership::of(&state).is_none_or(|own| host.stage_of(&own) != stage)
        {
            return Err(Failure::Busy("another node has taken this step".to_owned()));
        }

        let (own, unstamped) = items::of(&state, (how == Merge::AfterChange).then(|| host.clock_ms()))?;
        let wins = |(name, item): &(&Bytes, &Item)| {
            own.get(*name)
                .is_none_or(|own| own.stamp < item.stamp || matches!(how, Merge::Theirs(_)) && own.stamp != item.stamp)
        };
        let taken: Items = theirs.iter().filter(wins).map(|(name, item)| (name.clone(), item.clone())).collect();
        if taken.is_empty() && unstamped.is_empty() {
            return Ok(own);
        }
        let mut ops = items::announcing_ops(&own, &unstamped, &taken);
        ops.extend(items::storing_ops(&own, &taken));
        ops.push(closing_op(host, &state, items::users_with(&state, &own, &taken)?)?);
        let rules = state.rules();
        drop(state);
        let is_refusal = |outcome: &Outcome| outcome.is_failure() || *outcome == Outcome::OtherRules;
        match host.submit(ops, rules).await?.into_iter().find(is_refusal) {
            None if !taken.is_empty() => {
                let items: Vec<_> = taken.keys().collect();
                info!(?items, "took changes of users, functions, settings or indexes from another shard");
                how = Merge::Newer;
            }
            None | Some(Outcome::OtherRules) => {}
            Some(refusal) => {
                return Err(Failure::Refused(format!("users, functions or settings cannot be stored: {refusal:?}")));
            }
        }
    }
}

/// The last op of a merge stores a rule: the new users, or else the slots as they are. So a node
/// that has read the same state, and writes later, changes nothing.
fn closing_op(host: &dyn Host, state: &ReadView, users: Option<Vec<u8>>) -> Result<Bytes, Failure> {
    let (name, value) = match &users {
        Some(text) => host.check_users(text).map(|()| (SETTING, Some(&text[..])))?,
        None => (SLOTS_SETTING, state.setting(SLOTS_SETTING).map(|text| &text[..])),
    };
    Ok(Op::SetSetting { name, value, is_rule: true }.encode().map_err(Failure::interrupted)?.into())
}

pub(super) async fn answer_exchange(host: &dyn Host, digest: Option<u64>, theirs: &[Bytes]) -> CallResult {
    host.live_in(&host.local())?;
    let items = merge(host, &items::decode(theirs)?, Merge::Newer).await?;
    let items = if digest == Some(items::digest(&items)) { Vec::new() } else { items::encode(&items) };
    Ok(Message { head: Answer::Done, items })
}

/// The other shards of the cluster, if this one belongs to it.
async fn others(host: &dyn Host) -> Result<Vec<u64>, Failure> {
    let own = host.current_ownership().await?;
    others_in(host, &own)
}

pub(super) fn others_in(host: &dyn Host, own: &Ownership) -> Result<Vec<u64>, Failure> {
    check_member(host, own)?;
    Ok(registered(&host.local(), own).into_iter().filter(|shard| *shard != own.shard).collect())
}

/// Takes the newer items of all other shards. Returns those that have not answered.
pub(crate) async fn catch_up(host: &dyn Host) -> Result<Vec<u64>, Failure> {
    catch_up_with(host, &others(host).await?, Patience::None).await
}

/// Takes the newer items of these shards. Returns those that have not answered.
pub(super) async fn catch_up_with(
    host: &dyn Host,
    shards: &[u64],
    patience: Patience<'_>,
) -> Result<Vec<u64>, Failure> {
    let digest = Some(items::digest(&merge(host, &Items::new(), Merge::Newer).await?));
    exchange(host, shards, Request::Exchange { digest }.into(), patience).await
}

/// Stamps the change that a client has just made, and sends the items to all other shards. Returns
/// those that have not confirmed.
pub(crate) async fn spread(host: &dyn Host) -> Result<Vec<u64>, Failure> {
    send_all(host, Merge::AfterChange, Patience::None).await
}

async fn send_all(host: &dyn Host, how: Merge, patience: Patience<'_>) -> Result<Vec<u64>, Failure> {
    let shards = others(host).await?;
    let items = merge(host, &Items::new(), how).await?;
    let head = Request::Exchange { digest: Some(items::digest(&items)) };
    exchange(host, &shards, Message { head, items: items::encode(&items) }, patience).await
}

/// Sends a request to these shards, and takes the newer items in their answers. Returns those that
/// have not answered.
async fn exchange(
    host: &dyn Host,
    shards: &[u64],
    request: Message<Request>,
    patience: Patience<'_>,
) -> Result<Vec<u64>, Failure> {
    let send = |shard| host.call(shard, request.clone(), CALL_TIME_MAX);
    let replies = join_all(shards.iter().map(|&shard| patience.call(shard, move || send(shard)))).await;
    let mut newest = Items::new();
    let mut missing = Vec::new();
    for (shard, reply) in shards.iter().zip(replies) {
        match reply.and_then(|answer| items::decode(&answer.items)) {
            Ok(theirs) => items::keep_newer(&mut newest, theirs),
            Err(_) => missing.push(*shard),
        }
    }
    if !newest.is_empty() {
        merge(host, &newest, Merge::Newer).await?;
    }
    Ok(missing)
}

/// Keeps the items of this shard equal to those of the others, while this node leads.
pub(super) async fn run(host: &dyn Host) -> Infallible {
    loop {
        sleep(COMPARE_INTERVAL).await;
        if host.is_leader()
            && host.stage().is_live()
            && let Err(failure) = compare_with_neighbour(host).await
        {
            debug!(reason = %failure, "cannot compare users, functions and settings with another shard");
        }
    }
}

/// The neighbour is the next shard that answers, by number.
async fn compare_with_neighbour(host: &dyn Host) -> Result<(), Failure> {
    let (_, unstamped) = items::of(&host.local(), None)?;
    if !unstamped.is_empty() {
        return send_all(host, Merge::Newer, Patience::None).await.map(drop);
    }
    let mut others = others(host).await?;
    let before_count = others.partition_point(|shard| *shard < host.options().shard);
    others.rotate_left(before_count);
    for shard in others {
        if catch_up_with(host, &[shard], Patience::None).await?.is_empty() {
            break;
        }
    }
    Ok(())
}
