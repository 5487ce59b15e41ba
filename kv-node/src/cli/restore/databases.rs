//! The databases of a saved state: which of them are copied, and whether new nodes have them all.

use kv_store::{ReadView, Space};

/// The default of `kv-node serve --databases`.
pub(super) const DATABASES_COUNT: u32 = 16;

/// The value of `--database`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Databases {
    #[default]
    All,
    Only(Space),
}

impl Databases {
    pub(super) fn parse(text: &str) -> Result<Databases, &'static str> {
        match text.parse().map(Space::new) {
            Ok(space) if space != Space::SYSTEM => Ok(Databases::Only(space)),
            _ if text.eq_ignore_ascii_case("all") => Ok(Databases::All),
            _ => Err("expected the number of a database, or all"),
        }
    }

    pub(super) fn contains(self, space: Space) -> bool {
        match self {
            Databases::All => space != Space::SYSTEM,
            Databases::Only(only) => space == only,
        }
    }
}

/// An error if nodes with so many databases would hide keys of this state.
pub(super) fn check(state: &ReadView, databases_count: u32) -> Result<(), String> {
    let is_hidden = |space: Space| space != Space::SYSTEM && space.get() >= databases_count;
    let hidden = state.spaces().map(|(space, _)| space).filter(|space| is_hidden(*space));
    let counts: Vec<(Space, usize)> = hidden.map(|space| (space, state.space(space).iter().count())).collect();
    let Some((highest, _)) = counts.iter().rfind(|(_, count)| *count > 0) else { return Ok(()) };

    let keys_count: usize = counts.iter().map(|(_, count)| count).sum();
    let needed = highest.get() + 1;
    Err(format!(
        "the state has keys up to database {highest}, so nodes with {databases_count} databases would hide \
         {keys_count} of them.\n\
         To serve these keys, set databases = {needed} for all new nodes, and run the command again with --config or \
         --databases {needed}.\n\
         To keep them hidden, give --databases {needed} only to this command"
    ))
}
