//! Which commands a selector allows.

use bytes::Bytes;

use super::text::RuleError;
use crate::command::spec::{Catalog, Category, Flags, Spec, is_absent};

/// A set of commands, and the rules that have made it. The rules are stored, because releases may
/// have different commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commands {
    /// Whether it began with all commands, those of later releases included.
    begins_with_all: bool,
    /// Rules such as `+get` and `-@write`, in order. They are in lower case.
    rules: Vec<String>,
    /// Whether each command is allowed, by number.
    /// Empty as long as there are no rules.
    allowed: Vec<bool>,
    /// Arguments with which a command is allowed although it is not otherwise, as in `+select|0`.
    first_arguments: Vec<(u16, Bytes)>,
}

/// Whether a node has a command of this name. Rules can also name commands that it lacks.
pub fn has_command(catalog: &Catalog, name: &str) -> bool {
    catalog.find(name.as_bytes()).is_some()
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

impl Commands {
    pub(super) fn new(all: bool) -> Commands {
        Commands { begins_with_all: all, rules: Vec::new(), allowed: Vec::new(), first_arguments: Vec::new() }
    }

    pub(super) fn allow_all(&self) -> bool {
        self.begins_with_all && !self.allowed.contains(&false)
    }

    pub(super) fn allow_any(&self) -> bool {
        self.begins_with_all || self.allowed.contains(&true) || !self.first_arguments.is_empty()
    }

    /// Whether a request of this command is allowed. Everyone may log in and leave.
    pub(super) fn allow(&self, command: &Spec, request: &[Bytes]) -> bool {
        self.allowed.get(usize::from(command.number)).copied().unwrap_or(self.begins_with_all)
            || command.flags.contains(Flags::NO_AUTH)
            || self.first_arguments.iter().any(|(number, argument)| {
                *number == command.number && request.get(1).is_some_and(|first| first.eq_ignore_ascii_case(argument))
            })
    }

    /// Applies a rule: `+name`, `-name`, `+name|subcommand`, `+@category` and so on.
    pub(super) fn apply(&mut self, catalog: &Catalog, rule: &str) -> Result<(), RuleError> {
        self.allowed.resize(catalog.by_number().len(), self.begins_with_all);
        let rule = rule.to_ascii_lowercase();
        let adds = rule.starts_with('+');
        let name = &rule[1..];
        let command = catalog.find_any(name.as_bytes());
        let with_argument = name.split_once('|').filter(|(_, argument)| adds && is_word(argument));
        // Releases that lacked a command have stored rules with any word after its name.
        let takes_no_argument = |name: &str| {
            is_absent(name) && catalog.find(name.as_bytes()).is_none_or(|command| !command.subcommands.is_empty())
        };
        let category = name.strip_prefix('@').and_then(|category| Category::named(category.as_bytes()));
        let is_unknown = command.is_none() && category.is_none();
        if is_unknown && (is_absent(name) || with_argument.is_some_and(|(name, _)| takes_no_argument(name))) {
            // The rule is only kept, for a release that has the command.
        } else if name == "@all" {
            *self = Commands::new(adds);
            return Ok(());
        } else if name.starts_with('@') {
            let category = category.ok_or(RuleError::Unknown)?;
            catalog
                .by_number()
                .iter()
                .filter(|command| command.is_in(category))
                .for_each(|command| self.set(command, adds));
        } else if let Some(command) = command {
            self.set(command, adds);
            command.subcommands.iter().for_each(|sub| self.set(sub, adds));
        } else {
            self.add_first_argument(catalog, adds, name)?;
        }
        self.note(rule);
        Ok(())
    }

    fn set(&mut self, command: &Spec, allowed: bool) {
        self.allowed[usize::from(command.number)] = allowed;
        self.first_arguments.retain(|(number, _)| *number != command.number);
    }

    /// A rule such as `+select|0`, for a command that has no subcommands.
    fn add_first_argument(&mut self, catalog: &Catalog, adds: bool, name: &str) -> Result<(), RuleError> {
        let (name, argument) = name.split_once('|').ok_or(RuleError::Unknown)?;
        let command = catalog.find_any(name.as_bytes()).ok_or(RuleError::Unknown)?;
        if argument.is_empty() {
            return Err(RuleError::Syntax);
        }
        if adds && argument.contains('|') {
            return Err(RuleError::FirstArgumentOfSubcommand);
        }
        if !adds || !command.subcommands.is_empty() {
            return Err(RuleError::Unknown);
        }
        let new = (command.number, Bytes::copy_from_slice(argument.as_bytes()));
        self.first_arguments.retain(|old| *old != new);
        self.first_arguments.push(new);
        Ok(())
    }

    /// Keeps a rule, and drops those that it replaces: on the same command or category, and on
    /// subcommands of it.
    fn note(&mut self, rule: String) {
        let is_replaced = |old: &String| {
            let rest = old[1..].strip_prefix(&rule[1..]);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|old| !is_replaced(old));
        self.rules.push(rule);
    }

    /// The rules as Redis shows them.
    pub(crate) fn describe(&self) -> String {
        let first = if self.begins_with_all { "+@all" } else { "-@all" };
        std::iter::once(first).chain(self.rules.iter().map(String::as_str)).collect::<Vec<_>>().join(" ")
    }
}
