//! Imports ACL users: from Redis, from its `users.acl`, or from a `redis.conf`.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use kv_server::unstable::auth::users::{DEFAULT_USER, restricts_databases};

use super::error::{Error, code_of};
use super::source::{Source, field};
use super::target::Target;
use super::{ImportArgs, shown};
use crate::cli::redis_files::rules::{Context, Declared};
use crate::cli::redis_files::users::RedisUsers;
use crate::cli::redis_files::{read_lines, split_lines};
use crate::cli::remote::client::ClientError;
use crate::cli::restore::users::fetch;
use crate::cli::{print_error, print_line};

/// The rules that take all permissions from a user, and leave its passwords.
const NO_PERMISSIONS: [&str; 4] = ["resetkeys", "resetchannels", "nocommands", "clearselectors"];

/// The rules of each user that the cluster has before the import.
type Existing = BTreeMap<Bytes, Vec<Bytes>>;

/// The arguments of an `ACL SETUSER`.
struct Change {
    name: Bytes,
    rules: Vec<Bytes>,
}

impl Change {
    fn replace(name: &Bytes, rules: &[Bytes]) -> Change {
        Change { name: name.clone(), rules: [&["reset".into()], rules].concat() }
    }

    /// Gives `default` these rules in the place of its `present` ones, both as `ACL LIST` shows
    /// them. A node with a password file refuses `reset`, because it cannot revoke that password.
    fn replace_default(rules: &[Bytes], present: Option<&Vec<Bytes>>) -> Change {
        let name = Bytes::from(DEFAULT_USER);
        // A node with such a file never shows `nopass`.
        let Some(present) = present.filter(|present| !present.contains(&"nopass".into())) else {
            return Change::replace(&name, rules);
        };

        let mut all = Vec::from(NO_PERMISSIONS.map(Bytes::from));
        if present.iter().any(|rule| restricts_databases(rule)) {
            all.push("alldbs".into());
        }
        let old_hashes = present.iter().filter(|rule| !rules.contains(rule)).filter_map(|rule| rule.strip_prefix(b"#"));
        all.extend(old_hashes.map(|hash| Bytes::from([b"!", hash].concat())));
        all.extend_from_slice(rules);
        Change { name, rules: all }
    }

    fn request(&self) -> Vec<Bytes> {
        [&["ACL".into(), "SETUSER".into(), self.name.clone()], &self.rules[..]].concat()
    }
}

pub(super) fn run(
    args: &ImportArgs,
    source: impl FnOnce() -> Result<Source, Error>,
    mut target: Option<Target>,
) -> Result<(), Error> {
    let users = match &args.file {
        Some(path) => read_file(path)
            .map_err(|error| Error::Fatal(format!("{}: {error}; nothing was written", path.display())))?,
        None => read_server(&source()?)?,
    };
    report_unsupported(&users, args.skip_unsupported)?;

    let existing = target.as_mut().map(existing_users).transpose()?.flatten();
    let named = users.declared.iter().filter(|declared| declared.name != DEFAULT_USER);
    let mut changes: Vec<Change> = named.map(|declared| Change::replace(&declared.name, &declared.rules)).collect();
    changes.extend(change_of_default(&users, existing.as_ref()));
    let Some(mut target) = target.filter(|_| !args.dry_run) else {
        print_line(format_args!("found {} users; nothing was written", changes.len()));
        return Ok(());
    };

    // A change to the importer's own user may end its connection.
    changes.sort_by_key(|change| change.name == args.access.user().as_bytes());
    apply(&mut target, &changes, existing.as_ref())?;
    print_line(format_args!("imported {} users", changes.len()));
    Ok(())
}

fn read_file(path: &Path) -> Result<RedisUsers, String> {
    let lines = read_lines(if path == Path::new("-") { Path::new("/dev/stdin") } else { path })?;
    let users = RedisUsers::of_file(lines, path)?;
    if users.declared.is_empty() && users.requirepass.is_none() && users.context.denials.is_empty() {
        return Err("no line begins with `user NAME`".to_owned());
    }
    Ok(users)
}

fn read_server(source: &Source) -> Result<RedisUsers, Error> {
    let (_, mut client) = source.find()?;
    let lines = split_lines(&fetch(&mut client)?);

    // Redis 6.0 has no permissions for channels, so its users have all.
    let version = field(&mut client, "server", "redis_version")?;
    let has_all_channels = version.is_some_and(|version| version.starts_with("6.0."));
    RedisUsers::of_acl(&lines, Context { is_from_server: true, has_all_channels, denials: Vec::new() })
        .map_err(|error| Error::Fatal(format!("ACL LIST: {error}; nothing was written")))
}

fn report_unsupported(users: &RedisUsers, may_skip: bool) -> Result<(), Error> {
    for Declared { place, name, unsupported, .. } in &users.declared {
        let name = shown(name);
        for rule in unsupported.iter().map(|rule| shown(rule)) {
            print_line(format_args!(
                "does not fit: user {name}: the permission {rule} is for unknown commands ({place})"
            ));
        }
    }
    if !may_skip && users.declared.iter().any(|declared| !declared.unsupported.is_empty()) {
        return Err(Error::fatal("nothing was written. --skip-unsupported leaves these out"));
    }
    Ok(())
}

/// `None` if the importer's user may not list them.
fn existing_users(target: &mut Target) -> Result<Option<Existing>, Error> {
    let text = target.retry(|client| match fetch(client) {
        Err(ClientError::Refused { text, .. }) if code_of(&text) == "NOPERM" => Ok(None),
        text => Ok(Some(text?)),
    })?;
    let user = |line: &[u8]| {
        let mut words = words_of(line).skip(1);
        Some((words.next()?, words.collect()))
    };
    Ok(text.map(|text| text.split(|byte| *byte == b'\n').filter_map(user).collect()))
}

fn words_of(line: &[u8]) -> impl Iterator<Item = Bytes> {
    line.split(|byte| *byte == b' ').map(Bytes::copy_from_slice)
}

/// Every cluster has the user `default`. It takes on the restrictions that it has in Redis, but
/// never loses the need for a password.
fn change_of_default(users: &RedisUsers, existing: Option<&Existing>) -> Option<Change> {
    let in_cluster = existing.and_then(|existing| existing.get(DEFAULT_USER));
    let mut rules = Vec::new();
    match users.default_user() {
        Some(Declared { user, .. }) if !user.is_on || !user.needs_no_password => {
            // A user that is off has no use for `nopass`.
            let rules: Vec<Bytes> = words_of(&user.describe()).filter(|rule| rule != "nopass").collect();
            return Some(Change::replace_default(&rules, in_cluster));
        }
        Some(default) if default.user.is_unrestricted() => print_error(
            "the user \"default\" is left as it is: it needs no password in Redis, which would open the cluster",
        ),
        Some(default) => {
            print_error("the user \"default\" needs no password in Redis, so only its permissions are imported");
            rules.extend(NO_PERMISSIONS.map(Bytes::from));
            rules.extend(default.permissions());
        }
        None => {
            let denials = &users.context.denials;
            // With renamed commands, `config check` keeps `requirepass` out of the password file.
            let needs_password = !denials.is_empty() || in_cluster.is_none_or(|rules| rules.contains(&"nopass".into()));
            if needs_password && let Some(password) = &users.requirepass {
                rules.push([b">", &password[..]].concat().into());
            }
            rules.extend_from_slice(denials);
        }
    }
    if rules.is_empty() { None } else { Some(Change { name: DEFAULT_USER.into(), rules }) }
}

/// No transaction can hold `ACL SETUSER`. So if the cluster refuses a change, the earlier ones are
/// undone.
fn apply(target: &mut Target, changes: &[Change], existing: Option<&Existing>) -> Result<(), Error> {
    for (count, change) in changes.iter().enumerate() {
        let incomplete = |error: Error| {
            Error::Fatal(format!(
                "{error}. The import is incomplete: it stopped after {count} of {} users",
                changes.len()
            ))
        };
        let reply = target.retry(|client| match client.call(&change.request()).map_err(Error::from) {
            Err(error @ Error::Temporary(_)) => Err(error),
            reply => Ok(reply),
        });
        let Err(refusal) = reply.map_err(incomplete)? else { continue };

        let refusal = format!("cannot import the user {}: {refusal}", shown(&change.name));
        return Err(match undo(target, &changes[..count], existing) {
            Ok(()) => Error::Fatal(format!("{refusal}. All users are as they were before the import")),
            Err(error) => incomplete(Error::Fatal(format!("{refusal}. Cannot undo the earlier changes: {error}"))),
        });
    }
    Ok(())
}

fn undo(target: &mut Target, applied: &[Change], existing: Option<&Existing>) -> Result<(), Error> {
    for Change { name, .. } in applied.iter().rev() {
        let request = match existing.ok_or_else(|| Error::fatal("that needs the permission for ACL LIST"))?.get(name) {
            Some(rules) if name == DEFAULT_USER => {
                let now = existing_users(target)?.unwrap_or_default();
                Change::replace_default(rules, now.get(name)).request()
            }
            Some(rules) => Change::replace(name, rules).request(),
            None => vec!["ACL".into(), "DELUSER".into(), name.clone()],
        };
        target.retry(|client| Ok(client.call(&request)?))?;
    }
    Ok(())
}
