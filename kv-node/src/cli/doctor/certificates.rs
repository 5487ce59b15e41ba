//! Whether certificates fit their keys, their authority and the addresses of the node. Client and
//! server of a handshake are both in this process, with the configurations that a node uses.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kv_node_util::units::show_seconds;
use kv_repl::transport::tls::TlsError;
use kv_repl::unstable::tls::{client_config, server_config};
use kv_server::unstable::monitor::certificates::Chain;
use kv_server::unstable::options::split_address;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ServerConfig};

use super::Finding;
use crate::cli::handshake::handshake;
use crate::cli::serve::ServeArgs;

const CHECK: &str = "certificates";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// A certificate that is valid for fewer days should be renewed.
const RENEWAL_DAYS: u32 = 14;

/// `trusted` is the CA that clients are known to trust. `own` is one from the node's own files,
/// which has signed its certificate.
pub(super) fn check(args: &ServeArgs, trusted: Option<&Path>, own: Option<&Path>) -> Vec<Finding> {
    let authority = trusted.or(own);
    let unknown_trust = (trusted.is_none() && own.is_some()).then(|| {
        let found = "--client-cert was checked only with the CA in the node's own files";
        Finding::skipped(CHECK, found, "add --tls-authority with the CA that clients trust")
    });
    let findings = [of_nodes(args), of_clients(args, authority), unknown_trust, of_trusted_chain(args, authority)];
    findings.into_iter().flatten().collect()
}

/// Whether the CA that clients trust ends soon. The node may not know that CA, and rustls accepts
/// it even after its end, but OpenSSL does not.
fn of_trusted_chain(args: &ServeArgs, authority: Option<&Path>) -> Option<Finding> {
    let files = args.client_tls.as_ref()?.read().ok()?;
    let chain = Chain::of(&files.contents[0], Some(&std::fs::read(authority?).ok()?)).ok()?;

    let now = SystemTime::now();
    let found = if chain.has_expired_issuer(now) {
        "a CA of --client-cert has expired".to_owned()
    } else {
        format!("a CA of --client-cert expires in {}", show_seconds(chain.overdue_issuer(now)?.as_secs()))
    };
    Some(Finding::risk(CHECK, found, "rotate the CA: see Rotate certificates in docs/security.md"))
}

fn unusable(error: impl ToString) -> Finding {
    Finding::problem(CHECK, error.to_string(), "fix the file: it must be in PEM format and readable by the node's user")
}

/// The certificate for connections between nodes. It is shown and checked on both sides.
fn of_nodes(args: &ServeArgs) -> Option<Finding> {
    let files = match args.peer_tls.as_ref()?.read() {
        Ok(files) => files.contents,
        Err(error) => return Some(unusable(error)),
    };
    let [certificate, key, authority] = &files[..] else { return None };
    let configure =
        || Ok((server_config(certificate, key, Some(authority))?, client_config(authority, Some((certificate, key)))?));
    Some(judge(["--peer-cert", "--peer-authority"], args.own_peer_address(), RENEWAL_DAYS, configure))
}

/// The certificate for clients. Only the user knows which authority clients trust.
fn of_clients(args: &ServeArgs, authority: Option<&Path>) -> Option<Finding> {
    let files = match args.client_tls.as_ref()?.read() {
        Ok(files) => files.contents,
        Err(error) => return Some(unusable(error)),
    };
    // With the authority of clients, if there is one, as its file may be wrong, too.
    if let Err(error) = server_config(&files[0], &files[1], files.get(2).map(Vec::as_slice)) {
        return Some(unusable(format!("cannot use the TLS certificates for the client port: {error}")));
    }
    let Some(authority) = authority else {
        let found = "--client-cert matches its key; host name and validity period were not checked";
        return Some(Finding::skipped(CHECK, found, "add --tls-authority with the CA that clients trust"));
    };
    let name = authority.display().to_string();
    let authority = match std::fs::read(authority) {
        Ok(authority) => authority,
        Err(error) => return Some(unusable(format!("cannot read {}: {error}", authority.display()))),
    };
    let configure = || Ok((server_config(&files[0], &files[1], None)?, client_config(&authority, None)?));
    Some(judge(
        ["--client-cert", &format!("the CA that clients trust, in {name}")],
        &args.announced_address(),
        RENEWAL_DAYS,
        configure,
    ))
}

fn judge(
    [option, authority]: [&str; 2],
    address: &str,
    renewal_days: u32,
    configure: impl Fn() -> Result<(ServerConfig, ClientConfig), TlsError>,
) -> Finding {
    let host = split_address(address).0;
    let shake = |later| {
        let (mut server, mut client) = configure().map_err(|error| error.to_string())?;
        let clock = Arc::new(Later(later));
        (server.time_provider, client.time_provider) = (clock.clone(), clock);
        handshake(server, client, host).map_err(|error| error.to_string())
    };
    if let Err(error) = shake(Duration::ZERO) {
        let found = format!("{option} is not valid for {host}: {error}");
        let advice = format!(
            "use a certificate for {host} that allows server and client authentication and is signed by {authority}"
        );
        return Finding::problem(CHECK, found, advice);
    }
    match shake(DAY * renewal_days) {
        Ok(()) => Finding::ok(CHECK, format!("{option} is valid for {host}")),
        Err(_) => {
            let found = format!("{option} is valid for {host}, but expires within {renewal_days} days");
            Finding::warning(CHECK, found, "renew the certificate: a running node reloads the files")
        }
    }
}

/// The clock of this machine, some time later.
#[derive(Debug)]
struct Later(Duration);

impl TimeProvider for Later {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + self.0))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::super::Level;
    use super::*;

    #[test]
    fn certificates_are_for_the_host_and_the_time() {
        let mut params = CertificateParams::new(["db1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2100, 1, 1);
        let key = KeyPair::generate().unwrap();
        let (certificate, key) = (params.self_signed(&key).unwrap().pem(), key.serialize_pem());
        let configure = || {
            let (certificate, key) = (certificate.as_bytes(), key.as_bytes());
            Ok((
                server_config(certificate, key, Some(certificate))?,
                client_config(certificate, Some((certificate, key)))?,
            ))
        };
        for (address, renewal_days, level) in
            [("db1:7101", 14, Level::Ok), ("db2:7101", 14, Level::Problem), ("db1:7101", 100 * 365, Level::Warning)]
        {
            let found = judge(["--peer-cert", "--peer-authority"], address, renewal_days, configure);
            assert_eq!(found.level, level, "{address}, {renewal_days} days: {found}");
        }
    }
}
