//! What the commands on definitions and aliases write to the system space.
//!
//! Each is a function of a state. The leader runs it like a script, or on a divided shard the
//! client's node [does](super::sharded::change).

use kv_node_search::{Definition, Formula, aliases, catalog as indexes};
use kv_store::{Op, PutManyCondition, ReadView, Space};

use super::caller::{Caller, READS};
use crate::command::spec::CommandError;

/// Clients match these texts exactly.
const INDEX_EXISTS: &str = "Index already exists";
const ALIAS_EXISTS: &str = "Alias already exists";
const NO_ALIAS: &str = "Alias does not exist";
const NO_INDEX_FOR_ALIAS: &str = "Unknown index name (or name is an alias itself)";

/// Finds the change that a request makes in a state.
pub(super) type Planner = fn(&Caller, &ReadView) -> Result<Change, CommandError>;

#[derive(Default)]
pub(super) struct Change {
    /// Keys of the system space, each with its new value, or without one if it is deleted.
    writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The definition that it stores. Every shard needs the memory for it.
    pub(super) definition: Option<Definition>,
}

impl Change {
    /// Removes the definition and the aliases of an index.
    pub(super) fn removal(state: &ReadView, index: &[u8]) -> Change {
        let mut change = Change::without_aliases(state, index);
        change.writes.push((indexes::key_of(index), None));
        change
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.iter().map(|(key, _)| &key[..])
    }

    /// Its ops on the system space.
    pub(super) fn ops(&self) -> impl Iterator<Item = Op<'_>> {
        self.writes.iter().map(|(key, value)| match value {
            Some(value) => Op::PutMany { pairs: vec![(key, value)], condition: PutManyCondition::Always },
            None => Op::Delete { keys: vec![key] },
        })
    }

    fn without_aliases(state: &ReadView, index: &[u8]) -> Change {
        let writes = aliases::of_index(state, index).iter().map(|alias| (aliases::key_of(alias), None)).collect();
        Change { writes, definition: None }
    }

    fn storing(mut self, state: &ReadView, definition: Definition) -> Result<Change, CommandError> {
        self.writes.push((indexes::key_of(definition.name()), Some(indexes::encode(state, &definition)?)));
        Ok(Change { definition: Some(definition), ..self })
    }
}

pub(super) fn create(caller: &Caller, state: &ReadView) -> Result<Change, CommandError> {
    let name = caller.name();
    if has_index(state, name) {
        return Err(CommandError::other(INDEX_EXISTS));
    }

    indexes::check_size(name, &caller.request[2..])?;
    let definition = Definition::parse(name, &caller.request[2..])?;
    caller.check(definition.prefixes(), READS)?;
    if let Some(hidden) = aliases::index_of(state, name) {
        caller.check_index(state, hidden)?;
    }

    // An alias that has outlived an earlier index of this name must not come back.
    Change::without_aliases(state, name).storing(state, definition.with_formula(Formula::V2))
}

pub(super) fn alter(caller: &Caller, state: &ReadView) -> Result<Change, CommandError> {
    indexes::check_size(caller.name(), &caller.request[2..])?;
    let definition = caller.definition(state, READS)?.altered(&caller.request[2..])?;
    Change::default().storing(state, definition)
}

pub(super) fn add_alias(caller: &Caller, state: &ReadView) -> Result<Change, CommandError> {
    if has_index(state, &caller.request[2]) && aliases::index_of(state, caller.name()).is_some() {
        return Err(CommandError::other(ALIAS_EXISTS));
    }
    update_alias(caller, state)
}

pub(super) fn update_alias(caller: &Caller, state: &ReadView) -> Result<Change, CommandError> {
    let alias = caller.name();
    let index = &caller.request[2];
    if !has_index(state, index) {
        return Err(CommandError::other(NO_INDEX_FOR_ALIAS));
    }

    caller.check_index(state, index)?;
    if let Some(earlier) = aliases::index_of(state, alias) {
        caller.check_index(state, earlier)?;
    }

    let value = aliases::encode(state, alias, index)?;
    Ok(Change { writes: vec![(aliases::key_of(alias), Some(value))], definition: None })
}

pub(super) fn delete_alias(caller: &Caller, state: &ReadView) -> Result<Change, CommandError> {
    let index = aliases::index_of(state, caller.name()).ok_or(CommandError::other(NO_ALIAS))?;
    caller.check_index(state, index)?;
    Ok(Change { writes: vec![(aliases::key_of(caller.name()), None)], definition: None })
}

fn has_index(state: &ReadView, name: &[u8]) -> bool {
    state.get_in(Space::SYSTEM, &indexes::key_of(name)).is_some()
}
