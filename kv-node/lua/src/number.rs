//! The text of the numbers of scripts, as Redis 7.2 writes it.

/// Redis writes whole numbers up to this size as integers.
const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;

/// A number with this many significant digits, as C writes it with `%g`.
pub(super) fn general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        let name = if number.is_nan() { "nan" } else { "inf" };
        return format!("{}{name}", if number.is_sign_negative() { "-" } else { "" });
    }
    // Few digits that give the number again are also what rounding to more of them gives.
    if digits <= f64::DIGITS as usize && (1.0..1e15).contains(&number.abs()) {
        let shortest = number.to_string();
        if shortest.bytes().filter(u8::is_ascii_digit).count() <= digits {
            return shortest;
        }
    }
    // One digit before the point, then the exponent.
    let scientific = format!("{:.*e}", digits - 1, number);
    let (mantissa, exponent) = scientific.split_once('e').expect("the form of this format");
    let exponent: i32 = exponent.parse().expect("the form of this format");
    if (-4..digits as i32).contains(&exponent) {
        let decimals = (digits as i32 - 1 - exponent) as usize;
        return without_zeros(&format!("{number:.decimals$}")).to_owned();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", without_zeros(mantissa), exponent.abs())
}

/// A decimal number without the zeros that end it.
fn without_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// A number that a script passes to a command.
pub(super) fn argument(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= INTEGER_MAX { (number as i64).to_string() } else { shortest(number) }
}

/// A number in a `double` reply. Unlike in an argument, zero has a sign and NaN has none.
pub fn double(number: f64) -> String {
    match number {
        _ if number.is_nan() => "nan".to_owned(),
        0.0 => general(number, 1),
        _ => argument(number),
    }
}

/// The fewest digits that give the number again, with an exponent only if that saves many zeros.
fn shortest(number: f64) -> String {
    if !number.is_finite() {
        return general(number, 1);
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the form of this format");
    let exponent: i32 = exponent.parse().expect("the form of this format");
    let digits_count = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let last_exponent = exponent + 1 - digits_count;
    let is_plain = (-6..=7).contains(&last_exponent) || last_exponent < 0 && exponent.abs() < 4;
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// The integer that a reply has for a number: what C makes of it on the usual processors.
pub(super) fn truncated(number: f64) -> i64 {
    if (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number) { number as i64 } else { i64::MIN }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_in_c() {
        for (number, short, long) in [
            (0.0, "0", "0"),
            (-0.0, "-0", "-0"),
            (100.0, "100", "100"),
            (0.1, "0.1", "0.10000000000000001"),
            (-1.0 / 3.0, "-0.33333333333333", "-0.33333333333333331"),
            (1e-7, "1e-07", "9.9999999999999995e-08"),
            (1e14, "1e+14", "100000000000000"),
            (123_456_789_012_345_678.0, "1.2345678901235e+17", "1.2345678901234568e+17"),
            (99_999_999_999_999.9, "1e+14", "99999999999999.906"),
            (1e300, "1e+300", "1.0000000000000001e+300"),
            (f64::NEG_INFINITY, "-inf", "-inf"),
            (f64::NAN, "nan", "nan"),
        ] {
            assert_eq!((general(number, 14).as_str(), general(number, 17).as_str()), (short, long));
        }
    }

    #[test]
    fn arguments_are_written_as_in_redis() {
        for (number, text) in [
            (19.99, "19.99"),
            (-0.0, "0"),
            (1e17, "100000000000000000"),
            (4e18, "4000000000000000000"),
            (5e18, "5e+18"),
            (12_345_678_901_234_567_890.0, "12345678901234567000"),
            (-1.5e300, "-1.5e+300"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (0.000_123, "0.000123"),
            (0.000_012_34, "1.234e-5"),
            (1.0 / 3.0, "0.3333333333333333"),
            (99_999_999_999_999.9, "99999999999999.9"),
            (f64::NEG_INFINITY, "-inf"),
            (-f64::NAN, "-nan"),
        ] {
            assert_eq!(argument(number), text);
        }
        assert_eq!([-0.0, -f64::NAN, 0.1].map(double), ["-0", "nan", "0.1"]);
    }

    #[test]
    fn replies_have_truncated_numbers() {
        let numbers = [3.99, -3.99, 1e15, f64::INFINITY, f64::NAN, 1e19];
        assert_eq!(numbers.map(truncated), [3, -3, 1_000_000_000_000_000, i64::MIN, i64::MIN, i64::MIN]);
    }
}
