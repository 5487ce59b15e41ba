//! The description of one command.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::keys::{KeyFlags, Keys};
use super::{Argument, CommandError};

/// One row of the table of commands. Rows are written with a handler of type `H`; those in the
/// [`Catalog`](super::Catalog) have none.
#[derive(Clone, Copy)]
pub(crate) struct Spec<H: 'static = ()> {
    /// Its place among all commands and subcommands. Rows leave it out.
    pub(crate) number: u16,
    /// In lower case; a subcommand is `container|name`.
    pub(crate) name: &'static str,
    /// Number of items of a request, including the name. If negative, the least number.
    pub(crate) arity: i32,
    /// As Redis names them.
    pub(crate) flags: &'static [&'static str],
    /// Which arguments are keys.
    pub(crate) keys: Keys,
    /// Family, as Redis names it.
    pub(crate) group: &'static str,
    /// The categories for access control that do not follow from the flags; `None` if the family
    /// gives them.
    pub(crate) categories: Option<&'static [&'static str]>,
    /// How clients of several servers use the command, as Redis words it.
    pub(crate) tips: &'static [&'static str],
    /// What it does, in one sentence.
    pub(crate) summary: &'static str,
    /// Version of Redis that introduced it; for commands that Redis does not have, the version of
    /// this server.
    pub(crate) since: &'static str,
    /// Cost, n being the number of keys stored.
    pub(crate) complexity: &'static str,
    /// For the hints of interactive clients.
    pub(crate) arguments: &'static [Argument],
    /// How the command differs from that of Redis; empty if it does not.
    pub(crate) differs: &'static str,
    /// The handler.
    pub(crate) run: H,
    /// Empty for all but containers such as `CONFIG`.
    pub(crate) subcommands: &'static [Spec<H>],
}

impl Spec {
    pub(crate) fn has_flag(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether it belongs to this category for access control.
    pub(crate) fn is_in(&self, category: &str) -> bool {
        self.categories().contains(category)
    }

    /// The keys of a request, with what the command does with them.
    pub(crate) fn keys_of<'a>(&self, request: &'a [Bytes]) -> Result<Vec<(&'a Bytes, KeyFlags)>, CommandError> {
        self.keys.of(request)
    }

    /// Whether a request of this command may have `items_count` items.
    pub(crate) fn accepts(&self, items_count: usize) -> bool {
        let needed = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { items_count >= needed } else { items_count == needed }
    }

    /// All categories for access control, derived as in Redis.
    pub(crate) fn categories(&self) -> BTreeSet<&'static str> {
        let of_family: &[&str] = match self.group {
            _ if !self.subcommands.is_empty() => &[],
            "generic" => &["keyspace"],
            "transactions" => &["transaction"],
            "string" => &["string"],
            "bitmap" => &["bitmap"],
            "connection" => &["connection"],
            "scripting" => &["scripting"],
            _ => &[],
        };
        let mut categories: BTreeSet<_> = self.categories.unwrap_or(of_family).iter().copied().collect();
        for flag in self.flags {
            match *flag {
                "write" => categories.insert("write"),
                "readonly" if self.group != "scripting" => categories.insert("read"),
                "admin" => categories.insert("admin") | categories.insert("dangerous"),
                "pubsub" => categories.insert("pubsub"),
                "blocking" => categories.insert("blocking"),
                _ => false,
            };
        }
        categories.insert(if self.flags.contains(&"fast") { "fast" } else { "slow" });
        categories
    }

    /// The subcommand of this name, in any case.
    pub(super) fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|sub| sub.own_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// The name without the container's.
    pub(crate) fn own_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }
}

/// The channels that a request subscribes to, and whether they are patterns.
pub(crate) fn subscribed<'a>(command: &Spec, request: &'a [Bytes]) -> (&'a [Bytes], bool) {
    match command.name {
        "subscribe" => (&request[1..], false),
        "psubscribe" => (&request[1..], true),
        _ => (&[], false),
    }
}

/// The categories of Redis, in its order. Some are empty here.
pub(crate) const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Whether there is such a category, in lower case.
pub(crate) fn is_category(name: &str) -> bool {
    CATEGORIES.contains(&name)
}
