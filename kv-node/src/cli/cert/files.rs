//! The files of `kv-node cert`. None is ever overwritten, and only their owner can read keys.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::issue::Pair;

const AUTHORITY: &str = "authority";

/// Why there is no certificate. Existing files are as they were.
#[derive(Debug, Error)]
pub(super) enum CertError {
    #[error("{} already exists and was not changed: choose another --name or --dir", path.display())]
    Exists { path: PathBuf },
    #[error("{} exists without {}: move it away, or choose another --dir", present.display(), missing.display())]
    HalfAuthority { present: PathBuf, missing: PathBuf },
    #[error("cannot use the CA in {} ({reason}): choose another --dir to generate a new one", path.display())]
    Authority { path: PathBuf, reason: String },
    #[error("cannot use {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot generate a certificate: {0}")]
    Issue(#[from] rcgen::Error),
}

/// Where the files are.
pub(super) struct Paths {
    dir: PathBuf,
    pub(super) authority: PathBuf,
    authority_key: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// Reads the name of the files; for clap.
pub(super) fn name(text: &str) -> Result<String, String> {
    let name = text.trim().trim_end_matches(".pem");
    if name.is_empty() || name.starts_with('.') || name.contains(['/', '\0']) {
        return Err("expected a file name without a directory".to_owned());
    }
    if name == AUTHORITY {
        return Err("this name is reserved for the CA's files".to_owned());
    }
    Ok(name.to_owned())
}

impl Paths {
    pub(super) fn new(dir: &Path, name: &str) -> Paths {
        let file = |name: &str, kind: &str| dir.join(format!("{name}.{kind}"));
        Paths {
            dir: dir.to_owned(),
            authority: file(AUTHORITY, "pem"),
            authority_key: file(AUTHORITY, "key"),
            certificate: file(name, "pem"),
            key: file(name, "key"),
        }
    }

    pub(super) fn expect_no_certificate(&self) -> Result<(), CertError> {
        match [&self.certificate, &self.key].into_iter().find(|path| path.symlink_metadata().is_ok()) {
            Some(path) => Err(CertError::Exists { path: path.clone() }),
            None => Ok(()),
        }
    }

    /// The authority of an earlier call, if there is one.
    pub(super) fn read_authority(&self) -> Result<Option<Pair>, CertError> {
        let certificate = &self.authority;
        let key = &self.authority_key;
        match [certificate, key].map(|path| path.symlink_metadata().is_ok()) {
            [false, false] => Ok(None),
            [true, false] => Err(CertError::HalfAuthority { present: certificate.clone(), missing: key.clone() }),
            [false, true] => Err(CertError::HalfAuthority { present: key.clone(), missing: certificate.clone() }),
            [true, true] => Ok(Some(Pair { certificate: read(certificate)?, key: read(key)? })),
        }
    }

    pub(super) fn write_authority(&self, authority: Pair) -> Result<Pair, CertError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        created.map_err(|source| CertError::File { path: self.dir.clone(), source })?;
        write(&self.authority_key, &authority.key, 0o600)?;
        write(&self.authority, &authority.certificate, 0o644)?;
        Ok(authority)
    }

    pub(super) fn write_certificate(&self, issued: &Pair) -> Result<(), CertError> {
        write(&self.key, &issued.key, 0o600)?;
        write(&self.certificate, &issued.certificate, 0o644)
    }

    pub(super) fn unusable_authority(&self, reason: String) -> CertError {
        CertError::Authority { path: self.dir.clone(), reason }
    }
}

fn read(path: &Path) -> Result<String, CertError> {
    let text = fs::read(path).and_then(|file| kv_repl::unstable::text::decode_utf8(&file).map_err(io::Error::other));
    text.map_err(|source| CertError::File { path: path.to_owned(), source })
}

/// Writes a file that does not exist yet.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), CertError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => CertError::Exists { path: path.to_owned() },
        _ => CertError::File { path: path.to_owned(), source },
    })
}
