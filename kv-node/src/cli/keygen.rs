//! `kv-node keygen`: writes a cluster key where there is no shell, as in a container of the image.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use kv_repl::transport::tls::ClusterKeys;

use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct KeygenArgs {
    /// Write the key to this file. Only its owner can read it. If it has a key already, that stays.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Written,
    Kept,
}

pub(super) fn run(args: &KeygenArgs) -> ExitCode {
    let path = args.file.display();
    match ensure_key(&args.file) {
        Ok(Outcome::Written) => print_line(format_args!("Wrote a new cluster key to {path}. Keep it secret.")),
        Ok(Outcome::Kept) => print_line(format_args!("{path} already has a cluster key, and was not changed.")),
        Err(error) => {
            print_error(format_args!("cannot use {path} for a cluster key: {error}"));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

pub(super) fn ensure_key(path: &Path) -> io::Result<Outcome> {
    match fs::read(path) {
        Ok(file) => return ClusterKeys::parse(&file).map(|_| Outcome::Kept).map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    // The file appears whole, so that a crash leaves nothing that the next run would refuse.
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".kv-node-keygen-").tempfile_in(dir)?;
    file.write_all(ClusterKeys::generate()?.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    File::open(dir)?.sync_all()?;
    Ok(Outcome::Written)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_private_random_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
        assert_eq!(ensure_key(&first).unwrap(), Outcome::Written);
        assert_eq!(fs::metadata(&first).unwrap().permissions().mode() & 0o777, 0o600);

        let key = fs::read(&first).unwrap();
        assert_eq!(ensure_key(&first).unwrap(), Outcome::Kept);
        assert_eq!(fs::read(&first).unwrap(), key);
        ensure_key(&second).unwrap();
        assert_ne!(fs::read(&second).unwrap(), key);
    }

    #[test]
    fn a_file_with_something_else_is_refused_and_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("password");
        fs::write(&path, "a password").unwrap();
        assert!(ensure_key(&path).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "a password");
    }
}
