//! The replicas of a primary that is about to be paused. None of them may take its place.
//!
//! A pause also blocks the messages that Sentinels publish. They then take the primary for dead and
//! promote a replica, to which their clients would write. They pass over replicas of priority 0.
//!
//! In a Redis Cluster, the pause causes no failover, but any failover ends it. The replicas are not
//! paused: they would stop replicating, also after `CLIENT UNPAUSE` on their primary.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_server::unstable::options::join_address;

use super::error::Error;
use super::shards::{Primary, Topology};
use super::source::{Server, Source, call_if_offered, field, info, is_primary, number_of};
use crate::cli::remote::client::Client;

const HELLO_CHANNEL: &str = "__sentinel__:hello";
/// Each Sentinel publishes there every two seconds.
const HELLO_TIME_MAX: Duration = Duration::from_secs(10);
/// A Sentinel chooses a replica by what it has learned in the last five seconds.
const LEARNING_TIME: Duration = Duration::from_secs(6);

/// The primaries, and what they were before a pause.
pub(super) struct Standby {
    pub(super) primaries: Vec<Primary>,
    seen: Vec<Seen>,
    /// When their Sentinels know that no replica may be promoted; `None` if they have none.
    pub(super) safe_at: Option<Instant>,
}

struct Seen {
    replication_id: Option<String>,
    replicas: Vec<String>,
}

impl Standby {
    /// Fails, with the steps to take, if a pause is not safe.
    pub(super) fn inspect(source: &Source, allows_failover: bool) -> Result<Standby, Error> {
        let mut standby = Standby { primaries: source.primaries()?, seen: Vec::new(), safe_at: None };
        for primary in &mut standby.primaries {
            if !is_primary(&mut primary.client)? {
                let address = &primary.server.address;
                return Err(Error::Fatal(format!("{address} is a replica: a cutover needs the primary")));
            }
            let seen = Seen::of(&mut primary.client)?;
            if has_sentinels(&mut primary.client)? {
                require_no_failover(source, primary, &seen.replicas)?;
                standby.safe_at = Some(Instant::now() + LEARNING_TIME);
            }
            standby.seen.push(seen);
        }
        if !allows_failover {
            require_no_promotion(source, &mut standby.primaries)?;
        }
        Ok(standby)
    }

    /// Also expects the replicas that the same primaries had `earlier`.
    pub(super) fn remember(&mut self, earlier: &Standby) {
        let servers = |standby: &Standby| standby.primaries.iter().map(|one| one.server.clone()).collect::<Vec<_>>();
        let before: Vec<_> = servers(earlier).into_iter().zip(&earlier.seen).collect();
        for (server, seen) in servers(self).into_iter().zip(&mut self.seen) {
            let same = before.iter().filter(|(other, _)| *other == server);
            seen.replicas.extend(same.flat_map(|(_, seen)| seen.replicas.clone()));
        }
        self.safe_at = earlier.safe_at.or(self.safe_at);
    }

    /// Replaces connections that Redis may have closed as idle.
    pub(super) fn reconnect(&mut self, source: &Source) -> Result<(), Error> {
        self.primaries.iter_mut().try_for_each(|one| source.connect(&one.server).map(|client| one.client = client))
    }

    /// Fails if another server may have become primary since.
    pub(super) fn verify(&mut self) -> Result<(), Error> {
        for (primary, before) in self.primaries.iter_mut().zip(&self.seen) {
            primary.check_slots()?;
            let now = Seen::of(&mut primary.client)?;
            let address = &primary.server.address;
            if !is_primary(&mut primary.client)? || now.replication_id != before.replication_id {
                return Err(Error::Fatal(format!("{address} is no longer the primary")));
            }
            if let Some(replica) = before.replicas.iter().find(|replica| !now.replicas.contains(replica)) {
                return Err(Error::Fatal(format!(
                    "the replica {replica} has left {address}, and may have become primary"
                )));
            }
        }
        Ok(())
    }
}

impl Seen {
    fn of(client: &mut Client) -> Result<Seen, Error> {
        let fields = info(client, "replication")?;
        let replication_id = fields.iter().find(|(name, _)| name == "master_replid").map(|(_, id)| id.clone());
        let address = |(name, value): &(String, String)| {
            name.strip_prefix("slave")?.parse::<u32>().ok()?;
            let part = |name: &str| value.split(',').find_map(|part| part.strip_prefix(name));
            // Importers have no port.
            Some(join_address(part("ip=")?, part("port=").filter(|port| *port != "0")?))
        };
        Ok(Seen { replication_id, replicas: fields.iter().filter_map(address).collect() })
    }
}

/// Fails if these primaries form a Redis Cluster that can promote a replica.
fn require_no_promotion(source: &Source, primaries: &mut [Primary]) -> Result<(), Error> {
    let mut replicas = BTreeMap::new();
    for primary in primaries.iter_mut().filter(|primary| !primary.slots.is_empty()) {
        replicas.extend(Topology::ask(&primary.server, &mut primary.client)?.promotable_replicas());
    }
    // The other nodes learn of a changed setting only seconds later.
    let denies_it = |id: &str, server: &Server| {
        let own_view = source.connect(server).and_then(|mut client| Topology::ask(server, &mut client));
        own_view.is_ok_and(|view| {
            view.own_id() == Some(id) && view.promotable_replicas().iter().all(|(other, _)| other != id)
        })
    };
    replicas.retain(|id, server| !denies_it(id, server));
    if replicas.is_empty() {
        return Ok(());
    }

    let on_each = |replica: &Server| format!("\n  on {}: CONFIG SET cluster-replica-no-failover yes", replica.address);
    Err(Error::Fatal(format!(
        "the Redis Cluster can promote a replica, which would not be paused, and writes to it would be lost. This \
         cutover has not paused Redis.\nMake every replica unfit for promotion, and repeat the cutover:{}\n\
         If a replica is down, start it, or remove it with CLUSTER FORGET.\n\
         Or stop all clients that write, and add --allow-failover",
        replicas.values().map(on_each).collect::<String>()
    )))
}

/// Whether Sentinels watch a server, or may do so.
fn has_sentinels(client: &mut Client) -> Result<bool, Error> {
    if field(client, "stats", "pubsub_channels")?.as_deref() == Some("0") {
        return Ok(false);
    }
    Ok(match call_if_offered(client, &["PUBSUB", "NUMSUB", HELLO_CHANNEL])? {
        Some(Frame::Array(stored)) => stored.get(1).and_then(number_of) != Some(0),
        _ => !Seen::of(client)?.replicas.is_empty(),
    })
}

/// Fails unless the Sentinels name this primary, and can promote none of its replicas.
fn require_no_failover(source: &Source, primary: &mut Primary, replicas: &[String]) -> Result<(), Error> {
    let address = primary.server.address.clone();
    let refusal = |cause: String, name: &str| {
        let on_each = |replica: &String| format!("\n  on {replica}: CONFIG SET replica-priority 0");
        Error::Fatal(format!(
            "Sentinel may promote a replica while {address} is paused, and writes to it would be lost: {cause}. This \
             cutover has not paused Redis.\nMake every replica unfit for promotion, also those that are down now, and repeat the \
             cutover:{}\nOr end the monitoring, after which clients can no longer look up the primary:\n  on each \
             Sentinel: SENTINEL REMOVE {name}",
            replicas.iter().map(on_each).collect::<String>()
        ))
    };
    let unheard = |error| {
        refusal(
            format!(
                "nothing arrives on {HELLO_CHANNEL} ({error}). If an earlier cutover has left Redis paused, run CLIENT UNPAUSE"
            ),
            "NAME",
        )
    };
    let (name, named) = source.connect(&primary.server).and_then(await_hello).map_err(unheard)?;
    let ask = |address: &String, section, name| {
        field(&mut source.connect(&primary.server.at(address.clone()))?, section, name)
    };
    let unasked = |address: &String, error| refusal(format!("cannot ask {address} ({error})"), &name);
    if ask(&named, "server", "run_id").map_err(|error| unasked(&named, error))?
        != field(&mut primary.client, "server", "run_id")?
    {
        return Err(Error::Fatal(format!(
            "Sentinel names {named} as the primary, and not {address}: add it to --from"
        )));
    }
    for replica in replicas {
        if ask(replica, "replication", "slave_priority").map_err(|error| unasked(replica, error))?.as_deref()
            != Some("0")
        {
            return Err(refusal(format!("{replica} can be promoted"), &name));
        }
    }
    Ok(())
}

/// The name and the address that a Sentinel has for the primary.
fn await_hello(mut client: Client) -> Result<(String, String), Error> {
    client.call(&["SUBSCRIBE", HELLO_CHANNEL])?;
    client.socket().set_read_timeout(Some(HELLO_TIME_MAX)).map_err(Error::fatal)?;
    if let Frame::Array(message) = client.receive()?
        && let Some(Frame::Bulk(hello)) = message.last()
        && let [_, _, _, _, name, host, port, _] = String::from_utf8_lossy(hello).split(',').collect::<Vec<_>>()[..]
    {
        return Ok((name.to_owned(), join_address(host, port)));
    }
    Err(client.nonsense("not a message of a Sentinel").into())
}
