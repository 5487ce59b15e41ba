//! Each way to take access away either works on all nodes, or fails.

use rustix::process::Signal;

use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, Proxy, eventually};

const CREATE: &str = "ACL SETUSER app reset on >secret ~* &* +@all";

fn ask(connection: &mut Connection, requests: &str) -> String {
    format!("{:?}", connection.ask_all(&several(requests)).last().expect("a reply"))
}

fn log_in(mut connection: Connection) -> Connection {
    assert_eq!(ask(&mut connection, "AUTH app secret; EXISTS absent"), ":0");
    connection
}

#[test]
fn no_command_pretends_to_revoke_the_password_of_the_file() {
    let cluster = Cluster::start_one_from_init();
    let password = &cluster.files().password;
    let mut admin = cluster.connect(1);
    let accepts = |password: &str| {
        let mut client = cluster.try_connect_without_login(1).expect("it listens");
        client.log_in(password).is_ok()
    };

    assert_eq!(ask(&mut admin, "ACL SETUSER default >second"), "+OK");
    for request in [
        "CONFIG SET requirepass new",
        "ACL SETUSER default resetpass >new",
        "ACL SETUSER default RESET on >new ~* +@all",
        "ACL SETUSER default nopass",
        "ACL SETUSER default off resetpass",
        &format!("ACL SETUSER default >new <{password}"),
    ] {
        let reply = ask(&mut admin, request);
        assert!(reply.starts_with("-ERR the password of --password-file would stay valid"), "{request}: {reply}");
        assert_eq!([password, "second", "new"].map(accepts), [true, true, false], "{request}");
    }

    // These mean what they do.
    assert_eq!(ask(&mut admin, "ACL SETUSER default <second"), "+OK");
    assert_eq!([password, "second"].map(accepts), [true, false]);
    assert_eq!(ask(&mut admin, &format!("{CREATE}; ACL SETUSER default off")), "+OK");
    assert!(!accepts(password));
}

#[test]
fn killing_a_user_reaches_all_nodes_or_names_those_that_it_misses() {
    let cluster = Cluster::start_from_init();
    let leader = cluster.leader();
    let [near, far] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut admin = cluster.connect(near);
    assert_eq!(ask(&mut admin, CREATE), "+OK");
    let connect_all = || [near, leader, far].map(|id| log_in(cluster.connect(id)));

    let clients = connect_all();
    let mut bystander = cluster.connect(far);
    assert_eq!(ask(&mut admin, "CLIENT KILL USER app NAME other"), ":0");
    assert_eq!(ask(&mut admin, "CLIENT KILL USER app"), ":3");
    assert_eq!(clients.map(Connection::await_end), [0; 3]);

    // Other filters keep their scope.
    let [on_near, mut on_leader, on_far] = connect_all();
    assert_eq!(ask(&mut admin, "CLIENT KILL NOT-USER default"), ":1");
    assert_eq!(on_near.await_end(), 0);
    let reply = ask(&mut admin, "MULTI; CLIENT KILL USER app; EXEC");
    assert!(reply.contains("a transaction cannot reach the other nodes"), "{reply}");
    assert_eq!(ask(&mut on_leader, "PING"), "+PONG");

    cluster.pause(far);
    let reply = ask(&mut admin, "CLIENT KILL USER app");
    assert_eq!(reply, format!("-ERR node {far} may have the client, but does not answer. Clients killed elsewhere: 1"));
    assert_eq!(on_leader.await_end(), 0);
    cluster.resume(far);
    eventually("a kill on all nodes", || admin.expect_success("CLIENT KILL USER app"));
    assert_eq!((on_far.await_end(), ask(&mut bystander, "PING")), (0, "+PONG".to_owned()));
}

/// The proxy is paused, so that it asks only the next leader to resume the client.
#[test]
fn a_killed_client_does_not_resume_at_another_leader() {
    let mut cluster = Cluster::start_from_init();
    let proxy = Proxy::start(&cluster, &[]);
    proxy.await_readiness(200);
    assert_eq!(ask(&mut cluster.connect(1), CREATE), "+OK");
    let mut bystander = proxy.connect();
    let fail_over = |cluster: &mut Cluster| {
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.leader_among(&[leader % 3 + 1, (leader + 1) % 3 + 1]);
        cluster.run(leader);
        (1..=3).for_each(|id| cluster.await_writes(id));
    };

    let mut attached = log_in(proxy.connect());
    let id = attached.ask("CLIENT ID").integer().expect("a number");
    proxy.process.pause();
    assert_eq!(ask(&mut cluster.connect(cluster.leader()), &format!("CLIENT KILL ID {id}")), ":1");
    fail_over(&mut cluster);
    proxy.process.signal(Signal::CONT);
    assert!(attached.try_ask("INCR counter").is_err());

    // No node has this one while it is killed.
    let mut between_leaders = log_in(proxy.connect());
    proxy.process.pause();
    fail_over(&mut cluster);
    eventually("a kill on all nodes", || cluster.connect(1).expect_success("CLIENT KILL USER app"));
    proxy.process.signal(Signal::CONT);
    assert!(between_leaders.try_ask("INCR counter").is_err());

    let mut later = log_in(proxy.connect());
    fail_over(&mut cluster);
    assert_eq!([&mut later, &mut bystander].map(|client| ask(client, "INCR counter")), [":1", ":2"]);
}

/// What a client that waits for data does when its user loses all permissions.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Closed,
    /// It sends the first text, unless that is empty, and gets a reply with the second.
    Refused(&'static str, &'static str),
}

#[test]
fn nothing_that_follows_a_revocation_reaches_a_client_that_waits() {
    let cluster = Cluster::start_from_init();
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let (mut admin, mut writer) = (cluster.connect(leader), cluster.connect(follower));
    let listeners = [
        ("BLPOP jobs 0", Ending::Refused("", "-NOPERM")),
        ("XREAD BLOCK 0 STREAMS events 0", Ending::Refused("", "-NOPERM")),
        ("SUBSCRIBE news", Ending::Closed),
        ("MONITOR", Ending::Closed),
        ("HELLO 3; KV.WATCH card", Ending::Refused("", "kv.watch-end")),
        ("KV.BACKUP", Ending::Refused("KV.BACKUPNEXT", "-NOPERM")),
        ("PSYNC ? -1", Ending::Closed),
    ];

    for (request, ending) in listeners {
        for revocation in
            ["ACL DELUSER app", "ACL SETUSER app -@all resetchannels", "ACL SETUSER app off; CLIENT KILL USER app"]
        {
            assert_eq!(ask(&mut admin, &format!("FLUSHALL; {CREATE}")), "+OK");
            let mut client = log_in(cluster.connect(follower));
            begin(&mut client, request, &mut writer);

            assert!(!ask(&mut admin, revocation).starts_with('-'), "{revocation}");
            let writes = "SET card leaked; PUBLISH news leaked; XADD events * card leaked; RPUSH jobs leaked";
            assert_eq!(ask(&mut writer, writes), ":1");

            let got = match ending {
                Ending::Refused(next, refusal) if revocation.contains("-@all") => {
                    let reply =
                        if next.is_empty() { format!("{:?}", client.receive()) } else { ask(&mut client, next) };
                    assert!(reply.contains(refusal), "{request}: {reply}");
                    reply
                }
                _ => String::from_utf8_lossy(&client.read_rest()).into_owned(),
            };
            assert!(!got.contains("leaked"), "{request}, after {revocation}: {got}");
            assert_eq!(ask(&mut writer, "LLEN jobs"), ":1", "{request}, after {revocation}");
        }
    }
}

/// Returns when the node serves these requests.
fn begin(client: &mut Connection, requests: &str, observer: &mut Connection) {
    let blocks = requests.contains(" 0");
    if !blocks {
        return assert!(!ask(client, requests).starts_with('-'), "{requests}");
    }
    client.send(&several(requests));
    eventually(requests, || {
        let info = observer.ask("INFO clients").text().expect("a text");
        if info.contains("blocked_clients:1\r") { Ok(()) } else { Err(info) }
    });
}
