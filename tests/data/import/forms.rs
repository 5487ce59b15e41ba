//! What Redis passes on for each of its write commands, with each option. It is imported with the
//! same result, or refused before anything is written.
//!
//! `a|b` stands for one request with each of the two words.

use std::collections::BTreeSet;
use std::fs;

use super::data::{Streams, expect_equal};
use super::server::Redis;
use super::{connect, one_node};
use crate::cluster::resp::{Connection, Reply, Request, several, words};
use crate::cluster::run_kv_node;

const FIXTURE: &str = "FLUSHALL; FUNCTION FLUSH; SELECT 0; SET s abc; SET n 1; SET t 1 EX 5000000; RPUSH l b a c a; \
    SADD u a b c; ZADD z 1 a 1 b 2 c; HSET h f 1 t 1; HEXPIRE h 5000000 FIELDS 1 t; GEOADD g 1 1 a 2 2 b; PFADD p a; \
    XADD x 1 f v; XADD x 2 f v; XADD x 3 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 2 STREAMS x >";
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

/// Redis 7.4 has these.
const COMMON: &str = "
append s x; bitfield s GET u8 0 OVERFLOW WRAP SET u8 0 300 OVERFLOW SAT INCRBY u8 8 300 OVERFLOW FAIL INCRBY u8 8 300
bitop AND|OR|XOR d s n; bitop NOT d s; setbit s 99 1; setrange s 9 x; decr|incr n; decrby|incrby n 2; incrbyfloat n 0.5
getdel s; getset s x; setnx d x; setex|psetex d 9000000 x; mset|msetnx d x e y
getex s EX|PX|EXAT|PXAT TIME; getex t PERSIST; set d x NX GET; set t x XX KEEPTTL; set d x EX|PX|EXAT|PXAT TIME
del|unlink s l; persist t; copy s d DB 1 REPLACE; move s 1; rename|renamenx t d; swapdb 0 1; flushall|flushdb ASYNC|SYNC
expire|pexpire|expireat|pexpireat s TIME NX; expire|pexpire|expireat|pexpireat t TIME XX|GT|LT; expire s -1
restore|restore-asking s TIME DUMP REPLACE ABSTTL IDLETIME 5; restore|restore-asking d 0 DUMP FREQ 5
sort l BY nosort LIMIT 0 2 GET # ASC STORE d; sort l|u|z ALPHA DESC STORE d; sort l BY absent* ALPHA ASC|DESC STORE d
lpush|rpush|lpushx|rpushx l x; lpop|rpop l 2; lrem l 0 a; lset l 0 x; ltrim l 1 2; linsert l BEFORE|AFTER a x
lmove l d LEFT|RIGHT LEFT|RIGHT; blmove l d LEFT|RIGHT LEFT|RIGHT 0; rpoplpush l d; brpoplpush l d 0; blpop|brpop l 0
lmpop 1 l LEFT|RIGHT COUNT 2; blmpop 0 1 l LEFT|RIGHT COUNT 2
hset|hmset|hsetnx h new x; hdel h f; hincrby|hincrbyfloat h f|t 2; hpersist h FIELDS 1 t
hexpire|hpexpire|hexpireat|hpexpireat h TIME NX|XX|GT|LT FIELDS 2 f t; hexpire h 0 FIELDS 1 f
sadd|srem u a x; smove u d a; spop u; spop u 2|9; sdiffstore|sinterstore|sunionstore d u u|absent
zadd z NX|XX|GT|LT CH 5 a 5 x; zadd z INCR 5 a; zincrby z 0.1 a; zrem z a; zpopmin|zpopmax z 2; bzpopmin|bzpopmax z 0
zmpop 1 z MIN|MAX COUNT 2; bzmpop 0 1 z MIN|MAX COUNT 2; zremrangebyrank|zremrangebyscore z 0 1; zremrangebylex z - +
zdiffstore d 1 z; zinterstore|zunionstore d 2 z u WEIGHTS 2 3 AGGREGATE SUM|MIN|MAX
zrangestore d z 9 0 BYSCORE REV LIMIT 0 2; zrangestore d z - + BYLEX
geoadd g NX|XX CH 2 2 a 3 3 x; georadius g 1 1 500 M|KM|FT|MI COUNT 1 ANY STORE|STOREDIST d
georadiusbymember g a 500 M|KM|FT|MI COUNT 1 ANY STORE|STOREDIST d
georadius g 1 1 500 KM WITHCOORD WITHDIST WITHHASH ASC|DESC; georadiusbymember g a 5 KM WITHCOORD WITHDIST WITHHASH ASC|DESC
geosearchstore d g FROMMEMBER a BYRADIUS 500 M|KM|FT|MI ASC|DESC; geosearchstore d g FROMLONLAT 1 1 BYBOX 9 9 KM COUNT 1 ANY STOREDIST
pfadd p x; pfmerge d p
xadd x NOMKSTREAM MAXLEN|MINID =|~ 2 * f v; xadd x MAXLEN ~ 1 LIMIT 9 * f v; xtrim x MAXLEN|MINID = 2; xtrim x MAXLEN ~ 0 LIMIT 9
xdel x 1; xack x g 1; xsetid x 9 ENTRIESADDED 9 MAXDELETEDID 1; xautoclaim x g other 0 0 COUNT 1 JUSTID
xclaim x g other 0 1 IDLE|TIME 5 RETRYCOUNT 3 FORCE JUSTID LASTID 3; xreadgroup GROUP g other COUNT 1 BLOCK 1 NOACK STREAMS x >
xreadgroup GROUP g c STREAMS x >|0; xgroup create d g $ MKSTREAM ENTRIESREAD 0; xgroup setid x g $ ENTRIESREAD 3
xgroup createconsumer x g other; xgroup delconsumer x g c; xgroup destroy x g
function load REPLACE LIBRARY; function delete lib; function flush ASYNC|SYNC; function restore FUNCTIONS FLUSH|APPEND|REPLACE";

/// Redis 8.8 or Valkey 9.1 have these.
const NEWER: &str = "
delex s IFEQ|IFNE|IFDEQ|IFDNE abc|0123456789abcdef; delifeq s abc; set s x IFEQ|IFNE|IFDEQ|IFDNE abc|0123456789abcdef
msetex 1 d|t x NX|XX EX|PX|EXAT|PXAT TIME; msetex 1 t x KEEPTTL; hgetdel h FIELDS 1 f
hgetex h EX|PX|EXAT|PXAT TIME FIELDS 1 f; hgetex h PERSIST FIELDS 1 t; hsetex h KEEPTTL FIELDS 1 t x
hsetex h|d NX|XX|FNX|FXX EX|PX|EXAT|PXAT TIME FIELDS 1 f x
increx n BYFLOAT|BYINT 9 LBOUND 0 UBOUND 5 SATURATE EX|PX|EXAT|PXAT TIME ENX; increx t PERSIST
xadd x KEEPREF MAXLEN 1 * f v; xtrim x KEEPREF MAXLEN 1; xtrim x MAXLEN 1 KEEPREF; xadd x IDMPAUTO p * f v; xadd x IDMP p i * f v
xcfgset x IDMP-DURATION 9 IDMP-MAXSIZE 9; xidmprecord x p i 1-0; xreadgroup GROUP g other CLAIM 0 STREAMS x >
bitop DIFF|DIFF1|ANDOR|ONE d s n; zinterstore|zunionstore d 1 z AGGREGATE COUNT; geosearchstore d g BYPOLYGON 3 0 0 0 9 9 0
xadd x DELREF|ACKED MAXLEN 1 * f v; xtrim x MAXLEN 1 DELREF|ACKED; xdelex x KEEPREF|DELREF|ACKED IDS 1 1
xackdel x g KEEPREF|DELREF|ACKED IDS 1 1; xnack x g SILENT|FAIL|FATAL IDS 1 1 RETRYCOUNT 2 FORCE";

/// The cluster has no command with their effect.
const REFUSED: &str = "
arset|armset d 0 x; arinsert d x; arring d 2 x; ardel|arseek a 0; ardelrange a 0 1; pfdebug TODENSE p";

/// `MIGRATE` is passed on as `DEL`. The others work only in a Redis Cluster, or are of a module.
const LEFT_OUT: [&str; 7] = ["migrate", "trimslots", "cluster|flushslot", "sflush", "vadd", "vrem", "vsetattr"];

fn expand(forms: &str) -> Vec<Vec<String>> {
    let of_form = |form: &str| {
        form.split(' ').fold(vec![Vec::new()], |starts, word| {
            let with = |start: &Vec<String>| {
                word.split('|').map(|one| [&start[..], &[one.to_owned()]].concat()).collect::<Vec<_>>()
            };
            starts.iter().flat_map(with).collect()
        })
    };
    forms.trim().lines().flat_map(|line| line.split("; ")).flat_map(of_form).collect()
}

/// Fills in the words that stand for something else.
fn request_of(form: &[String], source: &mut Connection) -> Request {
    let mut bulk = |request| if let Reply::Bulk(_, bytes) = source.ask(request) { bytes } else { panic!("{request}") };
    let is_in_seconds =
        form.iter().any(|word| word == "EXAT" || word.ends_with("expireat") && !word.contains("pexpire"));
    let is_absolute = form.iter().any(|word| ["PXAT", "ABSTTL"].contains(&&word[..]) || word.ends_with("pexpireat"));
    let fill = |word: &String| match &word[..] {
        "TIME" if form[0] == "xclaim" => word.clone().into_bytes(),
        "TIME" => if is_in_seconds {
            "4102444800"
        } else if is_absolute {
            "4102444800000"
        } else {
            "9000000"
        }
        .into(),
        "DUMP" => bulk("DUMP h"),
        "FUNCTIONS" => bulk("FUNCTION DUMP"),
        "LIBRARY" => LIBRARY.into(),
        _ => word.clone().into_bytes(),
    };
    form.iter().map(fill).collect()
}

#[test]
#[ignore = "tries every form of every command"]
fn every_form_of_a_write_is_imported_or_refused_at_once() {
    let (redis, cluster) = (Redis::start("--appendonly yes --aof-use-rdb-preamble no"), one_node());
    let (mut source, mut node, file) =
        (redis.connect(), connect(&cluster, 1), redis.path("form.aof").display().to_string());
    let log = redis.path("appendonlydir/appendonly.aof.1.incr.aof");
    let forms = [(COMMON, "common"), (NEWER, "newer"), (REFUSED, "refused")];
    for (form, kind) in forms.iter().flat_map(|(all, kind)| expand(all).into_iter().map(move |form| (form, *kind))) {
        let start = fs::metadata(&log).expect("it is there").len() as usize;
        source.ask_all(&[several(FIXTURE), vec![vec!["FUNCTION".into(), "LOAD".into(), LIBRARY.into()]]].concat());
        if form[0].starts_with("ar") {
            source.ask("ARSET a 0 x");
        }
        let request = request_of(&form, &mut source);
        let reply = source.ask_all(&[request, words("SET last 1")]).remove(0);
        if reply.is_error() {
            assert!(kind != "common" || form.contains(&"APPEND".to_owned()), "{form:?}: {reply:?}");
            continue;
        }
        fs::write(&file, &fs::read(&log).expect("read")[start..]).expect("written");
        node.ask_all(&several("SELECT 0; SET earlier 1"));
        let output = run_kv_node(&["import", &file, "--flush", "--addr", &cluster.address(1)]);
        if output.status.success() {
            let compared = std::panic::AssertUnwindSafe(|| expect_equal(&mut source, &mut node, Streams::AsReplicated));
            assert!(std::panic::catch_unwind(compared).is_ok(), "{form:?}");
        } else {
            assert_eq!((kind, node.ask("EXISTS earlier").integer()), ("refused", Some(1)), "{form:?}: {output:?}");
        }
    }
}

fn tokens_of(docs: &Reply, found: &mut BTreeSet<String>) {
    for pair in docs.items().chunks(2) {
        match pair[0].text().as_deref() {
            Some("token") => found.extend(pair[1].text().filter(|token| !token.is_empty())),
            Some("arguments") => pair[1].items().iter().for_each(|argument| tokens_of(argument, found)),
            _ => {}
        }
    }
}

#[test]
fn the_forms_have_every_write_command_and_option() {
    let (redis, forms) = (Redis::start(""), [COMMON, NEWER, REFUSED].map(expand).concat());
    let mut source = redis.connect();
    let names = source.ask("COMMAND LIST FILTERBY ACLCAT write");
    for name in names.items().iter().filter_map(Reply::text).map(|name| name.to_lowercase()) {
        let start: Vec<&str> = name.split('|').collect();
        let used: BTreeSet<String> =
            forms.iter().filter(|form| form.iter().take(start.len()).eq(&start)).flatten().cloned().collect();
        let mut tokens = BTreeSet::new();
        tokens_of(&source.ask(&format!("COMMAND DOCS {name}")).items()[1], &mut tokens);
        assert!(
            LEFT_OUT.contains(&&name[..]) || !used.is_empty() && tokens.is_subset(&used),
            "{name} {:?}",
            tokens.difference(&used)
        );
    }
}
