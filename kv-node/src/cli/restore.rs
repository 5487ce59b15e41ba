//! `kv-node restore`: makes a data directory from a backup or an archive, for a node of a new
//! cluster.
//!
//! The cluster begins in protected mode, whatever the old one had: it has no users, so its data
//! would otherwise be open to all who reach the port.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use kv_repl::{BoxError, Replica, RestoreError, SavedState};
use kv_store::{BackupSummary, Index, Store};

use super::archive::{
    ABOUT_UNDECIDED, address_of, choose, hash_line, parse_moment, read_secret, undecided_lines, undecided_to_json,
};
use super::backup::{open, print_summary, summary_to_json};
use super::shell::{program, quote};
use super::{print_error, print_line};
use crate::archive::{Address, Findings, Hints, ReadError, Reader, Restored, Seen, Target};
use crate::node::access::protection::FOUNDING_MARK;

/// The exit status after restoring a state that may be wrong.
const UNVERIFIED: u8 = 3;

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Backup file written by `kv-node backup`, - for standard input, or an archive address as
    /// given to `kv-node serve --archive`
    #[arg(value_name = "FILE|ARCHIVE")]
    file: PathBuf,
    /// Data directory of the new node; must be empty or not exist
    #[arg(long)]
    dir: PathBuf,
    /// Id of the new node
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Archives only: restore up to and including this log index. Defaults to the latest state
    #[arg(long, value_name = "INDEX", conflicts_with = "to_time")]
    to_index: Option<u64>,
    /// Archives only: restore to this point in time, such as "2026-05-01 12:00:00" (UTC) or
    /// 2026-05-01T14:00:00+02:00
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    to_time: Option<u64>,
    /// History to restore, if the archive holds several clusters or one that was rolled back: a
    /// prefix of a name that `kv-node backup inspect ARCHIVE` shows
    #[arg(long, value_name = "NAME")]
    history: Option<String>,
    /// For an archive with undecided entries: a data directory of the archived cluster, of any age.
    /// It decides all of them, and is only read
    #[arg(long, value_name = "DIR")]
    secret_from: Option<PathBuf>,
    /// Archives only: restore the state even if it may be wrong, and exit with 3 in that case.
    /// Undecided entries are applied
    #[arg(long)]
    allow_unverified: bool,
    /// Undecided entries to skip
    #[arg(long, value_name = "INDEX", value_delimiter = ',', requires = "allow_unverified")]
    skip_entry: Vec<u64>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &RestoreArgs) -> ExitCode {
    match restore(args) {
        Ok((summary, findings)) => {
            print_restored(&summary, findings.as_ref(), args.json);
            if !args.json {
                let (program, id, dir) = (program(), args.id, quote(args.dir.as_os_str()));
                print_line(format_args!(
                    "restored. Restore the same state on the other nodes, or leave their directories empty. Then start \
                     all nodes, this one with: {program} serve --id {id} --dir {dir} --peers ALL_NODES ..."
                ));
            }
            let Some(doubts) = findings.as_ref().and_then(doubts) else { return ExitCode::SUCCESS };
            print_error(format_args!("the restored state may be wrong: {doubts}"));
            ExitCode::from(UNVERIFIED)
        }
        Err(error) => {
            print_error(format_args!("nothing was restored: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// `findings` are those of an archive's replay.
fn print_restored(summary: &BackupSummary, findings: Option<&Findings>, as_json: bool) {
    let Some(findings) = findings else { return print_summary(summary, as_json) };
    if as_json {
        let mut json = summary_to_json(summary);
        json["verified"] = findings.is_certain().into();
        json["hash_matches_at"] = findings.matches_at.map(Index::get).into();
        json["undecided"] = undecided_to_json(findings.undecided.values());
        print_line(json);
    } else {
        print_summary(summary, false);
        print_line(hash_line(findings.matches_at));
    }
}

/// Why a replayed state may be wrong; `None` if nothing speaks against it.
fn doubts(findings: &Findings) -> Option<String> {
    if !findings.undecided.is_empty() {
        return Some(format!(
            "it has undecided entries\n{}\n{ABOUT_UNDECIDED}",
            undecided_lines(findings.undecided.values())
        ));
    }
    let differs = ReadError::Differs(*findings.differs_at.first()?);
    Some(format!("{differs}. `kv-node backup verify` shows where the difference begins"))
}

fn restore(args: &RestoreArgs) -> Result<(BackupSummary, Option<Findings>), RestoreError> {
    let state = |error: BoxError| RestoreError::State(error);
    if let Some(archive) = address_of(&args.file).map_err(|error| state(error.into()))? {
        return restore_from(&archive, args);
    }
    if args.to_index.is_some() || args.to_time.is_some() || args.history.is_some() {
        return Err(state(
            "a backup file holds a single state: --to-index, --to-time and --history are for archives".into(),
        ));
    }
    if args.secret_from.is_some() || args.allow_unverified {
        return Err(state(
            "a backup file has no log entries: --secret-from and --allow-unverified are for archives".into(),
        ));
    }
    let mut file = open(&args.file).map_err(|error| state(error.into()))?;
    let mut summary = None;
    Replica::<Store>::restore_saved(&args.dir, args.id, Some(FOUNDING_MARK), |secret| {
        let (machine, read) = kv_store::backup::read(&mut *file, secret)?;
        summary = Some(read);
        Ok(SavedState::of_backup(machine, &read))
    })?;
    Ok((summary.expect("the backup was read"), None))
}

fn restore_from(archive: &Address, args: &RestoreArgs) -> Result<(BackupSummary, Option<Findings>), RestoreError> {
    let target = match (args.to_index, args.to_time) {
        (Some(index), _) => Target::Index(Index::new(index)),
        (None, Some(clock_ms)) => Target::Time(clock_ms),
        (None, None) => Target::Newest,
    };
    let mut summary = None;
    Replica::<Store>::restore_saved(&args.dir, args.id, Some(FOUNDING_MARK), |secret| {
        let reader = Reader::open(archive)?;
        let (id, history) = choose(reader.histories()?, args.history.as_deref())?;
        let mut seen = Seen::default();
        let hints = Hints {
            secret: args.secret_from.as_deref().map(|dir| read_secret(dir, id)).transpose()?,
            skipped: args.skip_entry.iter().copied().map(Index::new).collect(),
        };
        let restored = reader.restore(id, &history, target, (secret, &hints), &mut seen)?;
        let Restored { store: mut machine, summary: read, findings } = restored;
        for problem in &seen.problems {
            print_error(format_args!("{problem}; nothing is lost, because other objects hold the same data"));
        }
        if let Some(doubts) = doubts(&findings).filter(|_| !args.allow_unverified) {
            let advice = "Restore an earlier state with --to-index, or accept this one with --allow-unverified";
            return Err(format!("the state may be wrong: {doubts}.\n{advice}").into());
        }
        summary = Some((read, Some(findings)));
        // As if it was read from a backup: the new cluster raises its level by itself.
        machine.set_level(1);
        // And without its users.
        machine.replace_settings(b"");
        Ok(SavedState::of_backup(machine, &read))
    })?;
    Ok(summary.expect("the archive was read"))
}
