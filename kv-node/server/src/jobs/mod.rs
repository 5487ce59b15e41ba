//! Jobs: scripts, and other requests that compute their writes from the state.
//!
//! Here they are made, sent to the leader (`route`, `wire`), and queued for the thread of the
//! [`executor`].

pub(crate) mod executor;
mod notice;
mod origin;
mod passenger;
mod queue;
mod route;
pub(crate) mod trace;
pub(crate) mod wire;

use bytes::Bytes;
use kv_node_lua::Call;
use kv_node_resp::{Protocol, parse_integer};
use kv_store::{Index, Space};

use self::trace::Trace;
use crate::clients::watched::Watched;
use crate::command::spec::CommandError;

pub(crate) use self::notice::LockNotice;
pub(crate) use self::origin::{Address, Origin, PendingLines};
pub(crate) use self::passenger::Passenger;
pub(crate) use self::queue::{Done, Order, Orders, Rest, RunAt};
pub(crate) use self::route::Jobs;

/// Once the replies to a client's jobs take this much memory, they are sent before more jobs run.
pub(crate) const REPLIES_BYTES_MAX: usize = 4 << 20;

/// Work for the executor, with the protocol for the reply, and the user whose work it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) work: Work,
    pub(crate) protocol: Protocol,
    pub(crate) user: Bytes,
    /// When that user was added, as in [`User::since`](crate::users::acl::User::since).
    pub(crate) user_since: Index,
}

impl Job {
    pub(crate) fn is_passenger(&self) -> bool {
        self.work.passenger.is_some()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.work.is_read_only()
    }
}

/// Requests that the [`executor`] runs with no others in between.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Work {
    /// The requests, or their replies.
    pub(crate) items: Vec<Item>,
    /// The versions that these keys must still have.
    pub(crate) watched: Vec<Watched>,
    /// No entry after this one may have changed those of them that were absent.
    pub(crate) absent_until: Option<Index>,
    /// Whether the reply is an array with one item for each request.
    pub(crate) is_transaction: bool,
    pub(crate) trace: Trace,
    pub(crate) passenger: Option<Passenger>,
    pub(crate) origin: Origin,
    /// For the client of a proxy: the number of its request, which a receipt keeps with the reply.
    pub(crate) request: u64,
}

/// A part of a [`Work`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A request.
    Request(Vec<Bytes>),
    /// The reply to a request that needs no data, in the bytes for its client. The node of the
    /// client has made it, because it depends on that node.
    Reply(Bytes),
    /// The next requests are in this database; the first ones are in 0. It has no reply.
    Database(Space),
    /// The next request is a pop, which [parks](crate::blocking::parking) a copy of its elements
    /// under this name. It has no reply, and is never sent to another node.
    ParkAs(Bytes),
}

impl Work {
    /// One request by itself.
    pub(crate) fn one(database: Space, request: Vec<Bytes>) -> Work {
        Work::of(database, [request])
    }

    /// Whether it is a plain read, or has only scripts that cannot write.
    pub(crate) fn is_read_only(&self) -> bool {
        if let Some(passenger) = self.passenger {
            return passenger == Passenger::Read;
        }

        self.items.iter().all(|item| match item {
            Item::Request(request) if request[0].eq_ignore_ascii_case(b"evalsha_ro") => true,
            Item::Request(request) if request[0].eq_ignore_ascii_case(b"fcall_ro") => true,
            Item::Request(request) => {
                script_of(request).is_some_and(|script| script.is_read_only || script.options().no_writes)
            }
            Item::Reply(_) | Item::Database(_) | Item::ParkAs(_) => true,
        })
    }

    /// Requests in one database.
    pub(crate) fn of(database: Space, requests: impl IntoIterator<Item = Vec<Bytes>>) -> Work {
        let selection = (database != Space::ZERO).then_some(Item::Database(database));
        Work {
            items: selection.into_iter().chain(requests.into_iter().map(Item::Request)).collect(),
            ..Work::default()
        }
    }
}

/// The script of a request, if it is `EVAL` or `EVAL_RO`.
pub(crate) fn script_of(request: &[Bytes]) -> Option<Call<'_>> {
    let is_read_only = request[0].eq_ignore_ascii_case(b"eval_ro");
    if !is_read_only && !request[0].eq_ignore_ascii_case(b"eval") {
        return None;
    }
    let (keys, arguments) = request.get(3..)?.split_at(keys_count(request).ok()?);
    Some(Call { text: &request[1], keys, arguments, is_read_only, function: None })
}

/// The number of keys of a request such as `EVAL script numkeys key... arg...`.
pub(crate) fn keys_count(request: &[Bytes]) -> Result<usize, CommandError> {
    let count = usize::try_from(parse_integer(&request[2]).ok_or(CommandError::NotAnInteger)?)
        .map_err(|_| CommandError::other("ERR Number of keys can't be negative"))?;
    if count > request.len() - 3 {
        return Err(CommandError::other("ERR Number of keys can't be greater than number of args"));
    }
    Ok(count)
}
