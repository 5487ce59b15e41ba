//! Converts the ACL rules of one user of Redis to rules that grant no more in a cluster.

use bytes::Bytes;
use kv_node_resp::split_words;
use kv_server::unstable::auth::users::{
    RuleError, User, has_command, has_spaces, merge_selectors, restricts_databases,
};
use kv_server::unstable::command::catalog;

use super::Place;
use super::directives::is_module_name;

/// The commands of Redis' search module that a node lacks, without `ft.`.
const OTHER_SEARCH_COMMANDS: &str = "add aliasadd aliasdel aliasupdate alter config debug del dictadd dictdel dictdump \
    drop explain explaincli get hybrid mget profile safeadd spellcheck sugadd sugdel sugget suglen synadd syndump \
    synupdate tagvals";

/// What the rules of all users depend on.
#[derive(Default)]
pub(in crate::cli) struct Context {
    /// Whether the rules are from `ACL LIST`. They then have no quotes and no misspelled names.
    pub(in crate::cli) is_from_server: bool,
    /// Whether a user or selector begins with all channels.
    pub(in crate::cli) has_all_channels: bool,
    /// Rules such as `-flushall`, for the commands that `rename-command` hides from every user.
    pub(in crate::cli) denials: Vec<Bytes>,
}

/// The user of a `user` line.
pub(in crate::cli) struct Declared {
    pub(in crate::cli) place: Place,
    pub(in crate::cli) name: Bytes,
    /// The rules as `ACL SETUSER` takes them after `reset`.
    pub(in crate::cli) rules: Vec<Bytes>,
    /// The result of the rules.
    pub(in crate::cli) user: User,
    /// The permissions that are left out, because a node does not know their commands.
    pub(in crate::cli) unsupported: Vec<Bytes>,
}

impl Declared {
    pub(super) fn parse(place: &Place, name: &Bytes, words: &[Bytes], context: &Context) -> Result<Declared, String> {
        if has_spaces(name) {
            return Err(format!("{place}: the name of a user cannot have spaces"));
        }
        let written = merge_selectors(words).map_err(|_| format!("{place} has an unmatched parenthesis"))?;
        let has_databases = written.iter().any(|rule| restricts_databases(rule));
        let mut converter = Converter { context, has_databases, unsupported: Vec::new() };

        let mut user = User::new();
        let mut rules = Vec::new();
        let initial = converter.initial_rules();
        let numbered = initial.iter().map(|rule| (rule, 0)).chain(written.iter().chain(&context.denials).zip(1..));
        for (rule, number) in numbered {
            let refused = |error: RuleError| format!("{place}, rule {number}: {error}");
            for rule in converter.convert(rule).map_err(refused)? {
                user.apply(catalog(), &rule).map_err(refused)?;
                rules.push(rule);
            }
        }
        Ok(Declared { place: place.clone(), name: name.clone(), rules, user, unsupported: converter.unsupported })
    }

    /// Fails if the user is allowed a command or category that Redis would not know either.
    pub(in crate::cli) fn check_spelling(&self) -> Result<(), String> {
        for rule in &self.unsupported {
            let name = String::from_utf8_lossy(&rule[1..]).to_ascii_lowercase();
            if !may_be_of_module(name.split_once('|').map_or(&name, |(command, _)| command)) {
                return Err(format!("{}: {}", self.place, RuleError::Unknown));
            }
        }
        Ok(())
    }

    /// The rules that say what the user may do, without those on how it logs in.
    pub(in crate::cli) fn permissions(&self) -> impl Iterator<Item = Bytes> {
        let is_for_login = |rule: &Bytes| {
            matches!(
                &rule.to_ascii_lowercase()[..],
                b"on" | b"off" | b"nopass" | b"resetpass" | [b'>' | b'<' | b'#' | b'!', ..]
            )
        };
        let since_reset = self.rules.rsplit(|rule| rule.eq_ignore_ascii_case(b"reset")).next().unwrap_or_default();
        since_reset.iter().filter(move |rule| !is_for_login(rule)).cloned()
    }
}

struct Converter<'a> {
    context: &'a Context,
    /// Whether a rule of this user restricts its databases.
    has_databases: bool,
    unsupported: Vec<Bytes>,
}

impl Converter<'_> {
    fn initial_rules(&self) -> Vec<Bytes> {
        if self.context.has_all_channels { vec!["allchannels".into()] } else { Vec::new() }
    }

    fn convert(&mut self, rule: &Bytes) -> Result<Vec<Bytes>, RuleError> {
        match &rule[..] {
            [] => Ok(Vec::new()),
            [b'(', inner @ .., b')'] => Ok(vec![self.convert_selector(inner)?]),
            _ if rule.eq_ignore_ascii_case(b"reset") => Ok([vec![rule.clone()], self.initial_rules()].concat()),
            _ => Ok(Vec::from_iter(self.convert_word(rule)?)),
        }
    }

    fn convert_selector(&mut self, inner: &[u8]) -> Result<Bytes, RuleError> {
        // Within a selector, Redis interprets quotes even in an ACL file.
        let words = if self.context.is_from_server {
            inner.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect()
        } else {
            split_words(inner).ok_or(RuleError::Syntax)?
        };

        let mut rules = self.initial_rules();
        for word in words.iter().chain(&self.context.denials) {
            if has_spaces(word) {
                return Err(RuleError::Syntax);
            }
            rules.extend(self.convert_word(word)?);
        }
        Ok([b"(", &rules.join(&b' ')[..], b")"].concat().into())
    }

    /// Returns `None` if the rule is left out.
    fn convert_word(&mut self, rule: &Bytes) -> Result<Option<Bytes>, RuleError> {
        match &rule[..] {
            // Valkey lists it for every other user, and earlier releases do not accept it.
            b"alldbs" if !self.has_databases => Ok(None),
            [b'+', ..] if try_rule(rule) == Err(RuleError::Unknown) => {
                self.unsupported.push(rule.clone());
                Ok(None)
            }
            [b'-', name @ ..] if !self.context.is_from_server && is_misspelled(name) => Err(RuleError::Unknown),
            [b'-', name @ ..] if try_rule(rule) == Err(RuleError::Unknown) => {
                self.convert_unknown_denial(&String::from_utf8_lossy(name).to_ascii_lowercase())
            }
            _ => Ok(Some(rule.clone())),
        }
    }

    /// A command that a node lacks needs no denial. But a misspelled name must not pass for one.
    fn convert_unknown_denial(&self, name: &str) -> Result<Option<Bytes>, RuleError> {
        let command = name.split_once('|').map_or(name, |(command, _)| command);
        if !self.context.is_from_server && !may_be_of_module(command) {
            return Err(RuleError::Unknown);
        }

        // A node takes this subcommand for a first argument, which it can allow but not deny.
        let is_argument = try_rule(format!("+{name}").as_bytes()).is_ok();
        Ok(is_argument.then(|| format!("-{command}").into()))
    }
}

/// Whether a module may have this command or category.
fn may_be_of_module(name: &str) -> bool {
    is_module_name(name) || name == "@array"
}

/// Whether a name only looks like that of a command of JSON or search. A node would store a rule
/// for it, which has no effect.
fn is_misspelled(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    let command = name.split('|').next().unwrap_or_default();
    let is_known_elsewhere = match command.split_once('.') {
        Some(("json", _)) => false,
        Some(("ft", rest)) => rest.starts_with('_') || OTHER_SEARCH_COMMANDS.split(' ').any(|other| other == rest),
        _ => true,
    };
    !is_known_elsewhere && !has_command(catalog(), command)
}

fn try_rule(rule: &[u8]) -> Result<(), RuleError> {
    User::new().apply(catalog(), rule)
}

/// Whether Redis, Valkey or a module may have a command of this name.
pub(super) fn may_be_command(name: &str) -> bool {
    !name.contains(['@', '|']) && try_rule(format!("-{name}").as_bytes()).is_ok() || is_module_name(name)
}
