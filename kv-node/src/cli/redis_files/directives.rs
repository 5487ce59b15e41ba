//! Checks a directive of a `redis.conf` against the table in `directives.txt`.
//!
//! | type in the table | values |
//! |---|---|
//! | `word` | any one word |
//! | `words MIN [MAX]` | so many words |
//! | `choice A B ...` | one of these, in any letter case |
//! | `integer [MIN [MAX]]`, `integers` | an integer in this range; any number of integers |
//! | `size`, `share` | a size such as `2gb`; a size or a percentage |
//! | `addresses`, `mode`, `events` | as for `bind`, `unixsocketperm` and `notify-keyspace-events` |

use kv_server::unstable::pubsub::notifications::Classes;

const TABLE: &str = include_str!("directives.txt");
/// How the directives of the modules in Redis 8 begin.
const MODULES: [&str; 4] = ["search-", "ts-", "bf-", "cf-"];
const ADDRESSES_COUNT_MAX: usize = 16;

/// The type of a directive's values, with its parameters. `name` is in lower case.
fn type_of(name: &str) -> Option<&'static str> {
    let mut rows = TABLE.lines().filter(|row| !row.starts_with('#')).filter_map(|row| row.split_once(' '));
    rows.find(|(known, _)| *known == name).map(|(_, kind)| kind)
}

pub(in crate::cli) fn is_known(name: &str) -> bool {
    type_of(name).is_some()
}

/// Whether this has the form `module.name`, as the commands and directives of modules do.
pub(super) fn is_module_name(name: &str) -> bool {
    let is_word = |part: &str| {
        !part.starts_with('-')
            && !part.is_empty()
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    };
    name.contains('.') && name.split('.').all(is_word)
}

/// Fails if Redis would refuse the directive. The error repeats no value.
pub(super) fn check(name: &str, values: &[String]) -> Result<(), String> {
    let is_of_module = is_module_name(name) || MODULES.iter().any(|start| name.starts_with(start));
    // A `user` line that was wrapped within a word may go on like the directive of a module.
    let is_denial = |value: &str| value.starts_with('-') && integer(value).is_none();

    match type_of(name) {
        Some(kind) => check_values(kind, values).map_err(|expected| format!("{name} takes {expected}")),
        None if is_of_module && matches!(values, [value] if !is_denial(value)) => Ok(()),
        None => Err("not a directive of Redis 8.8 or Valkey 9.1. If it continues the line above, join the two. \
                     Otherwise, correct or remove it"
            .to_owned()),
    }
}

/// The error describes the valid values.
fn check_values(kind: &str, values: &[String]) -> Result<(), String> {
    let (kind, parameters) = kind.split_once(' ').unwrap_or((kind, ""));
    let mut bounds = parameters.split(' ').filter_map(integer);
    let range = bounds.next().unwrap_or(i64::MIN.into())..=bounds.next().unwrap_or(u64::MAX.into());
    let mut list = values.iter().flat_map(|value| value.split_ascii_whitespace());
    let expect = |is_valid: bool, expected: &str| if is_valid { Ok(()) } else { Err(expected.to_owned()) };

    match (kind, values) {
        ("words", _) => expect(range.contains(&(values.len() as i128)), "a different number of values"),
        ("integers", _) => expect(list.all(|value| value.parse::<i64>().is_ok()), "integers"),
        ("addresses", _) => expect(
            values.len() <= ADDRESSES_COUNT_MAX && list.all(is_address),
            &format!("up to {ADDRESSES_COUNT_MAX} addresses without ports, separated by spaces"),
        ),
        (_, [] | [_, _, ..]) => Err("exactly one value, and no comment after it".to_owned()),
        ("word", [_]) => Ok(()),
        ("choice", [value]) => expect(
            parameters.split(' ').any(|choice| choice.eq_ignore_ascii_case(value)),
            &format!("one of: {}", parameters.replace(' ', ", ")),
        ),
        ("integer", [value]) => expect(
            integer(value).is_some_and(|number| range.contains(&number)),
            &format!("an integer from {} to {}", range.start(), range.end()),
        ),
        ("size", [value]) => expect(bytes(value).is_some(), "a size such as 512mb"),
        ("share", [value]) => {
            let is_percentage = value.strip_suffix('%').and_then(integer).is_some_and(|part| (0..=100).contains(&part));
            expect(is_percentage || bytes(value).is_some(), "a size such as 512mb, or a percentage")
        }
        ("mode", [value]) => expect(mode(value).is_some(), "an octal mode up to 777"),
        ("events", [value]) => expect(Classes::parse(value.as_bytes()).is_some(), "letters of event classes"),
        _ => unreachable!("directives.txt has the unknown type {kind}"),
    }
}

/// Redis accepts neither a plus sign nor leading zeros.
fn integer(text: &str) -> Option<i128> {
    text.parse::<i128>().ok().filter(|number| number.to_string() == text)
}

fn is_address(text: &str) -> bool {
    let has_port = text.matches(':').count() == 1;
    !has_port && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_*%".contains(&byte))
}

/// The permissions of a file, in octal.
pub(in crate::cli) fn mode(text: &str) -> Option<u32> {
    u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777)
}

/// A size as Redis reads it: `k` is 1000, and `kb` is 1024.
pub(in crate::cli) fn bytes(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|one: char| !one.is_ascii_digit()).unwrap_or(text.len()));
    let units = [
        ("", 1),
        ("b", 1),
        ("k", 1000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    let count: u64 = if digits.is_empty() { 0 } else { digits.parse().ok()? };
    count.checked_mul(units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?.1)
}
