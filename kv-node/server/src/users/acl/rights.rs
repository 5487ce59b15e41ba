//! Whether a user may send a request.

use bytes::Bytes;
use kv_store::Space;

use super::selector::{Selector, Use};
use super::{User, Users};
use crate::command::spec::keys::{KeyFlags, Reach};
use crate::command::spec::{Spec, subscribed};

/// What a user may not do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// Run this command.
    Command(&'static str),
    /// Use this key.
    Key(Bytes),
    /// Use this channel.
    Channel(Bytes),
    /// Use the database of this number, or those that the command of this name uses.
    Database(Bytes),
}

impl Denied {
    /// The reply to this user, without its code.
    pub(crate) fn text(&self, user: &[u8]) -> String {
        match self {
            Denied::Command(_) => self.details(user),
            Denied::Key(_) => "No permissions to access a key".to_owned(),
            Denied::Channel(_) => "No permissions to access a channel".to_owned(),
            Denied::Database(_) => "No permissions to access database".to_owned(),
        }
    }

    /// The error that a script gets.
    pub(crate) fn text_in_script(&self, user: &[u8]) -> String {
        format!("ERR ACL failure in script: {}", self.text(user))
    }

    /// The reply of `ACL DRYRUN`, which names the key.
    pub(crate) fn details(&self, user: &[u8]) -> String {
        let action = match self {
            Denied::Command(name) => format!("run the '{name}' command"),
            Denied::Key(key) => format!("access the '{}' key", String::from_utf8_lossy(key)),
            Denied::Channel(channel) => format!("access the '{}' channel", String::from_utf8_lossy(channel)),
            Denied::Database(name) => format!("access database {}", String::from_utf8_lossy(name)),
        };
        format!("User {} has no permissions to {action}", String::from_utf8_lossy(user))
    }
}

impl Users {
    /// Whether a user may send this request, which is one of `command`, with this database
    /// selected. A removed user may do nothing.
    pub(crate) fn check(
        &self,
        user: &[u8],
        command: &'static Spec,
        request: &[Bytes],
        database: Space,
    ) -> Result<(), Denied> {
        self.get(user).map_or(Err(Denied::Command(command.name)), |user| user.check(command, request, database))
    }

    /// Whether a user may send this request, and with it use all keys of database 0 that have one
    /// of these prefixes. One selector must allow all of that.
    pub(crate) fn check_prefixes(
        &self,
        user: &[u8],
        command: &'static Spec,
        request: &[Bytes],
        prefixes: &[Bytes],
        used: Use,
    ) -> Result<(), Denied> {
        let mut nearest = Denied::Command(command.name);
        let selectors = self.get(user).into_iter().flat_map(|user| &user.selectors);
        for selector in selectors.filter(|selector| selector.check(command, request, Space::ZERO).is_ok()) {
            match prefixes.iter().find(|prefix| !selector.allows_prefix(prefix, used)) {
                None => return Ok(()),
                Some(prefix) => nearest = Denied::Key(prefix.clone()),
            }
        }
        Err(nearest)
    }
}

impl User {
    /// One selector must allow all of the request. Otherwise the error is of the selector that
    /// allows most of it.
    pub(crate) fn check(&self, command: &'static Spec, request: &[Bytes], database: Space) -> Result<(), Denied> {
        let mut nearest = Denied::Command(command.name);
        for selector in &self.selectors {
            match selector.check(command, request, database) {
                Ok(()) => return Ok(()),
                Err(Denied::Command(_)) => {}
                Err(denied) => nearest = denied,
            }
        }
        Err(nearest)
    }
}

impl Selector {
    fn check(&self, command: &'static Spec, request: &[Bytes], database: Space) -> Result<(), Denied> {
        if !self.commands.allow(command, request) {
            return Err(Denied::Command(command.name));
        }
        self.databases.check(command, request, database)?;
        // A request with a wrong number of keys is refused for that.
        for (key, flags) in command.keys_of(request).unwrap_or_default() {
            if !self.allows_key(key, key_use(command, flags, request)) {
                return Err(Denied::Key(key.clone()));
            }
        }
        if let Some(prefix) = read_prefix(command, request)
            && !self.allows_prefix(&prefix, Use { reads: true, writes: false })
        {
            return Err(Denied::Key(prefix));
        }
        let (channels, are_patterns) = subscribed(command, request);
        match channels.iter().find(|channel| !self.allows_channel(channel, are_patterns)) {
            Some(channel) => Err(Denied::Channel(channel.clone())),
            None => Ok(()),
        }
    }
}

/// What a request does with a key, by the flags of the command. Some commands only read or only
/// write with some options.
fn key_use(command: &Spec, flags: KeyFlags, request: &[Bytes]) -> Use {
    let flags = if let Reach::KeysAs(by_options) = command.reach { by_options(request) } else { flags };
    let writes = flags.intersects(KeyFlags::INSERT | KeyFlags::UPDATE | KeyFlags::DELETE);
    Use { reads: flags.contains(KeyFlags::ACCESS), writes }
}

/// The prefix of all keys whose values a request returns without naming them.
fn read_prefix(command: &Spec, request: &[Bytes]) -> Option<Bytes> {
    match command.reach {
        Reach::Prefix => request.get(1).cloned(),
        Reach::AllValues => Some(Bytes::new()),
        Reach::AllValuesIf(holds) => holds(request).then(Bytes::new),
        Reach::Databases | Reach::AllDatabases | Reach::KeysAndDatabases(_) => None,
        Reach::Keys | Reach::KeysAs(_) | Reach::Channel | Reach::Channels | Reach::Patterns => None,
    }
}
