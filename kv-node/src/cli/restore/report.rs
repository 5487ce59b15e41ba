//! What `kv-node restore --into` prints.

use serde_json::{Value, json};

use super::keys::Copied;
use crate::cli::print_line;

/// The text of a dry run names so many of the keys that exist.
const EXISTING_SHOWN_MAX: usize = 20;

impl Copied {
    pub(super) fn print(&self, is_dry_run: bool, as_json: bool) {
        if as_json {
            return print_line(self.to_json(is_dry_run));
        }

        let Copied { restored, replaced, kept, expired, existing, indexes, .. } = self;
        let verb = if is_dry_run { "to restore" } else { "restored" };
        print_line(format_args!("keys {verb}: {restored}, kept because they exist: {kept}, expired: {expired}"));
        if !indexes.is_empty() {
            let counts = format!("{}, kept because they exist: {}", indexes.restored, indexes.kept);
            print_line(format_args!("search indexes {verb}: {counts}"));
        }
        if indexes.has_aliases() {
            let counts = format!("{}, kept because they exist: {}", indexes.aliases_restored, indexes.aliases_kept);
            print_line(format_args!("aliases {verb}: {counts}"));
        }
        if !is_dry_run {
            return;
        }

        let fate = if *replaced > 0 { "would replace" } else { "would keep" };
        for (database, key) in existing.iter().take(EXISTING_SHOWN_MAX) {
            print_line(format_args!("{fate} key {} of db{database}", key.escape_ascii()));
        }
        let unlisted_count = existing.len().saturating_sub(EXISTING_SHOWN_MAX);
        if unlisted_count > 0 {
            print_line(format_args!("{fate} {unlisted_count} more: add --json to list all of them"));
        }
        print_line("this was a dry run: nothing was written");
    }

    fn to_json(&self, is_dry_run: bool) -> Value {
        let mut json = json!({ "restored": self.restored, "kept": self.kept, "expired": self.expired });
        if !self.indexes.is_empty() {
            json["indexes"] = json!({ "restored": self.indexes.restored, "kept": self.indexes.kept });
        }
        if self.indexes.has_aliases() {
            json["aliases"] = json!({ "restored": self.indexes.aliases_restored, "kept": self.indexes.aliases_kept });
        }
        if is_dry_run {
            json["dry_run"] = true.into();
            json["replaced"] = self.replaced.into();
            let named =
                |(database, key): &(u32, Vec<u8>)| json!({ "database": database, "key": String::from_utf8_lossy(key) });
            json["existing"] = self.existing.iter().map(named).collect();
        }
        json
    }
}
