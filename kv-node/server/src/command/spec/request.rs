//! A request whose command has been looked up.

use bytes::Bytes;
use kv_store::limits::KEY_BYTES_MAX;

use super::secrets::REDACTED;
use super::{Catalog, CommandError, Flags, Handling, Spec, quote};

/// A request with its command. [`Catalog::resolve`] makes it.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The command or subcommand; `None` if there is no such.
    pub(crate) command: Option<&'static Spec>,
    /// All items, beginning with the name.
    pub(crate) args: &'a [Bytes],
    /// The command that the first item names.
    named: Option<&'static Spec>,
}

/// A request with its command, which owns its items.
pub(crate) struct OwnedRequest {
    args: Vec<Bytes>,
    command: Option<&'static Spec>,
    named: Option<&'static Spec>,
}

impl OwnedRequest {
    pub(crate) fn new(catalog: &Catalog, args: Vec<Bytes>) -> OwnedRequest {
        let Request { command, named, .. } = catalog.resolve(&args);
        OwnedRequest { args, command, named }
    }

    pub(crate) fn get(&self) -> Request<'_> {
        Request { command: self.command, args: &self.args, named: self.named }
    }
}

impl<'a> Request<'a> {
    pub(super) fn new(named: Option<&'static Spec>, args: &'a [Bytes]) -> Request<'a> {
        let command = named.and_then(|named| match args.get(1) {
            Some(name) if !named.subcommands.is_empty() => named.subcommand(name),
            _ => Some(named),
        });
        Request { command, args, named }
    }

    /// The command, or the error for a client that has sent an unknown one.
    pub fn known(self) -> Result<&'static Spec, CommandError> {
        self.command.ok_or_else(|| match self.named {
            None => CommandError::unknown(self.args),
            Some(container) => CommandError::UnknownSubcommand {
                name: quote(&self.args[1], 128),
                container: container.name.to_ascii_uppercase(),
            },
        })
    }

    /// Whether the command is known, and has this flag.
    pub(crate) fn has_flag(self, flag: Flags) -> bool {
        self.command.is_some_and(|command| command.flags.contains(flag))
    }

    /// Whether the command is known, and is treated in this way.
    pub(crate) fn has_handling(self, handling: Handling) -> bool {
        self.command.is_some_and(|command| command.handling.contains(handling))
    }

    /// Whether the item at this position may be a password. Any part of an unknown command may
    /// be one, even its name.
    pub(crate) fn is_secret(self, at: usize) -> bool {
        match self.command {
            Some(command) => (command.secrets)(self.args, at),
            None => at >= usize::from(self.named.is_some()),
        }
    }

    /// The items as a log may show them.
    pub(crate) fn redacted(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.args.iter().enumerate().map(move |(at, item)| if self.is_secret(at) { REDACTED } else { &item[..] })
    }

    /// The same as [`keys`](Request::keys) without an allocation, if the command always has one
    /// key, and that can exist.
    pub(crate) fn only_key(self) -> Option<&'a Bytes> {
        self.args.get(self.command?.keys.only_place()?).filter(|key| key.len() <= KEY_BYTES_MAX)
    }

    /// The keys that can exist; `None` if the command uses keys that it does not name.
    pub fn keys(self) -> Option<Vec<Bytes>> {
        let command = self.command?;
        if command.keys.is_none() && command.flags.intersects(Flags::READONLY | Flags::WRITE) {
            return None;
        }
        let keys = command.keys.of(self.args).ok()?;
        Some(keys.into_iter().map(|(key, _)| key).filter(|key| key.len() <= KEY_BYTES_MAX).cloned().collect())
    }
}
