//! Writes the directory of a new cluster.

use std::io;
use std::path::Path;

use kv_node_util::hex::hex;
use kv_repl::transport::tls::ClusterKeys;

use super::folder::Folder;
use super::machine::{CLIENT_PORT, Host, Machine};
use super::node::{self, Signer};
use super::placement::{self, Placed};
use super::questions::{self, Answers, Archive};
use super::steps::Steps;
use super::{InitArgs, InitError, services, steps};
use crate::cli::cert::authority::Authority;
use crate::cli::config_check::VOTERS_MAX;
use crate::cli::print_error;

/// The folder of the CA.
pub(super) const AUTHORITY: &str = "authority";
/// The file in that folder with the hosts that every certificate names, one on each line.
pub(super) const COMMON_HOSTS: &str = "common-hosts";
/// The file with the CAs that clients trust.
pub(super) const CLIENTS_TRUST: &str = "clients/authority.pem";
/// Directories that the systemd unit hides from the node.
const HIDDEN_BY_UNIT: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

/// Returns what to do next.
pub(super) fn create(args: &InitArgs) -> Result<String, InitError> {
    if args.dir.symlink_metadata().is_ok() {
        return Err(InitError::Invalid(format!(
            "{} already exists. Choose another --dir, or use --add HOST to add a node to the cluster in it",
            args.dir.display()
        )));
    }
    let machines = machines(args).map_err(InitError::Invalid)?;
    let uses_unit = !machines.iter().any(|machine| machine.is_shared(&machines));
    let data_dir = match (&args.data_dir, args.shards) {
        (Some(_), _) if !uses_unit => {
            return Err(InitError::Invalid("nodes on one machine cannot share a --data-dir".to_owned()));
        }
        (Some(dir), _) => dir.clone(),
        (None, None) if uses_unit => node::DATA_DIR.to_owned(),
        (None, Some(_)) if uses_unit => node::SHARDS_DATA_DIR.to_owned(),
        (None, None) => node::in_folder("data"),
        (None, Some(_)) => node::in_folder("shards"),
    };
    let alone = |machine: &Machine| Placed::alone(machine.clone(), machine.folder_name(&machines), &data_dir);
    let nodes = match args.shards {
        None => machines.iter().map(alone).collect(),
        Some(count) => placement::spread(&machines, count, &data_dir).map_err(InitError::Invalid)?,
    };

    let answers = questions::complete(args)?;
    if matches!(&answers.archive, Archive::Directory(path) if Path::new(path).starts_with(&data_dir)) {
        return Err(InitError::Invalid(format!("the archive must be outside the data directory {data_dir}")));
    }

    let cluster = Cluster {
        nodes,
        is_sharded: args.shards.is_some(),
        uses_unit,
        password: new_password()?,
        signer: Signer {
            authority: Authority::generate()?,
            common_hosts: answers.load_balancer.iter().map(|host| host.name.clone()).collect(),
        },
        answers,
    };
    cluster.assemble(&args.proxy)?.create(&args.dir).map_err(InitError::of_file(&args.dir))?;
    for warning in warnings(&cluster, &data_dir) {
        print_error(format_args!("warning: {warning}"));
    }
    Ok(steps::after_create(&Steps { dir: &args.dir, uses_unit }, &cluster.nodes, &args.proxy))
}

/// The first node of each machine.
fn machines(args: &InitArgs) -> Result<Vec<Machine>, String> {
    if args.shards.is_none() {
        check_voters(&args.hosts)?;
    }

    let mut machines = Vec::new();
    for (id, host) in (1..).zip(&args.hosts) {
        let machine = Machine::new(id, host, CLIENT_PORT)?;
        machine.check_beside(&machines)?;
        machines.push(machine);
    }
    Ok(machines)
}

/// Checks that one Raft cluster can have a voter on each of these hosts.
pub(super) fn check_voters(hosts: &[Host]) -> Result<(), String> {
    if hosts.len() > VOTERS_MAX {
        return Err(format!("a cluster has at most {VOTERS_MAX} voters, but {} hosts were given", hosts.len()));
    }
    Ok(())
}

fn new_password() -> io::Result<String> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(hex(&random))
}

struct Cluster {
    nodes: Vec<Placed>,
    is_sharded: bool,
    /// Whether the nodes run under systemd.
    uses_unit: bool,
    answers: Answers,
    password: String,
    signer: Signer,
}

impl Cluster {
    fn assemble(&self, proxies: &[String]) -> Result<Folder, InitError> {
        let Cluster { nodes, is_sharded, password, signer: Signer { authority, common_hosts }, .. } = self;
        let mut secrets = Folder::default();
        secrets.add_secret(node::CLUSTER_KEY, ClusterKeys::generate()?);
        secrets.add_secret(node::PASSWORD, format!("{password}\n"));
        if let Some(variables) = &self.answers.archive_env {
            secrets.add_secret(node::ARCHIVE_ENV, variables.as_str());
        }

        let mut setup = Folder::default();
        for neighbors in placement::by_folder(nodes) {
            setup.add_folder(&neighbors[0].folder, self.folder_of(&neighbors, secrets.clone())?);
        }

        let mut of_authority = Folder::default();
        of_authority.add_public("authority.pem", authority.certificate());
        of_authority.add_secret("authority.key", authority.key());
        of_authority.add_public(COMMON_HOSTS, common_hosts.join("\n") + "\n");
        setup.add_folder(AUTHORITY, of_authority);

        let trusted = authority.certificate();
        setup.add_public(CLIENTS_TRUST, trusted);
        setup.add_secret("clients/password", format!("{password}\n"));
        setup.add_folder("proxy", services::proxy(nodes, &new_password()?, trusted));
        setup.add_folder("prometheus", services::prometheus(nodes, *is_sharded, proxies, &new_password()?, trusted));
        // A cluster client must reach each shard by itself.
        if !is_sharded {
            setup.add_folder("haproxy", services::haproxy(nodes, self.answers.load_balancer.as_ref(), trusted));
        }

        // The directory may be in a repository.
        setup.add_public(".gitignore", "*\n");
        Ok(setup)
    }

    /// Adds the files of one machine's nodes to those that all machines have.
    fn folder_of(&self, neighbors: &[&Placed], mut folder: Folder) -> Result<Folder, InitError> {
        let common = node::common_settings(&self.answers);
        folder.add_folder("", self.signer.files_of(&neighbors[0].machine)?);
        if self.uses_unit {
            folder.add_public(node::INSTALLER, node::installer(neighbors, &common));
        }

        for placed in neighbors {
            let mut settings = common.clone();
            if self.is_sharded {
                settings.extend(node::shard_settings(placed.shard, &self.nodes));
            }
            folder.add_public(&placed.config, node::config(placed, &self.nodes, settings));
        }
        Ok(folder)
    }
}

/// Where the cluster is less safe than it could be, or needs more than the printed steps.
fn warnings(Cluster { nodes, uses_unit, answers, .. }: &Cluster, data_dir: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    match placement::of_shard(nodes, 1).len() {
        1 | 2 => warnings.push("with fewer than three nodes, the cluster is unavailable while any is down".to_owned()),
        count @ (4 | 6) => warnings.push(format!("{count} nodes tolerate no more failures than {}", count - 1)),
        _ => {}
    }
    if answers.memory_limit == "0" {
        warnings.push("without a memory limit, the data can grow until all nodes run out of memory".to_owned());
    }

    let mut directories = vec![data_dir];
    match &answers.archive {
        Archive::None => warnings.push("without an archive, only your own backups can undo a mistake".to_owned()),
        Archive::Bucket(_) if answers.archive_env.is_none() => warnings.push(
            "the folders have no credentials for S3, and the cluster serves only once it can read its archive. Start \
             over with --archive-env-file, which has AWS_REGION and the credentials or the settings of a role"
                .to_owned(),
        ),
        Archive::Bucket(_) => {}
        Archive::Directory(path) => directories.push(path),
    }

    if !uses_unit {
        warnings.push("several nodes share a machine, and fail together with it".to_owned());
        return warnings;
    }
    for dir in directories {
        if HIDDEN_BY_UNIT.iter().any(|hidden| Path::new(dir).starts_with(hidden)) {
            warnings.push(format!("the systemd unit hides {dir} from the node, so the node must be started otherwise"));
        }
    }
    warnings
}
