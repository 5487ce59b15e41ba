//! The search indexes that `kv-node restore --into` creates: those that can cover a restored key.
//!
//! Their aliases come with them. An index or alias of the cluster is never replaced.
//! Its programs may depend on a newer schema.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_node_search::{aliases, catalog};
use kv_store::ReadView;

use super::router::Route;
use crate::cli::remote::client::ClientError;

/// What has become of the indexes.
#[derive(Debug, Default)]
pub(super) struct Indexes {
    pub(super) restored: u64,
    /// The cluster has an index of the same name.
    pub(super) kept: u64,
    pub(super) aliases_restored: u64,
    /// The cluster has an alias of the same name.
    pub(super) aliases_kept: u64,
    /// The state of each shard has all indexes.
    seen: BTreeSet<Bytes>,
}

impl Indexes {
    pub(super) fn is_empty(&self) -> bool {
        self.restored + self.kept == 0
    }

    pub(super) fn has_aliases(&self) -> bool {
        self.aliases_restored + self.aliases_kept > 0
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
            } else {
                self.create(&name, &words, route).map_err(|error| failed(&error))?;
            }

            for alias in aliases::of_index(state, &name) {
                let added = self.add_alias(&alias, &name, route, is_dry_run);
                added.map_err(|error| failed(&format_args!("alias {}: {error}", alias.escape_ascii())))?;
            }
        }
        Ok(())
    }

    fn create(&mut self, name: &Bytes, words: &[Bytes], route: Route<'_>) -> Result<(), ClientError> {
        match route.call(&[&["FT.CREATE".into(), name.clone()], words].concat()) {
            Ok(_) => self.restored += 1,
            Err(ClientError::Refused { text, .. }) if text.contains("Index already exists") => self.kept += 1,
            // It has not reached every shard yet, and spreads by itself.
            Err(ClientError::Refused { .. }) if matches!(exists(route, name), Ok(true)) => self.restored += 1,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn add_alias(
        &mut self,
        alias: &Bytes,
        index: &Bytes,
        route: Route<'_>,
        is_dry_run: bool,
    ) -> Result<(), ClientError> {
        if has_alias(route, alias)? {
            self.aliases_kept += 1;
            return Ok(());
        }

        // After an error, it may only have yet to reach every shard.
        if !is_dry_run
            && let Err(error) = route.call(&["FT.ALIASADD".into(), alias.clone(), index.clone()])
            && !matches!(has_alias(route, alias), Ok(true))
        {
            return Err(error);
        }
        self.aliases_restored += 1;
        Ok(())
    }
}

fn has_alias(route: Route<'_>, alias: &Bytes) -> Result<bool, ClientError> {
    for index in route.call(&["FT._LIST"])?.items().unwrap_or_default() {
        let Frame::Bulk(index) = index else { continue };
        let aliases = route.call(&["FT.ALIASLIST".into(), index])?.items().unwrap_or_default();
        if aliases.contains(&Frame::Bulk(alias.clone())) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn exists(route: Route<'_>, name: &Bytes) -> Result<bool, ClientError> {
    Ok(matches!(route.call(&["FT._LIST"])?, Frame::Array(names) if names.contains(&Frame::Bulk(name.clone()))))
}
