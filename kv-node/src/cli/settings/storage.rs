//! `--config` for the commands that work on a node's data directory or on its archive.
//!
//! | argument | unless the command line has it |
//! |---|---|
//! | the archive to read, or `--archive` of a recovery | the node's `archive` |
//! | `--archive-env-file` | the node's |
//! | `--dir` | the node's, with its `--id` and `--shard` for a restore |
//! | `--databases` | the node's, for a restore |
//! | `--cluster-key-file`, `--peer-*` | the node's, for a recovery |
//! | the hidden `--node-file` | the file itself, if it has provided `--dir` |
//!
//! These commands ignore `KV_CONFIG`: a variable must not choose a directory that they change.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, value_parser};
use kv_node_util::home;

use super::connection::{NodeSettings, copies_keys};
use super::{FILE, SettingsError, given, has_option, read, serve};
use crate::cli::shell::option;

const HELP_OF_DIR: &str = "Use the data directory of the node with this file.";
const HELP_OF_PLAN: &str = "Use the data directory and the archive of the node with this file.";
const HELP_OF_APPLY: &str = "Use the data directory and the archive of the node with this file. The file also \
                             provides the cluster key or the peer certificates.";
const HELP_OF_ARCHIVE: &str = "Read the archive of the node with this file. The file also provides \
                               --archive-env-file. Arguments override it.";
const HELP_OF_RESTORE: &str = "Restore for the node with this file. The file provides the archive to read, \
                               --archive-env-file, --databases, and --dir with --id and --shard. With --database, \
                               --prefix or --slots, it provides --into and the credentials instead of --dir. \
                               Arguments override it.";

/// The commands, each with the help of its `--config`.
const COMMANDS: [(&[&str], &str); 7] = [
    (&["restore"], HELP_OF_RESTORE),
    (&["backup", "verify"], HELP_OF_ARCHIVE),
    (&["backup", "inspect"], HELP_OF_ARCHIVE),
    (&["backup", "log"], HELP_OF_ARCHIVE),
    (&["recover", "plan"], HELP_OF_PLAN),
    (&["recover", "apply"], HELP_OF_APPLY),
    (&["reset-admin"], HELP_OF_DIR),
];
const PEER_CREDENTIALS: [&str; 4] = ["cluster-key-file", "peer-cert", "peer-key", "peer-authority"];

/// Adds `--config` to each of these commands.
pub(super) fn accept_file(program: Command) -> Command {
    fn accept(command: Command, path: &[&str], help: &'static str) -> Command {
        let Some((name, rest)) = path.split_first() else {
            let file = Arg::new(FILE).long(FILE).value_name("FILE").value_parser(value_parser!(PathBuf));
            return command.arg(file.help(help));
        };
        // `mut_subcommand` would change the order of the commands.
        command.mut_subcommands(|below| if below.get_name() == *name { accept(below, rest, help) } else { below })
    }
    COMMANDS.into_iter().fold(program, |program, (path, help)| accept(program, path, help))
}

/// The arguments that the file adds to `words`, a command line of `command` whose own arguments
/// begin at `start`.
pub(super) fn arguments(words: &[OsString], command: &Command, start: usize) -> Result<Vec<OsString>, SettingsError> {
    let is_one = COMMANDS.iter().any(|(path, _)| words[1..start].iter().eq(path.iter()));
    let Some(path) = given(words, FILE).filter(|_| is_one) else { return Ok(Vec::new()) };
    let path = home::expand(path.into());
    let node = NodeSettings(read(&path, &serve())?);
    let lacks = |name: &str| has_option(command, name) && given(words, name).is_none();

    let mut arguments = Vec::new();
    let mut names = vec!["archive-env-file", "archive", "databases"];
    if lacks("dir") && !copies_keys(words) {
        names.extend(["dir", "id", "shard"]);
        if lacks("node-file") {
            arguments.push(option("node-file", &path));
        }
    }
    if PEER_CREDENTIALS.into_iter().all(lacks) {
        names.extend(PEER_CREDENTIALS);
    }

    for name in names.into_iter().filter(|name| lacks(name)) {
        let value = if name == "id" { node.own_peer().map(|(id, _)| id.to_string()) } else { node.get(name) };
        arguments.extend(value.map(|value| OsString::from(format!("--{name}={value}"))));
    }
    let takes_source = has_option(command, "archive-env-file") && !has_option(command, "archive");
    if takes_source && !has_source(command, &words[start - 1..]) {
        arguments.extend(node.get("archive").map(OsString::from));
    }
    Ok(arguments)
}

/// Whether the node with this file has a password file.
pub(in crate::cli) fn has_password_file(node_file: &Path) -> bool {
    read(node_file, &serve()).is_ok_and(|values| NodeSettings(values).get("password-file").is_some())
}

/// Whether `words`, which begin with the name of `command`, name a backup or an archive.
fn has_source(command: &Command, words: &[OsString]) -> bool {
    let Ok(matches) = command.clone().ignore_errors(true).try_get_matches_from(words) else { return true };
    command.get_positionals().any(|source| matches.contains_id(source.get_id().as_str()))
}

#[cfg(test)]
mod tests {
    use super::super::{Words, command};

    #[test]
    fn the_file_provides_what_the_command_line_lacks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        let settings = "id = 'b'\ndir = '/data'\nlisten = 7005\npeers = '1=a:1,2=b:1'\ncluster-key-file = '/key'\n\
                        archive = 's3://b/p'\narchive-env-file = '/env'";
        std::fs::write(&path, settings).unwrap();

        for (line, expected) in [
            ("restore --to-index 7", "--archive-env-file=/env --dir=/data --id=2 s3://b/p"),
            ("restore --to-index 7 backup", "--archive-env-file=/env --dir=/data --id=2"),
            ("restore - --dir other", "--archive-env-file=/env"),
            ("restore --prefix a", "--archive-env-file=/env s3://b/p --into=127.0.0.1:7005"),
            ("restore --database 1", "--archive-env-file=/env s3://b/p --into=127.0.0.1:7005"),
            ("restore backup --slots 1 --into h:1 --archive-env-file e", ""),
            ("restore --history-of h:1", "--archive-env-file=/env --dir=/data --id=2 s3://b/p"),
            ("backup verify", "--archive-env-file=/env s3://b/p"),
            ("backup inspect backup", "--archive-env-file=/env"),
            ("backup log --key a", "--archive-env-file=/env s3://b/p"),
            ("recover plan", "--archive-env-file=/env --archive=s3://b/p --dir=/data"),
            ("recover apply --archive a", "--archive-env-file=/env --dir=/data --cluster-key-file=/key"),
            (
                "recover apply --peer-cert c --peer-key k --peer-authority a",
                "--archive-env-file=/env --archive=s3://b/p --dir=/data",
            ),
            ("reset-admin admin", "--dir=/data"),
        ] {
            let line = format!("kv-node {line} --config {}", path.display());
            let given: Vec<_> = line.split(' ').map(Into::into).collect();
            let words = Words::complete(given.clone(), &command()).unwrap().words;
            command().try_get_matches_from(&words).unwrap_or_else(|error| panic!("{line}: {error}"));

            let added = words.iter().filter(|word| !given.contains(word)).map(|word| word.to_string_lossy());
            let added = added.filter(|word| !word.starts_with("--node-file="));
            assert_eq!(added.collect::<Vec<_>>().join(" "), expected, "{line}");
        }
    }
}
