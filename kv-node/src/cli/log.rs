//! The log of a node: which lines are written (`KV_LOG`), and how they get to standard error.

mod format;
mod lines;

use std::env;
use std::ffi::OsStr;
use std::io;
use std::panic;

use thiserror::Error;
use tracing::error;
use tracing_subscriber::EnvFilter;

pub(super) use format::LogFormat;
pub(super) use lines::Lines;

/// The environment variable that chooses which lines are logged.
const VARIABLE: &str = "KV_LOG";
const LEVEL_DEFAULT: &str = "info";
/// Parts of the program whose names are single words. Any other single word must be a level, so an
/// unknown one is a typing error.
const PARTS: [&str; 5] = ["tokio", "mio", "rustls", "tracing", "log"];
/// Paths below `kv_node`, each with the crate that has those modules. The first match counts. In
/// `KV_LOG`, `kv_node` stands for the whole server, however it is divided into crates.
const ALIASES: [(&str, &str); 3] =
    [("kv_node::archive", "kv_node_archive"), ("kv_node::script", "kv_node_lua"), ("kv_node", "kv_server")];

/// Why the log cannot be started.
#[derive(Debug, Error)]
pub(super) enum LogError {
    #[error(
        "invalid {VARIABLE}={value:?}: {word:?} is not a log level; use error, warn, info, debug, trace or off, or \
         set levels per module, for example info,kv_repl=debug"
    )]
    Level { value: String, word: String },
    #[error("cannot start the logging thread: {0}")]
    Thread(#[from] io::Error),
}

/// Starts to write log lines, and panics with them, to standard error.
pub(super) fn start(format: LogFormat) -> Result<Lines, LogError> {
    let value = env::var_os(VARIABLE).unwrap_or_default();
    let filter = filter(&value)?;
    let lines = Lines::start(io::stderr(), format)?;
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || writer.clone());
    let subscriber = subscriber.with_ansi(false).log_internal_errors(false);
    // Fails only if a subscriber is set already, which is fine.
    let _ = match format {
        LogFormat::Text => subscriber.try_init(),
        LogFormat::Json => subscriber.json().flatten_event(true).with_span_list(false).try_init(),
    };
    // The default hook writes to standard error itself, and would block there if its reader hangs.
    panic::set_hook(Box::new(|info| {
        let backtrace = std::backtrace::Backtrace::capture();
        let has_backtrace = backtrace.status() == std::backtrace::BacktraceStatus::Captured;
        let thread = std::thread::current().name().unwrap_or("without a name").to_owned();
        error!(thread, "{info}{}", if has_backtrace { format!("\n{backtrace}") } else { String::new() });
    }));
    Ok(lines)
}

/// Parses the value of `KV_LOG`. If it sets levels for some parts of the program only, the other
/// parts keep the default level: more lines of one part must not hide the errors of the others.
fn filter(value: &OsStr) -> Result<EnvFilter, LogError> {
    let wrong = |word: &str| LogError::Level { value: value.to_string_lossy().into_owned(), word: word.to_owned() };
    let text = value.to_str().ok_or_else(|| wrong(&value.to_string_lossy()))?;
    let mut directives = Vec::new();
    for directive in split(text).map(str::trim).filter(|directive| !directive.is_empty()) {
        let written = match directive.rsplit_once('=').filter(|(_, level)| !level.ends_with([']', '}'])) {
            Some((part, word)) => format!("{part}={}", level(word).ok_or_else(|| wrong(word))?),
            None => match level(directive) {
                Some(level) => level.to_owned(),
                None if PARTS.contains(&directive) || directive.contains(['[', ':', '_']) => directive.to_owned(),
                None => return Err(wrong(directive)),
            },
        };
        directives.push(written);
    }
    // If a part is named twice, the last level counts. So a crate's own name overrides its alias.
    let mut all = vec![LEVEL_DEFAULT.to_owned()];
    all.extend(directives.iter().filter_map(|directive| resolve_alias(directive)));
    all.extend(directives);
    EnvFilter::try_new(all.join(",")).map_err(|_| wrong(text))
}

/// The same directive for the crate that its path stands for. Directives match by prefix, so
/// `kv_node` itself also covers `kv_node_archive` and `kv_node_lua`.
fn resolve_alias(directive: &str) -> Option<String> {
    ALIASES.iter().find_map(|(alias, name)| Some(format!("{name}{}", directive.strip_prefix(alias)?)))
}

/// Splits at commas, except within braces, where they separate the fields of a span.
fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    text.split(move |character| {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        character == ',' && depth <= 0
    })
}

/// The level that a word stands for, in any letter case. Names that other programs use are
/// understood, too.
fn level(word: &str) -> Option<&'static str> {
    Some(match word.trim().to_ascii_lowercase().as_str() {
        "off" | "none" | "0" => "off",
        "error" | "err" | "fatal" | "critical" | "crit" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "information" | "notice" | "3" => "info",
        "debug" | "verbose" | "4" => "debug",
        "trace" | "all" | "5" => "trace",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use tracing::{Level, enabled};

    use super::*;

    fn shown(value: &str) -> String {
        filter(OsStr::new(value)).map_or_else(|error| error.to_string(), |filter| filter.to_string())
    }

    #[test]
    fn common_names_of_levels_are_understood() {
        for (value, expected) in [
            ("", "info"),
            (" ", "info"),
            ("warning", "warn"),
            ("WARN", "warn"),
            ("Err", "error"),
            ("notice", "info"),
            ("verbose", "debug"),
            ("off", "off"),
            ("debug,", "debug"),
        ] {
            assert_eq!(shown(value), expected, "{value:?}");
        }
    }

    #[test]
    fn a_level_for_one_part_does_not_change_the_others() {
        for value in ["kv_repl=debug", "kv_repl=DEBUG", "info, kv_repl=debug"] {
            assert_eq!(shown(value), "kv_repl=debug,info", "{value:?}");
        }
        assert_eq!(shown("warning,kv_repl=verbose"), "kv_repl=debug,warn");
        assert_eq!(shown("[node{id=1}]=debug"), "info,[node{id=1}]=debug");
    }

    /// The parts of the program that log at the level `debug` with this value of `KV_LOG`.
    fn debugged(value: &str) -> String {
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter(OsStr::new(value)).unwrap()).finish();
        let parts = tracing::subscriber::with_default(subscriber, || {
            [
                ("cli", enabled!(target: "kv_node::cli::serve", Level::DEBUG)),
                ("session", enabled!(target: "kv_server::session", Level::DEBUG)),
                ("node", enabled!(target: "kv_server::shards::bus", Level::DEBUG)),
                ("archive", enabled!(target: "kv_node_archive::writer", Level::DEBUG)),
                ("lua", enabled!(target: "kv_node_lua::api", Level::DEBUG)),
                ("repl", enabled!(target: "kv_repl::driver", Level::DEBUG)),
            ]
        });
        parts.iter().filter(|(_, is_enabled)| *is_enabled).map(|(name, _)| *name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn paths_below_kv_node_cover_the_crates_of_the_server() {
        for (value, expected) in [
            ("", ""),
            ("kv_node", "cli session node archive lua"),
            ("kv_node=debug", "cli session node archive lua"),
            ("kv_node::cli=debug", "cli"),
            ("kv_node::script=debug", "lua"),
            ("kv_node::archive=debug,kv_node=warn", "archive"),
            ("kv_node::archive::writer=debug", "archive"),
            ("kv_node::archive::reader=debug", ""),
            ("debug,kv_node::session=warn", "cli node archive lua repl"),
            ("kv_node::session=debug,kv_node=warn", "session"),
            ("kv_node::shards=debug", "node"),
            ("kv_server=debug,kv_node=warn", "session node"),
        ] {
            assert_eq!(debugged(value), expected, "{value:?}");
        }
    }

    #[test]
    fn an_unknown_level_is_refused_and_named() {
        for (value, word) in [("inof", "inof"), ("info,wran", "wran"), ("kv_repl=loud", "loud"), ("7", "7")] {
            let refusal = shown(value);
            assert!(refusal.contains("is not a log level") && refusal.contains(&format!("{word:?}")), "{refusal}");
        }
        assert!(filter(OsStr::from_bytes(b"info\xff")).is_err());
    }
}
