//! How far the import is behind a kv that is its source.
//!
//! The `master_repl_offset` of kv is a log index, so it cannot be compared with an offset in the
//! stream. Instead, `INFO` lists the last entry that each replica has acknowledged. The import
//! finds its own line there by the port that it has announced.

use super::error::Error;
use super::source::info;
use crate::cli::remote::client::Client;

/// What an entry is assumed to take in the stream until some have arrived.
const ASSUMED_ENTRY_BYTES: u64 = 100;

/// Measures the lag of one link.
pub(super) struct Backlog {
    /// The local port of the link.
    port: u16,
    /// What the link had acknowledged at the last measurement.
    last: Option<Acknowledged>,
    /// The average size in the stream of the entries that were acknowledged last.
    entry_bytes: u64,
}

#[derive(Clone, Copy)]
struct Acknowledged {
    offset: u64,
    index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lag {
    /// From kv, an estimate: it turns entries into commands only when it can send them.
    pub(super) bytes: u64,
    /// The log entries of a kv that the cluster does not have yet. `None` for Redis.
    pub(super) entries_count: Option<u64>,
}

impl Backlog {
    /// Announces the port of a connection that is about to become a link.
    pub(super) fn announce(client: &mut Client) -> Result<Backlog, Error> {
        let port = client.socket().local_addr().map_err(Error::fatal)?.port();
        client.call(&["REPLCONF", "listening-port", &port.to_string()])?;
        Ok(Backlog { port, last: None, entry_bytes: ASSUMED_ENTRY_BYTES })
    }

    /// Asks the source on another connection. `None` until it has got an acknowledgement.
    pub(super) fn measure(&mut self, client: &mut Client) -> Result<Option<Lag>, Error> {
        Ok(self.read(&info(client, "replication")?))
    }

    fn read(&mut self, fields: &[(String, String)]) -> Option<Lag> {
        let (_, committed) = fields.iter().find(|(name, _)| name == "master_repl_offset")?;
        let mut replicas = fields.iter().filter(|(name, _)| name.starts_with("redis_replica"));
        let (_, own) = replicas.find(|(_, line)| number_in(line, "port=") == Some(self.port.into()))?;
        let index = number_in(own, "index=").filter(|index| *index > 0)?;
        let offset = number_in(own, "offset=")?;
        if let Some(last) = self.last.replace(Acknowledged { offset, index })
            && index > last.index
        {
            self.entry_bytes = (offset.saturating_sub(last.offset) / (index - last.index)).max(1);
        }
        let entries_count = committed.parse::<u64>().ok()?.saturating_sub(index);
        Some(Lag { bytes: entries_count.saturating_mul(self.entry_bytes), entries_count: Some(entries_count) })
    }
}

/// The number after a prefix in a line such as `ip=10.0.0.1,port=6379`.
fn number_in(line: &str, prefix: &str) -> Option<u64> {
    line.split(',').find_map(|part| part.strip_prefix(prefix))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_that_of_the_own_link() {
        let mut backlog = Backlog { port: 7, last: None, entry_bytes: ASSUMED_ENTRY_BYTES };
        let mut lag = |offset: u64, index: u64| {
            let fields = [
                ("master_repl_offset", "50".to_owned()),
                ("redis_replicas", "2".to_owned()),
                ("redis_replica0", "ip=a,port=77,state=online,offset=9,lag=0,index=49".to_owned()),
                ("redis_replica1", format!("ip=a,port=7,state=online,offset={offset},lag=0,index={index}")),
            ];
            backlog
                .read(&fields.map(|(name, value)| (name.to_owned(), value)))
                .map(|lag| (lag.bytes, lag.entries_count))
        };
        assert_eq!(lag(0, 0), None, "it still loads the snapshot");
        assert_eq!(lag(0, 10), Some((40 * ASSUMED_ENTRY_BYTES, Some(40))));
        assert_eq!(lag(9000, 20), Some((30 * 900, Some(30))));
        assert_eq!(lag(9014, 20), Some((30 * 900, Some(30))));
        assert_eq!(lag(9500, 50), Some((0, Some(0))));
    }
}
