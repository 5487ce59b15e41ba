//! `--config` for the commands that connect to a cluster: finds the address and the credentials in
//! the settings of a node.
//!
//! | option | unless a flag or a variable sets it |
//! |---|---|
//! | `--addr`, or `--into` of a restore | where the node listens; with TLS, an address that its certificate is valid for |
//! | `--password-file` | the node's, unless another user than `default` is to log in |
//! | `--tls-authority` | the first of the node's CA files that verifies its certificate |
//! | `--tls-cert`, `--tls-key` | the node's own, if it requires a certificate and accepts that one |
//!
//! A node's settings do not say which CA has signed its certificate, so a handshake in memory tries
//! each of them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, value_parser};
use kv_node_util::home;
use kv_repl::unstable::tls::{client_config, server_config};
use kv_server::unstable::options::split_address;

use super::file::Values;
use super::{FILE, SettingsError, aliases, given, has_option, read, serve, takes_settings, value_of, variable};
use crate::cli::addresses;
use crate::cli::handshake::handshake;
use crate::cli::remote::access::{Access, DEFAULT_USER, TlsAccess};
use crate::cli::serve::listen::ListenAddress;
use crate::cli::serve::own_id::OwnId;
use crate::cli::serve::parse_peer;
use crate::cli::shell::option;

const HELP: &str = "Connect to the node that this file configures. The file provides the address, the password file \
                    and the TLS files, unless a flag or a variable sets them. If there is no address at all, the \
                    variable KV_CONFIG may name the file.";

/// The file beside a node's configuration in which `kv-node init` puts the CA that clients trust.
pub(in crate::cli) const CLIENTS_AUTHORITY: &str = "clients-ca.pem";

/// Adds `--config` to each command that has `--addr`.
pub(super) fn accept_file(command: Command) -> Command {
    let command = command.mut_subcommands(accept_file);
    let file = Arg::new(FILE).long(FILE).value_name("FILE").value_parser(value_parser!(PathBuf));
    if has_option(&command, "addr") && !takes_settings(&command) { command.arg(file.help(HELP)) } else { command }
}

/// Whether the command line of a restore is meant for a running cluster.
pub(super) fn copies_keys(words: &[OsString]) -> bool {
    ["into", "database", "prefix", "slots", "add-prefix", "replace", "dry-run"]
        .into_iter()
        .any(|name| given(words, name).is_some())
}

/// The options that the file adds to `words`, a command line of `command`.
pub(super) fn options(words: &[OsString], command: &Command) -> Result<Vec<OsString>, SettingsError> {
    let explicit = |name: &str| given(words, name).or_else(|| value_of(&variable(name)));
    let takes_address = has_option(command, "addr");
    let needs_address = takes_address || copies_keys(words);
    if !needs_address && given(words, "history-of").is_none() {
        return Ok(Vec::new());
    }

    let flag = if takes_address { "--addr" } else { "--into" };
    let address = if takes_address { explicit("addr") } else { given(words, "into") };
    let lacks_address = takes_address && address.is_none();
    // `KV_CONFIG` may be exported for `serve`. It must not send that node's password to another
    // address, nor make an import's dry run, which needs no cluster, connect to one.
    let is_offline = has_option(command, "from") && given(words, "dry-run").is_some();
    let from_variable = value_of(&variable(FILE)).filter(|_| lacks_address && !is_offline);
    let Some(path) = given(words, FILE).or(from_variable) else { return Ok(Vec::new()) };
    aliases::check_variables()?;
    let path = home::expand(path.into());
    let node = NodeSettings(read(&path, &serve())?);
    let unusable = |cause: String| SettingsError::Connection { path: path.clone(), cause };

    let mut addresses = node.addresses();
    if let Some(list) = &address {
        addresses.extend(addresses::split(&list.to_string_lossy()).into_iter().map(str::to_owned));
    }
    let Some(mut chosen) = addresses.first().cloned() else {
        return Err(unusable(format!("it does not say on which port the node listens: add {flag}")));
    };
    let mut options = Vec::new();
    if node.path("client-cert").is_some() {
        let authority = explicit("tls-authority").map(|path| home::expand(path.into()));
        match node.verify(&addresses, authority.as_deref()) {
            Ok(verified) => {
                if authority.is_none() {
                    options.push(option("tls-authority", &verified.authority));
                }
                if explicit("tls-cert").is_none() && explicit("tls-key").is_none() {
                    options.extend(node.own_certificate(&verified));
                }
                chosen = verified.address;
            }
            Err(cause) if authority.is_none() => return Err(unusable(cause)),
            // Most certificates are for the announced address. The connection reports the cause.
            Err(_) => chosen = addresses.pop().unwrap_or(chosen),
        }
    }
    if needs_address && address.is_none() {
        options.push(format!("{flag}={chosen}").into());
    }
    // The node's file has the password of the default user only.
    if explicit("password-file").is_none() && explicit("user").is_none_or(|user| user == DEFAULT_USER) {
        options.extend(node.path("password-file").map(|file| option("password-file", &file)));
    }
    Ok(options)
}

/// The CA that clients trust, if it is beside the node's `file`.
pub(in crate::cli) fn clients_authority(file: Option<&Path>) -> Option<PathBuf> {
    Some(file?.with_file_name(CLIENTS_AUTHORITY)).filter(|path| path.exists())
}

/// How `kv-node doctor` reaches its own node: the first of `addresses` that the node's certificate
/// is valid for, and the `given` TLS options with what the node's `file` adds to them. If the file
/// does not help, there is no address, and the options stay as they are.
pub(in crate::cli) fn own_tls(
    file: Option<&Path>,
    addresses: &[String],
    given: &TlsAccess,
) -> (Option<String>, TlsAccess) {
    let node = NodeSettings(file.and_then(|path| read(path, &serve()).ok()).unwrap_or_default());
    let Ok(verified) = node.verify(addresses, given.authority()) else { return (None, given.clone()) };

    let own = node.shake_as_own_client(&verified).and(node.path("client-cert").zip(node.path("client-key")));
    let tls = given.clone().with_authority(verified.authority);
    (Some(verified.address), Access::new(tls, None).or_certificate(own).tls().clone())
}

/// The file of a node. Variables override it, as they do for the node itself.
pub(super) struct NodeSettings(pub(super) Values);

/// An address for which a CA verifies the node's certificate.
struct Verified {
    address: String,
    authority: PathBuf,
}

impl NodeSettings {
    pub(super) fn get(&self, name: &str) -> Option<String> {
        let from_variable = value_of(&aliases::variable_in_use(name));
        from_variable.map(|value| value.to_string_lossy().into_owned()).or_else(|| self.0.get(name).cloned())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name).map(|path| home::expand(path.into()))
    }

    /// The contents of the file that a setting names.
    fn contents(&self, name: &str) -> Result<Vec<u8>, String> {
        let path = self.path(name).ok_or_else(|| format!("{name} is not set"))?;
        std::fs::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))
    }

    /// The node's id as a number, and its address in `peers`, which is empty if it is not there.
    pub(super) fn own_peer(&self) -> Option<(u64, String)> {
        let peers = self.get("peers").unwrap_or_default();
        let peers: Vec<_> = peers.split(',').filter_map(|peer| parse_peer(peer).ok()).collect();
        let (id, address) = OwnId::parse(&self.get("id")?).ok()?.find(&peers).ok()?;
        Some((id, address.to_owned()))
    }

    /// The node's address on its own machine, and then the one that it announces to clients.
    fn addresses(&self) -> Vec<String> {
        let Some(listen) = self.get("listen").and_then(|text| ListenAddress::parse(&text).ok()) else {
            return Vec::new();
        };
        let Some(local) = listen.local() else { return Vec::new() };
        let own = self.own_peer().map(|(_, address)| address).unwrap_or_default();
        let advertised = self.get("advertise");
        let mut addresses = vec![local];
        if advertised.is_some() || !own.is_empty() {
            addresses.push(listen.announced(advertised.as_deref(), &own));
        }
        addresses.dedup();
        addresses
    }

    /// The files that may have the CA of the node's certificate. That of the certificate counts
    /// only with a chain. Alone it would verify this node, but not the others.
    fn authorities(&self) -> Vec<PathBuf> {
        let mut names = vec!["peer-authority", "client-authority"];
        let certificates = self.contents("client-cert").unwrap_or_default();
        if String::from_utf8_lossy(&certificates).matches("BEGIN CERTIFICATE").count() > 1 {
            names.push("client-cert");
        }
        names.into_iter().filter_map(|name| self.path(name)).collect()
    }

    /// Finds the first of `addresses` for which `authority`, or else a CA of the node, verifies the
    /// node's certificate.
    fn verify(&self, addresses: &[String], authority: Option<&Path>) -> Result<Verified, String> {
        let contents = |name| self.contents(name).map_err(|error| format!("{error}; add --tls-authority"));
        let server = server_config(&contents("client-cert")?, &contents("client-key")?, None);
        let server = server.map_err(|error| format!("cannot use the node's certificate: {error}"))?;
        let authorities = match authority {
            Some(authority) => vec![authority.to_owned()],
            None => self.authorities(),
        };
        for authority in authorities {
            let Some(client) = std::fs::read(&authority).ok().and_then(|pem| client_config(&pem, None).ok()) else {
                continue;
            };
            let is_valid =
                |address: &&String| handshake(server.clone(), client.clone(), split_address(address).0).is_ok();
            if let Some(address) = addresses.iter().find(is_valid) {
                return Ok(Verified { address: address.clone(), authority });
            }
        }
        Err(format!(
            "no CA that it names verifies the node's certificate for {}: add --tls-authority with the CA that signed it",
            addresses.join(" or ")
        ))
    }

    /// The options that present the node's certificate as that of a client. There are none if the
    /// node requires no certificate, or would refuse its own.
    fn own_certificate(&self, verified: &Verified) -> Vec<OsString> {
        if self.shake_as_own_client(verified).is_none() {
            return Vec::new();
        }
        let files = [("tls-cert", "client-cert"), ("tls-key", "client-key")];
        files.into_iter().filter_map(|(name, setting)| Some(option(name, &self.path(setting)?))).collect()
    }

    fn shake_as_own_client(&self, verified: &Verified) -> Option<()> {
        let of_clients = self.contents("client-authority").ok()?;
        let certificate = self.contents("client-cert").ok()?;
        let key = self.contents("client-key").ok()?;
        let server = server_config(&certificate, &key, Some(&of_clients)).ok()?;
        let client = client_config(&std::fs::read(&verified.authority).ok()?, Some((&certificate, &key))).ok()?;
        handshake(server, client, split_address(&verified.address).0).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_reached_on_its_machine_or_where_it_announces() {
        let peers = ("peers", "1=db1:7101,2=db2:7101");
        for (settings, expected) in [
            (&[("listen", "10.0.0.1:7001"), ("id", "1"), peers][..], &["10.0.0.1:7001"][..]),
            (&[("listen", "7001"), ("id", "db2"), peers], &["127.0.0.1:7001", "db2:7001"]),
            (&[("listen", "7001"), peers], &["127.0.0.1:7001"]),
            (&[("listen", "[::1]:7001"), ("advertise", "kv.example")], &["[::1]:7001", "kv.example:7001"]),
            (&[("listen", "127.0.0.1:0")], &[]),
            (&[peers], &[]),
        ] {
            let values = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            assert_eq!(NodeSettings(values).addresses(), expected, "{settings:?}");
        }
    }
}
