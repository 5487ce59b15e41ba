//! The order and the content of the replies of `FT.SEARCH` and `FT.INFO`.

use kv_node_resp::Protocol;

use super::{Bench, shown, words};
use crate::Definition;
use crate::Searchable as _;

#[test]
fn pages_are_sorted_and_ties_break_by_key() {
    let documents = ["d n 10 t b", "c n 9 t C", "b n 9 t a", "a t D"];
    let bench = Bench::new("SCHEMA n NUMERIC t TEXT SORTABLE t AS raw TEXT", &documents);
    assert_eq!(bench.search("* NOCONTENT"), "[4 a b c d]");
    assert_eq!(bench.search("* SORTBY n RETURN 0"), "[4 b c d a]");
    assert_eq!(bench.search("* SORTBY n DESC NOCONTENT"), "[4 d b c a]");
    assert_eq!(bench.search("* SORTBY t LIMIT 1 2 RETURN 4 t AS u none"), "[4 d {u=b} c {u=C}]");
    assert_eq!(bench.search("* SORTBY raw LIMIT 0 1"), "[4 c {raw=C n=9 t=C}]");
    assert_eq!(bench.search("* LIMIT 0 0"), "[4]");
    assert_eq!(bench.search("* SORTBY x"), "ERR Property `x` not loaded nor in schema");

    let many: Vec<String> = (0..500).map(|at| format!("k{at:03} n {}", at * 7 % 100)).collect();
    let bench = Bench::new("SCHEMA n NUMERIC", &many.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(bench.search("* SORTBY n DESC LIMIT 3 3 NOCONTENT"), "[500 k357 k457 k014]");
}

#[test]
fn sort_keys_have_the_marks_of_redis() {
    let bench = Bench::new("SCHEMA n NUMERIC t TEXT SORTABLE", &["a n 12345678.123456789 t Tea", "b n 1e30", "c t x"]);
    let numbers = "[3 a 1 #12345678.12345679 b 1 #1e+30 c 1 nil]";
    assert_eq!(bench.search("* SORTBY n WITHSORTKEYS WITHSCORES NOCONTENT"), numbers);
    assert_eq!(bench.search("* SORTBY t WITHSORTKEYS RETURN 1 t LIMIT 0 1"), "[3 a $tea {t=Tea}]");
    assert_eq!(bench.search("* SORTBY n DESC WITHSORTKEYS LIMIT 0 1"), "[3 b $1e30 {n=1e30}]");
    assert_eq!(bench.search("x WITHSORTKEYS NOCONTENT"), "[1 c nil]");
    let reply = shown(bench.index().search(&words("x SORTBY t WITHSORTKEYS NOCONTENT"), Protocol::Resp3));
    assert!(reply.contains("{id=c sortkey=$x values=[]}"), "{reply}");
}

#[test]
fn the_tags_of_a_field_are_those_that_a_query_finds() {
    let schema = "SCHEMA g TAG g AS c TAG CASESENSITIVE INDEXEMPTY g AS x TAG NOINDEX n NUMERIC";
    let mut bench = Bench::new(schema, &["a g 'B, a,'", "b g gone", "c g unfit n x"]);
    bench.put("b g b,new");
    for (field, expected) in [
        ("g", "[a b new]"),
        ("c", "[ B a b new]"),
        ("x", "[]"),
        ("n", "ERR Not a tag field"),
        ("o", "ERR No such field"),
    ] {
        assert_eq!(shown(bench.index().tag_values(&words(field))), expected);
    }
}

#[test]
fn added_fields_count_at_once_and_change_no_other_field() {
    let mut bench = Bench::new("SCHEMA t TEXT", &["a t cats weight 3", "b t cats weight heavy", "c u cats"]);
    bench.alter("schema add u TEXT NOSUFFIXTRIE");
    assert_eq!(bench.definition().words(), words("SCHEMA t TEXT u TEXT"));
    bench.check("", &[("cat", "a b c")]);

    bench.alter("SCHEMA ADD weight NUMERIC");
    bench.check("", &[("cat", "a c"), ("@weight:[3 3]", "a")]);
    bench.catch_up();
    assert_eq!((bench.figure("hash_indexing_failures"), bench.figure("docs_outside_tables")), (1, 0));

    for (line, error) in [
        ("SCHEMA ADD t TAG", "Duplicate field in schema - t"),
        ("SCHEMA ADD SORTABLE", "Invalid field type for field `SORTABLE`"),
        ("SCHEMA ADD", "Fields arguments are missing"),
        ("SCHEMA DEL t", "Unknown action passed to ALTER SCHEMA"),
        ("SKIPINITIALSCAN SCHEMA ADD v TAG", "the option 'SKIPINITIALSCAN' is not supported"),
        ("MEMORYFORMULA 3", "Bad arguments for MEMORYFORMULA: expected 1 or 2"),
    ] {
        assert_eq!(bench.definition().altered(&words(line)).unwrap_err().to_string(), format!("ERR {error}"));
    }
}

#[test]
fn scores_are_those_of_bm25() {
    let scores = |bench: &Bench, query: &str| {
        let reply = bench.search(&format!("'{query}' WITHSCORES NOCONTENT DIALECT 2"));
        let rounded = |word: &str| word.parse::<f64>().map_or(word.to_owned(), |score| format!("{score:.3}"));
        reply.trim_end_matches(']').split(' ').skip(1).map(rounded).collect::<Vec<_>>().join(" ")
    };
    // ln(1.2) for the word that both have, and ln(2) for the other.
    let bench = Bench::new("SCHEMA t TEXT", &["a t 'foo baz'", "b t 'foo bar'"]);
    assert_eq!(scores(&bench, "foo ~bar"), "b 0.875 a 0.182");
    assert_eq!(scores(&bench, "bar | baz=>{$weight:2}"), "a 1.386 b 0.693");
    // The lengths are 4 and 2, and the frequencies 3 and 1.
    let bench = Bench::new("SCHEMA t TEXT WEIGHT 3 u TEXT", &["a t foo u bar", "b u 'foo bar'"]);
    assert_eq!(scores(&bench, "foo"), "a 0.267 b 0.211");
}

#[test]
fn the_nearest_vectors_are_exact_for_each_metric() {
    let documents =
        [r#"a {"v":[1,0],"g":"x"}"#, r#"b {"v":[3,4],"g":"y"}"#, r#"c {"v":[0,2],"g":"y"}"#, r#"d {"v":[1]}"#];
    let bench = |metric: &str| {
        let schema =
            format!("ON JSON SCHEMA $.g AS g TAG $.v AS v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC {metric}");
        Bench::new(&schema, &documents)
    };
    let ask = |metric, query: &str| {
        bench(metric).search(&format!(r#"'{query}' RETURN 1 d PARAMS 4 k 2 q "\x00\x01" DIALECT 2"#))
    };
    assert_eq!(ask("L2", "*=>[KNN $k @v $q AS d]"), "[2 c {d=1} a {d=2}]");
    assert_eq!(ask("IP", "*=>[KNN 9 @v $q EF_RUNTIME 1]=>{$YIELD_DISTANCE_AS: d}"), "[3 b {d=-3} c {d=-1} a {d=1}]");
    assert_eq!(ask("COSINE", "(@g:{y})=>[KNN 9 @v $q AS d]"), "[2 c {d=0} b {d=0.20000000298}]");
    assert_eq!(ask("L2", "(@g:{x})=>[KNN 1 @v $q AS d]"), "[1 a {d=2}]");
    assert_eq!(ask("COSINE", "@v:[VECTOR_RANGE 0.2 $q]"), "[2 b {} c {}]");
    assert_eq!(ask("L2", "@g:{y} | @v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:d}"), "[2 b {} c {d=1}]");
    assert!(ask("L2", "*=>[KNN 1 @v $k]").contains("blob size (1) does not match index's expected size (2)"));
}

#[test]
fn json_is_returned_whole_or_by_path() {
    let bench =
        Bench::new("ON JSON SCHEMA $.n AS n NUMERIC", &[r#"a {"n":1735689600.123456,"o":{"s":"x"},"l":[7,8]}"#]);
    assert_eq!(
        bench.search("* RETURN 7 n $.o $.o.s AS s $.l[*] l"),
        r#"[1 a {n=1735689600.123456 $.o={"s":"x"} s=x $.l[*]=7}]"#
    );
    assert_eq!(bench.search("*"), r#"[1 a {$={"n":1735689600.123456,"o":{"s":"x"},"l":[7,8]}}]"#);
    assert_eq!(
        shown(bench.index().search(&words("* WITHSCORES RETURN 1 $.l"), Protocol::Resp3)),
        "{attributes=[] format=STRING results=[{id=a score=1 extra_attributes={$.l=[7,8]} values=[]}] total_results=1 \
         warning=[]}"
    );
}

#[test]
fn info_has_the_schema_and_names_a_document_that_does_not_fit() {
    let schema = "PREFIX 1 k STOPWORDS 0 SCHEMA t AS u text nostem weight 2 sortable n NUMERIC \
                  v VECTOR HNSW 8 DIM 2 M 4 TYPE float16 DISTANCE_METRIC ip";
    let bench = Bench::new(schema, &["k1 n 1", "k2 n x"]);
    assert_eq!(
        shown(bench.index().info(Protocol::Resp2)),
        "{index_name=i index_options=[] index_definition={key_type=HASH prefixes=[k] default_score=1} attributes=[\
         [identifier t attribute u type TEXT WEIGHT 2 SORTABLE NOSTEM] [identifier n attribute n type NUMERIC] \
         [identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT16 dim 2 distance_metric IP M 4 \
         ef_construction 200]] num_docs=1 max_doc_id=0 num_terms=0 num_records=0 inverted_sz_mb=0 \
         vector_index_sz_mb=0 total_inverted_index_blocks=0 offset_vectors_sz_mb=0 doc_table_size_mb=0 \
         sortable_values_size_mb=0 key_table_size_mb=0 records_per_doc_avg=0 bytes_per_record_avg=0 \
         offsets_per_term_avg=0 offset_bits_per_record_avg=0 hash_indexing_failures=1 indexing=0 percent_indexed=1 \
         gc_stats={} cursor_stats={} stopwords_list=[] \
         Index Errors={indexing failures=1 last indexing error=the value of 'n' is no valid NUMERIC \
         last indexing error key=k2} \
         memory_formula=1 memory_reserved=10912 memory_used=10604 docs_outside_tables=0}"
    );
    assert!(shown(bench.index().info(Protocol::Resp3)).contains("type=TEXT WEIGHT=2 flags=[SORTABLE NOSTEM]}"));
}

#[test]
fn a_field_may_have_the_name_of_an_option_that_came_later() {
    for schema in ["SCHEMA t TEXT nosuffixtrie TAG", "SCHEMA t TEXT nosuffixtrie AS u TAG"] {
        assert_eq!(Definition::parse(b"i", &words(schema)).unwrap().words(), words(schema));
    }

    let with_option = Definition::parse(b"i", &words("SCHEMA t TEXT NOSUFFIXTRIE tag TAG")).unwrap();
    assert_eq!(with_option.words(), words("SCHEMA t TEXT tag TAG"));
}

#[test]
fn options_of_valkey_are_stored_in_words_that_every_release_reads() {
    let schema =
        "withoffsets PREFIX 1 k MINSTEMSIZE 4 NOSTOPWORDS SCHEMA t TEXT NOSUFFIXTRIE NOSTEM u TEXT NOSUFFIXTRIE";
    let bench = Bench::new(schema, &["k t the"]);
    assert_eq!(bench.definition().words(), words("PREFIX 1 k STOPWORDS 0 SCHEMA t TEXT NOSTEM u TEXT"));
    assert_eq!(bench.search("the NOCONTENT SOMESHARDS inconsistent"), "[1 k]");
    assert_eq!(bench.aggregate("the ALLSHARDS CONSISTENT LOAD 1 t"), "[1 {t=the}]");

    let error = Definition::parse(b"i", &words("MINSTEMSIZE 6 SCHEMA t TEXT")).unwrap_err();
    assert_eq!(error.to_string(), "ERR Bad arguments for MINSTEMSIZE: only 4 is supported");
}

#[test]
fn an_option_that_is_not_supported_is_named() {
    for (schema, named) in [
        ("FILTER @n>1 SCHEMA n NUMERIC", "FILTER"),
        ("skipinitialscan SCHEMA n NUMERIC", "skipinitialscan"),
        ("LANGUAGE chinese SCHEMA t TEXT", "chinese"),
        ("SCHEMA t TEXT PHONETIC dm:en", "PHONETIC"),
        ("SCHEMA s GEOSHAPE", "GEOSHAPE"),
        ("SCHEMA v VECTOR SVS-VAMANA 0", "SVS-VAMANA"),
    ] {
        let error = Definition::parse(b"i", &words(schema)).unwrap_err().to_string();
        assert!(error.ends_with(&format!("'{named}' is not supported")), "{error}");
    }
    let bench = Bench::new("SCHEMA t TEXT", &[]);
    assert_eq!(bench.search("x SCORER TFIDF SORTBY t"), "[0]", "no result depends on the scorer");
    for (options, named) in [("WITHPAYLOADS", "WITHPAYLOADS"), ("SCORER TFIDF", "TFIDF"), ("DIALECT 3", "3")] {
        assert!(bench.search(&format!("x {options}")).ends_with(&format!("'{named}' is not supported")));
    }
}
