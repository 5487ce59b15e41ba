use proptest::prelude::*;

use super::*;

const SHOP: &str = r#"{"books":[{"id":1,"price":8.5,"title":"Moby","tags":["sea"]},{"id":2,"price":12,"title":"Émile"},
    {"id":3,"price":12.0,"title":"Odes","isbn":null,"like":"^O"}],"limit":10,"a.b":{"c d":[0,1,2,3,4]},"$é":true}"#;

/// The matches as JSON texts, or the error.
fn found(document: &str, path: &str) -> String {
    let document = Binary::parse(document.as_bytes()).unwrap();
    match Query::parse(&Bytes::copy_from_slice(path.as_bytes()))
        .map(|query| query.values(document.json(), &mut Budget::for_documents_of(0)))
    {
        Ok(Ok(values)) => values.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(" "),
        Ok(Err(TooMuchWork)) => "too much work".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    for (path, expected) in cases {
        assert_eq!(found(SHOP, path), *expected, "{path}");
    }
}

#[test]
fn names_and_indexes_in_every_spelling() {
    let spellings = ["$.books[1].id", ".books[1].id", "books[-2].id", "$['books'][ 1 ][\"id\"]", "$.books.[1].['id']"];
    check(&spellings.map(|path| (path, "2")));
    check(&[
        ("$é", "true"),
        (r#"$["$\u00e9"]"#, "true"),
        ("['a.b']['c d'][0]", "0"),
        ("$.limit.x", ""),
        ("$.books[3]", ""),
    ]);
    assert_eq!(found(r#"{"a\"\\'":1,"😀":2}"#, r#"$["a\"\\'",'a"\\\'',"\ud83d\ude00"]"#), "1 1 2");
}

#[test]
fn wildcards_unions_and_slices() {
    check(&[("$.books[*].id", "1 2 3"), (".books.*.id", "1 2 3"), ("$.books[2,0,0,9].id", "3 1 1")]);
    let slices = [
        ("[:]", "0 1 2 3 4"),
        ("[1:3]", "1 2"),
        ("[-2:]", "3 4"),
        ("[:-3]", "0 1"),
        ("[-9:9:2]", "0 2 4"),
        ("[3:1]", ""),
    ];
    for (slice, expected) in slices {
        assert_eq!(found("[0,1,2,3,4]", &format!("${slice}")), expected);
    }
}

#[test]
fn recursion_finds_a_value_before_those_in_its_descendants() {
    assert_eq!(found(r#"{"b":{"a":1},"a":{"a":2},"c":[{"a":3}]}"#, "$..a"), r#"{"a":2} 1 2 3"#);
    assert_eq!(found("[[1],2]", "..*"), "[1] 2 1");
    assert_eq!(found("[[1],2]", "$..[0]"), "[1] 1");
}

#[test]
fn filters() {
    let cases = [
        ("@.price<10", "1"),
        ("@.price == 12", "2 3"),
        ("@.price >= $.limit && @.id != 2", "3"),
        ("@.id==1 || @.id==2 && @.price>99", "1"),
        ("(@.id==1 || @.id==2) && @.price>9", "2"),
        ("@.isbn", "3"),
        ("!@.isbn", "1 2"),
        ("@.isbn == null", "3"),
        ("@.isbn != 1", "1 2 3"),
        ("@.isbn != null", "1 2"),
        ("1 != @.none", "1 2 3"),
        ("@.none == @.other", ""),
        ("@.isbn <= null", "3"),
        ("$['$é'] > false", "1 2 3"),
        ("@.tags >= @.tags", ""),
        ("@.title > 'N'", "2 3"),
        ("@.title < 5", ""),
        ("@.tags[?(@ == 'sea')]", "1"),
        ("@.tags == $.books[0].tags", "1"),
        (r#"@.title =~ "(?i)^é\w+$""#, "2"),
        ("@.title =~ @.like", "3"),
        ("@.id =~ '1'", ""),
    ];
    for (filter, expected) in cases {
        assert_eq!(found(SHOP, &format!("$.books[?({filter})].id")), expected, "{filter}");
    }
    check(&[("$..[?@.price<9].id", "1"), ("$.books[*].id[?(@>2)]", "3")]);
    assert_eq!(found("[9007199254740993]", "$[?(@ > 9007199254740992.0)]"), "9007199254740993");
}

#[test]
fn a_mistake_is_named_with_its_position() {
    for (path, position, expected) in [
        ("", 1, "a name or `*`"),
        ("$.a.", 5, "a name or `*`"),
        ("$.a[", 5, "a quoted name, an index, `*` or a filter"),
        ("$['a", 5, "the end of the string"),
        ("$[::0]", 6, "a positive step"),
        ("$.a.length()", 11, "`.` or `[`"),
        ("$[?(@.a in 1)]", 9, "`)` or an operator"),
        ("$[?(@=~'(')]", 11, "a valid regular expression, without look-around or backreferences"),
    ] {
        assert_eq!(
            found("1", path),
            format!("ERR Error occurred on position {position} of the path: expected {expected}")
        );
    }
}

#[test]
fn no_path_takes_ages() {
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    assert_eq!(found(&deep, "$..*..*..*..*..x"), "too much work");
    assert!(found("1", &format!("$[?{}", "(".repeat(100_000))).contains("exceeds a limit"));
    // A matcher that backtracks would try 2^64 ways.
    assert_eq!(found(&format!(r#"["{}b"]"#, "a".repeat(64)), "$[?(@ =~ '^(a+)+$')]"), "");
}

#[test]
fn a_regular_expression_is_charged_its_size_times_that_of_the_text() {
    let long = format!(r#"["{}"]"#, "lorem ipsu".repeat(40_000));
    assert_eq!(found(&long, "$[?(@ =~ '.{900}needle')]"), "too much work");
    assert_eq!(found(&format!("[{long},\".{{900}}needle\"]"), "$[0][?(@ =~ $[1])]"), "too much work");
    // An anchored pattern looks only at the beginning.
    assert_eq!(found(&long, "$[?(@ =~ '^.{900}needle')]"), "");
}

#[test]
fn unicode_classes_can_be_repeated_up_to_a_limit() {
    assert_eq!(found(r#"["ab","Émile_1","a b c"]"#, r"$[?(@ =~ '^\w{3,32}$')]"), r#""Émile_1""#);
    assert!(found("[]", r"$[?(@ =~ '\w{5000}')]").starts_with("ERR the regular expression is too large"));
}

#[test]
fn ignoring_the_case_of_wide_classes_counts_toward_the_size() {
    let path = |flags: &str, class: &str| format!("$[?(@ =~ '(?{flags}:{}){{0}}a')]", class.repeat(81));
    for class in [r"[\S]", r"\p{Any}", r"[a[^b]]", r"[a[:^digit:]]", r"[a-\x{10ffff}]"] {
        assert!(found("[]", &path("i", class)).starts_with("ERR the regular expression is too large"), "{class}");
        assert_eq!(found(r#"["a"]"#, &path("s", class)), r#""a""#, "{class}");
    }

    assert_eq!(found(r#"["a"]"#, &path("i", "[^a-zà-ÿ]")), r#""a""#);
    assert_eq!(found(r#"["É@X.ORG"]"#, r"$[?(@ =~ '(?i)^[\w.]+@[\w.]+org$')]"), r#""É@X.ORG""#);
}

proptest! {
    #[test]
    fn each_match_is_the_value_at_its_path(
        path in r#"\$?(\.a|\.b|\.\.|\*|\[|\]|\[\*\]|\[-?[0-3]\]|\[-?[0-3]?:\]|,|'a'|\[\?@|==|=~|&&|1|\(|\)|\\u|é){0,8}"#
    ) {
        exercise(path.as_bytes());
    }
}
