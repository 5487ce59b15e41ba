//! The documents of a definition in one state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use kv_store::unstable::{Slots, slot_of};
use kv_store::{ReadView, Space, Version};

use crate::aggregate::Rows;
use crate::budget::{Budget, Limits, TOO_LARGE};
use crate::definition::Definition;
use crate::document::Document;
use crate::error::Result;
use crate::tables::{Indexer, Key, Lookup, SharedTables};
use crate::{aggregate, info, search, tag_values};

/// The steps of passing one key, and of looking one up.
const KEY_STEPS_COUNT: usize = 16;
const LOOKUP_STEPS_COUNT: usize = 128;

/// What answers the requests on an index: its documents, or the [parts](crate::Parts) that shards
/// have made of theirs. The words of a request are those after the name of the index.
pub trait Searchable {
    /// The definition of the index.
    fn definition(&self) -> &Definition;

    /// Answers `FT.SEARCH`.
    fn search(&self, words: &[Bytes], protocol: Protocol) -> Result<Frame>;

    /// Answers `FT.AGGREGATE`.
    fn aggregate(&self, words: &[Bytes]) -> Result<Rows>;

    /// Answers `FT.INFO`.
    fn info(&self, protocol: Protocol) -> Result<Frame>;

    /// Answers `FT.TAGVALS`.
    fn tag_values(&self, words: &[Bytes]) -> Result<Frame>;
}

/// The documents of a definition in one state.
pub struct Index {
    pub(crate) database: ReadView,
    pub(crate) definition: Definition,
    pub(crate) limits: Limits,
    tables: Option<Arc<SharedTables>>,
    /// The slots whose keys are no documents.
    hidden: Option<Slots>,
}

impl Index {
    /// The index on database 0 of a state. Each request has these limits, and reads all documents.
    pub fn new(state: &ReadView, definition: Definition, limits: Limits) -> Index {
        Index { database: state.space(Space::ZERO), definition, limits, tables: None, hidden: None }
    }

    /// Lets requests read fewer documents. Their results are the same, whatever state the indexer
    /// has seen last.
    #[must_use]
    pub fn with_tables(self, indexer: &Indexer) -> Index {
        Index { tables: indexer.tables_of(&self.definition), ..self }
    }

    /// Counts this time, which a request has waited for its turn, toward its time limit.
    #[must_use]
    pub fn after_waiting(self, waited: Duration) -> Index {
        Index { limits: Limits { waited, ..self.limits }, ..self }
    }

    /// The index of only the documents in these slots.
    #[must_use]
    pub fn in_slots(self, slots: &Slots) -> Index {
        Index { hidden: Some(&Slots::all() - slots), ..self }
    }

    /// The keys of its documents with their versions, in order.
    pub fn keys(&self) -> Result<Vec<(&[u8], Version)>> {
        let budget = Budget::new(self.limits, None);
        let mut keys = Vec::new();
        self.for_each_document(None, &budget, &mut |document| {
            if self.is_indexed(&document, &budget)? {
                budget.hold(size_of::<(&[u8], Version)>() + document.key.len())?;
                keys.push((document.key, document.version));
            }
            Ok(())
        })?;
        Ok(keys)
    }

    /// Visits the live keys of the right type in order: all under the prefixes, or those of a list
    /// in order.
    pub(crate) fn for_each_document<'a>(
        &'a self,
        keys: Option<&'a [Key]>,
        budget: &Budget,
        visit: &mut dyn FnMut(Document<'a>) -> Result,
    ) -> Result {
        let mut pass = |key: &'a [u8], stored| {
            budget.spend(KEY_STEPS_COUNT)?;
            let is_hidden = self.hidden.as_ref().is_some_and(|hidden| hidden.contains(slot_of(key)));
            Document::of(&self.definition, key, stored).filter(|_| !is_hidden).map_or(Ok(()), &mut *visit)
        };
        let Some(keys) = keys else {
            let mut all =
                self.definition.distinct_prefixes().into_iter().flat_map(|prefix| self.database.prefix(prefix));
            return all.try_for_each(|(key, stored)| pass(key, stored));
        };
        for keys in keys.chunks(32) {
            budget.spend(keys.len() * LOOKUP_STEPS_COUNT)?;
            self.database.prefetch(keys.iter().map(|key| &key[..]));
            for key in keys {
                self.database.get(key).map_or(Ok(()), |stored| pass(key, stored))?;
            }
        }
        Ok(())
    }

    pub(crate) fn is_indexed(&self, document: &Document<'_>, budget: &Budget) -> Result<bool> {
        Ok(document.unfit_field(&self.definition, budget)?.is_none())
    }

    /// Asks the tables. Returns the answer, and in order the keys that it leaves out because only
    /// the view knows them. Returns `None` if the caller has to read all documents.
    ///
    /// The indexer waits meanwhile, so `ask` must be brief.
    pub(crate) fn look_up<T>(
        &self,
        budget: &Budget,
        ask: impl FnOnce(&Lookup<'_>) -> Result<T>,
    ) -> Result<Option<(T, Vec<Key>)>> {
        self.look_up_without(&[], budget, ask)
    }

    /// Asks the tables about all but some keys, which are in order.
    pub(crate) fn look_up_without<T>(
        &self,
        excluded: &[Key],
        budget: &Budget,
        ask: impl FnOnce(&Lookup<'_>) -> Result<T>,
    ) -> Result<Option<(T, Vec<Key>)>> {
        let Some(shared) = &self.tables else { return Ok(None) };
        // A request must not fail for memory that it would not need without the tables.
        let budget = &budget.beside(self.limits.bytes_max / 2);
        let excerpt = self.definition.excerpt(&self.database);
        let Some(tables) = shared.read() else { return Ok(None) };
        let lookup = Lookup::new(&tables, &excerpt, self.database.clock_ms(), self.hidden.as_ref(), excluded, budget);
        let found = lookup.and_then(|lookup| Ok((ask(&lookup)?, lookup.unknown)));
        drop(tables);
        match found {
            Ok(found) => Ok(Some(found)),
            Err(error) if error == TOO_LARGE => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The memory of its tables.
    pub(crate) fn tables_bytes(&self) -> usize {
        self.tables.as_ref().and_then(|shared| shared.read()).map_or(0, |tables| tables.size_bytes())
    }
}

/// Sorts keys, and drops repeated ones.
pub(crate) fn in_order(mut keys: Vec<Key>) -> Vec<Key> {
    keys.sort();
    keys.dedup();
    keys
}

impl Searchable for Index {
    fn definition(&self) -> &Definition {
        &self.definition
    }

    fn search(&self, words: &[Bytes], protocol: Protocol) -> Result<Frame> {
        search::Search::new(words, &self.definition, self.limits)?.answer(self, protocol)
    }

    fn aggregate(&self, words: &[Bytes]) -> Result<Rows> {
        aggregate::Aggregation::new(words, &self.definition, self.limits)?.answer(self)
    }

    fn info(&self, protocol: Protocol) -> Result<Frame> {
        Ok(info::Census::of(self)?.reply(&self.definition, protocol))
    }

    fn tag_values(&self, words: &[Bytes]) -> Result<Frame> {
        tag_values::part(self, words).map(tag_values::reply)
    }
}
