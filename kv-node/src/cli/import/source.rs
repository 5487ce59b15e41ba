//! The Redis that is imported from: its addresses, and connections to it.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv_node_resp::Frame;
use kv_node_util::hex::parse_byte;
use kv_server::unstable::status::NodeStatus;
use parking_lot::Mutex;

use super::error::{Error, code_of};
use super::shards::{Primary, Topology};
use crate::cli::remote::access::{Access, TlsAccess};
use crate::cli::remote::client::{Client, ClientError};

/// The longest string that Redis sends by default.
pub(super) const BULK_BYTES_MAX: usize = 512 << 20;
const USE_BACKUP: &str = "use kv-node backup and restore";
/// As Redis' `repl-timeout`.
pub(super) const SILENCE_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Follow this Redis as its replica. Give redis://USER:PASSWORD@HOST:PORT, or rediss:// for
    /// TLS. Only the host is required. Repeat the option for the replicas that may become its
    /// primary. For a Redis Cluster, name any of its nodes.
    #[arg(long, value_name = "URL")]
    from: Vec<String>,
    /// Read the password of Redis from this file, which keeps it out of the process list.
    #[arg(long, value_name = "FILE", requires = "from")]
    from_password_file: Option<PathBuf>,
    /// Verify the certificate of a rediss:// server with this CA (PEM).
    #[arg(long, value_name = "FILE", requires = "from")]
    from_tls_authority: Option<PathBuf>,
    /// Present this client certificate (PEM), if Redis requires one.
    #[arg(long, value_name = "FILE", requires_all = ["from_tls_key", "from_tls_authority"])]
    from_tls_cert: Option<PathBuf>,
    /// Read the private key of --from-tls-cert from this file (PEM).
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    /// Call PSYNC by this name, if Redis has renamed it.
    #[arg(long, value_name = "NAME", default_value = "PSYNC", requires = "from")]
    psync_command: String,
}

/// A primary, and the servers that may replace it.
pub(super) struct Source {
    /// Why a kv-node cannot be the source. It could be the target itself, which would be flushed.
    refuses_kv: Option<&'static str>,
    servers: Vec<Server>,
    /// The nodes of a Redis Cluster with their ids, in the order in which they are asked for its
    /// primaries. So the import does not depend on the node in `--from`.
    known_nodes: Mutex<Vec<(String, Server)>>,
    access: Access,
    passwords: Vec<Vec<u8>>,
    pub(super) psync_command: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) address: String,
    user: Option<String>,
    password: Option<Vec<u8>>,
    pub(super) encrypts: bool,
}

impl Source {
    pub(super) fn new(args: &SourceArgs) -> Result<Source, Error> {
        // The message leaves out the URL, which may have a password.
        let invalid = || Error::fatal("--from must be like redis://HOST:PORT or rediss://USER:PASSWORD@HOST:PORT");
        let servers: Vec<_> =
            args.from.iter().map(|url| Server::parse(url).ok_or_else(invalid)).collect::<Result<_, _>>()?;
        if servers.iter().any(|server| server.encrypts != args.from_tls_authority.is_some()) {
            return Err(Error::fatal("rediss:// and --from-tls-authority need each other"));
        }
        let tls =
            TlsAccess::new(args.from_tls_authority.clone(), args.from_tls_cert.clone(), args.from_tls_key.clone());
        let passwords = Access::new(TlsAccess::default(), args.from_password_file.clone()).passwords();
        let passwords = passwords.map_err(Error::fatal)?;
        let psync_command = args.psync_command.clone();
        Ok(Source {
            servers,
            known_nodes: Mutex::default(),
            access: Access::new(tls, None),
            passwords,
            psync_command,
            refuses_kv: Some(USE_BACKUP),
        })
    }

    /// Lets an unsharded kv be the source, because the target is sharded.
    pub(super) fn allow_kv(&mut self, cuts_over: bool) {
        // `CLIENT PAUSE` holds the clients of one node only.
        let advice = "instead of --cut-over, stop its clients, run --compare, end the importer, and run --finish";
        self.refuses_kv = cuts_over.then_some(advice);
    }

    /// Whether a server is a node of kv.
    pub(super) fn is_kv(&self, client: &mut Client) -> Result<bool, Error> {
        Ok(self.may_be_kv() && field(client, "raft", "raft_role")?.is_some())
    }

    pub(super) fn may_be_kv(&self) -> bool {
        self.refuses_kv.is_none()
    }

    /// Connects to the server with the data, or to each primary of a Redis Cluster.
    pub(super) fn primaries(&self) -> Result<Vec<Primary>, Error> {
        if let Some(topology) = self.ask_known_nodes() {
            return self.connect_to_primaries(&topology);
        }
        let (server, mut client) = self.find()?;
        if field(&mut client, "cluster", "cluster_enabled")?.as_deref() != Some("1") {
            return Ok(vec![Primary { server: server.clone(), client, slots: Default::default() }]);
        }
        self.connect_to_primaries(&Topology::ask(server, &mut client)?)
    }

    /// The topology from the first known node that answers. A node with another id may belong to
    /// another cluster that has got its address.
    fn ask_known_nodes(&self) -> Option<Topology> {
        let mut known = self.known_nodes.lock();
        for _ in 0..known.len() {
            let (id, server) = &known[0];
            match self.connect(server).and_then(|mut client| Topology::ask(server, &mut client)) {
                Ok(topology) if topology.own_id() == Some(id.as_str()) => return Some(topology),
                _ => known.rotate_left(1),
            }
        }
        None
    }

    fn connect_to_primaries(&self, topology: &Topology) -> Result<Vec<Primary>, Error> {
        let connect = |(server, slots)| Ok(Primary { client: self.connect(&server)?, server, slots });
        let connected: Result<Vec<_>, Error> =
            topology.primaries().and_then(|all| all.into_iter().map(connect).collect());
        let mut known = self.known_nodes.lock();
        if connected.is_ok() {
            *known = topology.nodes();
        } else if !known.is_empty() {
            // The node may be cut off and have missed a failover, so another one is asked next.
            known.rotate_left(1);
        }
        connected
    }

    /// Connects to the first server that is a primary, or else to the first replica that works.
    pub(super) fn find(&self) -> Result<(&Server, Client), Error> {
        let mut best = Err(Error::fatal("no --from"));
        for server in &self.servers {
            let found = self.connect(server).and_then(|mut client| Ok((self.leads(&mut client)?, client)));
            match found {
                Ok((true, client)) => return Ok((server, client)),
                found if best.is_err() => best = found.map(|(_, client)| (server, client)),
                _ => {}
            }
        }
        best
    }

    /// Whether a server is the primary. A follower of kv may report itself as one.
    fn leads(&self, client: &mut Client) -> Result<bool, Error> {
        if self.may_be_kv()
            && let Some(role) = field(client, "raft", "raft_role")?
        {
            return Ok(role == "leader");
        }
        is_primary(client)
    }

    pub(super) fn connect(&self, server: &Server) -> Result<Client, Error> {
        let passwords = server.password.as_ref().map_or(&self.passwords[..], std::slice::from_ref);
        let connected = Client::connect_with(&server.address, SILENCE_TIME_MAX, &self.access);
        let mut client =
            connected.and_then(|client| client.log_in(server.user.as_deref(), passwords)).map_err(of_redis)?;
        client.replies.bulk_bytes_max = BULK_BYTES_MAX;
        client.call(&["PING"]).map_err(of_redis)?;
        let Ok(Frame::Bulk(status)) = client.call(&["KV.STATUS"]) else { return Ok(client) };
        let is_unsharded = NodeStatus::from_json(&status).is_some_and(|status| status.shard.is_none());
        match self.refuses_kv.or((!is_unsharded).then_some(USE_BACKUP)) {
            Some(advice) => Err(Error::Fatal(format!("{} is a kv-node: {advice}", server.address))),
            None => Ok(client),
        }
    }
}

/// The client's advice names the options for nodes. Those for Redis have a prefix.
fn of_redis(error: ClientError) -> Error {
    let renamed = |text: String| {
        text.replace("the node", "Redis").replace("--tls-", "--from-tls-").replace("--password-", "--from-password-")
    };
    match error.into() {
        Error::Temporary(text) => Error::Temporary(renamed(text)),
        other => Error::Fatal(renamed(other.to_string())),
    }
}

impl Server {
    /// Another server with the same login.
    pub(super) fn at(&self, address: String) -> Server {
        Server { address, ..self.clone() }
    }

    fn parse(url: &str) -> Option<Server> {
        let (scheme, rest) = url.split_once("://")?;
        let encrypts = [false, true][["redis", "rediss"].iter().position(|known| *known == scheme)?];
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').map_or((login, None), |(user, password)| (user, Some(password)));
        // All databases are imported, so a path must not look as if it chose another one.
        let place = place.strip_suffix("/0").or(place.strip_suffix('/')).unwrap_or(place);
        if place.is_empty() || place.contains(['/', '?']) {
            return None;
        }
        let has_port = place.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        Some(Server {
            address: if has_port { place.to_owned() } else { format!("{place}:6379") },
            user: Some(String::from_utf8(percent_decoded(user)?).ok()?).filter(|user| !user.is_empty()),
            password: password.map_or(Some(None), |password| percent_decoded(password).map(Some))?,
            encrypts,
        })
    }
}

fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let mut pieces = text.as_bytes().split(|byte| *byte == b'%');
    let mut bytes = pieces.next()?.to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_first_chunk()?;
        bytes.push(parse_byte(*digits)?);
        bytes.extend_from_slice(rest);
    }
    Some(bytes)
}

/// The fields of a section of `INFO`.
pub(super) fn info(client: &mut Client, section: &str) -> Result<Vec<(String, String)>, Error> {
    let Frame::Bulk(text) = client.call(&["INFO", section])? else {
        return Err(client.nonsense("INFO is not a string").into());
    };
    let text = String::from_utf8_lossy(&text);
    Ok(text.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name.into(), value.into())).collect())
}

pub(super) fn field(client: &mut Client, section: &str, name: &str) -> Result<Option<String>, Error> {
    Ok(info(client, section)?.into_iter().find(|(other, _)| other == name).map(|(_, value)| value))
}

pub(super) fn is_primary(client: &mut Client) -> Result<bool, Error> {
    Ok(field(client, "replication", "role")?.as_deref() == Some("master"))
}

/// The end of a server's replication stream.
pub(super) fn replication_offset(client: &mut Client) -> Result<u64, Error> {
    let offset = field(client, "replication", "master_repl_offset")?.and_then(|offset| offset.parse().ok());
    offset.ok_or_else(|| Error::fatal("following needs Redis 2.8 or later"))
}

/// The reply, or `None` if the server does not have the command or does not permit it.
pub(super) fn call_if_offered(client: &mut Client, request: &[&str]) -> Result<Option<Frame>, Error> {
    match client.call(request) {
        Err(ClientError::Refused { text, .. }) if ["ERR", "NOPERM"].contains(&code_of(&text)) => Ok(None),
        reply => Ok(Some(reply?)),
    }
}

/// The databases of a server that have keys, and how many.
pub(in crate::cli) fn databases_in_use(client: &mut Client) -> Result<Vec<(u64, u64)>, Error> {
    let parse = |(name, value): (String, String)| {
        let keys_count = value.strip_prefix("keys=")?.split(',').next()?.parse().ok()?;
        Some((name.strip_prefix("db")?.parse().ok()?, keys_count))
    };
    Ok(info(client, "keyspace")?.into_iter().filter_map(parse).collect())
}

pub(super) fn number_of(frame: &Frame) -> Option<u64> {
    match frame {
        Frame::Bulk(text) => str::from_utf8(text).ok()?.parse().ok(),
        Frame::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls() {
        let server = |address: &str, user: Option<&str>, password: Option<&str>, encrypts| {
            let (user, password) = (user.map(str::to_owned), password.map(|text| text.as_bytes().to_vec()));
            Some(Server { address: address.to_owned(), user, password, encrypts })
        };
        assert_eq!(Server::parse("redis://h"), server("h:6379", None, None, false));
        assert_eq!(Server::parse("redis://[::1]/"), server("[::1]:6379", None, None, false));
        assert_eq!(Server::parse("redis://:p@ss%2F@h:1/0"), server("h:1", None, Some("p@ss/"), false));
        assert_eq!(Server::parse("rediss://ada@[::1]:2"), server("[::1]:2", Some("ada"), None, true));
        for invalid in ["h:1", "http://h", "redis://", "redis://h/3", "redis://:%z@h"] {
            assert_eq!(Server::parse(invalid), None, "{invalid}");
        }
    }
}
