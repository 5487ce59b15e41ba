//! The forms of JSON documents.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::writer::{Form, Writer, integer, pick};

/// So many members or items keep a document packed, make it large, or need several pieces.
const FEW: usize = 4;
const SOME: usize = 150;
const MANY: usize = 1500;

/// Parts of names and strings. Many need an escape in JSON, or have a meaning in a path.
const ODD: [&str; 20] = [
    "\"", "\\", "'", "\0", "\n", "\t", "\u{8}", "\u{1f}", "\u{7f}", "\\n", "\\u0041", " ", ".", "[0]", "*", "$", "é",
    "😀", "a", "/",
];

pub(super) const FORMS: &[Form] = &[
    ("scalar document", 4, |to, random| _ = to.add("JSON.SET # $", [scalar(random).into()])),
    ("empty containers", 1, |to, _| _ = to.add(r#"JSON.SET # $ {"":[],"a":{},"b":null,"c":[[],{},""]}"#, [])),
    ("small document", 3, |to, random| changed(to, random, FEW)),
    ("large document", 3, |to, random| changed(to, random, SOME)),
    ("document of many pieces", 1, |to, random| changed(to, random, MANY)),
    ("long text", 1, |to, random| {
        to.add("JSON.SET # $", [quoted(&text(random, 20_000)).into()]);
        to.add("JSON.STRAPPEND # $", [quoted(&text(random, 2000)).into()]);
    }),
    ("long values within each other", 1, |to, random| {
        let name = text(random, 1000);
        let long = quoted(&text(random, 20_000));
        let document = format!(r#"{{"odd":{{{}:[{long},{}],"z":null}}}}"#, quoted(&name), array(random, MANY));
        to.add("JSON.SET # $", [document.into()]);
        to.add("JSON.STRAPPEND #", [[&member_path(&name)[..], b"[0]"].concat(), long.into()]);
    }),
    ("deep document", 1, |to, random| {
        to.add("JSON.SET # $", [format!("{}{}{}", "[".repeat(40), array(random, SOME), "]".repeat(40)).into()]);
        to.add(&format!("JSON.ARRPOP # ${}", "[0]".repeat(40)), []);
    }),
    ("grown document", 1, |to, random| {
        to.add("JSON.SET # $ []", []);
        (0..FEW).for_each(|_| _ = to.add("JSON.ARRAPPEND # $", [array(random, SOME).into()]));
    }),
    ("emptied document", 3, |to, random| {
        to.add("JSON.SET # $", [format!("{{\"a\":{}}}", array(random, 3 * SOME)).into()]);
        to.add(r#"JSON.MERGE # $ {"a":null}"#, []);
        if random.bool() {
            to.add("JSON.SET # $", [array(random, 3 * SOME).into()]);
            to.add(pick(random, &["JSON.CLEAR #", "JSON.ARRTRIM # $ 1 0"]), []);
        }
    }),
];

/// An object with so many odd members, and an array of as many items, after every kind of change.
fn changed(to: &mut Writer<'_>, random: &mut Rng, count: usize) {
    let names: BTreeSet<String> = std::iter::repeat_with(|| text(random, 4)).take(count).collect();
    let mut names = Vec::from_iter(names);
    random.shuffle(&mut names);
    let members: Vec<String> = names.iter().map(|name| format!("{}:{}", quoted(name), scalar(random))).collect();
    let items = array(random, count);
    let document = format!(r#"{{"odd":{{{}}},"items":{items},"n":3,"s":"","b":true,"c":[1]}}"#, members.join(","));
    to.add("JSON.SET # $", [document.into()]);
    for _ in 0..FEW {
        let path = member_path(&pick(random, &names));
        to.add("JSON.DEL #", [path.clone()]);
        to.add("JSON.SET #", [member_path(&text(random, 3)), array(random, 2).into()]);
        to.add("JSON.SET # ? ? NX", [path, scalar(random).into()]);
    }
    let patch = format!(r#"{{{}:null,{}:{{"x":{{}}}}}}"#, quoted(&names[0]), quoted(&text(random, 5)));
    to.add("JSON.MERGE # $.odd", [patch.into()]);
    to.add("JSON.MSET # $.new {} # $.new.member", [scalar(random).into()]);
    to.add("JSON.STRAPPEND # $..s", [quoted(&text(random, 9)).into()]);
    to.add("JSON.ARRAPPEND # items", [scalar(random).into(), array(random, FEW).into()]);
    to.add(&format!("JSON.ARRINSERT # $.items {}", random.usize(..count)), [scalar(random).into()]);
    to.add(&format!("JSON.ARRPOP # $.items -{}", random.usize(1..count)), []);
    let others = "JSON.ARRTRIM # $.items 1 -2; JSON.SET # $.items[-1] 7; JSON.FORGET # $.items[?(@==null)]; \
                  JSON.NUMPOWBY # n 3; JSON.NUMINCRBY # n 0.1; JSON.NUMMULTBY # $.n 1e-7; JSON.TOGGLE # $.odd.*; \
                  JSON.TOGGLE # b; JSON.CLEAR # c";
    others.split("; ").for_each(|request| _ = to.add(request, []));
}

fn member_path(name: &str) -> Vec<u8> {
    format!("$.odd['{}']", name.replace('\\', "\\\\").replace('\'', "\\'")).into()
}

fn text(random: &mut Rng, parts_count: usize) -> String {
    (0..parts_count).map(|_| pick(random, &ODD)).collect()
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a string is JSON")
}

fn scalar(random: &mut Rng) -> String {
    let edges =
        ["null", "true", "false", "0.0", "-0.0", "1.0", "5e-324", "1.7976931348623157e308", "18446744073709551615"];
    let any = f64::from_bits(random.u64(..));
    match random.u8(..4) {
        0 if any.is_finite() => format!("{any:e}"),
        1 => String::from_utf8(integer(random)).expect("digits"),
        2 => quoted(&text(random, 12)),
        _ => pick(random, &edges).to_owned(),
    }
}

fn array(random: &mut Rng, count: usize) -> String {
    format!("[{}]", (0..count).map(|_| scalar(random)).collect::<Vec<_>>().join(","))
}
