//! What the command cannot know. Flags provide it, or else the user answers on a terminal.

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use kv_node_archive::{Address, env_file};
use kv_node_util::home;

use super::machine::Host;
use super::{InitArgs, InitError, node};
use crate::cli::serve::first_settings;
use crate::cli::settings::units::bytes;

/// A lower limit is a size whose unit was forgotten.
const MEMORY_LIMIT_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Archive {
    None,
    Directory(String),
    Bucket(String),
}

pub(super) struct Answers {
    pub(super) memory_limit: String,
    pub(super) database_limits: Option<String>,
    pub(super) archive: Archive,
    /// The contents of the file with the settings of S3.
    pub(super) archive_env: Option<String>,
    pub(super) load_balancer: Option<Host>,
}

/// Reads a memory limit; for clap. It keeps the unit, for the configuration file.
pub(super) fn memory_limit(text: &str) -> Result<String, String> {
    match bytes(text)? {
        0 => Ok("0".to_owned()),
        1..MEMORY_LIMIT_BYTES_MIN => Err("expected at least 1mb, with a unit, such as 4gb".to_owned()),
        _ => Ok(text.split_whitespace().collect()),
    }
}

/// Reads the limits of databases; for clap. It keeps the units, for the configuration file.
pub(super) fn database_limits(text: &str) -> Result<String, String> {
    let limits = first_settings::database_limits(text).map_err(|error| error.to_string())?;
    if limits.all().iter().filter_map(|limit| limit.bytes).any(|bytes| bytes < MEMORY_LIMIT_BYTES_MIN) {
        return Err("expected limits of at least 1mb, with a unit, such as 1=256mb".to_owned());
    }
    Ok(text.trim().to_owned())
}

/// Reads the address of an archive, or `none`; for clap.
pub(super) fn archive(text: &str) -> Result<Archive, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("none") {
        return Ok(Archive::None);
    }

    match Address::parse(text)? {
        Address::Directory(path) if path.is_relative() => {
            Err("expected s3://BUCKET/PREFIX, an absolute path, or none".to_owned())
        }
        Address::Directory(path) => node::directory(&path.to_string_lossy()).map(Archive::Directory),
        bucket @ Address::Bucket { .. } => Ok(Archive::Bucket(bucket.to_string())),
    }
}

/// Asks nothing if the flags have the memory limit and the archive, so that a script also runs on a
/// terminal.
pub(super) fn complete(args: &InitArgs) -> Result<Answers, InitError> {
    let missing = [("--max-memory SIZE", args.max_memory.is_none()), ("--archive ADDRESS", args.archive.is_none())];
    let missing: Vec<&str> = missing.into_iter().filter(|(_, is_missing)| *is_missing).map(|(flag, _)| flag).collect();
    let asks = !missing.is_empty();
    if asks && !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Err(InitError::Invalid(format!(
            "there is no terminal for questions, so add {}. For example: --max-memory 4gb --archive \
             s3://BUCKET/PREFIX, or --archive none",
            missing.join(" and ")
        )));
    }

    let memory_limit = match &args.max_memory {
        Some(limit) => limit.clone(),
        None if args.shards.is_some() => ask(
            "Memory limit for the data of each shard. A machine needs twice as much for each of its nodes (such as 4gb)",
            memory_limit,
        )?,
        None => ask("Memory limit for the data, at most half of a machine's memory (such as 4gb)", memory_limit)?,
    };
    let archive = match &args.archive {
        Some(archive) => archive.clone(),
        None => ask("Archive (s3://BUCKET/PREFIX, a directory that all machines share, or none)", archive)?,
    };

    let archive_env = match (&archive, &args.archive_env_file) {
        (Archive::Bucket(_), Some(path)) => Some(read_archive_env(path)?),
        (Archive::Bucket(_), None) if asks => ask_for_archive_env()?,
        (_, Some(_)) => return Err(InitError::Invalid("--archive-env-file needs an archive in S3".to_owned())),
        (_, None) => None,
    };

    let mut load_balancer = args.load_balancer.clone();
    if asks && load_balancer.is_none() && args.shards.is_none() {
        let parse = |text: &str| if text.is_empty() { Ok(None) } else { Host::parse(text).map(Some) };
        load_balancer = ask("Host of the load balancer (empty if there is none, or one beside each client)", parse)?;
    }
    Ok(Answers { memory_limit, database_limits: args.maxmemory_databases.clone(), archive, archive_env, load_balancer })
}

/// The variables of S3 in a file, as the file of a node has them.
fn read_archive_env(path: &Path) -> Result<String, InitError> {
    let variables = env_file::read(path).map_err(InitError::of_file(path))?;
    let lines: Vec<String> = variables.iter().map(|(name, value)| env_file::line(name, value)).collect();
    Ok(lines.concat())
}

/// Asks for a file, so that no secret is typed on the terminal.
fn ask_for_archive_env() -> Result<Option<String>, InitError> {
    let question = "File with the lines AWS_REGION=..., AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... (empty to \
                    set them later)";
    ask(question, |path| {
        if path.is_empty() {
            return Ok(None);
        }
        read_archive_env(&home::expand(path.into())).map(Some).map_err(|error| error.to_string())
    })
}

/// Repeats a question until `parse` accepts the answer.
fn ask<T>(question: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, InitError> {
    loop {
        write!(io::stderr(), "{question}: ")?;
        let mut answer = String::new();
        if io::stdin().read_line(&mut answer)? == 0 {
            writeln!(io::stderr())?;
            return Err(InitError::Invalid("the input ended before all questions were answered".to_owned()));
        }

        match parse(answer.trim()) {
            Ok(value) => return Ok(value),
            Err(cause) => writeln!(io::stderr(), "  {cause}")?,
        }
    }
}
