//! The steps and expressions of `FT.AGGREGATE`.

use super::Bench;

fn sales() -> Bench {
    Bench::new("SCHEMA g TAG n NUMERIC", &["a g x n 3 e one", "b g y n 10", "c g x n 8", "d n 1"])
}

#[test]
fn groups_are_reduced() {
    let reduced = |reduction: &str| sales().aggregate(&format!("* GROUPBY 1 @g REDUCE {reduction} AS r"));
    for (reduction, [x, y, none]) in [
        ("COUNT 0", ["2", "1", "1"]),
        ("count_distinct 1 @g", ["1", "1", "0"]),
        ("SUM 1 @n", ["11", "10", "1"]),
        ("MIN 1 n", ["3", "10", "1"]),
        ("MAX 1 @n", ["8", "10", "1"]),
        ("AVG 1 @n", ["5.5", "10", "1"]),
        ("STDDEV 1 @n", ["3.53553390593", "0", "0"]),
        ("QUANTILE 2 @n 0.5", ["3", "10", "1"]),
        ("TOLIST 1 @n", ["[3 8]", "[10]", "[1]"]),
        ("FIRST_VALUE 4 @n BY @n DESC", ["8", "10", "1"]),
    ] {
        assert_eq!(reduced(reduction), format!("[3 {{g=x r={x}}} {{g=y r={y}}} {{g=nil r={none}}}]"), "{reduction}");
    }
    assert_eq!(sales().aggregate("* GROUPBY 0 REDUCE SUM 1 @n"), "[1 {__generated_aliassumn=22}]");
    assert_eq!(sales().aggregate("* GROUPBY 1 @g SORTBY 1 @n"), "ERR Property `n` not loaded nor in schema");
    assert_eq!(reduced("RANDOM_SAMPLE 2 @n 1"), "ERR the reducer 'RANDOM_SAMPLE' is not supported");
}

#[test]
fn steps_run_in_their_order() {
    let bench = sales();
    assert_eq!(bench.aggregate("* LOAD 4 @__key AS k e LIMIT 0 2"), "[4 {k=a e=one} {k=b}]");
    assert_eq!(bench.aggregate("* APPLY @n*2 AS n FILTER @n>6 SORTBY 2 @n DESC"), "[2 {n=20} {n=16}]");
    assert_eq!(bench.aggregate("* SORTBY 4 @g ASC @n DESC MAX 2"), "[4 {g=x n=8} {g=x n=3}]");
    assert_eq!(bench.aggregate("* SORTBY 2 @n @n MAX 3 LIMIT 0 1"), "[3 {n=1}]");
    assert_eq!(bench.aggregate("* LIMIT 0 1 SORTBY 1 @n"), "[4 {n=1}]");
    assert_eq!(bench.aggregate("* SORTBY 1 @n MAX 2 GROUPBY 0 REDUCE SUM 1 @n AS s"), "[1 {s=4}]");
    assert_eq!(bench.aggregate("'@n:[3 3]' LOAD * APPLY upper(@e) AS u"), "[1 {e=one u=ONE g=x n=3}]");
    assert_eq!(bench.aggregate("* FILTER !exists(@g) LOAD 1 n"), "[1 {n=1}]");
    assert!(bench.aggregate("* APPLY lower(@g) AS g").contains("consider using EXISTS"));
}

#[test]
fn an_array_counts_as_its_first_item() {
    let bench = Bench::new("ON JSON SCHEMA $.n AS n NUMERIC", &[r#"a {"n":[10]}"#, r#"b {"n":[9,11]}"#]);
    assert_eq!(bench.aggregate("* SORTBY 1 @n"), "[2 {n=9} {n=10}]");
    assert_eq!(bench.search("* SORTBY n NOCONTENT"), "[2 b a]");
}

#[test]
fn a_boolean_is_a_number_unless_it_comes_from_a_sortable_field() {
    let schema = "ON JSON SCHEMA $.ok AS ok TAG $.ok AS sorted TAG SORTABLE";
    let bench = Bench::new(schema, &[r#"a {"ok":true}"#, r#"b {"ok":false}"#]);
    assert_eq!(bench.aggregate("* LOAD 2 @sorted $.ok"), "[2 {sorted=1 $.ok=1} {sorted=0 $.ok=0}]");
    assert_eq!(bench.aggregate("* LOAD 1 @__key FILTER !@ok"), "[1 {__key=b ok=0}]");
    assert_eq!(bench.aggregate("* GROUPBY 0 REDUCE SUM 1 @ok AS n"), "[1 {n=1}]");
    assert_eq!(bench.aggregate("* GROUPBY 1 @ok SORTBY 1 @ok"), "[2 {ok=0} {ok=1}]");
    assert_eq!(bench.aggregate("* GROUPBY 1 @sorted SORTBY 1 @sorted"), "[2 {sorted=false} {sorted=true}]");
    assert_eq!(bench.search("@ok:{true} RETURN 1 ok"), "[1 a {ok=1}]");
}

#[test]
fn expressions_have_the_usual_precedence() {
    for (expression, expected) in [
        ("1 + 2 * 3 - 4 / 8", "6.5"),
        ("10 - 2 - 3", "5"),
        ("-2 ^ 2 + 2 ^ 3 ^ 2", "508"),
        ("7 % 4 == 3 && !(1e1 < 10) || @n / 0", "1"),
        ("@n == \"3\"", "1"),
        ("@g < \"y\"", "1"),
        ("case(@n > 5, \"many\", substr(\"a few\", -3, 9))", "few"),
        ("contains(\"banana\", \"an\") + strlen($p)", "5"),
        ("floor(sqrt(@n))", "1"),
    ] {
        let reply = sales().aggregate(&format!("* LIMIT 0 1 APPLY '{expression}' AS r PARAMS 2 p a+b"));
        assert!(reply.ends_with(&format!("r={expected}}}]")), "{expression}: {reply}");
    }
    for (expression, error) in
        [("@g + 1", "Could not convert"), ("1 +", "Syntax error"), ("split(1)", "'split' is not")]
    {
        assert!(sales().aggregate(&format!("* APPLY '{expression}' AS r")).contains(error), "{expression}");
    }
}

#[test]
fn times_are_taken_apart_formatted_and_parsed_in_utc() {
    let bench = Bench::new("SCHEMA at NUMERIC", &["k at 1700000001.5"]);
    let result = |expression: &str| bench.aggregate(&format!("* APPLY '{expression}' AS r GROUPBY 1 @r"));
    for (expression, expected) in [
        ("minute(@at)", "1699999980"),
        ("hour(@at)", "1699999200"),
        ("day(@at)", "1699920000"),
        ("month(@at)", "1698796800"),
        ("dayofweek(@at)", "2"),
        ("dayofmonth(@at)", "14"),
        ("dayofyear(@at)", "317"),
        ("monthofyear(@at)", "10"),
        ("year(@at)", "2023"),
        ("year(-1)", "nil"),
        ("year(inf)", "nil"),
        (r#"day("soon")"#, "nil"),
        ("timefmt(@at)", "2023-11-14T22:13:21Z"),
        ("timefmt(-1)", "1969-12-31T23:59:59Z"),
        ("timefmt(1e300)", "nil"),
        (r#"timefmt(@at, "%a %e %b, %Q %é %")"#, "Tue 14 Nov, %Q %é %"),
        (r#"parsetime("2023-11-14", "%F")"#, "1699920000"),
        (r#"parsetime("14.11.23 10:13 pm, or so", "%d.%m.%y %I:%M %p")"#, "1699999980"),
        (r#"parsetime("2023-02-31", "%F")"#, "1677801600"),
        (r#"parsetime("69-12-31", "%y-%m-%d")"#, "-86400"),
        (r#"parsetime("10", "%H")"#, "-2209039200"),
        (r#"parsetime("1700000000", "%s")"#, "1700000000"),
        (r#"parsetime("soon", "%F")"#, "nil"),
    ] {
        assert_eq!(result(expression), format!("[1 {{r={expected}}}]"), "{expression}");
    }

    assert!(result("timefmt(1, 2)").ends_with("expected a string"));
    assert!(result("year(1, 2)").starts_with("ERR Wrong number of arguments"));
    assert!(result(&format!("timefmt(1, \"{}\")", "%c".repeat(513))).ends_with("at most 1,024 bytes"));
}
