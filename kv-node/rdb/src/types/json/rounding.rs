//! Finds the numbers in a JSON text that lose digits here.
//!
//! Valkey keeps the text of a number, however long it is. The store has integers of 64 bits, and
//! doubles.

use kv_store::values::json::Number;

/// The first number of a JSON text that cannot be stored exactly.
pub fn first_rounded_number(mut text: &[u8]) -> Option<&str> {
    while let Some(first) = text.first() {
        let length = match first {
            b'"' => string_length(text),
            b'-' | b'0'..=b'9' => {
                let length = text.iter().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte)).count();
                let number = str::from_utf8(&text[..length]).ok()?;
                if is_rounded(number) {
                    return Some(number);
                }
                length
            }
            _ => 1,
        };
        text = text.get(length..)?;
    }
    None
}

/// The length of the string at the beginning, with its quotes.
fn string_length(text: &[u8]) -> usize {
    let mut length = 1;
    while let Some(byte) = text.get(length).filter(|byte| **byte != b'"') {
        length += if *byte == b'\\' { 2 } else { 1 };
    }
    length + 1
}

/// A number is kept if its double has all its digits. So `0.1` is kept, and so is
/// `0.10000000000000001`, which is how C prints the same double.
fn is_rounded(number: &str) -> bool {
    if number.parse().ok().and_then(Number::of_integer).is_some() {
        return false;
    }
    let Ok(double) = number.parse::<f64>() else { return false };
    let count = digits(number).count();
    if count == 0 || count <= f64::DIGITS as usize && double.is_normal() {
        return false;
    }

    let has_digits = |text: &str| digits(text).eq(digits(number));
    // No double has more significant digits.
    let decimals = count.min(767) - 1;
    !has_digits(ryu::Buffer::new().format(double)) && !has_digits(&format!("{double:.decimals$e}"))
}

/// The digits of a number, without the zeros at both ends.
fn digits(number: &str) -> impl Iterator<Item = u8> {
    let significand = number.split(['e', 'E']).next().unwrap_or(number);
    significand.trim_matches(['-', '.', '0']).bytes().filter(|byte| *byte != b'.')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_number_is_named_if_it_loses_digits() {
        let kept = r#"[0, -0.0, 0e9, 0.1, 0.10000000000000001, 1.50000000000000000000, 18446744073709551615, 1E+300,
            -9223372036854775808, 100000000000000000000000, 5e-324, true, "\"12345678901234567890123\\", null]"#;
        assert_eq!(first_rounded_number(kept.as_bytes()), None);

        let long = format!("0.{}", "3".repeat(70_000));
        let rounded = ["18446744073709551617", "9007199254740993.0", "-12345678901234567.89", "1e-400", &long];
        for number in rounded {
            assert_eq!(first_rounded_number(format!(r#"{{"\\":[1,{number}]}}"#).as_bytes()), Some(number));
        }
    }

    proptest! {
        #[test]
        fn the_usual_texts_of_a_double_are_kept(double in prop::num::f64::NORMAL | prop::num::f64::SUBNORMAL) {
            let text = format!("[{double},{double:e},{double:.16e}]");
            prop_assert_eq!(first_rounded_number(text.as_bytes()), None);
        }
    }
}
