//! Imports and restores of search indexes. The installed servers have no search module, so a mock
//! gives the replies, the snapshot and the stream of one.

use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::files::aof_of;
use super::importer::Importer;
use super::json::{import_bytes, module_id};
use super::{connect, import, one_node};
use crate::cluster::resp::{Connection, Reply, read_reply, several};
use crate::cluster::{Cluster, eventually, run_kv_node};
use crate::shards::Sharded;

/// `ft_index0`, in its version 24.
const INDEXES_ID: u64 = 0x7edf_e29d_d7b1_d018;

/// Definitions, as they were given to Redis.
const TEAS: &str = "PREFIX 2 tea: mate: SCORE 0.5 STOPWORDS 2 with and SCHEMA name TEXT WEIGHT 0.1 NOSTEM SORTABLE \
    kind AS SORTABLE TAG SEPARATOR | CASESENSITIVE INDEXEMPTY INDEXMISSING price NUMERIC SORTABLE UNF NOINDEX at GEO \
    v VECTOR HNSW 10 TYPE FLOAT16 DIM 3 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 50";
const NOTES: &str = "ON JSON SCORE 0 STOPWORDS 0 SCHEMA $.tags[*] AS tags TAG \
    $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

/// The reply of Redis 8 for [`TEAS`], without most of its figures.
fn teas() -> Value {
    let attributes = [
        "identifier name attribute name type TEXT WEIGHT 0.10000000000000001 SORTABLE NOSTEM",
        "identifier kind attribute SORTABLE type TAG SEPARATOR | CASESENSITIVE INDEXEMPTY INDEXMISSING",
        "identifier price attribute price type NUMERIC SORTABLE UNF NOINDEX",
        "identifier at attribute at type GEO",
        "identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT16 dim 3 distance_metric COSINE M 8 \
         ef_construction 50 ef_runtime 10",
    ];
    let definition =
        json!(["key_type", "HASH", "prefixes", ["tea:", "mate:"], "default_score", "0.5", "indexes_all", "false"]);
    info(&["NOHL"], definition, &attributes, json!(["stopwords_list", ["with", "and"]]))
}

/// The reply of Redis Stack for [`NOTES`].
fn notes() -> Value {
    let attributes = [
        "identifier $.tags[*] attribute tags type TAG SEPARATOR ",
        "identifier $.v attribute v type VECTOR algorithm FLAT data_type FLOAT32 dim 2 distance_metric L2",
    ];
    info(&[], json!(["key_type", "JSON", "prefixes", [""]]), &attributes, json!(["stopwords_list", []]))
}

/// The reply for an index on all hashes with one field, and more entries in its definition.
fn with_field(field: &str, options: &[&str], more: &[&str]) -> Value {
    let mut definition = vec![json!("key_type"), json!("HASH"), json!("prefixes"), json!([""])];
    definition.extend(["default_score", "1"].iter().chain(more).map(|word| json!(word)));
    info(options, definition.into(), &[&format!("identifier f attribute f type {field}")], json!([]))
}

fn info(options: &[&str], definition: Value, attributes: &[&str], more: Value) -> Value {
    let word = |word: &str| word.parse::<u64>().map_or_else(|_| json!(word), |number| json!(number));
    let attributes: Vec<Value> = attributes.iter().map(|words| words.split(' ').map(word).collect()).collect();
    let start = json!([
        "index_name",
        "name",
        "index_options",
        options,
        "index_definition",
        definition,
        "attributes",
        attributes
    ]);
    let figures =
        json!(["num_docs", 0, "gc_stats", ["bytes_collected", "0"], "field statistics", [["identifier", "f"]]]);
    [start, more, figures].iter().flat_map(|part| part.as_array().expect("an array").clone()).collect()
}

/// The module replies with simple strings.
fn encode(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("*{}\r\n{}", items.len(), items.iter().map(encode).collect::<String>()),
        Value::String(text) => format!("+{text}\r\n"),
        number => format!(":{number}\r\n"),
    }
}

/// A file without keys and without a checksum, from a server that has so many indexes.
fn snapshot(indexes_count: u8) -> Vec<u8> {
    [b"REDIS0011\xf7", &module_id(INDEXES_ID)[..], &[2, 1, 2, indexes_count, 0, 0xff], &[0; 8]].concat()
}

/// A Redis without keys in its snapshot.
struct Mock {
    url: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The reply of `FT.INFO` for each index.
    indexes: BTreeMap<&'static str, Value>,
    /// The commands after the snapshot.
    stream: Vec<u8>,
    refuses_list: bool,
    /// Whether an index is gone once `FT.INFO` has described it.
    drops_described: bool,
    /// The index of each alias; `None` for a release without `FT.ALIASLIST`.
    aliases: Option<BTreeMap<&'static str, &'static str>>,
}

impl Mock {
    fn start(indexes: impl IntoIterator<Item = (&'static str, Value)>) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("redis://{}", listener.local_addr().expect("it is bound"));
        let state = Arc::new(Mutex::new(State { indexes: indexes.into_iter().collect(), ..State::default() }));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || serve(stream, &state));
            }
        });
        Mock { url, state }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().expect("no panic"));
    }
}

fn serve(stream: TcpStream, state: &Mutex<State>) -> std::io::Result<()> {
    let mut requests = BufReader::new(stream);
    loop {
        let words: Vec<String> = read_reply(&mut requests)?.items().iter().filter_map(Reply::text).collect();
        let reply = answer(&words.iter().map(String::as_str).collect::<Vec<_>>(), &mut state.lock().expect("no panic"));
        requests.get_mut().write_all(&reply)?;
    }
}

fn answer(request: &[&str], state: &mut State) -> Vec<u8> {
    let end = state.stream.len();
    let reply = match request {
        ["PING" | "SELECT", ..] | ["CLIENT", "PAUSE" | "UNPAUSE", ..] => "+OK\r\n".to_owned(),
        ["INFO", ..] => {
            let info = format!("redis_version:8.2.1\r\nrole:master\r\nmaster_repl_offset:{end}\r\n");
            format!("${}\r\n{info}\r\n", info.len())
        }
        ["REPLCONF", "ACK", _] | [] => String::new(),
        ["PSYNC", "?", _] => {
            let file = snapshot(1);
            return [format!("+FULLRESYNC {:040} 0\r\n${}\r\n", 1, file.len()).as_bytes(), &file, &state.stream]
                .concat();
        }
        ["PSYNC", _, next] => {
            return [b"+CONTINUE\r\n", &state.stream[next.parse::<usize>().expect("an offset") - 1..]].concat();
        }
        ["PSUBSCRIBE", pattern] => encode(&json!(["psubscribe", pattern, 1])),
        ["SCAN", ..] => "*2\r\n$1\r\n0\r\n*0\r\n".to_owned(),
        ["FT._LIST"] if state.refuses_list => "-NOPERM no permission\r\n".to_owned(),
        ["FT._LIST"] => encode(&state.indexes.keys().copied().collect()),
        ["FT.INFO", name] if state.drops_described => encode(&state.indexes.remove(*name).expect("it was listed")),
        ["FT.INFO", name] => state.indexes.get(*name).map_or("-Unknown index name\r\n".to_owned(), encode),
        ["FT.ALIASLIST", name] if let Some(all) = &state.aliases => {
            encode(&all.iter().filter(|(_, index)| *index == name).map(|(alias, _)| *alias).collect())
        }
        ["FT.SYNDUMP", "synonyms"] => encode(&json!(["tea", ["group"]])),
        ["FT.SYNDUMP", _] => encode(&json!([])),
        _ => "-ERR unknown command\r\n".to_owned(),
    };
    reply.into()
}

fn names(node: &mut Connection) -> Vec<String> {
    node.ask("FT._LIST").items().iter().filter_map(Reply::text).collect()
}

fn aliases(node: &mut Connection, index: &str) -> Vec<String> {
    node.call(&["FT.ALIASLIST", index]).items().iter().filter_map(Reply::text).collect()
}

fn await_names(node: &mut Connection, expected: &[&str]) {
    eventually("the indexes", || {
        Some(names(node)).filter(|found| found != expected).map_or(Ok(()), |found| Err(format!("{found:?}")))
    });
}

/// Compares an index with one that is created from these words.
#[track_caller]
fn assert_defined(node: &mut Connection, name: &str, definition: &str) {
    assert!(!node.ask(&format!("FT.CREATE twin {definition}")).is_error());
    let [found, expected] = [name, "twin"].map(|name| node.ask(&format!("FT.INFO {name}")));
    node.ask("FT.DROPINDEX twin");
    // The last two figures say how far the node has got with the tables.
    let same = 2..expected.items().len() - 4;
    assert_eq!(found.items().get(same.clone()), Some(&expected.items()[same]), "{name}");
}

fn run(node: &mut Connection, requests: &str) {
    let replies = node.ask_all(&several(requests));
    assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
}

#[test]
fn a_live_import_creates_the_indexes_and_the_comparison_covers_them() {
    let cluster = one_node();
    let address = cluster.address(1);
    let node = &mut connect(&cluster, 1);
    let redis = Mock::start([("teas", teas()), ("notes", notes())]);
    let from = |more: &[&'static str]| [&["--from", redis.url.as_str()], more].concat();
    let printed = import(&address, &from(&["--dry-run"]), 0, "found 0 keys, 2 search indexes");
    assert!(printed.contains("Redis does not answer FT.ALIASLIST") && names(node).is_empty(), "{printed}");
    redis.change(|state| state.aliases = Some([("drinks", "teas"), ("memos", "notes")].into()));

    let spool = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    Importer::start(&address, &["--from", &redis.url, "--spool", &spool.path().display().to_string()])
        .await_text("following");
    assert_defined(node, "teas", TEAS);
    assert_defined(node, "notes", NOTES);
    assert_eq!(aliases(node, "teas"), ["drinks"]);
    import(&address, &from(&["--compare"]), 0, "both sides are equal");

    run(node, "FT.DROPINDEX teas; FT.DROPINDEX notes; FT.CREATE notes SCHEMA t TAG; FT.CREATE own SCHEMA t TAG");
    run(node, "FT.ALIASADD memos own; FT.ALIASADD mine notes");
    let printed = import(&address, &from(&["--compare"]), 1, "6 search indexes and aliases differ");
    assert!(printed.contains("the alias \"memos\" has another index"), "{printed}");
    for line in ["\"teas\" is only in Redis", "\"notes\" has another definition", "\"own\" is only in the cluster"] {
        assert!(printed.contains(line), "{printed}");
    }
    import(&address, &from(&["--cut-over"]), 0, "the cutover is complete");
    import(&address, &from(&["--compare"]), 0, "both sides are equal");
    assert_eq!(names(node), ["notes", "teas"]);
    assert_eq!(aliases(node, "notes"), ["memos"]);
}

#[test]
fn an_index_that_differs_only_for_a_moment_is_no_difference() {
    let cluster = one_node();
    let redis = Mock::start([("teas", teas())]);
    redis.change(|state| state.drops_described = true);

    import(&cluster.address(1), &["--from", &redis.url, "--compare"], 0, "both sides are equal");
    redis.change(|state| assert!(state.indexes.is_empty(), "the comparison has not seen the index"));
}

#[test]
fn the_stream_creates_alters_and_drops_indexes_and_aliases() {
    let cluster = one_node();
    let node = &mut connect(&cluster, 1);
    // `FT._LIST` is ahead of the snapshot: it has the last definition of `teas`, and lacks `gone`.
    let redis = Mock::start([("teas", teas())]);
    let stream = format!(
        "_FT._DROPINDEXIFX gone _FORCEKEEPDOCS; FT._CREATEIFNX teas PREFIX 1 a SCHEMA t TAG; HSET a t x; HSET b t x; \
         HSET c t x; FT._DROPINDEXIFX teas DD; _FT._CREATEIFNX kept PREFIX 1 b SCHEMA t TAG; SELECT 3; SET k v; \
         _FT._DROPINDEXIFX kept _FORCEKEEPDOCS; SELECT 0; _FT._CREATEIFNX teas {TEAS}; \
         _FT._CREATEIFNX all SCHEMA t TAG SORTABLE; HSET d t x; FT._ALIASADDIFNX old teas; FT._ALIASADDIFNX any teas; \
         FT.ALIASUPDATE any all; FT._ALIASDELIFX old; FT._ALTERIFNX any SCHEMA ADD t AS u TEXT; \
         FT._ALTERIFNX teas SCHEMA ADD at GEO; FT._ALTERIFNX gone SCHEMA ADD t TAG; FT._ALIASADDIFNX lost gone"
    );
    redis.change(|state| state.stream = aof_of(&several(&stream)));
    Importer::start(&cluster.address(1), &["--from", &redis.url]).await_text("lag 0 bytes");
    assert_eq!(names(node), ["all", "teas"]);
    assert_defined(node, "teas", TEAS);
    assert_eq!([aliases(node, "all"), aliases(node, "teas")], [&["any"][..], &[]]);
    let found = node.ask("FT.SEARCH any @u:x NOCONTENT");
    assert_eq!(found.items().iter().filter_map(Reply::text).collect::<Vec<_>>(), ["b", "c", "d"]);

    // At that time, `any` may have been the name of an index that `FT._LIST` no longer had.
    let drops = "FT._DROPIFX any; FT._DROPINDEXIFX all; _FT._ALTERIFNX teas SCHEMA ADD s GEOSHAPE";
    redis.change(|state| state.stream.extend(aof_of(&several(drops))));
    import(&cluster.address(1), &["--from", &redis.url], 1, "'GEOSHAPE' is not supported");
    assert_eq!(node.ask("DBSIZE").integer(), Some(3));
    Importer::start(&cluster.address(1), &["--from", &redis.url, "--skip-unsupported"]).await_text("lag 0 bytes");
    assert_eq!(names(node), ["teas"]);
}

#[test]
fn an_index_that_does_not_fit_is_named_before_anything_is_written() {
    let cluster = one_node();
    let address = cluster.address(1);
    let node = &mut connect(&cluster, 1);
    let unfit = [
        ("filter", with_field("GEO", &[], &["filter", "@age>3"]), "FILTER"),
        ("chinese", with_field("GEO", &[], &["default_language", "chinese"]), "chinese"),
        ("offsets", with_field("GEO", &["NOOFFSETS"], &[]), "NOOFFSETS"),
        ("shape", with_field("GEOSHAPE coord_system FLAT", &[], &[]), "the GEOSHAPE field \"f\""),
        ("svs", with_field("VECTOR algorithm SVS-VAMANA dim 2 graph_max_degree 32", &[], &[]), "SVS-VAMANA"),
        ("old", with_field("VECTOR", &[], &[]), "does not show the parameters"),
        ("odd", json!(["index_name", "odd"]), "unknown form"),
        ("synonyms", with_field("TEXT WEIGHT 1", &[], &[]), "the synonyms of"),
    ];
    let redis = Mock::start(unfit.iter().map(|(name, info, _)| (*name, info.clone())).chain([("teas", teas())]));
    run(node, "SET k v");
    for more in [&["--flush"][..], &["--flush", "--scan"], &["--dry-run"]] {
        let printed = import(&address, &[&["--from", redis.url.as_str()], more].concat(), 1, "nothing was written");
        for (name, _, cause) in &unfit {
            let is_named = |line: &str| line.contains(&format!("index \"{name}\"")) && line.contains(cause);
            assert!(printed.lines().any(is_named), "{name}: {printed}");
        }
    }
    assert_eq!(node.ask("DBSIZE").integer(), Some(1));
    Importer::start(&address, &["--from", &redis.url, "--flush", "--skip-unsupported"]).await_text("following");
    assert_eq!(names(node), ["synonyms", "teas"]);
    import(&address, &["--from", &redis.url, "--cut-over"], 0, "the cutover is complete");

    redis.change(|state| state.refuses_list = true);
    import(&address, &["--from", &redis.url, "--flush"], 1, "a user who may run FT._LIST");
}

#[test]
fn a_file_has_indexes_only_as_commands() {
    let cluster = one_node();
    let address = cluster.address(1);
    let commands = |requests: &str| [snapshot(0), aof_of(&several(requests))];
    import_bytes(&address, &[snapshot(1)], 1, "the search indexes of the snapshot");
    import_bytes(&address, &commands("FT._CREATEIFNX i TEMPORARY 9 SCHEMA t TAG"), 1, "TEMPORARY");
    import_bytes(&address, &commands(&format!("FT._CREATEIFNX notes {NOTES}")), 0, "imported");
    assert_defined(&mut connect(&cluster, 1), "notes", NOTES);
}

#[test]
fn a_scan_follows_the_names_and_copies_the_indexes_again_at_the_cutover() {
    let cluster = one_node();
    let node = &mut connect(&cluster, 1);
    let redis = Mock::start([("teas", teas())]);
    let mut importer = Importer::start(&cluster.address(1), &["--from", &redis.url, "--scan"]);
    importer.await_text("following");
    assert_eq!(names(node), ["teas"]);
    for name in ["mates", "notes"] {
        redis.change(|state| state.indexes = [(name, teas())].into());
        await_names(node, &[name]);
    }
    drop(importer);
    redis.change(|state| state.indexes = [("notes", notes())].into());
    import(&cluster.address(1), &["--from", &redis.url, "--scan", "--cut-over"], 0, "the cutover is complete");
    assert_eq!(names(node), ["notes"]);
    assert_defined(node, "notes", NOTES);
}

#[test]
fn shards_follow_the_indexes_of_an_unsharded_kv() {
    let source = one_node();
    let old = &mut connect(&source, 1);
    // The keys are on different shards.
    run(old, &format!("FT.CREATE teas {TEAS}; HSET a t x; HSET b t x"));
    let newer = "FT.CREATE texts LANGUAGE german SCHEMA t TEXT; FT.ALTER texts SCHEMA ADD weight NUMERIC";
    run(old, &format!("{newer}; FT.ALIASADD alias texts"));
    let shards = Sharded::start(&[1, 1]);
    let new = &mut Connection::open(&shards.address(1, 0)).expect("it listens");
    // A shard learns the levels of the others from their reports.
    for shard in 0..2 {
        shards.expect_soon(shard, 0, "FT.ALIASDEL alias", "Alias does not exist");
    }
    let url = format!("redis://{}", source.address(1));
    let mut importer = Importer::start(&shards.address(0, 0), &["--from", &url]);
    importer.await_text("following");
    await_names(new, &["teas", "texts"]);
    run(old, "FT.DROPINDEX teas; FT.CREATE all SCHEMA t TAG");
    await_names(new, &["all", "texts"]);
    eventually("both documents", || match new.ask("FT.SEARCH all @t:{x} LIMIT 0 0") {
        reply if reply.items().first().and_then(Reply::integer) == Some(2) => Ok(()),
        reply => Err(format!("{reply:?}")),
    });
    import(&shards.address(0, 0), &["--from", &url, "--compare"], 0, "both sides are equal");
    assert_eq!(aliases(new, "texts"), ["alias"]);
}

/// Runs `kv-node`, and returns its JSON.
fn report(arguments: &[&str]) -> Value {
    let output = run_kv_node(&[arguments, &["--json"]].concat());
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn restore(file: &str, cluster: &Cluster, prefix: &str) -> Value {
    report(&["restore", file, "--into", &cluster.address(1), "--replace", "--prefix", prefix])["indexes"].take()
}

#[test]
fn a_restore_creates_the_absent_indexes_that_cover_its_keys() {
    let cluster = one_node();
    let node = &mut connect(&cluster, 1);
    run(node, &format!("FT.CREATE teas {TEAS}; FT.CREATE notes {NOTES}; FT.CREATE cups PREFIX 1 cup: SCHEMA t TAG"));
    run(node, "HSET tea:1 name mint; FT.ALIASADD drinks teas; FT.ALIASADD moved teas");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let file = dir.path().join("backup").display().to_string();
    report(&["backup", "--addr", &cluster.address(1), "--to", &file]);

    run(node, "FLUSHALL; FT.CREATE notes SCHEMA newer TAG; FT.ALIASADD moved notes");
    assert_eq!(restore(&file, &cluster, "tea:1"), json!({ "restored": 1, "kept": 1 }));
    assert_eq!(names(node), ["notes", "teas"]);
    assert_defined(node, "teas", TEAS);
    assert_defined(node, "notes", "SCHEMA newer TAG");
    assert_eq!(node.ask("FT.SEARCH drinks mint NOCONTENT").items()[1].text().as_deref(), Some("tea:1"));
    assert_eq!(aliases(node, "notes"), ["moved"]);
    assert_eq!(restore(&file, &cluster, ""), json!({ "restored": 1, "kept": 2 }));
    assert_eq!(names(node), ["cups", "notes", "teas"]);
}
