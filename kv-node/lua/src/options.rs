//! The first line of a script, such as `#!lua flags=no-writes`.

use kv_node_resp::split_words;

/// What the first line says of the script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Whether there is such a line.
    pub are_given: bool,
    /// Whether the script must not write.
    pub no_writes: bool,
    /// Whether the script may exceed the memory limit.
    pub allow_oom: bool,
}

/// The flags that a script may have. The last three allow what is always allowed here.
pub(super) const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The longest first line.
const LINE_BYTES_MAX: usize = 4096;

/// `None` if it is too long, or has no end.
pub(super) fn first_line(source: &[u8]) -> Option<&[u8]> {
    source.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n').map(|end| &source[..end])
}

impl Options {
    /// Takes the line off the script; the line break stays, so that lines keep their numbers.
    pub(super) fn take(script: &[u8]) -> Result<(Options, &[u8]), String> {
        if !script.starts_with(b"#!") {
            return Ok((Options::default(), script));
        }
        let end = first_line(script).ok_or("ERR Invalid script shebang")?.len();
        let words = split_words(&script[..end]).ok_or("ERR Invalid engine in script shebang")?;
        let mut words = words.iter().map(|word| String::from_utf8_lossy(word));
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
        }
        let mut options = Options { are_given: true, ..Options::default() };
        for word in words {
            let flags = word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
            for flag in flags.split(',').filter(|_| !flags.is_empty()) {
                if !FLAGS.contains(&flag) {
                    return Err(format!("ERR Unexpected flag in script shebang: {flag}"));
                }
                options.no_writes |= flag == "no-writes";
                options.allow_oom |= flag == "allow-oom";
            }
        }
        Ok((options, &script[end..]))
    }
}
