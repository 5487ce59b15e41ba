//! Reads settings from a TOML file, also if an editor has saved it in another encoding or with
//! typographic quotes. Each problem is reported with its line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::aliases::{alias_of, expect_same, first_name};
use super::{is_flag, settings};

/// The values of settings, as they would stand after a flag, under their first names.
pub(in crate::cli) type Values = BTreeMap<String, String>;

/// How a path begins that is relative to the directory of the file. Such a folder works wherever it
/// is copied. Other relative paths begin at the working directory.
pub(in crate::cli) const CONFIG_DIR: &str = "{config-dir}/";

/// Why a file cannot be used: all problems, so that they can be corrected at once.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli) struct FileError {
    path: PathBuf,
    problems: Vec<Problem>,
}

/// What is wrong with a line; line 0 is the whole file.
#[derive(Debug, PartialEq, Eq)]
struct Problem {
    line: usize,
    cause: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, Problem { line, cause }) in self.problems.iter().enumerate() {
            let start = if number > 0 { "\n" } else { "" };
            let path = self.path.display();
            match line {
                0 => write!(f, "{start}{path}: {cause}")?,
                _ => write!(f, "{start}{path}, line {line}: {cause}")?,
            }
        }
        Ok(())
    }
}

/// The settings in a file. `serve` is the command whose flags are the settings.
pub(in crate::cli) fn read(path: &Path, serve: &Command) -> Result<Values, FileError> {
    let mut values = read_as_written(path, serve)?;
    for value in values.values_mut() {
        let Some(name) = value.strip_prefix(CONFIG_DIR) else { continue };
        *value = beside(path, name)
            .map_err(|cause| FileError { path: path.to_owned(), problems: vec![Problem { line: 0, cause }] })?;
    }
    Ok(values)
}

/// The absolute path of `name` in the directory of the file at `path`.
fn beside(path: &Path, name: &str) -> Result<String, String> {
    let mut joined = std::path::absolute(path).map_err(|error| error.to_string())?;
    joined.set_file_name(name.trim_start_matches('/'));
    joined.into_os_string().into_string().map_err(|_| format!("{CONFIG_DIR} needs a directory whose name is UTF-8"))
}

/// The settings in a file, with [`CONFIG_DIR`] left as it is.
pub(in crate::cli) fn read_as_written(path: &Path, serve: &Command) -> Result<Values, FileError> {
    let bytes = std::fs::read(path).map_err(|error| vec![Problem { line: 0, cause: error.to_string() }]);
    let values = bytes.and_then(|bytes| parse(&decode(&bytes)?, serve));
    values.map_err(|problems| FileError { path: path.to_owned(), problems })
}

fn decode(bytes: &[u8]) -> Result<String, Vec<Problem>> {
    kv_repl::unstable::text::decode_utf8(bytes).map_err(|error| vec![Problem { line: 0, cause: error.to_string() }])
}

/// Typographic quotes and spaces as plain ones. Each has one character, so lines stay the same.
fn plain(text: &str) -> String {
    let plain = |character| match character {
        '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => '"',
        '\u{2018}'..='\u{201b}' => '\'',
        '\u{a0}' | '\u{2002}'..='\u{200a}' | '\u{202f}' => ' ',
        other => other,
    };
    text.chars().map(plain).collect()
}

fn parse(text: &str, serve: &Command) -> Result<Values, Vec<Problem>> {
    match DeTable::parse(text) {
        Ok(table) => values(text, table.get_ref(), serve),
        Err(error) => {
            // Only now, because a quoted text may have such characters.
            let plain = plain(text);
            if let Ok(table) = DeTable::parse(&plain) {
                return values(&plain, table.get_ref(), serve);
            }
            let line = line_of(text, error.span().map_or(0, |span| span.start));
            Err(vec![Problem { line, cause: error.message().replace('\n', ", ") }])
        }
    }
}

fn line_of(text: &str, position: usize) -> usize {
    1 + text.bytes().take(position).filter(|byte| *byte == b'\n').count()
}

fn values(text: &str, table: &DeTable<'_>, serve: &Command) -> Result<Values, Vec<Problem>> {
    let mut values = Values::new();
    let mut written = BTreeSet::new();
    let mut problems = Vec::new();
    for (key, value) in table {
        let name = key.get_ref().to_lowercase().replace('_', "-");
        let added = match value_of(&name, value, serve) {
            Ok(_) if written.contains(&name) => Err(format!("{name} is set twice")),
            Ok(value) => add(&mut values, &name, value),
            Err(cause) => Err(cause),
        };
        written.insert(name);
        let Err(cause) = added else { continue };
        problems.push(Problem { line: line_of(text, key.span().start), cause });
    }
    problems.sort_by_key(|problem| problem.line);
    if problems.is_empty() { Ok(values) } else { Err(problems) }
}

/// Adds a value, unless the setting has another one under its other name.
fn add(values: &mut Values, name: &str, value: String) -> Result<(), String> {
    let first = first_name(name);
    let Some(earlier) = values.insert(first.to_owned(), value.clone()) else { return Ok(()) };
    let other = if name == first { alias_of(first).unwrap_or(first) } else { first };
    expect_same((other.to_owned(), earlier.into()), (name.to_owned(), value.into())).map_err(|error| error.to_string())
}

/// The value of a setting, if it is valid.
fn value_of(name: &str, value: &Spanned<DeValue<'_>>, serve: &Command) -> Result<String, String> {
    let Some(setting) = settings(serve).find(|setting| setting.get_long() == Some(first_name(name))) else {
        let is_section = value.get_ref().is_table();
        return Err(if is_section {
            format!("unexpected section [{name}]: settings must be at the top level")
        } else {
            unknown(name, serve)
        });
    };
    let text =
        text_of(value.get_ref()).ok_or_else(|| format!("{name} must be a string, a number, a boolean or an array"))?;
    if is_flag(setting) {
        let is_known = matches!(&*text, "true" | "false");
        return if is_known { Ok(text) } else { Err(format!("{name} must be true or false, not {text:?}")) };
    }
    let parsed = serve.clone().try_get_matches_from(["serve".to_owned(), format!("--{name}={text}")]);
    match parsed {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidValue | ErrorKind::ValueValidation) => {
            Err(first_part(&error))
        }
        // Other flags are missing, which is not the matter here.
        _ => Ok(text),
    }
}

fn text_of(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix()).ok().map(|n| n.to_string()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(is_so) => Some(is_so.to_string()),
        DeValue::Array(items) => {
            let items: Option<Vec<String>> = items.iter().map(|item| text_of(item.get_ref())).collect();
            Some(items?.join(","))
        }
        DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

/// What clap says of a value, without its advice to read the help.
fn first_part(error: &clap::Error) -> String {
    let text = error.to_string();
    let part = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    part.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// clap looks for the nearest name.
fn unknown(name: &str, serve: &Command) -> String {
    let parsed = serve.clone().try_get_matches_from(["serve".to_owned(), format!("--{name}=1")]);
    let nearest = parsed.err().and_then(|error| match error.get(ContextKind::SuggestedArg) {
        Some(ContextValue::String(flag)) => Some(flag.trim_start_matches('-').to_owned()),
        _ => None,
    });
    match nearest {
        Some(nearest) => format!("unknown setting {name}; did you mean {nearest}?"),
        None => format!("unknown setting {name}; docs/kv-node.toml lists all settings"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::settings::serve;

    fn read_bytes(bytes: &[u8]) -> Result<Values, String> {
        let values = decode(bytes).and_then(|text| parse(&text, &serve()));
        let text = |problem: Problem| format!("{}: {}", problem.line, problem.cause);
        values.map_err(|problems| problems.into_iter().map(text).collect::<Vec<_>>().join("\n"))
    }

    const PLAIN: &str = "# A node.\nid = 1\ndir = \"/data\"\npeers = [\"1=a:1\", \"2=b:1\"]\njoin = true\n";

    #[test]
    fn a_file_means_the_same_however_it_is_saved() {
        let expected = [("dir", "/data"), ("id", "1"), ("join", "true"), ("peers", "1=a:1,2=b:1")];
        let expected: Values = expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            std::iter::once('\u{feff}').chain(PLAIN.chars()).flat_map(|c| bytes(c as u16)).collect()
        };
        let files = [
            PLAIN.as_bytes().to_vec(),
            format!("\u{feff}{PLAIN}").into_bytes(),
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
            PLAIN.replace('\n', "\r\n").into_bytes(),
            PLAIN.replace('\n', "\r").into_bytes(),
            PLAIN.replace(" = ", "\t=\t").into_bytes(),
            PLAIN.replace(" = ", "\u{a0}= ").into_bytes(),
            PLAIN.replace("\"/data\"", "\u{201c}/data\u{201d}").into_bytes(),
            PLAIN.replace("id", "ID").replace("peers", "Peers").into_bytes(),
        ];
        for file in files {
            assert_eq!(read_bytes(&file).as_ref(), Ok(&expected), "{}", file.escape_ascii());
        }
        let quoted = read_bytes("dir = \"/\u{201c}data\u{201d}\"".as_bytes()).unwrap();
        assert_eq!(quoted["dir"], "/\u{201c}data\u{201d}", "a text keeps its quotes");
        assert_eq!(read_bytes(b"").unwrap(), Values::new());
    }

    #[test]
    fn a_path_may_begin_at_the_directory_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, "dir = '{config-dir}/data/1'\npassword-file = 'password'").unwrap();
        let values = read(&path, &serve()).unwrap();
        assert_eq!(Path::new(&values["dir"]), dir.path().join("data/1"));
        assert_eq!(values["password-file"], "password");
    }

    #[test]
    fn errors_name_line_and_cause() {
        for (text, expected) in [
            (&b"id = 1\nmax-client = 5"[..], "2: unknown setting max-client; did you mean max-clients?"),
            (b"MAX_CLIENTS = 1\nmax-clients = 2", "2: max-clients is set twice"),
            (b"http = 1\nhttp-listen = 2", "2: http and http-listen are two names of one setting, but have the diff"),
            (b"maxclients = 0", "1: invalid value '0' for '--max-clients <COUNT>'"),
            (b"\n[serve]\nid = 1", "2: unexpected section [serve]"),
            (b"config = 'x'", "1: unknown setting config"),
            (b"id = 1\n\ndir = caf\xe9", "0: line 3 is not UTF-8"),
            (b"id = 1\n\0", "0: line 2 has a NUL byte"),
            (b"id = 1\ndir = /data", "2: "),
            (b"id = 1\nid = 2", "2: duplicate key"),
            (b"write-timeout-ms = '10x'", "1: invalid value '10x' for '--write-timeout-ms <MS>': expected a duration"),
            (b"follower-mode = 'x'", "1: invalid value 'x' for '--follower-mode <MODE>' [possible values: forward"),
            (b"join = 1", "1: join must be true or false"),
            (b"peers = {1 = 'a:1'}", "1: peers must be a string"),
            (b"zzz = 1\nid = 0", "1: unknown setting zzz; docs/kv-node.toml lists all settings\n2: invalid value '0'"),
        ] {
            let error = read_bytes(text).unwrap_err();
            assert!(error.starts_with(expected), "{}: {error}", text.escape_ascii());
        }
    }
}
