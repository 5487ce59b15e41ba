//! Random requests.
//!
//! A form is the text of a command. Words in capitals stand for themselves, those in lower case for
//! arguments of a kind. `A|B` is one of both, `?A` may be absent, and `A=b` are two words.
//!
//! No reply may depend on how fast a server is. So deadlines are either past or far away, and no
//! two are close to each other.

use std::collections::HashSet;

use fastrand::Rng;

use super::collections::{self, FILLING_FORMS};
use super::scripts::script;
use super::{functions, geo, hyperloglog};
use crate::cluster::resp::Request;

pub(crate) const FORMS: &[&str] = &[
    "GET k",
    "MGET k k k",
    "STRLEN k",
    "SET k v",
    "SET k v ?NX|XX ?GET ?EX=soon|PX=soonms|EXAT=at|PXAT=atms|KEEPTTL",
    "SET k v ?EX=soon|PX=int ?NX|XX|GET ?XX|GET",
    "SETNX k v",
    "SETEX k soon|int v",
    "PSETEX k soonms|int v",
    "GETSET k v",
    "GETDEL k",
    "GETEX k ?EX=soon|PX=soonms|EXAT=at|PXAT=atms|PERSIST",
    "MSET k v k v ?k=v",
    "MSETNX k v k v",
    "APPEND k v",
    "GETRANGE|SUBSTR k int int",
    "SETRANGE k offset v",
    "INCR|DECR k",
    "INCRBY|DECRBY k int",
    "LCS k k ?LEN|IDX ?MINMATCHLEN=int ?WITHMATCHLEN",
    "SETBIT k offset bit",
    "GETBIT k offset",
    "BITCOUNT k",
    "BITCOUNT k int int ?BYTE|BIT",
    "BITPOS k bit",
    "BITPOS k bit int ?int",
    "BITPOS k bit int int BYTE|BIT",
    "BITOP AND|OR|XOR k k ?k ?k",
    "BITOP NOT k k",
    "BITFIELD k ?GET=field=offset ?OVERFLOW=WRAP|OVERFLOW=SAT|OVERFLOW=FAIL SET|INCRBY field offset int",
    "BITFIELD k ?OVERFLOW=SAT INCRBY field #3 int INCRBY field #1 int GET field 0",
    "BITFIELD_RO k GET field offset ?GET=field=int",
    "DEL|UNLINK k ?k",
    "EXISTS|TOUCH k ?k ?k",
    "TYPE k",
    "KEYS pattern",
    "SCAN 0 COUNT 1000 ?MATCH=pattern ?TYPE=STRING|TYPE=list",
    "RANDOMKEY",
    "DBSIZE",
    "RENAME|RENAMENX k k",
    "COPY k k ?REPLACE ?DB=db",
    "MOVE k db",
    "SWAPDB db db",
    "OBJECT ENCODING|REFCOUNT|IDLETIME|FREQ k",
    "MEMORY USAGE k ?SAMPLES=int",
    "DUMP k",
    // Never a valid timeout, so nothing connects. The tests in `export` migrate keys.
    "MIGRATE 127.0.0.1 x k x x ?COPY ?KEYS=k",
    "RESTORE k 0|int dump ?REPLACE",
    "RESTORE k soonms dump REPLACE ?ABSTTL",
    "EXPIRE k soon|int ?NX|XX|GT|LT ?NX|XX|GT|LT",
    "PEXPIRE k soonms ?NX|XX|GT|LT ?XX",
    "EXPIREAT k at|int ?NX|XX|GT|LT ?XX",
    "PEXPIREAT k atms ?NX|XX|GT|LT",
    "TTL|PTTL|EXPIRETIME|PEXPIRETIME k",
    "PERSIST k",
    "TIME",
    "PING ?v",
    "ECHO v",
    "SELECT db",
    "FLUSHALL|FLUSHDB ?ASYNC|SYNC",
    "COMMAND GETKEYS MSET|SET|BITOP|GET|DEL k k k",
    // Sums of these are exact in binary and in decimal notation.
    "INCRBYFLOAT number sum",
    "INCRBYFLOAT text sum|x",
    "SET number sum",
    "GET|DEL|TTL number",
];

/// Commands on data that Redis 7.4 does not have. The tests compare with that release.
pub(crate) const NEWER_FORMS: &[&str] =
    &["MSETEX 2 k v k v ?NX|XX ?EX=soon|KEEPTTL", "HGETDEL hk FIELDS 2=a=e|3=a=e=a|count=a"];

/// Drawn more often, so that keys travel between databases.
const DATABASE_FORMS: &[&str] = &["SELECT db", "MOVE k db", "COPY k k DB db ?REPLACE", "SWAPDB db db", "MSET k v k v"];
/// The databases that requests use.
pub(crate) const DATABASES: [&str; 3] = ["0", "1", "15"];

pub(crate) const KEYS: &[&[u8]] = &[b"a", b"b", b"c", b"key:1", b"", b"\xff\x00"];
const VALUES: &[&[u8]] = &[
    b"",
    b"0",
    b"7",
    b"-1",
    b"10000",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"9223372036854775808",
    b"01",
    b"1.5",
    b" 1",
    b"abc",
    b"abcabdabcabd",
    b"\x00",
    b"\xff\xff\xff",
    b"\r\n",
    b"a longer text of which there is more than fits into 44 bytes",
];
/// Numbers as they may stand where a time is expected, too: none is a time within this test.
const INTEGERS: &[&str] = &[
    "0",
    "-1",
    "-2",
    "-7",
    "-100",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "-9223372036854775807",
    "",
    "x",
    "1.5",
    "+1",
    "01",
    "-0",
    " 1",
];
const PATTERNS: &[&str] = &["*", "a*", "?", "[a-b]", "key:*", "[^a]", "\\a", "", "*[", "**1"];
const FIELDS: &[&str] = &["u8", "i8", "u1", "i64", "u63", "i5", "u13", "i1", "u64", "i65", "u0", "x8", "u", "i08"];
const SUMS: &[&str] = &["0.5", "-0.25", "3", "1e1", "-2.5e0", ".125", "-0", "+1"];
/// The value 10, the text "ab", and damaged ones.
const DUMPS: &[&[u8]] = &[b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb", b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbc", b""];

/// Whether Redis adds a time to live to the present time, or negates an index, without a check for
/// overflow.
fn has_no_defined_reply(request: &Request) -> bool {
    let overflowing: &[u8] = match &request[0].to_ascii_lowercase()[..] {
        b"restore" => b"9223372036854775807",
        b"lset" | b"lindex" => b"-9223372036854775808",
        _ => return false,
    };
    request.get(2).is_some_and(|number| number == overflowing)
}

/// Whether an option may be invalid. If the key also has the wrong type, Redis names that error,
/// and the server the other.
fn may_have_two_errors(request: &Request) -> bool {
    let is_time = |word: &Vec<u8>| !INTEGERS.iter().any(|integer| integer.as_bytes() == word);
    match &request[0].to_ascii_lowercase()[..] {
        b"setrange" => request.get(2).is_some_and(|offset| offset == b"9223372036854775807"),
        b"lcs" => request.len() > 3,
        b"getex" => !request.iter().skip(3).all(is_time),
        _ => false,
    }
}

/// Makes requests from a seed.
pub(crate) struct Requests {
    pub(crate) rng: Rng,
    /// The thousands of seconds of all relative deadlines.
    used: HashSet<u64>,
    /// Whether most requests are on collections, and `k` also stands for their keys.
    pub(super) has_collections: bool,
    /// Whether they are on streams instead.
    has_streams: bool,
    /// If there are any, all requests have one of these forms.
    own_forms: &'static [&'static str],
}

impl Requests {
    pub(crate) fn new(seed: u64) -> Requests {
        Requests {
            rng: Rng::with_seed(seed),
            used: HashSet::new(),
            has_collections: false,
            has_streams: false,
            own_forms: &[],
        }
    }

    pub(crate) fn with_collections(seed: u64) -> Requests {
        Requests { has_collections: true, ..Requests::new(seed) }
    }

    pub(crate) fn with_streams(seed: u64) -> Requests {
        Requests { has_streams: true, ..Requests::with_collections(seed) }
    }

    pub(crate) fn with_forms(seed: u64, own_forms: &'static [&'static str]) -> Requests {
        Requests { own_forms, ..Requests::new(seed) }
    }

    /// A request, or a script that sends several.
    pub(crate) fn any(&mut self) -> Request {
        if self.rng.u32(..12) > 0 {
            return self.one();
        }
        let name = if self.rng.u32(..6) == 0 { "EVAL_RO" } else { "EVAL" };
        let count = self.rng.usize(..6);
        script(name, &(0..count).map(|_| self.one()).collect::<Vec<_>>())
    }

    /// A request that is no script.
    pub(super) fn one(&mut self) -> Request {
        let forms = match (self.has_collections, self.rng.u32(..60)) {
            _ if !self.own_forms.is_empty() => self.own_forms,
            (_, 0) if self.has_streams => &["DEL tk"],
            (_, ..20) if self.has_streams => collections::STREAM_FILLING_FORMS,
            _ if self.has_streams => collections::STREAM_FORMS,
            (false, ..10) | (true, 0) => DATABASE_FORMS,
            (false, _) | (true, ..8) => FORMS,
            (true, ..20) => FILLING_FORMS,
            (true, _) => collections::FORMS,
        };
        let form = forms[self.rng.usize(..forms.len())];
        let mut request = self.of(form);
        self.spoil(&mut request);
        if (self.has_collections && may_have_two_errors(&request)) || has_no_defined_reply(&request) {
            self.one()
        } else {
            request
        }
    }

    /// A request of this form.
    pub(crate) fn of(&mut self, form: &str) -> Request {
        let mut request: Request = Vec::new();
        for (place, part) in form.split(' ').enumerate() {
            let (part, is_optional) = part.strip_prefix('?').map_or((part, false), |part| (part, true));
            if is_optional && self.rng.bool() {
                continue;
            }
            let choices: Vec<&str> = part.split('|').collect();
            let chosen = choices[self.rng.usize(..choices.len())];
            for word in chosen.split('=') {
                let families = [collections::expand, geo::expand, hyperloglog::expand, functions::expand];
                let words = families.into_iter().find_map(|expand| expand(&mut self.rng, word));
                request.extend(words.unwrap_or_else(|| vec![self.word(word, place == 0)]));
            }
        }
        request
    }

    /// Makes one of twenty requests wrong, but none on numbers that must stay exact.
    fn spoil(&mut self, request: &mut Request) {
        match self.rng.u32(..60) {
            _ if request.iter().any(|word| word == b"number" || word == b"text") => {}
            _ if collections::is_delicate(request) => {}
            0 => drop(request.pop().filter(|_| request.len() > 1)),
            1 => request.push(INTEGERS[self.rng.usize(..INTEGERS.len())].into()),
            2 if request.len() > 1 => {
                let place = self.rng.usize(1..request.len());
                request[place] = INTEGERS[self.rng.usize(..INTEGERS.len())].into();
            }
            _ => {}
        }
        if request.is_empty() {
            request.push(b"GET".to_vec());
        }
    }

    fn one_of(&mut self, texts: &[&str]) -> Vec<u8> {
        texts[self.rng.usize(..texts.len())].into()
    }

    fn word(&mut self, word: &str, is_name: bool) -> Vec<u8> {
        match word {
            "k" if self.has_collections && self.rng.u32(..3) > 0 => self.one_of(&collections::KEYS),
            "k" => KEYS[self.rng.usize(..KEYS.len())].to_vec(),
            "v" => VALUES[self.rng.usize(..VALUES.len())].to_vec(),
            "int" if self.rng.bool() => self.rng.i64(-12..0).to_string().into(),
            "int" => self.one_of(INTEGERS),
            "offset" if self.rng.u32(..8) == 0 => self.one_of(INTEGERS),
            "offset" => self.rng.u32(..200).to_string().into(),
            "bit" if self.rng.u32(..20) == 0 => b"2".to_vec(),
            "bit" => self.rng.u32(..2).to_string().into(),
            "db" if self.rng.u32(..10) == 0 => self.one_of(&["16", "-1", "x", "2147483648"]),
            "db" => self.one_of(&DATABASES),
            "field" => self.one_of(FIELDS),
            "pattern" => self.one_of(PATTERNS),
            "sum" => self.one_of(SUMS),
            "dump" => DUMPS[self.rng.usize(..DUMPS.len())].to_vec(),
            "soon" => self.seconds().to_string().into(),
            "soonms" => (self.seconds() * 1000).to_string().into(),
            // Past, or after the year 2100.
            "at" => [1u64, 1_000_000_000, 4_102_444_800, 4_200_000_000][self.rng.usize(..4)].to_string().into(),
            "atms" => {
                [1u64, 1_000_000_000_000, 4_102_444_800_001, 4_300_000_000_000][self.rng.usize(..4)].to_string().into()
            }
            _ if word.chars().any(|letter| letter.is_ascii_uppercase()) => self.in_any_case(word, is_name),
            _ => word.into(),
        }
    }

    /// A relative deadline, at least 1,000 seconds from now and from all others.
    fn seconds(&mut self) -> u64 {
        loop {
            let thousands = self.rng.u64(1..1_000_000);
            if self.used.insert(thousands) {
                return thousands * 1000;
            }
        }
    }

    fn in_any_case(&mut self, word: &str, is_name: bool) -> Vec<u8> {
        match self.rng.u32(..4) {
            0 => word.to_lowercase().into(),
            1 if is_name => word
                .chars()
                .map(|c| if self.rng.bool() { c.to_ascii_lowercase() } else { c })
                .collect::<String>()
                .into(),
            _ => word.into(),
        }
    }
}
