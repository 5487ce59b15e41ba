//! `--id`: which address in `--peers` is this node's.
//!
//! Where each machine or pod has a name of its own, that name can stand for the id. Then all nodes
//! have the same settings.

use kv_server::unstable::options::split_address;
use thiserror::Error;

/// The id of a node, or the host in its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OwnId {
    Number(u64),
    Host(String),
}

/// Why a host stands for no id.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum OwnIdError {
    #[error("--id {host}: neither a number nor the host of an address in --peers, which has {known}")]
    Unknown { host: String, known: String },
    #[error("--id {host}: several addresses in --peers have this host; use the numeric id instead")]
    Ambiguous { host: String },
}

impl OwnId {
    /// Reads a value of `--id`; for clap.
    pub(crate) fn parse(text: &str) -> Result<OwnId, String> {
        let text = text.trim();
        let digits = text.trim_start_matches(['-', '+']);
        if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) {
            let number = text.parse().ok().filter(|id| *id > 0);
            return number.map(OwnId::Number).ok_or_else(|| "node ids start at 1".to_owned());
        }
        if text.is_empty() || text.contains(char::is_whitespace) {
            return Err("expected a number (1 or higher), or this node's host in --peers".to_owned());
        }
        Ok(OwnId::Host(text.to_owned()))
    }

    /// The id, and the node's address in `peers`, which is empty if the id is not there.
    pub(crate) fn find<'a>(&self, peers: &'a [(u64, String)]) -> Result<(u64, &'a str), OwnIdError> {
        let host = match self {
            OwnId::Number(id) => {
                return Ok((*id, peers.iter().find(|(peer, _)| peer == id).map_or("", |(_, address)| address)));
            }
            OwnId::Host(host) => host,
        };
        let mut found = peers.iter().filter(|(_, address)| is_same_host(host, split_address(address).0));
        match (found.next(), found.next()) {
            (Some((id, address)), None) => Ok((*id, address)),
            (Some(_), Some(_)) => Err(OwnIdError::Ambiguous { host: host.clone() }),
            (None, _) => {
                let known: Vec<&str> = peers.iter().map(|(_, address)| split_address(address).0).collect();
                Err(OwnIdError::Unknown { host: host.clone(), known: known.join(", ") })
            }
        }
    }
}

/// Whether two names mean the same host. One may have the domain, and the other not: `db1` and
/// `db1.example.org`.
fn is_same_host(one: &str, other: &str) -> bool {
    let clean = |name: &str| name.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let one = clean(one);
    let other = clean(other);
    let has_domain = |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('.'));
    one == other || has_domain(&one, &other) || has_domain(&other, &one)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(text: &str) -> Result<u64, String> {
        let peers = ["kv-0.kv-nodes:7101", "kv-1.kv-nodes:7101", "[2001:db8::1]:7101", "same:1", "same:2"];
        let peers: Vec<(u64, String)> = (1..).zip(peers.map(str::to_owned)).collect();
        OwnId::parse(text)?.find(&peers).map(|(id, _)| id).map_err(|error| error.to_string())
    }

    #[test]
    fn a_host_in_the_list_of_peers_stands_for_its_id() {
        for (text, id) in [
            ("2", 2),
            ("9", 9),
            ("kv-0", 1),
            (" KV-1 ", 2),
            ("kv-1.kv-nodes", 2),
            ("kv-1.kv-nodes.default.svc.cluster.local.", 2),
            ("2001:db8::1", 3),
        ] {
            assert_eq!(find(text), Ok(id), "{text}");
        }
    }

    #[test]
    fn other_values_are_refused_with_their_cause() {
        for (text, cause) in [
            ("0", "ids start at 1"),
            ("-1", "ids start at 1"),
            ("", "expected a number"),
            ("kv", "which has kv-0.kv-nodes, kv-1.kv-nodes"),
            ("kv-10", "neither a number nor the host"),
            ("same", "several addresses"),
        ] {
            let error = find(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
