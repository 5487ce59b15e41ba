//! A selector: some commands, with the keys, channels and databases that they may use.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_util::glob;

use super::commands::Commands;
use super::databases::Databases;
use super::text::RuleError;
use crate::command::spec::Catalog;

/// What a user may do with some commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(crate) commands: Commands,
    keys: Vec<KeyPattern>,
    channels: Vec<Bytes>,
    pub(super) databases: Databases,
}

/// Keys that may be read, written or both.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    reads: bool,
    writes: bool,
    pattern: Bytes,
}

/// How a request uses a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Use {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

impl KeyPattern {
    fn is_for(&self, used: Use) -> bool {
        (self.reads || !used.reads) && (self.writes || !used.writes)
    }

    fn is_for_all(&self) -> bool {
        self.reads && self.writes && &self.pattern[..] == b"*"
    }

    fn describe(&self) -> Vec<u8> {
        let mark: &[u8] = match (self.reads, self.writes) {
            (true, true) => b"~",
            (true, false) => b"%R~",
            _ => b"%W~",
        };
        [mark, &self.pattern].concat()
    }
}

impl Selector {
    /// Allows no command, key or channel. Databases are open until a rule restricts them.
    pub(crate) fn none() -> Selector {
        Selector { commands: Commands::new(false), keys: Vec::new(), channels: Vec::new(), databases: Databases::All }
    }

    /// Allows everything.
    pub(crate) fn all() -> Selector {
        let star = || Bytes::from_static(b"*");
        let keys = vec![KeyPattern { reads: true, writes: true, pattern: star() }];
        Selector { commands: Commands::new(true), keys, channels: vec![star()], databases: Databases::All }
    }

    pub(super) fn allows_any_command(&self) -> bool {
        self.commands.allow_any()
    }

    pub(super) fn allows_all(&self) -> bool {
        self.commands.allow_all() && Selector { commands: Commands::new(true), ..self.clone() } == Selector::all()
    }

    pub(super) fn allows_key(&self, key: &[u8], used: Use) -> bool {
        self.keys.iter().any(|allowed| allowed.is_for(used) && glob::matches(&allowed.pattern, key))
    }

    /// Whether all keys that begin with `prefix` may be used. A pattern must say so in plain words.
    pub(super) fn allows_prefix(&self, prefix: &[u8], used: Use) -> bool {
        self.keys.iter().filter(|allowed| allowed.is_for(used)).any(|allowed| {
            let plain = allowed.pattern.strip_suffix(b"*");
            plain.is_some_and(|plain| prefix.starts_with(plain) && !plain.iter().any(|byte| b"*?[\\".contains(byte)))
        })
    }

    /// A pattern of channels is allowed if it is one of the user's own, word for word.
    pub(super) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.channels.iter().any(|allowed| {
            &allowed[..] == b"*" || if is_pattern { allowed == channel } else { glob::matches(allowed, channel) }
        })
    }

    /// Applies a rule that is not about the user as a whole.
    pub(super) fn apply(&mut self, catalog: &Catalog, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" => self.keys = Selector::all().keys,
            b"resetkeys" => self.keys.clear(),
            b"allchannels" => self.channels = Selector::all().channels,
            b"resetchannels" => self.channels.clear(),
            b"allcommands" => self.commands = Commands::new(true),
            b"nocommands" => self.commands = Commands::new(false),
            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only(BTreeSet::new()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Databases::listed(list)?,
            _ => match rule {
                [b'~', pattern @ ..] => self.add_keys(true, true, pattern)?,
                [b'%', rest @ ..] => {
                    let mark = rest.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
                    let letters = rest[..mark].to_ascii_uppercase();
                    if letters.is_empty() || letters.iter().any(|letter| !b"RW".contains(letter)) {
                        return Err(RuleError::Syntax);
                    }
                    self.add_keys(letters.contains(&b'R'), letters.contains(&b'W'), &rest[mark + 1..])?;
                }
                [b'&', channel @ ..] => self.add_channels(channel)?,
                [b'+' | b'-', _, ..] => {
                    let rule = std::str::from_utf8(rule).map_err(|_| RuleError::Unknown)?;
                    self.commands.apply(catalog, rule)?;
                }
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn add_keys(&mut self, reads: bool, writes: bool, pattern: &[u8]) -> Result<(), RuleError> {
        if self.keys.iter().any(KeyPattern::is_for_all) {
            return if pattern == b"*" { Ok(()) } else { Err(RuleError::AfterAllKeys) };
        }
        match self.keys.iter_mut().find(|old| old.pattern == pattern) {
            Some(old) => (old.reads, old.writes) = (old.reads | reads, old.writes | writes),
            None => self.keys.push(KeyPattern { reads, writes, pattern: Bytes::copy_from_slice(pattern) }),
        }
        if self.keys.iter().any(KeyPattern::is_for_all) {
            self.keys.retain(KeyPattern::is_for_all);
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.channels.iter().any(|channel| &channel[..] == b"*") {
            return if pattern == b"*" { Ok(()) } else { Err(RuleError::AfterAllChannels) };
        }
        if pattern == b"*" {
            self.channels.clear();
        }
        if !self.channels.iter().any(|channel| &channel[..] == pattern) {
            self.channels.push(Bytes::copy_from_slice(pattern));
        }
        Ok(())
    }

    /// The patterns of keys as Redis shows them.
    pub(crate) fn describe_keys(&self) -> Vec<u8> {
        self.keys.iter().map(KeyPattern::describe).collect::<Vec<_>>().join(&b' ')
    }

    /// The patterns of channels as Redis shows them.
    pub(crate) fn describe_channels(&self) -> Vec<u8> {
        self.channels.iter().map(|channel| [b"&", &channel[..]].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// The rule for its databases; `None` if it allows all.
    pub(crate) fn describe_databases(&self) -> Option<String> {
        self.databases.describe()
    }

    /// The rules that make this selector.
    pub(super) fn describe(&self) -> Vec<u8> {
        let databases = self.describe_databases().unwrap_or_default().into_bytes();
        let mut parts =
            vec![self.describe_keys(), self.describe_channels(), databases, self.commands.describe().into_bytes()];
        if &parts[1][..] != b"&*" {
            parts.insert(1, b"resetchannels".to_vec());
        }
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}
