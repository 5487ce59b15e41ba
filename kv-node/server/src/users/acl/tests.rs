//! Rules and their texts, as Redis has them.

use bytes::Bytes;
use kv_store::{Index, Space};

use super::text::RuleError;
use super::{Denied, User, Users, merge_selectors};
use crate::command::catalog;

fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// A user with these rules; the text of the first error if one is refused.
fn user(rules: &str) -> Result<User, String> {
    let mut user = User::new();
    for rule in merge_selectors(&words(rules)).map_err(|begun| String::from_utf8_lossy(&begun).into_owned())? {
        user.apply(catalog(), &rule).map_err(|error| error.to_string())?;
    }
    Ok(user)
}

#[track_caller]
fn check(rules: &str, shown: &str) {
    let user = user(rules).unwrap();
    assert_eq!(String::from_utf8(user.describe()).unwrap(), shown);
}

#[test]
fn rules_are_shown_as_redis_shows_them() {
    let none = "resetchannels -@all";
    check("off", &format!("off {none}"));
    check("ON +@all ~* &*", "on ~* &* +@all");
    check("on allcommands allkeys allchannels nopass", "on nopass ~* &* +@all");
    check("on +@all reset", &format!("off {none}"));
    let hash = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";
    check(">pw", &format!("off #{hash} {none}"));
    check(&format!("#{hash} >pw >pw"), &format!("off #{hash} {none}"));
    for removed in [">pw <pw", ">pw resetpass", &format!(">pw !{hash}")] {
        check(removed, &format!("off {none}"));
    }
    check("nopass >pw", &format!("off #{hash} {none}"));
    check(">pw nopass", &format!("off nopass {none}"));
    check("~a:* %R~b:* %W~c* %rw~d %R~e %W~e", "off ~a:* %R~b:* %W~c* ~d ~e resetchannels -@all");
    check("~a resetkeys &ch* resetchannels &x", "off resetchannels &x -@all");
    check("~a ~*", "off ~* resetchannels -@all");
    check("%R~* ~a %W~*", "off ~* resetchannels -@all");
    check("+GET +@String -set", "off resetchannels -@all +get +@string -set");
    check("+config|get +config", "off resetchannels -@all +config");
    check("+config -config|set", "off resetchannels -@all +config -config|set");
    check("+get -get", "off resetchannels -@all -get");
    check("+select|0", "off resetchannels -@all +select|0");
    check("+@all -@write nocommands", &format!("off {none}"));
    check("~a (~b +get) (+@all &* )", "off ~a resetchannels -@all (~b resetchannels -@all +get) (&* +@all)");
    check("(~b +get) clearselectors", &format!("off {none}"));
    check("sanitize-payload skip-sanitize-payload", &format!("off {none}"));
}

#[test]
fn wrong_rules_are_refused_with_the_words_of_redis() {
    for rule in ["foo", "%X~a", "%~a", "%R", "+", "-", "(on)", "+config|", "x~", "~a\tb"] {
        assert_eq!(user(rule), Err("Syntax error".to_owned()), "{rule}");
    }
    for rule in ["+nope", "-nope", "+config|nope", "+@nope", "-@nope", "-select|0", "+nope|x"] {
        assert_eq!(user(rule), Err("Unknown command or category name in ACL".to_owned()), "{rule}");
    }
    let hash = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
    for rule in ["#abc", "!abc", &format!("#{}", "A".repeat(64)), &format!("#{}", "0".repeat(65))] {
        assert_eq!(user(rule), Err(hash.to_owned()), "{rule}");
    }
    for selector in [&b"(~a) ~b +get)"[..], b"(~a))", b"(~b +get &x))"] {
        assert_eq!(User::new().apply(catalog(), selector), Err(RuleError::Syntax), "it has two ends");
    }
    assert!(user("<no").unwrap_err().contains("does not exist"));
    assert!(user("~* ~b").unwrap_err().contains("resetkeys"));
    assert!(user("&* &b").unwrap_err().contains("resetchannels"));
    assert_eq!(user("on (+get ~a"), Err("(+get ~a".to_owned()), "it has no end");
}

/// What a user with these rules may send, and what not.
#[track_caller]
fn check_permissions(rules: &str, allowed: &[&str], refused: &[&str]) {
    let user = user(rules).unwrap();
    let may = |request: &&str| {
        let request = words(request);
        user.check(catalog().resolve(&request).known().unwrap(), &request, Space::ZERO).is_ok()
    };
    assert_eq!(allowed.iter().filter(|request| !may(request)).collect::<Vec<_>>(), Vec::<&&str>::new(), "{rules}");
    assert_eq!(refused.iter().filter(|request| may(request)).collect::<Vec<_>>(), Vec::<&&str>::new(), "{rules}");
}

#[test]
fn commands_keys_and_channels_are_checked() {
    check_permissions("+@all ~*", &["GET a", "FLUSHALL", "CONFIG GET a", "KV.BACKUP"], &["SUBSCRIBE a"]);
    check_permissions("+@all -@dangerous ~*", &["GET a", "ping"], &["FLUSHALL", "KEYS *", "KV.STATUS", "ACL LIST"]);
    check_permissions("+config|get", &["CONFIG GET a"], &["CONFIG SET a b", "GET a"]);
    check_permissions("+config -config|set", &["CONFIG GET a"], &["CONFIG SET a b"]);
    check_permissions("+select|0", &["SELECT 0"], &["SELECT 1"]);
    check_permissions("-@all", &["AUTH a", "HELLO", "QUIT", "RESET"], &["PING", "MULTI", "EXEC", "ACL WHOAMI"]);
    check_permissions(
        "+@all ~a* %R~r* %W~w*",
        &[
            "MGET a r1",
            "SET w 1",
            "SET a 1 GET",
            "EXISTS w r",
            "COPY r w",
            "BITFIELD r GET u8 0",
            "DEL w",
            "EVAL x 1 a",
        ],
        &[
            "GET x",
            "MGET a x",
            "GET w",
            "SET r 1",
            "SET w 1 GET",
            "SET w 1 IFEQ 2",
            "BITFIELD r SET u8 0 1",
            "COPY w a",
            "EVAL x 1 r",
            "WATCH x",
        ],
    );
    // Each request needs one selector that allows all of it.
    check_permissions("+get ~a (+set ~b)", &["GET a", "SET b 1"], &["GET b", "SET a 1"]);
    check_permissions(
        "+@pubsub &news* &x",
        &["SUBSCRIBE news1", "PSUBSCRIBE news*"],
        &["SUBSCRIBE y", "PSUBSCRIBE news1*"],
    );
    check_permissions(
        "+kv.watch ~app:* %W~other:*",
        &["KV.WATCH app:", "KV.WATCH app:users"],
        &["KV.WATCH ap", "KV.WATCH other:"],
    );
    check_permissions("+kv.watch ~a?* +kv.backup", &[], &["KV.WATCH ab", "KV.BACKUP"]);
}

/// Rights are looked at before the number of arguments.
#[test]
fn a_request_may_be_too_short_or_too_long() {
    let user = user("+@all ~1 (+get %R~2)").unwrap();
    for command in catalog().by_number() {
        for count in 0..8 {
            let request = words(&(command.name.replace('|', " ") + &" 1".repeat(count)));
            let _ = user.check(command, &request, Space::ZERO);
        }
    }
    assert!(user.check(catalog().find_any(b"set").unwrap(), &words("SET 1"), Space::ZERO).is_ok());
}

#[test]
fn the_error_is_of_the_selector_that_allows_most() {
    let user = user("+get ~a (+set ~b)").unwrap();
    let denied = |request: &str| {
        user.check(catalog().resolve(&words(request)).known().unwrap(), &words(request), Space::ZERO).unwrap_err()
    };
    assert_eq!(denied("GET b"), Denied::Key(Bytes::from_static(b"b")));
    assert_eq!(denied("DEL a"), Denied::Command("del"));
}

#[test]
fn users_survive_their_text() {
    let mut users = Users::default();
    *users.entry(b"ada") = user("on >pw ~a:* %R~b &c +@all -flushall +select|0 (~x +get) ()").unwrap();
    *users.entry(b"") = User::new();
    users.version = Index::new(7);
    assert_eq!(users.entry(b"later").since, Index::new(7));
    let text = users.encode();
    assert_eq!(Users::decode(catalog(), Index::new(7), &text), Some(users));
    assert!(!String::from_utf8_lossy(&text).contains("pw"), "only hashes are kept");
    let of_newer_release = b"1\nuser ada 5 on ~* ~a &* &b -@all +future +get -@later";
    let read = Users::decode(catalog(), Index::new(1), of_newer_release).unwrap();
    assert!(
        read.get(b"ada")
            .unwrap()
            .check(catalog().resolve(&words("GET a")).known().unwrap(), &words("GET a"), Space::ZERO)
            .is_ok()
    );
    for unknown in [&b"2\nuser ada 0 on"[..], b"", b"1\nada 0 on", b"1\nuser ada on ~*", b"1\nuser ada 0 sometimes"] {
        assert_eq!(Users::decode(catalog(), Index::new(1), unknown), None);
    }
}

/// Otherwise nobody could log in any more.
#[test]
fn all_rules_that_are_accepted_survive_their_text() {
    let keys = ["~*", "~a", "%R~*", "%W~*", "%R~a", "%W~a)", "&*", "&a)", "resetkeys", "(~a)", "(%R~* ~b %W~* &*)"];
    let commands = [
        "+get",
        "-get",
        "+@string",
        "-@string",
        "+@all",
        "+select|0",
        "+select|1",
        "-select",
        "+config|get",
        "-config",
    ];
    let mut count = 0;
    for rules in [&keys[..], &commands] {
        for number in 0..rules.len().pow(3) {
            let three = [0, 1, 2].map(|place| rules[number / rules.len().pow(place) % rules.len()]).join(" ");
            let Ok(ada) = user(&three) else { continue };
            let mut users = Users::default();
            *users.entry(b"ada") = ada;
            assert_eq!(Users::decode(catalog(), users.version, &users.encode()), Some(users), "{three}");
            count += 1;
        }
    }
    assert!(count > 1000, "{count}");
}
