//! Plain Rust, as far as the text of a file can tell.
//!
//! Each rule returns the numbers of the lines that break it. Some rules hold only in the files that
//! ARCHITECTURE.md links, which newcomers read first.

use std::path::PathBuf;

use crate::{is_test, root, sources, without_tests};

/// How a doc comment begins that makes sense only after the one above it.
const WITHOUT_SUBJECT: &[&str] = &[
    "And ",
    "But ",
    "Ditto",
    "Likewise",
    "Of ",
    "Or ",
    "That of ",
    "The same.",
    "The same,",
    "The same after ",
    "The same as ",
    "The same for ",
    "The same if ",
    "The same in ",
    "The same with",
    "Those ",
];

type Rule = fn(&str) -> Vec<usize>;

pub(crate) fn product_files() -> Vec<PathBuf> {
    sources().into_iter().filter(|path| !is_test(path) && !path.starts_with(root().join("benches"))).collect()
}

fn linked_files() -> Vec<PathBuf> {
    let page = std::fs::read_to_string(root().join("ARCHITECTURE.md")).expect("the page");
    let targets = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let mut files: Vec<PathBuf> = targets.filter(|to| to.ends_with(".rs")).map(|to| root().join(to)).collect();
    files.sort();
    files.dedup();
    assert!(files.len() > 40, "only {} links to source files were found", files.len());
    files
}

fn check(files: Vec<PathBuf>, rule: Rule, advice: &str) {
    let mut places = Vec::new();
    for path in files {
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        places.extend(rule(without_tests(&text)).into_iter().map(|line| format!("{}:{line}", path.display())));
    }
    assert!(places.is_empty(), "{advice}:\n{}", places.join("\n"));
}

/// The text with blanks in place of comments, strings and characters. Each line keeps its number.
pub(crate) fn code_of(text: &str) -> String {
    let mut code = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let blank_bytes =
            if rest.starts_with("//") { rest.find('\n').unwrap_or(rest.len()) } else { literal_bytes(rest) };
        if blank_bytes == 0 {
            code.push(first);
            rest = &rest[first.len_utf8()..];
        } else {
            code.extend(rest[..blank_bytes].chars().map(|c| if c == '\n' { c } else { ' ' }));
            rest = &rest[blank_bytes..];
        }
    }
    code
}

/// The length of the string or ASCII character with which `text` begins; 0 if there is none.
fn literal_bytes(text: &str) -> usize {
    match text.as_bytes() {
        [b'r', b'#', b'"', ..] => text[3..].find("\"#").expect("a raw string ends") + 5,
        [b'r', b'"', ..] => text[2..].find('"').expect("a raw string ends") + 3,
        [b'\'', b'\\', ..] => text[3..].find('\'').expect("a character ends") + 4,
        [b'\'', _, b'\'', ..] => 3,
        bytes @ [b'"', ..] => {
            let mut at = 1;
            while bytes[at] != b'"' {
                at += if bytes[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        _ => 0,
    }
}

fn line_at(code: &str, offset: usize) -> usize {
    1 + code[..offset].matches('\n').count()
}

/// For code that begins with a bracket: whether the bracket has a list, and the code behind it.
fn skip_bracket(code: &str) -> (bool, &str) {
    let mut depth = 0;
    let mut is_list = false;
    for (at, c) in code.char_indices() {
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            ',' if depth == 1 => is_list = true,
            _ => {}
        }
        if depth == 0 {
            return (is_list, code[at + 1..].trim_start());
        }
    }
    panic!("a bracket is not closed");
}

/// Finds `let (a, b) = (x, y);`, with or without a type. A `let` with `else` matches a pattern.
fn tuples_of_values(text: &str) -> Vec<usize> {
    let code = code_of(text);
    let mut lines = Vec::new();
    for (at, _) in code.match_indices("let (") {
        let (_, rest) = skip_bracket(&code[at + "let ".len()..]);
        let Some(value) = rest.find(['=', ';']).and_then(|end| rest[end..].strip_prefix('=')) else { continue };
        if value.trim_start().starts_with('(')
            && let (true, rest) = skip_bracket(value.trim_start())
            && rest.starts_with(';')
        {
            lines.push(line_at(&code, at));
        }
    }
    lines
}

/// Finds `condition.then(..);` whose value is neither bound, assigned nor returned.
fn thens_as_statements(text: &str) -> Vec<usize> {
    let code = code_of(text);
    let mut lines = Vec::new();
    for (at, _) in code.match_indices(".then(") {
        let (_, rest) = skip_bracket(&code[at + ".then".len()..]);
        let start = code[..at].rfind([';', '{', '}']).map_or(0, |before| before + 1);
        let words: Vec<&str> = code[start..at].split_whitespace().collect();
        let is_used = words.contains(&"=") || words.contains(&"return") || words.contains(&"break");
        let is_discarded = words.starts_with(&["let", "_", "="]) || words.starts_with(&["_", "="]);
        if rest.starts_with(';') && (is_discarded || !is_used) {
            lines.push(line_at(&code, at));
        }
    }
    lines
}

/// Finds the arms of a `match` on a `bool`.
fn arms_on_bools(text: &str) -> Vec<usize> {
    let is_arm = |line: &str| ["true =>", "false =>", "true if ", "false if "].iter().any(|arm| line.starts_with(arm));
    (1..).zip(code_of(text).lines()).filter(|(_, line)| is_arm(line.trim_start())).map(|(number, _)| number).collect()
}

/// Finds the doc comments that begin with words of [`WITHOUT_SUBJECT`].
fn comments_without_subject(text: &str) -> Vec<usize> {
    let mut lines = Vec::new();
    let mut is_within = false;
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim_start();
        if !is_within
            && let Some(comment) = line.strip_prefix("/// ")
            && WITHOUT_SUBJECT.iter().any(|words| comment.starts_with(words))
        {
            lines.push(number);
        }
        is_within = line.starts_with("///") || line.starts_with("#[doc =");
    }
    lines
}

/// Finds the strings that begin with the code of a refusal.
fn refusals_as_text(text: &str) -> Vec<usize> {
    let starts = ["\"CLUSTERDOWN ", "\"LOADING ", "\"TRYAGAIN ", "\"UNKNOWN ", "\"MOVED ", "\"CROSSSLOT "];
    let has_one = |line: &str| starts.iter().any(|start| line.contains(start));
    (1..).zip(text.lines()).filter(|(_, line)| has_one(line)).map(|(number, _)| number).collect()
}

/// A session would let the writes behind such an error run, although clients send them again.
#[test]
fn the_server_makes_no_refusal_of_text() {
    let mut files = product_files();
    files.retain(|path| path.starts_with(root().join("kv-node/server")));
    check(files, refusals_as_text, "make a `Refusal`, as with `Code::TryAgain.because(..)`");
}

#[test]
fn one_let_binds_one_thing() {
    check(product_files(), tuples_of_values, "write one `let` for each value");
}

#[test]
fn then_is_no_statement() {
    check(linked_files(), thens_as_statements, "write `if` instead of `.then(..);`");
}

#[test]
fn no_match_is_on_a_bool() {
    check(linked_files(), arms_on_bools, "write `if` instead of a `match` on `true` and `false`");
}

#[test]
fn a_doc_comment_names_its_subject() {
    check(linked_files(), comments_without_subject, "rustdoc shows each comment alone: name its subject");
}

#[test]
fn each_rule_finds_its_mistakes_and_nothing_else() {
    let cases: &[(Rule, &str, &[usize])] = &[
        (tuples_of_values, "f();\nlet (a, b) = (x, y);", &[2]),
        (tuples_of_values, "let (a, mut b): (Vec<_>, _) =\n    (f(')', \"(\\\"\"), y);", &[1]),
        (tuples_of_values, "let (a, b) = pair(x, y);", &[]),
        (tuples_of_values, "let (a, b) = (make)(x, y);", &[]),
        (tuples_of_values, "let (Some(a), Some(b)) = (x, y) else { return };", &[]),
        (tuples_of_values, "// let (a, b) = (x, y);\nf(r#\"\"let (a, b) = (x, y);\"#);", &[]),
        (thens_as_statements, "let a = 1;\n(a == b).then(|| {\n    f();\n});", &[2]),
        (thens_as_statements, "let _ = flag.then(|| f());", &[1]),
        (thens_as_statements, "let a = flag.then(|| f());\nself.a = flag.then(f);\nflag.then(f)", &[]),
        (refusals_as_text, "error(\"ERR no\");\nerror(format!(\"TRYAGAIN {why}\"));", &[2]),
        (arms_on_bools, "match flag {\n    true => a,\n    false if b => c,\n    _ => d,\n}", &[2, 3]),
        (arms_on_bools, "match result {\n    Ok(true) => a,\n    _ => true,\n}", &[]),
        (comments_without_subject, "/// The same.\na: u8,\n/// Those that it has read.\nb: u8,", &[1, 3]),
        (comments_without_subject, "/// The keys.\n/// Those that it has read come first.\na: u8,", &[]),
    ];
    for (rule, text, lines) in cases {
        assert_eq!(rule(text), *lines, "{text}");
    }
}
