//! The files in the folder of a machine.

use std::ffi::OsStr;
use std::path::{Component, Path};

use super::InitError;
use super::folder::Folder;
use super::machine::Machine;
use super::placement::{self, Placed};
use super::questions::{Answers, Archive};
use crate::cli::cert::authority::Authority;
use crate::cli::settings::{CLIENTS_AUTHORITY, CONFIG_DIR, Values, as_toml};
use crate::cli::shell::quote;

pub(super) const CONFIG: &str = "kv-node.toml";
pub(super) const INSTALLER: &str = "install.sh";
pub(super) const CLUSTER_KEY: &str = "cluster.key";
pub(super) const PASSWORD: &str = "password";
pub(super) const ARCHIVE_ENV: &str = "archive.env";
const CERTIFICATE: &str = "server.pem";
const CERTIFICATE_KEY: &str = "server.key";
/// What a renewal replaces.
pub(super) const TLS_FILES: [&str; 3] = [CLIENTS_AUTHORITY, CERTIFICATE_KEY, CERTIFICATE];
/// The state directory of the systemd unit.
pub(super) const DATA_DIR: &str = "/var/lib/kv";
/// The parent of the state directories of the unit for shards.
pub(super) const SHARDS_DATA_DIR: &str = "/var/lib/kv-shards";
const ARCHIVE_KEEP: &str = "30d";

const HEADER: &str = "# One node of a kv cluster. {config-dir} stands for the directory of this file.\n\
                      # `kv-node serve --help` explains all settings.\n";
/// The paragraphs of the file, each with its comment and its settings.
const PARAGRAPHS: [(&str, &[&str]); 13] = [
    ("This node, and its data directory.", &["id", "dir"]),
    (
        "Addresses for clients, for the other nodes, and for metrics and the status page. A port alone means all\n\
         # interfaces, which a machine behind NAT needs.",
        &["listen", "peer-listen", "http"],
    ),
    ("The first members. `kv-node member` changes the members later, without a change here.", &["peers", "join"]),
    ("The number of this node's shard, and the peer addresses of all shards.", &["shard", "shard-peers"]),
    ("This node leads its shard whenever it can, so that the machines have equal work.", &["leader-priority"]),
    ("Behave as programs written for Redis expect.", &["drop-in"]),
    ("This key authenticates and encrypts all traffic between the nodes.", &["cluster-key-file"]),
    ("The password of the user default, who may do everything.", &["password-file"]),
    ("TLS for clients and metrics. The node reloads a renewed certificate.", &["client-cert", "client-key"]),
    ("Limit for the data. A changed value applies once all nodes have it.", &["max-memory", "maxmemory-databases"]),
    ("Archive of all writes, for point-in-time recovery, and its retention period.", &["archive", "archive-keep"]),
    ("If all disks are lost, wait for a restore instead of serving an empty database.", &["hold-empty-start"]),
    ("The region and the credentials of S3.", &["archive-env-file"]),
];

/// Reads a directory on the nodes' machines; for clap.
pub(super) fn directory(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/');
    if !text.starts_with('/') || Path::new(text).components().any(|part| part == Component::ParentDir) {
        return Err("expected an absolute path on the nodes' machines, such as /srv/kv".to_owned());
    }
    if text.contains(|character: char| character.is_control() || "\"\\%".contains(character)) {
        return Err("the path goes into a systemd unit, so it cannot have \", \\, % or control characters".to_owned());
    }
    Ok(text.to_owned())
}

/// The value of a setting that names a file in the node's folder.
pub(super) fn in_folder(name: &str) -> String {
    format!("{CONFIG_DIR}{name}")
}

/// The settings that all nodes of a new cluster have.
pub(super) fn common_settings(answers: &Answers) -> Values {
    let mut settings = vec![
        ("drop-in", "true".to_owned()),
        ("cluster-key-file", in_folder(CLUSTER_KEY)),
        ("password-file", in_folder(PASSWORD)),
        ("max-memory", answers.memory_limit.clone()),
    ];
    settings.extend(answers.database_limits.clone().map(|limits| ("maxmemory-databases", limits)));
    if let Archive::Directory(address) | Archive::Bucket(address) = &answers.archive {
        settings.extend([("archive", address.clone()), ("archive-keep", ARCHIVE_KEEP.to_owned())]);
        settings.push(("hold-empty-start", "true".to_owned()));
    }
    if answers.archive_env.is_some() {
        settings.push(("archive-env-file", in_folder(ARCHIVE_ENV)));
    }
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The settings that make a node one of this shard, among all these nodes.
pub(super) fn shard_settings(shard: u64, all: &[Placed]) -> [(String, String); 2] {
    [("shard".to_owned(), shard.to_string()), ("shard-peers".to_owned(), placement::shard_peers(all))]
}

/// The script that installs a folder with these nodes for systemd. `settings` are those of any
/// node.
pub(super) fn installer(nodes: &[&Placed], settings: &Values) -> String {
    let archive_dir = settings.get("archive").filter(|archive| archive.starts_with('/')).map_or("", String::as_str);
    let of_node = |node: &&Placed| format!("  \"$1\" {} {}\n", node.unit(), quote(OsStr::new(&node.data_dir)));
    let fill_in = |line: &str| match line {
        r#"  "$1" @UNIT@ @DATA@"# => nodes.iter().map(of_node).collect(),
        "archive=@ARCHIVE@" => format!("archive={}\n", quote(OsStr::new(archive_dir))),
        "units=@UNITS@" => format!("units='{}'\n", nodes.iter().map(|node| node.unit()).collect::<Vec<_>>().join(" ")),
        _ => [line, "\n"].concat(),
    };
    include_str!("templates/install.sh").lines().map(fill_in).collect()
}

/// Issues the certificates of the nodes.
pub(super) struct Signer {
    pub(super) authority: Authority,
    /// Hosts that every certificate names, such as that of the load balancer.
    pub(super) common_hosts: Vec<String>,
}

impl Signer {
    /// The [`TLS_FILES`] of a machine, with a new certificate.
    pub(super) fn files_of(&self, machine: &Machine) -> Result<Folder, InitError> {
        let mut hosts = vec![machine.host.clone()];
        hosts.extend(self.common_hosts.iter().cloned());
        let issued = self.authority.issue(&hosts)?;

        let mut files = Folder::default();
        // With the CA in the chain, `--config` is enough for a command to verify all nodes.
        files.add_public(CERTIFICATE, issued.certificate + self.authority.certificate());
        files.add_secret(CERTIFICATE_KEY, issued.key);
        // A certificate of another CA brings its own chain, so `doctor` needs this copy.
        files.add_public(CLIENTS_AUTHORITY, self.authority.certificate());
        Ok(files)
    }
}

/// The configuration of one of all these nodes, with the `settings` that it shares with others.
pub(super) fn config(node: &Placed, all: &[Placed], mut settings: Values) -> String {
    let machine = &node.machine;
    let peers: Vec<String> = placement::of_shard(all, node.shard).iter().map(|peer| peer.machine.as_peer()).collect();
    let own = [
        ("id", machine.id.to_string()),
        ("dir", node.data_dir.clone()),
        ("listen", machine.listen_address(machine.client_port)),
        ("peer-listen", machine.listen_address(machine.peer_port)),
        ("http", machine.listen_address(machine.http_port)),
        ("peers", peers.join(",")),
        ("client-cert", in_folder(CERTIFICATE)),
        ("client-key", in_folder(CERTIFICATE_KEY)),
    ];
    settings.extend(own.map(|(name, value)| (name.to_owned(), value)));
    if node.is_preferred {
        settings.insert("leader-priority".to_owned(), "1".to_owned());
    }
    to_toml(settings)
}

fn to_toml(mut settings: Values) -> String {
    let mut text = HEADER.to_owned();
    for (comment, names) in PARAGRAPHS {
        let lines: String = names.iter().filter_map(|name| Some(line(name, &settings.remove(*name)?))).collect();
        if !lines.is_empty() {
            text += &format!("\n# {comment}\n{lines}");
        }
    }

    if !settings.is_empty() {
        text += "\n# Further settings.\n";
        text.extend(settings.iter().map(|(name, value)| line(name, value)));
    }
    text
}

/// A setting, as a line of a configuration.
pub(super) fn line(name: &str, value: &str) -> String {
    let value = match (name, value) {
        ("peers" | "shard-peers", _) => format!("[{}]", value.split(',').map(as_toml).collect::<Vec<_>>().join(", ")),
        (_, "true" | "false") => value.to_owned(),
        _ => as_toml(value),
    };
    let name = match name {
        "client-cert" => "server-cert",
        "client-key" => "server-key",
        _ => name,
    };
    format!("{name} = {value}\n")
}
