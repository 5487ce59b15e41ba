//! `kv-node skip-entry`: lets a cluster go on without the log entry at which all its nodes have
//! halted.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use kv_node_resp::Frame;

use super::remote::access::Access;
use super::remote::client::{Client, ClientError};
use super::{addresses, print_error, print_line};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct SkipEntryArgs {
    /// Skip the log entry with this index. `kv-node status` shows it.
    index: u64,
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
    /// down.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    /// Show what would be dropped, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &SkipEntryArgs) -> ExitCode {
    match skip(args) {
        Ok(()) if args.dry_run => print_line("nothing was changed"),
        Ok(()) => print_line(format_args!("entry {} is skipped, and the nodes are restarting", args.index)),
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn skip(args: &SkipEntryArgs) -> Result<(), ClientError> {
    let address = addresses::choose(&args.addr, &args.access);
    let index = args.index.to_string();
    let mut client = Client::connect_with(address, ANSWER_TIME_MAX, &args.access)?;
    let request: Vec<&str> = ["KV.SKIPENTRY", &index].into_iter().chain(args.dry_run.then_some("DRYRUN")).collect();
    let Frame::Array(reply) = client.call(&request)? else { return Err(client.nonsense("expected an array")) };
    let [
        _,
        Frame::Integer(dropped_count),
        _,
        Frame::Array(dropped),
        _,
        Frame::Integer(later_count),
        _,
        Frame::Array(later),
    ] = &reply[..]
    else {
        return Err(client.nonsense("expected two lists of entries"));
    };
    print_entries("entries that are dropped; no client has got their replies", *dropped_count, dropped);
    print_entries("later entries that are executed; their results may change", *later_count, later);
    Ok(())
}

fn print_entries(title: &str, count: i64, lines: &[Frame]) {
    print_line(format_args!("{title}: {count}"));
    for line in lines {
        if let Frame::Bulk(line) = line {
            print_line(format_args!("  {}", String::from_utf8_lossy(line)));
        }
    }
    if count > lines.len() as i64 {
        print_line("  ...");
    }
}
