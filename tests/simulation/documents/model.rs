//! What the JSON commands do to one key. A document is a plain tree here: the model uses no code of
//! the store, and knows nothing of the small and the large form.

use crate::store::Output;

/// Stands for the name of a member.
pub(crate) type Name = u32;
/// Stands for some characters of a string.
pub(crate) type Word = u32;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Json {
    Null,
    Number(i64),
    Text(Vec<Word>),
    Array(Vec<Json>),
    /// The members in the order in which they were added.
    Object(Vec<(Name, Json)>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Member(Name),
    Item(usize),
}

pub(crate) type Path = Vec<Step>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    Read(Path),
    /// The paths are in the order of the document. None is within another one.
    Write(Vec<Path>, Change),
    /// The same write, in a transaction whose next op fails.
    Undone(Vec<Path>, Change),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    /// `JSON.SET`.
    Set(Json),
    /// `JSON.SET` with `NX`.
    SetNew(Json),
    /// `JSON.MERGE`.
    Merge(Json),
    /// `JSON.DEL`.
    Remove,
    /// `JSON.NUMINCRBY`.
    Add(i64),
    /// `JSON.STRAPPEND`.
    Append(Word),
    /// `JSON.ARRAPPEND`.
    PushBack(Vec<Json>),
    /// `JSON.ARRINSERT` at 0.
    PushFront(Vec<Json>),
    /// `JSON.ARRPOP` of the item that is nearest to this index.
    Pop(usize),
    /// `JSON.ARRTRIM` to so many items at the back, at least one.
    KeepLast(usize),
}

impl Command {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Command::Read(_))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Document {
    /// The cluster has reached the feature level of JSON. It never goes back.
    has_level: bool,
    root: Option<Json>,
}

impl Document {
    /// The state after a command, and its answer.
    pub(crate) fn after(&self, command: &Command) -> (Document, Output) {
        let mut next = self.clone();
        next.has_level |= !command.is_read();
        let output = match command {
            Command::Read(path) => Output::Part(next.at(path).cloned()),
            Command::Write(paths, change) => next.write(paths, change),
            Command::Undone(..) => Output::Undone,
        };
        (next, output)
    }

    /// The state after a command that had this answer; `None` if that contradicts the state.
    pub(crate) fn after_answer(&self, command: &Command, output: &Output) -> Option<Document> {
        if *output == Output::Refused {
            return (!command.is_read() && !self.has_level).then(|| self.clone());
        }
        let (next, expected) = self.after(command);
        (expected == *output).then_some(next)
    }

    fn at(&mut self, path: &[Step]) -> Option<&mut Json> {
        path.iter().try_fold(self.root.as_mut()?, |value, step| match (value, *step) {
            (Json::Object(members), Step::Member(name)) => {
                members.iter_mut().find(|member| member.0 == name).map(|member| &mut member.1)
            }
            (Json::Array(items), Step::Item(index)) => items.get_mut(index),
            _ => None,
        })
    }

    fn write(&mut self, paths: &[Path], change: &Change) -> Output {
        let first = &paths[0];
        match change {
            Change::SetNew(_) if self.at(first).is_some() => Output::Done(false),
            Change::Set(value) | Change::SetNew(value) => self.set(first, value.clone()),
            Change::Merge(patch) => {
                let value = merged(self.at(first).cloned(), patch);
                self.set(first, value)
            }
            Change::Remove => {
                let count = paths.iter().rev().filter(|path| self.remove(path)).count();
                self.root.take_if(|root| *root == Json::Object(Vec::new()));
                Output::Number(count as i64)
            }
            _ if self.root.is_none() => Output::NoDocument,
            _ => Output::Results(paths.iter().filter_map(|path| Some(changed(self.at(path)?, change))).collect()),
        }
    }

    fn set(&mut self, path: &[Step], value: Json) -> Output {
        let Some((step, above)) = path.split_last() else {
            self.root = Some(value);
            return Output::Done(true);
        };
        if self.root.is_none() {
            return Output::NoDocument;
        }
        match (self.at(above), *step) {
            (Some(Json::Object(members)), Step::Member(name)) => put(members, name, value),
            (Some(Json::Array(items)), Step::Item(index)) if index < items.len() => items[index] = value,
            (Some(Json::Array(_)), Step::Item(_)) => return Output::OutOfRange,
            _ => return Output::Done(false),
        }
        Output::Done(true)
    }

    fn remove(&mut self, path: &[Step]) -> bool {
        if self.at(path).is_none() {
            return false;
        }
        match path.split_last() {
            None => self.root = None,
            Some((step, above)) => match (self.at(above), *step) {
                (Some(Json::Object(members)), Step::Member(name)) => members.retain(|member| member.0 != name),
                (Some(Json::Array(items)), Step::Item(index)) => drop(items.remove(index)),
                _ => unreachable!("the value has a parent"),
            },
        }
        true
    }
}

fn put(members: &mut Vec<(Name, Json)>, name: Name, value: Json) {
    match members.iter_mut().find(|member| member.0 == name) {
        Some(member) => member.1 = value,
        None => members.push((name, value)),
    }
}

/// RFC 7396.
fn merged(target: Option<Json>, patch: &Json) -> Json {
    let Json::Object(changes) = patch else { return patch.clone() };
    let mut members = if let Some(Json::Object(members)) = target { members } else { Vec::new() };
    for (name, change) in changes {
        if *change == Json::Null {
            members.retain(|member| member.0 != *name);
        } else {
            let before = members.iter().find(|member| member.0 == *name).map(|member| member.1.clone());
            put(&mut members, *name, merged(before, change));
        }
    }
    Json::Object(members)
}

/// Changes a number, a string or an array, and returns the result.
fn changed(value: &mut Json, change: &Change) -> Json {
    let length = |count: usize| Json::Number(count as i64);
    match (value, change) {
        (Json::Number(number), Change::Add(by)) => {
            *number += by;
            Json::Number(*number)
        }
        (Json::Text(words), Change::Append(word)) => {
            words.push(*word);
            length(words.iter().copied().map(super::word_bytes).sum())
        }
        (Json::Array(items), Change::PushBack(new)) => {
            items.extend_from_slice(new);
            length(items.len())
        }
        (Json::Array(items), Change::PushFront(new)) => {
            items.splice(..0, new.iter().cloned());
            length(items.len())
        }
        (Json::Array(items), Change::Pop(_)) if items.is_empty() => Json::Array(Vec::new()),
        (Json::Array(items), Change::Pop(index)) => Json::Array(vec![items.remove((*index).min(items.len() - 1))]),
        (Json::Array(items), Change::KeepLast(count)) => {
            items.drain(..items.len().saturating_sub(*count));
            length(items.len())
        }
        _ => Json::Null,
    }
}
