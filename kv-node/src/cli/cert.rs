//! `kv-node cert`: a CA, and the certificates for TLS that it signs.
//!
//! They have what strict clients ask for: names as alternative names, the purposes of servers and
//! clients, identifiers of both keys, an elliptic curve that all libraries know, and a year at
//! most.

pub(super) mod authority;
mod files;
mod issue;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use kv_node_util::units::show_seconds;

use self::files::{CertError, Paths};
use super::{print_error, print_line, shell};

/// How long certificates are valid. Some systems refuse more than 398 days.
const DAYS: u64 = 365;
/// Names and addresses that each certificate has, so that a trial on one machine works.
const OF_THIS_MACHINE: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const NEW_AUTHORITY: &str = "Clients that trust only an earlier one refuse this certificate. To renew those of a \
     cluster, use kv-node init --renew";

#[derive(Debug, Args)]
pub(super) struct CertArgs {
    /// Make the certificate valid for these hosts. List the names and IP addresses at which clients
    /// and peers reach the nodes. It always includes localhost, 127.0.0.1 and ::1.
    #[arg(value_name = "HOST", value_delimiter = ',', value_parser = issue::host)]
    hosts: Vec<String>,
    /// Write the files to this directory. If it has a CA from an earlier run, that CA signs the
    /// certificate.
    #[arg(long, default_value = "./kv-certs")]
    dir: PathBuf,
    /// Name the files NAME.pem and NAME.key. Existing files are never overwritten.
    #[arg(long, default_value = "node", value_parser = files::name)]
    name: String,
}

pub(super) fn run(args: &CertArgs) -> ExitCode {
    match make(args) {
        Ok(paths) => {
            print_commands(&paths);
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

fn with_this_machine(given: &[String]) -> Vec<String> {
    let mut hosts: Vec<String> = OF_THIS_MACHINE.map(str::to_owned).into();
    for host in given {
        if !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    hosts
}

fn make(args: &CertArgs) -> Result<Paths, CertError> {
    let hosts = with_this_machine(&args.hosts);
    let paths = Paths::new(&args.dir, &args.name);
    paths.expect_no_certificate()?;
    let existing = paths.read_authority()?;
    let is_new = existing.is_none();
    let authority = match existing {
        Some(authority) => authority,
        None => paths.write_authority(issue::authority(DAYS)?)?,
    };
    let left = issue::time_left(&authority).map_err(|reason| paths.unusable_authority(reason))?;
    let issued = issue::certificate(&authority, &hosts, DAYS)?;
    issue::check(&authority, &issued).map_err(|source| paths.unusable_authority(source))?;
    paths.write_certificate(&issued)?;
    let authority = paths.authority.display();
    print_line(format_args!("{} is a certificate for {}", paths.certificate.display(), hosts.join(", ")));
    print_line(format_args!("{} is its private key: keep it secret", paths.key.display()));

    let days = ((left + issue::DAY / 2).as_secs() / issue::DAY.as_secs()).min(DAYS);
    let time = if days > 1 { format!("{days} days") } else { show_seconds(left.as_secs()) };
    print_line(format_args!(
        "{authority} is the CA certificate for clients and nodes to trust. All are valid for {time}"
    ));
    if is_new {
        print_line(format_args!("{} had no CA, so a new CA was generated. {NEW_AUTHORITY}", args.dir.display()));
    }
    if days < DAYS {
        print_error(format_args!(
            "warning: the CA expires in {time}, and the new certificate with it. For a whole year, choose another --dir \
             to generate a new CA, and see Rotate certificates in docs/security.md"
        ));
    }
    Ok(paths)
}

/// Prints a cluster that uses the files. That prints the commands for its clients.
fn print_commands(paths: &Paths) {
    let files = [
        ("peer-cert", &paths.certificate),
        ("peer-key", &paths.key),
        ("peer-authority", &paths.authority),
        ("client-cert", &paths.certificate),
        ("client-key", &paths.key),
        ("tls-authority", &paths.authority),
    ];
    let options = shell::join(files.map(|(name, file)| shell::option(name, file)));
    print_line("\nTo start a local cluster with TLS on all connections (it prints how to connect):");
    print_line(format_args!("  {} cluster {options}", shell::program()));
}
