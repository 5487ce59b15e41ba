//! Certificates are renewed while clients write and read without a pause. Those that are connected
//! stay so, others can always connect, and those without a valid certificate learn why they cannot.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kv_repl::unstable::tls::client_config;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tempfile::TempDir;

use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::resp::{Connection, Reply};
use crate::cluster::{Cluster, Setup, Stream, eventually};

/// A client that has had a reply over TLS.
fn connect(address: &str, config: &Arc<ClientConfig>) -> io::Result<Connection> {
    let socket = TcpStream::connect(address)?;
    let host = "127.0.0.1".try_into().expect("an address");
    let tls = ClientConnection::new(Arc::clone(config), host).map_err(io::Error::other)?;
    let mut client = Connection::over(Stream::Tls(Box::new(StreamOwned::new(tls, socket))))?;
    // Long enough that a client which is refused still writes then.
    client.try_ask(&format!("ECHO {}", "x".repeat(40_000)))?;
    Ok(client)
}

/// The certificate that the node has shown to a client.
fn shown_to(client: &Connection) -> Option<CertificateDer<'static>> {
    let Stream::Tls(stream) = client.stream() else { return None };
    Some(stream.conn.peer_certificates()?.first()?.clone().into_owned())
}

fn ok() -> Reply {
    Reply::Line("+OK".to_owned())
}

/// What all clients use for their next connection, and how far they are.
struct Load {
    config: Mutex<Arc<ClientConfig>>,
    is_over: AtomicBool,
    /// Confirmed writes of each client that stays connected, and of each that connects anew.
    confirmed: [AtomicU64; 6],
}

impl Load {
    fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config.lock().expect("no panic"))
    }

    /// Writes and reads until the load is over. Clients 0 to 2 stay connected to one node, the
    /// others connect for each write.
    fn run(&self, number: usize, address: &str) -> io::Result<()> {
        let mut client = connect(address, &self.config())?;
        for value in 1.. {
            if self.is_over.load(Ordering::Relaxed) {
                break;
            }
            if number >= 3 {
                client = connect(address, &self.config())?;
            }
            assert_eq!(client.try_ask(&format!("SET client:{number} {value}"))?, ok());
            self.confirmed[number].fetch_add(1, Ordering::Relaxed);
            let read = client.try_ask(&format!("GET client:{number}"))?;
            assert_eq!(read, Reply::Bulk(b'$', value.to_string().into()), "client {number}");
        }
        Ok(())
    }

    /// Lets the clients end when the result is dropped, also by a failure.
    fn end_later(&self) -> impl Drop {
        struct End<'a>(&'a AtomicBool);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        End(&self.is_over)
    }

    /// Waits until every client has gone on.
    fn expect_progress(&self) {
        let confirmed = || self.confirmed.each_ref().map(|count| count.load(Ordering::Relaxed));
        let before = confirmed();
        eventually("every client goes on", || {
            let after = confirmed();
            if before.iter().zip(after).all(|(before, after)| after > before + 2) {
                Ok(())
            } else {
                Err(format!("{after:?}"))
            }
        });
    }
}

/// The files of the nodes, and those that clients show.
struct Files(TempDir);

impl Files {
    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    /// What a client uses that trusts `nodes` and has a certificate of `own`, if any.
    fn client(&self, nodes: &str, own: Option<(&Authority, Validity)>) -> Arc<ClientConfig> {
        let own = own.map(|(authority, validity)| {
            authority.issue(&self.path("client.pem"), validity).map(|path| fs::read(path).expect("readable"))
        });
        let own = own.as_ref().map(|[certificate, key]| (&certificate[..], &key[..]));
        Arc::new(client_config(nodes.as_bytes(), own).expect("valid files"))
    }
}

fn pem(authority: &Authority, scratch: &Path) -> String {
    fs::read_to_string(authority.write(scratch)).expect("readable")
}

/// Waits until each node refuses such clients, and expects that each of them gets this reason.
fn expect_refusal(cluster: &Cluster, config: &Arc<ClientConfig>, reason: &str) {
    for id in 1..=3 {
        let refusal = || connect(&cluster.address(id), config).err().map(|error| error.to_string());
        eventually(reason, || refusal().ok_or("it is served"));
        for _ in 0..3 {
            let refusal = refusal().expect("it is still refused");
            assert!(refusal.contains(reason), "node {id}: {refusal}, not {reason}");
        }
    }
}

#[test]
fn clients_go_on_while_certificates_are_renewed() {
    let (files, old, new) =
        (Files(tempfile::tempdir().expect("temporary directory")), Authority::named("old"), Authority::named("new"));
    let [old_pem, new_pem] = [&old, &new].map(|authority| pem(authority, &files.path("scratch")));
    let both = format!("{old_pem}{new_pem}");
    fs::write(files.path("trusted.pem"), &old_pem).expect("written");
    let [cert, key] = old.issue(&files.path("node.pem"), Validity::Valid);
    let trusted = files.path("trusted.pem").display().to_string();
    let tls = ["--client-cert", &cert, "--client-key", &key, "--client-authority", &trusted].map(str::to_owned);
    let mut cluster = Cluster::prepare(Setup { arguments: tls.into(), ..Setup::default() });
    (1..=3).for_each(|id| cluster.run(id));

    let first = files.client(&both, Some((&old, Validity::Valid)));
    let load =
        Load { config: Mutex::new(Arc::clone(&first)), is_over: AtomicBool::new(false), confirmed: Default::default() };
    for id in 1..=3 {
        eventually("a confirmed write", || {
            let mut client = connect(&cluster.address(id), &first)?;
            let reply = client.try_ask("SET ready yes")?;
            if reply == ok() { Ok(()) } else { Err(io::Error::other(format!("{reply:?}"))) }
        });
    }
    std::thread::scope(|scope| {
        let (cluster, load) = (&cluster, &load);
        let running = load.end_later();
        let clients: Vec<_> =
            (0..6).map(|number| scope.spawn(move || load.run(number, &cluster.address(number % 3 + 1)))).collect();
        load.expect_progress();
        // The nodes may read one file before the other is written.
        for authority in [&old, &old, &new] {
            authority.issue(&files.path("node.pem"), Validity::Valid);
            let renewed = CertificateDer::from_pem_file(files.path("node.pem")).expect("a certificate");
            for id in 1..=3 {
                eventually("the renewed certificate", || {
                    let shown = shown_to(&connect(&cluster.address(id), &first).map_err(|error| error.to_string())?);
                    if shown.as_ref() == Some(&renewed) { Ok(()) } else { Err("another one".to_owned()) }
                });
            }
            load.expect_progress();
        }

        // Clients get certificates of another authority, and then the old one is no longer valid.
        fs::write(files.path("trusted.pem"), &both).expect("written");
        let second = files.client(&new_pem, Some((&new, Validity::Valid)));
        for id in 1..=3 {
            eventually("both are valid", || connect(&cluster.address(id), &second).map(drop));
        }
        *load.config.lock().expect("no panic") = second;
        load.expect_progress();
        fs::write(files.path("trusted.pem"), &new_pem).expect("written");
        expect_refusal(cluster, &first, "UnknownCA");

        expect_refusal(cluster, &files.client(&new_pem, Some((&new, Validity::Expired))), "CertificateExpired");
        expect_refusal(cluster, &files.client(&new_pem, None), "CertificateRequired");
        expect_refusal(cluster, &files.client(&old_pem, Some((&new, Validity::Valid))), "UnknownIssuer");
        load.expect_progress();
        drop(running);
        for (number, client) in clients.into_iter().enumerate() {
            client
                .join()
                .expect("it reads what it has written")
                .unwrap_or_else(|error| panic!("client {number}: {error}"));
        }
    });
    for id in 1..=3 {
        let log = cluster.log(id);
        for reason in [
            "it did not present a certificate",
            "its certificate has expired",
            "its certificate is not signed by a CA in --client-authority",
            "it does not trust this node's certificate",
        ] {
            assert!(log.contains(reason), "the log of node {id} lacks {reason:?}:\n{log}");
        }
    }
}
