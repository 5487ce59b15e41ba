//! A shard takes the users, functions, settings and indexes of its cluster before it becomes live.

use bytes::Bytes;
use tracing::warn;

use super::{Merge, items, merge};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Failure, Request};
use crate::shards::host::{CALL_TIME_MAX, Host, Route};
use crate::shards::ownership::Stage;

/// Decides about the items that only the inheriting shard has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shards) enum Heir {
    /// It is started or restored together with the other shard, so its items count too.
    Founder,
    /// It joins a cluster that has served without it, and brings nothing but keys.
    Newcomer,
}

/// Takes the items of a live shard, unless this one has left `stage` meanwhile.
pub(in crate::shards) async fn inherit(
    host: &dyn Host,
    stage: Stage,
    heir: Heir,
    from: Route<'_>,
) -> Result<(), Failure> {
    let answer = host.send(from, Request::Exchange { digest: None }.into(), CALL_TIME_MAX).await?;
    let mut theirs = items::decode(&answer.items)?;
    let (own, _) = items::of(&host.current().await?, None)?;

    // An absent item gets the least stamp. So it undoes no change that the other shard has missed.
    if heir == Heir::Newcomer && !planted::is(Mistake::NewcomerKeepsItems) {
        for name in own.keys() {
            theirs.entry(name.clone()).or_default();
        }
    }

    let is_dropped = |name: &&Bytes| {
        let value = &own[*name].value;
        value.is_some() && theirs.get(*name).is_some_and(|item| item.value != *value)
    };
    let dropped: Vec<_> = own.keys().filter(is_dropped).map(|name| String::from_utf8_lossy(name)).collect();
    if !dropped.is_empty() {
        warn!(?dropped, "this shard drops its own users, functions, settings or indexes, and takes the cluster's");
    }
    merge(host, &theirs, Merge::Theirs(stage)).await.map(drop)
}
