//! The flags of commands: those that Redis names, and those that only this server knows.

use bitflags::bitflags;

bitflags! {
    /// The flags that `COMMAND` shows, in its order. Some are only there for that.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct Flags: u32 {
        /// It changes data.
        const WRITE = 1 << 0;
        /// It only reads data.
        const READONLY = 1 << 1;
        /// It may add data, so a full memory or disk refuses it.
        const DENYOOM = 1 << 2;
        /// It is for operators.
        const ADMIN = 1 << 3;
        /// It is about subscriptions.
        const PUBSUB = 1 << 4;
        /// Scripts cannot call it.
        const NOSCRIPT = 1 << 5;
        /// It may wait.
        const BLOCKING = 1 << 6;
        /// It runs while the node loads its data.
        const LOADING = 1 << 7;
        /// It runs on a node that lags.
        const STALE = 1 << 8;
        const SKIP_MONITOR = 1 << 9;
        const SKIP_SLOWLOG = 1 << 10;
        /// It takes about the same time for any data.
        const FAST = 1 << 11;
        /// It needs no login and no permission.
        const NO_AUTH = 1 << 12;
        const NO_MANDATORY_KEYS = 1 << 13;
        const NO_ASYNC_LOADING = 1 << 14;
        const NO_MULTI = 1 << 15;
        const ALLOW_BUSY = 1 << 16;
    }

    /// How this server treats a command. Clients do not see these.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct Handling: u32 {
        /// It runs at once although a transaction is open.
        const AT_ONCE = 1 << 0;
        /// It runs the requests that a transaction has queued.
        const RUNS_QUEUED = 1 << 1;
        /// Scripts cannot call it, even if it lacks [`Flags::NOSCRIPT`].
        const NOT_IN_SCRIPTS = 1 << 2;
        /// A connection with subscriptions may send it in RESP2.
        const WHILE_SUBSCRIBED = 1 << 3;
        /// It can make the connection that of another user.
        const CHANGES_USER = 1 << 4;
        /// It counts as a write for pauses and transactions, without [`Flags::WRITE`].
        const MAY_WRITE = 1 << 5;
        /// It does not wait until the permissions of its user are certain.
        const NEVER_WAITS = 1 << 6;
        /// `CLIENT PAUSE` does not hold it up, so that a pause can be ended.
        const NOT_PAUSED = 1 << 7;
        /// Allowed before the protected-mode check completes.
        const ABOUT_NODE = 1 << 8;
        /// Allowed on a connection beyond the [limit of clients](crate::clients::places).
        const IN_OVERFLOW = 1 << 9;
        /// It changes which messages the connection gets, so those applied so far are delivered
        /// first.
        const AWAITS_MESSAGES = 1 << 10;
        /// It acts on other connections, which must see the effects of the requests before it.
        const AWAITS_EARLIER = 1 << 11;
        /// It has [`Flags::READONLY`] because it reads keys, but Redis does not give it that flag.
        /// So clients do not see the flag, and the command is not in the category `@read`.
        const HIDES_READONLY = 1 << 12;
        /// It changes nothing, although it lacks [`Flags::READONLY`]. So it need not wait until a
        /// proxy has the earlier replies.
        const CHANGES_NOTHING = 1 << 13;
        /// It has a line in the [audit log](crate::monitor::audit). The catalog sets this for
        /// commands with [`Flags::ADMIN`], and for writes that name no keys.
        const AUDITED = 1 << 14;
        /// Tools send it all the time, so its line in the audit log has the level `debug`.
        const ROUTINE = 1 << 15;
        /// It only asks about its keys, which is no use of them for LRU and LFU.
        const NO_TOUCH = 1 << 16;
    }
}

impl Flags {
    /// The names, as Redis writes them.
    pub(crate) fn names(self) -> impl Iterator<Item = String> {
        self.iter_names().map(|(name, _)| name.to_ascii_lowercase())
    }
}

pub(crate) const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM);
pub(crate) const WRITE_FAST: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST);
pub(crate) const REMOVE: Flags = Flags::WRITE;
pub(crate) const REMOVE_FAST: Flags = Flags::WRITE.union(Flags::FAST);
pub(crate) const READ: Flags = Flags::READONLY;
pub(crate) const READ_FAST: Flags = Flags::READONLY.union(Flags::FAST);
pub(crate) const ANY_TIME: Flags = Flags::LOADING.union(Flags::STALE);
pub(crate) const ANY_TIME_FAST: Flags = Flags::LOADING.union(Flags::STALE).union(Flags::FAST);
/// At any time, but not in scripts.
pub(crate) const OUTSIDE: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
pub(crate) const ADMIN_OUTSIDE: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);
pub(crate) const ADMIN: Flags = Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE);
