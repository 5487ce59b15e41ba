//! Users beside a backup. They have a file of their own, in the format of `ACL LIST`, so that a
//! backup can be handed on without the hashes of passwords.

use std::collections::BTreeMap;
use std::path::Path;

use kv_node_resp::Frame;
use kv_server::auth::users::{DEFAULT_USER, User, Users, merge_selectors};
use kv_server::command::catalog;
use kv_store::Index;

use crate::cli::acl_text::{require_plain_spaces, require_space_after_passwords};
use crate::cli::redis_files::{Line, read_lines};
use crate::cli::remote::client::{Client, ClientError};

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
pub(super) fn are_open(users: &[u8]) -> bool {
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
