//! What is known of a command without running it: its name, arguments, flags and keys.

mod absent;
mod argument;
mod catalog;
mod error;
pub(crate) mod flags;
mod groups;
pub(crate) mod keys;
mod request;
mod resuming;
mod row;
pub(crate) mod secrets;

pub(crate) use absent::is_absent;
pub(crate) use argument::{Argument, ArgumentKind};
pub(crate) use catalog::Catalog;
pub(crate) use error::{CommandError, quote};
pub(crate) use flags::{Flags, Handling};
pub(crate) use groups::Category;
pub use groups::Group;
pub(crate) use request::{OwnedRequest, Request};
pub(crate) use resuming::Resuming;
pub(crate) use row::{Spec, subscribed};
