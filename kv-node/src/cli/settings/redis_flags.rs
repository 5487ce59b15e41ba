//! Explains a command line that was written for `redis-server`, as in a compose file.
//!
//! It repeats no values, because some are passwords.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;

use super::redis_conf::equivalent;
use super::{flags, subcommand, takes_settings};
use crate::cli::redis_files::directives;

const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];
const SENTINELS: [&str; 2] = ["redis-sentinel", "valkey-sentinel"];

/// A tip for each word that only Redis understands. There is none for a command that starts no
/// node: its `--port` or `--timeout` means something else.
pub(super) fn tips(program: &Command, words: &[OsString]) -> Vec<String> {
    let (command, end) = subcommand(program, words);
    let has_subcommand = end > 1;
    if has_subcommand && !takes_settings(command) {
        return Vec::new();
    }

    let written: Vec<&str> = flags(&words[end..]).filter_map(|word| word.to_str()).collect();
    let serve = super::serve();
    let mut tips = Vec::from_iter(written.first().and_then(|first| tip_for_program(first)));
    for name in written.iter().filter_map(|word| word.strip_prefix("--")?.split('=').next()) {
        let is_setting = is_flag_of(&serve, name);
        let tip = if !directives::is_known(name) || is_setting && has_subcommand {
            continue;
        } else if is_setting {
            format!("--{name} is a flag of kv-node serve too")
        } else {
            format!("--{name} is a flag of redis-server: {}", equivalent(name))
        };
        if !tips.contains(&tip) {
            tips.push(tip);
        }
    }
    if !tips.is_empty() {
        tips.push("kv-node serve starts a node. Its settings are flags, or variables such as KV_PASSWORD_FILE".into());
    }
    tips
}

/// The tip for a first word that is a program of Redis, or its configuration file.
fn tip_for_program(word: &str) -> Option<String> {
    let name = Path::new(word).file_name()?.to_str()?;
    if SERVERS.contains(&name) {
        Some(format!("{name} is not part of kv-node"))
    } else if SENTINELS.contains(&name) {
        Some(format!("{name} is not part of kv-node: {}", equivalent("sentinel")))
    } else if name.ends_with(".conf") && !word.starts_with('-') {
        Some("kv-node config check FILE --to kv-node.toml converts a redis.conf".to_owned())
    } else {
        None
    }
}

fn is_flag_of(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|flag| {
        flag.get_long() == Some(name) || flag.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
    })
}
