//! Every function that a script can reach, and why it obeys the limits of time, memory and stack.

use std::collections::BTreeSet;
use std::sync::mpsc::channel;
use std::time::Duration;

use kv_node_resp::Frame;

use super::{Echo, PATIENT};
use crate::{Limits, ScriptCache};

/// These take constant time, or convert at most two strings to numbers.
const CONSTANT: &str = "
    cjson.decode_invalid_numbers cjson.decode_max_depth cjson.encode_invalid_numbers cjson.encode_keep_buffer
    cjson.encode_max_depth cjson.encode_number_precision cjson.encode_sparse_array cjson.new
    bit.arshift bit.bnot bit.bswap bit.lshift bit.rol bit.ror bit.rshift bit.tobit bit.tohex
    coroutine.running coroutine.status gcinfo getmetatable ipairs os.clock pairs rawequal setmetatable type
    math.abs math.acos math.asin math.atan math.atan2 math.ceil math.cos math.cosh math.deg math.exp math.floor
    math.fmod math.frexp math.ldexp math.log math.log10 math.mod math.modf math.pow math.rad math.random
    math.randomseed math.sin math.sinh math.sqrt math.tan math.tanh
    redis.breakpoint redis.replicate_commands redis.set_repl redis.setresp string.len table.setn";

/// These make at most one pass over the heap and keep nothing outside of it, like the instructions
/// of Lua. The interval of the hook accounts for that. Those that call others nest 200 deep at
/// most.
const ONE_PASS: &str = "
    assert collectgarbage error next pcall rawget rawset select tonumber tostring unpack xpcall
    coroutine.resume coroutine.yield redis.debug redis.error_reply redis.sha1hex redis.status_reply
    string.byte string.dump string.lower string.reverse string.sub string.upper table.concat table.getn table.maxn";

/// Values for the scripts below. Each takes little memory, and stands for much more.
const SETUP: &str = "
    local function many(value, count) local all = {} for i = 1, count or 7000 do all[i] = value end return all end
    local function long(text) return text:rep(2^23 / #text) end
    local function sparse()
        local keys = '' for i = 0, 29 do keys = keys .. '[2^' .. i .. '] = 1,' end
        return loadstring('return {' .. keys .. '}')()
    end
    local function fork(wrap)
        local function f(n) if n > 0 then wrap(f)(n - 1) wrap(f)(n - 1) end end
        f(60)
    end
    local exponential = ('a?'):rep(50) .. ('a'):rep(50) .. 'b'
    local function nested(count) local all = {} for _ = 1, count do all = {key = all} end return all end";

const TIME: &str = "it ran for more than";
const MEMORY: &str = "not enough memory";

/// These count their own work and memory. Each has scripts that would exceed a limit within one
/// call, and the error that they must get instead.
const COUNTED: &[(&str, &str, &str)] = &[
    ("string.find", "('a'):rep(50):find(exponential)", TIME),
    ("string.find", "long('a'):find('.-b')", TIME),
    ("string.find", "long('a'):find('[' .. long('b') .. 'a]*c')", TIME),
    ("string.find", "long('('):find('%b()')", TIME),
    ("string.find", "long('a'):find('(a*)%1b')", TIME),
    ("string.find", "long('a'):find(('a?'):rep(2^20))", "pattern too complex"),
    ("string.find", "long('a'):find(('a'):rep(2^22) .. 'b', 1, true)", TIME),
    ("string.match", "('a'):rep(50):match(exponential)", TIME),
    ("string.gmatch", "('a'):rep(50):gmatch(exponential)()", TIME),
    ("string.gfind", "('a'):rep(50):gfind(exponential)()", TIME),
    ("string.gsub", "('a'):rep(50):gsub(exponential, '')", TIME),
    ("string.gsub", "('a'):rep(50):gsub(exponential, {})", TIME),
    ("string.gsub", "long('a'):gsub('', long('%0'))", TIME),
    ("string.gsub", "long('a'):gsub('.', {a = long('b')})", MEMORY),
    (
        "string.gsub",
        "(function(f) f(f) end)(function(f) (long('a') .. 'b'):gsub('b', function() f(f) end) end)",
        MEMORY,
    ),
    ("string.rep", "(function() while true do (''):rep(2^31 - 1) end end)()", TIME),
    ("string.rep", "long('a'):rep(2^31 - 1)", MEMORY),
    ("string.format", "('%d'):rep(7000):format(unpack(many(long('0'))))", MEMORY),
    ("string.char", "string.char(unpack(many(long('0'))))", TIME),
    ("math.max", "math.max(unpack(many(long('0'))))", TIME),
    ("math.min", "math.min(unpack(many(long('0'))))", TIME),
    ("bit.band", "bit.band(unpack(many(long('0'))))", TIME),
    ("bit.bor", "bit.bor(unpack(many(long('0'))))", TIME),
    ("bit.bxor", "bit.bxor(unpack(many(long('0'))))", TIME),
    ("table.insert", "table.insert({}, -2^31, 1)", TIME),
    ("table.insert", "table.insert(sparse(), 1, 1)", TIME),
    ("table.remove", "table.remove(sparse(), 1)", TIME),
    ("table.sort", "table.sort(many(('\\0'):rep(2^20), 50000))", TIME),
    ("table.sort", "table.sort(sparse(), redis.breakpoint)", TIME),
    ("table.foreachi", "table.foreachi(sparse(), redis.debug)", TIME),
    ("table.foreach", "table.foreach(many(1), function() while true do end end)", TIME),
    ("loadstring", "loadstring('return ' .. long('a or ') .. 'a')", TIME),
    ("load", "(function(text) load(function() return text end) end)(long(' '))", MEMORY),
    ("coroutine.wrap", "fork(coroutine.wrap)", TIME),
    ("coroutine.create", "fork(function(f) return function(n) coroutine.resume(coroutine.create(f), n) end end)", TIME),
    ("cjson.encode", "cjson.encode(many(long('a')))", MEMORY),
    ("cjson.encode", "cjson.encode_sparse_array(false, 0) or cjson.encode({[2^31 - 1] = 1})", TIME),
    ("cjson.encode", "cjson.encode_max_depth(1e9), cjson.encode(nested(1e5))", "excessive nesting"),
    ("cjson.decode", "cjson.decode_max_depth(1e9), cjson.decode(long('{\"a\":'))", "too many nested"),
    ("cmsgpack.pack", "cmsgpack.pack(many(long('a')))", MEMORY),
    ("cmsgpack.pack", "cmsgpack.pack(unpack(many(long('a'))))", MEMORY),
    ("cmsgpack.unpack", "cmsgpack.unpack(long('\\161a'))", "stack"),
    ("cmsgpack.unpack_limit", "cmsgpack.unpack_limit(long('\\1'), 1e9)", "too many return values"),
    ("cmsgpack.unpack_one", "cmsgpack.unpack_one(long('\\145'))", "too many nested"),
    ("struct.pack", "struct.pack(('s'):rep(7000), unpack(many(long('a'))))", MEMORY),
    ("struct.unpack", "struct.unpack(long('b'), long('a'))", "too many results"),
    ("struct.size", "(function(format) while true do struct.size(format) end end)(long('b'))", TIME),
    ("redis.call", "redis.call('DEL', unpack(many(long('a'))))", MEMORY),
    ("redis.pcall", "redis.pcall('DEL', unpack(many(long('a'))))", MEMORY),
    ("redis.acl_check_cmd", "redis.acl_check_cmd('DEL', unpack(many(long('a'))))", MEMORY),
    ("redis.log", "redis.log(9, unpack(many(long('a'))))", "Invalid debug level"),
];

/// Runs a script on a stack like the executor's, and expects an error. A script that ignores the
/// time limit fails the test and does not hold it up.
#[track_caller]
fn expect_error(script: &str, error: &'static str) {
    let time_max = if error == TIME { Duration::from_millis(100) } else { PATIENT.time_max };
    let (text, (sender, receiver)) = (format!("{SETUP} {script}"), channel());
    let run = move || {
        let mut echo = Echo::new(Limits { time_max, ..PATIENT });
        let (Ok(reply) | Err(reply)) = echo.run(&text);
        echo.check("return 1", Frame::Integer(1));
        sender.send(reply)
    };
    std::thread::Builder::new().stack_size(64 << 20).spawn(run).unwrap();
    match receiver.recv_timeout(Duration::from_secs(60)) {
        Ok(Frame::Error(text)) => assert!(text.contains(error), "{script}: {text:.200}"),
        Ok(_) => panic!("{script}: no error"),
        Err(error) => panic!("{script}: {error}"),
    }
}

/// If this fails, read the new function for loops, recursion and allocations, and add it above.
#[test]
fn every_function_is_classified() {
    let script = "
        local names = {}
        local function visit(prefix, fields)
            for name, value in pairs(fields) do
                if type(value) == 'function' then
                    names[#names + 1] = prefix .. name
                elseif type(value) == 'table' and value ~= _G and name ~= 'server' then
                    visit(prefix .. name .. '.', value)
                end
            end
        end
        visit('', _G)
        visit('cjson.', cjson.new())
        for name, value in pairs(string) do assert(('')[name] == value, name) end
        assert(server == redis and not getmetatable(''))
        return table.concat(names, ' ')";
    let Ok(Frame::Bulk(names)) = Echo::new(PATIENT).run(script) else { panic!("the script fails") };
    let reachable: BTreeSet<&str> = str::from_utf8(&names).unwrap().split(' ').collect();
    let counted = COUNTED.iter().map(|(name, ..)| *name);
    let classified: BTreeSet<&str> =
        [CONSTANT, ONE_PASS].into_iter().flat_map(str::split_whitespace).chain(counted).collect();
    assert_eq!(reachable.symmetric_difference(&classified).collect::<Vec<_>>(), [] as [&&str; 0]);
}

/// A debug build of Lua checks each use of its stack, and aborts if there is no room.
#[test]
fn every_function_takes_more_arguments_than_a_frame_has_slots() {
    let counted = COUNTED.iter().map(|(name, ..)| *name);
    let names: BTreeSet<&str> =
        [CONSTANT, ONE_PASS].into_iter().flat_map(str::split_whitespace).chain(counted).collect();
    let mut echo = Echo::new(PATIENT);
    for name in names {
        let script = format!(
            "{SETUP}
             for _, first in ipairs {{ 1, 'b', many(1, 300), function() return unpack(many(true, 300)) end }} do
                 for _, count in ipairs {{ 0, 19, 20, 21, 300 }} do pcall({name}, first, unpack(many(1, count))) end
             end
             return 1"
        );
        echo.check(&script, Frame::Integer(1));
    }
}

#[test]
#[ignore = "runs scripts or transactions up to their limits"]
fn no_call_of_a_function_exceeds_a_limit() {
    for (_, script, error) in COUNTED {
        expect_error(&format!("return {script}"), error);
    }
}

#[test]
fn no_reply_exceeds_a_limit() {
    for item in ["long('a')", "{ok = long('a')}", "{verbatim_string = {format = 'txt', string = long('a')}}"] {
        expect_error(&format!("return many({item})"), MEMORY);
    }
}

/// The texts of such errors are not in Lua's heap.
#[test]
fn caught_errors_count_as_memory() {
    expect_error("local text = long('a') while true do pcall(collectgarbage, text) end", MEMORY);
}

/// Without a shorter interval, the hook would first run after all these instructions.
#[test]
#[ignore = "runs scripts or transactions up to their limits"]
fn slow_instructions_do_not_outlast_the_time_limit() {
    let grow = format!("local s = '\\0' {}", "s = s .. s ".repeat(24));
    for slow in ["local _ = s < s", "local _ = s:upper()", "coroutine.wrap(function() return s < s end)()"] {
        let mut echo = Echo::new(Limits::of(Duration::from_millis(100)));
        let reply = echo.run(&format!("{grow} {}", format!("do {slow} end ").repeat(150)));
        super::expect_error(&reply.expect_err(slow), "ERR Script killed: it ran for more than");
    }
}

#[test]
fn a_source_that_is_slow_to_compile_is_refused() {
    let script = format!("return {}a", "a or ".repeat(1 << 20));
    expect_error(&script, TIME);
    let refusal = ScriptCache::default().add(script.as_bytes(), Duration::from_millis(20));
    assert_eq!(refusal.unwrap_err(), "ERR Error compiling script (new function): timed out after 20 ms");

    let long = format!("local sum = 0 {}", "sum = sum + 1\n".repeat(2000));
    Echo::new(PATIENT).check(&format!("{long} return sum"), Frame::Integer(2000));
    let refusal = ScriptCache::default().add(format!("{long} end").as_bytes(), PATIENT.time_max).unwrap_err();
    assert!(refusal.ends_with("user_script:2001: '<eof>' expected near 'end'"), "{refusal}");
}

/// Rust can hold 8000 references to Lua values, and a script can use them up at any point.
#[test]
fn running_out_of_references_is_an_error() {
    let script = "
        local function work()
            return cjson.encode({a = {'b'}}), ('a b'):gsub('%a', string.upper), table.sort({'b', 'a'}), loadstring('')
        end
        local all = many('a', 7990)
        for count = 7900, 7990 do
            pcall(function() ('a'):gsub('a', work, 1, unpack(all, 1, count)) end)
        end
        error('it has ended')";
    expect_error(script, "it has ended");
}
