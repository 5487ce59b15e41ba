//! Where the settings of `kv-node serve` come from: flags, then `KV_*` variables, then a file, then
//! defaults.
//!
//! The flags of `serve` are the only list of settings. clap reads the variables. What the file sets
//! is added to the flags, unless a flag or a variable sets it too. So the same rules hold for all.

mod file;
pub(super) mod redis_conf;
pub(super) mod redis_toml;
pub(super) mod units;

use std::collections::BTreeSet;
use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use clap::builder::{BoolishValueParser, Resettable};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, CommandFactory, Id};

pub(super) use self::file::{FileError, read};
use super::serve::{ServeArgs, drop_in};

/// The flag that names the file. It is no setting itself.
const FILE: &str = "config";

/// The command `serve`, whose flags are the settings.
pub(super) fn serve() -> Command {
    super::spellings::accept_all(ServeArgs::augment_args(Command::new("serve")))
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
    settings(&serve).filter(belongs_to_one).filter_map(Arg::get_long).chain([FILE]).map(variable).collect()
}

/// The value of a variable. An empty one counts as none: many tools cannot remove a variable.
fn value_of(variable: &str) -> Option<OsString> {
    env::var_os(variable).filter(|value| !value.is_empty())
}

/// Options of other commands that also have variables. So a shell or a container can name the node
/// and the password once.
const OF_COMMANDS: [&str; 6] = ["addr", "user", "tls-authority", "tls-cert", "tls-key", "password-file"];

/// The whole command line, where each setting also has its variable.
pub(super) fn command() -> Command {
    let with_variables = |command: Command| command.mut_args(with_variable);
    let config = |config: Command| config.mut_subcommand("print", with_variables);
    super::spellings::accept_all(super::Cli::command()).mut_subcommands(|command| match command.get_name() {
        "serve" => with_variables(command),
        "config" => config(command),
        "doctor" => with_variables(with_variables_of_commands(command)),
        // Its nodes are at addresses of its own, and get only what it is told.
        "cluster" => command,
        _ => with_variables_of_commands(command),
    })
}

fn with_variables_of_commands(command: Command) -> Command {
    let is_one = |option: &Arg| option.get_long().is_some_and(|name| OF_COMMANDS.contains(&name));
    let command = command.mut_args(|option| if is_one(&option) { with_variable(option) } else { option });
    command.mut_args(with_optional_user).mut_subcommands(with_variables_of_commands)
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
    matches!(setting.get_action(), ArgAction::SetTrue) || is_part_of_drop_in(setting)
}

fn is_part_of_drop_in(setting: &Arg) -> bool {
    setting.get_long().is_some_and(|name| drop_in::PARTS.contains(&name))
}

fn with_variable(setting: Arg) -> Arg {
    let Some(variable) = setting.get_long().map(variable) else { return setting };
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
    /// Adds the settings of the file that `words` or a variable names, if there is one.
    pub(super) fn complete(mut words: Vec<OsString>) -> Result<Words, FileError> {
        let mut from_file = BTreeSet::new();
        let names: Vec<&[u8]> = words.iter().skip(1).take(2).map(|word| word.as_bytes()).collect();
        let takes_settings = matches!(names[..], [b"serve" | b"doctor", ..] | [b"config", b"print"]);
        if let Some(path) = given(&words, FILE).or_else(|| value_of(&variable(FILE))).filter(|_| takes_settings) {
            let serve = serve();
            for (name, value) in read(Path::new(&path), &serve)? {
                if given(&words, &name).is_some() || value_of(&variable(&name)).is_some() {
                    continue;
                }
                let is_flag = settings(&serve).any(|setting| setting.get_long() == Some(&name) && is_flag(setting));
                match (is_flag && !drop_in::PARTS.contains(&&*name), &*value) {
                    (false, _) => words.push(format!("--{name}={value}").into()),
                    (true, "true") => words.push(format!("--{name}").into()),
                    (true, _) => continue,
                }
                from_file.insert(name);
            }
        }
        Ok(Words { words, from_file })
    }
}

/// The value of a flag on the command line; empty for a flag without one. clap takes no value that
/// begins with `--`, so every such word is a flag.
fn given(words: &[OsString], name: &str) -> Option<OsString> {
    let flag = format!("--{name}");
    words.iter().enumerate().find_map(|(place, word)| match word.as_bytes().strip_prefix(flag.as_bytes())? {
        [] => Some(words.get(place + 1).cloned().unwrap_or_default()),
        [b'=', value @ ..] => Some(OsStr::from_bytes(value).to_owned()),
        _ => None,
    })
}

/// Adds to an error of clap, which names only the flag, that the value is from a variable.
pub(super) fn with_variable_named(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return error };
    let name = flag.trim_start_matches('-').split(' ').next().unwrap_or_default();
    let variable = variable(name);
    if given(words, name).is_none() && value_of(&variable).is_some() {
        let tip = format!("the value comes from the environment variable {variable}").into();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}

/// The settings in force as the lines of a file, each with where it comes from.
pub(super) fn effective(matches: &ArgMatches, from_file: &BTreeSet<String>) -> Vec<String> {
    let serve = serve();
    let line = |setting: &Arg| {
        let name = setting.get_long().expect("each setting has a name");
        let id = setting.get_id().as_str();
        let is_implied = is_part_of_drop_in(setting) && !matches.contains_id(id);
        let (id, origin) = if is_implied { ("drop_in", "drop-in") } else { (id, name) };
        let Some(source) = matches.value_source(id) else { return format!("# {name} is not set") };
        let source = match source {
            ValueSource::CommandLine if from_file.contains(origin) => "file".to_owned(),
            ValueSource::CommandLine => format!("--{origin}"),
            ValueSource::EnvVariable => variable(origin),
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

fn as_toml(value: &str) -> String {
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
    let known: BTreeSet<String> = names.map(variable).collect();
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
