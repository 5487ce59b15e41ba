//! What operators use: the command line, settings, monitoring, deployment files and the manual.

pub(crate) mod bootstrap;
mod deploy;
mod embedded;
pub(crate) mod http;
mod init;
pub(crate) mod manual;
mod operator;
mod settings;
