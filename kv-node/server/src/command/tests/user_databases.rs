//! Users that are restricted to some databases.

use super::Connected;
use super::users::{last, new_node, set_user};

const DENIED: &str = "-NOPERM No permissions to access database";
const ADA: &str = "ada on nopass ~* &* +@all db=2,1";

#[tokio::test]
async fn a_request_needs_every_database_that_it_uses() {
    let node = new_node();
    set_user(&node, ADA).await;
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    for (requests, expected) in [
        ("PING", "+PONG"),
        ("SPUBLISH channel text", ":0"),
        ("GET a", DENIED),
        ("DBSIZE", DENIED),
        ("WATCH a", DENIED),
        ("EVAL return(1) 0", DENIED),
        ("KV.WATCH a", DENIED),
        ("SELECT 3", DENIED),
        ("SELECT one", "-ERR value is not an integer or out of range"),
        ("SWAPDB 1 2", "+OK"),
        ("SWAPDB 1 0", DENIED),
        ("MOVE a 1", DENIED),
        ("COPY a b DB 1", DENIED),
        ("SELECT 1; SET a 1", "+OK"),
        ("SELECT 1; MOVE a 0", DENIED),
        ("SELECT 1; COPY a b REPLACE db 0", DENIED),
        ("SELECT 1; COPY a b DB 2 DB 0", DENIED),
        ("SELECT 1; COPY db 0", ":0"),
        ("SELECT 1; MOVE a 2", ":1"),
        ("SELECT 2; FLUSHALL", DENIED),
        ("SELECT 2; MONITOR", DENIED),
        ("SELECT 2; KV.BACKUP", DENIED),
        ("SELECT 2; KV.PAIRS 1/0 a", DENIED),
        ("SELECT 2; FLUSHDB", "+OK"),
        ("SELECT 1; RPUSH jobs a; BLPOP jobs 0", "a"),
        ("SELECT 1; RESET; AUTH ada any; GET a", DENIED),
        ("MULTI; SELECT 1; INCR n; EXEC", ":1"),
        ("MULTI; SELECT 1; EVAL \"return(redis.call('incr','n'))\" 0; EXEC", ":2"),
        ("MULTI; SELECT 1; DISCARD; GET a", DENIED),
        ("SELECT 1; MULTI; SELECT 0; INCR n; EXEC", aborted),
        ("SELECT 1; EVAL \"redis.call('select',2)return(redis.call('incr','n'))\" 0", ":1"),
        (
            "SELECT 1; EVAL \"return(redis.pcall('select',0))\" 0",
            "-ERR ACL failure in script: No permissions to access database",
        ),
        ("SELECT 1; EVAL \"return(redis.acl_check_cmd('get','a'))\" 0", ":1"),
    ] {
        let lines: Vec<&str> = ["AUTH ada any"].into_iter().chain(requests.split("; ")).collect();
        assert_eq!(last(&node, &lines).await, expected, "{requests}");
    }
    assert_eq!(last(&node, &["DBSIZE"]).await, ":0");
    assert_eq!(last(&node, &["ACL DRYRUN ada SELECT 3"]).await, "User ada has no permissions to access database 3");
    assert_eq!(last(&node, &["SELECT 1", "ACL DRYRUN ada GET a"]).await, "+OK");
}

#[tokio::test]
async fn each_selector_has_its_own_databases() {
    let node = new_node();
    set_user(&node, "ada on nopass ~* +select +get (db=1 ~* +set)").await;
    assert_eq!(last(&node, &["AUTH ada any", "SET a 1"]).await, DENIED);
    assert_eq!(last(&node, &["AUTH ada any", "SELECT 1", "SET a 1"]).await, "+OK");
    assert_eq!(last(&node, &["AUTH ada any", "GET a"]).await, "$-1");
}

#[tokio::test]
async fn the_rules_are_read_and_shown_as_in_valkey() {
    let node = new_node();
    for (rules, expected) in [
        ("db=2,0,2", "db=0,2 -@all"),
        ("db=1 DB=3", "db=3 -@all"),
        ("resetdbs", "resetdbs -@all"),
        ("db=1 alldbs", "-@all"),
        ("db=1 reset", "-@all"),
        ("(db=1 +get)", "-@all (resetchannels db=1 -@all +get)"),
    ] {
        set_user(&node, &format!("zoe reset {rules}")).await;
        assert_eq!(last(&node, &["ACL LIST"]).await, format!("user zoe off resetchannels {expected}"));
    }
    assert_eq!(last(&node, &["ACL GETUSER zoe"]).await, "db=1");
    let out_of_range = "The provided database ID is out of range";
    for (rule, reason) in [("db=", "Syntax error"), ("db=1,", "Syntax error"), ("db=-1", out_of_range)] {
        let refusal = format!("-ERR Error in ACL SETUSER modifier '{rule}': {reason}");
        assert_eq!(last(&node, &[&format!("ACL SETUSER zoe {rule}")]).await, refusal);
    }
}

#[tokio::test]
async fn a_watch_ends_when_its_own_database_is_revoked() {
    let node = new_node();
    set_user(&node, ADA).await;
    let mut ada = Connected::to(&node, 1);
    ada.send("AUTH ada any\r\nHELLO 3\r\nSELECT 1\r\nKV.WATCH a\r\nSELECT 2\r\nPING").await;
    ada.skip_to("+PONG\r\n").await;
    set_user(&node, "ada db=2").await;
    assert_eq!(last(&node, &["SELECT 1", "SET a secret"]).await, "+OK");
    ada.expect(">2\r\n$12\r\nkv.watch-end\r\n").await;
}
