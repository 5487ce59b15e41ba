//! Replays what libraries send when they connect, for those that the tests cannot install. The
//! requests follow the libraries' sources, and the user has the permissions in `docs/clients.md`.

use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, Setup, eventually, free_port};

/// The application's user in `docs/security.md`.
const APPLICATION: &str = "on >secret ~shop:* +@read +@write +@connection +@transaction -@dangerous";
/// What `docs/clients.md` adds for Sentinel clients, and for StackExchange.Redis.
const ADDED_RULES: [&str; 2] =
    ["+role +subscribe +psubscribe +unsubscribe allchannels", "+info +subscribe &__Booksleeve_MasterChanged"];

/// Steps are separated by semicolons. A step is a request, which must succeed unless it begins with
/// `?`. Each ` -> ` precedes a part of the reply that the library needs. `LEADER` is the leader's
/// port, and `FOLLOWER` that of a follower.
struct Handshake {
    library: &'static str,
    /// What every connection begins with.
    greeting: &'static str,
    on_sentinel: &'static str,
    on_leader: &'static str,
}

const HANDSHAKES: [Handshake; 7] = [
    Handshake {
        library: "Jedis",
        greeting: "AUTH shop secret; CLIENT SETINFO LIB-NAME jedis; CLIENT SETINFO LIB-VER 5.2.0",
        on_sentinel: "SENTINEL get-master-addr-by-name mymaster -> *[127.0.0.1, LEADER]; SUBSCRIBE +switch-master",
        on_leader: "SELECT 1; PING -> +PONG",
    },
    Handshake {
        library: "Lettuce",
        greeting: "HELLO 3 AUTH shop secret -> id, : -> version, 7. -> mode; CLIENT SETINFO lib-name Lettuce",
        on_sentinel: "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster -> LEADER; SENTINEL MASTER mymaster -> port, LEADER; \
            SENTINEL REPLICAS mymaster -> port, FOLLOWER; PSUBSCRIBE * -> >[psubscribe",
        on_leader: "?CLIENT MAINT_NOTIFICATIONS on; SELECT 1",
    },
    Handshake {
        library: "Redisson",
        greeting: "AUTH shop secret; PING -> +PONG",
        on_sentinel: "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster -> LEADER; SENTINEL SENTINELS mymaster -> flags, sentinel; \
            SENTINEL SLAVES mymaster -> port, FOLLOWER -> flags, slave -> master-link-status, ok",
        on_leader: "SELECT 1",
    },
    Handshake {
        library: "go-redis",
        greeting: "hello 3 auth shop secret -> %[; ?client maint_notifications on; client setinfo LIB-NAME go-redis(,go1.24)",
        on_sentinel: "sentinel get-master-addr-by-name mymaster -> LEADER; sentinel sentinels mymaster -> *[%[; \
            subscribe +switch-master +replica-reconf-done -> >[subscribe",
        on_leader: "select 1",
    },
    Handshake {
        library: "rueidis",
        greeting: "HELLO 3 AUTH shop secret -> proto, :3; CLIENT TRACKING ON OPTIN; CLIENT SETINFO LIB-NAME rueidis",
        on_sentinel: "SENTINEL SENTINELS mymaster -> *[%[; SENTINEL GET-MASTER-ADDR-BY-NAME mymaster -> LEADER; \
            SUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot -> >[subscribe",
        on_leader: "ROLE -> *[master; CLIENT CACHING YES; MULTI; PTTL shop:a; GET shop:a; EXEC -> *[:-2, _]",
    },
    Handshake {
        library: "StackExchange.Redis",
        greeting: "AUTH shop secret; CLIENT SETNAME web; CLIENT SETINFO lib-name SE.Redis; CLIENT ID -> :",
        on_sentinel: "SENTINEL MASTERS; INFO replication; INFO server -> redis_mode:sentinel; PING -> +PONG; \
            SENTINEL GET-MASTER-ADDR-BY-NAME mymaster -> LEADER; SENTINEL REPLICAS mymaster -> port, FOLLOWER; \
            SUBSCRIBE __Booksleeve_MasterChanged; SUBSCRIBE +switch-master; SUBSCRIBE +sentinel",
        on_leader: "?CONFIG GET databases; ?SENTINEL MASTERS; INFO replication -> role:master; \
            INFO server -> redis_mode:standalone; ?CLUSTER NODES -> -; ?GET __Booksleeve_TieBreak; ECHO tracer -> tracer; \
            ROLE -> *[master; SUBSCRIBE __Booksleeve_MasterChanged",
    },
    Handshake {
        library: "redis-client",
        greeting: "HELLO 3 AUTH shop secret -> %[",
        on_sentinel: "SENTINEL get-master-addr-by-name mymaster -> LEADER; SENTINEL replicas mymaster -> *[%[ -> flags, slave",
        on_leader: "ROLE -> *[master",
    },
];

/// Returns the first step that fails.
fn replay(address: &str, steps: &str) -> Result<(), String> {
    let mut connection = Connection::open(address).expect("it listens");
    for step in steps.split("; ") {
        let mut parts = step.trim_start_matches('?').split(" -> ");
        let reply = connection.ask(parts.next().expect("a request"));
        let shown = format!("{reply:?}").replace(['$', '"'], "") + &reply.text().unwrap_or_default();
        if reply.is_error() && !step.starts_with('?') || !parts.all(|part| shown.contains(part)) {
            return Err(format!("{step}: {shown}"));
        }
    }
    Ok(())
}

#[test]
fn libraries_get_the_replies_that_they_need_to_connect() {
    let mut cluster = Cluster::prepare(Setup::default());
    let sentinels = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    for (id, sentinel) in (1..).zip(&sentinels) {
        cluster.run_with(id, &["--drop-in", "--sentinel-listen", sentinel]);
    }
    cluster.run_with(3, &["--drop-in"]);
    cluster.leader();

    assert!(ADDED_RULES.iter().all(|rules| include_str!("../../../docs/clients.md").contains(&format!("`{rules}`"))));
    let [for_sentinel, for_dotnet] = ADDED_RULES;
    let users = format!("ACL SETUSER plain {APPLICATION}; ACL SETUSER shop {APPLICATION} {for_dotnet} {for_sentinel}");
    eventually("the users", || replay(&cluster.address(1), &users));

    // The nodes must first probe each other.
    for Handshake { library, greeting, on_sentinel, on_leader } in HANDSHAKES {
        eventually(library, || {
            let leader = cluster.leader();
            let port = |id| cluster.address(id).replace("127.0.0.1:", "");
            let on_sentinel = on_sentinel.replace("LEADER", &port(leader)).replace("FOLLOWER", &port(leader % 3 + 1));
            replay(&sentinels[0], &format!("{greeting}; {on_sentinel}"))?;
            replay(&cluster.address(leader), &format!("{greeting}; {on_leader}"))?;
            replay(&cluster.address(leader % 3 + 1), &format!("{greeting}; SET shop:b 1"))
        });
    }
    only_dotnet_without_info_is_refused_the_masters(&cluster, &sentinels[0]);
}

/// Node 1 has this Sentinel port, and node 3 has none.
fn only_dotnet_without_info_is_refused_the_masters(cluster: &Cluster, sentinel: &str) {
    let [with_port, without_port] = [1, 3].map(|id| cluster.address(id));
    for (address, user, library, is_refused) in [
        (&with_port[..], "plain", "SE.Redis", true),
        (&with_port, "plain", "SE.Redis-aspnet-DC", true),
        (&with_port, "plain", "redis-py", false),
        (&with_port, "shop", "SE.Redis", false),
        (&without_port, "plain", "SE.Redis", false),
        (sentinel, "plain", "SE.Redis", false),
    ] {
        let requests = format!("AUTH {user} secret; CLIENT SETINFO lib-name {library}; sentinel masters");
        let reply = format!("{:?}", Connection::open(address).expect("it listens").ask_all(&several(&requests))[2]);
        let expected = if is_refused { "-ERR this is the client port" } else { "mymaster" };
        assert!(reply.contains(expected), "{library} as {user} at {address}: {reply}");
    }
}
