//! The texts that `HIGHLIGHT` and `SUMMARIZE` return.

use super::Bench;

fn dogs() -> Bench {
    let document = r"k t 'The Running dogs, and a brown-fox\-cub runs.' u 'Dog days' g dog o dog";
    Bench::new("SCHEMA t TEXT u AS title TEXT NOSTEM g TAG", &[document])
}

#[test]
fn the_words_that_have_matched_are_marked_in_their_fields() {
    let bench = dogs();
    assert_eq!(
        bench.search("dog HIGHLIGHT"),
        r"[1 k {t=The Running <b>dogs</b>, and a brown-fox\-cub runs. u=<b>Dog</b> days g=dog o=dog}]"
    );

    for (query, t, title) in [
        ("run (day|days)", r"The [Running] dogs, and a brown-fox\-cub [runs].", "Dog [days]"),
        ("@title:dog", r"The Running dogs, and a brown-fox\-cub runs.", "[Dog] days"),
        (r"fox\-cub -cat ~%dais% *n*", r"The [Running] dogs, and a [brown]-[fox\-cub] [runs].", "Dog [days]"),
        ("(brown cat) | -(-runs) | da*", r"The Running dogs, and a brown-fox\-cub runs.", "Dog [days]"),
        ("*", r"The Running dogs, and a brown-fox\-cub runs.", "Dog days"),
    ] {
        let reply = bench.search(&format!("'{query}' HIGHLIGHT TAGS [ ] RETURN 4 t AS x title DIALECT 2"));
        assert_eq!(reply, format!("[1 k {{x={t} title={title}}}]"), "{query}");
    }

    assert_eq!(bench.search("dog HIGHLIGHT FIELDS 2 t g RETURN 2 u g"), "[1 k {u=Dog days g=dog}]");
    assert_eq!(bench.search("dog HIGHLIGHT NOCONTENT"), "[1 k]");
    assert_eq!(bench.search("dog SUMMARIZE FIELDS 1 o"), "ERR No such property `o`");
    assert_eq!(bench.search("dog HIGHLIGHT TAGS ["), "ERR Bad arguments for TAGS: an argument is missing");
}

#[test]
fn a_tag_stays_whole_although_a_text_has_the_same_source() {
    let bench = Bench::new("SCHEMA g TAG g AS h TEXT", &["k g dog"]);
    assert_eq!(bench.search("dog HIGHLIGHT RETURN 2 g h"), "[1 k {g=dog h=<b>dog</b>}]");
}

#[test]
fn json_stays_valid() {
    let bench = Bench::new("ON JSON SCHEMA $.t AS t TEXT $.m AS m TEXT", &[r#"k {"t":"été dog","m":["dog"]}"#]);
    assert_eq!(bench.search("ÉTÉ|dog HIGHLIGHT"), r#"[1 k {$={"t":"été dog","m":["dog"]}}]"#);
    assert_eq!(bench.search("ÉTÉ|dog HIGHLIGHT RETURN 2 $.t m"), r#"[1 k {$.t=<b>été</b> <b>dog</b> m=["dog"]}]"#);
}

#[test]
fn a_summary_has_the_best_fragments_in_the_order_of_the_text() {
    let bench = Bench::new("SCHEMA t TEXT u TEXT", &["k t '1 2 cat 3 4 5 6 cat, bird 7 8 cat cat 9 bird' u 'x y z.'"]);
    for (options, t, u) in [
        ("", "1 2 cat 3 4 5 6 cat, bird 7 8 cat cat 9 bird... ", "x y z."),
        ("LEN 2 FRAGS 1", "6 cat, bird 7... ", "x y"),
        ("LEN 2 SEPARATOR | HIGHLIGHT TAGS < >", "2 <cat> 3|6 <cat>, <bird> 7|8 <cat> <cat> 9|", "x y z."),
        ("LEN 4 FIELDS 1 t", "1 2 cat 3 4... 5 6 cat, bird 7 8 cat... cat 9 bird... ", "x y z."),
        ("LEN 0 FRAGS 2", "cat... cat... ", ""),
        (
            "FRAGS 18446744073709551615 LEN 18446744073709551615 FIELDS 1 u",
            "1 2 cat 3 4 5 6 cat, bird 7 8 cat cat 9 bird",
            "x y z.",
        ),
    ] {
        assert_eq!(bench.search(&format!("cat|bird SUMMARIZE {options}")), format!("[1 k {{t={t} u={u}}}]"));
    }
}

#[test]
fn long_tags_count_against_the_memory_of_a_request() {
    let mut bench = Bench::new("SCHEMA t TEXT", &[&format!("k t {}", "x,".repeat(100))]);
    bench.limits.bytes_max = 64 << 10;
    assert!(bench.search("x HIGHLIGHT").starts_with("[1 k"));
    assert!(bench.search(&format!("x HIGHLIGHT TAGS {} >", "<".repeat(1000))).contains("exceeds the memory limit"));
}
