//! How the commands of `kv-node` connect to nodes that use TLS or a password.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use kv_repl::unstable::tls::client_config;
use kv_server::unstable::auth::passwords::PasswordFile;
use kv_server::unstable::options::split_address;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::cli::shell::{join, option, quote};

pub(crate) const DEFAULT_USER: &str = "default";

/// The files are read for each connection, so that an error belongs to an address.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Access {
    #[command(flatten)]
    tls: TlsAccess,
    /// Use the password in this file. If the file has two passwords, both are tried.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Log in as this user, with the password in --password-file.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_USER, requires = "password_file")]
    user: String,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TlsAccess {
    /// Connect over TLS, and verify the nodes' certificates with this CA (PEM).
    #[arg(long, value_name = "FILE")]
    tls_authority: Option<PathBuf>,
    /// Present this client certificate (PEM), if the nodes require one.
    #[arg(long, value_name = "FILE", requires = "tls_key", requires = "tls_authority")]
    tls_cert: Option<PathBuf>,
    /// Read the private key of --tls-cert from this file (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

/// A connection to a node.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl TlsAccess {
    pub(crate) fn new(authority: Option<PathBuf>, certificate: Option<PathBuf>, key: Option<PathBuf>) -> TlsAccess {
        TlsAccess { tls_authority: authority, tls_cert: certificate, tls_key: key }
    }

    pub(crate) fn with_authority(self, authority: PathBuf) -> TlsAccess {
        TlsAccess { tls_authority: Some(authority), ..self }
    }

    pub(crate) fn authority(&self) -> Option<&Path> {
        self.tls_authority.as_deref()
    }

    /// The configuration for connections to the node at `address`, and its host. `None` if they are
    /// not encrypted.
    pub(crate) fn configure(&self, address: &str) -> io::Result<Option<(Arc<ClientConfig>, ServerName<'static>)>> {
        let Some(authority) = &self.tls_authority else { return Ok(None) };
        let own = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Some((read(certificate)?, read(key)?)),
            _ => None,
        };
        let own = own.as_ref().map(|(certificate, key)| (&certificate[..], &key[..]));
        let config = client_config(&read(authority)?, own)
            .map_err(|error| io::Error::other(format!("cannot use the certificates: {error}")))?;
        let host = ServerName::try_from(split_address(address).0.to_owned()).map_err(io::Error::other)?;
        Ok(Some((Arc::new(config), host)))
    }
}

impl Access {
    pub(crate) fn new(tls: TlsAccess, password_file: Option<PathBuf>) -> Access {
        Access { tls, password_file, user: DEFAULT_USER.to_owned() }
    }

    /// The same access for another user.
    pub(crate) fn with_user(self, user: &str) -> Access {
        Access { user: user.to_owned(), ..self }
    }

    pub(crate) fn tls(&self) -> &TlsAccess {
        &self.tls
    }

    /// The user to log in as.
    pub(crate) fn user(&self) -> &str {
        self.other_user().unwrap_or(DEFAULT_USER)
    }

    /// Without a password file there is no login, whatever `KV_USER` says.
    fn other_user(&self) -> Option<&str> {
        Some(&self.user[..]).filter(|user| self.password_file.is_some() && ![DEFAULT_USER, ""].contains(user))
    }

    /// Whether connections are encrypted.
    pub(crate) fn encrypts(&self) -> bool {
        self.tls.tls_authority.is_some()
    }

    /// The same with this certificate and key, if it has none.
    pub(crate) fn or_certificate(mut self, files: Option<(PathBuf, PathBuf)>) -> Access {
        if let (None, Some((certificate, key))) = (&self.tls.tls_cert, files) {
            (self.tls.tls_cert, self.tls.tls_key) = (Some(certificate), Some(key));
        }
        self
    }

    /// The options of a command that connects in the same way.
    pub(crate) fn options(&self) -> Vec<OsString> {
        let files = [
            ("tls-authority", &self.tls.tls_authority),
            ("tls-cert", &self.tls.tls_cert),
            ("tls-key", &self.tls.tls_key),
        ];
        let files = files.into_iter().filter_map(|(name, file)| Some(option(name, file.as_ref()?)));
        let user = self.other_user().map(|user| option("user", Path::new(user)));
        files.chain(self.password_option()).chain(user).collect()
    }

    /// The option for the password, which a node has under the same name.
    pub(crate) fn password_option(&self) -> Option<OsString> {
        self.password_file.as_ref().map(|file| option("password-file", file))
    }

    /// `redis-cli` with options to connect in the same way, as a user types it.
    pub(crate) fn redis_cli(&self) -> String {
        let files =
            [("--cacert", &self.tls.tls_authority), ("--cert", &self.tls.tls_cert), ("--key", &self.tls.tls_key)];
        let files = files.into_iter().filter_map(|(name, file)| Some([name.into(), file.clone()?.into_os_string()]));
        let tls = self.encrypts().then(|| OsString::from("--tls"));
        let user = self.other_user().map(|user| ["--user", user].map(OsString::from));
        let words = [OsString::from("redis-cli")].into_iter().chain(tls).chain(files.flatten());
        let words = words.chain(user.into_iter().flatten());
        let password = self
            .password_file
            .as_ref()
            .map(|file| format!("REDISCLI_AUTH=\"$(head -n 1 {})\" ", quote(file.as_os_str())));
        password.unwrap_or_default() + &join(words)
    }

    /// The passwords to try.
    pub(crate) fn passwords(&self) -> io::Result<Vec<Vec<u8>>> {
        let Some(path) = &self.password_file else { return Ok(Vec::new()) };
        let text = read(path)?;
        let invalid = |error| io::Error::other(format!("cannot use the password file {}: {error}", path.display()));
        Ok(PasswordFile::parse(&text).map_err(invalid)?.passwords)
    }

    /// Encrypts a connection to the node at `address`, if that is wanted. The handshake is part of
    /// the first request.
    pub(crate) fn encrypt(&self, address: &str, stream: TcpStream) -> io::Result<Stream> {
        let Some((config, host)) = self.tls.configure(address)? else { return Ok(Stream::Plain(stream)) };
        let connection = ClientConnection::new(config, host).map_err(io::Error::other)?;
        Ok(Stream::Encrypted(Box::new(StreamOwned::new(connection, stream))))
    }
}

/// Says what to do about errors of TLS that a missing or needless option causes.
pub(crate) fn explain_tls(error: io::Error) -> io::Error {
    use rustls::{AlertDescription, CertificateError, Error};
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "the node requires a client certificate: use --tls-cert and --tls-key"
        }
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the node's certificate is not signed by the CA in --tls-authority"
        }
        Some(Error::InvalidMessage(_)) => "the node does not use TLS: omit --tls-authority",
        _ => return error,
    };
    io::Error::new(error.kind(), cause)
}

impl Stream {
    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Encrypted(stream) => stream.get_ref(),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.read(buffer),
            Stream::Encrypted(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.write(bytes),
            Stream::Encrypted(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(stream) => stream.flush(),
            Stream::Encrypted(stream) => stream.flush(),
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display())))
}
