//! Commands about the server.

pub(super) mod acl;
pub(super) mod command_info;
pub(super) mod config;
pub(super) mod info;
pub(super) mod process;
pub(super) mod replicas;
pub(super) mod saving;
pub(super) mod sentinel;
pub(super) mod slow;
pub(super) mod sync;
