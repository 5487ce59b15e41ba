//! Writes and deletes the keys of a benchmark on a sharded cluster, where a request cannot have
//! keys of several slots.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use tokio::time::sleep;

use super::connection::{Connection, Failure};
use super::keys::{ATTEMPTS, Keys, PAUSE, batch_keys};
use super::routes::{Address, Routes};
use crate::cli::remote::access::Access;

/// Sends one request for each key, in pipelines.
pub(super) struct Sweep<'a> {
    routes: &'a Routes,
    access: &'a Access,
    /// The value to write. Without one, the keys are deleted.
    value: Option<&'a [u8]>,
    connections: BTreeMap<Address, Connection>,
    /// The nodes that have failed in this attempt. They are skipped, so that others are reached.
    failed: BTreeSet<Address>,
    failure: Option<Failure>,
}

impl<'a> Sweep<'a> {
    pub(super) fn new(routes: &'a Routes, access: &'a Access, value: Option<&'a [u8]>) -> Sweep<'a> {
        Sweep { routes, access, value, connections: BTreeMap::new(), failed: BTreeSet::new(), failure: None }
    }

    /// Each attempt begins with the first batch that the one before it has not completed.
    pub(super) async fn run(mut self, keys: &Keys, bar: &ProgressBar) -> Result<(), Failure> {
        let batch = batch_keys(self.value.map_or(0, <[u8]>::len));
        let mut next = 0;
        let mut attempts_left = ATTEMPTS;
        loop {
            for first in (next..keys.count).step_by(batch as usize) {
                let end = keys.count.min(first + batch);
                self.send_batch((first..end).map(|number| keys.name(number)).collect()).await;
                if self.failure.is_none() {
                    next = end;
                    bar.set_position(end);
                }
            }
            let Some(failure) = self.failure.take() else { return Ok(()) };
            attempts_left -= 1;
            if attempts_left == 0 || matches!(failure.kind(), "OOM" | "NOPERM") {
                return Err(failure);
            }
            sleep(PAUSE).await;
            self.failed.clear();
            self.routes.refresh().await;
        }
    }

    /// Follows redirections, which are certain to come while slots move.
    async fn send_batch(&mut self, mut names: Vec<String>) {
        let mut redirection = None;
        for _ in 0..ATTEMPTS {
            let mut by_node = BTreeMap::<Address, Vec<String>>::new();
            for name in names.drain(..) {
                by_node.entry(self.routes.node(&name, 0)).or_default().push(name);
            }
            by_node.retain(|address, _| !self.failed.contains(address));
            for (address, of_node) in by_node {
                match self.send(&address, of_node).await {
                    Ok(redirected) => {
                        for (name, reply) in redirected {
                            names.push(name);
                            redirection = Some(reply);
                        }
                    }
                    Err(failure) => {
                        self.failed.insert(address);
                        self.failure = Some(failure);
                    }
                }
            }
            if names.is_empty() {
                return;
            }
        }
        self.failure = redirection;
    }

    /// Returns the keys that belong to another node, each with its reply.
    async fn send(&mut self, address: &Address, names: Vec<String>) -> Result<Vec<(String, Failure)>, Failure> {
        let mut connection = match self.connections.remove(address) {
            Some(connection) => connection,
            None => Connection::open(address, self.access).await?,
        };
        for name in &names {
            match self.value {
                Some(value) => connection.add(&[b"SET", name.as_bytes(), value]),
                None => connection.add(&[b"DEL", name.as_bytes()]),
            }
        }
        connection.send().await?;
        let mut redirected = Vec::new();
        let mut refusal = None;
        // All replies are read, so that no write is still on its way when the keys are deleted.
        for name in names {
            match connection.reply().await {
                Ok(()) => {}
                Err(reply) if self.routes.follow(&reply) => redirected.push((name, reply)),
                Err(reply @ Failure::Refused { .. }) => refusal = Some(reply),
                Err(lost) => return Err(lost),
            }
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        self.connections.insert(address.clone(), connection);
        Ok(redirected)
    }
}
