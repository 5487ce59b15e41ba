//! The databases of a saved state: whether the new nodes have all of them.

use kv_store::{ReadView, Space};

/// The default of `kv-node serve --databases`.
pub(super) const DATABASES_COUNT: u32 = 16;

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
