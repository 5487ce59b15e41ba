//! What users may do, on every way to a command.

use std::sync::Arc;

use kv_node_lua::Digest;
use kv_repl::{ReadError, WriteError};

use super::{Connected, converse, node, talk_to};
use crate::command::catalog;
use crate::command::spec::{Flags, Spec};
use crate::node::Node;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;
use crate::users::passwords::Passwords;

const OK: &str = "+OK\r\n";
const REQUIRED: &str = "-NOAUTH Authentication required.\r\n";
const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

/// Sends these lines to a node over a new connection, and returns the last reply.
pub(super) async fn last(node: &Arc<Node>, lines: &[&str]) -> String {
    let sent = lines.join("\r\n") + "\r\n";
    let replies = String::from_utf8(converse(Arc::clone(node), sent.as_bytes()).await).unwrap();
    replies.trim_end().rsplit("\r\n").next().unwrap_or_default().to_owned()
}

pub(super) fn new_node() -> Arc<Node> {
    node(Arc::new(TestBackend::new()), NodeOptions::default())
}

pub(super) async fn set_user(node: &Arc<Node>, rules: &str) {
    assert_eq!(last(node, &[&format!("ACL SETUSER {rules}")]).await, "+OK", "{rules}");
}

/// The shortest request that a command accepts.
fn request_of(command: &Spec) -> String {
    let name = command.name.replace('|', " ");
    let arguments = (command.arity.unsigned_abs() as usize).saturating_sub(name.split(' ').count());
    name + &" 1".repeat(arguments)
}

#[tokio::test]
async fn no_command_of_the_table_runs_for_a_user_who_may_not_use_it() {
    let node = new_node();
    set_user(&node, "ada on >pw ~* &*").await;
    let mut refused = 0;
    for command in catalog().by_number().iter().filter(|command| command.subcommands.is_empty()) {
        let (name, request) = (command.name, request_of(command));
        set_user(&node, &format!("ada +@all -{name}")).await;
        let denied = format!("NOPERM User ada has no permissions to run the '{name}' command");
        let reply = last(&node, &["AUTH ada pw", &request]).await;
        if command.flags.contains(Flags::NO_AUTH) {
            assert!(!reply.contains("NOPERM"), "{request}: {reply}");
            continue;
        }
        assert_eq!(reply, format!("-{denied}"), "{request}");
        refused += 1;
        if !["multi", "exec"].contains(&name) {
            let reply = last(&node, &["AUTH ada pw", "MULTI", &request, "EXEC"]).await;
            assert_eq!(reply, "-EXECABORT Transaction discarded because of previous errors.", "{request}");
        }
        let words: Vec<String> = request.split(' ').map(|word| format!("'{word}'")).collect();
        let script = format!("EVAL \"return redis.call({})\" 0", words.join(","));
        let reply = last(&node, &["AUTH ada pw", &script]).await;
        let is_refused =
            ["ACL failure in script", "not allowed from script", "NOPERM"].iter().any(|text| reply.contains(text));
        assert!(is_refused, "{request}: {reply}");
    }
    assert!(refused > 100, "{refused} commands");
}

#[tokio::test]
async fn texts_are_those_of_redis() {
    let node = new_node();
    set_user(&node, "ada on >pw ~a* &ch +@all -flushall").await;
    let key = "-NOPERM No permissions to access a key";
    for (request, reply) in [
        ("FLUSHALL", "-NOPERM User ada has no permissions to run the 'flushall' command"),
        ("GET x", key),
        ("MGET a x", key),
        ("WATCH x", key),
        ("EVAL x 1 x", key),
        ("SUBSCRIBE x", "-NOPERM No permissions to access a channel"),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        ("ACL WHOAMI", "ada"),
        ("ACL DRYRUN ada GET x", "User ada has no permissions to access the 'x' key"),
        ("ACL DRYRUN ada GET a", "+OK"),
        ("ACL DRYRUN ada FLUSHALL", "User ada has no permissions to run the 'flushall' command"),
        ("ACL DRYRUN ada NOSUCH a", "-ERR Command 'NOSUCH' not found"),
        ("ACL DRYRUN bob GET a", "-ERR User 'bob' not found"),
        ("ACL SETUSER bob ~x foo", "-ERR Error in ACL SETUSER modifier 'foo': Syntax error"),
        (
            "ACL SETUSER bob <secret",
            "-ERR Error in ACL SETUSER modifier '<(redacted)': The password you are trying to remove from the user does not exist",
        ),
        ("ACL SETUSER bob (~x", "-ERR Unmatched parenthesis in acl selector starting at '(~x'."),
        ("ACL DELUSER default", "-ERR The 'default' user cannot be removed"),
        ("ACL DELUSER bob", ":0"),
        ("ACL GETUSER bob", "$-1"),
        ("AUTH bob x", WRONG.trim_end()),
        ("AUTH ada no", WRONG.trim_end()),
        ("HELLO 3 AUTH ada no", WRONG.trim_end()),
        ("EVAL \"return redis.acl_check_cmd('get','x')\" 0", "$-1"),
        ("EVAL \"return redis.acl_check_cmd('get','a')\" 0", ":1"),
    ] {
        assert_eq!(last(&node, &["AUTH ada pw", request]).await, reply, "{request}");
    }
    let in_script = last(&node, &["AUTH ada pw", "EVAL \"return redis.pcall('get','x')\" 0"]).await;
    assert!(in_script.starts_with("-ERR ACL failure in script: No permissions to access a key"), "{in_script}");
    let exec = last(&node, &["AUTH ada pw", "ACL SETUSER ada -exec", "MULTI", "GET a", "EXEC"]).await;
    assert!(exec.starts_with("-EXECABORT Transaction discarded because of: NOPERM"), "{exec}");
}

#[tokio::test]
async fn users_are_listed_with_their_hashes() {
    let node = new_node();
    set_user(&node, "ada on >pw %R~a* +@read (~b +set)").await;
    let hash = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";
    let list = String::from_utf8(converse(Arc::clone(&node), b"ACL LIST\r\n").await).unwrap();
    let ada = format!("user ada on #{hash} %R~a* resetchannels -@all +@read (~b resetchannels -@all +set)");
    assert!(list.contains(&ada) && list.contains("user default on nopass ~* &* +@all"), "{list}");
    let shown = String::from_utf8(converse(Arc::clone(&node), b"HELLO 3\r\nACL GETUSER ada\r\n").await).unwrap();
    assert!(shown.contains(hash) && shown.contains("%R~a*") && shown.contains("-@all +set"), "{shown}");
}

/// Two nodes on one state. The second one learns of new users only when it has to.
struct Two {
    first: Arc<Node>,
    second: Arc<Node>,
}

impl Two {
    fn new() -> Two {
        let backend = Arc::new(TestBackend::new());
        let [first, second] = [(); 2].map(|()| node(Arc::clone(&backend), NodeOptions::default()));
        Two { first, second }
    }
}

/// Each of these requests is checked against old permissions, and must not run under them.
#[tokio::test]
async fn rights_that_were_taken_away_let_nothing_slip_in() {
    let two = Two::new();
    set_user(&two.first, "ada on >pw ~* +@all").await;
    for (request, name) in [
        ("SET a 2", "set"),
        ("GET a", "get"),
        ("INCR a", "incr"),
        ("SETBIT a 1 1", "setbit"),
        ("WATCH a", "watch"),
        ("KV.MARK", "kv.mark"),
        ("KV.REMOVEMEMBER 2", "kv.removemember"),
        ("ACL SETUSER eve on", "acl|setuser"),
        ("ACL LIST", "acl|list"),
        ("ACL USERS", "acl|users"),
        ("ACL GETUSER ada", "acl|getuser"),
        ("ACL DRYRUN ada GET a", "acl|dryrun"),
        ("EVAL \"return redis.call('set','a','2')\" 0", "set"),
    ] {
        set_user(&two.first, "ada +@all").await;
        let mut ada = Connected::to(&two.second, 1);
        ada.check("AUTH ada pw", OK).await;
        ada.check("SET a 1", OK).await;
        set_user(&two.first, &format!("ada -{name}")).await;
        assert_ne!(two.second.access.rules.version(), two.first.access.rules.version(), "the second node lags");
        ada.send(request).await;
        let denied = if request.starts_with("EVAL") {
            format!("-ERR ACL failure in script: User ada has no permissions to run the '{name}' command")
        } else {
            format!("-NOPERM User ada has no permissions to run the '{name}' command\r\n")
        };
        ada.expect(&denied).await;
        assert_eq!(last(&two.first, &["GET a"]).await, "1", "{request}");
    }
}

/// The requests of one pipeline keep their order, and those that are still allowed run.
#[tokio::test]
async fn what_is_still_allowed_runs_under_the_new_rights() {
    let two = Two::new();
    set_user(&two.first, "ada on >pw ~* +@all").await;
    let mut ada = Connected::to(&two.second, 1);
    ada.check("AUTH ada pw", OK).await;
    ada.check("SET a 1", OK).await;
    set_user(&two.first, "ada -append").await;
    ada.send("INCR a\r\nAPPEND a 0\r\nINCR a\r\nGET a\r\nWATCH a\r\nMULTI\r\nINCR a\r\nGET a\r\nEXEC\r\nMULTI\r\nGET a\r\nEXEC").await;
    let denied = "-NOPERM User ada has no permissions to run the 'append' command\r\n";
    ada.expect(&format!(":2\r\n{denied}:3\r\n$1\r\n3\r\n{OK}{OK}+QUEUED\r\n+QUEUED\r\n")).await;
    ada.expect("*2\r\n:4\r\n$1\r\n4\r\n").await;
    ada.expect(&format!("{OK}+QUEUED\r\n*1\r\n$1\r\n4\r\n")).await;

    // The second write waits behind work for the executor, while the first one is refused.
    set_user(&two.first, "ada +append").await;
    ada.check("APPEND c x", ":1\r\n").await;
    set_user(&two.first, "ada -append -strlen").await;
    ada.send("INCR a\r\nSETBIT b 1 1\r\nAPPEND a 0\r\nSTRLEN a\r\nINCRBY a -1").await;
    let strlen = denied.replace("append", "strlen");
    ada.expect(&format!(":5\r\n:0\r\n{denied}{strlen}:4\r\n")).await;

    set_user(&two.first, "ada -get").await;
    ada.send("MULTI\r\nINCR a\r\nGET a\r\nEXEC\r\nINCR a").await;
    let denied = "-NOPERM User ada has no permissions to run the 'get' command\r\n";
    ada.expect(&format!("{OK}+QUEUED\r\n+QUEUED\r\n*2\r\n:5\r\n{denied}:6\r\n")).await;
}

/// A right that another node has just given is there, and so is a new user.
#[tokio::test]
async fn a_node_that_lags_does_not_refuse_what_is_allowed() {
    let two = Two::new();
    set_user(&two.first, "ada on >pw ~* +get").await;
    let mut ada = Connected::to(&two.second, 1);
    ada.check("AUTH ada pw", OK).await;
    set_user(&two.first, "ada +set >new").await;
    ada.check("SET a 1", OK).await;
    let mut again = Connected::to(&two.second, 2);
    again.check("AUTH ada new", OK).await;
}

/// The second node still accepts the password, but nothing can be done with it.
#[tokio::test]
async fn a_password_that_was_removed_opens_nothing() {
    let two = Two::new();
    set_user(&two.first, "ada on >old ~* +@all").await;
    let mut before = Connected::to(&two.second, 1);
    before.check("AUTH ada old", OK).await;
    before.check("SET a 1", OK).await;
    set_user(&two.first, "ada <old >new").await;
    let requests = ["SET a 2", "GET a", "WATCH a", "KV.MARK", "SETBIT a 1 1", "EVAL return 0", "ACL DELUSER ada"];
    for (id, request) in (2..).zip(requests) {
        assert_ne!(two.second.access.rules.version(), two.first.access.rules.version(), "the second node lags");
        let mut late = Connected::to(&two.second, id);
        late.check("AUTH ada old", OK).await;
        late.check(request, REQUIRED).await;
        late.check("AUTH ada old", WRONG).await;
        set_user(&two.first, "ada >old").await;
        two.second.access.reload_rules();
        set_user(&two.first, "ada <old").await;
    }
    before.check("GET a", "$1\r\n1\r\n").await;
}

#[tokio::test]
async fn connections_of_a_removed_user_end() {
    let two = Two::new();
    set_user(&two.first, "ada on >pw ~* +@all").await;
    let (mut idle, mut other) = (Connected::to(&two.second, 1), Connected::to(&two.second, 2));
    idle.check("AUTH ada pw", OK).await;
    other.check("PING", "+PONG\r\n").await;
    let mut own = Connected::to(&two.first, 3);
    own.check("AUTH ada pw", OK).await;
    own.check("ACL DELUSER ada", ":1\r\n").await;
    own.expect_end().await;
    two.second.access.reload_rules();
    idle.expect_end().await;
    other.check("PING", "+PONG\r\n").await;
}

/// Another user has the name at once, before the second node knows of it.
#[tokio::test]
async fn connections_of_a_removed_user_are_not_those_of_the_next_one() {
    let two = Two::new();
    set_user(&two.first, "ada on >pw ~* +@all").await;
    for (id, request) in (1..).zip(["", "SET a 2", "GET a", "WATCH a", "EVAL \"return 0\" 0", "ACL LIST"]) {
        let mut ada = Connected::to(&two.second, id);
        ada.check("AUTH ada pw", OK).await;
        ada.check("SET a 1", OK).await;
        assert_eq!(last(&two.first, &["ACL DELUSER ada"]).await, ":1");
        set_user(&two.first, "ada on >pw ~* +@all").await;
        if !request.is_empty() {
            ada.check(request, REQUIRED).await;
        }
        two.second.access.reload_rules();
        ada.expect_end().await;
    }
}

/// A node that has just started knows only the user `default`, who needs no password at first.
#[tokio::test]
async fn nobody_without_a_password_gets_in_through_a_node_that_lags() {
    let backend = Arc::new(TestBackend::new());
    let first = node(Arc::clone(&backend), NodeOptions::default());
    set_user(&first, "admin on >pw +@all").await;
    set_user(&first, "default off").await;
    for request in ["ACL SETUSER eve on nopass +@all", "ACL LIST", "ACL GETUSER admin", "KV.REMOVEMEMBER 2"] {
        let started = node(Arc::clone(&backend), NodeOptions::default());
        assert_eq!(last(&started, &[request]).await, REQUIRED.trim_end(), "{request}");
    }
    assert_eq!(last(&first, &["AUTH admin pw", "ACL GETUSER eve"]).await, "$-1");
}

/// The request could reach the leader much later, when the user may not do it any more.
#[test]
fn members_are_not_changed_while_rights_are_uncertain() {
    for request in ["KV.REMOVEMEMBER 2\r\n", "KV.ADDMEMBER 4 host:7104\r\n"] {
        let cut_off = Arc::new(TestBackend::refusing(WriteError::NoLeader, ReadError::NoLeader));
        let reply = talk_to(cut_off, request.as_bytes());
        assert!(reply.starts_with("-TRYAGAIN no leader confirmed"), "{request}: {reply}");
    }
}

#[tokio::test]
async fn no_accepted_rule_locks_everyone_out() {
    let backend = Arc::new(TestBackend::new());
    let first = node(Arc::clone(&backend), NodeOptions::default());
    set_user(&first, "bob on >pw +ping %R~* ~foo %W~*").await;
    let reply = last(&first, &["ACL SETUSER bob \"(~a) ~b +get)\""]).await;
    assert_eq!(reply, "-ERR Error in ACL SETUSER modifier '(~a) ~b +get)': Syntax error");
    for node in [first, node(backend, NodeOptions::default())] {
        assert_eq!(last(&node, &["AUTH bob pw", "PING"]).await, "+PONG");
    }
}

#[tokio::test]
async fn the_right_to_one_script_is_enough_for_it() {
    let node = new_node();
    let [allowed, other] = ["return 7", "return 8"].map(|text| (text, Digest::of(text.as_bytes())));
    set_user(&node, &format!("ada on >pw +evalsha|{}", allowed.1)).await;
    for ((text, name), expected) in
        [(allowed, ":7"), (other, "-NOPERM User ada has no permissions to run the 'evalsha' command")]
    {
        assert_eq!(last(&node, &[&format!("SCRIPT LOAD \"{text}\"")]).await, name.to_string());
        assert_eq!(last(&node, &["AUTH ada pw", &format!("EVALSHA {name} 0")]).await, expected);
    }
}

#[tokio::test]
async fn someone_can_always_change_the_users() {
    let node = new_node();
    for rules in ["default off", "default -acl", "default resetpass", "default -@admin"] {
        let reply = last(&node, &[&format!("ACL SETUSER {rules}")]).await;
        assert!(reply.starts_with("-ERR this would leave no user who can manage users"), "{rules}: {reply}");
    }
    set_user(&node, "admin on >pw +@all").await;
    set_user(&node, "default off").await;
    assert_eq!(last(&node, &["PING"]).await, "-NOAUTH Authentication required.");
    let reply = last(&node, &["AUTH admin pw", "ACL DELUSER admin"]).await;
    assert!(reply.starts_with("-ERR this would leave no user who can manage users"), "{reply}");
}

/// The password of the file counts beside those of `ACL`, and only for the user `default`.
#[tokio::test]
async fn the_password_file_is_for_the_user_default() {
    let backend = Arc::new(TestBackend::new());
    let options = NodeOptions { passwords: Some(Passwords::new(b"file").unwrap()), ..NodeOptions::default() };
    let (with_file, without) = (node(Arc::clone(&backend), options), node(backend, NodeOptions::default()));
    assert_eq!(last(&with_file, &["PING"]).await, "-NOAUTH Authentication required.");
    assert_eq!(last(&with_file, &["AUTH file", "ACL SETUSER ada on >pw +ping"]).await, "+OK");
    assert_eq!(last(&with_file, &["AUTH ada file"]).await, WRONG.trim_end());
    assert_eq!(last(&with_file, &["AUTH ada pw", "PING"]).await, "+PONG");
    assert_eq!(last(&without, &["PING"]).await, "+PONG", "the file of another node does not count");
    assert_eq!(last(&with_file, &["AUTH file", "ACL SETUSER default >both"]).await, "+OK");
    for (node, password, reply) in [
        (&with_file, "file", "+OK"),
        (&with_file, "both", "+OK"),
        (&without, "both", "+OK"),
        (&without, "file", WRONG.trim_end()),
    ] {
        assert_eq!(last(node, &[&format!("AUTH {password}")]).await, reply, "{password}");
    }
    assert_eq!(last(&without, &["PING"]).await, "-NOAUTH Authentication required.");
}

#[tokio::test]
async fn refusals_are_in_the_log() {
    let node = new_node();
    set_user(&node, "ada on >pw ~a +@all").await;
    let sent = "AUTH ada no\r\nAUTH ada pw\r\nGET x\r\nGET x\r\nMULTI\r\nGET y\r\nDISCARD\r\nACL LOG\r\nACL LOG RESET\r\nACL LOG\r\n";
    let replies = String::from_utf8(converse(Arc::clone(&node), sent.as_bytes()).await).unwrap();
    for part in ["count\r\n:2\r\n", "toplevel\r\n", "multi\r\n", "auth\r\n", "AUTH\r\n", "user=ada"] {
        assert!(replies.contains(part), "{part}: {replies}");
    }
    assert!(replies.ends_with("+OK\r\n*0\r\n"), "{replies}");
}

#[tokio::test]
async fn users_are_not_changed_within_a_transaction() {
    let node = new_node();
    let reply = last(&node, &["MULTI", "ACL SETUSER ada on", "EXEC"]).await;
    assert_eq!(reply, "-ERR Command not allowed inside a transaction");
    assert_eq!(last(&node, &["MULTI", "ACL WHOAMI", "ACL USERS", "EXEC"]).await, "default");
}

#[tokio::test]
async fn passwords_are_random_and_as_long_as_asked() {
    let node = new_node();
    for (request, digits) in [("ACL GENPASS", 64), ("ACL GENPASS 5", 2), ("ACL GENPASS 4096", 1024)] {
        let [one, other] = [last(&node, &[request]).await, last(&node, &[request]).await];
        assert!(one.len() == digits && (digits == 2 || one != other), "{request}: {one}");
    }
    for bits in ["0", "4097", "-1"] {
        assert!(last(&node, &[&format!("ACL GENPASS {bits}")]).await.contains("a positive number up to 4096"));
    }
}

#[tokio::test]
async fn info_counts_refusals_by_their_reason() {
    let node = new_node();
    let counters = async || {
        let info = String::from_utf8(converse(Arc::clone(&node), b"INFO stats\r\n").await).unwrap();
        info.lines().filter_map(|line| line.strip_prefix("acl_access_denied_")).collect::<Vec<_>>().join(" ")
    };
    set_user(&node, "ada on >secret ~a db=0 +@all -del").await;
    last(&node, &["AUTH ada wrong", "AUTH ada secret", "DEL a", "DEL a", "PUBLISH c m", "SELECT 1"]).await;
    last(&node, &["AUTH ada secret", "GET b", "EVAL \"redis.call('get', 'b')\" 0", "MULTI", "GET b", "EXEC"]).await;
    last(&node, &["ACL DRYRUN ada DEL a", "ACL LOG RESET"]).await;
    assert_eq!(counters().await, "auth:1 cmd:2 key:3 channel:1 db:1");

    last(&node, &["CONFIG RESETSTAT"]).await;
    assert_eq!(counters().await, "auth:0 cmd:0 key:0 channel:0 db:0");
}
