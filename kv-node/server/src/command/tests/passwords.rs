//! What a node with a password answers before and after it is given.

use std::sync::Arc;

use bytes::Bytes;

use super::{converse, node, talk_to, talk_with};
use crate::command::catalog;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;
use crate::users::passwords::Passwords;

const REQUIRED: &str = "-NOAUTH Authentication required.\r\n";
const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

fn options() -> NodeOptions {
    NodeOptions { passwords: Some(Passwords::new(b"new\nold\n").unwrap()), ..NodeOptions::default() }
}

#[track_caller]
fn check(lines: &[&str], replies: &[&str]) {
    let sent = lines.join("\r\n") + "\r\n";
    assert_eq!(talk_with(Arc::new(TestBackend::new()), options(), sent.as_bytes()), replies.concat());
}

#[test]
fn no_command_of_the_table_runs_without_the_password() {
    let (mut open, backend) = (Vec::new(), Arc::new(TestBackend::new()));
    talk_to(Arc::clone(&backend), b"SET 1 1\r\n");
    for command in catalog().by_number() {
        let name = command.name.replace('|', " ");
        let arguments = (command.arity.unsigned_abs() as usize).saturating_sub(name.split(' ').count());
        let request = name + &" 1".repeat(arguments) + "\r\n";
        // Alone, and after a word of every kind that could change the state of the connection.
        for before in ["", "MULTI\r\n", "RESET\r\n"] {
            let reply = talk_with(Arc::clone(&backend), options(), (before.to_owned() + &request).as_bytes());
            if !reply.ends_with(REQUIRED) {
                open.push(command.name);
            }
        }
        assert_eq!(talk_to(Arc::clone(&backend), b"GET 1\r\n"), "$1\r\n1\r\n", "{request}");
    }
    open.dedup();
    open.sort_unstable();
    assert_eq!(open, ["auth", "hello", "kv.attach", "quit", "reset"]);
}

#[test]
fn each_form_of_the_password_is_accepted() {
    for form in ["AUTH new", "AUTH old", "auth default new"] {
        check(&["PING", form, "PING"], &[REQUIRED, "+OK\r\n", "+PONG\r\n"]);
    }
    let backend = Arc::new(TestBackend::new());
    let replies = talk_with(backend, options(), b"HELLO 3 AUTH default new SETNAME a\r\nCLIENT GETNAME\r\n");
    assert!(replies.starts_with("%8\r\n") && replies.ends_with("$1\r\na\r\n"), "{replies}");
}

#[test]
fn wrong_passwords_are_refused() {
    for form in ["AUTH wrong", "AUTH default wrong", "AUTH other new", "HELLO 3 AUTH default wrong", "AUTH ne"] {
        check(&[form, "PING"], &[WRONG, REQUIRED]);
        // As in Redis, the client stays logged in.
        check(&["AUTH new", form, "PING"], &["+OK\r\n", WRONG, "+PONG\r\n"]);
    }
    let replies = talk_with(Arc::new(TestBackend::new()), options(), b"HELLO 3\r\nPING\r\n");
    assert!(replies.starts_with("-NOAUTH HELLO must be called") && replies.ends_with(REQUIRED), "{replies}");
}

#[test]
fn a_reset_connection_needs_the_password_again() {
    check(
        &["AUTH new", "SET a 1", "MULTI", "RESET", "GET a", "AUTH new", "GET a", "RESET", "QUIT", "PING"],
        &["+OK\r\n", "+OK\r\n", "+OK\r\n", "+RESET\r\n", REQUIRED, "+OK\r\n", "$1\r\n1\r\n", "+RESET\r\n", "+OK\r\n"],
    );
}

/// All logs show requests by `redacted`, unless they were accepted.
#[test]
fn no_log_shows_the_password_of_a_malformed_request() {
    let check = |words: &[String]| {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::from(word.clone())).collect();
        let shown = catalog().resolve(&words).redacted().collect::<Vec<_>>().join(&b' ');
        assert!(!String::from_utf8_lossy(&shown).contains("s3cret"), "{words:?}");
    };
    for valid in [
        "AUTH ada s3cret",
        "HELLO 3 AUTH ada s3cret SETNAME me",
        "HELLO 3 SETNAME me AUTH ada s3cret",
        "CONFIG SET requirepass s3cret",
        "CONFIG SET maxmemory 1 masterauth s3cret timeout 0",
        "ACL SETUSER ada on >s3cret",
        "ACL DRYRUN ada AUTH s3cret",
        "MIGRATE host 1 key 0 0 COPY AUTH s3cret REPLACE",
        "MIGRATE host 1 key 0 0 AUTH2 ada s3cret KEYS a",
        "COMMAND GETKEYS MIGRATE host 1 key 0 0 AUTH s3cret",
        "SENTINEL SET mymaster auth-pass s3cret",
    ] {
        let valid: Vec<String> = valid.split(' ').map(str::to_owned).collect();
        check(&valid);
        for at in 0..valid.len() {
            let (before, word, after) = (&valid[..at], &valid[at], &valid[at + 1..]);
            // An argument is missing, misspelled, repeated, or quoted together with the next ones.
            if at > 0 {
                check(&[before, after].concat());
            }
            check(&[before, &[format!("{word}x")], after].concat());
            check(&[before, &[word.clone(), word.clone()], after].concat());
            for end in at + 2..=valid.len() {
                let joined = [before, &[valid[at..end].join(" ")], &valid[end..]].concat();
                check(&joined);
                check(&[joined, vec!["x".to_owned()]].concat());
            }
        }
    }
}

#[test]
fn the_acl_log_shows_no_password_in_the_place_of_a_user() {
    let sent = b"AUTH s3cret default\r\nAUTH default wrong\r\nAUTH new\r\nACL LOG\r\n";
    let told = talk_with(Arc::new(TestBackend::new()), options(), sent);
    assert!(!told.contains("s3cret") && told.contains("username\r\n$10\r\n(redacted)\r\n"), "{told}");
    assert!(told.contains("username\r\n$7\r\ndefault\r\n"), "{told}");
}

#[tokio::test]
async fn nothing_shows_a_password() {
    let options = NodeOptions { passwords: Some(Passwords::new(b"s3cret\n").unwrap()), ..NodeOptions::default() };
    let node = node(Arc::new(TestBackend::new()), options);
    let slow = "AUTH s3cret\r\nCONFIG SET slowlog-log-slower-than 0\r\nTIME\r\nACL SETUSER ada >s3cret\r\n";
    converse(Arc::clone(&node), slow.as_bytes()).await;
    // Each of these is queued or refused, and is timed together with the write before it.
    for between in ["MULTI\r\nMIGRATE host 1 \"\" 0 0 AUTH s3cret KEYS a b\r\nDISCARD", "CONFIG SET requirepass s3cret"]
    {
        converse(Arc::clone(&node), format!("AUTH s3cret\r\nPUBLISH a b\r\n{between}\r\n").as_bytes()).await;
    }
    let questions = "AUTH s3cret\r\nSLOWLOG GET 100\r\nCLIENT LIST\r\nCLIENT INFO\r\nINFO everything\r\nCONFIG GET *\r\n\
                     ACL LIST\r\nACL GETUSER default\r\nKV.STATUS\r\nAUTH s3cret wrong\r\nHELLO 3 AUTH s3cret s3cret\r\n";
    let replies = String::from_utf8_lossy(&converse(node, questions.as_bytes()).await).into_owned();
    assert!(replies.contains("$4\r\nTIME\r\n"), "SLOWLOG has TIME: {replies}");
    assert!(!replies.contains("s3cret"), "{replies}");
}

#[test]
fn requests_are_short_until_the_password_is_given() {
    let long = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$20000\r\n{}\r\n", "x".repeat(20_000));
    let many = format!("*11\r\n{}", "$4\r\nPING\r\n".repeat(11));
    let talk = |sent: String| talk_with(Arc::new(TestBackend::new()), options(), sent.as_bytes());
    assert_eq!(talk(long.clone()), "-ERR Protocol error: too big request\r\n");
    assert_eq!(talk(many.clone()), "-ERR Protocol error: invalid multibulk length\r\n");
    let replies = talk(format!("PING\r\nAUTH new\r\n{long}{many}"));
    let arity = "-ERR wrong number of arguments for 'ping' command\r\n";
    assert_eq!(replies, [REQUIRED, "+OK\r\n", "+OK\r\n", arity].concat());
}
