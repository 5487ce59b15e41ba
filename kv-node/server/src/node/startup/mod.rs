//! What a cluster settles before it serves clients: its first settings, edited options, and whether
//! it has lost data.

pub(crate) mod bootstrap;
pub(crate) mod edited_options;
pub(crate) mod empty_start;
pub(crate) mod given_options;
pub(crate) mod hash_function;
pub(crate) mod hold;
pub(crate) mod rollback;
