//! A restored cluster has the users and passwords of the old one, unless they are left out by name.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::archive::{archived, state};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, eventually, run_kv_node};

/// The SHA-256 of `secret`, which is the password of every user here.
const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
const ADMIN: &str = "ACL SETUSER admin on >secret ~* &* +@all";
const SHOP: &str = "ACL SETUSER shop on >secret ~card +get";

/// Runs `kv-node` with these words. Returns all its output, as an error if it has failed.
fn run(words: &str) -> Result<String, String> {
    let output = run_kv_node(&words.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir(0).with_file_name(name).display().to_string()
}

fn connect(cluster: &Cluster) -> Connection {
    eventually("a connection", || Connection::open(&cluster.address(1)))
}

/// The replies to these requests on one new connection, once the node serves.
fn ask(cluster: &Cluster, requests: &[&str]) -> String {
    eventually("the node serves", || {
        let mut client = connect(cluster);
        let replies: Vec<String> = requests.iter().map(|request| format!("{:?}", client.ask(request))).collect();
        let replies = replies.join(" ");
        if replies.contains("-LOADING") || replies.contains("-CLUSTERDOWN") { Err(replies) } else { Ok(replies) }
    })
}

/// A node with an archive and the key `card`, after these requests. The file `password` is beside
/// it.
fn start(requests: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_one();
    fs::write(path(&cluster, "password"), "secret").expect("written");
    cluster.run_with(1, &[&format!("--archive={}", path(&cluster, "archive")), "--archive-interval=50ms"]);
    cluster.await_writes(1);
    let mut client = connect(&cluster);
    for request in ["SET card 4111"].iter().chain(requests) {
        eventually(request, || client.expect_success(request));
    }
    cluster
}

/// Takes a backup as this user, to the file `backup`.
fn back_up(cluster: &Cluster, user: &str, options: &str) -> Result<String, String> {
    let [password, file] = ["password", "backup"].map(|name| path(cluster, name));
    let login = format!("--addr {} --user {user} --password-file {password}", cluster.address(1));
    run(format!("backup {login} --force --to {file} {options}").trim_end())
}

fn has_hashes(file: &str) -> bool {
    String::from_utf8_lossy(&fs::read(file).expect("readable")).contains(HASH)
}

/// Restores a node, and starts it with these options. Also returns what the restore has printed.
fn restore(words: &str, options: &[&str]) -> (Cluster, String) {
    let mut new = Cluster::prepare_one();
    let printed = run(&format!("restore {words} --dir {}", new.dir(1).display())).expect(words);
    new.run_with(1, options);
    (new, printed)
}

#[test]
fn a_backup_and_an_archive_bring_the_password_and_the_users() {
    let old = start(&[SHOP, "CONFIG SET protected-mode no", "CONFIG SET requirepass secret"]);
    back_up(&old, "default", "").expect("a backup");
    let [backup, archive] = ["backup", "archive"].map(|name| path(&old, name));
    assert!(has_hashes(&backup));
    let saved = run(&format!("backup inspect {backup} --json")).expect("it is whole");
    assert!(saved.contains(r#""users":"included""#), "{saved}");
    let index = serde_json::from_str::<Value>(&saved).expect("JSON")["index"].as_u64();
    eventually("the archive has the users", || {
        let found = run(&format!("backup inspect {archive} --json"))?;
        let states = serde_json::from_str::<Value>(&found).expect("JSON")["histories"][0]["states"].take();
        let last = states.as_array().and_then(|states| states.last()?["to"]["index"].as_u64());
        if last >= index { Ok(()) } else { Err(found) }
    });

    let users = ask(&old, &["AUTH secret", "ACL LIST"]);
    for source in [backup.clone(), archive.clone(), format!("{backup} --with-users")] {
        let (new, printed) = restore(&source, &[]);
        assert!(!printed.contains("warning"), "{printed}");
        assert_eq!(ask(&new, &["AUTH shop secret", "GET card"]), r#"+OK $"4111""#, "{source}");
        assert!(ask(&new, &["GET card"]).starts_with("-NOAUTH"), "{source}");
        assert_eq!(ask(&new, &["AUTH secret", "ACL LIST"]), users, "{source}");
        assert!(ask(&new, &["AUTH secret", "CONFIG GET protected-mode"]).contains("yes"), "{source}");
    }

    for source in [backup, archive] {
        let (drill, printed) = restore(&format!("{source} --with-users=no"), &[]);
        assert!(printed.contains("warning: no users were restored"), "{printed}");
        assert_eq!(ask(&drill, &["GET card", "ACL USERS"]), r#"$"4111" *[$"default"]"#, "{source}");
    }
}

#[test]
fn a_default_user_that_was_turned_off_stays_off_beside_a_password_file() {
    let old = start(&[ADMIN, "AUTH admin secret", "ACL SETUSER default off"]);
    back_up(&old, "admin", "").expect("a backup");
    let (new, _) = restore(&path(&old, "backup"), &["--password-file", &path(&old, "password")]);
    assert_eq!(ask(&new, &["AUTH admin secret", "GET card"]), r#"+OK $"4111""#);
    assert!(ask(&new, &["AUTH default secret"]).starts_with("-WRONGPASS"));
}

#[test]
fn only_a_backup_that_may_lack_users_needs_a_choice() {
    let old = start(&[]);
    let [backup, archive, refused] = ["backup", "archive", "refused"].map(|name| path(&old, name));
    let save = format!("backup --addr {} --to {backup} --force", old.address(1));
    for (number, option) in ["--with-users", "--with-users=no"].iter().enumerate() {
        // The level for settings in backups comes a moment after the start.
        eventually("a backup that needs no choice", || {
            run(&format!("{save} {option}"))?;
            run(&format!("restore {backup} --dir {refused}-{number}"))
        });
    }
    archived(&old, &[1], &state(&old, 1)["index"]);
    let printed = run(&format!("restore {archive} --dir {archive}-restored")).expect("it needs no choice");
    assert!(printed.contains("users    none") && !printed.contains("warning"), "{printed}");

    assert_eq!(ask(&old, &[SHOP]), "+OK");
    run(&format!("{save} --with-users=no")).expect("a backup");
    for option in ["", " --with-users"] {
        let refusal = run(&format!("restore {backup} --dir {refused}{option}")).expect_err("it needs a choice");
        assert!(refusal.contains("--users-from") && refusal.contains("with --with-users=no"), "{refusal}");
    }
    run(&format!("restore {backup} --dir {refused} --with-users=no")).expect("the directory is still unused");
}

#[test]
fn restored_keys_leave_the_users_of_a_running_cluster_alone() {
    let cluster = start(&[ADMIN, SHOP]);
    let into = format!("restore {} --into {} --prefix= --replace", path(&cluster, "backup"), cluster.address(1));
    for option in ["--with-users", "--with-users=no"] {
        back_up(&cluster, "admin", option).expect("a backup");
        ask(&cluster, &["DEL card", "ACL DELUSER shop", "ACL SETUSER later on"]);
        run(&into).expect("it needs no choice");
        assert_eq!(ask(&cluster, &["GET card", "ACL USERS"]), r#"$"4111" *[$"admin", $"default", $"later"]"#);
    }
}

#[test]
fn a_user_who_may_not_list_users_gets_no_hashes() {
    let cluster = start(&["ACL SETUSER agent on >secret ~* +@all -acl"]);
    let file = path(&cluster, "backup");
    for options in ["", "--stale", &format!("--users-to {file}.users")] {
        let refusal = back_up(&cluster, "agent", options).expect_err("it has no permission");
        assert!(refusal.contains("--with-users=no") && !Path::new(&file).exists(), "{options}: {refusal}");
    }
    for options in ["--with-users=no", "--with-users=no --stale", "--format rdb"] {
        back_up(&cluster, "agent", options).expect(options);
        assert!(!has_hashes(&file), "{options}");
    }
    assert!(back_up(&cluster, "agent", "--format rdb --with-users").is_err_and(|text| text.contains("--users-to")));

    for (requests, expected) in [
        (&["KV.BACKUP WITHUSERS"][..], "-NOPERM"),
        (&["KV.BACKUP STALE WITHUSERS"], "-NOPERM"),
        (&["MULTI", "KV.BACKUP STALE WITHUSERS", "EXEC"], "-NOPERM"),
        (&["KV.BACKUP RDB WITHUSERS"], "-ERR syntax error"),
    ] {
        let replies = ask(&cluster, &[&["AUTH agent secret"], requests, &["KV.BACKUPNEXT"]].concat());
        assert!(replies.contains(expected) && replies.contains("no backup in progress"), "{requests:?}: {replies}");
    }

    assert_eq!(ask(&cluster, &["ACL SETUSER agent +acl|list"]), "+OK");
    back_up(&cluster, "agent", "").expect("it has the permission");
    assert!(has_hashes(&file));
}
