//! Compares every command with Redis 8.8 and Valkey 9.1: its row in `COMMAND`, its grammar in
//! `COMMAND DOCS`, and the types in its replies. `docs/differences.md` must list each difference.
//!
//! The servers do not publish the types of replies. So each form of their grammars becomes a
//! request, with the help of `forms.txt`, and is sent to both in RESP2 and in RESP3.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::Redis;
use super::grammar::{Grammar, Symbol, field, grammars};
use super::newer::{REDIS, VALKEY, start_server};
use super::table::{FIELDS, rows};
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, Reply, Request, show_request, words};

/// For each command and part of it that differs, an example.
type Differences = BTreeMap<(String, String), String>;

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

#[test]
#[ignore = "tries every form of every command"]
fn the_forms_of_newer_servers_work_or_are_listed_with_a_reason() {
    let samples = Samples::parse(&read("tests/redis/differential/forms.txt"));
    let found: Differences = std::thread::scope(|scope| {
        let comparisons = [REDIS, VALKEY].map(|program| scope.spawn(|| Comparison::run(program, &samples)));
        comparisons.into_iter().flat_map(|thread| thread.join().expect("the comparison ends")).collect()
    });
    let listed = listed(&read("docs/differences.md"));
    let mut problems = Vec::new();
    for ((command, part), example) in &found {
        if !listed.iter().any(|(commands, parts)| commands.contains(command) && parts.contains(part)) {
            problems.push(format!("not listed: {command}, {part}: {example}"));
        }
    }
    for (commands, parts) in &listed {
        let in_row = found.keys().filter(|(command, part)| commands.contains(command) && parts.contains(part));
        let used: BTreeSet<&String> = in_row.flat_map(|(command, part)| [command, part]).collect();
        let unused = commands.iter().chain(parts).filter(|name| !used.contains(name));
        problems.extend(unused.map(|name| format!("no longer differs: {name} in the row of {}", commands[0])));
    }
    assert!(problems.is_empty(), "docs/differences.md\n{}", problems.join("\n"));
}

/// The commands and the parts in each row of the table about newer servers.
fn listed(page: &str) -> Vec<(Vec<String>, Vec<String>)> {
    let (_, section) = page.split_once("## Redis 8.8 and Valkey 9.1").expect("the page has this section");
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let row = |line: &str| {
        let [commands, parts, reason] = line.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("three cells: {line}")
        };
        assert!(reason.len() > " |".len(), "no reason: {line}");
        (quoted(commands).iter().map(|name| name.to_lowercase().replace(' ', "|")).collect(), quoted(parts))
    };
    section.lines().filter(|line| line.starts_with("| `")).map(row).collect()
}

/// The contents of `forms.txt`.
#[derive(Default)]
struct Samples {
    data: BTreeMap<String, Vec<Request>>,
    values: BTreeMap<String, Vec<u8>>,
    also: Vec<Request>,
    skipped: BTreeSet<String>,
}

impl Samples {
    fn parse(text: &str) -> Samples {
        let word = |word: &str| word.replace("\\s", " ").replace("\\n", "\n").into_bytes();
        let mut samples = Samples::default();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (head, rest) = line.split_once(" = ").expect(line);
            let requests: Vec<Request> = rest.split("; ").map(|one| one.split(' ').map(word).collect()).collect();
            let mut names = head.split(' ').map(str::to_owned);
            match names.next().as_deref() {
                Some("data") => samples.data.extend(names.map(|name| (name, requests.clone()))),
                Some("value") => samples.values.extend(names.map(|name| (name, word(rest)))),
                Some("also") => samples.also.extend(requests),
                Some("skip") => samples.skipped.extend(names),
                _ => panic!("unknown line: {line}"),
            }
        }
        samples
    }

    fn request(&self, command: &str, group: &str, form: &[Symbol]) -> Request {
        let word = |symbol: &Symbol| match symbol {
            Symbol::Token(token) => token.clone().into_bytes(),
            Symbol::Value { name, kind } => {
                let names = [format!("{command}.{name}"), format!("{group}.{name}"), name.clone(), kind.clone()];
                names.iter().find_map(|name| self.values.get(name)).expect("each type has a value").clone()
            }
        };
        name_of(command).into_iter().chain(form.iter().map(word)).collect()
    }
}

fn name_of(command: &str) -> Request {
    words(&command.to_uppercase().replace('|', " "))
}

struct Comparison<'a> {
    program: &'a str,
    server: Redis,
    node: Cluster,
    samples: &'a Samples,
    found: Differences,
}

impl Comparison<'_> {
    fn run(program: &str, samples: &Samples) -> Differences {
        let (server, node) = (start_server(program), Cluster::start_one());
        let mut comparison = Comparison { program, server, node, samples, found: Differences::new() };
        comparison.compare_rows();
        let [theirs, ours] = comparison.connect().each_mut().map(grammars);
        for (command, theirs) in &theirs {
            // Other tests see to the commands that are absent.
            if let Some(ours) = ours.get(command) {
                comparison.compare_forms(command, theirs, ours);
            }
        }
        comparison.found
    }

    fn connect(&self) -> [Connection; 2] {
        [self.server.connect(), Connection::open(&self.node.front(1)).expect("the node listens")]
    }

    fn note(&mut self, command: &str, part: &str, example: &str) {
        let server = self.program.rsplit('/').next().expect("a file name");
        self.found.insert((command.to_owned(), part.to_owned()), format!("{server}: {example}"));
    }

    /// A flag, a category and a tip are each a part of their own.
    fn compare_rows(&mut self) {
        let [theirs, ours] = self.connect().each_mut().map(rows);
        for (command, theirs) in &theirs {
            let Some(ours) = ours.get(command) else { continue };
            for ((name, theirs), ours) in FIELDS.iter().zip(theirs).zip(ours).filter(|((_, a), b)| a != b) {
                let example = format!("{theirs:?}, but here {ours:?}");
                if ["flags", "categories", "tips"].contains(name) {
                    let texts = |set: &Reply| set.items().iter().filter_map(Reply::text).collect::<BTreeSet<_>>();
                    (&texts(theirs) ^ &texts(ours)).iter().for_each(|part| self.note(command, part, &example));
                } else {
                    self.note(command, name, &example);
                }
            }
        }
    }

    fn compare_forms(&mut self, command: &str, theirs: &Grammar, ours: &Grammar) {
        let samples = self.samples;
        let is_run =
            !theirs.is_container && ![command, &theirs.group].iter().any(|name| samples.skipped.contains(*name));
        let is_skipped = |token: &String| samples.skipped.contains(&format!("{command}.{token}"));
        let mut succeeded: BTreeSet<Vec<u8>> = BTreeSet::new();
        for form in theirs.forms() {
            let request = samples.request(command, &theirs.group, &form);
            if is_run && !form.iter().filter_map(Symbol::token).any(is_skipped) {
                // A grammar has forms that its own server refuses.
                if !self.compare_replies(command, &theirs.group, &request) {
                    continue;
                }
                succeeded.extend(request.iter().cloned());
            }
            if !ours.accepts(&form)
                && ours.tokens().is_superset(&form.iter().filter_map(Symbol::token).cloned().collect())
            {
                self.note(command, "arguments", &format!("COMMAND DOCS lacks {}", show_request(&request)));
            }
        }
        for token in &theirs.tokens() - &ours.tokens() {
            self.note(command, &token, "COMMAND DOCS lacks it");
        }
        if !is_run {
            return;
        }
        let name = name_of(command);
        for request in samples.also.iter().filter(|request| request.starts_with(&name)) {
            if self.compare_replies(command, &theirs.group, request) {
                succeeded.extend(request.iter().cloned());
            }
        }
        let wanted = theirs.tokens().into_iter().filter(|token| !is_skipped(token)).map(String::into_bytes);
        for word in wanted.chain(name).filter(|word| !succeeded.contains(word)) {
            self.note(command, &String::from_utf8_lossy(&word), "no request with it succeeds there: see forms.txt");
        }
    }

    /// Returns whether the other server has accepted the request.
    fn compare_replies(&mut self, command: &str, group: &str, request: &Request) -> bool {
        let data = [command, group].into_iter().find_map(|scope| self.samples.data.get(scope));
        for hello in ["HELLO 2", "HELLO 3"] {
            let start = [words(hello), words("FLUSHALL")];
            let requests: Vec<Request> = start.iter().chain(data.into_iter().flatten()).cloned().collect();
            let [theirs, ours] = self.connect().map(|mut connection| {
                let replies = connection.ask_all(&requests);
                assert!(!replies.iter().any(Reply::is_error), "the data for {command}: {replies:?}");
                connection.ask_all(std::slice::from_ref(request)).remove(0)
            });
            if theirs.is_error() {
                return false;
            }
            for part in missing_types(&theirs, &ours, "reply") {
                let example = format!("{hello}; {}: {theirs:?}, but here {ours:?}", show_request(request));
                self.note(command, &part, &example.chars().take(500).collect::<String>());
            }
        }
        true
    }
}

/// The names of the fields in which a client would not find the type that it knows from `theirs`.
/// Values, lengths and orders do not count.
fn missing_types(theirs: &Reply, ours: &Reply, name: &str) -> Vec<String> {
    match (theirs, ours) {
        _ if type_of(theirs) != type_of(ours) => vec![name.to_owned()],
        (Reply::Many(b'%', pairs), _) => {
            let of_pair = |[key, theirs]: &[Reply; 2]| {
                // Numbers as keys are data, not fields.
                let Some(name) = key.text() else { return Vec::new() };
                field(ours, &name).map_or_else(|| vec![name.clone()], |ours| missing_types(theirs, ours, &name))
            };
            pairs.as_chunks().0.iter().flat_map(of_pair).collect()
        }
        _ => {
            let nearest =
                |theirs| ours.items().iter().map(|ours| missing_types(theirs, ours, name)).min_by_key(Vec::len);
            theirs.items().iter().filter_map(nearest).flatten().collect()
        }
    }
}

/// The first character of a reply, and whether it is a null of RESP2.
fn type_of(reply: &Reply) -> (u8, bool) {
    match reply {
        Reply::Line(line) => (line.as_bytes()[0], line.starts_with(['$', '*'])),
        Reply::Bulk(kind, _) | Reply::Many(kind, _) => (*kind, false),
    }
}
