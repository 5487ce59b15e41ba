//! The folder that `kv-node init` writes, and what nodes, proxies and clients take from it.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::Stream;

/// The memory limit of the cluster. No test reaches it, unless it sets a lower one.
const MAX_MEMORY: &str = "256mb";
/// Where the manual tells operators to install the proxy's files.
const PROXY_INSTALL_DIR: &str = "/etc/kv-node/";

pub struct SetupFiles {
    /// The folder `kv-setup`.
    pub dir: PathBuf,
    /// The password of the user `default`.
    pub password: String,
    program: PathBuf,
    tls: Arc<ClientConfig>,
}

impl SetupFiles {
    /// Runs `kv-node init` in `parent`. `addresses` has the `HOST:PORT` of each node for clients.
    pub fn create(program: &Path, parent: &Path, addresses: &[String], archive: &Path) -> SetupFiles {
        SetupFiles::create_with(program, parent, addresses, archive, &[])
    }

    /// Like [`SetupFiles::create`], with further options for `init`.
    pub fn create_with(
        program: &Path,
        parent: &Path,
        addresses: &[String],
        archive: &Path,
        more: &[String],
    ) -> SetupFiles {
        let dir = parent.join("kv-setup");
        let mut init = Command::new(program);
        init.arg("init").args(addresses).args(more).arg("--dir").arg(&dir);
        run(init.args(["--max-memory", MAX_MEMORY]).arg("--archive").arg(archive));

        let password = read(&dir.join("clients/password")).trim().to_owned();
        let tls = Arc::new(trusting(&dir.join("clients/authority.pem")));
        let files = SetupFiles { dir, password, program: program.to_owned(), tls };

        // A node with a host of its own would keep its data in a directory of the system. `init
        // --add` also refuses to put a second node beside it.
        for id in 1..=addresses.len() {
            files.edit_config(id, r#"dir = "/var/lib/kv""#, r#"dir = "{config-dir}/data""#);
        }
        files
    }

    /// Replaces text in the file of a node, if it is there. Added nodes inherit from the newest.
    pub fn edit_config(&self, id: usize, old: &str, new: &str) {
        let config = self.config(id);
        fs::write(&config, read(&config).replace(old, new)).expect("written");
    }

    /// Runs `kv-node init --add`. The new node gets the next id.
    pub fn add(&self, address: &str, shard: u64) {
        run(Command::new(&self.program)
            .args(["init", "--add", address, &format!("--shard={shard}"), "--dir"])
            .arg(&self.dir));
    }

    /// Runs `kv-node init --add-shard`. The new nodes get the next ids.
    pub fn add_shard(&self, addresses: &[String]) {
        run(Command::new(&self.program).args(["init", "--add-shard"]).args(addresses).arg("--dir").arg(&self.dir));
    }

    /// The configuration of a node. Its secrets are in the same folder.
    pub fn config(&self, id: usize) -> PathBuf {
        // The name of a folder depends on the other hosts, so look at the files.
        let id_line = format!("id = {id}");
        let folders = fs::read_dir(&self.dir).expect("the folder of init");
        let files = folders.flat_map(|folder| fs::read_dir(folder.expect("an entry").path())).flatten();
        let mut paths = files.map(|file| file.expect("an entry").path());
        let config = paths.find(|path| {
            path.extension().is_some_and(|end| end == "toml") && read(path).lines().any(|line| line == id_line)
        });
        config.unwrap_or_else(|| panic!("init has written no folder for node {id}"))
    }

    /// The variables of `proxy.env`, with paths that lead into the proxy's folder.
    pub fn proxy_variables(&self) -> Vec<(String, String)> {
        let folder = format!("{}/proxy/", self.dir.display());
        let text = read(&self.dir.join("proxy/proxy.env"));
        let settings = text.lines().filter(|line| line.starts_with("KV_")).filter_map(|line| line.split_once('='));
        settings.map(|(name, value)| (name.to_owned(), value.replace(PROXY_INSTALL_DIR, &folder))).collect()
    }

    /// The request that creates the proxy's user.
    pub fn proxy_user_request(&self) -> String {
        read(&self.dir.join("proxy/create-user.redis")).trim().to_owned()
    }

    /// Starts TLS with the node of this host name. The handshake is part of the first request.
    pub fn encrypt(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(Arc::clone(&self.tls), name).map_err(io::Error::other)?;
        Ok(Stream::Tls(Box::new(StreamOwned::new(connection, socket))))
    }
}

fn trusting(authority: &Path) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority).expect("a certificate")).expect("a CA");

    #[expect(deprecated, reason = "the nodes use this provider too")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports them");
    builder.with_root_certificates(roots).with_no_client_auth()
}

fn run(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().expect("kv-node runs");
    assert!(output.status.success(), "{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr));
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
