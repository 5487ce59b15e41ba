//! The settings of this machine's node, which the command can do without if it has `--addr`.

use std::path::PathBuf;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use crate::cli::serve::ServeArgs;

/// The settings that a node cannot do without.
const REQUIRED: [&str; 5] = ["id", "dir", "listen", "peer_listen", "peers"];
/// The settings that only a node has. An image sets the others for every command.
const OF_ONE_NODE: [&str; 2] = ["id", "peers"];

#[derive(Debug)]
pub(super) struct LocalNode {
    /// `None` if the command judges only the cluster at `--addr`.
    pub(super) settings: Option<ServeArgs>,
    /// The node's password file, which is also the login of the command.
    pub(super) password_file: Option<PathBuf>,
}

impl Args for LocalNode {
    fn augment_args(command: Command) -> Command {
        ServeArgs::augment_args(command).mut_args(relax)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ServeArgs::augment_args_for_update(command)
    }
}

fn relax(setting: Arg) -> Arg {
    let id = setting.get_id().as_str().to_owned();
    if !REQUIRED.contains(&&*id) {
        return setting;
    }

    let setting = setting.required(false).required_unless_present("addr");
    if OF_ONE_NODE.contains(&&*id) {
        setting.requires_all(REQUIRED.into_iter().filter(|other| *other != id))
    } else {
        setting
    }
}

impl FromArgMatches for LocalNode {
    fn from_arg_matches(matches: &ArgMatches) -> Result<LocalNode, clap::Error> {
        let settings = if matches.contains_id("id") { Some(ServeArgs::from_arg_matches(matches)?) } else { None };
        Ok(LocalNode { settings, password_file: matches.get_one("password_file").cloned() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = LocalNode::from_arg_matches(matches)?;
        Ok(())
    }
}
