//! Which commands a read-only server runs.

use crate::command::spec::{Flags, Spec};

/// The commands for administrators that change nothing in the cluster but marks, which `verify`
/// needs. Any other one is refused, and so is one that is added later.
const INSPECTING: &str = "acl|dryrun acl|getuser acl|list acl|log acl|users client|kill client|list client|no-evict \
    config|get kv.backup kv.backupnext kv.digest kv.hash kv.mark kv.pairs kv.split kv.status kv.unmark kv.watch \
    latency|doctor latency|histogram latency|history latency|latest module|list monitor psync replconf slowlog|get \
    slowlog|len sync";
/// These write without a flag that says so.
const WRITING: &str = "script|flush script|load";

pub(super) fn allows(command: &Spec) -> bool {
    let is_among = |names: &str| names.split(' ').any(|name| name == command.name);
    if command.flags.contains(Flags::ADMIN) { is_among(INSPECTING) } else { !command.may_write() && !is_among(WRITING) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::catalog;

    #[test]
    fn it_allows_reads_and_inspection_only() {
        let allowed = |name: &str| allows(catalog().find_any(name.as_bytes()).unwrap_or_else(|| panic!("no {name}")));
        for name in INSPECTING.split(' ').chain("get scan eval_ro subscribe info multi exec".split(' ')) {
            assert!(allowed(name), "{name}");
        }
        let writes =
            "set blpop eval fcall publish spublish function|load config|set acl|setuser kv.addmember kv.import";
        WRITING.split(' ').chain(writes.split(' ')).for_each(|name| assert!(!allowed(name), "{name}"));
    }
}
