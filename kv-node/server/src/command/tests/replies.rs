//! Exact replies of the commands, in the bytes that a client receives.

use std::sync::Arc;

use kv_repl::types::{Configuration, Incarnation, Member};
use kv_repl::{NodeId, ReadError, WriteError};
use kv_store::limits::KEY_BYTES_MAX;
use proptest::prelude::*;

use super::{check, talk, talk_to, talk_with};
use crate::command::catalog;
use crate::command::spec::Flags;
use crate::node::options::NodeOptions;
use crate::replication::backend::server::ServerBackend;
use crate::replication::backend::testing::TestBackend;

#[test]
fn strings() {
    check(&["set a 1", "get a", "get b", "strlen a", "strlen b"], "+OK\r\n$1\r\n1\r\n$-1\r\n:1\r\n:0\r\n");
    check(&["SET a 1 nx", "SET a 2 NX", "SET b 1 XX", "SET a 3 XX"], "+OK\r\n$-1\r\n$-1\r\n+OK\r\n");
    check(&["SET a 1 GET", "SET a 2 GET", "SET a 3 NX GET", "GET a"], "$-1\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n2\r\n");
    check(&["SET a 1 NX XX", "SET a 1 BAD"], "-ERR syntax error\r\n-ERR syntax error\r\n");
    check(&["MSET a 1 b 2", "MGET a x b"], "+OK\r\n*3\r\n$1\r\n1\r\n$-1\r\n$1\r\n2\r\n");
    check(&["MSET a 1 b"], "-ERR wrong number of arguments for 'mset' command\r\n");
    check(&["APPEND a xy", "APPEND a z", "GET a"], ":2\r\n:3\r\n$3\r\nxyz\r\n");
}

#[test]
fn numbers() {
    check(&["INCR a", "INCRBY a 10", "DECR a", "DECRBY a 20", "GET a"], ":1\r\n:11\r\n:10\r\n:-10\r\n$3\r\n-10\r\n");
    let not_a_number = "-ERR value is not an integer or out of range\r\n";
    check(&["SET a x", "INCR a"], &format!("+OK\r\n{not_a_number}"));
    check(&["INCRBY a 1.5", "INCRBY a 01"], &not_a_number.repeat(2));
    let overflow = "-ERR increment or decrement would overflow\r\n";
    check(&["INCRBY a 9223372036854775807", "INCR a"], &format!(":9223372036854775807\r\n{overflow}"));
    check(&["DECRBY a -9223372036854775808"], "-ERR decrement would overflow\r\n");
}

#[test]
fn keys() {
    check(&["MSET a 1 b 2", "EXISTS a a b c", "DBSIZE", "DEL a a c", "DBSIZE"], "+OK\r\n:3\r\n:2\r\n:1\r\n:1\r\n");
    check(&["SET a 1", "FLUSHALL ASYNC", "DBSIZE", "FLUSHDB x"], "+OK\r\n+OK\r\n:0\r\n-ERR syntax error\r\n");
    check(&["MSET a1 1 a2 2 b 3", "SCAN 0 MATCH a*"], "+OK\r\n*2\r\n$1\r\n0\r\n*2\r\n$2\r\na1\r\n$2\r\na2\r\n");
    check(&["SCAN x", "SCAN 0 COUNT 0"], "-ERR invalid cursor\r\n-ERR syntax error\r\n");
    check(&["SET a 1", "SCAN 17"], "+OK\r\n*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n");
}

#[test]
fn connection() {
    check(
        &["PING", "ping hi", "ECHO x", "PING a b"],
        "+PONG\r\n$2\r\nhi\r\n$1\r\nx\r\n-ERR wrong number of arguments for 'ping' command\r\n",
    );
    check(&["SELECT 15", "SELECT 16"], "+OK\r\n-ERR DB index is out of range\r\n");
    check(&["CLIENT ID", "CLIENT GETNAME", "CLIENT SETNAME me", "CLIENT GETNAME"], ":42\r\n$-1\r\n+OK\r\n$2\r\nme\r\n");
    check(
        &["CLIENT SETINFO lib-name x", "CLIENT SETINFO LIB-VER 1", "CLIENT SETINFO lib-name \"a b\""],
        "+OK\r\n+OK\r\n-ERR lib-name cannot contain spaces, newlines or special characters.\r\n",
    );
    check(&["CLIENT FOLLOWING ON"], "-ERR unknown subcommand 'FOLLOWING'. Try CLIENT HELP.\r\n");
    check(&["CLIENT"], "-ERR wrong number of arguments for 'client' command\r\n");
    check(&["CLIENT SETNAME"], "-ERR wrong number of arguments for 'client|setname' command\r\n");
    check(&["NOSUCH k \"a b\""], "-ERR unknown command 'NOSUCH', with args beginning with: 'k' 'a b' \r\n");
    check(&["PING", "QUIT", "PING"], "+PONG\r\n+OK\r\n");
    check(&["PING", "*1\r\n+x", "PING"], "+PONG\r\n-ERR Protocol error: expected '$', got '+'\r\n");
}

#[test]
fn users() {
    check(&["ACL WHOAMI", "ACL USERS"], "$7\r\ndefault\r\n*1\r\n$7\r\ndefault\r\n");
    check(&["ACL LIST"], "*1\r\n$34\r\nuser default on nopass ~* &* +@all\r\n");
    check(&["ACL GETUSER x", "ACL CAT x"], "$-1\r\n-ERR Unknown category 'x'\r\n");
    assert!(talk("ACL CAT transaction\r\n").contains("\r\nexec\r\n"));
    assert!(talk("ACL CAT\r\n").starts_with("*23\r\n$8\r\nkeyspace\r\n"));
}

#[test]
fn positions_of_the_nodes() {
    let backend = Arc::new(TestBackend::new());
    let role = format!("+OK\r\n*3\r\n$6\r\nmaster\r\n:{}\r\n*0\r\n", backend.applied().next());
    assert_eq!(talk_to(backend, b"SET a 1\r\nROLE\r\n"), role);
    check(&["WAIT x 0", "WAIT 0 -1"], "-ERR value is not an integer or out of range\r\n-ERR timeout is negative\r\n");
    check(&["WAIT 0 x"], "-ERR timeout is not an integer or out of range\r\n");
    check(&["WAITAOF 2 0 0"], "-ERR value is out of range, value must between 0 and 1\r\n");
}

#[test]
fn hello_changes_the_protocol_from_its_own_reply_on() {
    let pairs = |proto| {
        let version = env!("CARGO_PKG_VERSION");
        format!(
            "$6\r\nserver\r\n$7\r\nkv-node\r\n$7\r\nversion\r\n$5\r\n7.4.0\r\n$5\r\nproto\r\n:{proto}\r\n$2\r\nid\r\n:42\r\n\
             $4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n\
             $10\r\nkv_version\r\n${}\r\n{version}\r\n",
            version.len()
        )
    };
    let (two, three) = (pairs(2), pairs(3));
    check(
        &["HELLO", "GET x", "HELLO 3 SETNAME me", "GET x", "CLIENT GETNAME", "RESET", "GET x"],
        &format!("*16\r\n{two}$-1\r\n%8\r\n{three}_\r\n$2\r\nme\r\n+RESET\r\n$-1\r\n"),
    );
    check(&["HELLO 4", "GET x"], "-NOPROTO unsupported protocol version\r\n$-1\r\n");
    check(&["HELLO x"], "-ERR Protocol version is not an integer or out of range\r\n");
    check(&["HELLO 3 NONSENSE", "GET x"], "-ERR Syntax error in HELLO option 'NONSENSE'\r\n$-1\r\n");
    let refused = talk("HELLO 3 AUTH somebody secret\r\nGET x\r\n");
    assert!(refused.starts_with("-WRONGPASS ") && refused.ends_with("$-1\r\n"), "it changes nothing: {refused}");
}

/// As in a Redis without a password, so that applications with a configured password work
/// unchanged.
#[test]
fn the_default_user_is_accepted_with_any_password() {
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    check(&["AUTH default secret", "AUTH DEFAULT secret", "AUTH bob secret"], &format!("+OK\r\n{wrong}{wrong}"));
    check(&["AUTH a b c"], "-ERR syntax error\r\n");
    assert!(talk("AUTH secret\r\n").contains("without any password configured for the default user"));
    let greeted = talk("HELLO 3 AUTH default secret SETNAME me\r\nCLIENT GETNAME\r\n");
    assert!(greeted.starts_with("%8\r\n") && greeted.ends_with("$2\r\nme\r\n"), "{greeted}");
}

/// A browser sends the headers before the body, and the body of a form may contain any commands.
#[test]
fn http_closes_the_connection_and_executes_nothing() {
    for sent in [
        "POST / HTTP/1.1\r\nSET a 1\r\n",
        "GET / HTTP/1.1\r\nhOst: localhost:7001\r\n\r\nSET a 1\r\n",
        "*1\r\n$4\r\npost\r\nSET a 1\r\n",
        "*2\r\n$5\r\nHost:\r\n$1\r\nx\r\nSET a 1\r\n",
        "MULTI\r\nPOST /\r\nEXEC\r\nSET a 1\r\n",
    ] {
        let backend = Arc::new(TestBackend::new());
        assert_eq!(talk_to(Arc::clone(&backend), sent.as_bytes()), "", "{sent:?}");
        assert_eq!(talk_to(backend, b"DBSIZE\r\n"), ":0\r\n", "{sent:?}");
    }
}

#[test]
fn a_loading_node_answers_only_commands_that_need_no_data() {
    let talk = |sent: &str| talk_to(Arc::new(ServerBackend::new(NodeId::new(1))), sent.as_bytes());
    let loading = "-LOADING this node is still loading its data from disk; retry shortly\r\n";
    for refused in ["PING", "GET a", "SET a 1", "DBSIZE", "SCAN 0", "FLUSHALL", "KV.MARK", "KV.HASH 1"] {
        assert_eq!(talk(&format!("{refused}\r\n")), loading, "{refused}");
    }
    for answered in ["INFO", "HELLO 3", "AUTH default x", "CLIENT ID", "COMMAND COUNT", "CONFIG GET save", "SELECT 0"] {
        let reply = talk(&format!("{answered}\r\n"));
        assert!(!reply.starts_with('-'), "{answered}: {reply}");
    }
    // The users are a part of the data.
    for login in ["AUTH shop secret", "HELLO 3 AUTH shop secret"] {
        assert_eq!(talk(&format!("{login}\r\n")), loading, "{login}");
    }
    assert_eq!(talk("AUTH secret\r\n"), "+OK\r\n");
    assert_eq!(talk("ECHO x\r\nRESET\r\nQUIT\r\n"), "$1\r\nx\r\n+RESET\r\n+OK\r\n");
    assert!(talk("INFO\r\n").contains("loading:1\r\n"));
    assert!(talk("KV.STATUS\r\n").contains("state_hash"));
    assert!(talk("GET\r\nNONSENSE\r\n").starts_with("-ERR wrong number"), "invalid requests get their usual errors");
}

/// The bytes of a request as programs send it.
fn request(words: &[&str]) -> String {
    let words: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{words}", words.matches('$').count())
}

/// Such a key cannot exist, so reads treat it as missing, and writes that would create it are
/// refused.
#[test]
fn a_key_above_the_limit_counts_as_missing() {
    let key = "k".repeat(KEY_BYTES_MAX + 1);
    let key = &key[..];
    let sent = [
        request(&["MSET", "a", "1", "b", "2"]),
        request(&["DEL", key, "a"]),
        request(&["DEL", key]),
        request(&["EXISTS", key, "b"]),
        request(&["MGET", key, "b"]),
        request(&["GET", key]),
        request(&["STRLEN", key]),
        request(&["SET", key, "1", "XX"]),
    ];
    assert_eq!(talk(&sent.concat()), "+OK\r\n:1\r\n:0\r\n:1\r\n*2\r\n$-1\r\n$1\r\n2\r\n$-1\r\n:0\r\n$-1\r\n");
    let refused = format!("-ERR key of {} bytes exceeds the limit of {KEY_BYTES_MAX}\r\n", key.len());
    for written in [&["SET", key, "1"][..], &["SET", key, "1", "NX"], &["INCR", key], &["MSET", "a", "1", key, "1"]] {
        assert_eq!(talk(&(request(written) + "DBSIZE\r\n")), format!("{refused}:0\r\n"), "{}", written[0]);
    }
}

/// `CONFIG GET proto-max-bulk-len` is exactly the length of the longest value.
#[test]
fn values_are_accepted_up_to_the_reported_limit() {
    check(&["CONFIG GET proto-max-bulk-len"], "*2\r\n$18\r\nproto-max-bulk-len\r\n$8\r\n16777216\r\n");
    let mut value = "v".repeat(16_777_216);
    assert_eq!(talk(&request(&["SET", "a", &value])), "+OK\r\n");
    value.push('v');
    let refused = "-ERR value of 16777217 bytes exceeds the limit of 16777216\r\n";
    assert_eq!(talk(&(request(&["SET", "a", &value]) + "DBSIZE\r\n")), format!("{refused}:0\r\n"));
}

#[test]
fn the_limit_of_clients_is_reported() {
    let options = NodeOptions { clients_count_max: 77, ..NodeOptions::default() };
    let replies = talk_with(Arc::new(TestBackend::new()), options, b"CONFIG GET maxclients\r\nINFO clients\r\n");
    assert!(replies.starts_with("*2\r\n$10\r\nmaxclients\r\n$2\r\n77\r\n"), "{replies}");
    assert!(replies.contains("maxclients:77\r\n"), "{replies}");
}

#[test]
fn configuration() {
    check(
        &["CONFIG GET save", "CONFIG GET databases"],
        "*2\r\n$4\r\nsave\r\n$0\r\n\r\n*2\r\n$9\r\ndatabases\r\n$2\r\n16\r\n",
    );
    check(&["CONFIG GET APPENDONLY port"], "*4\r\n$10\r\nappendonly\r\n$3\r\nyes\r\n$4\r\nport\r\n$4\r\n7001\r\n");
    check(
        &["CONFIG GET maxmemory*"],
        "*8\r\n$9\r\nmaxmemory\r\n$1\r\n0\r\n$19\r\nmaxmemory-databases\r\n$0\r\n\r\n\
         $17\r\nmaxmemory-formula\r\n$1\r\n1\r\n$16\r\nmaxmemory-policy\r\n$10\r\nnoeviction\r\n",
    );
}

#[test]
fn command_without_names_replies_as_with_all_names() {
    let names = catalog().commands().iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    for subcommand in ["INFO", "DOCS"] {
        for lines in ["{}", "HELLO 3\r\n{}", "MULTI\r\nSET a 1\r\n{}\r\nEXEC"] {
            let reply = |names| talk(&(lines.replace("{}", &format!("COMMAND {subcommand} {names}")) + "\r\n"));
            let whole = reply("");
            assert!(whole.contains("zunionstore") && whole == reply(&names), "{subcommand} in {lines:?}");
        }
    }
}

#[test]
fn replies_about_the_server_count_towards_the_memory_of_a_transaction() {
    for request in ["COMMAND", "COMMAND LIST", "INFO server"] {
        for last in ["INCR n", "EVAL 'return 1' 0"] {
            let options = NodeOptions { request_bytes_max: 1 << 20, ..NodeOptions::default() };
            let sent = format!("MULTI\n{}SLOWLOG RESET\n{last}\nEXEC\n", format!("{request}\n").repeat(200));
            let replies = talk_with(Arc::new(TestBackend::new()), options, sent.as_bytes());
            assert!(!replies.contains("*202\r\n-"), "the first {request} fits");
            assert!(replies.ends_with("ask for fewer at a time\r\n+OK\r\n:1\r\n"), "{request} before {last}");
        }
    }
}

#[test]
fn command_describes_the_table() {
    check(&["COMMAND COUNT"], &format!(":{}\r\n", catalog().commands().iter().count()));
    check(
        &["COMMAND INFO get nothing"],
        "*2\r\n*10\r\n$3\r\nget\r\n:2\r\n*2\r\n+readonly\r\n+fast\r\n:1\r\n:1\r\n:1\r\n*3\r\n+@fast\r\n+@read\r\n+@string\r\n\
         *0\r\n*1\r\n*6\r\n$5\r\nflags\r\n*2\r\n+RO\r\n+access\r\n\
         $12\r\nbegin_search\r\n*4\r\n$4\r\ntype\r\n$5\r\nindex\r\n$4\r\nspec\r\n*2\r\n$5\r\nindex\r\n:1\r\n\
         $9\r\nfind_keys\r\n*4\r\n$4\r\ntype\r\n$5\r\nrange\r\n$4\r\nspec\r\n*6\r\n$7\r\nlastkey\r\n:0\r\n\
         $7\r\nkeystep\r\n:1\r\n$5\r\nlimit\r\n:0\r\n*0\r\n$-1\r\n",
    );
    check(
        &["COMMAND GETKEYS mset a 1 b 2", "COMMAND GETKEYS ping", "COMMAND GETKEYS nothing"],
        "*2\r\n$1\r\na\r\n$1\r\nb\r\n-ERR The command has no key arguments\r\n-ERR Invalid command specified\r\n",
    );
    check(&["COMMAND LIST FILTERBY PATTERN inc?b*"], "*2\r\n$6\r\nincrby\r\n$11\r\nincrbyfloat\r\n");
    check(
        &["COMMAND GETKEYSANDFLAGS rename a b"],
        "*2\r\n*2\r\n$1\r\na\r\n*3\r\n+RW\r\n+access\r\n+delete\r\n*2\r\n$1\r\nb\r\n*2\r\n+OW\r\n+update\r\n",
    );
    check(
        &["COMMAND DOCS echo"],
        "*2\r\n$4\r\necho\r\n*10\r\n$7\r\nsummary\r\n$20\r\nReturns the message.\r\n$5\r\nsince\r\n$5\r\n1.0.0\r\n$5\r\ngroup\r\n\
         $10\r\nconnection\r\n$10\r\ncomplexity\r\n$4\r\nO(1)\r\n$9\r\narguments\r\n*1\r\n*4\r\n$4\r\nname\r\n$7\r\nmessage\r\n\
         $4\r\ntype\r\n$6\r\nstring\r\n",
    );
    for command in catalog().commands().iter() {
        assert!(!command.summary.is_empty(), "{} has no summary", command.name);
        assert!(
            catalog().find(command.name.as_bytes()).is_some_and(|found| found.name == command.name),
            "{}",
            command.name
        );
        for sub in command.subcommands {
            assert!(sub.name.starts_with(&format!("{}|", command.name)), "{} in {}", sub.name, command.name);
        }
    }
}

#[test]
fn info_has_the_fields_that_tools_read() {
    let all = talk("SET a 1\r\nINFO\r\n");
    for field in [
        "redis_version:7.4.0",
        "server_name:kv-node",
        "loading:0",
        "rdb_bgsave_in_progress:0",
        "role:master",
        "total_commands_processed:2",
        "# Raft",
        "current_term:2",
        "db0:keys=1,expires=0,avg_ttl=0",
    ] {
        assert!(all.contains(&format!("{field}\r\n")), "{field} in {all}");
    }
    assert_eq!(all.matches("\nrole:").count(), 1, "clients keep the last field of a name: {all}");
    assert!(!all.contains("cmdstat_"), "only if it is requested: {all}");
    let some = talk("INFO keyspace CLIENTS\r\n");
    assert!(some.contains("# Clients\r\n") && some.contains("# Keyspace\r\n") && !some.contains("# Server"), "{some}");
}

#[test]
fn info_tells_voters_from_learners() {
    let mut learner = TestBackend::new();
    learner.edit_status = |status| {
        let voter = Member::new(NodeId::new(2), Incarnation::new(1));
        status.configuration = Configuration::new(vec![voter]).with_learner(status.me).into();
    };
    for (node, is_voting) in [(TestBackend::new(), "yes"), (learner, "no")] {
        let raft = talk_to(Arc::new(node), b"INFO raft\r\n");
        for field in ["raft_role:leader", &format!("is_voting:{is_voting}"), "num_voting_nodes:1"] {
            assert!(raft.contains(&format!("{field}\r\n")), "{field} in {raft}");
        }
    }
}

#[test]
fn info_has_the_figures_of_the_replica() {
    let mut backend = TestBackend::follower();
    backend.edit_stats = |stats| {
        (stats.log_syncs, stats.log_sync_us_total, stats.log_sync_us_max) = (4, 10, 7);
        (stats.commands_forwarded, stats.commands_forwarded_again) = (5, 1);
    };
    let last = backend.applied().get() + 2;
    let raft = talk_to(Arc::new(backend), b"SET a 1\r\nSET a 2\r\nSAVE\r\nINFO raft\r\n");
    for field in [
        "node0:id=2,state=connected,voting=yes,addr=10.0.0.2,port=7002,last_conn_secs=-1,conn_errors=0,conn_oks=0",
        &format!("log_entries:{last}"),
        "fsync_count:4",
        "fsync_max_microseconds:7",
        "fsync_avg_microseconds:2",
        &format!("snapshot_last_idx:{last}"),
        "snapshot_last_term:2",
        "proxy_reqs:5",
        "proxy_failed_reqs:1",
    ] {
        assert!(raft.contains(&format!("{field}\r\n")), "{field} in {raft}");
    }
}

#[test]
fn own_commands() {
    let status = talk("KV.STATUS\r\n");
    let json = status.split_once("\r\n").unwrap().1.trim_end();
    let status: crate::monitor::status::NodeStatus = serde_json::from_str(json).unwrap();
    assert_eq!((status.id, status.role.as_str(), status.member.as_deref()), (1, "leader", Some("voter")));

    let backend = Arc::new(TestBackend::new());
    let (set, mark) = (backend.applied().next(), backend.applied().next().next());
    let about_mark = format!("KV.HASH {mark} AUDIT\r\nKV.PAIRS {mark} \"\"\r\nKV.SPLIT {mark} \"\"\r\n");
    let talk = talk_to(backend, format!("SET a 1\r\nKV.MARK\r\nSET b 1\r\n{about_mark}KV.HASH 99\r\n").as_bytes());
    let (digest, audit) = (field(&talk, "digest"), field(&talk, "audit"));
    assert_eq!(digest, audit);
    assert!(talk.contains(&format!("*1\r\n*4\r\n$1\r\na\r\n:{set}\r\n:0\r\n$64\r\n")), "{talk}");
    assert!(talk.ends_with("$-1\r\n$-1\r\n"), "{talk}");
    check(&["KV.HASH x"], "-ERR value is not an integer or out of range\r\n");
    check(
        &["SET a 1", "KV.HASH 1"],
        "+OK\r\n-NOMARK no state hash for index 1: it is not a mark, or newer marks have evicted it\r\n",
    );
}

#[test]
fn members_are_added_and_removed() {
    check(
        &["KV.ADDMEMBER 4 host:7104", "KV.ADDMEMBER 4 host:7104 learner", "KV.REMOVEMEMBER 2"],
        "+OK\r\n+OK\r\n+OK\r\n",
    );
    check(&["KV.REMOVEMEMBER 1"], "-ERR node 1 is the only voter\r\n");
    check(&["KV.ADDMEMBER 4 host"], "-ERR expected the node's peer address, as HOST:PORT\r\n");
    check(&["KV.ADDMEMBER 4 host:7104 voter"], "-ERR syntax error\r\n");
    check(&["KV.REMOVEMEMBER -1"], "-ERR value is not an integer or out of range\r\n");
}

/// The text after a name in an array of names and values.
fn field<'a>(talk: &'a str, name: &str) -> &'a str {
    talk.split_once(&format!("{name}\r\n$64\r\n")).unwrap_or_else(|| panic!("{name} in {talk}")).1.get(..64).unwrap()
}

#[test]
fn consecutive_writes_share_a_submit_which_is_the_barrier_of_later_reads() {
    let backend = Arc::new(TestBackend::new());
    let sent = b"SET a 1\r\nSET b 2\r\nPING\r\nINCR a\r\nGET a\r\nPING\r\nDBSIZE\r\nSET a 5\r\nGET a\r\n";
    let replies = talk_to(Arc::clone(&backend), sent);
    assert_eq!(replies, "+OK\r\n+OK\r\n+PONG\r\n:2\r\n$1\r\n2\r\n+PONG\r\n:2\r\n+OK\r\n$1\r\n5\r\n");
    assert_eq!(backend.calls(), [3, 1]);
}

#[test]
fn an_error_says_whether_the_write_may_have_been_applied() {
    let refused = |write, read| talk_to(Arc::new(TestBackend::refusing(write, read)), b"SET a 1\r\nGET a\r\n");
    assert!(refused(WriteError::NoLeader, ReadError::NoLeader).starts_with("-LOADING "));
    let unknown = refused(WriteError::Unknown, ReadError::Stopped);
    assert!(unknown.starts_with("-UNKNOWN ") && unknown.contains("\r\n-LOADING "), "{unknown}");
    assert!(refused(WriteError::Stopped, ReadError::Stopped).starts_with("-CLUSTERDOWN "));
    assert!(refused(WriteError::TooLarge, ReadError::Stopped).starts_with("-ERR "));
    assert!(refused(WriteError::DiskFull, ReadError::Stopped).starts_with("-MISCONF "));
}

/// A barrier alone would not wait for a write that is still on its way to the leader.
#[test]
fn a_read_after_unknown_waits_for_another_write() {
    let backend = Arc::new(TestBackend::refusing(WriteError::Unknown, ReadError::Stopped));
    let replies = talk_to(Arc::clone(&backend), b"SET a 1\r\nGET a\r\nPING\r\n");
    assert!(replies.starts_with("-UNKNOWN ") && replies.ends_with("nothing was written\r\n+PONG\r\n"), "{replies}");
    assert_eq!(backend.calls(), [1, 1]);
}

#[test]
fn a_long_reply_arrives_complete() {
    let value = "v".repeat(1 << 20);
    let talk = talk(&format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\nMGET k k k\r\nPING\r\n", value.len()));
    let one = format!("${}\r\n{value}\r\n", value.len());
    assert!(talk == format!("+OK\r\n*3\r\n{}+PONG\r\n", one.repeat(3)));
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    let names: Vec<Vec<u8>> = catalog()
        .commands()
        .iter()
        .flat_map(|command| std::iter::once(command).chain(command.subcommands))
        .flat_map(|command| command.name.split('|'))
        .map(|name| name.as_bytes().to_vec())
        .collect();
    let others = [
        "0", "1", "-1", "2", "a", "", "*", "MATCH", "COUNT", "NX", "GET", "AUDIT", "FILTERBY", "PATTERN", "MULTI",
        "EXEC",
    ];
    prop_oneof![
        3 => proptest::sample::select(names),
        3 => proptest::sample::select(others.map(|word| word.as_bytes().to_vec()).to_vec()),
        1 => proptest::collection::vec(any::<u8>(), 0..6),
    ]
}

proptest! {
    /// Every request has exactly one reply, except those that end the connection or take it over.
    #[test]
    fn any_request_has_exactly_one_reply(
        requests in proptest::collection::vec(proptest::collection::vec(word(), 1..6), 1..8)
    ) {
        let mut sent = Vec::new();
        let is_last =
            |name: &[u8]| ["quit", "sync", "psync"].iter().any(|last| name.eq_ignore_ascii_case(last.as_bytes()));
        // The end of the input cuts these short.
        let waits = |name: &[u8]| catalog().find(name).is_some_and(|command| command.flags.contains(Flags::BLOCKING));
        for request in requests.iter().filter(|request| !is_last(&request[0]) && !waits(&request[0])) {
            sent.extend(format!("*{}\r\n", request.len()).into_bytes());
            for word in request {
                sent.extend(format!("${}\r\n", word.len()).into_bytes());
                sent.extend(word);
                sent.extend(b"\r\n");
            }
        }
        // A transaction or a subscription may have been left open.
        sent.extend(b"RESET\r\nECHO the-end\r\n");
        let replies = talk_to(Arc::new(TestBackend::new()), &sent);
        prop_assert!(replies.ends_with("$7\r\nthe-end\r\n"), "{replies}");
    }
}

#[test]
fn reads_of_collections_between_writes_share_their_submit() {
    let backend = Arc::new(TestBackend::new());
    let sent =
        b"HSET h f 1\r\nHGET h f\r\nHSET h f 2\r\nHGETALL h\r\nRPUSH l a\r\nLLEN l\r\nPFADD p a\r\nPFCOUNT p\r\n\
        MULTI\r\nZADD z 1 a\r\nZCARD z\r\nEXEC\r\nDEL h\r\n";
    let replies = talk_to(Arc::clone(&backend), sent).replace("\r\n", " ");
    assert_eq!(replies, ":1 $1 1 :0 *2 $1 f $1 2 :1 :1 :1 :1 +OK +QUEUED +QUEUED *2 :1 :1 :1 ");
    assert_eq!(backend.calls(), [10]);
}
