//! A conversion of users or settings never grants more than its source.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::resp::{Connection, several};
use crate::cluster::run_kv_node;
use crate::redis::differential::redis_server;

const ADMIN: &str = "user admin on >secret ~* &* +@all\n";

struct Files(TempDir);

impl Files {
    fn new() -> Files {
        Files(tempfile::tempdir().expect("a temporary directory"))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).expect("written");
        self.path(name)
    }

    /// The TOML file for a `redis.conf`, or all that the command has printed if it fails.
    fn convert(&self, conf: &str) -> Result<String, String> {
        let to = self.path("kv-node.toml");
        let output = run_kv_node(&["config", "check", &self.write("redis.conf", conf), "--to", &to]);
        assert_eq!(fs::exists(&to).expect("a directory"), output.status.success(), "{output:?}");
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned());
        }

        let checked = run_kv_node(&["config", "check", &to]);
        assert!(checked.status.success(), "{checked:?}");
        let toml = fs::read_to_string(&to).expect("text");
        fs::remove_file(to).expect("removed");
        Ok(toml)
    }

    fn starts_redis(&self, conf: &str) -> bool {
        let mut command = Command::new(redis_server());
        command.arg(self.write("redis.conf", conf)).args(["--port", "0", "--unixsocket", "socket"]);
        command.current_dir(self.0.path()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("redis-server runs");
        let log = BufReader::new(child.stdout.take().expect("a pipe"));
        let is_ready = log.lines().map_while(Result::ok).any(|line| line.contains("Ready to accept"));
        child.kill().expect("killed");
        child.wait().expect("it ends");
        is_ready
    }
}

#[test]
fn a_line_that_redis_refuses_is_an_error_with_its_number() {
    let (files, cluster) = (Files::new(), one_node());
    let expect_refusal = |conf: &str, imported: &str| {
        assert!(!files.starts_redis(conf), "Redis accepts {conf}");
        let of_users = import(&cluster.address(1), &[imported, "--users", "--skip-unsupported"], 1, "line 2");
        let of_settings = files.convert(conf).expect_err(conf);
        assert!(
            of_settings.lines().any(|line| line.starts_with("kv-node: ") && line.contains("line 2")),
            "{of_settings}"
        );
        assert!(!of_users.contains("secret") && !of_settings.contains("secret"), "{of_users}{of_settings}");
    };
    files.write("users.acl", ADMIN);
    assert!(files.starts_redis("aclfile users.acl") && files.starts_redis(ADMIN));

    let of_users = [
        "  -@dangerous",
        ">secret",
        "secret -keys",
        "my.secret off",
        "ts-secret -keys",
        "user",
        "user admin off",
        "user b +@all -flushal",
        "user b +@all -json.dell",
        "user b +@all -ft.dropindx",
        "user b (+@all -@dangerus)",
        "user b +@all -select|1",
        "user b (+get",
        "user b on # secret",
    ];
    for line in of_users.into_iter().chain([&*format!("#{} -keys", "a".repeat(64))]) {
        expect_refusal("aclfile users.acl", &files.write("users.acl", &format!("{ADMIN}{line}\n")));
    }

    files.write("users.acl", "");
    let of_settings = [
        "requirepass \"secret",
        "requirepass\nsecret",
        "requirepass my secret",
        "requirepass\u{a0}secret",
        "port 70000",
        "port=7000",
        "tls-prot 7000",
        "protected-mode no # secret",
        "tls-auth-clients maybe",
        "unixsocketperm 778",
        "maxmemory 1.5gb",
        "include missing.conf",
        "aclfile users.acl",
        "rename-command flushal secret",
        "rename-command keys get",
        "user \"b c\" on",
    ];
    for line in of_users.into_iter().chain(of_settings) {
        expect_refusal(&format!("{ADMIN}{line}\ntimeout 0\n"), &files.path("redis.conf"));
    }
    assert_eq!(connect(&cluster, 1).ask("ACL USERS").items().len(), 1);
}

/// Whether each of some requests succeeds after each of some logins.
fn grants(connect: impl Fn() -> Connection) -> Vec<(&'static str, Vec<bool>)> {
    let after = |login: &'static str| {
        let requests = several(&format!("{login}; GET a; GET b; SET a 1; KEYS *; PUBLISH news 1; FLUSHALL"));
        (login, connect().ask_all(&requests).iter().map(|reply| !reply.is_error()).collect())
    };
    ["PING", "AUTH default first", "AUTH default second", "AUTH shop pw"].map(after).into()
}

#[test]
fn imported_users_may_do_what_they_may_in_redis() {
    let (files, cluster) = (Files::new(), one_node());
    let mut owner = connect(&cluster, 1);
    owner.ask_all(&several("ACL SETUSER owner on >secret +@all; AUTH owner secret"));
    let included = files.write("more.conf", "\"User\" default off\r\n");
    let acl =
        files.write("users.acl", "user default on >second ~a +get\nuser shop on >pw ~\"a\" +@all (~\"b\" +get)\n");

    for conf in [
        "user default on nopass ~a +@read",
        "user default +@all reset on nopass (~b +get)\nrequirepass first",
        "requirepass second\nREQUIREPASS first\nuser shop on >\"p\\x77\" '~a' \"(~b +set +get)\"",
        "requirepass first\nrename-command FLUSHALL \"\"\nrename-command keys k\nuser shop on >pw (~* +@all)",
        "user default on nopass ~* +@all\nuser shop reset on >pw (+publish)\nacl-pubsub-default allchannels",
        "user default off\n# Removed:\ruser shop on >pw ~* +@all\n",
        &format!("user shop on >pw ~a +get\ninclude {included}"),
        &format!("requirepass first\naclfile {acl}"),
    ] {
        let file = files.write("redis.conf", conf);
        let redis = Redis::start(&format!("--include {file}"));
        owner.ask_all(&several("ACL DELUSER shop; ACL SETUSER default reset on nopass ~* &* +@all"));
        import(&cluster.address(1), &[&file, "--users"], 0, "imported");
        assert_eq!(grants(|| connect(&cluster, 1)), grants(|| redis.connect()), "{conf}");
    }

    // The permissions of an open `default` come from a server too, and the password stays.
    let redis = Redis::start("");
    redis.connect().ask("ACL SETUSER default -keys");
    owner.ask("ACL SETUSER default ~* +@all");
    let password = files.write("password", "second");
    import(&cluster.address(1), &["--from", &redis.url(), "--users", "--password-file", &password], 0, "imported 1");
    let replies = connect(&cluster, 1).ask_all(&several("GET b; AUTH second; GET b; KEYS *"));
    assert_eq!(replies.iter().map(|reply| reply.is_error()).collect::<Vec<_>>(), [true, false, false, true]);
}

#[test]
fn users_are_imported_or_restored_whole_or_not_at_all() {
    let (files, cluster) = (Files::new(), one_node());
    let address = cluster.address(1);
    let mut node = connect(&cluster, 1);
    node.ask("ACL SETUSER old on >first ~a +get (~b +set)");
    let before = node.ask("ACL LIST");

    let no_admin = files.write("users.acl", "user default off\nuser old on nopass ~* +get\nuser new on nopass\n");
    import(&address, &[&no_admin, "--users"], 1, "no user who can manage users");
    assert_eq!(node.ask("ACL LIST"), before);

    let backup = files.path("backup");
    assert!(run_kv_node(&["backup", "--addr", &address, "--to", &backup]).status.success());
    for (line, error) in [("user admin on nopass +@all", "line 2 repeats"), ("user b on >a\t+@all", "line 2 has a tab")]
    {
        let file = files.write("users.acl", &format!("{ADMIN}{line}\n"));
        import(&address, &[&file, "--users"], 1, error);
        let output = run_kv_node(&["restore", &backup, "--dir", &files.path("new"), "--users-from", &file]);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }

    let of_modules = files.write("users.acl", "# Modules\nUSER\tb on alldbs +@all -my.set -@array (+get +my.get)\n");
    import(&address, &[&of_modules, "--users", "--skip-unsupported"], 0, "imported 1 users");
}

#[test]
fn converted_settings_admit_no_client_that_redis_refuses() {
    const TLS: &str = "tls-port 7001\ntls-cert-file /a.pem\ntls-key-file /a.key\n";
    const NEW_PASSWORD: &str = "\"/etc/kv/password\" # put a new password that no client knows there";
    const REQUIREPASS: &str = "\"/etc/kv/password\" # put the value of requirepass there";
    let files = Files::new();
    files.write("1.part", "bind 127.0.0.3\nprotected-mode yes\n");
    files.write("2.part", "bind 127.0.0.2\n");
    files.write(".3.part", "port 1\n");
    files.write("users.acl", "user default off\n");

    for (conf, setting, expected) in [
        ("bind *\ninclude *.part", "listen", Some("\"127.0.0.2:6379\"")),
        ("include *.part\n\"BIND\" \"-::1 127.0.0.1\"", "listen", Some("\"[::1]:6379\"")),
        ("protected-mode no\ninclude 1.part", "protected-mode", None),
        ("port 1\n# Never:\rprotected-mode no\n", "protected-mode", None),
        ("bind ::*", "listen", Some("\"[::1]:6379\"")),
        ("bind :: 0.0.0.0", "listen", Some("\"[::]:6379\"")),
        ("bind db.example", "listen", None),
        ("bind\nunixsocket /s", "listen", None),
        ("port 0\nunixsocket /s", "listen", None),
        ("unixsocket s\ndir /run/redis", "unix-socket", Some("\"/run/redis/s\"")),
        ("unixsocket /s\nunixsocketperm 0660", "unix-socket-mode", Some("\"660\"")),
        ("unixsocket /s\nunixsocketperm 0", "unix-socket-mode", None),
        ("unixsocket /s\nunixsocketperm 770\nunixsocketgroup shop", "unix-socket-mode", Some("\"700\"")),
        ("aclfile users.acl", "password-file", Some(NEW_PASSWORD)),
        ("rename-command flushall \"\"", "password-file", Some(NEW_PASSWORD)),
        ("rename-command debug \"\"\nuser default on nopass ~* &* +@all", "password-file", None),
        ("requirepass a\nuser default on >b ~* &* +@all", "password-file", Some(NEW_PASSWORD)),
        ("requirepass =a\nuser default on >=a ~* &* +@all", "password-file", Some(REQUIREPASS)),
        ("user default on nopass +ping", "listen", Some("\"127.0.0.1:6379\"")),
        ("my.limit 1\nloadmodule my.so", "listen", Some("\"0.0.0.0:6379\"")),
        (&format!("{TLS}tls-ca-cert-dir /ca"), "client-authority", Some("\"/etc/kv/client-authority.pem\"")),
        (&format!("{TLS}tls-ca-cert-file /ca"), "listen", Some("\"127.0.0.1:7001\"")),
        (&format!("{TLS}tls-ca-cert-file /ca\nport 0\nprotected-mode no"), "listen", Some("\"0.0.0.0:7001\"")),
    ] {
        let toml = files.convert(conf).expect(conf);
        assert_eq!(toml.lines().find_map(|line| line.strip_prefix(setting)?.strip_prefix(" = ")), expected, "{conf}");
    }
    for (conf, error) in [
        ("user a on +gett", "line 1: "),
        ("tls-port 7001", "line 1: tls-port needs tls-cert-file"),
        (TLS, "line 1: tls-port needs tls-ca-cert-file"),
        ("bind 127.0.0.1,::1", "line 1: bind takes"),
        ("include redis.conf", "includes itself"),
        ("aclfile missing.acl", "line 1: cannot read"),
    ] {
        assert!(files.convert(conf).expect_err(conf).contains(error), "{conf}");
    }
}

#[test]
fn a_file_of_another_role_is_not_converted() {
    let files = Files::new();
    let sentinel =
        "port 26379\nprotected-mode no\nsentinel monitor main 10.0.0.9 6379 2\nsentinel auth-pass main hidden\n";
    files.write("sentinel.part", sentinel);
    let replica = "protected-mode no\nreplicaof 10.0.0.9 6379\nmasterauth hidden\n";
    for (conf, error) in [
        (sentinel, "sentinel-listen and sentinel-name"),
        ("include sentinel.part", "the configuration of a Sentinel"),
        (replica, "line 2: this is the configuration of a replica"),
    ] {
        let printed = files.convert(conf).expect_err(conf);
        assert!(printed.contains(error) && !printed.contains("hidden"), "{printed}");
    }
    files.convert(&format!("{replica}requirepass hidden\n")).expect("it has a password");

    let output = run_kv_node(&["config", "check", &files.write("users.acl", ADMIN), "--to", &files.path("acl.toml")]);
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("is an ACL file"),
        "{output:?}"
    );
}

#[test]
fn the_settings_of_a_running_server_are_valid() {
    let settings = Redis::start("").connect().ask("CONFIG GET *");
    let words: Vec<String> = settings.items().iter().filter_map(|word| word.text()).collect();
    let lines: Vec<String> = words.chunks(2).map(|pair| format!("{} {:?}", pair[0], pair[1])).collect();
    Files::new().convert(&lines.join("\n")).expect("it converts");
}
