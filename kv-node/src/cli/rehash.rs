//! `kv-node rehash`: switches a large store to the faster function of its state hash.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use kv_node_resp::Frame;
use kv_store::integrity::HashFunction;

use super::remote::access::Access;
use super::remote::client::{Client, ClientError};
use super::remote::nodes;
use super::{addresses, print_error, print_line};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(600);
/// How many times the estimated pause it waits beyond that.
const PATIENCE_FACTOR: u32 = 10;

#[derive(Debug, Args)]
pub(super) struct RehashArgs {
    /// Connect to the node at this client address. Any node of the cluster will do. In a sharded
    /// cluster, only the shard of that node is switched.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    /// Switch now, instead of only estimating the pause.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &RehashArgs) -> ExitCode {
    match rehash(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

fn rehash(args: &RehashArgs) -> Result<(), ClientError> {
    let address = addresses::choose(&args.addr, &args.access);
    let shard = nodes::ask(address, &args.access).ok().and_then(|status| status.shard);
    let subject = shard.map_or_else(|| "the cluster".to_owned(), |shard| format!("shard {shard}"));
    let Some(pause) = pause_of(&mut Client::connect_with(address, ANSWER_TIME_MAX, &args.access)?)? else {
        print_line(format_args!("{subject} already has the faster state hash"));
        return Ok(());
    };
    print_line(format_args!("the switch pauses all requests to {subject} for about {:.1} s", pause.as_secs_f64()));
    if !args.yes {
        print_line("nothing was changed: add --yes to switch");
        return Ok(());
    }
    let mut client = Client::connect_with(address, ANSWER_TIME_MAX + pause * PATIENCE_FACTOR, &args.access)?;
    // A long pause outlasts the timeout of the write. The next request waits for its end.
    if let Err(error) = client.call(&["KV.REHASH"])
        && pause_of(&mut client)?.is_some()
    {
        return Err(error);
    }
    print_line(format_args!("{subject} has the faster state hash now"));
    Ok(())
}

/// The estimated pause; `None` if the store has switched.
fn pause_of(client: &mut Client) -> Result<Option<Duration>, ClientError> {
    let reply = client.call(&["KV.REHASH", "DRYRUN"])?;
    let Frame::Array(fields) = &reply else { return Err(client.nonsense("expected an array")) };
    let [_, Frame::Bulk(function), _, Frame::Integer(pause_ms), ..] = &fields[..] else {
        return Err(client.nonsense("expected a function and a pause"));
    };
    let is_slow = HashFunction::of_name(function) == Some(HashFunction::Sha256);
    Ok(is_slow.then(|| Duration::from_millis(pause_ms.unsigned_abs())))
}
