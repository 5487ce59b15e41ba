//! The arguments of commands, as `COMMAND DOCS` describes them.

/// One argument, or a choice of several.
#[derive(Clone, Copy)]
pub(crate) struct Argument {
    pub(crate) name: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) token: Option<&'static str>,
    pub(crate) flags: &'static [&'static str],
    pub(crate) choices: &'static [Argument],
    /// Which of the groups of [`Keys`](super::keys::Keys) a key belongs to.
    pub(crate) key_group: i64,
}

impl Argument {
    const fn new(name: &'static str, kind: &'static str) -> Argument {
        Argument { name, kind, token: None, flags: &[], choices: &[], key_group: 0 }
    }

    pub(crate) const fn key(name: &'static str) -> Argument {
        Argument::new(name, "key")
    }

    /// A key of this group.
    pub(crate) const fn at(self, key_group: i64) -> Argument {
        Argument { key_group, ..self }
    }

    pub(crate) const fn string(name: &'static str) -> Argument {
        Argument::new(name, "string")
    }

    pub(crate) const fn integer(name: &'static str) -> Argument {
        Argument::new(name, "integer")
    }

    /// A fixed word, such as `NX`.
    pub(crate) const fn word(name: &'static str, token: &'static str) -> Argument {
        Argument { token: Some(token), ..Argument::new(name, "pure-token") }
    }

    pub(crate) const fn one_of(name: &'static str, choices: &'static [Argument]) -> Argument {
        Argument { choices, ..Argument::new(name, "oneof") }
    }

    pub(crate) const fn block(name: &'static str, parts: &'static [Argument]) -> Argument {
        Argument { choices: parts, ..Argument::new(name, "block") }
    }

    /// Preceded by a fixed word, as in `COUNT 10`.
    pub(crate) const fn after(self, token: &'static str) -> Argument {
        Argument { token: Some(token), ..self }
    }

    pub(crate) const fn optional(self) -> Argument {
        Argument { flags: &["optional"], ..self }
    }

    pub(crate) const fn multiple(self) -> Argument {
        Argument { flags: &["multiple"], ..self }
    }

    pub(crate) const fn optional_multiple(self) -> Argument {
        Argument { flags: &["optional", "multiple"], ..self }
    }
}
