//! Sizes as Redis writes them, `100mb` or `1gb`, and as others do: `64MiB`.

/// Units and their bytes. Those with a `b` are powers of 1024.
const UNITS: [(&str, u64); 11] = [
    ("", 1),
    ("b", 1),
    ("k", 1_000),
    ("kb", 1 << 10),
    ("kib", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("mib", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
    ("gib", 1 << 30),
];

/// The number of bytes; `None` if the text is no size, or above 64 bits.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let unit_at = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    let (count, unit) = text.split_at(unit_at);
    let (_, unit_bytes) = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    count.parse::<u64>().ok()?.checked_mul(*unit_bytes)
}

/// A size for messages, for example `1.5 GiB`.
pub fn show_bytes(bytes: u64) -> String {
    let unit = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)].into_iter().find(|(_, unit)| bytes >= *unit);
    unit.map_or_else(|| format!("{bytes} bytes"), |(name, unit)| format!("{:.1} {name}", bytes as f64 / unit as f64))
}

/// The two largest units of a time, for example `3d 4h`.
pub fn show_seconds(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, ..) => format!("{hours}h {}m", minutes % 60),
        _ => format!("{days}d {}h", hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_redis() {
        let sizes = ["0", "7B", "5k", "5kb", "100mb", "2M", "1GB", "1g", "64MiB"].map(parse_bytes);
        let expected = [0, 7, 5_000, 5_120, 104_857_600, 2_000_000, 1 << 30, 1_000_000_000, 64 << 20].map(Some);
        assert_eq!(sizes, expected);
        for text in ["", "mb", "-1", "1 gb", "1tb", "0x10", "+5", "99999999999999999999", "20000000000gb"] {
            assert_eq!(parse_bytes(text), None, "{text}");
        }
    }
}
