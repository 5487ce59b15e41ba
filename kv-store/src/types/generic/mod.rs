//! Ops on keys of any type, and on whole spaces.

mod copy;
mod expiry;
mod reads;
mod remove;
pub(crate) mod spaces;
