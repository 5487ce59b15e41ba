//! Users as text: the rules of `ACL SETUSER`, and the form in which the store keeps them.
//!
//! ```text
//! 1
//! user ada 70 on #9f86d0... ~a:* resetchannels -@all +@read (~b:* resetchannels -@all +set)
//! user default 0 off resetchannels -@all
//! ```
//!
//! The first line is the version of this form. The others have a name, [`User::since`], and the
//! rules as `ACL LIST` shows them, so these are read by the same code as the arguments of `ACL
//! SETUSER`. Names and patterns have no spaces. No word of a selector ends with a parenthesis.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_node_util::hex::{hex, parse_hash};
use kv_store::Index;
use thiserror::Error;

use super::{Listed, Selector, User, Users, hash_of};
use crate::command::spec::Catalog;

const VERSION: &[u8] = b"1";

/// Why a rule is refused, in the words of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. \
         Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The provided database ID is out of range")]
    DatabaseOutOfRange,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    Hash,
}

/// Whether a text has bytes that separate words here.
pub fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}

/// Joins the words of each selector, such as `(~key` and `+get)`. An error has the word that begins
/// a selector without an end.
pub fn merge_selectors(words: &[Bytes]) -> Result<Vec<Bytes>, Bytes> {
    let mut merged = Vec::with_capacity(words.len());
    let mut open = None::<Vec<u8>>;
    for word in words {
        let whole = match open.take() {
            Some(begun) => [&begun[..], b" ", word].concat(),
            None if word.starts_with(b"(") => word.to_vec(),
            None => {
                merged.push(word.clone());
                continue;
            }
        };
        if word.ends_with(b")") {
            merged.push(Bytes::from(whole));
        } else {
            open = Some(whole);
        }
    }
    open.map_or(Ok(merged), |begun| Err(Bytes::from(begun)))
}

impl User {
    /// Applies one rule of `ACL SETUSER`.
    pub fn apply(&mut self, catalog: &Catalog, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"nopass" => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            b"reset" => *self = User { since: self.since, ..User::new() },
            b"clearselectors" => self.selectors.truncate(1),
            // Values have no inner structure that could be unsound.
            b"sanitize-payload" | b"skip-sanitize-payload" => {}
            _ => match rule {
                [b'>', password @ ..] => self.add_password(hash_of(password)),
                [b'<', password @ ..] => self.remove_password(&hash_of(password))?,
                [b'#', hash @ ..] => self.add_password(password_hash(hash)?),
                [b'!', hash @ ..] => self.remove_password(&password_hash(hash)?)?,
                [b'(', rules @ .., b')'] => self.add_selector(catalog, rules)?,
                _ if has_spaces(rule) => return Err(RuleError::Syntax),
                _ => self.selectors[0].apply(catalog, rule)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, hash: [u8; 32]) {
        if !self.has_password(&hash) {
            self.passwords.push(hash);
        }
        self.needs_no_password = false;
    }

    fn remove_password(&mut self, hash: &[u8; 32]) -> Result<(), RuleError> {
        let count = self.passwords.len();
        self.passwords.retain(|password| password != hash);
        if self.passwords.len() < count { Ok(()) } else { Err(RuleError::NoSuchPassword) }
    }

    fn add_selector(&mut self, catalog: &Catalog, rules: &[u8]) -> Result<(), RuleError> {
        let mut selector = Selector::none();
        for rule in rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()) {
            // The stored text could not tell such a parenthesis from the end of the selector.
            if has_spaces(rule) || rule.ends_with(b")") {
                return Err(RuleError::Syntax);
            }
            selector.apply(catalog, rule)?;
        }
        self.selectors.push(selector);
        Ok(())
    }

    /// The rules that make this user, as `ACL LIST` shows them.
    pub fn describe(&self) -> Vec<u8> {
        let mut parts = vec![if self.is_on { b"on".to_vec() } else { b"off".to_vec() }];
        parts.extend(self.needs_no_password.then(|| b"nopass".to_vec()));
        parts.extend(self.passwords.iter().map(|hash| format!("#{}", hex(hash)).into_bytes()));
        for (number, selector) in self.selectors.iter().enumerate() {
            let rules = selector.describe();
            parts.push(if number == 0 { rules } else { [b"(", &rules[..], b")"].concat() });
        }
        parts.join(&b' ')
    }
}

fn password_hash(text: &[u8]) -> Result<[u8; 32], RuleError> {
    let is_lower = !text.iter().any(u8::is_ascii_uppercase);
    parse_hash(text).filter(|_| is_lower).ok_or(RuleError::Hash)
}

impl Users {
    /// The text that the store keeps.
    pub fn encode(&self) -> Vec<u8> {
        let lines = self.all.iter().map(|(name, listed)| {
            &**listed.line.get_or_init(|| write_line(name, listed.user.since, &listed.user.describe()).into())
        });
        join(lines)
    }

    /// The users of such a text, which the entry `version` has set. `None` if a newer release has
    /// written it.
    pub fn decode(catalog: &Catalog, version: Index, text: &[u8]) -> Option<Users> {
        Users::none(version).decode_next(catalog, version, text)
    }

    /// The same, but it parses only the lines that these users do not have.
    pub(crate) fn decode_next(&self, catalog: &Catalog, version: Index, text: &[u8]) -> Option<Users> {
        let mut known = self.all.iter().peekable();
        let user = |line: &[u8]| {
            let (name, since, rules) = read_line(line)?;
            while known.next_if(|(other, _)| other[..] < *name).is_some() {}
            if let Some((name, same)) =
                known.next_if(|(_, other)| other.line.get().is_some_and(|other| **other == *line))
            {
                return Some((name.clone(), Arc::clone(same)));
            }
            let listed = Listed { user: User::described(catalog, since, rules)?, line: Box::<[u8]>::from(line).into() };
            Some((Bytes::copy_from_slice(name), Arc::new(listed)))
        };
        Some(Users { version, all: split(text)?.map(user).collect::<Option<_>>()? })
    }
}

/// The stored text by name: [`User::since`] and the rules, which are not interpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lines(pub(crate) BTreeMap<Bytes, (Index, Bytes)>);

impl Lines {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let lines: Vec<_> = self.0.iter().map(|(name, (since, rules))| write_line(name, *since, rules)).collect();
        join(lines.iter().map(Vec::as_slice))
    }

    /// `None` if a newer release has written it.
    pub(crate) fn decode(text: &[u8]) -> Option<Lines> {
        let user = |line| {
            let (name, since, rules) = read_line(line)?;
            Some((Bytes::copy_from_slice(name), (since, Bytes::copy_from_slice(rules))))
        };
        split(text)?.map(user).collect::<Option<_>>().map(Lines)
    }
}

fn join<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    std::iter::once(VERSION).chain(lines).collect::<Vec<_>>().join(&b'\n')
}

/// The lines of the users. `None` if a newer release has written them.
fn split(text: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let mut lines = text.split(|byte| *byte == b'\n');
    lines.next().filter(|version| *version == VERSION)?;
    Some(lines)
}

fn write_line(name: &[u8], since: Index, rules: &[u8]) -> Vec<u8> {
    [b"user ", name, format!(" {since} ").as_bytes(), rules].concat()
}

fn read_line(line: &[u8]) -> Option<(&[u8], Index, &[u8])> {
    let (name, rest) = split_once(line.strip_prefix(b"user ")?)?;
    let (since, rules) = split_once(rest)?;
    Some((name, Index::new(std::str::from_utf8(since).ok()?.parse().ok()?), rules))
}

fn split_once(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    Some((&line[..space], &line[space + 1..]))
}

impl User {
    /// The user of a text from [`User::describe`]. `None` if a newer release has written it.
    fn described(catalog: &Catalog, since: Index, rules: &[u8]) -> Option<User> {
        let rules: Vec<Bytes> = rules.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect();
        let mut user = User { since, ..User::new() };
        for rule in merge_selectors(&rules).ok()? {
            match user.apply(catalog, &rule) {
                // Another release may have commands that this one does not have.
                Ok(()) | Err(RuleError::Unknown) => {}
                // The pattern adds nothing.
                Err(RuleError::AfterAllKeys | RuleError::AfterAllChannels) => {}
                Err(_) => return None,
            }
        }
        Some(user)
    }
}
