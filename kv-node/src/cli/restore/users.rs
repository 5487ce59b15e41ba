//! The users of a restored cluster: the saved ones, those of a file in the format of `ACL LIST`, or
//! none.

use std::collections::BTreeMap;
use std::path::Path;

use kv_node_resp::Frame;
use kv_server::unstable::auth::users::{DEFAULT_USER, SETTING, User, Users, merge_selectors};
use kv_server::unstable::command::catalog;
use kv_store::{Index, ReadView};

use crate::cli::acl_text::{require_plain_spaces, require_space_after_passwords};
use crate::cli::backup::SavedUsers;
use crate::cli::redis_files::{Line, read_lines};
use crate::cli::remote::client::{Client, ClientError};

const MISSING: &str = "the backup has no users, because it was taken with --with-users=no, by a release before 0.1.7, \
     or by another program. If its cluster had users or passwords, the new one would lack them. Add --users-from with \
     the file of kv-node backup --users-to, or restore without users with --with-users=no";
const OPEN: &str = "the restored user default needs no password: start every node with --password-file, or any \
     client that protected mode admits has its permissions";
const LEFT_OUT: &str = "no users were restored, so the user default has all permissions and needs no password: \
     start every node with --password-file, or any client that protected mode admits has full access";
const LEFT_OUT_WITH_FILE: &str = "no users were restored, so the user default has all permissions with the password \
     of the password file, even if it was turned off";

/// The users with which a new cluster begins.
pub(super) enum Chosen {
    /// As the store keeps them.
    These(Vec<u8>),
    /// The old cluster had none either.
    NoneDefined,
    LeftOut,
}

/// `of_file` are the users of `--users-from`, and `saved` describes those in `state`.
pub(super) fn choose(
    of_file: Option<Vec<u8>>,
    with_users: bool,
    state: &ReadView,
    saved: SavedUsers,
) -> Result<Chosen, &'static str> {
    if let Some(users) = of_file {
        return Ok(Chosen::These(users));
    }
    match (saved, with_users) {
        (SavedUsers::NoneDefined, _) => Ok(Chosen::NoneDefined),
        (SavedUsers::Included | SavedUsers::Missing, false) => Ok(Chosen::LeftOut),
        (SavedUsers::Included, true) => Ok(Chosen::These(state.setting(SETTING).expect("it has users").to_vec())),
        // A wrong guess would remove passwords.
        (SavedUsers::Missing, true) => Err(MISSING),
    }
}

impl Chosen {
    pub(super) fn summary(&self) -> SavedUsers {
        match self {
            Chosen::These(_) => SavedUsers::Included,
            Chosen::NoneDefined => SavedUsers::NoneDefined,
            Chosen::LeftOut => SavedUsers::Missing,
        }
    }

    /// How the new cluster may be more open than the old one.
    pub(super) fn warning(&self, has_password_file: bool) -> Option<&'static str> {
        match self {
            Chosen::These(users) if are_open(users) && !has_password_file => Some(OPEN),
            Chosen::These(_) | Chosen::NoneDefined => None,
            Chosen::LeftOut if has_password_file => Some(LEFT_OUT_WITH_FILE),
            Chosen::LeftOut => Some(LEFT_OUT),
        }
    }
}

/// The users of a running cluster, as the contents of their file.
pub(in crate::cli) fn fetch(client: &mut Client) -> Result<Vec<u8>, ClientError> {
    let line = |line: Frame| if let Frame::Bulk(line) = line { Some([&line[..], b"\n"].concat()) } else { None };
    let lines: Option<Vec<Vec<u8>>> = match client.call(&["ACL", "LIST"])? {
        Frame::Array(lines) => lines.into_iter().map(line).collect(),
        _ => None,
    };
    lines.map(|lines| lines.concat()).ok_or_else(|| client.nonsense("expected a list of users"))
}

/// Reads a file of users. Returns them as the store keeps them.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let lines = read_lines(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    parse(&lines).map(|users| users.encode()).map_err(|error| format!("{}: {error}", path.display()))
}

fn parse(lines: &[Line]) -> Result<Users, String> {
    let mut users = Users::initial(Index::ZERO);
    let mut places = BTreeMap::new();
    for line @ Line { place, text } in lines {
        let words = line.plain_words();
        // A backup's own lines have this form. Their names and patterns may have any character.
        if !words.get(2).is_some_and(|state| state == "on" || state == "off") || words[0] != "user" {
            require_plain_spaces(text, place)?;
        }
        let (name, rules) = match &words[..] {
            [] => continue,
            [first, name, rules @ ..] if first == "user" => (name, rules),
            _ => return Err(format!("{place} does not begin with `user NAME`")),
        };
        if let Some(first) = places.insert(name.clone(), place) {
            return Err(format!("{place} repeats the user of {first}. Put all its rules on one line"));
        }
        require_space_after_passwords(text, place)?;

        let mut user = User::new();
        for rule in merge_selectors(rules).map_err(|_| format!("{place} has an unmatched parenthesis"))? {
            if let Err(error) = user.apply(catalog(), &rule) {
                require_plain_spaces(text, place)?;
                return Err(format!("{place}: {error}"));
            }
        }
        *users.entry(name) = user;
    }
    if places.is_empty() { Err("the file has no users".to_owned()) } else { Ok(users) }
}

/// Whether these users, as the store keeps them, let in clients that have no password. A password
/// file is no part of them.
fn are_open(users: &[u8]) -> bool {
    let users = Users::decode(catalog(), Index::ZERO, users);
    users.is_some_and(|users| users.get(DEFAULT_USER).is_some_and(|user| user.is_on && user.needs_no_password))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::redis_files::split_lines;

    fn parse(file: &[u8]) -> Result<Users, String> {
        super::parse(&split_lines(file))
    }

    #[test]
    fn a_default_user_without_a_password_is_noticed() {
        for (file, expected) in
            [("user default on nopass +@all", true), ("user default on >a +@all", false), ("user default off", false)]
        {
            assert_eq!(are_open(&parse(file.as_bytes()).unwrap().encode()), expected, "{file}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        assert!(parse(b"user a on nopass ~a:* +get (~b:* +set)\r\n\r\n").unwrap().get(b"a").unwrap().is_on);
        for (file, expected) in [
            ("\n", "the file has no users"),
            ("user a on\nKVBACKUP", "line 2 does not begin"),
            ("user a\u{a0}on >b", "line 1 has a no-break space"),
            ("user a on +get\u{a0}+set", "line 1 has a no-break space"),
            ("user a (+get", "line 1 has an unmatched"),
            ("user a +nonsense", "line 1: "),
        ] {
            assert!(parse(file.as_bytes()).unwrap_err().starts_with(expected), "{file}");
        }
    }
}
