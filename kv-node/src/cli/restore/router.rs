//! Sends the requests of `kv-node restore --into` to the nodes that serve their keys.
//!
//! It learns the slots from `MOVED` alone. So it needs no further permission, and it follows slots
//! that move meanwhile.

use std::collections::HashMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_store::Space;
use parking_lot::Mutex;

use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::redirect::moved_to;

const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a request is repeated while its slot is on the move.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The shortest `timeout` after which a node closes an idle connection.
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) struct Router<'a> {
    /// The node for all slots that have no known owner.
    first: &'a str,
    access: &'a Access,
    owners: Mutex<HashMap<u16, String>>,
    /// By address. Threads share them, so that a cluster of many shards needs few for each.
    idle: Mutex<HashMap<String, Vec<Idle>>>,
}

struct Idle {
    client: Client,
    selected: Space,
    since: Instant,
}

/// The way to the keys of one slot in one database.
#[derive(Clone, Copy)]
pub(super) struct Route<'a> {
    router: &'a Router<'a>,
    space: Space,
    slot: u16,
}

impl<'a> Router<'a> {
    pub(super) fn new(first: &'a str, access: &'a Access) -> Router<'a> {
        Router { first, access, owners: Mutex::default(), idle: Mutex::default() }
    }

    pub(super) fn route(&self, space: Space, slot: u16) -> Route<'_> {
        Route { router: self, space, slot }
    }

    /// A client that has selected this database.
    fn take(&self, address: &str, space: Space) -> Result<Client, ClientError> {
        let idle = self.idle.lock().get_mut(address).and_then(Vec::pop);
        let (mut client, selected) = match idle {
            Some(idle) if idle.since.elapsed() < IDLE_TIME_MAX => (idle.client, idle.selected),
            _ => (Client::connect_with(address, ANSWER_TIME_MAX, self.access)?, Space::ZERO),
        };
        if selected != space {
            client.call(&["SELECT", &space.to_string()])?;
        }
        Ok(client)
    }

    fn put_back(&self, address: String, client: Client, selected: Space) {
        self.idle.lock().entry(address).or_default().push(Idle { client, selected, since: Instant::now() });
    }
}

impl Route<'_> {
    pub(super) fn call<A: AsRef<[u8]>>(self, request: &[A]) -> Result<Frame, ClientError> {
        self.run(|client| client.call(request))
    }

    /// Runs `exchange` with the node that serves the slot. It runs again after `MOVED` and
    /// `TRYAGAIN`, which mean that nothing was written. It must leave no transaction open.
    pub(super) fn run<T>(self, exchange: impl Fn(&mut Client) -> Result<T, ClientError>) -> Result<T, ClientError> {
        let Route { router, space, slot } = self;
        let started = Instant::now();
        let mut pause = Duration::ZERO;
        loop {
            let address = router.owners.lock().get(&slot).cloned().unwrap_or_else(|| router.first.to_owned());
            let mut client = router.take(&address, space)?;
            let result = exchange(&mut client);
            if matches!(result, Ok(_) | Err(ClientError::Refused { .. })) {
                router.put_back(address, client, space);
            }
            let Err(ClientError::Refused { text, .. }) = &result else { return result };
            let owner = moved_to(text);
            if (owner.is_none() && !text.starts_with("TRYAGAIN ")) || started.elapsed() > PATIENCE {
                return result;
            }
            router.owners.lock().extend(owner);
            sleep(std::mem::replace(&mut pause, RETRY_PAUSE));
        }
    }
}
