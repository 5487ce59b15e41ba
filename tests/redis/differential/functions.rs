//! `FUNCTION` and `FCALL`.

use fastrand::Rng;

use super::{Pair, run_family};
use crate::cluster::eventually;
use crate::cluster::resp::{Connection, Reply, Request, several, words};

pub(crate) const FORMS: &[&str] = &[
    "FUNCTION LOAD ?REPLACE library",
    "FUNCTION LOAD REPLACE library",
    "FUNCTION DELETE one|two",
    "FUNCTION FLUSH=SYNC|LIST|LIST=WITHCODE|LIST=LIBRARYNAME=T*|STATS",
    "FCALL|FCALL_RO put|get|fail|sizes|sneak|absent 1 k v",
    "FCALL|FCALL_RO put|get|sizes int k v",
    "FCALL put|PUT|get 1 k v",
    "SELECT db",
    "SCRIPT FLUSH",
];

const FUNCTIONS: [&str; 5] = [
    "redis.register_function('put', function(keys, args) return redis.call('set', keys[1], args[1]) end)",
    "redis.register_function{function_name = 'Get', flags = {'allow-stale', 'no-writes'}, description = 'a\\nb',
       callback = function(keys) return redis.call('get', keys[1]) end}",
    "redis.register_function('fail', function(keys) redis.call('append', keys[1], '!') error('on purpose') end)",
    "local function both(keys, args) return {#keys, #args, cjson.encode(args)} end
     redis.register_function{function_name = 'sizes', callback = both, flags = {'allow-oom'}}",
    "redis.register_function{function_name = 'sneak', flags = {'no-writes'},
       callback = function(keys) return redis.call('del', keys[1]) end}",
];

/// The words that a part of a form stands for.
pub(super) fn expand(rng: &mut Rng, word: &str) -> Option<Vec<Vec<u8>>> {
    (word == "library").then(|| {
        // Of several names that are taken, Redis reports any one. So `two` has one function, and
        // that is the only one that `one` can also have.
        let (name, functions) = match rng.bool() {
            true => ("one", FUNCTIONS.into_iter().filter(|_| rng.u32(..4) > 0).collect()),
            false => ("two", vec![FUNCTIONS[rng.usize(..2)]]),
        };
        vec![format!("#!lua name={name}\n{}", functions.join("\n")).into()]
    })
}

pub(super) fn load(name: &str, body: &str) -> Request {
    [words("FUNCTION LOAD REPLACE"), vec![format!("#!lua name={name}\n{body}").into()]].concat()
}

#[track_caller]
fn expect(kv: &mut Connection, request: &str, part: &str) {
    let reply = format!("{:?}", kv.ask(request));
    assert!(reply.contains(part), "{request}: {reply}");
}

#[test]
fn random_requests_on_functions_get_the_replies_of_redis() {
    run_family(FORMS);
}

#[test]
fn wrong_libraries_are_refused_with_the_words_of_redis() {
    let mut pair = Pair::start();
    let first_lines = "x;#!lua;#!lua\n;#!lua name=a name=b\n;#!lua x=1\n;#!js name=a\n;#!lua name=a-b\n;#!lua name=\n;\
                       #!lua name=\"a\n;#!LUA NAME=a\nreturn 1";
    for source in first_lines.split(';') {
        pair.compare(&[vec!["FUNCTION".into(), "LOAD".into(), source.into()]]);
    }
    let bodies = "x(;error('a');x = 1;redis.call('ping');local a = math.random();redis.log = 1;R();R(1);R(1, 2);R({}, 2);\
                  R('a-', F);R('a', F) R('a', F);R{};R{1};R{x = 1};R{function_name = 'a'};R{function_name = {}};\
                  R{callback = 1};R{description = {}};R{flags = 1};R{flags = {'x'}}";
    for body in bodies.split(';') {
        pair.compare(&[load("l", &body.replace('R', "redis.register_function").replace('F', "function() end"))]);
    }
    let late = "local register = redis.register_function
                register('late', function() register('x', function() end) end)
                register('global', function() leak = 1 end) register('keys', function() return KEYS end)";
    pair.compare(&[load("l", late)]);
    pair.compare(&several(
        "EVAL return(1) 1 k; FCALL late 0; FCALL global 0; FCALL keys 0; FUNCTION LOAD a b; FUNCTION LIST x; \
         FUNCTION LIST LIBRARYNAME; FUNCTION FLUSH x; FUNCTION FLUSH x y; FUNCTION KILL; FUNCTION RESTORE x; \
         FUNCTION RESTORE x y; FUNCTION RESTORE x y z; FLUSHALL; SCRIPT FLUSH; FUNCTION STATS",
    ));
}

#[test]
fn dumps_are_restored_in_both_directions() {
    let mut pair = Pair::start();
    pair.compare(&[load("one", &FUNCTIONS[..4].join("\n")), load("two", FUNCTIONS[4])]);
    let dumps = [pair.redis.ask("FUNCTION DUMP"), pair.kv.ask("FUNCTION DUMP")];
    for dump in dumps {
        let Reply::Bulk(_, payload) = dump else { panic!("{dump:?}") };
        let restore =
            |payload: &[u8], policy: &str| vec!["FUNCTION".into(), "RESTORE".into(), payload.into(), policy.into()];
        for (name, body) in
            [("two", FUNCTIONS[0]), ("three", FUNCTIONS[0]), ("four", &FUNCTIONS[0].replace("put", "x"))]
        {
            for policy in ["APPEND", "REPLACE", "FLUSH"] {
                pair.compare(&[words("FUNCTION FLUSH"), load(name, body), restore(&payload[1..], policy)]);
                let replies = [&mut pair.redis, &mut pair.kv].map(|one| one.ask_all(&[restore(&payload, policy)]));
                assert_eq!(replies[0][0].is_error(), replies[1][0].is_error(), "{name} {policy}: {replies:?}");
                pair.compare(&several("FUNCTION LIST WITHCODE; FCALL put 1 k v"));
            }
        }
    }
}

#[test]
fn functions_obey_permissions() {
    let mut pair = Pair::start();
    let other = "redis.register_function('other', function() return redis.pcall('get', 'other') end)";
    pair.compare(&[load("one", &[FUNCTIONS[0], FUNCTIONS[1], other].join("\n"))]);
    pair.compare(&several("ACL SETUSER ada on nopass ~mine +fcall +get; AUTH ada any"));
    pair.compare(&several(
        "FCALL get 1 mine; FCALL get 1 other; FCALL other 0; FCALL put 1 mine v; FCALL_RO get 1 mine; \
         FUNCTION FLUSH; FUNCTION LIST",
    ));
}

#[test]
fn a_function_is_whole_or_absent_and_leaves_nothing_behind() {
    let mut pair = Pair::start_with(&[]);
    let body = "local calls = 0
        redis.register_function('calls', function() calls = calls + 1 return calls end)
        redis.register_function('loop', function() redis.call('set', 'k', 'v') while true do end end)
        local function fill() redis.call('set', 'k', 'v') return redis.call('setrange', 'large', 100000, 'x') end
        redis.register_function('fill', fill)
        redis.register_function{function_name = 'force', callback = fill, flags = {'allow-oom'}}";
    let (mut other, kv) = (pair.connect(), &mut pair.kv);
    kv.ask_all(&[load("l", body)]);
    expect(kv, "FCALL calls 0", ":1");

    other.send(&[words("FCALL loop 0")]);
    eventually("the function runs", || {
        let stats = format!("{:?}", kv.ask("FUNCTION STATS"));
        let is_killed = stats.contains("\"loop\"") && !kv.ask("FUNCTION KILL").is_error();
        if is_killed { Ok(()) } else { Err(stats) }
    });
    assert!(format!("{:?}", other.receive()).contains("killed"));

    let many = "for i = 1, 5000 do redis.register_function('f' .. i, function() end) end";
    let reply = format!("{:?}", kv.ask_all(&[load(&"l".repeat(4000), many)]));
    assert!(reply.contains("descriptions of the functions exceed the limit"), "{reply}");

    expect(kv, "CONFIG SET maxmemory 50000", "OK");
    expect(kv, "FCALL fill 0", "-OOM");
    expect(kv, "EXISTS k large", ":0");
    expect(kv, "FCALL force 0", ":100001");
    let refused = kv.ask_all(&[load("l", &format!("{body} -- longer")), words("PFADD h a"), words("GEOADD g 1 1 a")]);
    assert!(refused.iter().all(|reply| format!("{reply:?}").starts_with("-OOM")), "{refused:?}");
    expect(kv, "FCALL calls 0", ":1");
    expect(kv, "FUNCTION DELETE l", "OK");
    expect(kv, "FCALL calls 0", "Function not found");
}

#[test]
fn a_library_that_loops_is_refused() {
    let mut pair = Pair::start_with(&["--script-timeout-ms", "100"]);
    let reply = format!("{:?}", pair.kv.ask_all(&[load("l", "while true do end")]));
    assert!(reply.contains("it ran for more than 100 ms"), "{reply}");
    pair.kv.ask_all(&[words("MULTI"), words("SET k v"), load("l", "while true do end")]);
    expect(&mut pair.kv, "EXEC", "EXECABORT");
    expect(&mut pair.kv, "EXISTS k", ":0");
    pair.compare(&[words("FUNCTION LIST")]);
}
