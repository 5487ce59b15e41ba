//! The clients of JSON documents: draws their commands, and translates between the [`model`] and
//! the store.
//!
//! A new document is small, and has a number, a string, an array and an object. Long words and many
//! items take each of the last three beyond the 2,000 bytes of the small form. As with
//! [collections](crate::collections), clients move on to a new object when too many writes have no
//! answer.

pub(crate) mod model;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kv_repl::testing::sim::{Random, Request};
use kv_store::transactions::Failure;
use kv_store::unstable::JsonRefExt;
use kv_store::unstable::json::{self, Binary, BinaryRef, JsonChange, JsonOp};
use kv_store::values::json::{JsonKind, JsonRef};
use kv_store::{Op, Store};

use self::model::{Change, Command, Json, Name, Path, Step, Word};
use crate::store::{Input, Output, key};

/// All objects from this one on are documents.
pub(crate) const FIRST_DOCUMENT: u64 = 1 << 32;
/// Most of them never reached a node, so only a few have an unknown outcome.
const UNANSWERED_MAX: u32 = 12;

/// The members of the root.
const NUMBER: Name = 0;
const TEXT: Name = 1;
const ARRAY: Name = 2;
const OBJECT: Name = 3;
/// Clients use so many names and indexes within the object and the array.
const CHILDREN_COUNT: u64 = 5;

/// A word is a number of seven digits. With this added, it is padded.
const LONG: Word = 5_000_000;
const WORD_BYTES: usize = 7;
const LONG_BYTES: usize = 1100;
/// So many numbers fill more than one page of a large array.
const MANY: u64 = 400;

/// How often the clients of all runs have read a document in the small form, and in the large one.
static READS_COUNTS: [AtomicU64; 2] = [const { AtomicU64::new(0) }; _];

pub(crate) fn reads_counts() -> [u64; 2] {
    READS_COUNTS.each_ref().map(|count| count.load(Relaxed))
}

#[derive(Default)]
pub(crate) struct DocumentClients {
    generation: u64,
    unanswered: u32,
    /// What the last answer that told it has said.
    is_present: bool,
    /// Each word and number is written once, so a read shows which write it has seen.
    written: u32,
}

impl DocumentClients {
    pub(crate) fn next(&mut self, random: &mut Random) -> Request<Input> {
        if self.unanswered == UNANSWERED_MAX {
            self.generation += 1;
            self.unanswered = 0;
            self.is_present = false;
        }
        let command = self.command(random);
        self.unanswered += u32::from(!command.is_read());
        let object = FIRST_DOCUMENT + self.generation;
        Request { object, command: encode(&key(object, 0), &command), input: Input::Document(command) }
    }

    pub(crate) fn note_answer(&mut self, object: u64, output: &Output) {
        if object != FIRST_DOCUMENT + self.generation {
            return;
        }
        self.unanswered -= u32::from(!matches!(output, Output::Part(_)));
        match output {
            Output::NoDocument => self.is_present = false,
            Output::Done(_) | Output::Results(_) => self.is_present = true,
            _ => {}
        }
    }

    fn command(&mut self, random: &mut Random) -> Command {
        if !self.is_present && random.once_in(2) {
            return Command::Write(vec![Path::new()], Change::SetNew(self.document()));
        }
        if random.once_in(4) {
            return Command::Read(if random.once_in(3) { any_path(random) } else { Path::new() });
        }
        let (paths, change) = self.write(random);
        if random.once_in(15) { Command::Undone(paths, change) } else { Command::Write(paths, change) }
    }

    fn write(&mut self, random: &mut Random) -> (Vec<Path>, Change) {
        // Now and then a change meets a value of another type.
        let other = random.once_in(15).then(|| any_path(random));
        let member = |name| vec![other.clone().unwrap_or_else(|| vec![Step::Member(name)])];
        let child = child_path(random);
        match random.below(100) {
            0 => (vec![Path::new()], Change::Set(self.document())),
            1 => (vec![any_path(random)], Change::Remove),
            2..6 => (vec![Path::new()], Change::Merge(self.document())),
            6..18 => (vec![child], Change::Set(self.value(random))),
            18..22 => (vec![child], Change::SetNew(self.value(random))),
            22..27 => (vec![child], Change::Remove),
            27..30 => {
                let items = [0, 2].map(|index| vec![Step::Member(ARRAY), Step::Item(index)]);
                (items.into(), Change::Remove)
            }
            30..38 => {
                let name = random.below(CHILDREN_COUNT) as Name;
                let patch = Json::Object(vec![(name, self.value(random)), (name + 1, Json::Null)]);
                (vec![vec![Step::Member(OBJECT)]], Change::Merge(patch))
            }
            38..46 => (member(NUMBER), Change::Add(1 + random.below(3) as i64)),
            46..50 => (vec![vec![Step::Member(NUMBER)], child], Change::Add(-1)),
            50..62 => (member(TEXT), Change::Append(self.word(random))),
            62..78 => (member(ARRAY), Change::PushBack(self.items(random))),
            78..85 => (member(ARRAY), Change::PushFront(self.items(random))),
            85..95 => (member(ARRAY), Change::Pop(random.below(2 * CHILDREN_COUNT) as usize)),
            _ => (member(ARRAY), Change::KeepLast(1 + random.below(CHILDREN_COUNT) as usize)),
        }
    }

    fn document(&mut self) -> Json {
        Json::Object(vec![
            (NUMBER, self.number()),
            (TEXT, Json::Text(Vec::new())),
            (ARRAY, Json::Array(Vec::new())),
            (OBJECT, Json::Object(Vec::new())),
        ])
    }

    fn items(&mut self, random: &mut Random) -> Vec<Json> {
        if random.once_in(25) {
            return (0..MANY).map(|_| self.number()).collect();
        }
        (0..=random.below(2)).map(|_| self.value(random)).collect()
    }

    fn value(&mut self, random: &mut Random) -> Json {
        match random.below(5) {
            0..2 => self.number(),
            2..4 => Json::Text(vec![self.word(random)]),
            _ => Json::Object(vec![(0, self.value(random))]),
        }
    }

    fn number(&mut self) -> Json {
        self.written += 1;
        Json::Number(self.written.into())
    }

    fn word(&mut self, random: &mut Random) -> Word {
        self.written += 1;
        self.written + if random.once_in(3) { LONG } else { 0 }
    }
}

fn child_path(random: &mut Random) -> Path {
    let child = random.below(CHILDREN_COUNT);
    if random.once_in(2) {
        vec![Step::Member(ARRAY), Step::Item(child as usize)]
    } else {
        vec![Step::Member(OBJECT), Step::Member(child as Name)]
    }
}

fn any_path(random: &mut Random) -> Path {
    match random.below(4) {
        0 => Path::new(),
        1 => child_path(random),
        _ => vec![Step::Member(random.below(u64::from(OBJECT) + 1) as Name)],
    }
}

fn word_bytes(word: Word) -> usize {
    if word >= LONG { LONG_BYTES } else { WORD_BYTES }
}

fn text_of_word(word: Word) -> String {
    format!("{word:0WORD_BYTES$}{}", ".".repeat(word_bytes(word) - WORD_BYTES))
}

fn text_of(value: &Json) -> String {
    match value {
        Json::Null => "null".into(),
        Json::Number(number) => number.to_string(),
        Json::Text(words) => format!("\"{}\"", words.iter().copied().map(text_of_word).collect::<String>()),
        Json::Array(items) => format!("[{}]", items.iter().map(text_of).collect::<Vec<_>>().join(",")),
        Json::Object(members) => {
            let members = members.iter().map(|(name, value)| format!("\"{name}\":{}", text_of(value)));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
    }
}

fn path_of(path: &[Step]) -> json::Path {
    let mut encoded = json::Path::default();
    for step in path {
        match step {
            Step::Member(name) => encoded.push(json::Step::Member(name.to_string().as_bytes())),
            Step::Item(index) => encoded.push(json::Step::Item(*index as i64)),
        }
    }
    encoded
}

/// The op of a command; `None` for a read.
fn encode(key: &[u8], command: &Command) -> Option<Bytes> {
    let (Command::Write(paths, change) | Command::Undone(paths, change)) = command else { return None };
    let text = match change {
        Change::Set(value) | Change::SetNew(value) | Change::Merge(value) => text_of(value),
        Change::PushBack(items) | Change::PushFront(items) => text_of(&Json::Array(items.clone())),
        Change::Append(word) => text_of(&Json::Text(vec![*word])),
        _ => text_of(&Json::Null),
    };
    let binary = Binary::parse(text.as_bytes()).expect("it is JSON");
    let value = binary.as_ref();
    let change = match *change {
        Change::Set(_) => JsonChange::set(value),
        Change::SetNew(_) => JsonChange::Set { value, if_present: Some(false) },
        Change::Merge(_) => JsonChange::Merge(value),
        Change::Remove => JsonChange::Remove,
        Change::Add(by) => JsonChange::Add(by.into()),
        Change::Append(_) => JsonChange::Append(text.trim_matches('"')),
        Change::PushBack(_) => JsonChange::Insert { index: None, items: value },
        Change::PushFront(_) => JsonChange::Insert { index: Some(0), items: value },
        Change::Pop(index) => JsonChange::Pop(index as i64),
        Change::KeepLast(count) => JsonChange::Trim { first: -(count as i64), last: -1 },
    };
    let paths: Vec<json::Path> = paths.iter().map(|path| path_of(path)).collect();
    let mut op = match &paths[..] {
        [path] => JsonOp::At { path: path.as_ref(), change }.on(key),
        _ => JsonOp::AtEach { paths: paths.iter().map(json::Path::as_ref).collect(), change }.on(key),
    };
    if let Command::Undone(..) = command {
        let fails = Op::Copy { from: b"no such key", to: key, if_absent: false, remove_source: false };
        op = Op::Transaction { conditions: vec![], then: vec![op, fails], otherwise: vec![], failure: Failure::Undo };
    }
    Some(op.encode().expect("within all limits").into())
}

/// Whether popped elements are the results of a JSON op. A pop of a collection takes at least one
/// element, which begins with a digit.
pub(crate) fn are_results(elements: &[Bytes]) -> bool {
    !elements.iter().any(|element| element.first().is_some_and(u8::is_ascii_digit))
}

pub(crate) fn results(elements: &[Bytes]) -> Output {
    let result = |bytes: &Bytes| json_of(BinaryRef::new(bytes).expect("a result is a binary value").json());
    Output::Results(elements.iter().map(result).collect())
}

pub(crate) fn look(store: &Store, object: u64, read: &Command) -> Output {
    let Command::Read(path) = read else { unreachable!("a write has an op") };
    let Some(stored) = store.get(&key(object, 0)) else { return Output::Part(None) };
    READS_COUNTS[usize::from(!stored.is_packed())].fetch_add(1, Relaxed);
    let root = JsonRef::of(stored).expect("clients write only documents to this key");
    Output::Part(root.at(path_of(path).as_ref()).map(json_of))
}

fn json_of(value: JsonRef<'_>) -> Json {
    let converted = match value.kind() {
        JsonKind::Null => Some(Json::Null),
        JsonKind::Number => value.number().and_then(|number| number.integer()?.try_into().ok()).map(Json::Number),
        JsonKind::String => value.string().and_then(|text| words_of(&text)).map(Json::Text),
        JsonKind::Array => Some(Json::Array(value.items_from(0).map(json_of).collect())),
        JsonKind::Object => {
            let members = value.children().map(|(name, child)| Some((number_of(name)?, json_of(child))));
            members.collect::<Option<_>>().map(Json::Object)
        }
        JsonKind::Boolean => None,
    };
    converted.unwrap_or_else(|| panic!("no client has written {value:?}"))
}

fn words_of(mut text: &[u8]) -> Option<Vec<Word>> {
    let mut words = Vec::new();
    while !text.is_empty() {
        let word = number_of(text.get(..WORD_BYTES)?)?;
        text = text.strip_prefix(text_of_word(word).as_bytes())?;
        words.push(word);
    }
    Some(words)
}

fn number_of(digits: &[u8]) -> Option<u32> {
    str::from_utf8(digits).ok()?.parse().ok()
}
