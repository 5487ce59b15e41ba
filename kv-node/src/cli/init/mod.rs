//! `kv-node init`: writes the files of a secure cluster, with one folder for each machine.
//!
//! | in the directory | contents |
//! |---|---|
//! | `kv-node-HOST` | configuration, secrets and certificate of a machine's nodes, and a script that installs them |
//! | `clients` | the password and the CA certificate, for applications |
//! | `proxy`, `haproxy`, `prometheus` | their configurations, with the files that these name |
//! | `authority` | the CA and its private key, which no node gets |
//!
//! The command connects to nothing, and prints no secret.

mod add;
mod add_shard;
mod create;
mod existing;
mod folder;
pub(super) mod machine;
mod node;
mod placement;
mod questions;
mod remove_shard;
mod renew;
mod replace;
mod seeds;
mod services;
mod shard_steps;
mod steps;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgAction, Args};
use thiserror::Error;

use self::machine::Host;
use super::cert::authority::{self, AuthorityError};
use super::settings::FileError;
use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Run a node on each of these machines. Give the host names or IP addresses at which clients
    /// and nodes reach them. Clients use port 7001, unless you write HOST:PORT or [IPV6]:PORT. The
    /// peer port is 100 higher, and the HTTP port 200.
    #[arg(value_name = "HOST", value_delimiter = ',', value_parser = Host::parse, required_unless_present_any = ["add", "renew", "replace", "remove_shard"])]
    hosts: Vec<Host>,
    /// Write to this new directory.
    #[arg(long, default_value = "./kv-setup")]
    dir: PathBuf,
    /// Divide the keys among this many shards. Each has three nodes, which are dealt out to the
    /// machines in turn. A machine's further nodes get the next ports.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=100), conflicts_with = "load_balancer")]
    shards: Option<u64>,
    /// Limit the size of the data, as in 4gb. On shards, this is the limit of each. Each node needs
    /// twice as much memory. A size of 0 sets no limit.
    #[arg(long, value_name = "SIZE", value_parser = questions::memory_limit)]
    max_memory: Option<String>,
    /// Give databases a memory limit or a policy of their own. A cache beside queues and locks is
    /// 1=1gb:allkeys-lru, for example.
    #[arg(long, value_name = "DB=SIZE:POLICY,...", value_parser = questions::database_limits, conflicts_with = "shards")]
    maxmemory_databases: Option<String>,
    /// Archive all writes in this place. It is s3://BUCKET/PREFIX, a directory that all machines
    /// share, or none.
    #[arg(long, value_name = "ADDRESS", value_parser = questions::archive)]
    archive: Option<questions::Archive>,
    /// Copy the settings of S3 from this file. It has lines such as AWS_REGION=eu-central-1, and
    /// the credentials.
    #[arg(long, value_name = "FILE")]
    archive_env_file: Option<PathBuf>,
    /// Let clients reach HAProxy at this address. The certificates then name its host. By default,
    /// HAProxy runs beside its clients, at 127.0.0.1:6379.
    #[arg(long, value_name = "HOST[:PORT]", value_parser = Host::parse)]
    load_balancer: Option<Host>,
    /// Run a proxy on each of these machines, beside their applications. Prometheus then scrapes
    /// them.
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = authority::host)]
    proxy: Vec<String>,
    /// Keep each node's data in this directory. The default is /var/lib/kv. Nodes that share a
    /// machine keep their data in their folders instead. The node of each shard gets a
    /// subdirectory, by default of /var/lib/kv-shards.
    #[arg(long, value_name = "DIR", value_parser = node::directory)]
    data_dir: Option<String>,
    /// Add a node to the cluster in --dir. It gets the settings and the secrets of the newest node
    /// there.
    #[arg(
        long,
        value_name = "HOST",
        value_parser = Host::parse,
        conflicts_with_all = ["hosts", "max_memory", "maxmemory_databases", "archive", "archive_env_file", "load_balancer", "proxy", "data_dir", "shards"]
    )]
    add: Option<Host>,
    /// With --add, add the node to this shard. It is needed if --dir has the nodes of several.
    #[arg(long, value_name = "NUMBER", requires = "add")]
    shard: Option<u64>,
    /// Add a shard to the cluster in --dir. It gets a node on each of the given machines, which may
    /// have other nodes already. The cluster may have been unsharded so far.
    #[arg(
        long,
        requires = "hosts",
        conflicts_with_all = ["max_memory", "maxmemory_databases", "archive", "archive_env_file", "load_balancer", "shards", "add", "renew"]
    )]
    add_shard: bool,
    /// Renew the certificates of all nodes in --dir. This needs the folder `authority`, and never
    /// makes a new CA.
    #[arg(
        long,
        conflicts_with_all = ["hosts", "max_memory", "maxmemory_databases", "archive", "archive_env_file", "load_balancer", "proxy", "data_dir", "shards", "add"]
    )]
    renew: bool,
    /// Replace a machine in --dir with a new one. That gets a node of the same shards, with the
    /// same settings and secrets. The folder of the old machine is deleted.
    #[arg(
        long,
        num_args = 2,
        action = ArgAction::Set,
        value_names = ["OLD", "NEW"],
        value_parser = Host::parse,
        conflicts_with_all = ["hosts", "max_memory", "maxmemory_databases", "archive", "archive_env_file", "load_balancer", "proxy", "data_dir", "shards", "add", "renew"]
    )]
    replace: Vec<Host>,
    /// Take this shard out of --dir. Run `kv-node shard remove` first.
    #[arg(
        long,
        value_name = "NUMBER",
        conflicts_with_all = ["hosts", "max_memory", "maxmemory_databases", "archive", "archive_env_file", "load_balancer", "proxy", "data_dir", "shards", "add", "renew", "replace"]
    )]
    remove_shard: Option<u64>,
}

/// Why the command has failed. Unless it was interrupted, nothing was written.
#[derive(Debug, Error)]
enum InitError {
    /// The arguments or the answers do not describe a cluster that would work.
    #[error("{0}")]
    Invalid(String),
    #[error("cannot use {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot renew the certificate in {}: {source}. It is safe to run the command again", path.display())]
    Interrupted { path: PathBuf, source: io::Error },
    #[error(
        "{source}. Remove the files shard-{shard}.toml, and the folders without another node. Then run the command again"
    )]
    UnfinishedShard { shard: u64, source: Box<InitError> },
    #[error("{0}. It is safe to run the command again")]
    Unfinished(Box<InitError>),
    #[error("the new folder is written, but {} is left: {source}. Delete it", path.display())]
    Leftover { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Settings(#[from] FileError),
    #[error("{0}")]
    Authority(#[from] AuthorityError),
    #[error("operating system error: {0}")]
    System(#[from] io::Error),
}

impl InitError {
    fn unfinished(self) -> InitError {
        InitError::Unfinished(Box::new(self))
    }

    fn of_file(path: &Path) -> impl Fn(io::Error) -> InitError {
        move |source| InitError::File { path: path.to_owned(), source }
    }
}

pub(super) fn run(args: &InitArgs) -> ExitCode {
    let written = if let Some(host) = &args.add {
        add::add(&args.dir, host, args.shard)
    } else if let [old, new] = &args.replace[..] {
        replace::replace(&args.dir, old, new)
    } else if let Some(shard) = args.remove_shard {
        remove_shard::remove_shard(&args.dir, shard)
    } else if args.renew {
        renew::renew(&args.dir)
    } else if args.add_shard {
        add_shard::add_shard(args)
    } else {
        create::create(args)
    };
    match written {
        Ok(next_steps) => {
            print_line(next_steps);
            ExitCode::SUCCESS
        }
        Err(
            error @ (InitError::Interrupted { .. }
            | InitError::UnfinishedShard { .. }
            | InitError::Unfinished(_)
            | InitError::Leftover { .. }),
        ) => {
            print_error(error);
            ExitCode::FAILURE
        }
        Err(error) => {
            print_error(format_args!("nothing was written: {error}"));
            ExitCode::FAILURE
        }
    }
}
