//! Writes the directory of a new cluster.

use std::io;
use std::path::Path;

use kv_node_util::hex::hex;
use kv_repl::transport::tls::ClusterKeys;

use super::folder::Folder;
use super::machine::{CLIENT_PORT, Host, Machine};
use super::node::{self, Signer, Template};
use super::questions::{self, Answers, Archive};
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
    let machines = machines(&args.hosts).map_err(InitError::Invalid)?;
    let shares_machine = machines.iter().any(|machine| machine.is_shared(&machines));
    let data_dir = match &args.data_dir {
        Some(_) if shares_machine => {
            return Err(InitError::Invalid("nodes on one machine cannot share a --data-dir".to_owned()));
        }
        Some(dir) => dir.clone(),
        None if shares_machine => node::in_folder("data"),
        None => node::DATA_DIR.to_owned(),
    };

    let answers = questions::complete(args)?;
    if matches!(&answers.archive, Archive::Directory(path) if Path::new(path).starts_with(&data_dir)) {
        return Err(InitError::Invalid(format!("the archive must be outside the data directory {data_dir}")));
    }

    let password = new_password()?;
    let mut files = Folder::default();
    files.add_secret(node::CLUSTER_KEY, ClusterKeys::generate()?);
    files.add_secret(node::PASSWORD, format!("{password}\n"));
    if let Some(variables) = &answers.archive_env {
        files.add_secret(node::ARCHIVE_ENV, variables.as_str());
    }
    if !shares_machine {
        files.add_public(node::INSTALLER, node::installer(&data_dir, &answers.archive));
    }
    let template = Template {
        settings: node::common_settings(&answers, &data_dir),
        files,
        machines,
        signer: Signer {
            authority: Authority::generate()?,
            common_hosts: answers.load_balancer.iter().map(|host| host.name.clone()).collect(),
        },
    };

    let setup = assemble(&template, &password, answers.load_balancer.as_ref(), &args.proxy)?;
    setup.create(&args.dir).map_err(InitError::of_file(&args.dir))?;
    for warning in warnings(&template, &answers, &data_dir) {
        print_error(format_args!("warning: {warning}"));
    }
    Ok(steps::after_create(&args.dir, &template, &args.proxy))
}

fn machines(hosts: &[Host]) -> Result<Vec<Machine>, String> {
    if hosts.len() > VOTERS_MAX {
        return Err(format!("a cluster has at most {VOTERS_MAX} voters, but {} hosts were given", hosts.len()));
    }

    let mut machines = Vec::new();
    for (id, host) in (1..).zip(hosts) {
        let machine = Machine::new(id, host, CLIENT_PORT)?;
        machine.check_beside(&machines)?;
        machines.push(machine);
    }
    Ok(machines)
}

fn new_password() -> io::Result<String> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(hex(&random))
}

fn assemble(
    template: &Template,
    password: &str,
    load_balancer: Option<&Host>,
    proxies: &[String],
) -> Result<Folder, InitError> {
    let Template { machines, signer: Signer { authority, common_hosts }, .. } = template;
    let mut setup = Folder::default();
    for machine in machines {
        setup.add_folder(&machine.folder_name(machines), template.folder_of(machine)?);
    }

    let mut of_authority = Folder::default();
    of_authority.add_public("authority.pem", authority.certificate());
    of_authority.add_secret("authority.key", authority.key());
    of_authority.add_public(COMMON_HOSTS, common_hosts.join("\n") + "\n");
    setup.add_folder(AUTHORITY, of_authority);

    setup.add_public(CLIENTS_TRUST, authority.certificate());
    setup.add_secret("clients/password", format!("{password}\n"));
    setup.add_folder("proxy", services::proxy(machines, &new_password()?, authority.certificate()));
    setup.add_folder("haproxy", services::haproxy(machines, load_balancer, authority.certificate()));
    setup.add_folder("prometheus", services::prometheus(machines, proxies, &new_password()?, authority.certificate()));

    // The directory may be in a repository.
    setup.add_public(".gitignore", "*\n");
    Ok(setup)
}

/// Where the cluster is less safe than it could be, or needs more than the printed steps.
fn warnings(template: &Template, answers: &Answers, data_dir: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    match template.machines.len() {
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

    if !template.files.has(node::INSTALLER) {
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
