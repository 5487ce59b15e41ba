//! Collects the users of a Redis from its `redis.conf`, its ACL file, or its reply to `ACL LIST`.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use kv_node_resp::split_words;
use kv_node_util::hex::parse_hash;
use kv_server::unstable::auth::users::{DEFAULT_USER, has_command};
use kv_server::unstable::command::catalog;

use super::conf::{Directive, RedisConf, directive_of};
use super::rules::{Context, Declared, may_be_command};
use super::{Line, Place, read_named_file};
use crate::cli::acl_text::{check_characters, require_plain_spaces, require_space_after_passwords};

#[derive(Default)]
pub(in crate::cli) struct RedisUsers {
    pub(in crate::cli) declared: Vec<Declared>,
    pub(in crate::cli) context: Context,
    /// The value of `requirepass`, whether or not it is in force.
    pub(in crate::cli) requirepass: Option<Bytes>,
    /// The lines of the ACL file that `aclfile` names.
    aclfile: Option<Vec<Line>>,
}

impl RedisUsers {
    /// The users in the lines of the file at `path`, which is an ACL file or a `redis.conf`.
    pub(in crate::cli) fn of_file(lines: Vec<Line>, path: &Path) -> Result<RedisUsers, String> {
        if !has_conf_syntax(&lines, path) {
            check_characters(&lines)?;
            return RedisUsers::of_acl(&lines, Context::default());
        }

        let conf = RedisConf::parse(lines, path);
        check_characters(&conf.lines)?;
        let users = RedisUsers::of_conf(&conf)?;
        check_characters(users.aclfile.as_deref().unwrap_or_default())?;
        Ok(users)
    }

    pub(in crate::cli) fn of_acl(lines: &[Line], context: Context) -> Result<RedisUsers, String> {
        let mut users = RedisUsers { context, ..RedisUsers::default() };
        users.add_acl(lines)?;
        Ok(users)
    }

    /// Fails if Redis would refuse any line of the configuration. The error may have several lines.
    pub(in crate::cli) fn of_conf(conf: &RedisConf) -> Result<RedisUsers, String> {
        if !conf.errors.is_empty() {
            return Err(conf.errors.join("\n"));
        }
        let has_all_channels = conf.is("acl-pubsub-default", "allchannels");
        let context = Context { is_from_server: false, has_all_channels, denials: deny_renamed_commands(conf)? };
        let requirepass = conf.last("requirepass").map(|found| found.words[0].clone()).filter(|word| !word.is_empty());
        let mut users = RedisUsers { context, requirepass, ..RedisUsers::default() };

        for Directive { place, words, .. } in conf.all("user") {
            users.add(place, &words[0], &words[1..])?;
        }
        if let (Some(Directive { place, .. }), Some(path)) = (conf.last("aclfile"), conf.path("aclfile")) {
            if let Some(first) = users.declared.first() {
                return Err(format!("{place}: aclfile cannot be combined with the user in {}", first.place));
            }
            let lines = read_named_file(&path).map_err(|error| format!("{place}: {error}"))?;
            users.add_acl(&lines)?;
            users.aclfile = Some(lines);
        }
        Ok(users)
    }

    /// The user `default`, if a line declares it.
    pub(in crate::cli) fn default_user(&self) -> Option<&Declared> {
        self.declared.iter().find(|declared| declared.name == DEFAULT_USER)
    }

    /// Whether `default` has the flag `nopass`. A line for that user overrides `requirepass`, and
    /// so does any ACL file.
    pub(in crate::cli) fn default_has_no_password(&self) -> bool {
        match self.default_user() {
            Some(default) => default.user.needs_no_password,
            None => self.requirepass.is_none() || self.aclfile.is_some(),
        }
    }

    fn add_acl(&mut self, lines: &[Line]) -> Result<(), String> {
        for line @ Line { place, text } in lines {
            match &line.plain_words()[..] {
                [] => {}
                // A line that was wrapped before the hash of a password only looks like a comment.
                [first, ..] if first.strip_prefix(b"#").is_some_and(|rest| !is_hash(rest)) => {}
                [first, name, rules @ ..] if first.eq_ignore_ascii_case(b"user") => {
                    require_space_after_passwords(text, place)?;
                    self.add(place, name, rules)?;
                }
                _ => {
                    require_plain_spaces(text, place)?;
                    return Err(format!(
                        "{place} does not begin with `user NAME`. If it continues the line above, join the two"
                    ));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, place: &Place, name: &Bytes, rules: &[Bytes]) -> Result<(), String> {
        if let Some(first) = self.declared.iter().find(|declared| declared.name == name) {
            return Err(format!("{place} repeats the user of {}. Put all its rules on one line", first.place));
        }
        self.declared.push(Declared::parse(place, name, rules, &self.context)?);
        Ok(())
    }
}

fn is_hash(text: &[u8]) -> bool {
    let hash: Option<[u8; 32]> = parse_hash(text);
    hash.is_some()
}

/// Quotes group words in a `redis.conf`, and are ordinary characters in an ACL file. If a file has
/// only users and is valid as both, its name decides.
pub(in crate::cli) fn has_conf_syntax(lines: &[Line], path: &Path) -> bool {
    let lines = || lines.iter().filter(|line| !line.is_blank_or_comment());
    let has_extension = |extension: &str| path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension));
    // In an ACL file, the name of a user may begin with a quote, but a rule may not.
    let first_word = if has_extension("acl") { 2 } else { 0 };
    let has_quoted_word =
        |line: &Line| line.plain_words().iter().skip(first_word).any(|word| matches!(word[0], b'"' | b'\''));

    lines().any(|line| directive_of(line).is_some_and(|name| name != "user") || has_quoted_word(line))
        || has_extension("conf") && lines().all(|line| split_words(&line.text).is_some())
}

/// A node cannot rename commands, so they are denied under their original names.
fn deny_renamed_commands(conf: &RedisConf) -> Result<Vec<Bytes>, String> {
    // The original name of the command that a name stands for now, if that has changed.
    let mut changed = BTreeMap::<String, Option<String>>::new();
    for Directive { place, values, .. } in conf.all("rename-command") {
        let [old, new] = [&values[0], &values[1]].map(|name| name.to_ascii_lowercase());
        let original = changed.insert(old.clone(), None).unwrap_or(Some(old).filter(|name| may_be_command(name)));
        if original.is_none() {
            return Err(format!("{place}: the command to rename does not exist"));
        }
        if changed.get(&new).map_or(has_command(catalog(), &new), Option::is_some) {
            return Err(format!("{place}: the new name is that of another command"));
        }
        if !new.is_empty() {
            changed.insert(new, original);
        }
    }

    changed.retain(|name, original| has_command(catalog(), name) && original.as_ref() != Some(name));
    Ok(changed.keys().map(|name| format!("-{name}").into()).collect())
}
