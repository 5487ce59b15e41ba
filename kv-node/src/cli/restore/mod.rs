//! `kv-node restore`: makes a data directory from a backup or an archive, for a node of a new
//! cluster, or copies some of their keys into a running one.
//!
//! A new cluster gets the users of the old one. It begins in protected mode, whatever the old one
//! had: without those users or the password file, its data would be open to all who reach the port.

mod all_shards;
mod databases;
mod first_shard;
mod indexes;
mod keys;
mod report;
mod router;
mod settings;
mod temporary;
pub(super) mod users;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use kv_node_archive::{Address, Findings, Hints, History, HistoryId, ReadError, Reader, Restored, Seen, Target};
use kv_repl::BoxError;
use kv_repl::backups::RestoreError;
use kv_repl::backups::SavedState;
use kv_server::unstable::access::protection::BOOTSTRAP_MARK;
use kv_server::unstable::auth::users::SETTING;
use kv_server::unstable::node::bootstrap::{RESTORED, start_alone};
use kv_server::unstable::shards::common::items::forgetting_ops;
use kv_store::unstable::{LEVEL_FLOOR, Slots, StoreExt, packed_level};
use kv_store::{Index, Store};

use self::databases::{DATABASES_COUNT, Databases};
use self::keys::{Copied, Transfer};
use self::router::Router;
use self::users::Chosen;
use super::archive::{
    ABOUT_UNDECIDED, S3Access, address_of, hash_line, parse_moment, read_secret, undecided_lines, undecided_to_json,
};
use super::archive_choice::{Choice, HistoryArgs};
use super::backup::{Contents, Mismatch, SavedShard, SavedUsers, ShardFiles, USE_DIRECTORY, open};
use super::declare_successor::last_steps;
use super::owner::hand_over;
use super::recover::ADD_OTHERS;
use super::remote::access::Access;
use super::serve::drop_in::Switch;
use super::serve::service_manager::start_command;
use super::serve::shard::MARKER;
use super::settings::has_password_file;
use super::shell::{program, quote};
use super::{addresses, print_error, print_line};

/// The exit status after restoring a state that may be wrong.
const UNVERIFIED: u8 = 3;
const USE_ALL_ARCHIVES: &str = "add --all-shards, or run the command for each shard";
const KEEP_PASSWORD_FILE: &str = "If the old nodes had --password-file, give it to the new ones.";

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("selection").multiple(true))]
pub(super) struct RestoreArgs {
    /// Restore this backup or archive. It is a file that `kv-node backup` has written, - for
    /// standard input, the directory of a sharded cluster, or an archive as given to `kv-node
    /// serve --archive`.
    #[arg(value_name = "FILE|DIR|ARCHIVE")]
    file: PathBuf,
    /// Restore this shard of a sharded cluster. It is taken from the directory of a backup, or from
    /// an archive that the shards share. Without this option, the file or archive of one shard is
    /// refused. One from before `kv-node shard enable` restores shard 1.
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
    /// Restore all shards from their archive, with each slot in one of them. --dir gets the data
    /// directories shard-1, shard-2 and so on. With --shard, --dir becomes that of one shard.
    #[arg(long, conflicts_with_all = ["to_index", "secret_from", "skip_entry"])]
    all_shards: bool,
    /// Create the new node's data directory here. It must be empty or not exist.
    #[arg(long, required_unless_present = "into")]
    dir: Option<PathBuf>,
    /// Give the new node this id.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Let the new node start as a cluster of one. Otherwise it waits for every node in its
    /// --peers. Restore no other node, and add the others with `kv-node member add`.
    #[arg(long, conflicts_with = "into")]
    alone: bool,
    /// Give the number of databases that the new nodes have. A state with keys in a higher one is
    /// refused, because the nodes would hide them.
    #[arg(long, value_name = "COUNT", default_value_t = DATABASES_COUNT, value_parser = clap::value_parser!(u32).range(1..))]
    databases: u32,
    /// The configuration of the node whose directory --dir is. --config sets it.
    #[arg(long, hide = true)]
    node_file: Option<PathBuf>,
    /// Restore an archive up to and including this log index. The default is the latest state.
    #[arg(long, value_name = "INDEX", conflicts_with = "to_time")]
    to_index: Option<u64>,
    /// Restore an archive to this point in time. Examples are "2026-05-01 12:00:00 UTC" and
    /// 2026-05-01T14:00:00+02:00. Only a machine in UTC takes a time without an offset.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    to_time: Option<u64>,
    #[command(flatten)]
    history: HistoryArgs,
    /// Decide all undecided entries of an archive with this directory. It is a data directory of
    /// the archived cluster, of any age, and is only read.
    #[arg(long, value_name = "DIR")]
    secret_from: Option<PathBuf>,
    /// Restore an archive even if its state may be wrong. Undecided entries are then applied, and
    /// the exit status is 3.
    #[arg(long)]
    allow_unverified: bool,
    /// Skip these undecided entries.
    #[arg(long, value_name = "INDEX", value_delimiter = ',', requires = "allow_unverified")]
    skip_entry: Vec<u64>,
    /// Give the new cluster the users in this file, in place of the saved ones. `kv-node backup
    /// --users-to` writes such a file.
    #[arg(long, value_name = "FILE")]
    users_from: Option<PathBuf>,
    /// Give the new cluster the saved users and their passwords. This is the default. With no, they
    /// are left out, as for a drill.
    #[arg(long, switch = (), conflicts_with = "users_from")]
    with_users: Option<bool>,
    /// Copy keys into the running cluster at this address. It is a client address. The command then
    /// copies the keys of --database, --prefix and --slots, changes no user, and makes no data
    /// directory.
    #[arg(long, value_name = "ADDR,...", requires = "selection", conflicts_with_all = ["dir", "id", "users_from", "with_users"])]
    into: Option<String>,
    /// With --into, copy only the keys of this database. The default is all.
    #[arg(long, value_name = "NUMBER|all", group = "selection", conflicts_with = "dir", value_parser = Databases::parse)]
    database: Option<Databases>,
    /// With --into, copy the keys that have this prefix. Use "" for all keys.
    #[arg(long, group = "selection", conflicts_with = "dir")]
    prefix: Option<OsString>,
    /// With --into, copy only the keys of these slots. List them as in 0-99,200. The slot is that
    /// of the saved name.
    #[arg(long, group = "selection", conflicts_with = "dir", value_parser = keys::parse_slots)]
    slots: Option<Slots>,
    /// With --into, put this before the name of each key. A hash tag in it decides the slot of all
    /// new names. No search index is created then.
    #[arg(long, value_name = "PREFIX", conflicts_with = "dir")]
    add_prefix: Option<OsString>,
    /// With --into, write nothing. The command counts the keys that it would copy, and names some
    /// of those that exist. With --json, it names all of them.
    #[arg(long, conflicts_with = "dir")]
    dry_run: bool,
    /// With --into, overwrite the keys that exist. By default, they are kept.
    #[arg(long, conflicts_with = "dir")]
    replace: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    s3: S3Access,
}

/// What is known of a state that was read. Only an archive has findings.
type Read = (Contents, Option<Findings>);

pub(super) fn run(args: &RestoreArgs) -> ExitCode {
    let restored = match (&args.dir, &args.into) {
        (Some(dir), _) if args.all_shards => all_shards::to_directories(args, dir),
        (Some(dir), _) => to_directory(args, dir, |secret| load(args, secret))
            .map_err(|error| format!("nothing was restored: {error}")),
        (None, Some(nodes)) => to_cluster(args, nodes),
        _ => unreachable!("clap requires one of them"),
    };
    match restored {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(doubts)) => {
            print_error(format_args!("the restored state may be wrong: {doubts}"));
            ExitCode::from(UNVERIFIED)
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

/// Saves the state that `load` reads with the new secret. Returns why that may be wrong.
fn to_directory(
    args: &RestoreArgs,
    dir: &Path,
    load: impl FnOnce([u8; 32]) -> Result<(Store, Read), BoxError>,
) -> Result<Option<String>, RestoreError> {
    let mut read = None;
    let mut warning = None;
    let mut kept = Vec::new();
    kv_repl::backups::restore_saved::<Store>(dir, args.id, Some(BOOTSTRAP_MARK), |secret| {
        let of_file = args.users_from.as_deref().map(users::read).transpose()?;
        let (mut machine, (mut contents, findings)) = load(secret)?;
        databases::check(&machine, args.databases)?;
        let summary = contents.summary;
        let chosen = users::choose(of_file, args.with_users != Some(false), &machine, contents.users)?;
        kept = settings::kept_of(&machine);

        // The state of an archive becomes like that of a backup: the new cluster raises its level
        // by itself, and has only the settings that are added here.
        let level = LEVEL_FLOOR.max(packed_level(&machine));
        machine.set_level(level);
        machine.replace_settings(b"");
        if contents.shard.is_some() {
            for op in forgetting_ops() {
                machine.apply(summary.last.index, 0, &op);
            }
        }

        let mut saved = SavedState::of_backup(machine, &summary);
        saved.level = Some(level);
        settings::store(&mut saved, RESTORED, b"", false)?;
        kept.iter()
            .try_for_each(|(name, value)| settings::add(&mut saved, name.as_bytes(), value.as_bytes(), false))?;
        if let Chosen::These(users) = &chosen {
            settings::add(&mut saved, SETTING, users, true)?;
        }
        warning = chosen.warning(args.has_password_file());
        contents.users = chosen.summary();
        read = Some((contents, findings));
        Ok(saved)
    })?;
    let (contents, findings) = read.expect("the state was read");
    let shard = contents.shard.as_ref().filter(|shard| shard.is_divided()).map(SavedShard::number);
    let failed = |error: std::io::Error| RestoreError::Directory { path: dir.to_owned(), source: error.into() };
    if shard.is_some() {
        std::fs::write(dir.join(MARKER), "").map_err(failed)?;
    }
    if args.alone {
        start_alone(dir).map_err(failed)?;
    }
    hand_over(dir, args.node_file.as_deref());

    kept.retain(|(name, _)| name.as_bytes() != kv_store::unstable::SLOTS_SETTING);
    print_restored(&contents, findings.as_ref(), &kept, args.json);
    if let Some(warning) = warning {
        print_error(format_args!("warning: {warning}"));
    }
    if !args.json {
        if contents.users == SavedUsers::NoneDefined && !args.has_password_file() {
            print_line(KEEP_PASSWORD_FILE);
        }
        print_line(next_steps(args, dir, shard.or(args.shard)));
        print_line(last_steps(Some(&contents.summary.cluster), args.node_file.as_deref()));
    }
    Ok(findings.as_ref().and_then(doubts))
}

fn next_steps(args: &RestoreArgs, dir: &Path, shard: Option<u64>) -> String {
    let start = if let Some(config) = &args.node_file {
        start_command(config)
    } else {
        let shard = shard.map(|shard| format!(" --shard {shard} --shard-peers ALL_SHARDS")).unwrap_or_default();
        let databases =
            if args.databases == DATABASES_COUNT { String::new() } else { format!(" --databases {}", args.databases) };
        let dir = quote(dir.as_os_str());
        format!("{} serve --id {} --dir {dir} --peers ALL_NODES{shard}{databases} ...", program(), args.id)
    };

    if args.alone {
        return format!("restored. Start this node with: {start}\n{ADD_OTHERS}");
    }
    format!(
        "restored. Restore the same state on the other nodes, or leave their directories empty. Then start all nodes, \
         this one with: {start}\nIt waits for every node in its peers. If one of them is gone, restore with --alone"
    )
}

fn to_cluster(args: &RestoreArgs, nodes: &str) -> Result<Option<String>, String> {
    let router = Router::new(addresses::choose(nodes, &args.access), &args.access);
    let transfer = Transfer {
        router,
        databases: args.database.unwrap_or_default(),
        prefix: args.prefix.as_deref().unwrap_or_default().as_bytes(),
        slots: args.slots.clone().unwrap_or_else(Slots::all),
        added_prefix: args.add_prefix.as_deref().unwrap_or_default().as_bytes(),
        replaces: args.replace,
        is_dry_run: args.dry_run,
    };
    let mut copied = Copied::default();
    let doubts = copy(args, &transfer, &mut copied).map_err(|error| format!("nothing was restored: {error}"))?;
    copied.print(args.dry_run, args.json);
    if let Some(failure) = copied.failure {
        return Err(format!("stopped at {failure}. It is safe to run the command again"));
    }

    match args.slots.as_ref().map(|wanted| wanted - &copied.slots).filter(|missing| !missing.is_empty()) {
        Some(missing) => Err(format!("the saved state lacks the slots {missing}: use another shard or another time")),
        None => Ok(doubts),
    }
}

/// Returns an error only before the first key is copied. Later failures are in `copied`.
fn copy(args: &RestoreArgs, transfer: &Transfer<'_>, copied: &mut Copied) -> Result<Option<String>, BoxError> {
    if args.all_shards {
        return all_shards::for_each_part(args, |state, slots| {
            match state {
                Ok(state) => transfer.run(&state, slots, copied),
                Err(error) => copied.failure = Some(format!("the slots {slots}: {error}")),
            }
            copied.failure.is_none()
        });
    }
    if args.shard.is_none()
        && let Some(all) = ShardFiles::open(&args.file)?
    {
        refuse_options_of_archives(args)?;
        all.require_whole()?;
        for (file, slots) in all.with_slots() {
            match file.load() {
                Ok(state) => transfer.run(&state, &slots, copied),
                Err(error) => copied.failure = Some(error),
            }
            if copied.failure.is_some() {
                break;
            }
        }
        return Ok(None);
    }
    let (state, (Contents { shard, .. }, findings)) = load(args, [0; 32])?;
    transfer.run(&state, &shard.as_ref().map_or_else(Slots::all, SavedShard::complete_slots), copied);
    Ok(findings.as_ref().and_then(doubts))
}

/// `findings` are those of an archive's replay.
fn print_restored(contents: &Contents, findings: Option<&Findings>, settings: &[(String, String)], as_json: bool) {
    if as_json {
        let mut json = contents.to_json();
        if !settings.is_empty() {
            json["settings"] = settings.iter().cloned().collect();
        }
        if let Some(findings) = findings {
            json["verified"] = findings.is_certain().into();
            json["hash_matches_at"] = findings.matches_at.map(Index::get).into();
            json["undecided"] = undecided_to_json(findings.undecided.values());
        }
        return print_line(json);
    }
    print_line(contents);
    settings.iter().for_each(|(name, value)| print_line(format_args!("setting  {name} {}", value.escape_debug())));
    findings.iter().for_each(|findings| print_line(hash_line(findings.matches_at)));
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

/// Reads one state, which gets this secret.
fn load(args: &RestoreArgs, secret: [u8; 32]) -> Result<(Store, Read), BoxError> {
    let (mut store, (mut contents, findings)) = if let Some(all) = ShardFiles::open(&args.file)? {
        let file = all.choose(args.shard)?;
        for problem in all.problems() {
            print_error(format_args!("warning: the directory is not a backup of a whole cluster: {problem}"));
        }
        read_file(&file.path, args, secret)?
    } else if let Some(archive) = address_of(&args.file, &args.s3)? {
        replay(&archive, args, secret)?
    } else {
        read_file(&args.file, args, secret)?
    };
    // With --into, the keys of all slots would be copied, and not only those of shard 1.
    if args.dir.is_some() || args.slots.is_some() {
        first_shard::convert(&mut store, &mut contents, args.shard)?;
    }
    if let (Some(wanted), None) = (args.shard, &contents.shard) {
        let mismatch = Mismatch::Unsharded(wanted);
        return Err(format!("{mismatch}: with --dir, it can only become shard 1").into());
    }
    // --slots asks for a part too, and the copy fails if this state lacks any of them.
    if args.shard.is_some() || args.slots.is_none() {
        let for_whole = if findings.is_some() { USE_ALL_ARCHIVES } else { USE_DIRECTORY };
        Mismatch::check_file(&args.file, contents.shard.as_ref(), args.shard)
            .map_err(|mismatch| mismatch.with_advice(for_whole))?;
    }
    Ok((store, (contents, findings)))
}

fn read_file(path: &Path, args: &RestoreArgs, secret: [u8; 32]) -> Result<(Store, Read), BoxError> {
    refuse_options_of_archives(args)?;
    let (store, summary) = kv_store::backup::read(&mut *open(path)?, secret)?;
    let contents = Contents::of_backup(summary, &store);
    Ok((store, (contents, None)))
}

fn refuse_options_of_archives(args: &RestoreArgs) -> Result<(), BoxError> {
    if args.to_index.is_some() || args.to_time.is_some() || args.history.is_given() {
        return Err("a backup file holds a single state: --to-index, --to-time and --history are for archives".into());
    }
    if args.secret_from.is_some() || args.allow_unverified {
        return Err("a backup file has no log entries: --secret-from and --allow-unverified are for archives".into());
    }
    Ok(())
}

impl RestoreArgs {
    fn target(&self) -> Target {
        match (self.to_index, self.to_time) {
            (Some(index), _) => Target::Index(Index::new(index)),
            (None, Some(clock_ms)) => Target::Time(clock_ms),
            (None, None) => Target::Newest,
        }
    }

    /// `name` is that of [`HistoryArgs::name`].
    fn choice<'a>(&self, name: Option<&'a str>) -> Choice<'a> {
        Choice { name, shard: self.shard, is_by_time: self.to_time.is_some() }
    }

    /// A node does not start without a password file that its configuration names.
    fn has_password_file(&self) -> bool {
        self.node_file.as_deref().is_some_and(has_password_file)
    }
}

fn replay(archive: &Address, args: &RestoreArgs, secret: [u8; 32]) -> Result<(Store, Read), BoxError> {
    let target = args.target();
    let reader = Reader::open(archive)?;
    let name = args.history.name(&args.access)?;
    let covers = |history: &History| target != Target::Newest && target.is_in(history);
    let (id, history) = args.choice(name.as_deref()).history(&reader, covers)?;
    replay_history(&reader, (id, &history), target, args, secret)
}

fn replay_history(
    reader: &Reader,
    (id, history): (HistoryId, &History),
    target: Target,
    args: &RestoreArgs,
    secret: [u8; 32],
) -> Result<(Store, Read), BoxError> {
    let mut seen = Seen::default();
    let hints = Hints {
        secret: args.secret_from.as_deref().map(|dir| read_secret(dir, id)).transpose()?,
        skipped: args.skip_entry.iter().copied().map(Index::new).collect(),
        ..Hints::default()
    };
    let Restored { store, summary, findings } = reader.restore(id, history, target, (secret, &hints), &mut seen)?;
    for problem in &seen.problems {
        print_error(format_args!("{problem}; nothing is lost, because other objects hold the same data"));
    }
    if let Some(doubts) = doubts(&findings).filter(|_| !args.allow_unverified) {
        let option = if args.all_shards { "--to-time" } else { "--to-index" };
        let advice = format!("Restore an earlier state with {option}, or accept this one with --allow-unverified");
        return Err(format!("the state may be wrong: {doubts}.\n{advice}").into());
    }
    let contents = Contents::of_archive(summary, &store);
    Ok((store, (contents, Some(findings))))
}
