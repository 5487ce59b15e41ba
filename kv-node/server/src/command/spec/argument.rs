//! The arguments of commands, as `COMMAND DOCS` describes them.

/// One argument, or a choice of several.
#[derive(Clone, Copy)]
pub(crate) struct Argument {
    pub(crate) name: &'static str,
    pub(crate) kind: ArgumentKind,
    pub(crate) token: Option<&'static str>,
    pub(crate) is_optional: bool,
    pub(crate) is_multiple: bool,
    /// Whether each repetition has the token, as in `GET a GET b`.
    pub(crate) repeats_token: bool,
    pub(crate) choices: &'static [Argument],
    /// Which of the groups of [`Keys`](super::keys::Keys) a key belongs to.
    pub(crate) key_group: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArgumentKind {
    Key,
    String,
    Integer,
    Double,
    Pattern,
    UnixTime,
    Token,
    OneOf,
    Block,
}

impl ArgumentKind {
    /// As Redis names it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ArgumentKind::Key => "key",
            ArgumentKind::String => "string",
            ArgumentKind::Integer => "integer",
            ArgumentKind::Double => "double",
            ArgumentKind::Pattern => "pattern",
            ArgumentKind::UnixTime => "unix-time",
            ArgumentKind::Token => "pure-token",
            ArgumentKind::OneOf => "oneof",
            ArgumentKind::Block => "block",
        }
    }
}

impl Argument {
    const fn new(name: &'static str, kind: ArgumentKind) -> Argument {
        Argument {
            name,
            kind,
            token: None,
            is_optional: false,
            is_multiple: false,
            repeats_token: false,
            choices: &[],
            key_group: 0,
        }
    }

    pub(crate) const fn key(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Key)
    }

    /// A key of this group.
    pub(crate) const fn at(self, key_group: i64) -> Argument {
        Argument { key_group, ..self }
    }

    pub(crate) const fn string(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::String)
    }

    pub(crate) const fn integer(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Integer)
    }

    pub(crate) const fn double(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Double)
    }

    pub(crate) const fn pattern(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Pattern)
    }

    pub(crate) const fn unix_time(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::UnixTime)
    }

    /// A fixed word, such as `NX`.
    pub(crate) const fn word(name: &'static str, token: &'static str) -> Argument {
        Argument { token: Some(token), ..Argument::new(name, ArgumentKind::Token) }
    }

    pub(crate) const fn one_of(name: &'static str, choices: &'static [Argument]) -> Argument {
        Argument { choices, ..Argument::new(name, ArgumentKind::OneOf) }
    }

    pub(crate) const fn block(name: &'static str, parts: &'static [Argument]) -> Argument {
        Argument { choices: parts, ..Argument::new(name, ArgumentKind::Block) }
    }

    /// Preceded by a fixed word, as in `COUNT 10`.
    pub(crate) const fn after(self, token: &'static str) -> Argument {
        Argument { token: Some(token), ..self }
    }

    pub(crate) const fn optional(self) -> Argument {
        Argument { is_optional: true, ..self }
    }

    pub(crate) const fn multiple(self) -> Argument {
        Argument { is_multiple: true, ..self }
    }

    pub(crate) const fn optional_multiple(self) -> Argument {
        self.optional().multiple()
    }

    /// An option that may be given any number of times, each time with its token.
    pub(crate) const fn repeated_option(self) -> Argument {
        Argument { repeats_token: true, ..self.optional_multiple() }
    }
}
