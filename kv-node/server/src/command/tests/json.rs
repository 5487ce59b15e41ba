//! Exact replies of the commands on JSON documents.

use std::sync::Arc;

use kv_node_resp::encode_request;

use super::talk_to;
use crate::replication::backend::testing::TestBackend;

const DOCUMENT: &str = r#"JSON.SET k $ {"a":[1,2.5,"x"],"b":{"a":true,"s":"é"},"n":7}"#;
const NO_KEY: &str = "-ERR could not perform this operation on a key that doesn't exist";

/// The replies to requests whose words are separated by spaces, as one line without the lengths of
/// strings.
pub(super) fn replies_of(backend: TestBackend, requests: &[&str]) -> String {
    let mut sent = Vec::new();
    for request in requests {
        encode_request(&request.split(' ').collect::<Vec<_>>(), &mut sent);
    }
    let received = talk_to(Arc::new(backend), &sent);
    let is_length = |line: &&str| line.strip_prefix('$').is_some_and(|length| length.parse::<u32>().is_ok());
    received.split_terminator("\r\n").filter(|line| !is_length(line)).collect::<Vec<_>>().join(" ")
}

/// Sends each request after the document, in this protocol: alone, in `MULTI`, and with a document
/// that is large.
#[track_caller]
fn check_in(protocol: u8, cases: &[(&str, &str)]) {
    let hello = format!("HELLO {protocol}");
    let padding = format!("JSON.SET k $.padding \"{}\"", "p".repeat(9000));
    for (request, expected) in cases {
        let after = |requests: &[&str]| {
            let all = replies_of(TestBackend::new(), &[&[&hello, DOCUMENT], requests].concat());
            all.rsplit_once("+PONG ").expect("it answers").1.to_owned()
        };
        assert_eq!(after(&["PING", request]), *expected, "{request}");
        assert_eq!(after(&["MULTI", "PING", request, "EXEC"]), *expected, "{request} in MULTI");
        assert_eq!(after(&[&padding, "JSON.DEL k $.padding", "PING", request]), *expected, "{request}, large");
    }
}

#[test]
fn get_has_one_value_for_a_legacy_path_and_all_matches_otherwise() {
    check_in(
        2,
        &[
            ("JSON.GET k", r#"{"a":[1,2.5,"x"],"b":{"a":true,"s":"é"},"n":7}"#),
            ("JSON.GET k $..a", r#"[[1,2.5,"x"],true]"#),
            ("JSON.GET k ..a[1]", "2.5"),
            ("JSON.GET k n .b.a n", r#"{"n":7,".b.a":true}"#),
            ("JSON.GET k n $.x", r#"{"n":[7],"$.x":[]}"#),
            ("JSON.GET k noescape INDENT > NEWLINE / SPACE _ $.b", r#"[/>{/>>"a":_true,/>>"s":_"é"/>}/]"#),
            ("JSON.GET k x", "-ERR Path '$.x' does not exist"),
            ("JSON.GET none $", "$-1"),
            ("JSON.MGET k none k .n", "*3 7 $-1 7"),
            ("JSON.MGET k .x", "*1 $-1"),
        ],
    );
}

#[test]
fn reads_of_one_path() {
    check_in(
        2,
        &[
            ("JSON.TYPE k $.a[*]", "*3 integer number string"),
            ("JSON.TYPE k", "object"),
            ("JSON.TYPE k .x", "$-1"),
            ("JSON.STRLEN k $.b.*", "*2 $-1 :2"),
            ("JSON.STRLEN k n", "-WRONGTYPE wrong type of path value - expected string but found integer"),
            ("JSON.ARRLEN k a", ":3"),
            ("JSON.ARRLEN none $", NO_KEY),
            ("JSON.ARRLEN none", "$-1"),
            ("JSON.OBJLEN k $", "*1 :3"),
            ("JSON.OBJKEYS k", "*3 a b n"),
            ("JSON.ARRINDEX k $..a 2.5", "*2 :1 $-1"),
            ("JSON.ARRINDEX k a 1.0", ":-1"),
            ("JSON.ARRINDEX k a \"x\" 0 -1", ":-1"),
            ("JSON.RESP k", "*7 +{ a *4 +[ :1 2.5 x b *5 +{ a +true s é n :7"),
            ("JSON.DEBUG MEMORY k $.a[1]", "*1 :8"),
            ("JSON.DEBUG MEMORY none", ":0"),
            ("TYPE k", "+ReJSON-RL"),
            ("SCAN 0 TYPE rejson-rl", "*2 0 *1 k"),
        ],
    );
    check_in(3, &[("JSON.TYPE k $.n", "*1 *1 integer"), ("JSON.TYPE none", "*1 _"), ("JSON.RESP k a[1]", ",2.5")]);
}

#[test]
fn replies_of_writes() {
    check_in(
        2,
        &[
            ("JSON.SET k $.n 1 NX", "$-1"),
            ("JSON.SET k $.x 1 xx", "$-1"),
            ("JSON.SET k $.x.y 1", "$-1"),
            ("JSON.SET k $..x 1", "-ERR wrong static path"),
            ("JSON.SET k $.a[3] 1", "-ERR index out of bounds"),
            ("JSON.SET k $ 1 NX XX", "-ERR syntax error"),
            ("JSON.SET k $ [1e6] FPHA fp16", "-ERR value out of range for F16"),
            ("JSON.SET k $ hello", "-ERR expected value at line 1 column 1"),
            ("JSON.SET none $.a 1", "-ERR new objects must be created at the root"),
            ("JSON.SET none $..a 1", "-ERR new objects must be created at the root"),
            ("JSON.DEL k $..a", ":2"),
            ("JSON.DEL none", ":0"),
            ("JSON.CLEAR k $..*", ":3"),
            ("JSON.TOGGLE k $..a", "*2 $-1 :0"),
            ("JSON.TOGGLE k b.a", "false"),
            ("JSON.TOGGLE k n", "-ERR Path 'n' does not exist or not a bool"),
            ("JSON.NUMINCRBY k $.a[*] 2", "[3,4.5,null]"),
            ("JSON.NUMINCRBY k n 1.0", "8.0"),
            ("JSON.NUMINCRBY k n 18446744073709551615", "-ERR numeric overflow"),
            ("JSON.NUMINCRBY none n 1", NO_KEY),
            ("JSON.NUMMULTBY k .a[*] 2", "5.0"),
            ("JSON.NUMMULTBY k n 1e308", "-ERR result is not a number"),
            ("JSON.NUMPOWBY k $.a[*] 2", "[1,6.25,null]"),
            ("JSON.NUMPOWBY k $['n','n'] 2", "[49,2401]"),
            ("JSON.STRAPPEND k b.s \"s\"", ":3"),
            ("JSON.ARRAPPEND k $..a 1 {}", "*2 :5 $-1"),
            ("JSON.ARRAPPEND k b 1", "-ERR Path 'b' does not exist or not an array"),
            ("JSON.ARRINSERT k a -4 1", "-ERR index out of bounds"),
            ("JSON.ARRPOP k $.a", "*1 \"x\""),
            ("JSON.ARRPOP k a -9", "1"),
            ("JSON.ARRTRIM k a 1 9", ":2"),
        ],
    );
    check_in(3, &[("JSON.NUMINCRBY k $.a[*] 2", "*3 :3 ,4.5 _"), ("JSON.NUMINCRBY k n 1", "*1 :8")]);
}

#[test]
fn effects_of_writes() {
    for (request, expected) in [
        ("JSON.SET k $..a null", r#"{"a":null,"b":{"a":null,"s":"é"},"n":7}"#),
        ("JSON.SET k . [[1,2.0],[1,2]] FPHA FP32", "[[1.0,2.0],[1,2]]"),
        ("JSON.MSET k $.x {} k $.x.y 1 k $..a 0", r#"{"a":0,"b":{"a":0,"s":"é"},"n":7,"x":{"y":1}}"#),
        (r#"JSON.MERGE k $ {"a":null,"b":{"c":{"d":null}},"n":[]}"#, r#"{"b":{"a":true,"s":"é","c":{}},"n":[]}"#),
        ("JSON.MSET k $.n 1 k $.x.y 1", r#"{"a":[1,2.5,"x"],"b":{"a":true,"s":"é"},"n":7}"#),
        ("JSON.DEL k $.a[?(@<3)]", r#"{"a":["x"],"b":{"a":true,"s":"é"},"n":7}"#),
        ("JSON.DEL k $[?(@.s!='é')]", r#"{"b":{"a":true,"s":"é"}}"#),
        ("JSON.NUMPOWBY k n 3", r#"{"a":[1,2.5,"x"],"b":{"a":true,"s":"é"},"n":343}"#),
        ("JSON.FORGET k $.*", "$-1"),
    ] {
        let replies = replies_of(TestBackend::new(), &["SELECT 3", DOCUMENT, request, "JSON.GET k"]);
        assert_eq!(replies.rsplit_once(' ').unwrap().1, expected, "{request}");
    }
}

#[test]
fn a_merge_keeps_the_nulls_of_a_new_value() {
    let merge = |path: &str| format!(r#"JSON.MERGE k {path} {{"a":null,"b":{{"c":null}}}}"#);
    let replies = |requests: &[&str]| replies_of(TestBackend::new(), requests);
    assert_eq!(replies(&["SELECT 3", &merge("$"), "JSON.GET k"]), r#"+OK +OK {"a":null,"b":{"c":null}}"#);
    assert_eq!(replies(&[&merge("$"), &merge("$"), "JSON.GET k"]), r#"+OK +OK {"b":{}}"#);
    assert_eq!(replies(&[&merge("$.x"), "EXISTS k"]), "-ERR new objects must be created at the root :0");
    assert_eq!(
        replies(&[
            "MULTI",
            r#"JSON.SET k $ {"old":1}"#,
            &merge("old"),
            &merge("new"),
            &merge("x.y"),
            "JSON.GET k",
            "EXEC"
        ])
        .rsplit_once("*5 ")
        .map(|(_, of_exec)| of_exec),
        Some(r#"+OK +OK +OK $-1 {"old":{"b":{}},"new":{"a":null,"b":{"c":null}}}"#)
    );
}

#[test]
fn a_power_of_integers_must_fit_in_a_signed_one() {
    let requests = ["JSON.SET k $ 2", "JSON.NUMPOWBY k . 63", "JSON.NUMPOWBY k . 62"];
    assert_eq!(replies_of(TestBackend::new(), &requests), "+OK -ERR numeric overflow 4611686018427387904");
}

#[test]
fn the_module_is_listed_for_tools_that_look_for_it() {
    assert_eq!(
        replies_of(TestBackend::new(), &["MODULE LIST"]),
        "*2 *8 name ReJSON ver :80800 path  args *0 *8 name search ver :80000 path  args *0"
    );
    assert!(replies_of(TestBackend::new(), &["INFO modules"]).starts_with("# Modules module:name=ReJSON,ver=80800,"));
}

#[test]
fn a_key_of_another_type_is_refused() {
    let wrong = "-WRONGTYPE Existing key has wrong Redis type";
    let requests = ["SET k v", "JSON.SET k $ 1", "JSON.GET k", "JSON.DEL k $..a", "JSON.MGET k $", "GET k"];
    assert_eq!(replies_of(TestBackend::new(), &requests), format!("+OK {wrong} {wrong} {wrong} *1 $-1 v"));
}

#[test]
fn a_script_gets_the_replies_of_its_own_protocol() {
    let script = |first: &str| format!("EVAL {first}return\ttype(redis.call('JSON.NUMINCRBY','k','$..n',1)) 1 k");
    let requests = ["HELLO 3", DOCUMENT, &script(""), &script("redis.setresp(3)\t"), "JSON.GET k n"];
    assert!(replies_of(TestBackend::new(), &requests).ends_with("+OK string table 9"));
}

#[test]
fn a_limit_undoes_the_whole_transaction() {
    let too_deep = format!("JSON.SET k $.b {}{}", "[".repeat(256), "]".repeat(256));
    let too_much = format!("JSON.SET k $..* \"{}\"", "x".repeat(5 << 20));
    for (request, error) in [(too_deep, "at most 256 levels"), (too_much, "32 MiB for one command")] {
        let replies =
            replies_of(TestBackend::new(), &[DOCUMENT, "MULTI", "JSON.SET k n 8", &request, "EXEC", "JSON.GET k n"]);
        assert!(replies.contains("-EXECABORT") && replies.contains(error) && replies.ends_with(" 7"), "{replies}");
    }
}

#[test]
fn rules_for_the_commands_and_their_category_take_effect() {
    let allowed = |rules: &str| {
        let user = format!("ACL SETUSER u on allkeys {rules}");
        let requests =
            [&user, "ACL DRYRUN u JSON.SET k $ 1", "ACL DRYRUN u JSON.GET k", "ACL DRYRUN u JSON.DEBUG MEMORY k"];
        replies_of(TestBackend::new(), &requests).matches("+OK").count() - 1
    };
    let rules = ["+@all -json.set", "+@all -@json", "+@json", "+@read", "+json.get|k", "+json.other +json.debug|other"];
    assert_eq!(rules.map(allowed), [2, 0, 3, 2, 1, 0]);
}
