//! Every way into and out of a cluster keeps its data.

pub(crate) mod archive;
mod backup;
mod copies;
mod disasters;
mod export;
mod import;
mod recover;
mod restored_users;
mod values;
