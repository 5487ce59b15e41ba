//! Exact replies of the commands on strings and keys, where they go beyond the simplest ones.

use kv_store::limits::KEY_BYTES_MAX;

use super::{check, talk};

const SYNTAX: &str = "-ERR syntax error\r\n";
const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range\r\n";

#[test]
fn forms_of_set() {
    check(
        &["SETNX a 1", "SETNX a 2", "GETSET a 3", "GETSET b 4", "GETDEL a", "GETDEL a"],
        ":1\r\n:0\r\n$1\r\n1\r\n$-1\r\n$1\r\n3\r\n$-1\r\n",
    );
    check(&["MSETNX a 1 b 2", "MSETNX b 3 c 4", "MGET a b c"], ":1\r\n:0\r\n*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n");
    check(
        &["SET a 1", "SET a 2 IFEQ 9", "SET a 2 ifeq 1 get", "SET b 1 IFEQ 1", "GET a"],
        "+OK\r\n$-1\r\n$1\r\n1\r\n$-1\r\n$1\r\n2\r\n",
    );
    for wrong in ["NX IFEQ 1", "IFEQ", "EX", "EX 5 PX 5", "EX 5 KEEPTTL", "KEEPTTL EXAT 5", "PERSIST"] {
        check(&[&format!("SET a 1 {wrong}")], SYNTAX);
    }
}

#[test]
fn many_keys_with_a_deadline() {
    check(
        &["MSETEX 2 a 1 b 2 NX EX 100", "MSETEX 2 b 3 c 3 nx", "MSETEX 2 b 3 c 3 XX", "MGET a b c", "TTL a", "TTL b"],
        ":1\r\n:0\r\n:0\r\n*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n:100\r\n:100\r\n",
    );
    check(
        &["SET a 1 EX 100", "MSETEX 2 a 2 b 2 KEEPTTL", "TTL a", "TTL b", "MSETEX 1 a 3", "TTL a", "GET a"],
        "+OK\r\n:1\r\n:100\r\n:-1\r\n:1\r\n:-1\r\n$1\r\n3\r\n",
    );
    check(&["MULTI", "MSETEX 2 a 1 a 2 PXAT 1", "EXISTS a", "EXEC"], "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:0\r\n");
    check(&["MSETEX 0 a 1", "MSETEX x a 1", "MSETEX 2147483648 a 1"], &"-ERR invalid numkeys value\r\n".repeat(3));
    check(&["MSETEX 2 a 1", "MSETEX 2147483647 a 1"], &"-ERR wrong number of key-value pairs\r\n".repeat(2));
    check(&["MSETEX 1 a 1 EX 0"], "-ERR invalid expire time in 'msetex' command\r\n");
    for wrong in ["GET", "IFEQ 1", "NX XX", "EX 5 KEEPTTL", "b 2"] {
        check(&[&format!("MSETEX 1 a 1 {wrong}")], SYNTAX);
    }
}

#[test]
fn parts_of_values() {
    check(
        &["SET a 0123456789", "GETRANGE a 2 4", "SUBSTR a -3 -1", "GETRANGE a 5 3", "GETRANGE b 0 -1"],
        "+OK\r\n$3\r\n234\r\n$3\r\n789\r\n$0\r\n\r\n$0\r\n\r\n",
    );
    check(
        &["SETRANGE a 2 xy", "SETRANGE a 0 \"\"", "SETRANGE b 5 \"\"", "EXISTS b", "STRLEN a"],
        ":4\r\n:4\r\n:0\r\n:0\r\n:4\r\n",
    );
    check(&["SETRANGE a -1 x", "GETRANGE a x 1"], &format!("-ERR offset is out of range\r\n{NOT_AN_INTEGER}"));
    check(&["SETRANGE a 16777216 x"], "-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n");
}

#[test]
fn numbers_with_a_fraction() {
    check(
        &["INCRBYFLOAT a 0.1", "INCRBYFLOAT a 0.2", "INCRBYFLOAT a -5e3"],
        "$3\r\n0.1\r\n$3\r\n0.3\r\n$7\r\n-4999.7\r\n",
    );
    let not_a_float = "-ERR value is not a valid float\r\n";
    check(&["SET a x", "INCRBYFLOAT a 1", "INCRBYFLOAT b x"], &format!("+OK\r\n{not_a_float}{not_a_float}"));
    check(&["INCRBYFLOAT a -inf"], "-ERR increment would produce NaN or Infinity\r\n");
    assert!(talk("INCRBYFLOAT a 1e40\r\n").contains("more than 38 digits"));
    assert!(talk("INCRBYFLOAT a 1e38\r\nINCRBYFLOAT a 1e38\r\n").contains("more than 38 digits"));
    check(
        &["INCRBYFLOAT a 0x1.8p3", "INCRBYFLOAT a 5.551115123125783e-17"],
        "$2\r\n12\r\n$20\r\n12.00000000000000006\r\n",
    );
}

#[test]
fn keys_get_other_names() {
    check(
        &["SET a 1", "RENAME a b", "RENAME a b", "RENAME b b", "GET b"],
        "+OK\r\n+OK\r\n-ERR no such key\r\n+OK\r\n$1\r\n1\r\n",
    );
    check(&["MSET a 1 b 2", "RENAMENX a b", "RENAMENX a c", "RENAMENX a d"], "+OK\r\n:0\r\n:1\r\n-ERR no such key\r\n");
    check(
        &["MSET a 1 b 2", "COPY a b", "COPY a b REPLACE", "COPY a c DB 0", "COPY x y", "MGET b c"],
        "+OK\r\n:0\r\n:1\r\n:1\r\n:0\r\n*2\r\n$1\r\n1\r\n$1\r\n1\r\n",
    );
    check(
        &["COPY a a", "COPY a b DB 16", "COPY a b DB", "COPY a b DB x"],
        &format!(
            "-ERR source and destination objects are the same\r\n-ERR DB index is out of range\r\n{SYNTAX}{NOT_AN_INTEGER}"
        ),
    );
}

#[test]
fn what_there_is() {
    check(
        &["RANDOMKEY", "SET a 1", "RANDOMKEY", "TYPE a", "TYPE b", "TOUCH a b a", "UNLINK a b"],
        "$-1\r\n+OK\r\n$1\r\na\r\n+string\r\n+none\r\n:2\r\n:1\r\n",
    );
    check(&["MSET b1 1 a2 2 a1 3", "KEYS a*", "KEYS x*"], "+OK\r\n*2\r\n$2\r\na1\r\n$2\r\na2\r\n*0\r\n");
    check(
        &["SET a 1", "SCAN 0 TYPE STRING", "SCAN 0 TYPE list", "SCAN 0 TYPE"],
        &format!("+OK\r\n*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n*2\r\n$1\r\n0\r\n*0\r\n{SYNTAX}"),
    );
}

#[test]
fn how_values_are_stored() {
    let long = "x".repeat(45);
    check(
        &["MSET a 12 b ab", &format!("SET c {long}"), "OBJECT ENCODING a", "OBJECT ENCODING b", "OBJECT ENCODING c"],
        "+OK\r\n+OK\r\n$3\r\nint\r\n$6\r\nembstr\r\n$3\r\nraw\r\n",
    );
    check(
        &["SET a 12", "OBJECT REFCOUNT a", "OBJECT IDLETIME b", "OBJECT NONSENSE a"],
        "+OK\r\n:1\r\n$-1\r\n-ERR unknown subcommand 'NONSENSE'. Try OBJECT HELP.\r\n",
    );
    check(
        &["SET a 12", "MEMORY USAGE a SAMPLES 0", "MEMORY USAGE b", "MEMORY USAGE a x"],
        "+OK\r\n:67\r\n$-1\r\n-ERR syntax error\r\n",
    );
    assert!(talk("SET a 1\r\nMEMORY STATS\r\nMEMORY DOCTOR\r\n").contains("66 bytes, and there is no limit"));
}

#[test]
fn there_are_sixteen_databases() {
    let out_of_range = "-ERR DB index is out of range\r\n";
    check(&["MOVE a 0", "MOVE a 16"], &format!("-ERR source and destination objects are the same\r\n{out_of_range}"));
    check(
        &["SWAPDB 0 0", "SWAPDB 0 16", "SWAPDB x 0"],
        &format!("+OK\r\n{out_of_range}-ERR invalid first DB index\r\n"),
    );
    let no_index = "-ERR value is out of range, value must between -2147483648 and 2147483647\r\n";
    check(
        &["SELECT -1", "SELECT 2147483648", "COPY a b DB -2147483649", "SWAPDB 0 2147483648"],
        &format!("{out_of_range}{no_index}{no_index}-ERR invalid second DB index\r\n"),
    );
}

/// A transaction that only reads is no op, so it must not be taken for a read of no keys.
#[test]
fn a_transaction_that_only_reads_sees_the_writes_before_it_in_a_pipeline() {
    check(&["SET a 1", "MULTI", "GET a", "EXEC", "SET a 2"], "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n+OK\r\n");
}

#[test]
fn select_counts_only_in_a_transaction_that_is_executed_and_only_within_a_script() {
    let selects = ["MULTI", "SELECT 1", "SET b 1", "EXEC", "EXISTS a"];
    let queued = "+OK\r\n+QUEUED\r\n+QUEUED\r\n";
    check(&[&["SET a 1"][..], &selects].concat(), &format!("+OK\r\n{queued}*2\r\n+OK\r\n+OK\r\n:0\r\n"));
    check(&[&["WATCH a", "SET a 1"][..], &selects].concat(), &format!("+OK\r\n+OK\r\n{queued}*-1\r\n:1\r\n"));
    let script = "EVAL \"redis.call('select', 1) redis.call('set', 'a', 1)\" 0";
    check(
        &[script, "EXISTS a", "SELECT 1", "EXISTS a", "RESET", "EXISTS a"],
        "$-1\r\n:0\r\n+OK\r\n:1\r\n+RESET\r\n:0\r\n",
    );
}

/// No such key can exist, so commands that change only present keys find none.
#[test]
fn keys_above_the_limit_are_absent() {
    let key = "k".repeat(KEY_BYTES_MAX + 1);
    for (request, reply) in [
        (format!("GETDEL {key}"), "$-1\r\n"),
        (format!("GETEX {key} EX 5"), "$-1\r\n"),
        (format!("EXPIRE {key} 5"), ":0\r\n"),
        (format!("EXPIRE {key} 5 XX LT"), ":0\r\n"),
        (format!("PERSIST {key}"), ":0\r\n"),
        (format!("RENAME {key} a"), "-ERR no such key\r\n"),
        (format!("COPY {key} a"), ":0\r\n"),
        (format!("SET {key} a IFEQ b"), "$-1\r\n"),
    ] {
        let words = request.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect::<Vec<_>>();
        assert_eq!(talk(&format!("*{}\r\n{}", words.len(), words.concat())), reply, "{}", &request[..8]);
    }
}
