//! Compares the Sentinel port with the Sentinel of Valkey 9.1, command by command.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use super::Redis;
use super::newer::VALKEY;
use crate::cluster::resp::{Connection, Reply, several, words};
use crate::cluster::{Cluster, Process, eventually, free_port, missing};

const SAME_REPLIES: &str = "PING; ROLE; AUTH default any; ACL WHOAMI; CLIENT SETNAME web; CLIENT GETNAME; \
    CLIENT SETINFO lib-name any; CLIENT NO-EVICT ON; CLIENT REPLY ON; CLIENT CACHING YES; CLIENT GETREDIR; \
    CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; CLIENT TRACKINGINFO; CLIENT GETREDIR; CLIENT TRACKING ON BCAST; \
    CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST PREFIX a NOLOOP; CLIENT TRACKINGINFO; CLIENT TRACKING OFF; \
    CLIENT KILL ID 999999; CLIENT UNBLOCK 999999; COMMAND GETKEYS PING a; COMMAND GETKEYSANDFLAGS PING a; \
    SENTINEL GET-MASTER-ADDR-BY-NAME mymaster; SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster; \
    SENTINEL GET-PRIMARY-ADDR-BY-NAME other; SENTINEL REPLICAS mymaster; SENTINEL SLAVES mymaster; \
    SENTINEL SENTINELS mymaster; SENTINEL FAILOVER other; SUBSCRIBE a; PING; PSUBSCRIBE b; UNSUBSCRIBE; PUNSUBSCRIBE; \
    GET a; SELECT 0; ECHO a; MULTI";
/// These replies describe the server.
const SAME_TYPES: &str = "HELLO; INFO; ACL CAT; ACL GENPASS; ACL HELP; CLIENT HELP; CLIENT ID; CLIENT INFO; CLIENT LIST; \
    COMMAND; COMMAND COUNT; COMMAND DOCS PING; COMMAND HELP; COMMAND INFO PING; COMMAND LIST; SENTINEL CKQUORUM mymaster; \
    SENTINEL HELP; SENTINEL MASTER mymaster; SENTINEL MASTERS; SENTINEL PRIMARY mymaster; SENTINEL PRIMARIES; SENTINEL MYID";

fn start_valkey(master: &str) -> Redis {
    if !Path::new(VALKEY).exists() {
        missing(VALKEY);
    }
    let port = free_port();
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("sentinel.conf");
    let settings = format!("bind 127.0.0.1\nport {port}\nsentinel monitor mymaster {} 1\n", master.replace(':', " "));
    std::fs::write(&path, settings).expect("writable");

    let process = Process::start(Command::new(VALKEY).arg(path).arg("--sentinel").stdout(Stdio::null()));
    Redis { port, _process: process, _dir: dir }
}

/// The commands in the table of `docs/sentinel.md`, such as `ACL LIST`.
fn listed_as_absent() -> BTreeSet<String> {
    let mut absent = BTreeSet::new();
    for row in include_str!("../../../docs/sentinel.md").lines().filter(|line| line.starts_with("| `")) {
        let cell = row.split('|').nth(1).expect("a cell");
        let names: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
        if let [command] = names[..] {
            absent.insert(command.to_owned());
        }
        absent.extend(names[1..].iter().map(|subcommand| format!("{} {subcommand}", names[0])));
    }
    absent
}

#[test]
fn the_sentinel_port_accepts_what_valkey_accepts_and_reaches_no_data() {
    let mut cluster = Cluster::prepare_one();
    let address = format!("127.0.0.1:{}", free_port());
    cluster.run_with(1, &["--drop-in", "--sentinel-listen", &address]);
    cluster.leader();
    let valkey = start_valkey(&cluster.address(1));
    let mut theirs = valkey.connect();
    let mut ours = Connection::open(&address).expect("it listens");

    for hello in ["HELLO 2", "HELLO 3"] {
        for request in [hello].into_iter().chain(SAME_TYPES.split("; ")) {
            let [ours, theirs] = [&mut ours, &mut theirs].map(|server| format!("{:?}", server.ask(request)));
            // In RESP3, `INFO` is a verbatim string here, and a bulk string in Sentinel.
            assert_eq!(ours[..1].replace('=', "$"), theirs[..1].replace('=', "$"), "{hello}, {request}: {ours}");
        }
        for request in SAME_REPLIES.split("; ") {
            assert_eq!(ours.ask(request), theirs.ask(request), "{hello}, {request}");
        }
    }

    let compared = format!("; {SAME_REPLIES}; {SAME_TYPES};").replace(';', " ;");
    let all = theirs.ask("COMMAND LIST");
    let names = all.items().iter().filter_map(Reply::text).map(|name| name.to_uppercase().replace('|', " "));
    let absent: BTreeSet<String> = names.filter(|name| !compared.contains(&format!("; {name} "))).collect();
    assert_eq!(absent, listed_as_absent());
    for name in absent {
        assert!(format!("{:?}", ours.ask(&name)).starts_with("-ERR unknown "), "{name}");
    }

    expect_no_access_to_the_client_port(&cluster.address(1), &mut ours);
    let mut other = Connection::open(&address).expect("it listens");
    let id = other.ask("CLIENT ID").integer().expect("a number");
    assert_eq!(ours.ask(&format!("CLIENT KILL ID {id}")).integer(), Some(1));
    assert_eq!(other.await_end(), 0);
}

/// `sentinel` speaks RESP3, and is the only connection to its port.
fn expect_no_access_to_the_client_port(address: &str, sentinel: &mut Connection) {
    let [mut blocked, mut cache] = [(); 2].map(|()| Connection::open(address).expect("it listens"));
    let id = blocked.ask("CLIENT ID").integer().expect("a number");
    blocked.send(&[words("BLPOP queue 0")]);
    eventually("a blocked client", || {
        cache.ask("INFO clients").text().filter(|info| info.contains("blocked_clients:1")).ok_or("none")
    });

    assert_eq!(sentinel.ask("CLIENT LIST").text().expect("text").lines().count(), 1);
    assert_eq!(sentinel.ask(&format!("CLIENT LIST ID {id}")).text().as_deref(), Some("txt:"));
    assert_eq!(sentinel.ask(&format!("CLIENT UNBLOCK {id}")).integer(), Some(0));
    assert_eq!(sentinel.ask("CLIENT KILL USER default").integer(), Some(0));
    assert!(sentinel.ask(&format!("CLIENT TRACKING ON REDIRECT {id}")).is_error());

    // The node tells its caches in the order in which they began.
    assert!(!sentinel.ask("CLIENT TRACKING ON BCAST").is_error());
    let mut replies = cache.ask_all(&several("HELLO 3; CLIENT TRACKING ON BCAST; SET secret 1"));
    replies.push(cache.receive());
    assert!(format!("{replies:?}").contains("invalidate"), "{replies:?}");
    for _ in 0..2 {
        assert_eq!(sentinel.ask("PING").text().as_deref(), Some("PONG"));
    }
}
