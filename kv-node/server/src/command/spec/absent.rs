//! Commands and categories of Redis that a node may lack. ACL rules can name them, so that users
//! can be copied from Redis. `docs/unsupported.md` says why they are absent.

/// Those of Redis 7.4, then those of Redis 8 and Valkey 9.
const COMMANDS: &str = "\
    acl|load cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots \
    cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|myshardid \
    cluster|replicas cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
    cluster|slaves debug failover latency|graph module|load module|loadex module|unload pfdebug pfselftest \
    replicaof restore-asking slaveof \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset client|import-source clusterscan cluster|cancelslotmigrations \
    cluster|flushslot cluster|getslotmigrations cluster|migrateslots cluster|migration cluster|slot-stats \
    cluster|syncslots commandlog commandlog|get commandlog|help commandlog|len commandlog|reset \
    hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop \
    trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr \
    vsim";

/// Those of the modules that Redis 8 ships with.
const CATEGORIES: [&str; 8] = ["search", "json", "timeseries", "bloom", "cuckoo", "cms", "topk", "tdigest"];
/// What the commands of those modules begin with.
const MODULES: [&str; 8] = ["ft.", "json.", "ts.", "bf.", "cf.", "cms.", "topk.", "tdigest."];

/// Whether this name in lower case is such a command, or such a category after `@`. The node may
/// have it by now.
pub(crate) fn is_absent(name: &str) -> bool {
    // Rules are stored as text, in which other characters have a meaning.
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte));
    match name.strip_prefix('@') {
        Some(category) => CATEGORIES.contains(&category),
        None => {
            COMMANDS.split(' ').any(|absent| absent == name)
                || is_plain && MODULES.iter().any(|module| name.starts_with(module))
        }
    }
}
