//! Second names of settings whose first name is easy to misread.
//!
//! Both names work as a flag, a variable and a key in the file. They are one setting, so a flag
//! overrides a variable under either name. Output keeps the first name, which every release reads.

use std::ffi::OsString;

use clap::{Arg, Command};

use super::{SettingsError, find_flag, given, value_of, variable};

/// The first name of a setting, and its alias.
pub(super) const ALIASES: [(&str, &str); 7] = [
    // They are the server's own files, for its connections with clients.
    ("client-cert", "server-cert"),
    ("client-key", "server-key"),
    // The names in Redis and in `CONFIG GET`.
    ("max-memory", "maxmemory"),
    ("max-clients", "maxclients"),
    // It limits reads, too.
    ("write-timeout-ms", "request-timeout-ms"),
    // The other addresses to listen on are named so.
    ("http", "http-listen"),
    // It names the master, not the Sentinel.
    ("sentinel-name", "sentinel-master-name"),
];

pub(in crate::cli) fn alias_of(name: &str) -> Option<&'static str> {
    ALIASES.iter().find(|(first, _)| *first == name).map(|(_, alias)| *alias)
}

/// The first name of the setting that `name` stands for.
pub(super) fn first_name(name: &str) -> &str {
    ALIASES.iter().find(|(_, alias)| *alias == name).map_or(name, |(first, _)| first)
}

/// Lets the command, and all below it, accept the aliases as flags.
pub(super) fn accept_all(command: Command) -> Command {
    let accept = |option: Arg| match option.get_long().and_then(alias_of) {
        Some(alias) => option.visible_alias(alias),
        None => option,
    };
    command.mut_args(accept).mut_subcommands(accept_all)
}

/// The name under which the command line has a setting.
pub(super) fn flag_in_use<'a>(words: &[OsString], name: &'a str) -> Option<&'a str> {
    [name].into_iter().chain(alias_of(name)).find(|name| given(words, name).is_some())
}

/// The variable to read for a setting: that of its alias if only this one is set.
pub(super) fn variable_in_use(name: &str) -> String {
    let first = variable(name);
    match alias_of(name).map(variable) {
        Some(alias) if value_of(&first).is_none() && value_of(&alias).is_some() => alias,
        _ => first,
    }
}

/// Removes an alias that repeats the value of the first name, because clap accepts a flag only
/// once.
pub(super) fn merge_flags(words: &mut Vec<OsString>) -> Result<(), SettingsError> {
    for (first, alias) in ALIASES {
        let (Some(one), Some((place, other))) = (given(words, first), find_flag(words, alias)) else { continue };
        expect_same((format!("--{first}"), one), (format!("--{alias}"), other))?;
        words.drain(place);
    }
    Ok(())
}

pub(super) fn check_variables() -> Result<(), SettingsError> {
    for (first, alias) in ALIASES.map(|(first, alias)| (variable(first), variable(alias))) {
        if let (Some(one), Some(other)) = (value_of(&first), value_of(&alias)) {
            expect_same((first, one), (alias, other))?;
        }
    }
    Ok(())
}

/// Fails if the two names of a setting have different values.
pub(super) fn expect_same(one: (String, OsString), other: (String, OsString)) -> Result<(), SettingsError> {
    if one.1 == other.1 {
        return Ok(());
    }
    Err(SettingsError::TwoValues { names: [one.0, other.0], values: [one.1, other.1] })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(line: &str) -> Result<String, String> {
        let mut words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        merge_flags(&mut words).map_err(|error| error.to_string())?;
        Ok(crate::cli::shell::join(words))
    }

    #[test]
    fn both_flags_may_be_given_only_with_the_same_value() {
        for (line, expected) in [
            ("serve --maxmemory 1gb --join", "serve --maxmemory 1gb --join"),
            ("serve --maxmemory 1gb --max-memory=1gb --join", "serve --max-memory=1gb --join"),
            ("serve --http 80 --http-listen=80 --join", "serve --http 80 --join"),
        ] {
            assert_eq!(merged(line).as_deref(), Ok(expected));
        }
        let expected = "--max-memory and --maxmemory are two names of one setting, but have the different values \
                        \"2gb\" and \"1gb\": remove one of them";
        assert_eq!(merged("serve --maxmemory 1gb --max-memory=2gb").unwrap_err(), expected);
    }

    #[test]
    fn each_alias_belongs_to_a_setting_and_is_documented() {
        let example = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kv-node.toml")).unwrap();
        let serve = crate::cli::settings::serve();
        for (first, alias) in ALIASES {
            assert!(serve.get_arguments().any(|setting| setting.get_long() == Some(first)), "{first}");
            assert!(example.contains(&format!("{first} is also named {alias}.")), "docs/kv-node.toml lacks {alias}");
        }
    }
}
