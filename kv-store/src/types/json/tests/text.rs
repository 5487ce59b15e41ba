//! JSON text, read and written.

use proptest::prelude::*;

use super::*;
use crate::testing::exercise_json;

fn again(text: &str) -> String {
    Binary::parse(text.as_bytes()).map_or_else(|error| error.to_string(), |value| format!("{:?}", value.json()))
}

#[test]
fn texts_are_written_in_one_form() {
    for (text, expected) in [
        (" { \"b\" :\t[ 1 , { } ,[ ] ] ,\r\n\"a\":null } ", r#"{"b":[1,{},[]],"a":null}"#),
        (r#"{"a":1,"b":2,"a":[3],"b":4,"\u0061":5}"#, r#"{"a":5,"b":4}"#),
        (r#""\u00e9\ud83d\ude00é\/\b\f\n\r\t\"\\\u0000\u001F""#, r#""é😀é/\b\f\n\r\t\"\\\u0000\u001f""#),
        ("[0,-0,0.0,-0.0,1.0,4E3,1e+21,1e-7,1e-400]", "[0,-0.0,0.0,-0.0,1.0,4000.0,1e21,1e-7,0.0]"),
        ("[-9223372036854775808,18446744073709551615]", "[-9223372036854775808,18446744073709551615]"),
        ("[-9223372036854775809,18446744073709551616]", "[-9.223372036854776e18,1.8446744073709552e19]"),
    ] {
        assert_eq!(again(text), expected);
    }
}

#[test]
fn a_text_is_read_only_up_to_the_limit_of_its_value() {
    assert!(Binary::parse_within(b"[1.0,1.0]", 18).unwrap().is_some());
    assert_eq!(Binary::parse_within(b"[1.0,1.0]", 17), Ok(None));
    assert_eq!(Binary::parse_within(b"[1.0,1.0,never read", 17), Ok(None));
}

#[test]
fn an_error_names_its_cause_and_place() {
    for (text, expected) in [
        ("", "EOF while parsing a value at line 1 column 1"),
        ("hello", "expected value at line 1 column 1"),
        ("\u{feff}1", "expected value at line 1 column 1"),
        ("[1,\n ]", "expected value at line 2 column 2"),
        ("[,1]", "expected value at line 1 column 2"),
        ("[1 2]", "expected `,` or `]` at line 1 column 4"),
        ("{'a':1}", "key must be a string at line 1 column 2"),
        (r#"{"a":1,}"#, "key must be a string at line 1 column 8"),
        (r#"{"a" 1}"#, "expected `:` at line 1 column 6"),
        ("1 1", "trailing characters at line 1 column 3"),
        ("01", "invalid number at line 1 column 3"),
        ("1.", "invalid number at line 1 column 3"),
        ("1e999", "number out of range at line 1 column 6"),
        ("NaN", "expected value at line 1 column 1"),
        ("\"a", "EOF while parsing a string at line 1 column 3"),
        ("\"\n\"", "control character in a string at line 1 column 2"),
        (r#""\é""#, "invalid escape at line 1 column 4"),
        (r#""\ud83d""#, "lone surrogate in an escape at line 1 column 8"),
        (&"[".repeat(100_000), "recursion limit exceeded at line 1 column 257"),
    ] {
        assert_eq!(again(text), expected, "{text}");
    }
    assert_eq!(Binary::parse(b"\"\xe9\"").unwrap_err().to_string(), "invalid UTF-8 at line 1 column 2");
    let named = |bytes| Binary::parse(format!(r#"{{"{}":1}}"#, "n".repeat(bytes)).as_bytes());
    assert!(named(NAME_BYTES_MAX).is_ok() && named(NAME_BYTES_MAX + 1).unwrap_err().is_own_limit());
}

#[test]
fn a_style_adds_white_space_and_a_limit_ends_the_text() {
    let value = binary(r#"{"a":[1,{}],"b":[]}"#);
    let style = Style { indent: b"..", newline: b"\n", space: b" " };
    let print = |bytes_max| Printer::text(style, bytes_max, |printer| printer.value(value.json()));
    let expected = "{\n..\"a\": [\n....1,\n....{}\n..],\n..\"b\": []\n}";
    assert_eq!([print(expected.len()), print(expected.len() - 1)], [Ok(expected.into()), Err(TooLong)]);
}

proptest! {
    #[test]
    fn every_double_reads_back_exactly(bits: u64) {
        if let Some(number) = Number::of_double(f64::from_bits(bits)) {
            let read = binary(&number.to_string()).json().number().unwrap();
            prop_assert_eq!((read.integer(), read.to_double().to_bits()), (None, bits));
        }
    }

    #[test]
    fn serde_json_accepts_the_same_texts(text in r#"(\[|\]|\{|\}|,|:|"a"|"|\\|u00e9|-|0|1|\.5|e2|null| ){0,9}"#) {
        exercise_json(text.as_bytes());
        prop_assert_eq!(Binary::parse(text.as_bytes()).is_ok(), serde_json::from_str::<serde_json::Value>(&text).is_ok());
    }
}
