//! Converts the directives of a `redis.conf` that decide which clients get in.
//!
//! Where a node has no exact equivalent, it admits fewer clients than Redis, and a warning says so.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use kv_server::unstable::auth::users::hash_of;

use crate::cli::redis_files::conf::RedisConf;
use crate::cli::redis_files::directives::mode;
use crate::cli::redis_files::users::RedisUsers;

const DEFAULT_PORT: u16 = 6379;
/// The file that takes the place of `tls-ca-cert-dir`.
const AUTHORITY_FILE: &str = "/etc/kv/client-authority.pem";

/// What belongs in the password file, whose password has all permissions in a new cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Password {
    Requirepass,
    /// A password that no client knows. It keeps them out until the users are imported.
    New,
}

#[derive(Default)]
pub(in crate::cli) struct Access {
    /// `None` if the operator has to choose an address.
    pub(super) listen: Option<SocketAddr>,
    pub(super) password: Option<Password>,
    pub(super) tls_port: Option<u16>,
    pub(super) authority: Option<String>,
    pub(super) socket: Option<PathBuf>,
    pub(super) socket_mode: Option<u32>,
    pub(in crate::cli) warnings: Vec<&'static str>,
}

impl Access {
    /// Fails if Redis would not start with this configuration.
    pub(in crate::cli) fn of(conf: &RedisConf) -> Result<Access, String> {
        let users = RedisUsers::of_conf(conf)?;
        // A module can bring commands and categories of any name.
        if conf.last("loadmodule").is_none() {
            users.declared.iter().try_for_each(|user| user.check_spelling())?;
        }

        let mut access = Access { password: password(&users), ..Access::default() };
        if access.password == Some(Password::New) {
            access.warnings.push(
                "Redis restricts the user default with ACL rules or rename-command. The node requires a new password, \
                 so that no client gets in before you have run kv-node import --users with the redis.conf",
            );
        }
        if access.password.is_none() {
            require_no_login_at_primary(conf)?;
        }
        access.convert_tls(conf)?;
        access.convert_socket(conf);

        // Either setting ends the protected mode of a node, whereas Redis looks only at `nopass`.
        let ends_protection = access.password.is_some() || access.authority.is_some();
        let is_protected = !conf.is("protected-mode", "no") && users.default_has_no_password();
        access.convert_address(conf, is_protected && ends_protection);
        Ok(access)
    }

    fn convert_tls(&mut self, conf: &RedisConf) -> Result<(), String> {
        self.tls_port = port(conf, "tls-port").filter(|port| *port > 0);
        let Some(directive) = self.tls_port.and(conf.last("tls-port")) else { return Ok(()) };
        let lacks = |what: &str| Err(format!("{}: tls-port needs {what}", directive.place));
        if conf.value("tls-cert-file").is_none() {
            return lacks("tls-cert-file");
        }
        if conf.value("tls-key-file").is_none() {
            self.warnings.push("tls-key-file is missing, so the node does not start until you set client-key");
        }
        if !conf.requires_client_certificates() {
            return Ok(());
        }

        let file = conf.path("tls-ca-cert-file");
        if conf.value("tls-ca-cert-dir").is_some() {
            self.warnings.push("put the certificates of tls-ca-cert-dir into the file that client-authority names");
        } else if file.is_none() {
            return lacks("tls-ca-cert-file or tls-ca-cert-dir, unless tls-auth-clients is no");
        }
        self.authority = Some(file.map_or(AUTHORITY_FILE.to_owned(), |file| file.display().to_string()));
        Ok(())
    }

    fn convert_socket(&mut self, conf: &RedisConf) {
        self.socket = conf.path("unixsocket");
        if self.socket.is_none() {
            return;
        }

        // With 0, Redis leaves the mode to the umask. A node then admits only the owner.
        self.socket_mode = conf.value("unixsocketperm").and_then(mode).filter(|mode| *mode > 0);
        if conf.value("unixsocketgroup").is_some() {
            self.socket_mode = self.socket_mode.map(|mode| mode & 0o700);
            self.warnings.push(
                "the Unix socket admits only its owner, because it belongs to the node's group. Run the node with the \
                 group of unixsocketgroup, and then widen unix-socket-mode",
            );
        }
    }

    fn convert_address(&mut self, conf: &RedisConf, needs_loopback: bool) {
        let port = self.tls_port.or(port(conf, "port")).unwrap_or(DEFAULT_PORT);
        let written = conf.last("bind").map_or_else(|| "*".to_owned(), |bind| bind.values.join(" "));
        if port == 0 || written.trim().is_empty() {
            self.warnings.push("Redis has no TCP port, but a node needs one: it does not start until you set listen");
            return;
        }

        let mut hosts: Vec<IpAddr> = written.split_ascii_whitespace().filter_map(host).collect();
        if needs_loopback && !hosts.iter().all(IpAddr::is_loopback) {
            hosts = hosts.into_iter().filter_map(loopback_of).collect();
            self.warnings.push(
                "listen is limited to loopback, because protected mode makes this Redis refuse all remote clients",
            );
        }
        if hosts.first() == Some(&Ipv6Addr::UNSPECIFIED.into()) && !hosts.contains(&Ipv4Addr::UNSPECIFIED.into()) {
            hosts[0] = Ipv6Addr::LOCALHOST.into();
            self.warnings.push("listen is limited to loopback, because a node on [::] would accept IPv4 clients too");
        }

        self.listen = hosts.first().map(|host| SocketAddr::new(*host, port));
        if self.listen.is_none() {
            self.warnings.push("bind has no suitable IP address, so the node does not start until you set listen");
        }
    }
}

/// A replica may admit every client because it refuses writes, which a node does not.
fn require_no_login_at_primary(conf: &RedisConf) -> Result<(), String> {
    let has_login = ["masterauth", "primaryauth"].iter().any(|name| conf.value(name).is_some());
    let mut primaries = ["replicaof", "slaveof"].iter().filter_map(|name| conf.last(name));
    match primaries.find(|primary| !primary.values.join(" ").eq_ignore_ascii_case("no one")) {
        Some(primary) if has_login => Err(format!(
            "{}: this is the configuration of a replica, which lacks the password that its primary requires: use the \
             redis.conf of the primary instead",
            primary.place
        )),
        _ => Ok(()),
    }
}

fn password(users: &RedisUsers) -> Option<Password> {
    let Some(default) = users.default_user().map(|declared| &declared.user) else {
        let is_unrestricted = users.context.denials.is_empty();
        return if is_unrestricted {
            users.requirepass.as_ref().map(|_| Password::Requirepass)
        } else {
            Some(Password::New)
        };
    };
    match &users.requirepass {
        _ if !default.is_on || !default.is_unrestricted() => Some(Password::New),
        Some(password) if default.needs_no_password || default.has_password(&hash_of(password)) => {
            Some(Password::Requirepass)
        }
        None if default.needs_no_password => None,
        _ => Some(Password::New),
    }
}

fn port(conf: &RedisConf, name: &str) -> Option<u16> {
    conf.value(name)?.parse().ok()
}

/// An address of `bind`; `None` for a host name. Redis listens on one address of a name, but a node
/// would listen on all.
fn host(written: &str) -> Option<IpAddr> {
    match written.strip_prefix('-').unwrap_or(written) {
        "*" | "0" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
        name if name.eq_ignore_ascii_case("localhost") => Some(Ipv4Addr::LOCALHOST.into()),
        address => address.parse().ok(),
    }
}

/// The loopback address at which a listener on `host` accepts clients.
fn loopback_of(host: IpAddr) -> Option<IpAddr> {
    match host {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Some(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Some(Ipv6Addr::LOCALHOST.into()),
        _ => Some(host).filter(IpAddr::is_loopback),
    }
}
