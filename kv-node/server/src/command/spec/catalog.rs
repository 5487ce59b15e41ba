//! All commands, by name and by number.

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::{Flags, Handling, Request, Spec};

/// Longest name that is looked up. No command has a longer one.
const NAME_BYTES_MAX: usize = 32;

/// The commands that a node has, without their handlers.
pub struct Catalog {
    commands: &'static [Spec],
    by_number: Vec<&'static Spec>,
    /// Clients add no names, so they cannot flood a quick hash function.
    by_name: FxHashMap<&'static [u8], &'static Spec>,
}

impl Catalog {
    /// Numbers the rows, and returns their handlers by number. The rows are never freed.
    pub(crate) fn new<H: Copy>(families: &[&[Spec<H>]]) -> (Catalog, Vec<H>) {
        let mut handlers = Vec::new();
        let commands: Vec<Spec> = families.iter().copied().flatten().map(|row| numbered(row, &mut handlers)).collect();
        let commands: &'static [Spec] = commands.leak();
        let by_number =
            commands.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands)).collect();
        let by_name = commands.iter().map(|command| (command.name.as_bytes(), command)).collect();
        (Catalog { commands, by_number, by_name }, handlers)
    }

    /// All commands, without subcommands.
    pub(crate) fn commands(&self) -> &'static [Spec] {
        self.commands
    }

    /// All commands and subcommands, by number.
    pub(crate) fn by_number(&self) -> &[&'static Spec] {
        &self.by_number
    }

    /// The names of all commands and subcommands, by number.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.by_number.iter().map(|command| command.name)
    }

    /// The command of this name, in any case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&'static Spec> {
        let mut lower = [0u8; NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.by_name.get(&lower[..]).copied()
    }

    /// The command of this name; `container|name` finds a subcommand.
    pub(crate) fn find_any(&self, name: &[u8]) -> Option<&'static Spec> {
        match name.iter().position(|byte| *byte == b'|') {
            None => self.find(name),
            Some(bar) => self.find(&name[..bar])?.subcommand(&name[bar + 1..]),
        }
    }

    /// Looks up the command of a request, which has at least one item.
    pub fn resolve<'a>(&self, args: &'a [Bytes]) -> Request<'a> {
        Request::new(self.find(&args[0]), args)
    }
}

/// The row with a number, which its subcommands follow. Its handler goes to `handlers`.
fn numbered<H: Copy>(row: &Spec<H>, handlers: &mut Vec<H>) -> Spec {
    let number = u16::try_from(handlers.len()).expect("there are a few hundred commands");
    handlers.push(row.run);
    let subcommands: Vec<Spec> = row.subcommands.iter().map(|sub| numbered(sub, handlers)).collect();

    let mut handling = row.handling;
    let changes_all = row.flags.contains(Flags::WRITE) && row.keys.is_none();
    if subcommands.is_empty() && (row.flags.contains(Flags::ADMIN) || changes_all) {
        handling |= Handling::AUDITED;
    }

    Spec {
        number,
        name: row.name,
        arity: row.arity,
        flags: row.flags,
        handling,
        resuming: row.resuming,
        keys: row.keys,
        reach: row.reach,
        secrets: row.secrets,
        group: row.group,
        categories: row.categories,
        tips: row.tips,
        summary: row.summary,
        since: row.since,
        complexity: row.complexity,
        arguments: row.arguments,
        differs: row.differs,
        run: (),
        subcommands: subcommands.leak(),
    }
}
