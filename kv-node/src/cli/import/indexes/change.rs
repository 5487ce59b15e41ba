//! The commands that create and drop an index, as Redis logs and replicates them.
//!
//! A change is sent to one node, and is not part of a batch, because it concerns all shards. So
//! it can be repeated after a failure, and has the same effect then.

use bytes::Bytes;
use kv_node_search::{Definition, SearchError};

use super::super::batch::failure;
use super::super::error::Error;
use super::super::rewrite::is;
use super::super::shown;
use super::super::target::Target;
use super::{call, names_in_cluster};
use crate::cli::print_error;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli::import) enum Change {
    /// It replaces an index of the same name. `words` are those of `FT.CREATE` after the name.
    Create { name: Bytes, words: Vec<Bytes> },
    /// Newer releases of Redis replicate a `DEL` for each document instead.
    Drop { name: Bytes, deletes_documents: bool },
}

impl Change {
    /// `None` for any other command, also one of search.
    pub(in crate::cli::import) fn of(command: &[Bytes]) -> Option<Change> {
        let [first, name, rest @ ..] = command else { return None };
        // Redis 8 has the commands for a single shard under names with an underscore.
        let first = first.strip_prefix(b"_").unwrap_or(first);
        let is_any = |names: [&str; 2]| names.iter().any(|name| is(first, name));
        let has = |option: &str| rest.iter().any(|word| is(word, option));
        if is_any(["FT.CREATE", "FT._CREATEIFNX"]) {
            Some(Change::Create { name: name.clone(), words: rest.to_vec() })
        } else if is_any(["FT.DROPINDEX", "FT._DROPINDEXIFX"]) {
            Some(Change::Drop { name: name.clone(), deletes_documents: has("DD") })
        } else if is_any(["FT.DROP", "FT._DROPIFX"]) {
            Some(Change::Drop { name: name.clone(), deletes_documents: !has("KEEPDOCS") && !has("_FORCEKEEPDOCS") })
        } else {
            None
        }
    }

    /// Why the cluster would refuse it in this database.
    pub(in crate::cli::import) fn why_unfit(&self, database: u64) -> Option<String> {
        match self {
            Change::Create { name, words } if database == 0 => why_unfit(name, words),
            Change::Create { name, .. } => {
                Some(format!("the search index {}: only database 0 can have indexes", shown(name)))
            }
            Change::Drop { .. } => None,
        }
    }

    pub(in crate::cli::import) fn apply(&self, target: &mut Target) -> Result<(), Error> {
        let (Change::Create { name, .. } | Change::Drop { name, .. }) = self;
        let deletes_documents = matches!(self, Change::Drop { deletes_documents: true, .. });
        if names_in_cluster(target)?.contains(name) {
            let mut request = vec!["FT.DROPINDEX".into(), name.clone()];
            request.extend(deletes_documents.then(|| "DD".into()));
            send(target, &request, false)?;
        } else if deletes_documents {
            print_error(format_args!(
                "warning: Redis has dropped the search index {} with its documents. The cluster lacks that index, and \
                 may still have them: check with --compare",
                shown(name)
            ));
        }
        match self {
            Change::Create { words, .. } => {
                send(target, &[&["FT.CREATE".into(), name.clone()], &words[..]].concat(), true)
            }
            Change::Drop { .. } => Ok(()),
        }
    }
}

/// Why the cluster would refuse the words of `FT.CREATE` after the name.
pub(super) fn why_unfit(name: &[u8], words: &[Bytes]) -> Option<String> {
    let cause = match Definition::parse(name, words).err()? {
        SearchError::Mistake(cause) => cause,
        other => other.to_string(),
    };
    Some(format!("the search index {}: {cause}", shown(name)))
}

/// Sends a request after which its index `must_exist`, or must not. An error does not count if that
/// is so: an earlier attempt has worked, or the change is still on its way to other shards.
fn send(target: &mut Target, request: &[Bytes], must_exist: bool) -> Result<(), Error> {
    match target.retry_between_batches(|client| call(client, request))? {
        Err(refusal) if names_in_cluster(target)?.contains(&request[1]) != must_exist => {
            target.skip_or_stop(&failure(request, &refusal))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(line: &'static str) -> Option<Change> {
        Change::of(&line.split(' ').map(Bytes::from).collect::<Vec<_>>())
    }

    #[test]
    fn only_some_forms_delete_documents() {
        for (line, deletes_documents) in [
            ("ft.dropindex i", false),
            ("FT._DROPINDEXIFX i dd", true),
            ("_FT._DROPINDEXIFX i _FORCEKEEPDOCS", false),
            ("FT._DROPIFX i", true),
            ("FT._DROPIFX i KEEPDOCS", false),
            ("_FT.DROP i _FORCEKEEPDOCS", false),
        ] {
            assert_eq!(change(line), Some(Change::Drop { name: "i".into(), deletes_documents }), "{line}");
        }
        assert_eq!(change("FT._ALTERIFNX i SCHEMA ADD t TAG"), None);
    }

    #[test]
    fn an_index_fits_only_in_database_0() {
        let create = change("_FT._CREATEIFNX i SCHEMA t TAG").unwrap();
        assert_eq!(create.why_unfit(0), None);
        assert!(create.why_unfit(1).unwrap().contains("only database 0"));
    }
}
