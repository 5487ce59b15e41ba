//! `kv-node reset-admin`: makes a user an administrator with a new password, after the old one was
//! lost. [`reset`] is the node's side.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use kv_node_util::hex::hex;
use kv_server::unstable::access::reset::{self, Request};
use kv_server::unstable::auth::users::{DEFAULT_USER, has_spaces, hash_of};

use super::settings::units::time;
use super::{print_error, print_line};

const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const NAME_BYTES_MAX: usize = 1024;

#[derive(Debug, Args)]
pub(super) struct ResetAdminArgs {
    /// Make this user an administrator. The user is created if necessary, and may have any name
    /// except default.
    #[arg(value_name = "USER", value_parser = user_name)]
    name: String,
    /// Use the running node with this data directory.
    #[arg(long)]
    dir: PathBuf,
    /// Wait this long for the node.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = time)]
    timeout: Duration,
}

fn user_name(text: &str) -> Result<String, &'static str> {
    if text.as_bytes() == DEFAULT_USER {
        return Err("name another user, such as admin, who can then change default with ACL SETUSER");
    }
    let is_valid = (1..=NAME_BYTES_MAX).contains(&text.len()) && !has_spaces(text.as_bytes());
    is_valid.then(|| text.to_owned()).ok_or("expected a user name without spaces")
}

pub(super) fn run(args: &ResetAdminArgs) -> ExitCode {
    match reset(args) {
        Ok(password) => {
            print_line(password);
            print_error(format_args!("user {} now has all permissions, and the printed password", args.name));
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(format_args!("{}: {error}", args.dir.display()));
            ExitCode::FAILURE
        }
    }
}

/// Returns the new password.
fn reset(args: &ResetAdminArgs) -> io::Result<String> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
    let password = hex(&random);
    let path = args.dir.join(reset::FILE);
    let _locked = write(&args.dir, &path, &Request { user: args.name.clone(), hash: hash_of(password.as_bytes()) })?;
    let started = Instant::now();
    while path.try_exists()? {
        if started.elapsed() > args.timeout {
            fs::remove_file(&path)?;
            return Err(io::Error::other(
                "the node has not confirmed the reset. It must be running and have a leader; see its log, then retry",
            ));
        }
        sleep(LOOK_INTERVAL);
    }
    Ok(password)
}

/// Returns the file, whose lock tells the node that this command still waits.
fn write(dir: &Path, path: &Path, request: &Request) -> io::Result<File> {
    let explain = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("this is not the data directory of a node"),
        io::ErrorKind::PermissionDenied => io::Error::other("run this as the user that runs the node, or as root"),
        io::ErrorKind::AlreadyExists => {
            io::Error::other(format!("another reset is pending; if none is running, remove {}", path.display()))
        }
        _ => error,
    };
    let owner = fs::metadata(dir.join("log/LOCK")).map_err(explain)?.uid();
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(explain)?;
    let written = fchown(&file, Some(owner), None).and_then(|()| file.lock());
    let written = written.and_then(|()| file.write_all(request.encode().as_bytes()));
    written.map(|()| file).inspect_err(|_| drop(fs::remove_file(path))).map_err(explain)
}
