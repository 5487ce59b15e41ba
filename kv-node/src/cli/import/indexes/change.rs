//! The commands that change indexes and aliases, as Redis logs and replicates them.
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
use super::{Names, aliases_in_cluster, aliases_of, call, definition, names, names_in_cluster};
use crate::cli::print_error;
use crate::cli::remote::client::Client;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli::import) enum Change {
    /// It replaces an index of the same name. `words` are those of `FT.CREATE` after the name.
    Create { name: Bytes, words: Vec<Bytes> },
    /// `words` are those of `FT.ALTER` after the name.
    Alter { name: Bytes, words: Vec<Bytes> },
    /// Newer releases of Redis replicate a `DEL` for each document instead.
    Drop { name: Bytes, deletes_documents: bool },
    /// It adds or moves an alias. Without an index, it removes that.
    Alias { alias: Bytes, index: Option<Bytes> },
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
        } else if is_any(["FT.ALTER", "FT._ALTERIFNX"]) {
            Some(Change::Alter { name: name.clone(), words: rest.to_vec() })
        } else if is_any(["FT.ALIASADD", "FT._ALIASADDIFNX"]) || is(first, "FT.ALIASUPDATE") {
            Some(Change::Alias { alias: name.clone(), index: Some(rest.first()?.clone()) })
        } else if is_any(["FT.ALIASDEL", "FT._ALIASDELIFX"]) {
            Some(Change::Alias { alias: name.clone(), index: None })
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
            Change::Alter { name, words } => added_fields(name, words).err().map(|error| unfit(name, error)),
            Change::Drop { .. } | Change::Alias { .. } => None,
        }
    }

    /// If the cluster `may_be_ahead`, because it has copied later definitions, a name that is an
    /// alias by now may have been that of another index. So no index is dropped by its alias then.
    pub(in crate::cli::import) fn apply(&self, target: &mut Target, may_be_ahead: bool) -> Result<(), Error> {
        match self {
            Change::Create { name, words } => create(target, name, words),
            Change::Alter { name, words } => alter(target, name, words),
            Change::Drop { name, deletes_documents } => {
                match resolve(target, name)?.filter(|index| index == name || !may_be_ahead) {
                    Some(index) => drop_index(target, &index, *deletes_documents),
                    None => {
                        if *deletes_documents {
                            warn_of_documents(name);
                        }
                        Ok(())
                    }
                }
            }
            Change::Alias { alias, index } => set_alias(target, alias, index.as_ref()),
        }
    }

    /// What it changes, for a message.
    pub(super) fn subject(&self) -> String {
        match self {
            Change::Create { name, .. } | Change::Alter { name, .. } | Change::Drop { name, .. } => {
                format!("the search index {}", shown(name))
            }
            Change::Alias { alias, .. } => format!("the alias {}", shown(alias)),
        }
    }
}

/// An index that is replaced keeps its aliases, because the source may be unable to name them.
fn create(target: &mut Target, name: &Bytes, words: &[Bytes]) -> Result<(), Error> {
    let mut aliases = Names::new();
    if names_in_cluster(target)?.contains(name) {
        aliases = target.retry_between_batches(|client| aliases_of(client, name))?.unwrap_or_default();
        drop_index(target, name, false)?;
    }

    let request = [&["FT.CREATE".into(), name.clone()], words].concat();
    send(target, &request, |target| Ok(names_in_cluster(target)?.contains(name)))?;
    aliases.iter().try_for_each(|alias| set_alias(target, alias, Some(name)))
}

/// The cluster may have a later definition with these fields, or lack an index that was dropped
/// later, or that does not fit.
fn alter(target: &mut Target, name: &Bytes, words: &[Bytes]) -> Result<(), Error> {
    let Some(name) = resolve(target, name)? else { return Ok(()) };
    send(target, &[&["FT.ALTER".into(), name.clone()], words].concat(), |target| {
        let present = target.retry_between_batches(|client| definition(client, &name))?;
        let present = present.ok().and_then(|words| Definition::parse(&name, &words).ok());
        let Some((present, added)) = present.zip(added_fields(&name, words).ok()) else { return Ok(false) };
        Ok(added.field_names().all(|field| present.field_names().any(|other| other == field)))
    })
}

fn warn_of_documents(name: &[u8]) {
    print_error(format_args!(
        "warning: Redis has dropped the search index {} with its documents. The cluster lacks an index of that name, \
         and may still have them: check with --compare",
        shown(name)
    ));
}

fn drop_index(target: &mut Target, name: &Bytes, deletes_documents: bool) -> Result<(), Error> {
    let mut request = vec!["FT.DROPINDEX".into(), name.clone()];
    request.extend(deletes_documents.then(|| "DD".into()));

    match target.retry_between_batches(|client| drop_if_listed(client, name, &request))? {
        Some(refusal) if names_in_cluster(target)?.contains(name) => target.skip_or_stop(&failure(&request, &refusal)),
        _ => Ok(()),
    }
}

/// Returns the refusal, if there is one. After an attempt whose reply was lost, the name may be
/// only an alias, and the same request would drop another index.
fn drop_if_listed(client: &mut Client, name: &Bytes, request: &[Bytes]) -> Result<Option<String>, Error> {
    match names(client)? {
        Ok(names) if names.contains(name) => Ok(call(client, request)?.err()),
        listed => Ok(listed.err()),
    }
}

/// If the cluster lacks the index, it gets no such alias either.
fn set_alias(target: &mut Target, alias: &Bytes, index: Option<&Bytes>) -> Result<(), Error> {
    let names = names_in_cluster(target)?;
    let index = index.filter(|index| names.contains(*index));
    let request = match index {
        Some(index) => vec!["FT.ALIASUPDATE".into(), alias.clone(), index.clone()],
        None => vec!["FT.ALIASDEL".into(), alias.clone()],
    };
    send(target, &request, |target| Ok(aliases_in_cluster(target)?.get(alias) == index))
}

/// The index of the cluster that has this name or alias.
fn resolve(target: &mut Target, name: &Bytes) -> Result<Option<Bytes>, Error> {
    if names_in_cluster(target)?.contains(name) {
        return Ok(Some(name.clone()));
    }
    Ok(aliases_in_cluster(target)?.remove(name))
}

/// A definition with only the fields that these words of `FT.ALTER` add.
fn added_fields(name: &[u8], words: &[Bytes]) -> Result<Definition, SearchError> {
    match words {
        [schema, add, fields @ ..] if is(schema, "SCHEMA") && is(add, "ADD") => {
            Definition::parse(name, &[std::slice::from_ref(schema), fields].concat())
        }
        _ => {
            let option = words.first().map(|word| shown(word)).unwrap_or_default();
            Err(SearchError::Mistake(format!("the option {option} of FT.ALTER is not supported")))
        }
    }
}

/// Why the cluster would refuse the words of `FT.CREATE` after the name.
pub(super) fn why_unfit(name: &[u8], words: &[Bytes]) -> Option<String> {
    Definition::parse(name, words).err().map(|error| unfit(name, error))
}

fn unfit(name: &[u8], error: SearchError) -> String {
    let cause = match error {
        SearchError::Mistake(cause) => cause,
        other => other.to_string(),
    };
    format!("the search index {}: {cause}", shown(name))
}

/// Sends a request. An error does not count if its effect `is_there`: an earlier attempt has
/// worked, or the change is still on its way to other shards.
fn send(
    target: &mut Target,
    request: &[Bytes],
    is_there: impl FnOnce(&mut Target) -> Result<bool, Error>,
) -> Result<(), Error> {
    let Err(refusal) = target.retry_between_batches(|client| call(client, request))? else { return Ok(()) };
    if is_there(target)? { Ok(()) } else { target.skip_or_stop(&failure(request, &refusal)) }
}

#[cfg(test)]
mod tests {
    use std::io::{Write, read_to_string};
    use std::net::{Shutdown, TcpListener};
    use std::time::Duration;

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
        assert_eq!(change("FT.SYNUPDATE i group tea"), None);
    }

    #[test]
    fn added_fields_fit_if_an_index_could_have_them() {
        let why_unfit = |line| change(line).unwrap().why_unfit(0);
        assert_eq!(why_unfit("_FT._ALTERIFNX i schema add $.t AS t TAG"), None);
        assert!(why_unfit("FT.ALTER i SCHEMA ADD s GEOSHAPE").unwrap().contains("GEOSHAPE"));
        assert!(why_unfit("FT.ALTER i SKIPINITIALSCAN SCHEMA ADD t TAG").unwrap().contains("SKIPINITIALSCAN"));
    }

    #[test]
    fn an_index_fits_only_in_database_0() {
        let create = change("_FT._CREATEIFNX i SCHEMA t TAG").unwrap();
        assert_eq!(create.why_unfit(0), None);
        assert!(create.why_unfit(1).unwrap().contains("only database 0"));
    }

    #[test]
    fn a_drop_is_not_repeated_once_its_index_is_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut client = Client::connect_with(&address, Duration::from_secs(60), &Default::default()).unwrap();
        let (mut node, _) = listener.accept().unwrap();
        node.write_all(b"*2\r\n+old\r\n+new\r\n+OK\r\n*1\r\n+new\r\n").unwrap();

        let request = ["FT.DROPINDEX", "old"].map(Bytes::from);
        for _ in 0..2 {
            assert!(matches!(drop_if_listed(&mut client, &request[1], &request), Ok(None)));
        }
        client.socket().shutdown(Shutdown::Write).unwrap();
        assert_eq!(read_to_string(node).unwrap().matches("FT.DROPINDEX").count(), 1);
    }
}
