//! What differs between operating systems.

/// The resident memory of this process that the kernel cannot take back, if the system reports it.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    if !kv_wal::unstable::is_linux() {
        return None;
    }

    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}
