//! Random JSON commands on random documents agree with a plain model on `serde_json`.
//!
//! The documents grow and shrink across the size at which a value becomes a node. Each reply is
//! compared, and the whole document after each write. `KV_SEED` chooses one seed, and `KV_SEEDS`
//! their number.

mod commands;
mod paths;
mod values;

use std::sync::Arc;

use fastrand::Rng;
use kv_node_resp::{Frame, ReplyReader, encode_request};
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader, DuplexStream};

use self::commands::{Reply, bulk, inspect, put, update};
use self::paths::{Path, index};
use self::values::{children, pick, text};
use super::{Connected, node};
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

const SEEDS_COUNT: u64 = 2;
const STEPS_COUNT: usize = 300;
/// A larger value is stored as a node.
const SMALL_BYTES_MAX: i64 = 2000;
/// A larger document is replaced, or the test would be slow.
const DOCUMENT_BYTES_MAX: i64 = 16_000;

type Suits = fn(&Value) -> bool;

/// The commands, each with the values that it is meant for. The first `READS_COUNT` only read.
const COMMANDS: [(&str, Suits); 27] = [
    ("JSON.GET", |_| true),
    ("JSON.MGET", |_| true),
    ("JSON.TYPE", |_| true),
    ("JSON.RESP", |_| true),
    ("JSON.STRLEN", Value::is_string),
    ("JSON.ARRLEN", Value::is_array),
    ("JSON.ARRINDEX", Value::is_array),
    ("JSON.OBJLEN", Value::is_object),
    ("JSON.OBJKEYS", Value::is_object),
    ("JSON.SET", |_| true),
    ("JSON.SET", |_| true),
    ("JSON.SET", |_| true),
    ("JSON.MSET", |_| true),
    ("JSON.MERGE", |_| true),
    ("JSON.MERGE", Value::is_object),
    ("JSON.DEL", |_| true),
    ("JSON.CLEAR", |_| true),
    ("JSON.TOGGLE", Value::is_boolean),
    ("JSON.NUMINCRBY", Value::is_number),
    ("JSON.NUMMULTBY", Value::is_number),
    ("JSON.NUMPOWBY", Value::is_number),
    ("JSON.STRAPPEND", Value::is_string),
    ("JSON.ARRAPPEND", Value::is_array),
    ("JSON.ARRINSERT", Value::is_array),
    ("JSON.ARRINSERT", Value::is_array),
    ("JSON.ARRPOP", Value::is_array),
    ("JSON.ARRTRIM", Value::is_array),
];
const READS_COUNT: usize = 9;

/// A request on the key `k`. Its methods choose the remaining arguments, and run it on the model.
struct Request<'a> {
    random: &'a mut Rng,
    command: &'static str,
    words: Vec<String>,
    /// The first match that suits the command, or `null`.
    example: Value,
    /// About the most bytes of a new value.
    value_bytes: usize,
}

impl<'a> Request<'a> {
    fn new(random: &'a mut Rng, (command, suits): (&'static str, Suits), root: &Value) -> (Request<'a>, Path) {
        let is_plain = command == "JSON.MSET" || random.u8(..5) < 2;
        let mut attempts_left = pick(random, &[0, 8, 8]);
        loop {
            let path = Path::random(random, root, is_plain);
            let found = path.matches(root);
            let example = found.iter().map(|(_, value)| *value).find(|value| suits(value));
            if example.is_some() || attempts_left == 0 {
                let value_bytes = pick(random, &[0, 60, 400, 1500, 4000, 9000]) / found.len().max(1);
                let words = [command, "k", &path.text].map(str::to_owned).to_vec();
                return (
                    Request { random, command, words, example: example.cloned().unwrap_or_default(), value_bytes },
                    path,
                );
            }
            attempts_left -= 1;
        }
    }

    fn with(&mut self, value: Value) -> Value {
        self.words.push(text(&value));
        value
    }

    fn with_value(&mut self) -> Value {
        let value = values::value(self.random, self.value_bytes);
        self.with(value)
    }

    fn with_index(&mut self) -> i64 {
        let index = index(self.random, children(&self.example).len() + 1);
        self.words.push(index.to_string());
        index
    }

    fn read(&mut self, root: &Value, path: &Path) -> Reply {
        let no_path = Err("does not exist");
        let null = Ok(Frame::Null);
        match self.command {
            "JSON.GET" if self.random.bool() => commands::get(root, &[path]),
            "JSON.GET" => {
                let second = Path::random(self.random, root, false);
                self.words.push(second.text.clone());
                commands::get(root, &[path, &second])
            }
            "JSON.MGET" => {
                self.words.insert(1, "absent".to_owned());
                Ok(Frame::Array(vec![Frame::Null, commands::get(root, &[path]).unwrap_or(Frame::Null)]))
            }
            "JSON.TYPE" => inspect(root, path, null, |value| Some(commands::type_name(value))),
            "JSON.RESP" => inspect(root, path, no_path, |value| Some(commands::frame(value))),
            "JSON.STRLEN" => inspect(root, path, no_path, |value| Some(Frame::count(value.as_str()?.len()))),
            "JSON.ARRLEN" => inspect(root, path, no_path, |value| Some(Frame::count(value.as_array()?.len()))),
            "JSON.OBJLEN" => inspect(root, path, null, |value| Some(Frame::count(value.as_object()?.len()))),
            "JSON.OBJKEYS" => inspect(root, path, null, |value| {
                let names = children(value).into_iter().filter_map(|(name, _)| name.map(Frame::text));
                value.is_object().then(|| Frame::Array(names.collect()))
            }),
            _ => {
                let item = self.random.choice(children(&self.example)).map_or(json!(1), |(_, item)| item.clone());
                let wanted = self.with(item);
                let [start, stop] = if self.random.bool() { [0, 0] } else { [self.with_index(), self.with_index()] };
                inspect(root, path, no_path, |value| Some(commands::find(value.as_array()?, &wanted, start, stop)))
            }
        }
    }

    /// The caller discards the changes if it fails.
    fn write(&mut self, document: &mut Option<Value>, path: &Path) -> Reply {
        let root = document.as_mut().unwrap();
        match self.command {
            "JSON.SET" => {
                let new = self.with_value();
                let condition = pick(self.random, &["", "", "", "NX", "XX"]);
                self.words.extend(condition.split_whitespace().map(str::to_owned));
                put(root, path, condition, |value| value.clone_from(&new))
            }
            "JSON.MSET" => self.set_two(root, path),
            "JSON.MERGE" => {
                let patch = self.with_value();
                let is_new = path.matches(root).is_empty();
                put(
                    root,
                    path,
                    "",
                    |value| if is_new { value.clone_from(&patch) } else { values::merge(value, &patch) },
                )
            }
            "JSON.DEL" => Ok(commands::delete(document, path)),
            "JSON.CLEAR" => Ok(commands::clear(root, path)),
            "JSON.TOGGLE" => update(root, path, |value| {
                *value = json!(!value.as_bool()?);
                Some(Ok(if path.is_legacy { bulk(value) } else { Frame::Integer((*value == true).into()) }))
            }),
            "JSON.NUMINCRBY" | "JSON.NUMMULTBY" | "JSON.NUMPOWBY" => {
                let by = values::number(self.random);
                commands::calculate(root, path, self.command, &self.with(by))
            }
            "JSON.STRAPPEND" => {
                let end = values::string(self.random, 2 + self.value_bytes / 3);
                let end = self.with(end);
                update(root, path, |value| {
                    *value = json!([value.as_str()?, end.as_str()?].concat());
                    Some(Ok(Frame::count(value.as_str()?.len())))
                })
            }
            "JSON.ARRAPPEND" | "JSON.ARRINSERT" => {
                let index = if self.command == "JSON.ARRINSERT" { Some(self.with_index()) } else { None };
                let count = pick(self.random, &[1, 1, 3, 1 + self.value_bytes / 30]);
                self.value_bytes /= count;
                let new: Vec<Value> = (0..count).map(|_| self.with_value()).collect();
                update(root, path, |value| Some(commands::insert(value.as_array_mut()?, index, &new)))
            }
            "JSON.ARRPOP" => {
                let index = if self.random.bool() { self.with_index() } else { -1 };
                update(root, path, |value| Some(Ok(commands::pop(value.as_array_mut()?, index))))
            }
            _ => {
                let start = self.with_index();
                let stop = self.with_index();
                update(root, path, |value| Some(Ok(commands::trim(value.as_array_mut()?, start, stop))))
            }
        }
    }

    /// The second path sees the first value, and either both are set or none.
    fn set_two(&mut self, root: &mut Value, path: &Path) -> Reply {
        let mut changed = root.clone();
        let first = self.with_value();
        let mut reply = put(&mut changed, path, "", |value| value.clone_from(&first));
        let path = Path::random(self.random, &changed, true);
        self.words.extend(["k".to_owned(), path.text.clone()]);
        let second = self.with_value();
        if reply == Ok(Frame::OK) {
            reply = put(&mut changed, &path, "", |value| value.clone_from(&second));
        }
        if reply == Ok(Frame::OK) {
            *root = changed;
        }
        reply
    }
}

async fn call(connection: &mut BufReader<DuplexStream>, words: &[impl AsRef<[u8]>]) -> Frame {
    let mut sent = Vec::new();
    encode_request(words, &mut sent);
    connection.write_all(&sent).await.unwrap();
    ReplyReader::default().read_async(connection).await.unwrap()
}

/// Returns how often a change of a part has turned a small document into a large one.
async fn run(connection: &mut BufReader<DuplexStream>, seed: u64) -> u64 {
    let random = &mut Rng::with_seed(seed);
    let mut document: Option<Value> = None;
    let mut size_bytes = 0;
    let mut growths_count = 0;
    for step in 0..STEPS_COUNT {
        let is_dull = document.as_ref().is_none_or(|root| children(root).is_empty() && random.bool());
        let is_new = is_dull || size_bytes > DOCUMENT_BYTES_MAX || step % 30 == 0;
        if is_new {
            let bytes = pick(random, &[300, 1000, 2000, 4000]);
            let root = (0..4).map(|_| values::value(random, bytes));
            let root = document.insert(root.collect());
            assert_eq!(call(connection, &["JSON.SET", "k", "$", &text(root)]).await, Frame::OK, "KV_SEED={seed}");
        }
        let before = document.clone().unwrap();
        let number = random.usize(..COMMANDS.len());
        let (mut request, path) = Request::new(random, COMMANDS[number], &before);
        let is_read = number < READS_COUNT;
        let expected = if is_read { request.read(&before, &path) } else { request.write(&mut document, &path) };
        let context = || format!("KV_SEED={seed}, step {step}: {} on {}", request.words.join(" "), text(&before));
        match (call(connection, &request.words).await, expected) {
            (Frame::Error(error), Err(words)) if words.split('|').any(|words| error.contains(words)) => {
                document = Some(before.clone())
            }
            (reply, expected) => assert_eq!(Ok(reply), expected, "{}", context()),
        }
        if is_read && !is_new {
            continue;
        }
        let whole = document.as_ref().map_or(Frame::Null, bulk);
        assert_eq!(call(connection, &["JSON.GET", "k"]).await, whole, "after {}", context());
        let Frame::Integer(bytes) = call(connection, &["JSON.DEBUG", "MEMORY", "k"]).await else { panic!("no size") };
        let has_grown = size_bytes <= SMALL_BYTES_MAX && bytes > SMALL_BYTES_MAX;
        growths_count += u64::from(has_grown && !is_new && !path.is_root());
        size_bytes = bytes;
    }
    growths_count
}

#[test]
fn random_commands_agree_with_the_model() {
    let variable = |name: &str| std::env::var(name).ok().map(|number| number.parse::<u64>().expect("a number"));
    let seeds = variable("KV_SEED").map_or(0..variable("KV_SEEDS").unwrap_or(SEEDS_COUNT), |seed| seed..seed + 1);
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
        let connection = &mut BufReader::new(Connected::to(&node, 1).0);
        let mut growths_count = 0;
        for seed in seeds.clone() {
            growths_count += run(connection, seed).await;
        }
        assert!(growths_count >= seeds.end - seeds.start, "only {growths_count} documents have become large");
    });
}
