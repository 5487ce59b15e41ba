//! The search indexes that `kv-node restore --into` creates: those that can cover a restored key.
//!
//! An index of the cluster is never replaced. Its programs may depend on a newer schema.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_search::catalog;
use kv_store::ReadView;

use super::router::Route;
use crate::cli::remote::client::ClientError;

/// What has become of the indexes.
#[derive(Debug, Default)]
pub(super) struct Indexes {
    pub(super) restored: u64,
    /// The cluster has an index of the same name.
    pub(super) kept: u64,
    /// The state of each shard has all indexes.
    seen: BTreeSet<Bytes>,
}

impl Indexes {
    pub(super) fn is_empty(&self) -> bool {
        self.restored + self.kept == 0
    }

    /// Creates the indexes of a state whose prefixes overlap this one. The error names the index.
    pub(super) fn copy(
        &mut self,
        state: &ReadView,
        prefix: &[u8],
        route: Route<'_>,
        is_dry_run: bool,
    ) -> Result<(), String> {
        for name in catalog::names(state) {
            let failed = |cause: &dyn std::fmt::Display| format!("search index {}: {cause}", name.escape_ascii());
            let Some((prefixes, words)) = catalog::prefixes(state, &name).zip(catalog::words(state, &name)) else {
                return Err(failed(&"a newer release has created it, so use the kv-node of that release"));
            };
            let overlaps = prefixes.iter().any(|own| own.starts_with(prefix) || prefix.starts_with(own));
            if !overlaps || !self.seen.insert(name.clone()) {
                continue;
            }
            if is_dry_run {
                if exists(route, &name).map_err(|error| failed(&error))? {
                    self.kept += 1;
                } else {
                    self.restored += 1;
                }
                continue;
            }

            match route.call(&[&["FT.CREATE".into(), name.clone()], &words[..]].concat()) {
                Ok(_) => self.restored += 1,
                Err(ClientError::Refused { text, .. }) if text.contains("Index already exists") => self.kept += 1,
                // It has not reached every shard yet, and spreads by itself.
                Err(ClientError::Refused { .. }) if matches!(exists(route, &name), Ok(true)) => self.restored += 1,
                Err(error) => return Err(failed(&error)),
            }
        }
        Ok(())
    }
}

fn exists(route: Route<'_>, name: &Bytes) -> Result<bool, ClientError> {
    Ok(matches!(route.call(&["FT._LIST"])?, Frame::Array(names) if names.contains(&Frame::Bulk(name.clone()))))
}
