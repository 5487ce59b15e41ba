//! Imports ACL users: from Redis, from its `users.acl`, or from the `user` lines of a `redis.conf`.

use std::path::Path;

use bytes::Bytes;
use kv_server::auth::users::{DEFAULT_USER, User, merge_selectors, restricts_databases};
use kv_server::command::catalog;

use super::error::Error;
use super::source::{Source, field};
use super::target::Target;
use super::{ImportArgs, shown};
use crate::cli::restore::users::fetch;
use crate::cli::{acl_text, print_error, print_line};

/// A user as `ACL SETUSER` takes it.
#[derive(Debug, PartialEq, Eq)]
struct Imported {
    name: Bytes,
    rules: Vec<Bytes>,
}

pub(super) fn run(
    args: &ImportArgs,
    source: impl FnOnce() -> Result<Source, Error>,
    target: Option<Target>,
) -> Result<(), Error> {
    let text = match &args.file {
        Some(path) => read_file(path)?,
        None => read_server(&source()?)?,
    };
    let mut unfit = Vec::new();
    let mut users = parse(&text, &mut unfit).map_err(|error| Error::Fatal(format!("{error}; nothing was written")))?;
    unfit.iter().for_each(|what| print_line(format_args!("does not fit: {what}")));
    if !unfit.is_empty() && !args.skip_unsupported {
        return Err(Error::fatal("nothing was written. --skip-unsupported leaves these out"));
    }
    let Some(mut target) = target.filter(|_| !args.dry_run) else {
        print_line(format_args!("found {} users; nothing was written", users.len()));
        return Ok(());
    };
    // A change to the importer's own user may end its connection.
    users.sort_by_key(|user| user.name == args.access.user().as_bytes());
    for Imported { name, rules } in &users {
        let request = [&["ACL".into(), "SETUSER".into(), name.clone(), "reset".into()], &rules[..]].concat();
        target.retry(|client| Ok(client.call(&request)?))?;
    }
    print_line(format_args!("imported {} users", users.len()));
    Ok(())
}

fn read_file(path: &Path) -> Result<Vec<u8>, Error> {
    let in_file = |error: &dyn std::fmt::Display| Error::Fatal(format!("{}: {error}", path.display()));
    let bytes = if path == Path::new("-") { std::fs::read("/dev/stdin") } else { std::fs::read(path) };
    let text = kv_wal::text::decode(&bytes.map_err(|error| in_file(&error))?).map_err(|error| in_file(&error))?;
    check_characters(&text).map_err(|error| in_file(&format_args!("{error}; nothing was written")))?;
    Ok(text)
}

/// Refuses characters that could hide a user, or join two of its words. Only the user can tell
/// whether such a space is meant as a part of a password or pattern.
fn check_characters(text: &[u8]) -> Result<(), String> {
    for (line, number) in text.split(|byte| *byte == b'\n').zip(1..) {
        // The line may be another directive of a `redis.conf`, or a comment.
        if acl_text::may_have_user(line) {
            acl_text::require_plain_spaces(line, number)?;
        }
    }
    Ok(())
}

fn read_server(source: &Source) -> Result<Vec<u8>, Error> {
    let (_, mut client) = source.find()?;
    let text = fetch(&mut client)?;
    // Redis 6.0 has no permissions for channels, so its users have all.
    if field(&mut client, "server", "redis_version")?.is_some_and(|version| version.starts_with("6.0.")) {
        return Ok(text.split(|byte| *byte == b'\n').flat_map(|line| [line, b" allchannels\n"].concat()).collect());
    }
    Ok(text)
}

/// Adds to `unfit` the permissions that it leaves out. Its errors repeat no rule, which may be a
/// password.
fn parse(text: &[u8], unfit: &mut Vec<String>) -> Result<Vec<Imported>, String> {
    let mut users = Vec::new();
    let mut has_any = false;
    for (line, number) in text.split(|byte| *byte == b'\n').zip(1..) {
        let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let words: Vec<Bytes> = words.map(|word| Bytes::copy_from_slice(unquoted(word))).collect();
        let [first, name, rules @ ..] = &words[..] else { continue };
        if !first.eq_ignore_ascii_case(b"user") {
            continue;
        }
        has_any = true;
        // Valkey lists `alldbs` for every other user, which earlier releases do not accept.
        let has_databases = rules.iter().any(|rule| restricts_databases(bare(rule).1));
        let is_unknown = |rule: &[u8]| User::new().apply(catalog(), rule).is_err();
        let mut kept = Vec::new();
        for rule in rules {
            let (opening, inner, closing) = bare(rule);
            let is_redundant = inner == b"alldbs" && !has_databases;
            if !is_redundant && (!matches!(inner.first(), Some(b'+' | b'-')) || !is_unknown(inner)) {
                kept.push(rule.clone());
                continue;
            }
            if inner[0] == b'+' {
                unfit.push(format!("user {}: the permission {} is for unknown commands", shown(name), shown(inner)));
            }
            kept.extend(Some([opening, closing].concat()).filter(|rest| !rest.is_empty()).map(Bytes::from));
        }
        let rules = merge_selectors(&kept).map_err(|_| format!("line {number} has an unmatched parenthesis"))?;
        let mut user = User::new();
        for (rule, place) in rules.iter().zip(1..) {
            user.apply(catalog(), rule).map_err(|error| format!("line {number}, rule {place}: {error}"))?;
        }
        if name == DEFAULT_USER && user.is_on && user.needs_no_password {
            print_error(
                "the user \"default\" is left as it is: it needs no password in Redis, which would open the cluster",
            );
        } else {
            users.push(Imported {
                name: name.clone(),
                rules: rules.iter().map(|rule| Bytes::copy_from_slice(rule)).collect(),
            });
        }
    }
    if has_any { Ok(users) } else { Err("no line begins with `user NAME`".to_owned()) }
}

/// A rule between the parentheses of a selector that may be next to it.
fn bare(rule: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let (opening, rest) = rule.split_at(rule.starts_with(b"(").into());
    let (inner, closing) = rest.split_at(rest.len() - usize::from(rest.ends_with(b")")));
    (opening, inner, closing)
}

/// `CONFIG REWRITE` and people put quotes around some words of a `redis.conf`.
fn unquoted(word: &[u8]) -> &[u8] {
    match word {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        _ => word,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusual_space_is_named_wherever_it_could_change_a_user() {
        for space in ['\u{a0}', '\u{202f}', '\u{3000}', '\u{200b}', '\u{feff}', '\u{2028}', '\u{b}'] {
            for line in ["user_b on", "_user b on", "user b_on", "user b on >secret_+get", "user b on_"] {
                let text = format!("user a on\n{}\n", line.replace('_', &space.to_string()));
                let error = check_characters(text.as_bytes()).unwrap_err();
                let is_named = error.starts_with("line 2 ") && error.contains(&format!("U+{:04X}", u32::from(space)));
                assert!(is_named && !error.contains("secret"), "{error}");
            }
        }
        for hiding in [&b"user\xa0b on"[..], "# first\u{2028}user b on".as_bytes(), "us\u{ad}er b on".as_bytes()] {
            assert!(check_characters(hiding).is_err(), "{}", hiding.escape_ascii());
        }
        let harmless = "#\u{a0}user b\n\u{a0}\ndir /a\u{a0}b\nuser\tzo\u{eb} on >voil\u{e0}\n";
        assert_eq!(check_characters(harmless.as_bytes()), Ok(()));
    }

    #[test]
    fn rules_for_unknown_commands_are_left_out() {
        let text = b"port 1\nuser default on nopass +@all\nUSER ada on \">pw\" +get +my.get -my.set (~a +set +@mine)\n";
        let mut unfit = Vec::new();
        let [ada] = &parse(text, &mut unfit).unwrap()[..] else { panic!("one user") };
        assert_eq!(ada.rules, ["on", ">pw", "+get", "(~a +set )"]);
        assert!(unfit.len() == 2 && unfit[0].contains("+my.get") && unfit[1].contains("+@mine"), "{unfit:?}");
        assert_eq!(parse(b"user a on secret", &mut unfit).unwrap_err().find("secret"), None);
        let users = parse(b"user a db=1 (alldbs +get)\nuser b on alldbs", &mut unfit).unwrap();
        assert_eq!([&users[0].rules[..], &users[1].rules].concat(), ["db=1", "(alldbs +get)", "on"]);
        assert!(parse(b"REDIS0011", &mut unfit).is_err());
    }
}
