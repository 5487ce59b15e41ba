//! Sizes and times as people write them: `64MiB`, `10s`. A bare number has the unit that the name
//! of the setting ends with.

use std::time::Duration;

use kv_node_util::units::parse_bytes;

const TIMES: [(&str, u64); 8] = [
    ("", 1),
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("min", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 604_800_000),
];

/// A size in bytes.
pub(in crate::cli) fn bytes(text: &str) -> Result<u64, String> {
    let text: String = text.split_whitespace().collect();
    // Kubernetes writes `512Mi`.
    let unit_bytes = |unit: &str| parse_bytes(&format!("1{unit}{}", if unit.ends_with(['i', 'I']) { "b" } else { "" }));
    scaled(&text, unit_bytes).ok_or_else(|| "expected a size, such as 67108864, 64mb or 64MiB".to_owned())
}

/// A size in bytes, except 0.
pub(in crate::cli) fn some_bytes(text: &str) -> Result<u64, String> {
    bytes(text).and_then(not_zero)
}

/// A time in milliseconds.
pub(in crate::cli) fn milliseconds(text: &str) -> Result<u64, String> {
    parse_time(text).ok_or_else(|| "expected a duration, such as 500, 500ms, 10s or 1m".to_owned())
}

/// A time in milliseconds, except 0.
pub(in crate::cli) fn some_milliseconds(text: &str) -> Result<u64, String> {
    milliseconds(text).and_then(not_zero)
}

/// A time except 0, for a setting whose name has no unit.
pub(in crate::cli) fn time(text: &str) -> Result<Duration, String> {
    let has_unit = text.trim_end().ends_with(|last: char| last.is_ascii_alphabetic());
    let milliseconds =
        parse_time(text).filter(|_| has_unit).ok_or("expected a duration with a unit, such as 10s, 12h or 7d")?;
    not_zero(milliseconds).map(Duration::from_millis)
}

fn not_zero(value: u64) -> Result<u64, String> {
    if value > 0 { Ok(value) } else { Err("must be greater than 0".to_owned()) }
}

fn parse_time(text: &str) -> Option<u64> {
    let unit_ms = |unit: &str| TIMES.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name)).map(|(_, ms)| *ms);
    scaled(text.trim(), unit_ms)
}

/// A decimal number times its unit, rounded down. The smallest unit has no fractions.
fn scaled(text: &str, unit_of: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = u128::from(unit_of(unit.trim_start())?);
    let (whole, fraction) = match number.split_once('.') {
        Some((_, fraction)) if fraction.is_empty() || unit == 1 => return None,
        parts => parts.unwrap_or((number, "")),
    };
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    (digits.checked_mul(unit)? / 10_u128.checked_pow(fraction.len() as u32)?).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_may_have_units() {
        for (text, expected) in [
            ("0", 0),
            ("4096", 4096),
            ("64MiB", 64 << 20),
            (" 1 gib ", 1 << 30),
            ("5kB", 5120),
            ("7B", 7),
            ("1.5gb", 3 << 29),
            ("512Mi", 512 << 20),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("4000", 4000),
            ("500ms", 500),
            ("10s", 10_000),
            ("2 min", 120_000),
            ("1h", 3_600_000),
            ("0.25s", 250),
            ("4w", 2_419_200_000),
        ] {
            assert_eq!(some_milliseconds(text), Ok(expected), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5", "1.GiB", "1.5.0gb", "10s", "99999999999GiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
        assert_eq!(time("7d"), Ok(Duration::from_secs(604_800)));
        assert!(["7", "0s", "d", "7 weeks"].iter().all(|text| time(text).is_err()));
        assert!(some_bytes("0KiB").is_err() && some_milliseconds("0s").is_err() && some_milliseconds("1MiB").is_err());
    }
}
