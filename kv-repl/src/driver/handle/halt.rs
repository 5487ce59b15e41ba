//! The calls about an entry that ends every process which applies it.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::topics::Health;
use crate::driver::halt::skip::{Skip, SkipError};
use crate::driver::halt::{Halt, Position};
use crate::driver::rescue::calls::{Party, Report, Verb};
use crate::driver::traits::StateMachine;
use crate::types::{EntryId, Index, NodeId};

/// A node that has just started needs a moment to connect.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
const ASK_INTERVAL: Duration = Duration::from_millis(50);

impl<S: StateMachine> Health<'_, S> {
    /// The entry at which this node has [halted](crate::ReplicaConfig::halts_at_fatal_entries), if
    /// it has.
    pub fn halt(&self) -> Option<Halt> {
        self.replica.inner.shared.halting.get()?.halt()
    }

    /// What [`Health::skip_entry`] would do. It changes nothing.
    ///
    /// # Errors
    ///
    /// As for [`Health::skip_entry`].
    pub async fn plan_skip(self, index: Index) -> Result<Skip, SkipError> {
        let (party, entry) = self.halted_at(index)?;
        ask_all(&party, Verb::Ask, entry).await?;
        plan(&party, entry).await
    }

    /// Lets the cluster go on without the entry at which all its members have halted. Each of them
    /// then stops, and has to be [opened again](Health::starts_again).
    ///
    /// ```
    #[doc = include_str!("../../doc/ledger.md")]
    #[doc = include_str!("../../doc/node.md")]
    /// if let Some(halt) = node.health().halt() {
    ///     let skip = node.health().skip_entry(halt.entry.index).await?;
    ///     println!("dropped {} commands", skip.dropped.len());
    /// }
    #[doc = include_str!("../../doc/end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// A member has applied the entry, has not halted there, or cannot be asked. If that changes
    /// during the call, some members may have promised not to apply the entry: call it again.
    pub async fn skip_entry(self, index: Index) -> Result<Skip, SkipError> {
        self.plan_skip(index).await?;
        let (party, entry) = self.halted_at(index)?;
        ask_all(&party, Verb::Pledge, entry).await?;
        // The log no longer changes.
        let skip = plan(&party, entry).await?;
        // A member that misses this learns it from the others.
        let told = join_all(party.members().into_iter().map(|member| party.ask(member.id, Verb::Decide, entry))).await;
        let is_decided = told.iter().flatten().any(|report| report.position == Position::Skipped);
        if is_decided { Ok(skip) } else { Err(SkipError::NoAnswer { node: self.replica.inner.me.id }) }
    }

    fn halted_at(&self, index: Index) -> Result<(Party<S>, EntryId), SkipError> {
        let node = self.replica.inner.me.id;
        let shared = &self.replica.inner.shared;
        let party = Party::of(shared, &self.replica.inner.core).ok_or(SkipError::NotHalted { node })?;
        match party.halting.halt() {
            _ if party.halting.skipped().is_some_and(|entry| entry.index == index) => Err(SkipError::AlreadySkipped),
            _ if shared.applied() >= index => Err(SkipError::Applied { node }),
            Some(Halt { entry, .. }) if entry.index == index => Ok((party, entry)),
            _ => Err(SkipError::NotHalted { node }),
        }
    }
}

async fn plan<S: StateMachine>(party: &Party<S>, entry: EntryId) -> Result<Skip, SkipError> {
    let last = party.shared.core.borrow().durable;
    party
        .on_disk(move |halting| Ok(halting.plan(entry, last)))
        .await
        .map_err(|error| SkipError::Log(error.to_string()))?
}

/// Fails unless every member has halted at the entry, or has pledged if that is the verb.
async fn ask_all<S: StateMachine>(party: &Party<S>, verb: Verb, entry: EntryId) -> Result<(), SkipError> {
    let members = party.members();
    let reports = join_all(members.iter().map(|member| ask_patiently(party, member.id, verb, entry))).await;
    let find = |position| reports.iter().flatten().find(|report| report.position == position);
    if find(Position::Skipped).is_some() {
        return Err(SkipError::AlreadySkipped);
    }
    if let Some(report) = find(Position::Applied) {
        return Err(SkipError::Applied { node: report.from.id });
    }
    if let Some(report) = find(Position::Passed) {
        return Err(SkipError::MayHaveApplied { node: report.from.id });
    }
    for (member, report) in members.iter().zip(&reports) {
        // Another disk does not know what the member's has applied.
        let report = report.as_ref().filter(|report| report.from == *member);
        let report = report.ok_or(SkipError::NoAnswer { node: member.id })?;
        if let Some(unknown) = report.members.iter().find(|other| !members.contains(other)) {
            return Err(SkipError::NoAnswer { node: unknown.id });
        }
        if !matches!((verb, report.position), (_, Position::Pledged) | (Verb::Ask, Position::Halted)) {
            return Err(SkipError::NotHalted { node: member.id });
        }
    }
    Ok(())
}

async fn ask_patiently<S: StateMachine>(party: &Party<S>, node: NodeId, verb: Verb, entry: EntryId) -> Option<Report> {
    let started = Instant::now();
    loop {
        let report = party.ask(node, verb, entry).await;
        if report.is_some() || started.elapsed() > CONNECT_TIME_MAX {
            return report;
        }
        sleep(ASK_INTERVAL).await;
    }
}
