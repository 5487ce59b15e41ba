//! The functions that replace those of Lua give the results and errors of the originals.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use kv_node_resp::Frame;
use mlua::{Lua, LuaString};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{Echo, PATIENT, Words};
use crate::Call;

/// `try` notes what a function returns or raises.
const PRELUDE: &str = "
    local notes = {}
    local function show(value)
        local kind = type(value)
        return (kind == 'table' or kind == 'function') and kind or kind .. ' ' .. tostring(value)
    end
    local function note(...)
        for i = 1, select('#', ...) do
            local value = select(i, ...)
            if type(value) == 'table' then
                for key = -3, 12 do notes[#notes + 1] = show(value[key]) end
            else
                notes[#notes + 1] = show(value)
            end
        end
    end
    local function try(f) note(pcall(f)) end
";

#[track_caller]
fn compare(body: &str, arguments: &[Vec<u8>]) {
    thread_local! {
        static BOTH: RefCell<(Echo, Lua)> = RefCell::new((Echo::new(PATIENT), Lua::new()));
    }
    let text = format!("{PRELUDE} {body} return table.concat(notes, '|')");
    let arguments: Vec<Bytes> = arguments.iter().cloned().map(Bytes::from).collect();
    let (ours, stock) = BOTH.with_borrow_mut(|(echo, lua)| {
        let strings: Vec<LuaString> = arguments.iter().map(|text| lua.create_string(text).unwrap()).collect();
        lua.globals().set("ARGV", strings).unwrap();
        let stock: LuaString = lua.load(&text).set_name("@user_script").call(()).unwrap();
        let call =
            Call { text: text.as_bytes(), keys: &[], arguments: &arguments, is_read_only: false, function: None };
        (echo.engine.run(&call, Rc::new(RefCell::new(Words))), Bytes::copy_from_slice(&stock.as_bytes()))
    });
    let Ok(Frame::Bulk(ours)) = ours else { panic!("{body}: {ours:?}") };
    let notes = |text: &[u8]| text.split(|byte| *byte == b'|').map(|note| note.escape_ascii().to_string()).collect();
    let (ours, stock): (Vec<String>, Vec<String>) = (notes(&ours), notes(&stock));
    let same_count = ours.iter().zip(&stock).take_while(|(one, other)| one == other).count();
    assert_eq!(ours.get(same_count), stock.get(same_count), "note {same_count} of {body}");
}

fn joined(pieces: &'static str, count_max: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(select(pieces.split(' ').collect::<Vec<_>>()), 0..=count_max).prop_map(|pieces| pieces.concat().into_bytes())
}

const PATTERN: &str = "a a a b . . * * + - - ? ( ) () (a*) (.-) (%a) ((.)b?) ^ $ % %a %A %d %s %W %. %1 %2 %0 \
                       [ ] [ab] [^a] [a-c] []] [%d-] [a-%%] %b() %baa %b %f[a] %f[%z] %f \0";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn patterns_match_as_in_lua(
        subject in joined("a a a b b c 1 ( ) ] - . ^ $ % \t \0 é", 10),
        pattern in joined(PATTERN, 6),
        template in joined("x %0 %1 %2 %% %", 3),
        number in -12i32..12,
    ) {
        let body = "
            local s, p, template, n = unpack(ARGV)
            try(function() return s:find(p) end)
            try(function() return s:find(p, n) end)
            try(function() return s:find(p, n, true) end)
            try(function() return s:match(p, n) end)
            try(function() for a, b, c in s:gmatch(p) do note(a, b, c) end end)
            try(function() return s:gsub(p, template) end)
            try(function() return s:gsub(p, template, n) end)
            try(function() return s:gsub(p, {a = 'A', b = false, c = {}, [2] = 2.5, [''] = 'E'}) end)
            try(function() return s:gsub(p, function(...) note(...) return (select(-1, ...)) end) end)";
        compare(body, &[subject, pattern, template, format!("{number}").into_bytes()]);
    }
}

#[test]
fn classes_have_the_bytes_that_they_have_in_lua() {
    let body = "
        local all = '' for byte = 0, 255 do all = all .. string.char(byte) end
        for byte = 1, 255 do
            try(function() return all:gsub('%' .. string.char(byte), '') end)
            try(function() return all:gsub('[^%' .. string.char(byte) .. ']', '') end)
        end
        for count = 31, 33 do try(function() return ('a'):rep(40):match(('(a)'):rep(count)) end) end
        note(('a'):rep(5000):find(('a?'):rep(5000)))";
    compare(body, &[]);
}

/// Each function with up to three of these arguments, called by its name, as a method and by
/// `pcall`.
#[test]
#[ignore = "compares many calls with stock Lua"]
fn arguments_are_checked_as_in_lua() {
    let functions = "string.find string.match string.gsub string.rep string.char string.format math.max math.min \
                     table.insert table.remove table.sort table.foreach table.foreachi";
    for function in functions.split(' ') {
        let name = function.split_once('.').unwrap().1;
        let body = format!(
            "local function values()
                 return {{nil, 2, -1.5, 2^32 + 1, '1', 'x%d', true, {{3, 1, 2}}, {{1, 'a'}}, math.max, function(a, b) return a == 3 end}}
             end
             local function all(...)
                 local given, count = {{...}}, select('#', ...)
                 try(function() return {function}(unpack(given, 1, count)) end)
                 try(function() return ('a1'):{name}(unpack(given, 1, count)) end)
                 note(pcall({function}, ...))
                 if type(given[1]) == 'table' then note(given[1]) end
             end
             all()
             for a = 1, 11 do
                 all(values()[a])
                 for b = 1, 11 do
                     all(values()[a], values()[b])
                     for c = 1, 11 do all(values()[a], values()[b], values()[c]) end
                 end
             end"
        );
        compare(&body, &[]);
    }
}

#[test]
#[ignore = "compares many calls with stock Lua"]
fn callbacks_and_long_tables_behave_as_in_lua() {
    for body in [
        "try(function() return ('a'):gsub('a', function() error({'a table'}) end) end)",
        "try(function() return ('a'):gsub('a', function() error('\\255', 2) end) end)",
        "try(function() return ('a'):gsub('a', function() ('b'):gsub('b', function() error(5) end) end) end)",
        "try(function() return ('a'):gsub('a', string.rep) end)",
        "try(function() return ('ab'):gsub('.', setmetatable({}, {__index = function(_, key) return key:upper() end})) end)",
        "note(coroutine.resume(coroutine.create(function() ('a'):gsub('a', coroutine.yield) end)))",
        "try(function() coroutine.wrap(math.max) end) try(function() coroutine.create() end)",
        "try(function() for _ in string.gmatch() do end end) try(function() for _ in ('a'):gmatch('[') do end end)",
        "try(function() table.sort({1, 2, 3, 4, 5}, function() return true end) end)",
        "try(function() table.sort({{}, {}}) end) try(function() table.sort({1, 2}, function() error() end) end)",
        "local t = {} for i = 1, 20000 do t[i] = i * 7919 % 10007 end table.sort(t) note(table.concat(t))",
        "local t = {1, 2, 3} table.insert(t, -200000, 0) note(t, t[-200000])",
        "local t = {} for i = 18, 0, -1 do t[2^i] = i end note(#t, table.remove(t, 1), t, t[2^18 - 1])",
        "note(select('#', table.foreach({1}, function() end)), table.foreachi({5}, function() return false end))",
        "note(math.max(0 / 0, 1) == 1, math.min(1, 0 / 0), 1 / math.max(-0, 0), ('ab'):rep(5000))",
    ] {
        compare(body, &[]);
    }
}

#[test]
fn an_uncaught_error_names_the_line_of_the_callback() {
    for call in ["('a'):gsub('a', fail)", "table.sort({1, 2}, fail)"] {
        let reply =
            Echo::new(PATIENT).run(&format!("local function fail()\nerror({{err = 'MY error'}})\nend\nreturn {call}"));
        let is_right = |text: &str| text.starts_with("MY error script: ") && text.ends_with("@user_script:2.");
        assert!(matches!(&reply, Ok(Frame::Error(text)) if is_right(text)), "{reply:?}");
    }
}
