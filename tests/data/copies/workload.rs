//! A seeded workload with every command of the table, in every way to send it.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::resp::{Request, words};
use crate::redis::differential::requests::{FORMS, Requests};
use crate::redis::differential::scripts::script;
use crate::redis::differential::{collections, functions, geo, hyperloglog};

/// Forms of the commands that are not compared with Redis, and deadlines that pass during the test.
const MORE_FORMS: &[&str] = &[
    "SET k v PX 1|5|20 ?NX",
    "PEXPIRE k 1|5|20",
    "SPOP sk ?count",
    "HPEXPIRE hk 1|5|20 ?GT|NX FIELDS 2 e e",
    "HGETDEL hk FIELDS 2 e e",
    "HSETEX hk ?FNX|FXX ?PX=5|EX=900|KEEPTTL FIELDS 1 e v",
    "HGETEX hk ?PX=5|EX=900|PERSIST FIELDS 2 e e",
    "DELEX k ?IFEQ=v|IFNE=v",
    "DELIFEQ k v",
    "DIGEST k",
    "INCREX k ?UBOUND=3 ?SATURATE ?PX=5|EX=900",
    "XDELEX tk ?DELREF|ACKED IDS 2 1-1 2-0",
    "XACKDEL tk g ?DELREF|ACKED IDS 2 1-1 2-0",
    "XNACK tk g SILENT|FAIL|FATAL IDS 2 1-1 2-0 ?FORCE",
    "XCFGSET remembering IDMP-MAXSIZE 2|3",
    "XIDMPRECORD remembering producer message 1-1",
    "KV.XIDMPRECORD remembering producer other 1-1",
    "KV.XADD tk IDMPAUTO producer 1-1|2-0|9-9 e v",
    "KV.DUMP tk",
    r#"JSON.SET k|packed:j|large:j $|$.n|$..n {"n":1,"a":[1,2.5],"s":"","b":true}|7 ?NX|XX"#,
    "JSON.MSET packed:j $.n 1 k $ [] large:j $.m|$..n 2",
    r#"JSON.MERGE packed:j|large:j $ {"n":null,"m":{"n":1}}"#,
    "JSON.DEL|JSON.FORGET|JSON.CLEAR|JSON.TOGGLE packed:j|large:j $.b|$..a[1]|$..b",
    "JSON.NUMINCRBY|JSON.NUMMULTBY|JSON.NUMPOWBY packed:j|large:j $.n|$..n 2|0.3",
    r#"JSON.STRAPPEND packed:j|large:j $.s|$..s "more""#,
    "JSON.ARRAPPEND|JSON.ARRINDEX|JSON.ARRPOP packed:j|large:j $.a|$..a 1",
    "JSON.ARRINSERT|JSON.ARRTRIM packed:j|large:j $.a|$..a 1 3",
    "JSON.GET|JSON.MGET|JSON.RESP|JSON.TYPE|JSON.DEBUG=MEMORY k|packed:j|large:j $|$..a",
    "JSON.STRLEN|JSON.ARRLEN|JSON.OBJLEN|JSON.OBJKEYS packed:j|large:j $.*",
    "JSON.DEBUG HELP",
    "FT.CREATE index|other PREFIX 1 h SCHEMA e TEXT",
    "FT.DROPINDEX index|other ?DD",
    "FT.SEARCH|FT.AGGREGATE index|other *",
    "FT.INFO|FT.ALIASLIST index|other|alias",
    "FT.ALTER index|other|alias SCHEMA ADD f|g TAG",
    "FT.TAGVALS index|other f",
    "FT.ALIASADD|FT.ALIASUPDATE alias index|other",
    "FT.ALIASDEL alias",
    "FT._LIST",
    "FT.CURSOR READ|DEL index 1",
    "FT.CURSOR HELP",
    "SCRIPT SHOW LOADED_SHA",
    "CLIENT CAPA redirect",
    "XADD tk ?MAXLEN=~=3 * e v",
    "CLIENT TRACKING=ON|TRACKING=OFF|CACHING=YES",
    "CONFIG SET notify-keyspace-events KEA",
    "PUBSUB CHANNELS|NUMSUB|NUMPAT|SHARDCHANNELS|SHARDNUMSUB|HELP",
    "MSETEX 2 k v k v ?NX|XX ?PX=5|EX=soon|KEEPTTL",
    "EVAL|EVAL_RO return(redis.pcall('set','random',math.random(1000)..redis.call('time')[2])) 0",
    "EVAL return(redis.call('set','chosen',redis.call('randomkey')or'none')) 0",
    "SCRIPT LOAD return(redis.call('incr','loaded'))",
    "EVALSHA|EVALSHA_RO LOADED_SHA 0",
    "SCRIPT EXISTS|DEBUG NO",
    "SCRIPT FLUSH|KILL|HELP",
    "FUNCTION DUMP|HELP|KILL|RESTORE=v",
    "MONITOR|LOLWUT|BGREWRITEAOF",
    "SHUTDOWN ABORT",
    "MULTI|EXEC|DISCARD|UNWATCH",
    "WATCH k ?k",
    "ACL SETUSER ada on|off +get|-get",
    "ACL DELUSER|GETUSER ada",
    "ACL DRYRUN default GET k",
    "ACL CAT|GENPASS|HELP|LIST|LOG|SAVE|USERS|WHOAMI",
    "AUTH ada secret",
    "ASKING|READONLY|READWRITE|RESET|QUIT|ROLE|INFO|SAVE|BGSAVE|LASTSAVE",
    "HELLO 2|3",
    "CLIENT GETNAME|GETREDIR|HELP|ID|INFO|LIST|TRACKINGINFO|UNPAUSE",
    "CLIENT KILL=ID|UNBLOCK 999999",
    "CLIENT NO-EVICT|NO-TOUCH|REPLY ON|OFF",
    "CLIENT PAUSE 1 ?WRITE",
    "CLIENT SETNAME|SETINFO=LIB-NAME name",
    "CLUSTER HELP|INFO|LINKS|MYID|NODES|SHARDS|SLOTS",
    "CLUSTER KEYSLOT=k|COUNTKEYSINSLOT=15495|GETKEYSINSLOT=15495=9",
    "COMMAND ?COUNT|HELP|LIST|DOCS=GET|INFO=GET|GETKEYSANDFLAGS=GET=k",
    "CONFIG GET=maxmemory|HELP|RESETSTAT|REWRITE|SET=protected-mode=no|SET=slowlog-max-len=9",
    "LATENCY DOCTOR|HELP|HISTOGRAM|HISTORY=write|LATEST|RESET",
    "MEMORY DOCTOR|HELP|MALLOC-STATS|PURGE|STATS",
    "MODULE HELP|LIST",
    "OBJECT HELP",
    "SLOWLOG GET|HELP|LEN|RESET",
    "SUBSCRIBE|UNSUBSCRIBE|PSUBSCRIBE|PUNSUBSCRIBE|SSUBSCRIBE|SUNSUBSCRIBE channel",
    "WAIT 1 10",
    "WAITAOF 1 1 10",
    "KV.STATUS|KV.MARK|KV.REHASH|KV.STARTEMPTY|KV.ACCEPTROLLBACK|KV.UPGRADE|KV.TRANSFERLEADER|KV.BACKUP|KV.BACKUPNEXT",
    "KV.DECLARESUCCESSOR",
    "KV.UNMARK|KV.HASH|KV.SKIPENTRY 1",
    "KV.DIGEST|KV.SPLIT|KV.PAIRS 1 k",
    "KV.USAGE k k",
    "KV.IMPORT  ?began",
    "KV.IMPORTPOSITION",
    "KV.SHARD STATUS|CANCEL|DISABLE|DISCARD|DIVIDE|ENABLE|LEAVE|SIZES|HELP",
    "KV.SHARD MOVE|ADD|ADMIT|PROBE 1 2",
    "KV.SHARD ASSIGN|FORGET|REPLACE 1",
    "KV.WAITREDIS 0 1",
    "SENTINEL HELP|MASTERS|MYID|PRIMARIES",
    "SENTINEL GET-PRIMARY-ADDR-BY-NAME|PRIMARY mymaster",
    "SENTINEL CKQUORUM|FAILOVER|GET-MASTER-ADDR-BY-NAME|MASTER|REPLICAS|SENTINELS|SLAVES mymaster",
    "REPLCONF capa eof",
    // These forms are refused. Others would end the replies: `tests/data/export` has them.
    "SYNC|PSYNC any -1 FAILOVER",
    "KV.IMPORTHELD 0 a 0",
    "KV.ATTACH 0",
    "KV.ADDMEMBER 0 nowhere",
    "KV.REMOVEMEMBER 9",
    "KV.WATCH k ?PROGRESS=1000",
];
/// The SHA-1 of the script that `SCRIPT LOAD` sends.
const LOADED_SHA: &str = "d510f482cf910d8a56c69a480c13ebb42beb5b4e";
/// How often each form is drawn, to meet all of its commands.
const DRAWS: usize = 120;

/// What one connection sends.
pub(super) type Unit = Vec<Request>;

#[derive(Clone, Copy, Debug)]
enum Way {
    Alone,
    Pipelined,
    InMulti,
    InScript,
}

/// Each command of `table` in each way, in a random order.
///
/// # Panics
///
/// If no form has one of the commands.
pub(super) fn units(seed: u64, table: &BTreeSet<String>) -> Vec<Unit> {
    let (mut requests, mut units) = (Requests::with_collections(seed), Vec::new());
    for way in [Way::Alone, Way::Pipelined, Way::InMulti, Way::InScript] {
        for request in one_of_each(&mut requests, table) {
            units.push(unit(&mut requests, way, request, units.len()));
        }
    }
    requests.rng.shuffle(&mut units);
    units
}

fn one_of_each(requests: &mut Requests, table: &BTreeSet<String>) -> Vec<Request> {
    let mut by_name = BTreeMap::new();
    let mut drawn: Vec<Request> = [
        FORMS,
        collections::FORMS,
        collections::STREAM_FORMS,
        geo::FORMS,
        hyperloglog::FORMS,
        functions::FORMS,
        MORE_FORMS,
    ]
    .concat()
    .into_iter()
    .flat_map(|form| [form; DRAWS])
    .map(|form| requests.of(form))
    .collect();
    requests.rng.shuffle(&mut drawn);
    for mut request in drawn {
        if let Some(word) = request.iter_mut().find(|word| word.eq_ignore_ascii_case(b"LOADED_SHA")) {
            *word = LOADED_SHA.into();
        }
        let name = |count: usize| Some(String::from_utf8_lossy(&request.get(..count)?.join(&b'|')).to_lowercase());
        let name = [2, 1].into_iter().filter_map(name).find(|name| table.contains(name));
        by_name.extend(name.map(|name| (name, request)));
    }
    let missing: Vec<&String> = table.iter().filter(|name| !by_name.contains_key(*name)).collect();
    assert!(missing.is_empty(), "the workload lacks these commands; add forms to MORE_FORMS: {missing:?}");
    by_name.into_values().collect()
}

/// A unit with other commands around this one, in any database. Its own key shows whether it was
/// applied.
fn unit(requests: &mut Requests, way: Way, request: Request, number: usize) -> Unit {
    let mut other = || loop {
        let forms = [FORMS, collections::FORMS, collections::FILLING_FORMS, collections::STREAM_FILLING_FORMS]
            [requests.rng.usize(..4)];
        let form = forms[requests.rng.usize(..forms.len())];
        // They would hide too many differences.
        if !form.starts_with("FLUSH") {
            return requests.of(form);
        }
    };
    let all = vec![other(), request.clone(), words(&format!("SET unit:{number} done")), other()];
    let select = requests.of("SELECT db");
    let unit = match way {
        Way::Alone => vec![request],
        Way::Pipelined => all,
        Way::InMulti => {
            let watch = requests.rng.bool().then(|| requests.of("WATCH k"));
            watch.into_iter().chain([words("MULTI")]).chain(all).chain([words("EXEC")]).collect()
        }
        Way::InScript => {
            let mut script = script("EVAL", &all);
            let first_line = ["", "", "#!lua", "#!lua flags=allow-oom"][requests.rng.usize(..4)];
            script[1].splice(..0, first_line.bytes());
            vec![script]
        }
    };
    [vec![select], unit].concat()
}
