//! The grammars of commands, as `COMMAND DOCS` gives them.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::resp::{Connection, Reply};

pub(super) struct Grammar {
    /// Its family, such as `@set`.
    pub(super) group: String,
    /// Whether it has subcommands.
    pub(super) is_container: bool,
    arguments: Vec<Argument>,
}

struct Argument {
    name: String,
    kind: String,
    token: Option<String>,
    is_optional: bool,
    is_multiple: bool,
    repeats_token: bool,
    /// The choices of a `oneof`, or the parts of a `block`.
    parts: Vec<Argument>,
}

/// One word of a form.
#[derive(Clone)]
pub(super) enum Symbol {
    Token(String),
    Value { name: String, kind: String },
}

impl Symbol {
    pub(super) fn token(&self) -> Option<&String> {
        if let Symbol::Token(token) = self { Some(token) } else { None }
    }
}

/// The value of a key in a map.
pub(super) fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    map.items().as_chunks().0.iter().find(|[key, _]| key.text().as_deref() == Some(name)).map(|[_, value]| value)
}

fn text_of(map: &Reply, name: &str) -> Option<String> {
    field(map, name)?.text()
}

fn items_of<'a>(map: &'a Reply, name: &str) -> &'a [Reply] {
    field(map, name).map(Reply::items).unwrap_or_default()
}

/// Those of all commands and subcommands, by name.
pub(super) fn grammars(connection: &mut Connection) -> BTreeMap<String, Grammar> {
    let all = connection.ask("COMMAND DOCS");
    let mut waiting: Vec<&[Reply; 2]> = all.items().as_chunks().0.iter().collect();
    let mut found = BTreeMap::new();
    while let Some([name, docs]) = waiting.pop() {
        let subcommands = items_of(docs, "subcommands");
        waiting.extend(subcommands.as_chunks().0);
        let grammar = Grammar {
            group: format!("@{}", text_of(docs, "group").expect("a group")),
            is_container: !subcommands.is_empty(),
            arguments: items_of(docs, "arguments").iter().map(Argument::parse).collect(),
        };
        found.insert(name.text().expect("a name"), grammar);
    }
    found
}

impl Grammar {
    /// The shortest form, and one for each optional argument, choice and repeated option.
    pub(super) fn forms(&self) -> Vec<Vec<Symbol>> {
        forms_of(&self.arguments)
    }

    pub(super) fn tokens(&self) -> BTreeSet<String> {
        self.forms().iter().flatten().filter_map(Symbol::token).cloned().collect()
    }

    pub(super) fn accepts(&self, form: &[Symbol]) -> bool {
        ends_of(&self.arguments, form, 0).contains(&form.len())
    }
}

/// The forms of a sequence, in each of which at most one argument departs from its first form.
fn forms_of(arguments: &[Argument]) -> Vec<Vec<Symbol>> {
    let each: Vec<Vec<Vec<Symbol>>> = arguments.iter().map(Argument::forms).collect();
    let first: Vec<Vec<Symbol>> = each.iter().map(|forms| forms[0].clone()).collect();
    let mut all = vec![first.concat()];
    for (place, forms) in each.iter().enumerate() {
        for form in &forms[1..] {
            all.push([first[..place].concat(), form.clone(), first[place + 1..].concat()].concat());
        }
    }
    all
}

/// The places in a form at which a sequence can end if it begins at `start`.
fn ends_of(arguments: &[Argument], form: &[Symbol], start: usize) -> BTreeSet<usize> {
    arguments.iter().fold([start].into(), |starts: BTreeSet<usize>, argument| {
        starts.into_iter().flat_map(|start| argument.ends(form, start)).collect()
    })
}

impl Argument {
    fn parse(docs: &Reply) -> Argument {
        let has_flag = |flag| items_of(docs, "flags").iter().any(|other| other.text().as_deref() == Some(flag));
        Argument {
            name: text_of(docs, "name").expect("a name").to_lowercase(),
            kind: text_of(docs, "type").expect("a type"),
            token: text_of(docs, "token"),
            is_optional: has_flag("optional"),
            is_multiple: has_flag("multiple"),
            repeats_token: has_flag("multiple_token"),
            parts: items_of(docs, "arguments").iter().map(Argument::parse).collect(),
        }
    }

    fn forms(&self) -> Vec<Vec<Symbol>> {
        let bodies = match &*self.kind {
            "oneof" => self.parts.iter().flat_map(Argument::forms).collect(),
            "block" => forms_of(&self.parts),
            "pure-token" => vec![Vec::new()],
            _ => vec![vec![Symbol::Value { name: self.name.clone(), kind: self.kind.clone() }]],
        };
        let with_token = |body: Vec<Symbol>| self.token.iter().cloned().map(Symbol::Token).chain(body).collect();
        let mut forms: Vec<Vec<Symbol>> = bodies.into_iter().map(with_token).collect();
        if self.repeats_token {
            forms.push([&forms[0][..]; 2].concat());
        }
        if self.is_optional {
            forms.insert(0, Vec::new());
        }
        forms
    }

    fn ends(&self, form: &[Symbol], start: usize) -> BTreeSet<usize> {
        let mut ends = self.ends_of_one(form, start, true);
        if self.is_multiple {
            for place in start + 1..form.len() {
                if ends.contains(&place) {
                    ends.extend(self.ends_of_one(form, place, self.repeats_token));
                }
            }
        }
        if self.is_optional {
            ends.insert(start);
        }
        ends
    }

    fn ends_of_one(&self, form: &[Symbol], mut start: usize, has_token: bool) -> BTreeSet<usize> {
        if has_token && self.token.is_some() {
            if form.get(start).and_then(Symbol::token) != self.token.as_ref() {
                return BTreeSet::new();
            }
            start += 1;
        }
        match (&*self.kind, form.get(start)) {
            ("oneof", _) => self.parts.iter().flat_map(|choice| choice.ends(form, start)).collect(),
            ("block", _) => ends_of(&self.parts, form, start),
            ("pure-token", _) => [start].into(),
            // The servers do not agree on the other types of values.
            (own, Some(Symbol::Value { kind, .. })) if (own == "key") == (kind == "key") => [start + 1].into(),
            _ => BTreeSet::new(),
        }
    }
}
