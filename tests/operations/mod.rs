//! What operators use: the command line, settings, monitoring, deployment files and the manual.

mod access;
pub(crate) mod bootstrap;
mod containers;
mod deploy;
mod edited_options;
mod embedded;
pub(crate) mod http;
mod init;
pub(crate) mod manual;
mod operator;
mod settings;
mod usage;
