//! Mistakes that the property test switches on one by one, to show that it finds them. In other
//! builds this code does nothing.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A search does not read the keys that were written after the tables' excerpt.
    NewKeysIgnored,
    /// A search believes the tables about a document of which something has expired.
    ExpiryIgnored,
    /// The columns keep the values of a document that has changed.
    OldValuesKept,
    /// A document counts as a match if it has the words of a phrase anywhere.
    PhraseTakenForExact,
    /// A page by a field ends within a tie, in the order of ids.
    TiesCut,
    /// A weight is multiplied by a count, where a scan adds it so many times.
    WeightsMultiplied,
    /// The rarity of a word counts the old values of changed documents too.
    OutdatedWordsCounted,
    /// A search uses the tables of the definition before an `FT.ALTER`.
    AlterIgnored,
}

kv_node_util::planted_switch!(test);
