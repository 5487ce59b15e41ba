//! Commands from the whole table with extreme sizes and counts, alone, in `MULTI` and in scripts.
//! No node dies of them, none calls an election, and each starts again.
//!
//! The arguments follow what `COMMAND DOCS` says. `KV_SEED` repeats a run, and `KV_COMMANDS` sets
//! its length. The default is short enough for a build without optimization.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::cluster::resp::{Connection, Reply, Request, show_request, words};
use crate::cluster::{Cluster, Setup, say};

const MEMORY_CAP_BYTES: u64 = 2500 << 20;
/// A node with 64 MiB of data may take this much: for a checkpoint's view of them, for the budget
/// of an entry, and for the requests and replies of one client.
const RESIDENT_BYTES_MAX: u64 = 900 << 20;
/// The log after a checkpoint took about a second to apply, and so may its last entry.
const RESTART_TIME_MAX: Duration = Duration::from_secs(60);

/// Replies can repeat a value until they have gigabytes. The client hangs up after this much.
const READ_BYTES_MAX: u64 = 500 << 20;

/// Pipelines and transactions have no time limit, so they name the filled key only so often. A
/// union of so many collections takes seconds, as in Redis, and minutes without optimization.
const MENTIONS_COUNT_MAX: usize = 4000;
const PATIENCE: Duration = Duration::from_secs(900);

/// These stop or reconfigure a node, connect to another server, or end the order of requests and
/// replies. None of them takes data.
const LEFT_OUT: &str = "acl client config debug failover hello migrate monitor psubscribe psync punsubscribe quit \
    replconf replicaof reset sentinel shutdown slaveof ssubscribe subscribe sunsubscribe sync unsubscribe \
    multi exec discard select wait waitaof";

const INTEGERS: &[&str] = &[
    "0",
    "1",
    "-1",
    "0",
    "1",
    "-1",
    "2",
    "5000",
    "-5000",
    "1000000",
    "-1000000",
    "16777215",
    "134217727",
    "536870911",
    "2147483647",
    "-2147483648",
    "4294967295",
    "9223372036854775807",
    "-9223372036854775807",
];
const DOUBLES: &[&str] = &["0", "1", "-1", "80", "1e7", "1e308", "-inf", "+inf"];
const WORDS: &[&str] = &["", "1", "0", "*", "-", "+", "g", "0-0", ">", "#", "u8", "i64", "*a*a*a*a*a*a*a*a*b"];

/// The first key of each group of commands, and a script that fills it.
const SOURCES: &[(&str, &str)] = &[
    ("string", "redis.call('SETRANGE', KEYS[1], 2e6, 'x')"),
    ("list", "for i = 1, 2000 do redis.call('RPUSH', KEYS[1], pad .. i) end"),
    ("set", "for i = 1, 2000 do redis.call('SADD', KEYS[1], pad .. i) end"),
    ("hash", "for i = 1, 2000 do redis.call('HSET', KEYS[1], i, pad) end"),
    ("sorted-set", "for i = 1, 2000 do redis.call('ZADD', KEYS[1], i, pad .. i) end"),
    ("geo", "for i = 1, 2000 do redis.call('GEOADD', KEYS[1], i / 2000, 0, pad .. i) end"),
    ("hyperloglog", "for i = 1, 2000 do redis.call('PFADD', KEYS[1], i) end"),
    (
        "stream",
        "for i = 1, 2000 do redis.call('XADD', KEYS[1], i, 'f', pad) end redis.call('XGROUP', 'CREATE', KEYS[1], 'g', 0)",
    ),
];

/// Runs the command in `ARGV` so many times, and keeps all replies. `@` in a key is the round.
const REPEAT: &str = "local count, all = table.remove(ARGV, 1), {}
    for round = 1, count do
        local request = {}
        for at, word in ipairs(ARGV) do request[at] = word == '@' and 'new' .. round or word end
        all[round] = redis.pcall(unpack(request))
    end
    return all";

fn fields(map: &Reply) -> BTreeMap<String, &Reply> {
    map.items().chunks(2).map(|pair| (pair[0].text().expect("a name"), &pair[1])).collect()
}

fn text_of(map: &Reply, name: &str) -> String {
    fields(map).get(name).and_then(|field| field.text()).unwrap_or_default()
}

struct Drawing {
    random: Rng,
    /// The key that has the type of the command.
    source: String,
    request: Request,
}

impl Drawing {
    fn add_all(&mut self, of: &Reply, is_one_of_many: bool) {
        let arguments = fields(of).get("arguments").map_or(&[][..], |all| all.items());
        let mut count_at = None;
        for argument in arguments {
            let flags = format!("{:?}", fields(argument).get("flags"));
            let count = match (flags.contains("optional"), flags.contains("multiple")) {
                (true, _) if self.random.bool() => 0,
                (_, true) => self.pick(&[1, 1, 2, 3, 100, 3000]),
                _ => 1,
            };
            for round in 0..count {
                let token = text_of(argument, "token");
                if !token.is_empty() && (round == 0 || flags.contains("multiple_token")) {
                    self.request.push(token.into_bytes());
                }
                self.add(argument, is_one_of_many || count > 3);
            }
            // Most requests are valid only if such a number is right.
            if let Some(at) = count_at.take() {
                self.request[at] = count.to_string().into_bytes();
            }
            count_at = text_of(argument, "name").starts_with("num").then(|| self.request.len() - 1);
        }
    }

    fn add(&mut self, argument: &Reply, is_one_of_many: bool) {
        let (name, kind) = (text_of(argument, "name"), text_of(argument, "type"));
        let word = match &kind[..] {
            "pure-token" => return,
            "block" => return self.add_all(argument, is_one_of_many),
            "oneof" => {
                let choices = fields(argument)["arguments"].items();
                let choice = &choices[self.random.usize(..choices.len())];
                self.request.extend(Some(text_of(choice, "token").into_bytes()).filter(|token| !token.is_empty()));
                return self.add(choice, is_one_of_many);
            }
            _ if name == "timeout" => "0.001".to_owned(),
            _ if text_of(argument, "token") == "BLOCK" => "1".to_owned(),
            "key" if name.starts_with("dest") || name == "dst" || self.random.u8(..8) == 0 => "@".to_owned(),
            "key" => self.source.clone(),
            "integer" | "unix-time" => self.pick(INTEGERS).into(),
            "double" => self.pick(DOUBLES).into(),
            _ if self.random.u8(..6) > 0 => self.pick(WORDS).into(),
            _ => "a".repeat(if is_one_of_many { 1000 } else { self.pick(&[1000, 60_000, 2_000_000]) }),
        };
        self.request.push(word.into_bytes());
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.usize(..all.len())]
    }
}

/// All commands and subcommands, each with its documentation.
fn table(client: &mut Connection) -> Vec<(String, Reply)> {
    let (docs, mut table) = (client.ask("COMMAND DOCS"), Vec::new());
    for (name, command) in fields(&docs) {
        if !name.starts_with("kv.") && !LEFT_OUT.split_whitespace().any(|other| other == name) {
            let subcommands = fields(command).get("subcommands").map(|all| fields(all));
            let all = subcommands.unwrap_or_else(|| BTreeMap::from([(name, command)]));
            table.extend(all.into_iter().map(|(name, command)| (name.replace('|', " "), command.clone())));
        }
    }
    table
}

/// The requests that send this one alone, many times in `MULTI`, or many times in a script.
fn wrapped(Drawing { request, source, .. }: &Drawing, random: &mut Rng) -> Vec<Request> {
    let bytes: usize = request.iter().map(|word| word.len() + 100).sum();
    let count = [2, 30, 500][random.usize(..3)].min((20 << 20) / bytes).max(1);
    let mentions_count = request.iter().filter(|word| *word == source.as_bytes()).count();
    let rounds = 0..count.min(MENTIONS_COUNT_MAX / mentions_count.max(1)).max(1);
    let numbered = |round: usize| -> Request {
        request
            .iter()
            .map(|word| if word == b"@" { format!("new{round}").into_bytes() } else { word.clone() })
            .collect()
    };
    match random.u8(..3) {
        0 => rounds.take(30).map(numbered).collect(),
        1 => [words("MULTI")].into_iter().chain(rounds.map(numbered)).chain([words("EXEC")]).collect(),
        _ => vec![[vec![b"EVAL".to_vec(), REPEAT.into()], words(&format!("0 {count}")), request.clone()].concat()],
    }
}

/// Removes what the last command has made, and fills its key again if that has changed.
fn reset(client: &mut Connection, source: &str, fill: &str) {
    let script = format!(
        "for _, key in ipairs(redis.call('KEYS', 'new*')) do redis.call('DEL', key) end
        if redis.call('COPY', KEYS[2], KEYS[1], 'REPLACE') == 1 then return end
        redis.call('DEL', KEYS[1]) local pad = string.rep('a', 1000) {fill} redis.call('COPY', KEYS[1], KEYS[2])"
    );
    let request = [vec![b"EVAL".to_vec(), script.into()], words(&format!("2 {source} original-{source}"))].concat();
    if client.ask_all(std::slice::from_ref(&request))[0].is_error() {
        // The memory was full, or the machine too busy for the usual time limit.
        let [longer, usual] = [50_000, 5000].map(|ms| words(&format!("CONFIG SET script-timeout-ms {ms}")));
        let replies = client.ask_all(&[words("FLUSHALL"), longer, request, usual]);
        assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
    }
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    Connection::open(&cluster.address(id)).expect("it listens").with_patience(PATIENCE)
}

fn peak_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map(|kib: u64| kib << 10).expect("the node is alive")
}

/// Returns the log lines of all nodes that can explain an election, in the order of their times.
fn role_changes_and_warnings(cluster: &Cluster) -> String {
    let logs = [1, 2, 3].map(|id| cluster.log(id)).concat();
    let is_relevant = |line: &&str| ["Raft state changed", " WARN ", " ERROR "].iter().any(|mark| line.contains(mark));
    let mut lines: Vec<&str> = logs.lines().filter(is_relevant).collect();
    lines.sort_unstable();
    lines.join("\n")
}

fn run(seed: u64, count: usize) {
    say(&format!("KV_SEED={seed}"));
    // No command may hold a node up for as long as this election timeout.
    let timeouts =
        format!("--election-timeout-ms=1500 --script-timeout-ms=5s --write-timeout-ms={}", PATIENCE.as_millis());
    let arguments = format!("--max-memory=64mb --max-request-memory=64mb {timeouts}");
    let arguments = arguments.split(' ').map(str::to_owned).collect();
    let mut cluster =
        Cluster::start_with(Setup { arguments, memory_cap_bytes: Some(MEMORY_CAP_BYTES), ..Setup::default() });
    let term = |cluster: &Cluster| cluster.ask(cluster.leader()).expect("it answers")["term"].clone();
    let (first_term, mut random) = (term(&cluster), Rng::with_seed(seed));
    let mut clients = [1, 2, 3].map(|id| connect(&cluster, id));
    let (mut table, mut answered_count) = (table(&mut clients[0]), 0);
    random.shuffle(&mut table);
    for (name, docs) in table.iter().cycle().take(count) {
        let group = text_of(docs, "group").replace("bitmap", "string");
        let any = &SOURCES[random.usize(..SOURCES.len())];
        let (source, fill) = SOURCES.iter().find(|(source, _)| *source == group).unwrap_or(any);
        let id = random.usize(1..=3);
        let client = &mut clients[id - 1];
        reset(client, source, fill);
        let mut drawing = Drawing { random: random.fork(), source: (*source).to_owned(), request: words(name) };
        drawing.add_all(docs, false);
        let requests = wrapped(&drawing, &mut random);
        let shown = format!("{} x {:.200}", requests.len(), show_request(&drawing.request));
        let started = Instant::now();
        client.send(&requests);
        let mut left_bytes = READ_BYTES_MAX;
        let discard = |_| client.discard(&mut left_bytes).unwrap_or_else(|error| panic!("{error} after {shown}"));
        match requests.iter().map(discard).collect::<Option<Vec<bool>>>() {
            Some(errors) => answered_count += usize::from(errors.last() == Some(&false)),
            None => *client = connect(&cluster, id),
        }
        if started.elapsed() > Duration::from_secs(2) {
            say(&format!("{:.1?} for {shown}", started.elapsed()));
        }
        for id in 1..=3 {
            let bytes = peak_bytes(cluster.pid(id));
            assert!(bytes < RESIDENT_BYTES_MAX, "node {id} has taken {} MiB for {shown}", bytes >> 20);
        }
    }
    assert!(answered_count > count / 5, "only {answered_count} of {count} were valid");
    assert_eq!(term(&cluster), first_term, "there was an election:\n{}", role_changes_and_warnings(&cluster));
    cluster.settle();
    for id in 1..=3 {
        cluster.kill(id);
        let started = Instant::now();
        cluster.run(id);
        cluster.await_writes(id);
        assert!(started.elapsed() < RESTART_TIME_MAX, "node {id}");
    }
    cluster.settle();
    cluster.expect_match();
}

/// Sends these lines at once, and returns the replies. They must take little of the node's memory.
fn ask_in_little_memory(lines: &str) -> String {
    let arguments = ["--max-request-memory=64mb", "--max-unread-bytes=16mb"].map(str::to_owned).to_vec();
    let cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    let leader = cluster.leader();
    let bytes_before = peak_bytes(cluster.pid(leader));

    let mut stream = TcpStream::connect(cluster.address(leader)).expect("it listens");
    stream.write_all(format!("{lines}QUIT\n").as_bytes()).expect("it reads");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("it replies");

    let grown_bytes = peak_bytes(cluster.pid(leader)).saturating_sub(bytes_before);
    assert!(grown_bytes < 160 << 20, "the replies have taken {} MiB", grown_bytes >> 20);
    replies
}

#[test]
fn descriptions_of_all_commands_share_their_memory() {
    let lines = "COMMAND\nCOMMAND INFO\nCOMMAND DOCS\n".repeat(100);
    let replies = ask_in_little_memory(&format!("MULTI\n{lines}EXEC\nEVAL \"return redis.call('COMMAND')\" 0\n"));
    assert_eq!(replies.matches("\nzunionstore\r").count(), 301);
}

#[test]
fn descriptions_in_a_pipeline_are_sent_before_more_are_made() {
    let lines = format!("INCR n\nCOMMAND DOCS{}\n", " client".repeat(16)).repeat(300);
    let replies = ask_in_little_memory(&format!("{lines}GET n\n"));
    assert_eq!(replies.matches("\nclient|list\r").count(), 300 * 16);
    assert!(replies.ends_with("\n300\r\n+OK\r\n"));
}

#[test]
#[ignore = "handles many megabytes"]
fn descriptions_in_pipelined_transactions_are_sent_before_more_are_made() {
    let lines = format!("MULTI\nINCR n\nCOMMAND DOCS{}\nEXEC\n", " client".repeat(16)).repeat(1000);
    assert!(ask_in_little_memory(&format!("{lines}GET n\n")).ends_with("\n1000\r\n+OK\r\n"));
}

#[test]
fn descriptions_in_a_transaction_fail_above_the_limit() {
    let lines = format!("COMMAND DOCS{}\n", " client".repeat(16)).repeat(320);
    let replies = ask_in_little_memory(&format!("MULTI\n{lines}SLOWLOG RESET\nINCR n\nEXEC\n"));
    assert!(replies.contains("client|list") && replies.ends_with("ask for fewer at a time\r\n+OK\r\n:1\r\n+OK\r\n"));
}

#[test]
fn descriptions_of_a_repeated_name_fail_above_the_limit() {
    let names = " client".repeat(9000);
    let replies = ask_in_little_memory(&format!("COMMAND DOCS{names}\nCOMMAND INFO{names}\n"));
    assert_eq!(replies.matches("--max-request-memory").count(), 2);
}

#[test]
#[ignore = "sends requests of extreme sizes"]
fn no_command_takes_a_node_down() {
    let given = |name| std::env::var(name).ok().map(|number| number.parse::<u64>().expect("a number"));
    run(given("KV_SEED").unwrap_or_else(|| fastrand::u64(..)), given("KV_COMMANDS").unwrap_or(40) as usize);
}
