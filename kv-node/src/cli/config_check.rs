//! Finds what `kv-node serve` would refuse in a file whose settings are each valid.
//!
//! Flags and variables may add settings, so a missing one is no error. Neither is a file that a
//! setting names and that cannot be read: the check may run on another machine. Both get
//! a warning.

use std::collections::{BTreeMap, BTreeSet};

use kv_node_util::home;
use kv_repl::transport::tls::ClusterKeys;
use kv_repl::unstable::tls::server_config;
use kv_server::unstable::auth::passwords::PasswordFile;

use super::serve::listen::ListenAddress;
use super::serve::open_port::without_key;
use super::serve::own_id::OwnId;
use super::serve::parse_peer;
use super::serve::peer_tls::expect_host_names;
use super::settings::aliases::alias_of;
use super::settings::units::bytes;

type Settings = BTreeMap<String, String>;

pub(super) const VOTERS_MAX: usize = 7;

/// All problems, one line each.
pub(super) fn problems(settings: &Settings) -> Vec<String> {
    let checks: [fn(&Settings) -> Option<String>; 9] = [
        own_id,
        peer_list,
        own_shard,
        segment_size,
        ports,
        passwords,
        cluster_key,
        client_certificate,
        peer_certificate,
    ];
    checks.iter().filter_map(|check| check(settings)).collect()
}

/// What `kv-node serve` would refuse on this machine and without further settings, one line each.
pub(super) fn warnings(settings: &Settings) -> Vec<String> {
    let files = [
        "password-file",
        "cluster-key-file",
        "client-cert",
        "client-key",
        "client-authority",
        "peer-cert",
        "peer-key",
        "peer-authority",
        "archive-env-file",
    ];
    let unreadable = files.into_iter().filter_map(|name| {
        let path = settings.get(name)?;
        let error = std::fs::read(home::expand(path.into())).err()?;
        Some(format!("{name}: cannot read {path}: {error}"))
    });
    let pairs = [("client-cert", "client-key"), ("peer-cert", "peer-key"), ("shard", "shard-peers")];
    let alone = pairs.into_iter().flat_map(|(certificate, key)| [(certificate, key), (key, certificate)]);
    let alone = alone.chain([("tls-listen", "client-cert")]);
    let alone = alone.filter(|(one, other)| settings.contains_key(*one) && !settings.contains_key(*other));
    let named = |name: &str| alias_of(name).map_or_else(|| name.to_owned(), |alias| format!("{name} ({alias})"));
    let alone = alone.map(|(one, other)| format!("{} is set without {}", named(one), named(other)));
    unreadable.chain(alone).chain(peer_port(settings)).collect()
}

fn peer_port(settings: &Settings) -> Option<String> {
    let is_on = |name: &str| settings.get(name).is_some_and(|value| value == "true");
    if settings.contains_key("cluster-key-file") || settings.contains_key("peer-cert") {
        return None;
    }
    if is_on("peer-transition") {
        return Some("peer-transition is set without cluster-key-file or peer-cert".to_owned());
    }

    let lists = ["peers", "shard-peers"].into_iter().filter_map(|name| settings.get(name));
    let named: Vec<_> = lists.flat_map(|list| list.split(',')).filter_map(|peer| parse_peer(peer).ok()).collect();
    let listen = ListenAddress::parse(settings.get("peer-listen")?).ok()?;
    let found = without_key(&named, settings.contains_key("password-file"), &listen).err()?;
    (!is_on("allow-open-peer-port")).then(|| format!("{found}: set cluster-key-file"))
}

fn own_shard(settings: &Settings) -> Option<String> {
    let shard: u64 = settings.get("shard")?.parse().ok()?;
    let mut listed = settings.get("shard-peers")?.split(',').filter_map(|peer| parse_peer(peer).ok());
    (!listed.any(|(number, _)| number == shard)).then(|| format!("shard-peers does not list shard {shard}"))
}

fn peers(settings: &Settings) -> Option<Vec<(u64, String)>> {
    settings.get("peers")?.split(',').map(|peer| parse_peer(peer).ok()).collect()
}

fn own_id(settings: &Settings) -> Option<String> {
    match OwnId::parse(settings.get("id")?).ok()?.find(&peers(settings)?) {
        Ok((id, "")) => Some(format!("peers does not list this node (id {id})")),
        Ok(_) => None,
        Err(error) => Some(error.to_string()),
    }
}

fn peer_list(settings: &Settings) -> Option<String> {
    let peers = peers(settings)?;
    let mut ids = BTreeSet::new();
    if let Some((id, _)) = peers.iter().find(|(id, _)| !ids.insert(*id)) {
        return Some(format!("peers lists node {id} twice"));
    }
    let joins = settings.get("join").is_some_and(|join| join == "true");
    (peers.len() > VOTERS_MAX && !joins).then(|| format!("peers lists more than {VOTERS_MAX} voters"))
}

fn segment_size(settings: &Settings) -> Option<String> {
    let size = bytes(settings.get("log-segment-bytes")?).ok()?;
    let is_valid = size.is_multiple_of(4096) && (64 << 10..=1 << 30).contains(&size);
    (!is_valid).then(|| format!("log-segment-bytes is {size}, but must be a multiple of 4096, from 64 KiB to 1 GiB"))
}

fn ports(settings: &Settings) -> Option<String> {
    let mut taken: Vec<(ListenAddress, &str)> = Vec::new();
    ["listen", "tls-listen", "peer-listen", "http"].into_iter().find_map(|name| {
        let address = ListenAddress::parse(settings.get(name)?).ok()?;
        let other = taken.iter().find(|(other, _)| other.overlaps(&address)).map(|(_, other)| *other);
        taken.push((address, name));
        Some(format!("{} and {name} are the same address", other?))
    })
}

fn read(settings: &Settings, name: &str) -> Option<Vec<u8>> {
    std::fs::read(home::expand(settings.get(name)?.into())).ok()
}

fn passwords(settings: &Settings) -> Option<String> {
    PasswordFile::parse(&read(settings, "password-file")?).err().map(|error| format!("password-file: {error}"))
}

fn cluster_key(settings: &Settings) -> Option<String> {
    if settings.contains_key("cluster-key-file") && settings.contains_key("peer-cert") {
        return Some("cluster-key-file and peer-cert cannot be used together".to_owned());
    }
    ClusterKeys::parse(&read(settings, "cluster-key-file")?).err().map(|error| format!("cluster-key-file: {error}"))
}

fn client_certificate(settings: &Settings) -> Option<String> {
    certificate(settings, "client")
}

fn peer_certificate(settings: &Settings) -> Option<String> {
    certificate(settings, "peer").or_else(|| {
        let error = expect_host_names(&read(settings, "peer-cert")?, peers(settings)?.len()).err()?;
        Some(format!("peer-cert: {error}"))
    })
}

fn certificate(settings: &Settings, port: &str) -> Option<String> {
    let [chain, key, authority] = ["cert", "key", "authority"].map(|file| read(settings, &format!("{port}-{file}")));
    let error = server_config(&chain?, &key?, authority.as_deref()).err()?;
    Some(format!("cannot use the {port} TLS certificates: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn all_interfaces_include_each_one() {
        for (one, other, collide) in [
            ("7001", "127.0.0.1:7001", true),
            ("127.0.0.1:7001", "0.0.0.0:7001", true),
            ("0.0.0.0:7001", "[::1]:7001", false),
            ("127.0.0.1:7001", "127.0.0.2:7001", false),
            ("0", "0", false),
        ] {
            assert_eq!(
                ports(&settings(&[("listen", one), ("peer-listen", other)])).is_some(),
                collide,
                "{one} {other}"
            );
        }
    }

    #[test]
    fn a_missing_file_and_a_missing_key_get_warnings() {
        assert_eq!(warnings(&settings(&[("client-cert", "/dev/null/cert.pem")])).len(), 2);
    }
}
