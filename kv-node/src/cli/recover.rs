//! `kv-node recover`: begins a new cluster with a data directory of an old one, after a majority of
//! the disks was lost.

mod archived;
mod report;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use kv_node_archive::Address;
use kv_repl::NodeId;
use kv_repl::recovery::{RecoverError, RecoverOptions, Recovered, RecoveryPlan};
use kv_repl::types::Index;
use kv_repl::unstable::recover_if;
use kv_store::Store;
use thiserror::Error;
use tokio::task::block_in_place;

use self::archived::Comparison;
use super::archive::S3Access;
use super::declare_successor::last_steps;
use super::owner::hand_over;
use super::serve::parse_peer;
use super::serve::peer_tls::PeerTlsArgs;
use super::serve::peer_transport::{PeerTransport, PeerTransportError};
use super::serve::service_manager::start_command;
use super::serve::shard::MARKER;
use super::shell::quote;
use super::{print_error, print_line};

/// The last step with a directory that a node's configuration has named.
pub(super) const ADD_OTHERS: &str =
    "then start the other nodes one by one, each with an empty directory, and add each with: kv-node member add";

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show what a data directory holds, and what a recovery would lose. The command changes
    /// nothing.
    Plan(DirArgs),
    /// Create a new cluster of one node from a data directory. The old files are kept in a
    /// subdirectory.
    Apply(ApplyArgs),
}

#[derive(Debug, Args)]
struct DirArgs {
    /// Use this data directory of a stopped node.
    #[arg(long)]
    dir: PathBuf,
    /// The configuration of the node whose directory --dir is. --config sets it.
    #[arg(long, hide = true)]
    node_file: Option<PathBuf>,
    /// Compare the directory with this archive. Give it as for `kv-node serve --archive`.
    #[arg(long, value_name = "ADDRESS", value_parser = Address::parse)]
    archive: Option<Address>,
    #[command(flatten)]
    s3: S3Access,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl DirArgs {
    fn is_of_shard(&self) -> bool {
        self.dir.join(MARKER).is_file()
    }
}

#[derive(Debug, Args)]
struct ApplyArgs {
    #[command(flatten)]
    dir: DirArgs,
    /// Discard this log entry and all later ones. This is needed if the log is corrupt, or if the
    /// node has halted. `kv-node recover plan` shows the index.
    #[arg(long, value_name = "INDEX")]
    give_up_from: Option<u64>,
    /// Recover although the archive is ahead or cannot be read. The new cluster then lacks the
    /// writes that only the archive has.
    #[arg(long)]
    ignore_archive: bool,
    /// Look for the old nodes at these peer addresses. This is needed if `kv-node recover plan`
    /// does not show them.
    #[arg(long, value_name = "ID=ADDR,...", value_delimiter = ',', value_parser = parse_peer)]
    peers: Vec<(u64, String)>,
    /// Connect to the old nodes with the cluster key in this file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["peer_cert", "peer_key", "peer_authority"])]
    cluster_key_file: Option<PathBuf>,
    #[command(flatten)]
    peer_tls: Option<PeerTlsArgs>,
}

#[derive(Debug, Error)]
enum ApplyError {
    #[error("{0}")]
    Recover(#[from] RecoverError),
    #[error("{0}")]
    PeerTransport(#[from] PeerTransportError),
    #[error("{0}")]
    Archive(String),
    #[error("operating system error: {0}")]
    System(#[from] io::Error),
}

pub(super) fn run(args: &RecoverArgs) -> ExitCode {
    let done = match &args.action {
        Action::Plan(args) => plan(args).map_err(|error| error.to_string()),
        Action::Apply(args) => apply(args).map_err(|error| format!("nothing was recovered: {error}{}", advice(&error))),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

fn plan(args: &DirArgs) -> Result<(), RecoverError> {
    let plan = kv_repl::recovery::plan::<Store>(&args.dir)?;
    let archive = Comparison::of(args, &plan);
    if args.json {
        print_line(report::plan_to_json(&plan, &archive));
        return Ok(());
    }

    print_line(report::Shown { plan: &plan, archive: &archive });
    if let Some(objection) = archive.objection(args, &plan) {
        print_line(format_args!("\nkv-node recover apply will refuse: {objection}"));
    }
    Ok(())
}

fn apply(args: &ApplyArgs) -> Result<(), ApplyError> {
    let DirArgs { dir, node_file, json, .. } = &args.dir;
    let (Recovered { id, last, old_files, .. }, old_cluster) =
        tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(recover(args))?;
    hand_over(dir, node_file.as_deref());
    if *json {
        print_line(report::recovered_to_json(id, last, &old_files));
        return Ok(());
    }

    let steps = if let Some(config) = node_file {
        format!("{}\n{ADD_OTHERS}", start_command(config))
    } else {
        let shard = if args.dir.is_of_shard() { " --shard NUMBER --shard-peers ALL_SHARDS" } else { "" };
        format!(
            "kv-node serve --id {id} --dir {} --peers {id}=HOST:PORT{shard} ...\n\
             then add other nodes, each with an empty directory: kv-node serve --join, kv-node member add",
            quote(dir.as_os_str())
        )
    };
    print_line(format_args!(
        "recovered: {} is a new single-node cluster, with every entry up to index {}, term {}\n\
         the old files are in {}\n\
         start it with: {steps}",
        dir.display(),
        last.index,
        last.term,
        old_files.display(),
    ));

    // If an interrupted recovery was only finished, the old files still tell the id.
    let old_cluster = old_cluster.or_else(|| Some(kv_repl::recovery::plan::<Store>(&old_files).ok()?.cluster));
    print_line(last_steps(old_cluster.as_ref(), node_file.as_deref()));
    Ok(())
}

/// Also returns the id of the old cluster, if it has read that.
async fn recover(args: &ApplyArgs) -> Result<(Recovered, Option<[u8; 32]>), ApplyError> {
    let mut options = RecoverOptions::new(&args.dir.dir);
    options.give_up_from = args.give_up_from.map(Index::new);
    options.peers = args.peers.iter().map(|(id, address)| (NodeId::new(*id), address.clone())).collect();
    let mut old_cluster = None;
    let approve = |plan: &RecoveryPlan| {
        old_cluster = Some(plan.cluster);
        // The reader of the archive blocks on a runtime of its own.
        block_in_place(|| check_archive(args, plan))
    };
    let recovered = match PeerTransport::of_command(args.cluster_key_file.as_deref(), args.peer_tls.as_ref())? {
        PeerTransport::Plain(tcp) => recover_if::<Store, _>(options, tcp, approve).await?,
        PeerTransport::Tls(tls) => recover_if::<Store, _>(options, *tls, approve).await?,
    };
    Ok((recovered, old_cluster))
}

fn check_archive(args: &ApplyArgs, plan: &RecoveryPlan) -> Result<(), ApplyError> {
    if args.ignore_archive {
        return Ok(());
    }
    match Comparison::of(&args.dir, plan).objection(&args.dir, plan) {
        Some(objection) => Err(ApplyError::Archive(objection)),
        None => Ok(()),
    }
}

/// The option that helps, if there is one.
fn advice(error: &ApplyError) -> String {
    match error {
        ApplyError::Recover(RecoverError::Damaged { lost, log_last, .. }) => format!(
            ". Use another surviving directory if there is one. To discard entry {first} and all later ones (the log \
             goes up to {last}), add --give-up-from {first}",
            first = lost.first,
            last = log_last.index.max(lost.first),
        ),
        ApplyError::Recover(RecoverError::UnknownAddress { .. }) => ": add --peers, as for kv-node serve".to_owned(),
        _ => String::new(),
    }
}
