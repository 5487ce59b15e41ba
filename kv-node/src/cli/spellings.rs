//! Lets every option take its value as people write it: `~/kv` for a path, `JSON` for `json`.

use std::any::TypeId;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Command};
use kv_node_util::home;

pub(super) fn accept_all(command: Command) -> Command {
    command.mut_args(accept).mut_subcommands(accept_all)
}

fn accept(option: Arg) -> Arg {
    if option.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        option.value_parser(PathBufValueParser::new().map(home::expand))
    } else if option.get_action().takes_values() && !option.get_possible_values().is_empty() {
        option.ignore_case(true)
    } else {
        option
    }
}
