//! `kv-node bench`: puts load on a running cluster, and prints throughput and latencies.
//!
//! 1. If there are reads, all keys are written first, so that the reads find them.
//! 2. Each client sends some requests, waits for their replies, and sends the next ones.
//! 3. All keys are deleted, also after Ctrl-C.
//!
//! On a sharded cluster, each client sends a request to the shard that has its key.

mod connection;
mod keys;
mod load;
mod report;
mod routes;
mod sharded_keys;

use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::signal::ctrl_c;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::connection::{Connection, Failure};
use self::keys::Keys;
use self::load::{Goal, Load};
use self::report::Report;
use self::routes::Routes;
use self::sharded_keys::Sweep;
use super::remote::access::Access;
use super::settings::units::{bytes, some_milliseconds};
use super::{print_error, print_line};

/// Time between two changes of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct BenchArgs {
    /// Connect to the nodes at these client addresses. The connections are spread over them. For a
    /// sharded cluster, any one node is enough.
    #[arg(long, value_name = "ADDR,...", value_delimiter = ',', required = true)]
    addr: Vec<String>,
    /// Run this many clients. Each has one connection, or one to each shard.
    #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Send this many requests at a time. A client then waits for all their replies.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pipeline: u32,
    /// Use values of this size. It may have a unit, as in 4kb.
    #[arg(long, value_name = "SIZE", default_value = "100", value_parser = value_bytes)]
    value_size: usize,
    /// Send this percentage of reads. The other requests are writes.
    #[arg(long, value_name = "PERCENT", default_value = "50", value_parser = percent)]
    reads: u8,
    /// Send READONLY first. Followers then serve reads from their local state, which may be stale.
    #[arg(long)]
    readonly: bool,
    /// Follow the writes of each pipeline with WAITAOF. They then count when the primary and this
    /// many replicas have synced them. This is for comparisons with Redis: kv always syncs before
    /// it replies.
    #[arg(long, value_name = "REPLICAS")]
    wait_aof: Option<u8>,
    /// Use this many distinct keys. Each request uses a random one.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,
    /// Run for this long, such as 5m. A bare number means seconds.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = seconds)]
    duration: u64,
    /// Send this many requests, instead of running for --duration.
    #[arg(long, value_name = "COUNT", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..))]
    requests: Option<u64>,
    /// Send at most this many requests a second, from all clients together. Latency is then
    /// measured from the time at which each request was due.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    rate: Option<u64>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let max = kv_node_resp::BULK_BYTES_MAX;
    let count = bytes(text)? as usize;
    if count <= max { Ok(count) } else { Err(format!("the maximum value size is {max} bytes")) }
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.trim().trim_end_matches('%').trim_end().parse().ok();
    number.filter(|number| *number <= 100).ok_or_else(|| "expected a percentage from 0 to 100".to_owned())
}

fn seconds(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let has_unit = text.ends_with(|last: char| !last.is_ascii_digit());
    let error = |_| "expected a duration, such as 30, 30s or 5m".to_owned();
    some_milliseconds(&if has_unit { text.to_owned() } else { format!("{text}s") }).map_err(error)
}

pub(super) fn run(args: &BenchArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let report = match runtime.map_err(Failure::from).and_then(|runtime| runtime.block_on(bench(args))) {
        Ok(report) => report,
        Err(error) => {
            print_error(format_args!("cannot run the benchmark: {error}"));
            return ExitCode::FAILURE;
        }
    };
    if args.json {
        print_line(report.to_json())
    } else {
        print_line(&report)
    }
    if report.succeeded() > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn bench(args: &BenchArgs) -> Result<Report, Failure> {
    // An address or password that is wrong ends the program here, before it has written anything.
    for address in &args.addr {
        Connection::open(address, &args.access).await?;
    }
    let keys = Keys::new(args.keys);
    let value = keys::value(args.value_size);
    let routes = Routes::discover(&args.addr, &args.access, keys.prefix()).await?.map(Arc::new);
    let written = if args.reads > 0 { write(args, &keys, routes.as_deref(), &value).await } else { Ok(()) };
    let report = match written {
        Ok(()) => Ok(measure(args, &keys, routes.clone(), value).await),
        Err(error) => Err(error),
    };
    remove(args, &keys, routes.as_deref()).await;
    report
}

/// Writes all keys.
async fn write(args: &BenchArgs, keys: &Keys, routes: Option<&Routes>, value: &Bytes) -> Result<(), Failure> {
    let bar = bar("writing keys", args.keys);
    let writing = async {
        match routes {
            Some(routes) => Sweep::new(routes, &args.access, Some(&value[..])).run(keys, &bar).await,
            None => keys.write(&args.addr[0], &args.access, value, &bar).await,
        }
    };
    let written = tokio::select! {
        written = writing => written,
        _ = ctrl_c() => Err(Failure::Interrupted),
    };
    bar.finish_and_clear();
    written
}

/// Runs all clients until their goal is reached, or until Ctrl-C.
async fn measure(args: &BenchArgs, keys: &Keys, routes: Option<Arc<Routes>>, value: Bytes) -> Report {
    let goal = args.requests.map_or(Goal::Time(Duration::from_millis(args.duration)), Goal::Requests);
    let load = Arc::new(Load::new(args, goal, keys.clone(), routes, value));
    let mut clients = JoinSet::new();
    for number in 0..args.clients as usize {
        clients.spawn(load::run(load.clone(), number, args.addr[number % args.addr.len()].as_str().into()));
    }
    let bar = bar("", load.goal.steps());
    let mut interrupted = pin!(ctrl_c());
    loop {
        tokio::select! {
            ended = clients.join_next() => match ended {
                Some(ended) => ended.expect("a client does not panic"),
                None => break,
            },
            _ = &mut interrupted, if !load.stop.is_cancelled() => load.stop.cancel(),
            () = sleep(PROGRESS_INTERVAL) => {
                bar.set_position(load.progress());
                bar.set_message(format!("{:.0} requests/s", load.done() as f64 / load.elapsed().as_secs_f64()));
            }
        }
    }
    bar.finish_and_clear();
    load.report(args)
}

/// Deletes all keys, or says which ones are left.
async fn remove(args: &BenchArgs, keys: &Keys, routes: Option<&Routes>) {
    let bar = bar("deleting keys", args.keys);
    let removing = async {
        match routes {
            Some(routes) => Sweep::new(routes, &args.access, None).run(keys, &bar).await,
            None => keys.remove(&args.addr, &args.access, &bar).await,
        }
    };
    let removed = tokio::select! {
        removed = removing => removed,
        _ = ctrl_c() => Err(Failure::Interrupted),
    };
    bar.finish_and_clear();
    if let Err(error) = removed {
        print_error(format_args!("could not delete the keys with prefix {}: {error}", keys.prefix()));
    }
}

/// A progress bar on standard error. It is invisible if that is no terminal.
fn bar(message: &'static str, steps: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {percent:>3}% {msg}").expect("a valid template");
    ProgressBar::new(steps).with_style(style).with_message(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_have_units() {
        assert_eq!(["30", "30s", "500ms", " 2m "].map(seconds), [30_000, 30_000, 500, 120_000].map(Ok));
        assert!(seconds("0").is_err() && seconds("x").is_err() && seconds("").is_err());
        assert_eq!(["0", "80", "80%", " 100 % "].map(percent), [0, 80, 80, 100].map(Ok));
        assert!(percent("101").is_err() && percent("-1").is_err());
        assert_eq!(value_bytes("4kb"), Ok(4096));
        assert!(value_bytes("1gb").is_err());
    }
}
