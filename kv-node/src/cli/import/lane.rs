//! A shard of the cluster that is imported into, and which keys go to it. An unsharded cluster is
//! one shard.

use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_server::unstable::command::catalog;
use kv_store::unstable::{Slots, slot_of};

use super::batch::{Batch, Gathered};
use super::error::Error;
use super::rewrite::{DIVISIBLE, is};
use super::source::BULK_BYTES_MAX;
use crate::cli::remote::access::Access;
use crate::cli::remote::client::Client;
use crate::cli::remote::nodes::discover;
use crate::cli::remote::shards::Fleet;
use crate::cli::{addresses, print_error};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);
/// How long the cluster may be unavailable.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(300);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Lane {
    /// `None` in an unsharded cluster.
    pub(super) slots: Option<Slots>,
    /// Of its nodes. The first one is in use.
    addresses: Vec<String>,
    access: Access,
    pub(super) client: Option<Client>,
    /// The position after the last batch that was sent.
    pub(super) position: Bytes,
    pub(super) gathered: Gathered,
    pub(super) sent: Option<Batch>,
}

impl Lane {
    /// One for each shard of the cluster with these addresses.
    pub(super) fn all(addresses: &str, access: &Access) -> Result<Vec<Lane>, Error> {
        let address = addresses::choose(addresses, access);
        let Some(mut fleet) = Fleet::of_sharded(address, access).map_err(Error::fatal)? else {
            return Ok(vec![Lane::new(address, None, access)?]);
        };
        let shards = fleet.registered.clone();
        let lane = |shard| {
            let slots = fleet.await_status(shard).map_err(Error::fatal)?.ownership.map(|own| own.slots);
            Lane::new(addresses::choose(&fleet.address_list(shard), access), slots, access)
        };
        let lanes: Vec<Lane> = shards.into_iter().map(lane).collect::<Result<_, _>>()?;
        let missing = lanes.iter().flat_map(|lane| &lane.slots).fold(Slots::all(), |left, own| &left - own);
        match missing.is_empty() {
            true => Ok(lanes),
            false => {
                Err(Error::Fatal(format!("the slots {missing} are moving, or have no shard; nothing was written")))
            }
        }
    }

    fn new(address: &str, slots: Option<Slots>, access: &Access) -> Result<Lane, Error> {
        let mut reports = discover(address, access).map_err(Error::fatal)?;
        reports.sort_by_key(|report| (!report.reachable, report.role.as_deref() != Some("leader")));
        let addresses = reports.into_iter().filter_map(|report| report.addr).collect();
        let (position, gathered) = Default::default();
        Ok(Lane { slots, addresses, access: access.clone(), client: None, position, gathered, sent: None })
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.contains(slot_of(key)))
    }

    pub(super) fn post(&mut self, batch: Batch) {
        self.position = batch.next.clone();
        if self.client.as_mut().is_some_and(|client| client.send(&batch.encoded).is_err()) {
            self.client = None;
        }
        self.sent = Some(batch);
    }

    /// Does something that can be repeated, on whichever node works.
    pub(super) fn retry<T>(&mut self, mut work: impl FnMut(&mut Client) -> Result<T, Error>) -> Result<T, Error> {
        let mut first_failure: Option<Instant> = None;
        loop {
            let cause = match self.client().and_then(&mut work) {
                Err(Error::Temporary(cause)) => cause,
                done => return done,
            };
            if first_failure.is_none() {
                print_error(format_args!("{cause}; retrying"));
            }
            if first_failure.get_or_insert_with(Instant::now).elapsed() > OUTAGE_TIME_MAX {
                return Err(Error::Fatal(format!("the cluster stays unavailable: {cause}")));
            }
            self.client = None;
            self.addresses.rotate_left(1);
            sleep(RETRY_PAUSE);
        }
    }

    pub(super) fn client(&mut self) -> Result<&mut Client, Error> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Client::connect_with(&self.addresses[0], ANSWER_TIME_MAX, &self.access)?,
        };
        client.replies.bulk_bytes_max = BULK_BYTES_MAX;
        Ok(self.client.insert(client))
    }
}

pub(super) fn ask_position(client: &mut Client, request: &[&str]) -> Result<Bytes, Error> {
    match client.call(request)? {
        Frame::Bulk(position) => Ok(position),
        _ => Err(client.nonsense("the position is not a string").into()),
    }
}

/// A command whose keys are in one slot, with the first of them if it has any.
type Part = (Option<Bytes>, Vec<Bytes>);

/// Divides a command by slot. The error is the command, if it cannot be divided.
pub(super) fn by_slot(command: Vec<Bytes>) -> Result<Vec<Part>, Vec<Bytes>> {
    let keys = catalog().resolve(&command).keys().unwrap_or_default();
    if keys.iter().all(|key| slot_of(key) == slot_of(&keys[0])) {
        return Ok(vec![(keys.into_iter().next(), command)]);
    }
    let Some((_, name, count)) = DIVISIBLE.into_iter().find(|(name, ..)| is(&command[0], name)) else {
        return Err(command);
    };
    Ok(command[1..].chunks(count).map(|words| (Some(words[0].clone()), [&[name.into()], words].concat())).collect())
}
