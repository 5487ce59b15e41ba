//! Refused requests and failed logins, for `ACL LOG` and `INFO`. Each node has its own.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Denied;
use crate::replication::backend::wall_clock_ms;

/// Most entries.
const ENTRIES_MAX: usize = 128;
/// The same refusal within this time is counted, and gets no new entry.
const SAME_WITHIN: Duration = Duration::from_secs(60);
/// Most bytes of a name that are kept.
const NAME_BYTES_MAX: usize = 128;

/// Each reason of a refusal, and its counter in `INFO`.
const COUNTERS: [(&str, &str); 5] = [
    ("auth", "acl_access_denied_auth"),
    ("command", "acl_access_denied_cmd"),
    ("key", "acl_access_denied_key"),
    ("channel", "acl_access_denied_channel"),
    ("database", "acl_access_denied_db"),
];

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    TopLevel,
    Transaction,
    Script,
}

impl Context {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Transaction => "multi",
            Context::Script => "lua",
        }
    }
}

/// A refusal, and how often it has happened.
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) reason: &'static str,
    pub(crate) context: Context,
    /// The command, key, channel or database.
    pub(crate) object: Bytes,
    pub(crate) user: Bytes,
    /// A name that no user has may be a password in the wrong place.
    pub(crate) is_user_known: bool,
    pub(crate) client: String,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

/// The newest refusals of a node.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<Log>);

#[derive(Debug, Default)]
struct Log {
    /// The newest one first.
    entries: VecDeque<Refused>,
    next_id: u64,
    /// The refusals since `CONFIG RESETSTAT`, by their reason.
    counts: BTreeMap<&'static str, u64>,
}

impl Refusals {
    /// Notes a request that a user may not send.
    pub(crate) fn note(&self, denied: &Denied, context: Context, user: &[u8], client: String) {
        let (reason, object) = match denied {
            Denied::Command(name) => ("command", name.as_bytes()),
            Denied::Key(key) => ("key", &key[..]),
            Denied::Channel(channel) => ("channel", &channel[..]),
            Denied::Database(name) => ("database", &name[..]),
        };
        self.add(reason, object, context, user, true, client);
    }

    /// Notes a failed login with this command.
    pub(crate) fn note_login(&self, command: &'static str, user: &[u8], is_user_known: bool, client: String) {
        self.add("auth", command.as_bytes(), Context::TopLevel, user, is_user_known, client);
    }

    fn add(
        &self,
        reason: &'static str,
        object: &[u8],
        context: Context,
        user: &[u8],
        is_user_known: bool,
        client: String,
    ) {
        let [object, user] = [object, user].map(|name| Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]));
        let mut log = self.0.lock();
        *log.counts.entry(reason).or_default() += 1;
        let now_ms = wall_clock_ms();
        let is_same = |old: &Refused| {
            (old.reason, old.context) == (reason, context)
                && (&old.object, &old.user) == (&object, &user)
                && now_ms.saturating_sub(old.updated_ms) <= SAME_WITHIN.as_millis() as u64
        };
        let place = log.entries.iter().position(is_same);
        let entry = match place.and_then(|place| log.entries.remove(place)) {
            Some(old) => Refused { count: old.count + 1, updated_ms: now_ms, is_user_known, client, ..old },
            None => {
                log.next_id += 1;
                let id = log.next_id - 1;
                let created_ms = now_ms;
                Refused {
                    id,
                    count: 1,
                    reason,
                    context,
                    object,
                    user,
                    is_user_known,
                    client,
                    created_ms,
                    updated_ms: now_ms,
                }
            }
        };
        log.entries.push_front(entry);
        log.entries.truncate(ENTRIES_MAX);
    }

    /// The newest entries, the last one first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Refused> {
        self.0.lock().entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().entries.clear();
    }

    /// The fields of `INFO`, with their values.
    pub(crate) fn counters(&self) -> [(&'static str, u64); COUNTERS.len()] {
        let log = self.0.lock();
        COUNTERS.map(|(reason, field)| (field, log.counts.get(reason).copied().unwrap_or(0)))
    }

    pub(crate) fn reset_counters(&self) {
        self.0.lock().counts.clear();
    }
}
