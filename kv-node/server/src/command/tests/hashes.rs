//! Exact replies of the commands on hashes that cannot be compared with Redis 7.4.

use super::check;

#[test]
fn hgetdel_returns_and_deletes_fields() {
    check(
        &["HSET h a 1 b 2 c 3", "HGETDEL h FIELDS 2 c a", "HGETALL h", "hgetdel h fields 1 b", "EXISTS h"],
        ":3\r\n*2\r\n$1\r\n3\r\n$1\r\n1\r\n*2\r\n$1\r\nb\r\n$1\r\n2\r\n*1\r\n$1\r\n2\r\n:0\r\n",
    );
}

#[test]
fn hgetdel_returns_nil_for_what_is_absent() {
    check(&["HGETDEL h FIELDS 2 a b", "EXISTS h"], "*2\r\n$-1\r\n$-1\r\n:0\r\n");
    check(
        &["HSET h a \"\" b 2", "HGETDEL h FIELDS 1 x", "HGETDEL h FIELDS 3 x a y", "HLEN h"],
        ":2\r\n*1\r\n$-1\r\n*3\r\n$-1\r\n$0\r\n\r\n$-1\r\n:1\r\n",
    );
}

#[test]
fn hgetdel_returns_a_field_that_is_named_twice_once() {
    check(
        &["HSET h a b b 2", "HGETDEL h FIELDS 4 a a b a", "EXISTS h"],
        ":2\r\n*4\r\n$1\r\nb\r\n$-1\r\n$1\r\n2\r\n$-1\r\n:0\r\n",
    );
}

#[test]
fn hgetdel_refuses_wrong_types_and_arguments() {
    check(
        &["SET s v", "HGETDEL s FIELDS 1 a", "GET s"],
        "+OK\r\n-WRONGTYPE Operation against a key holding the wrong kind of value\r\n$1\r\nv\r\n",
    );
    let not_positive = "Number of fields must be a positive integer";
    let mismatch = "The `numfields` parameter must match the number of arguments";
    for (arguments, error) in [
        ("FIELDS 0 a", not_positive),
        ("FIELDS -1 a", not_positive),
        ("FIELDS x a", not_positive),
        ("FIELDS 2 a", mismatch),
        ("FIELDS 1 a b", mismatch),
        ("FIELD 1 a", "Mandatory argument FIELDS is missing or not at the right position"),
        ("FIELDS 1", "wrong number of arguments for 'hgetdel' command"),
    ] {
        check(&["HSET h a 1", &format!("HGETDEL h {arguments}"), "HLEN h"], &format!(":1\r\n-ERR {error}\r\n:1\r\n"));
    }
}

#[test]
fn hgetdel_runs_in_transactions_and_scripts() {
    check(
        &["MULTI", "HSET h a 1", "HGETDEL h FIELDS 2 x a", "EXISTS h", "EXEC"],
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:1\r\n*2\r\n$-1\r\n$1\r\n1\r\n:0\r\n",
    );
    check(
        &["HSET h a 1", "EVAL \"return redis.call('hgetdel',KEYS[1],'fields',3,'x','a','a')\" 1 h", "EXISTS h"],
        ":1\r\n*3\r\n$-1\r\n$1\r\n1\r\n$-1\r\n:0\r\n",
    );
}
