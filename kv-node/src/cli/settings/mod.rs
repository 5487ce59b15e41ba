//! Where the settings of `kv-node serve` come from: flags, then `KV_*` variables, then a file, then
//! defaults.
//!
//! The flags of `serve` are the only list of settings. clap reads the variables. What the file sets
//! is added to the flags, unless a flag or a variable sets it too. So the same rules hold for all.
//!
//! The commands that connect to a cluster read the same file: see [`connection`]. So do those that
//! work on a data directory or an archive: see [`storage`].

pub(super) mod aliases;
mod connection;
mod file;
pub(super) mod redis_access;
pub(super) mod redis_conf;
mod redis_flags;
pub(super) mod redis_toml;
mod storage;
pub(super) mod units;

use std::collections::BTreeSet;
use std::env;
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::builder::{BoolishValueParser, Resettable};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, CommandFactory, Id};

use self::aliases::{ALIASES, alias_of, flag_in_use, variable_in_use};
pub(super) use self::connection::{CLIENTS_AUTHORITY, clients_authority, own_tls};
pub(super) use self::file::{CONFIG_DIR, FileError, Values, read, read_as_written};
pub(super) use self::storage::has_password_file;
use super::serve::{ServeArgs, drop_in};

/// The flag that names the file. It is no setting itself.
const FILE: &str = "config";

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error("{0}")]
    File(#[from] FileError),
    #[error(
        "{} and {} are two names of one setting, but have the different values {:?} and {:?}: remove one of them",
        names[0], names[1], values[0], values[1]
    )]
    TwoValues { names: [String; 2], values: [OsString; 2] },
    #[error("cannot connect with the settings of {}: {cause}", path.display())]
    Connection { path: PathBuf, cause: String },
}

/// The command `serve`, whose flags are the settings.
pub(super) fn serve() -> Command {
    aliases::accept_all(super::spellings::accept_all(ServeArgs::augment_args(Command::new("serve"))))
}

fn has_option(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|option| option.get_long() == Some(name))
}

/// Whether the command has all flags of `serve`.
pub(super) fn takes_settings(command: &Command) -> bool {
    has_option(command, "peer-listen")
}

/// All settings of the command `serve`.
fn settings(serve: &Command) -> impl Iterator<Item = &Arg> {
    serve.get_arguments().filter(|setting| !matches!(setting.get_long(), None | Some(FILE | "help")))
}

/// The variable of a setting: `KV_MAX_CLIENTS` for `max-clients`.
fn variable(name: &str) -> String {
    format!("KV_{}", name.to_uppercase().replace('-', "_"))
}

/// The variables of settings that belong to one node: its addresses and files. Several nodes cannot
/// share them. These settings have no default.
pub(super) fn variables_of_one_node() -> Vec<String> {
    let serve = serve();
    let belongs_to_one = |setting: &&Arg| match is_flag(setting) {
        true => setting.get_long() == Some("join"),
        false => setting.get_default_values().is_empty(),
    };
    let names = settings(&serve).filter(belongs_to_one).filter_map(Arg::get_long);
    names.flat_map(|name| [name].into_iter().chain(alias_of(name))).chain([FILE]).map(variable).collect()
}

/// The value of a variable. An empty one counts as none: many tools cannot remove a variable.
fn value_of(variable: &str) -> Option<OsString> {
    env::var_os(variable).filter(|value| !value.is_empty())
}

/// Whether a variable sets the setting of this name.
pub(super) fn has_variable(name: &str) -> bool {
    value_of(&variable_in_use(name)).is_some()
}

/// Options of other commands that also have variables. So a shell or a container can name the node
/// and the password once.
const OF_COMMANDS: [&str; 6] = ["addr", "user", "tls-authority", "tls-cert", "tls-key", "password-file"];

/// The whole command line, where each setting also has its variable.
pub(super) fn command() -> Command {
    let with_variables = |command: Command| command.mut_args(with_variable);
    let config = |config: Command| config.mut_subcommand("print", with_variables);
    let program = connection::accept_file(aliases::accept_all(super::spellings::accept_all(super::Cli::command())));
    storage::accept_file(program).mut_subcommands(|command| match command.get_name() {
        "serve" => with_variables(command),
        "config" => config(command),
        "doctor" => with_variables(with_variables_of_commands(command)),
        // The variables of a node's container say what its directory has to be compared with.
        "recover" => with_variables_of_commands(command)
            .mut_subcommands(|action| with_variables_named(action, &["archive", "archive-env-file"])),
        "restore" => with_variables_named(with_variables_of_commands(command), &["databases"]),
        // Its nodes are at addresses of its own, and get only what it is told.
        "cluster" => command,
        _ => with_variables_of_commands(command),
    })
}

fn with_variables_of_commands(command: Command) -> Command {
    with_variables_named(command, &OF_COMMANDS).mut_args(with_optional_user).mut_subcommands(with_variables_of_commands)
}

fn with_variables_named(command: Command, names: &[&str]) -> Command {
    let is_one = |option: &Arg| option.get_long().is_some_and(|name| names.contains(&name));
    command.mut_args(|option| if is_one(&option) { with_variable(option) } else { option })
}

/// `KV_USER` may be exported for another purpose, so only the flag demands a password file.
fn with_optional_user(option: Arg) -> Arg {
    let is_from_variable =
        || value_of(&variable("user")).is_some() && given(&env::args_os().collect::<Vec<_>>(), "user").is_none();
    if option.get_long() == Some("user") && is_from_variable() {
        option.requires(Resettable::<Id>::Reset)
    } else {
        option
    }
}

/// Whether a setting is true or false.
fn is_flag(setting: &Arg) -> bool {
    matches!(setting.get_action(), ArgAction::SetTrue) || is_switch(setting)
}

/// Whether a flag can be turned off, as in `--hide-cluster=no`.
fn is_switch(setting: &Arg) -> bool {
    setting.is_require_equals_set()
}

fn is_part_of_drop_in(setting: &Arg) -> bool {
    setting.get_long().is_some_and(|name| drop_in::PARTS.contains(&name))
}

fn with_variable(setting: Arg) -> Arg {
    let Some(variable) = setting.get_long().map(variable_in_use) else { return setting };
    let setting = if is_flag(&setting) { setting.value_parser(BoolishValueParser::new()) } else { setting };
    if env::var_os(&variable).is_some_and(|value| value.is_empty()) {
        return setting;
    }
    setting.env(variable).hide_env_values(true)
}

/// A command line with what the file sets.
#[derive(Debug)]
pub(super) struct Words {
    pub(super) words: Vec<OsString>,
    /// The names of the settings that come from the file.
    pub(super) from_file: BTreeSet<String>,
}

impl Words {
    /// Adds what the file sets, if `words` or a variable names one. `program` is [`command`].
    pub(super) fn complete(words: Vec<OsString>, program: &Command) -> Result<Words, SettingsError> {
        let mut line = Words { words, from_file: BTreeSet::new() };
        if is_given(&line.words, "-h") || is_given(&line.words, "--help") {
            return Ok(line);
        }
        aliases::merge_flags(&mut line.words)?;
        let (command, end) = subcommand(program, &line.words);
        let added = if takes_settings(command) {
            line.settings_of_file()?
        } else if has_option(command, FILE) {
            [storage::arguments(&line.words, command, end)?, connection::options(&line.words, command)?].concat()
        } else {
            return Ok(line);
        };
        // Not at the end, where they could follow a `--`, or a flag that lacks its value.
        line.words.splice(end..end, added);
        Ok(line)
    }

    /// The flags for the settings that only the file sets.
    fn settings_of_file(&mut self) -> Result<Vec<OsString>, SettingsError> {
        aliases::check_variables()?;
        let mut flags = Vec::new();
        let Some(path) = given(&self.words, FILE).or_else(|| value_of(&variable(FILE))) else { return Ok(flags) };
        let serve = serve();
        for (name, value) in read(Path::new(&path), &serve)? {
            if flag_in_use(&self.words, &name).is_some() || has_variable(&name) {
                continue;
            }
            let setting = settings(&serve).find(|setting| setting.get_long() == Some(&name));
            match (setting.is_some_and(|setting| is_flag(setting) && !is_switch(setting)), &*value) {
                (false, _) => flags.push(format!("--{name}={value}").into()),
                (true, "true") => flags.push(format!("--{name}").into()),
                (true, _) => continue,
            }
            self.from_file.insert(name);
        }
        Ok(flags)
    }
}

/// The subcommand that `words` begin with, and the place of the first word after its name.
fn subcommand<'a>(program: &'a Command, words: &[OsString]) -> (&'a Command, usize) {
    let mut command = program;
    let mut end = 1;
    while let Some(below) = words.get(end).and_then(|word| command.find_subcommand(word)) {
        command = below;
        end += 1;
    }
    (command, end)
}

/// The words that can be flags: those before a `--`.
fn flags(words: &[OsString]) -> impl Iterator<Item = &OsString> {
    words.iter().take_while(|word| *word != "--")
}

/// Whether the command line has a flag that takes no value, such as `-h`.
pub(super) fn is_given(words: &[OsString], flag: &str) -> bool {
    flags(words).any(|word| word == flag)
}

/// Whether the command line names the file of a node.
pub(super) fn has_file(words: &[OsString]) -> bool {
    given(words, FILE).is_some()
}

/// The value of a flag on the command line; empty for a flag without one.
fn given(words: &[OsString], name: &str) -> Option<OsString> {
    find_flag(words, name).map(|(_, value)| value)
}

/// The words of a flag and its value, and that value. clap takes no value that begins with `--`, so
/// every such word is a flag.
fn find_flag(words: &[OsString], name: &str) -> Option<(Range<usize>, OsString)> {
    let flag = format!("--{name}");
    flags(words).enumerate().find_map(|(place, word)| match word.as_bytes().strip_prefix(flag.as_bytes())? {
        [] => Some((place..words.len().min(place + 2), words.get(place + 1).cloned().unwrap_or_default())),
        [b'=', value @ ..] => Some((place..place + 1, OsStr::from_bytes(value).to_owned())),
        _ => None,
    })
}

/// Adds what an error of clap leaves out, because it names only flags, and only by their first
/// names, and does not know those of Redis.
pub(super) fn with_tips(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
        let tips: Vec<_> = redis_flags::tips(&command(), words).into_iter().map(Into::into).collect();
        if !tips.is_empty() {
            // A flag with a similar name has another meaning.
            error.remove(ContextKind::SuggestedArg);
            error.remove(ContextKind::SuggestedSubcommand);
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
            return error;
        }
    }

    let flags = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) => vec![flag.clone()],
        Some(ContextValue::Strings(flags)) => flags.clone(),
        _ => return error,
    };
    let is_missing = error.kind() == ErrorKind::MissingRequiredArgument;
    let mut tips = Vec::new();
    for name in flags.iter().filter_map(|flag| flag.trim_start_matches('-').split(' ').next()) {
        let variable = variable_in_use(name);
        if !is_missing && flag_in_use(words, name).is_none() && value_of(&variable).is_some() {
            tips.push(format!("the value comes from the environment variable {variable}").into());
        }
        if let Some(alias) = alias_of(name) {
            tips.push(format!("--{name} is also named --{alias}").into());
        }
        if is_missing && name == "addr" {
            tips.push("--config FILE takes the address from the configuration file of a node".into());
        }
    }
    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// The settings in force as the lines of a file, each with where it comes from.
pub(super) fn effective(matches: &ArgMatches, Words { words, from_file }: &Words) -> Vec<String> {
    let serve = serve();
    let line = |setting: &Arg| {
        let name = setting.get_long().expect("each setting has a name");
        let id = setting.get_id().as_str();
        let is_implied = is_part_of_drop_in(setting) && !matches.contains_id(id);
        let (id, origin) = if is_implied { ("drop_in", "drop-in") } else { (id, name) };
        let Some(source) = matches.value_source(id) else { return format!("# {name} is not set") };
        let source = match source {
            ValueSource::CommandLine if from_file.contains(origin) => "file".to_owned(),
            ValueSource::CommandLine => format!("--{}", flag_in_use(words, origin).unwrap_or(origin)),
            ValueSource::EnvVariable => variable_in_use(origin),
            _ => "default".to_owned(),
        };
        let value = if is_flag(setting) {
            matches.get_flag(id).to_string()
        } else {
            let values = matches.get_raw(id).into_iter().flatten();
            as_toml(&values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(","))
        };
        format!("{:<50} # {source}", format!("{name} = {value}"))
    };
    settings(&serve).map(line).collect()
}

pub(super) fn as_toml(value: &str) -> String {
    if value.parse::<u64>().is_ok_and(|number| number.to_string() == value) {
        return value.to_owned();
    }
    let escaped = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        control if control.is_control() => format!("\\u{:04x}", control as u32),
        other => other.to_string(),
    };
    format!("\"{}\"", value.chars().map(escaped).collect::<String>())
}

/// Variables that look like settings and are none, for example because of a typing error.
pub(super) fn unknown_variables() -> Vec<String> {
    let serve = serve();
    let names = settings(&serve).filter_map(Arg::get_long).chain([FILE, "log"]).chain(OF_COMMANDS);
    let known: BTreeSet<String> = names.chain(ALIASES.map(|(_, alias)| alias)).map(variable).collect();
    let all = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    all.filter(|name| name.starts_with("KV_") && !known.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_in_both_forms() {
        let words = ["kv-node", "serve", "--id", "1", "--dir=/data", "--join"].map(OsString::from);
        for (name, value) in [("id", Some("1")), ("dir", Some("/data")), ("join", Some("")), ("di", None), ("x", None)]
        {
            assert_eq!(given(&words, name), value.map(OsString::from), "{name}");
        }
    }

    #[test]
    fn every_command_that_connects_takes_its_address_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, "listen = 7005\npassword-file = '/secret'").unwrap();
        let complete = |line: &str| {
            let words = line.split(' ').map(|word| if word == "FILE" { path.clone().into() } else { word.into() });
            let words = Words::complete(words.collect(), &command()).unwrap().words;
            command().try_get_matches_from(&words).unwrap_or_else(|error| panic!("{line}: {error}"));
            ["addr", "password-file"].map(|name| given(&words, name).unwrap_or_default())
        };
        for line in [
            "status",
            "health",
            "verify",
            "usage",
            "bench",
            "upgrade",
            "rehash",
            "skip-entry 7",
            "leader transfer 2",
            "member list",
            "member add 4=h:4",
            "member remove 4",
            "member set 1=h:1",
            "shard status",
            "shard rebalance",
            "shard move 0-9 --to 2",
            "backup --to f",
            "import dump.rdb",
        ] {
            assert_eq!(complete(&format!("kv-node {line} --config FILE")), ["127.0.0.1:7005", "/secret"], "{line}");
        }
        assert_eq!(complete("kv-node import --config FILE -- --addr"), ["127.0.0.1:7005", "/secret"]);
        assert_eq!(complete("kv-node status --addr h:1 --config FILE"), ["h:1", "/secret"]);
        assert_eq!(complete("kv-node status --config FILE --password-file=p"), ["127.0.0.1:7005", "p"]);
        assert_eq!(complete("kv-node restore f --into h:1 --prefix a --config FILE"), ["", "/secret"]);
    }

    /// The page would otherwise forget a setting, or show another default.
    #[test]
    fn the_example_documents_each_setting() {
        let example = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kv-node.toml")).unwrap();
        let is_setting = |line: &str| line.split_once(" = ").is_some_and(|(name, _)| !name.contains(' '));
        let uncommented: Vec<&str> = example
            .lines()
            .map(|line| line.strip_prefix("# ").filter(|rest| is_setting(rest)).unwrap_or(line))
            .collect();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all.toml");
        std::fs::write(&path, uncommented.join("\n")).unwrap();
        let serve = serve();
        let values = read(&path, &serve).unwrap_or_else(|error| panic!("{error}"));
        let names: BTreeSet<&str> = settings(&serve).filter_map(Arg::get_long).collect();
        assert_eq!(values.keys().map(String::as_str).collect::<BTreeSet<_>>(), names);
        for setting in settings(&serve).filter(|setting| !setting.get_default_values().is_empty()) {
            let name = setting.get_long().unwrap();
            assert_eq!(
                Some(OsStr::new(&values[name])),
                setting.get_default_values().first().map(AsRef::as_ref),
                "{name}"
            );
        }
    }
}
