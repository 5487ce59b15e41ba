//! Which documents a query finds.

use super::Bench;

fn texts() -> Bench {
    Bench::new(
        "SCHEMA title TEXT body TEXT NOSTEM note TEXT INDEXEMPTY INDEXMISSING",
        &[
            "a title 'The Running Dogs' body 'quick brown fox' note ''",
            "b title 'a dog runs' body 'running, and jumping-fox' note x",
            r"c title 'ÉCOLE of brown-quick foxes' body 'e\-mail'",
        ],
    )
}

#[test]
fn words_are_folded_stemmed_and_split_at_punctuation() {
    let cases = [
        ("RUN", "a b"),
        ("@body:run", ""),
        ("@body:running", "b"),
        ("fox", "a b c"),
        ("\"fox\"", "a b"),
        ("école", "c"),
        (r"e\-mail", "c"),
        ("mail", ""),
        ("the", ""),
        ("the dog of", "a b"),
        ("@title|body:jumping", "b"),
        ("", ""),
        ("*", "a b c"),
    ];
    texts().check("DIALECT 2", &cases);
    texts().check("DIALECT 1", &cases);
    texts().check("VERBATIM", &[("run", ""), ("runs", "b")]);
    texts().check("INFIELDS 1 title", &[("fox", "c")]);
    texts().check("INKEYS 2 b z", &[("fox", "b")]);
}

#[test]
fn documents_are_stemmed_in_the_language_of_their_index() {
    for (language, word, other_form) in [
        ("German", "Ärzten", "arzt"),
        ("german", "Kindern", "Kinder"),
        ("french", "chevaux", "cheval"),
        ("SPANISH", "canciones", "canción"),
        ("russian", "Книгами", "книги"),
        ("arabic", "الكتاب", "كتاب"),
    ] {
        let mut bench = Bench::new(&format!("LANGUAGE {language} SCHEMA t TEXT"), &[&format!("listed t {word}")]);
        bench.put(&format!("changed t {word}"));
        bench.check("", &[(other_form, "changed listed")]);
        assert!(bench.search(&format!("{other_form} HIGHLIGHT")).contains(&format!("<b>{word}</b>")), "{word}");
    }

    let english = Bench::new("SCHEMA t TEXT", &["k t kind"]);
    english.check("", &[("kindern", "")]);
    english.check("LANGUAGE german", &[("kindern", "k")]);
    english.check("LANGUAGE greek", &[("αντιθετε", "ERR the language 'greek' is not supported")]);
}

#[test]
fn patterns_find_parts_of_words() {
    let cases = [("jum*", "b"), ("*ing", "a b"), ("*ow*", "a c"), ("w'?ox*s'", "c"), ("%brwn%", "a c"), ("%brn%", "")];
    texts().check("DIALECT 2", &cases);
    texts().check("DIALECT 1", &cases);
    texts().check("DIALECT 2", &[("%%brn%%", "a c"), ("%%brn%", "ERR Syntax error")]);
}

#[test]
fn phrases_and_slop_follow_positions() {
    let cases = [
        ("\"quick brown\"", "a"),
        ("\"running and jumping\"", "b"),
        ("\"quick quick\"", ""),
        ("(quick brown)=>{$slop:0}", "a c"),
        ("(quick brown)=>{$inorder:true}", "a"),
        ("@body:(quick fox)=>{$slop:0}", ""),
        ("@body:(quick fox) => { $slop: 1; $inorder: true; }", "a"),
    ];
    texts().check("DIALECT 2", &cases);
    texts().check("SLOP 0 INORDER", &[("brown (quick|jumping)", "c")]);
    let values = Bench::new("ON JSON SCHEMA $.t AS t TEXT", &[r#"a {"t":["red","car"]}"#, r#"b {"t":"red car"}"#]);
    values.check("", &[("red car", "a b"), ("\"red car\"", "b")]);
}

#[test]
fn the_dialects_group_operators_differently() {
    let queries = ["@title:dog quick", "-jumping dog", "dog (quick)|école", "école ~dog"];
    for (dialect, found) in [("DIALECT 1", ["", "a c", "a", "c"]), ("DIALECT 2", ["a", "a", "a c", "c"])] {
        texts().check(dialect, &Vec::from_iter(queries.into_iter().zip(found)));
    }
    texts().check("DIALECT 1", &[("@other:dog", ""), ("@title:[1 2]", "")]);
    texts().check("DIALECT 2", &[("@other:dog", "ERR Unknown field"), ("@title:[1 2]", "ERR Expected a NUMERIC")]);
}

#[test]
fn empty_and_missing_fields_are_found_if_the_schema_says_so() {
    let cases = [
        ("@note:''", "a"),
        ("ismissing(@note)", "c"),
        ("-ismissing(@note)", "a b"),
        ("@title:\"\"", "ERR Use `INDEXEMPTY`"),
        ("ismissing(@title)", "ERR 'ismissing' requires"),
    ];
    texts().check("DIALECT 2", &cases);
}

#[test]
fn a_parameter_is_never_parsed_as_a_query() {
    let bench = Bench::new("SCHEMA t TEXT g TAG SEPARATOR ;", &["a t dog g 'x|y}'", "b t cat g x", "c t do g 'x*'"]);
    for text in ["dog|cat", "*", "do*", "-dog", "dog) | (cat"] {
        bench.check(&format!("PARAMS 2 p '{text}' DIALECT 2"), &[("$p", ""), ("@t:($p)", "")]);
    }
    for (text, found) in [("x|y}", "a"), ("x*", "c"), ("*", ""), ("X", "b")] {
        bench.check(&format!("PARAMS 2 p '{text}' DIALECT 2"), &[("@g:{$p}", found)]);
    }
    bench.check("PARAMS 2 p Will DIALECT 2", &[("@t:$p dog", ""), ("@t:will dog", "a")]);
    bench.check("PARAMS 2 p Do DIALECT 2", &[("$p*", "a c"), ("$q", "ERR No such parameter `q`")]);
}

#[test]
fn a_parameter_may_have_the_escapes_of_a_query() {
    let bench = Bench::new("SCHEMA t TEXT g TAG", &[r"a t 'x\-y' g x-y", r"b g 'x\-y'", r"c g 'x\y'"]);
    for (text, found) in [("x-y", "a"), (r"x\-y", "a"), (r"x\\-y", "b"), (r"x\y", "c"), (r"x\\y", "c")] {
        bench.check(&format!("PARAMS 2 p '{text}' DIALECT 2"), &[("@g:{$p}", found)]);
    }
    bench.check(r"PARAMS 2 p 'x\-y' DIALECT 2", &[("@t:$p", "a"), ("@g:{$p*}", "a")]);
}

#[test]
fn tags_are_split_trimmed_and_compared_as_a_whole() {
    let bench = Bench::new(
        "SCHEMA g TAG c TAG CASESENSITIVE e TAG INDEXEMPTY",
        &["a g ' New York ,a-b' c Up e 'x,'", "b g york c up e x"],
    );
    let cases = [
        ("@g:{new york}", "a"),
        (r"@g:{ New\ York | none }", "a"),
        ("@g:{york}", "b"),
        (r"@g:{a\-b}", "a"),
        ("@g:{\"a-b\"}", "a"),
        ("@g:{*york}", "a b"),
        ("@g:{new*}", "a"),
        ("@g:{w'y?rk'}", "b"),
        ("@c:{Up}", "a"),
        ("@e:{\"\"}", "a"),
        ("@g:{\"\"}", "ERR Use `INDEXEMPTY`"),
        ("@g:{}", "ERR Syntax error"),
        ("@g:{a", "ERR Syntax error"),
    ];
    bench.check("DIALECT 2", &cases);
    let json = Bench::new("ON JSON SCHEMA $.g AS g TAG", &[r#"a {"g":"x,y"}"#, r#"b {"g":["x",null,true]}"#]);
    json.check("", &[("@g:{x}", "b"), (r"@g:{x\,y}", "a"), ("@g:{true}", "b")]);
}

#[test]
fn numbers_and_positions_are_found_in_ranges_and_circles() {
    let bench = Bench::new("SCHEMA n NUMERIC p GEO", &["a n -1 p 2.35,48.86", "b n 2.5 p '-0.13, 51.51'", "c other 1"]);
    let cases = [
        ("@n:[-inf +inf]", "a b"),
        ("@n:[(-1 $x]", "b"),
        ("@n:[-$x (2.5]", "a"),
        ("@n:[2.5]", "b"),
        ("@n>=2.5", "b"),
        ("@n < 2.5", "a"),
        ("@n!=$x", "a c"),
        ("@n:[x 1]", "ERR Expected a number"),
        ("@p:[2.35 48.86 340 km]", "a"),
        ("@p:[2.35 48.86 215 MI]", "a b"),
        ("@p:[2.35 99 1 km]", "ERR Invalid GeoFilter"),
    ];
    bench.check("PARAMS 2 x 2.5 DIALECT 2", &cases);
    bench.check("FILTER n (-1 inf GEOFILTER p 0 50 900 km", &[("*", "b")]);
}

#[test]
fn only_fitting_keys_of_the_type_and_prefixes_are_documents() {
    let documents = ["p:1 n 1", "p:q:2 n 2", "p:3 n three", r#"p:4 {"n":4}"#, "r:5 n 5", "s:6 n 6"];
    let bench = Bench::new("PREFIX 3 r: p:q: p: SCHEMA n NUMERIC", &documents);
    bench.check("", &[("*", "p:1 p:q:2 r:5"), ("-@n:[1 2]", "r:5")]);
    assert!(bench.index().keys().unwrap().iter().map(|(key, _)| *key).eq([&b"p:1"[..], b"p:q:2", b"r:5"]));
}
