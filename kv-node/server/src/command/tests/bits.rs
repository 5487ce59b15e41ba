//! Exact replies of the commands on bits, and of `LCS`, `DUMP` and `RESTORE`.

use super::{check, talk};

#[test]
fn single_bits() {
    check(
        &["SETBIT a 1 1", "SETBIT a 1 1", "GETBIT a 1", "GETBIT a 99", "GETBIT b 0", "GET a"],
        ":0\r\n:1\r\n:1\r\n:0\r\n:0\r\n$1\r\n@\r\n",
    );
    check(
        &["SETBIT a 9 0", "STRLEN a", "SETBIT a 0 1", "SETBIT a 0 0", "GET a"],
        ":0\r\n:2\r\n:0\r\n:1\r\n$2\r\n\0\0\r\n",
    );
    let out_of_range = "-ERR bit offset is not an integer or out of range\r\n";
    check(&["SETBIT a 134217728 1", "GETBIT a -1"], &out_of_range.repeat(2));
    check(&["SETBIT a 0 2"], "-ERR bit is not an integer or out of range\r\n");
}

#[test]
fn bits_are_counted_and_found() {
    check(
        &["SET a foobar", "BITCOUNT a", "BITCOUNT a 0 0", "BITCOUNT a 5 30 BIT", "BITCOUNT b", "BITCOUNT a -1 -2"],
        "+OK\r\n:26\r\n:4\r\n:17\r\n:0\r\n:0\r\n",
    );
    check(
        &["SET a \"\\xff\\xf0\\x00\"", "BITPOS a 0", "BITPOS a 1 2", "BITPOS a 0 0 0", "BITPOS a 1 7 15 BIT"],
        "+OK\r\n:12\r\n:-1\r\n:-1\r\n:7\r\n",
    );
    check(
        &["SET a \"\\xff\"", "BITPOS a 0", "BITPOS a 0 1", "BITPOS b 0", "BITPOS b 1"],
        "+OK\r\n:8\r\n:-1\r\n:0\r\n:-1\r\n",
    );
    check(
        &["BITCOUNT a 0", "SET a 13", "BITCOUNT a 1", "BITCOUNT a 0 1 BAD", "BITPOS a 2"],
        ":0\r\n+OK\r\n:4\r\n-ERR syntax error\r\n-ERR The bit argument must be 1 or 0.\r\n",
    );
}

#[test]
fn values_are_combined() {
    check(
        &["MSET a abc b AB", "BITOP AND c a b", "GET c", "BITOP or c a b", "BITOP XOR d a x", "GET d"],
        "+OK\r\n:3\r\n$3\r\nAB\0\r\n:3\r\n:3\r\n$3\r\nabc\r\n",
    );
    check(
        &["SET a 1", "BITOP NOT a a", "BITOP NOT a a", "GET a", "BITOP AND a x y", "EXISTS a"],
        "+OK\r\n:1\r\n:1\r\n$1\r\n1\r\n:0\r\n:0\r\n",
    );
    check(
        &["BITOP NOT a b c", "BITOP NAND a b"],
        "-ERR BITOP NOT must be called with a single source key.\r\n-ERR syntax error\r\n",
    );
}

#[test]
fn integers_within_a_value() {
    check(
        &["BITFIELD a INCRBY i5 100 1 GET u4 0", "BITFIELD a SET u8 #1 255 INCRBY u8 8 10", "STRLEN a"],
        "*2\r\n:1\r\n:0\r\n*2\r\n:0\r\n:9\r\n:14\r\n",
    );
    check(
        &["BITFIELD a OVERFLOW SAT INCRBY u2 0 5 OVERFLOW FAIL INCRBY u2 0 1 SET i8 0 200", "BITFIELD_RO a GET u2 0"],
        "*3\r\n:3\r\n$-1\r\n$-1\r\n*1\r\n:3\r\n",
    );
    check(
        &["BITFIELD a", "BITFIELD a GET u64 0", "BITFIELD a GET u8", "BITFIELD a OVERFLOW x"],
        "*0\r\n-ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.\r\n\
         -ERR syntax error\r\n-ERR Invalid OVERFLOW type specified\r\n",
    );
    check(&["BITFIELD_RO a SET u8 0 1"], "-ERR BITFIELD_RO only supports the GET subcommand\r\n");
}

#[test]
fn common_subsequences() {
    check(
        &["MSET a ohmytext b mynewtext", "LCS a b", "LCS a b LEN", "LCS a x", "LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN"],
        "+OK\r\n$6\r\nmytext\r\n:6\r\n$0\r\n\r\n*4\r\n$7\r\nmatches\r\n*1\r\n*3\r\n*2\r\n:4\r\n:7\r\n*2\r\n:5\r\n:8\r\n:4\r\n\
         $3\r\nlen\r\n:6\r\n",
    );
    check(&["LCS a b LEN IDX"], "-ERR If you want both the length and indexes, please just use IDX.\r\n");
    let long = "x".repeat(20_000);
    assert!(talk(&format!("SET a {long}\r\nLCS a a\r\n")).ends_with("exceeds 268435456\r\n"));
}

#[test]
fn values_of_redis_are_restored() {
    // DUMP of the value 10 in Redis 7.0.
    let dump = r#""\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb""#;
    check(
        &[&format!("RESTORE a 0 {dump}"), "GET a", &format!("RESTORE a 0 {dump}"), "RESTORE a 0 x"],
        "+OK\r\n$2\r\n10\r\n-BUSYKEY Target key name already exists.\r\n-BUSYKEY Target key name already exists.\r\n",
    );
    check(
        &[&format!("RESTORE a 5000 {dump} REPLACE"), "TTL a", &format!("RESTORE a 1007000 {dump} REPLACE ABSTTL")],
        "+OK\r\n:5\r\n+OK\r\n",
    );
    check(
        &["RESTORE a 0 x", &format!("RESTORE a -1 {dump}"), "DUMP a"],
        "-ERR DUMP payload version or checksum are wrong\r\n-ERR Invalid TTL value, must be >= 0\r\n$-1\r\n",
    );
}
