//! The engine by itself: limits, and what scripts may leave behind. The replies of scripts are
//! compared with those of Redis in `command/tests/scripts.rs`.

mod inventory;
mod stock;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use super::{Call, Engine, Host, KillSwitch, Limits};

const PATIENT: Limits = Limits { time_max: Duration::from_secs(600), memory_bytes_max: 64 << 20 };

/// Replies with the words of each command.
struct Words;

impl Host for Words {
    fn call(&mut self, request: &[Bytes], _: bool, _: Protocol) -> Result<Frame, &'static str> {
        match &request[0][..] {
            b"stop" => Err("ERR no more"),
            _ => Ok(Frame::Array(request.iter().cloned().map(Frame::Bulk).collect())),
        }
    }

    fn may_call(&self, request: &[Bytes]) -> Option<bool> {
        Some(&request[0][..] != b"stop")
    }
}

/// An engine whose commands reply with their words.
struct Echo {
    engine: Engine,
    switch: Arc<KillSwitch>,
}

impl Echo {
    fn new(limits: Limits) -> Echo {
        let switch = Arc::default();
        Echo { engine: Engine::new(limits, Arc::clone(&switch)), switch }
    }

    fn run(&mut self, text: &str) -> Result<Frame, Frame> {
        let call = Call { text: text.as_bytes(), keys: &[], arguments: &[], is_read_only: false, function: None };
        self.engine.run(&call, Rc::new(RefCell::new(Words)))
    }

    #[track_caller]
    fn check(&mut self, text: &str, reply: Frame) {
        assert_eq!(self.run(text), Ok(reply), "{text}");
    }
}

#[track_caller]
fn expect_error(reply: &Frame, start: &str) {
    assert!(matches!(reply, Frame::Error(text) if text.starts_with(start)), "{reply:?}");
}

/// Whatever a script does to go on.
const ENDLESS: [&str; 6] = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while true do xpcall(function() while true do end end, function() while true do end end) end",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "while true do pcall(table.sort, {3, 2, 1}, function() while true do end end) end",
    "while true do redis.pcall('PING') end",
];

#[test]
fn a_script_that_runs_too_long_is_stopped() {
    let mut echo = Echo::new(Limits { time_max: Duration::from_millis(20), ..PATIENT });
    for script in ENDLESS {
        expect_error(&echo.run(script).unwrap_err(), "ERR Script killed: it ran for more than 20 ms;");
        echo.check("return 1", Frame::Integer(1));
    }
}

#[test]
fn a_script_can_be_killed() {
    let mut echo = Echo::new(PATIENT);
    assert!(!echo.switch.kill(), "none runs");
    for script in ENDLESS {
        let switch = Arc::clone(&echo.switch);
        let killer = std::thread::spawn(move || {
            while !switch.kill() {
                std::thread::yield_now();
            }
        });
        expect_error(&echo.run(script).unwrap_err(), "ERR Script killed by user with SCRIPT KILL... script: ");
        killer.join().unwrap();
        echo.check("return 1", Frame::Integer(1));
    }
}

#[test]
fn a_command_can_end_its_script() {
    let mut echo = Echo::new(PATIENT);
    for script in ["redis.call('stop')", "redis.pcall('stop')", "while true do pcall(redis.call, 'stop') end"] {
        expect_error(&echo.run(script).unwrap_err(), "ERR no more script: ");
        echo.check("return 1", Frame::Integer(1));
    }
}

/// Each of these tables has few bytes, and holds another one many times, which does the same.
#[test]
fn a_small_table_cannot_make_an_endless_text() {
    let mut echo = Echo::new(Limits::of(Duration::from_millis(20)));
    let tables = "local all = {} for _ = 1, 15 do local one = all all = {} for i = 1, 100 do all[i] = one end end";
    for result in ["all", "cjson.encode(all)", "cmsgpack.pack(all)"] {
        let reply = echo.run(&format!("{tables} return {result}")).unwrap_err();
        expect_error(&reply, "ERR Script killed: it ran for more than 20 ms;");
    }
    let mut echo = Echo::new(PATIENT);
    let reply = echo.run("local text, all = string.rep('x', 1e7), {} for i = 1, 100 do all[i] = {text} end return all");
    expect_error(&reply.unwrap_err(), "ERR not enough memory");
}

#[test]
#[ignore = "runs scripts or transactions up to their limits"]
fn a_script_that_needs_too_much_memory_fails() {
    let mut echo = Echo::new(PATIENT);
    for script in [
        "return string.rep('x', 100000000)",
        "local t = {} while true do t[#t + 1] = string.rep('x', 100000) .. #t end",
        "local s = 'x' while true do s = s .. s end",
        "return cjson.encode(string.rep('/', 50000000))",
        "return cjson.decode('[' .. string.rep('[],', 2000000) .. '1]')",
    ] {
        let reply = echo.run(script).expect_err("what it has written is discarded");
        assert!(matches!(&reply, Frame::Error(text) if text.contains("not enough memory")), "{script}: {reply:?}");
        echo.check("return #string.rep('x', 5000000)", Frame::Integer(5_000_000));
    }
}

/// Each pair leaves something in the interpreter, and looks for it.
#[test]
fn a_script_leaves_nothing_behind() {
    let mut echo = Echo::new(PATIENT);
    for (leave, look) in [
        ("table.insert(string, 'left') table.insert(_G, 'left')", "return {string[1] or 0, rawget(_G, 1) or 0}"),
        ("ARGV.x = 1 KEYS.x = 1", "return {ARGV.x or 0, KEYS.x or 0}"),
        ("pairs(string).format = nil", "return {string.format and 0, 0}"),
        (
            "for _, t in pairs(_G) do if type(t) == 'table' then pcall(rawset, t, 'x', 1) end end",
            "return {math.x or 0, 0}",
        ),
        ("cjson.encode_number_precision(1) redis.setresp(3)", "return {cjson.encode(1.25) == '1.25' and 0, 0}"),
        ("collectgarbage('stop')", "return {0, 0}"),
        ("error(redis)", "return {0, 0}"),
    ] {
        echo.run(leave).unwrap();
        echo.check(look, Frame::Array(vec![Frame::Integer(0), Frame::Integer(0)]));
    }
    echo.check("redis.setresp(3) return true", Frame::Boolean(true));
    echo.check("return true", Frame::Integer(1));
    let first = echo.run("math.randomseed(1) return math.random(1000000000)");
    assert_eq!(first, echo.run("math.randomseed(1) return math.random(1000000000)"));
    assert_ne!(echo.run("return math.random(1000000000)"), echo.run("return math.random(1000000000)"));
}

/// In Lua 5.1 these have crashed the process or given a script more than it should have.
#[test]
fn a_script_cannot_break_out() {
    let mut echo = Echo::new(PATIENT);
    for (script, error) in [
        ("return {unpack({}, 0, 2147483647)}", "too many results to unpack"),
        ("return {unpack({}, -2147483648, 2147483647)}", "too many results to unpack"),
        ("return {unpack({}, 1, 100000)}", "too many results to unpack"),
        ("local function f() return f() + 1 end return f()", "stack overflow"),
        ("local function f(x) return (x:gsub('.', f)) end return f('a')", "C stack overflow"),
        ("return loadstring(string.dump(function() end))()", "attempt to call a nil value"),
        ("return getfenv(1)", "nonexistent global variable 'getfenv'"),
        ("return newproxy(true)", "nonexistent global variable 'newproxy'"),
        ("return os.execute('true')", "attempt to call field 'execute' (a nil value)"),
    ] {
        let reply = std::thread::scope(|scope| {
            let run = || Echo::new(PATIENT).run(script);
            std::thread::Builder::new().stack_size(64 << 20).spawn_scoped(scope, run).unwrap().join().unwrap()
        });
        assert!(matches!(&reply, Ok(Frame::Error(text)) if text.contains(error)), "{script}: {reply:?}");
    }
    echo.check("return os.clock() >= 0", Frame::Integer(1));
    echo.check("return #redis.call('a', 'b', 3)", Frame::Integer(3));
}

/// Functions that take many arguments get them all.
#[test]
fn a_command_may_have_thousands_of_words() {
    let mut echo = Echo::new(PATIENT);
    let script = "local t = {} for i = 1, 7000 do t[i] = i end return #redis.call('DEL', unpack(t))";
    echo.check(script, Frame::Integer(7001));
    echo.check("return unpack({5}, 1, 7900)", Frame::Integer(5));
    echo.check("return select('#', pcall(unpack, {}, 1, 7900))", Frame::Integer(7901));
}

#[test]
fn cached_scripts_take_no_room_from_the_arguments_of_a_call() {
    let mut echo = Echo::new(PATIENT);
    (0..1500).for_each(|number| assert_eq!(echo.run(&format!("return {number}")), Ok(Frame::Integer(number))));
    let many = "local keys = {} for i = 1, 7000 do keys[i] = 'key' .. i end return #redis.call('del', unpack(keys))";
    assert_eq!(echo.run(many), Ok(Frame::Integer(7001)));
}

/// The order of a table's keys shows their hashes. These orders are those of Redis. Unpatched Lua
/// skips the byte in which the keys differ, and takes quadratic time for many such strings.
#[test]
fn every_byte_of_a_string_is_hashed() {
    let mut echo = Echo::new(PATIENT);
    for (key, order) in [("i .. ('x'):rep(99)", "769813254"), ("('x'):rep(998) .. i .. 'x'", "369174258")] {
        let script = format!(
            "local keys, order = {{}}, ''
             for i = 1, 9 do keys[{key}] = i end
             for _, i in pairs(keys) do order = order .. i end
             return order"
        );
        echo.check(&script, Frame::Bulk(Bytes::from(order)));
    }
}

/// A native function has 20 free slots, and a debug build of Lua aborts if it uses more.
#[test]
fn any_number_of_values_passes_through_a_protected_call() {
    let calls = [
        "pcall(unpack, all)",
        "pcall(select, 1, unpack(all))",
        "select(2, pcall(pcall, unpack, all))",
        "xpcall(function() return unpack(all) end, error)",
        "pcall(string.byte, ('a'):rep(#all), 1, -1)",
        "pcall(cmsgpack.unpack, cmsgpack.pack(unpack(all)))",
        "coroutine.resume(coroutine.create(function(...) return ... end), unpack(all))",
        "coroutine.resume(coroutine.create(function() coroutine.yield(unpack(all)) end))",
        "coroutine.wrap(function() return pcall(unpack, all) end)()",
    ];
    for count in (1..100).chain([1000, 7000]) {
        // A new interpreter has a small stack, so some of these counts fill it exactly.
        let mut echo = Echo::new(PATIENT);
        let setup = format!("local all = {{}} for i = 1, {count} do all[i] = i end");
        for call in calls {
            echo.check(&format!("{setup} return #{{{call}}}"), Frame::Integer(count + 1));
        }
        echo.check(&format!("{setup} return unpack(all)"), Frame::Integer(1));
    }
}

#[test]
fn unpack_has_the_limits_of_redis() {
    let mut echo = Echo::new(PATIENT);
    for (arguments, count_max) in [("all", 7999), ("all, 1", 7998), ("all, 1, #all", 7997)] {
        let script =
            |count| format!("local all = {{}} for i = 1, {count} do all[i] = 'v' end return #{{unpack({arguments})}}");
        echo.check(&script(count_max), Frame::Integer(count_max));
        let (Ok(refusal) | Err(refusal)) = echo.run(&script(count_max + 1));
        expect_error(&refusal, "ERR user_script:1: too many results to unpack");
    }
}

#[test]
fn a_stack_overflow_in_the_collector_leaves_the_memory_limit_in_force() {
    for nest in ["pcall(f, n - 1)", "coroutine.resume(coroutine.create(f), n - 1)"] {
        let mut echo = Echo::new(Limits { memory_bytes_max: 8 << 20, ..PATIENT });
        let script = format!(
            "local function f(n)
                 if n > 0 then return {nest} end
                 for _ = 1, 2000 do cjson.encode(cjson.decode('[[], [], []]')) end
             end
             for n = 190, 200 do f(n) end
             local text = 'x' for _ = 1, 24 do text = text .. text end return #text"
        );
        expect_error(&echo.run(&script).unwrap_err(), "ERR not enough memory");
    }
}

#[test]
fn objects_are_encoded_with_all_keys_and_at_every_depth() {
    let mut echo = Echo::new(PATIENT);
    let large_keys = "for key = 2^40, 2^40 + 50 do
                          if not cjson.encode({[key] = 7, a = 2}):find(':7') then return key end
                      end return 0";
    echo.check(large_keys, Frame::Integer(0));
    let deep = "local t = {} for _ = 1, 999 do t = {a = t} end return #cjson.encode(t)";
    let encode = move || Echo::new(PATIENT).check(deep, Frame::Integer(999 * 6 + 2));
    std::thread::Builder::new().stack_size(64 << 20).spawn(encode).unwrap().join().unwrap();
}
