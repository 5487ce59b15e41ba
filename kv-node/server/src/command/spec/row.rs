//! The description of one command.

use bytes::Bytes;

use super::keys::{KeyFlags, Keys, Reach};
use super::secrets::Secrets;
use super::{Argument, Category, CommandError, Flags, Group, Handling, Resuming};

/// One row of the table of commands. Rows are written with a handler of type `H`; those in the
/// [`Catalog`](super::Catalog) have none.
#[derive(Clone, Copy)]
pub struct Spec<H: 'static = ()> {
    /// Its place among all commands and subcommands. Rows leave it out.
    pub(crate) number: u16,
    /// In lower case; a subcommand is `container|name`.
    pub(crate) name: &'static str,
    /// Number of items of a request, including the name. If negative, the least number.
    pub(crate) arity: i32,
    /// As Redis names them.
    pub(crate) flags: Flags,
    /// What the flags of Redis do not say.
    pub(crate) handling: Handling,
    /// How the client of a proxy goes on, if that does not follow from the flags.
    pub(crate) resuming: Option<Resuming>,
    /// Which arguments are keys.
    pub keys: Keys,
    pub(crate) reach: Reach,
    /// Which arguments may be passwords.
    pub(crate) secrets: Secrets,
    /// Family, as Redis names it.
    pub group: Group,
    /// The categories for access control that do not follow from the flags; `None` if the family
    /// gives them.
    pub(crate) categories: Option<&'static [Category]>,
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
    /// Whether it may change the state. Scripts may.
    pub fn may_write(&self) -> bool {
        self.flags.contains(Flags::WRITE) || self.handling.contains(Handling::MAY_WRITE)
    }

    /// Whether it waits while memory is short: it may make the data larger, or is a script that may
    /// write.
    pub(crate) fn needs_room(&self) -> bool {
        let is_script = self.group == Group::Scripting && !self.keys.is_none();
        self.may_write() && (self.flags.contains(Flags::DENYOOM) || is_script)
    }

    /// The flags that clients see.
    pub(crate) fn shown_flags(&self) -> Flags {
        if self.handling.contains(Handling::HIDES_READONLY) { self.flags - Flags::READONLY } else { self.flags }
    }

    /// Whether it belongs to this category for access control, derived as in Redis.
    pub(crate) fn is_in(&self, category: Category) -> bool {
        let is_named = match self.categories {
            Some(named) => named.contains(&category),
            None => self.subcommands.is_empty() && self.group.category() == Some(category),
        };
        is_named
            || match category {
                Category::Write => self.flags.contains(Flags::WRITE),
                Category::Read => self.shown_flags().contains(Flags::READONLY) && self.group != Group::Scripting,
                Category::Admin | Category::Dangerous => self.flags.contains(Flags::ADMIN),
                Category::PubSub => self.flags.contains(Flags::PUBSUB),
                Category::Blocking => self.flags.contains(Flags::BLOCKING),
                Category::Fast => self.flags.contains(Flags::FAST),
                Category::Slow => !self.flags.contains(Flags::FAST),
                _ => false,
            }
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

    /// The subcommand of this name, in any case.
    pub(super) fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|sub| sub.own_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// The name without the container's.
    pub(crate) fn own_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }
}

/// The channels that a request names, and whether they are patterns.
pub(crate) fn subscribed<'a>(command: &Spec, request: &'a [Bytes]) -> (&'a [Bytes], bool) {
    match command.reach {
        Reach::Channel => (request.get(1..2).unwrap_or_default(), false),
        Reach::Channels => (&request[1..], false),
        Reach::Patterns => (&request[1..], true),
        _ => (&[], false),
    }
}
