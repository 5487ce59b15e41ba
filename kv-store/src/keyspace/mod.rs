//! The state, its read views, and the few ways in which it changes.

pub(crate) mod allowance;
pub(crate) mod applying;
pub(crate) mod audit;
mod compaction;
pub mod diff;
pub(crate) mod editor;
pub(crate) mod eviction;
pub(crate) mod expiring;
pub(crate) mod formula;
pub(crate) mod item;
pub(crate) mod journal;
pub(crate) mod leases;
pub(crate) mod loading;
pub(crate) mod margin;
pub(crate) mod mutate;
pub(crate) mod page;
pub(crate) mod read_view;
pub(crate) mod rehash;
pub(crate) mod removals;
pub(crate) mod reservation;
pub(crate) mod results;
pub(crate) mod settings;
pub(crate) mod space_limits;
pub(crate) mod store;
pub(crate) mod store_id;
pub(crate) mod undo;
pub(crate) mod victims;
