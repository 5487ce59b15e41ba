//! The settings of Redis that change what programs see. A cutover brings them, or refuses.
//!
//! | the value of Redis | the cluster | the cutover |
//! |---|---|---|
//! | is hidden | | names the setting |
//! | is that of the cluster | | does nothing |
//! | differs | has its default, and no option for another value | brings it |
//! | differs | has chosen its value, or cannot take that of Redis | refuses |
//!
//! The limits need not be equal: the cluster may have any memory limit, more databases, and more
//! time for scripts.

use kv_node_resp::Frame;
use kv_server::unstable::pubsub::notifications::Classes;
use kv_server::unstable::replication::given_options::{ClusterOption, Values};
use kv_server::unstable::replication::settings::{IDLE_TIMEOUT, SCRIPT_TIMEOUT};
use kv_server::unstable::status::setup::Setup;
use kv_store::memory::EvictionPolicy;

use super::error::Error;
use super::shards::Primary;
use super::source::{call_if_offered, field};
use super::target::Target;
use crate::cli::remote::client::Client;
use crate::cli::{print_error, print_line};

const NOTIFICATIONS: &str = "notify-keyspace-events";
const DATABASES: &str = "databases";
const MAX_MEMORY: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";
/// The names in the cluster, in the order in which the settings are brought.
pub(super) const NAMES: [&str; 6] = [NOTIFICATIONS, IDLE_TIMEOUT, SCRIPT_TIMEOUT, DATABASES, MAX_MEMORY, POLICY];

/// Redis logs a script that runs longer than this setting, and a node aborts it.
const SCRIPT_TIME_OF_REDIS: &str = "lua-time-limit";
/// The default of both.
const SCRIPT_TIMEOUT_MS: u64 = 5000;
/// Redis does not show these classes of notifications beside `A`.
const HIDDEN_CLASSES: [char; 3] = ['n', 'o', 'c'];
const NO_EVICTION: &str = "noeviction";

/// What a cutover does about the settings.
#[derive(Default)]
pub(super) struct Plan {
    /// Names and values, in the order of [`NAMES`].
    changes: Vec<(&'static str, String)>,
    /// What Redis does not reveal.
    hidden: Vec<&'static str>,
}

enum Verdict {
    Settled,
    Bring(String),
    /// The difference, and the command that settles it.
    Refuse(String),
}

/// What the cluster has, beside the values of its settings.
struct Cluster {
    /// The options of one of its nodes.
    options: Values,
    is_sharded: bool,
    /// The memory that the data of each shard counts against the limit.
    used_bytes: Vec<u64>,
    has_memory_limit: bool,
}

impl Plan {
    /// Compares all settings but the `kept` ones. Fails if one differs that it cannot bring.
    pub(super) fn make(primaries: &mut [Primary], target: &mut Target, kept: &[String]) -> Result<Plan, Error> {
        let cluster = Cluster::of(target)?;
        let mut plan = Plan::default();
        let mut refusals = Vec::new();
        for name in NAMES.into_iter().filter(|name| !kept.iter().any(|kept| kept == name)) {
            let name_in_redis = if name == SCRIPT_TIMEOUT { SCRIPT_TIME_OF_REDIS } else { name };
            let Some(theirs) = values_in_redis(primaries, name_in_redis)? else {
                plan.hidden.push(name_in_redis);
                continue;
            };
            if name == NOTIFICATIONS && theirs[0].contains('A') && !theirs[0].contains(HIDDEN_CLASSES) {
                plan.hidden.push("the classes n, o and c of notify-keyspace-events");
            }

            let ours = target.retry(|client| value_in_cluster(client, name))?;
            let verdict = match name {
                MAX_MEMORY => cluster.judge_memory_limit(&theirs),
                SCRIPT_TIMEOUT => cluster.judge_script_timeout(&theirs, &ours),
                DATABASES => cluster.judge_databases(&theirs, &ours),
                _ if theirs.iter().any(|value| *value != theirs[0]) => disagreement(name, primaries, &theirs),
                NOTIFICATIONS => cluster.judge_notifications(&theirs[0], &ours),
                POLICY => cluster.judge_policy(&theirs[0], &ours),
                _ => judge(name, &theirs[0], &ours, Some(&ours[..]).filter(|seconds| *seconds != "0")),
            };
            match verdict {
                Verdict::Settled => {}
                Verdict::Bring(value) => plan.changes.push((name, value)),
                Verdict::Refuse(text) => refusals.push(format!("{text}\n  or add --keep-setting {name}")),
            }
        }

        if refusals.is_empty() {
            return Ok(plan);
        }
        Err(Error::Fatal(format!(
            "programs would find other settings in the cluster than in Redis. This cutover has not paused Redis. \
             Settle each difference, and repeat it:\n{}",
            refusals.join("\n")
        )))
    }

    /// Brings the notifications, which the keys need that expire when the import ends. The other
    /// settings could hinder an import that has to be resumed.
    pub(super) fn begin(&mut self, target: &mut Target) -> Result<(), Error> {
        if matches!(self.changes.first(), Some((NOTIFICATIONS, _))) {
            let (name, value) = self.changes.remove(0);
            bring(target, name, &value)?;
        }
        Ok(())
    }

    /// Brings the other settings, once the import has ended.
    pub(super) fn complete(&self, target: &mut Target) -> Result<(), Error> {
        if !self.hidden.is_empty() {
            print_error(format_args!(
                "warning: Redis does not reveal these settings, so compare them yourself: {}",
                self.hidden.join("; ")
            ));
        }
        for (done_count, (name, value)) in self.changes.iter().enumerate() {
            if let Err(error) = bring(target, name, value) {
                let left = self.changes[done_count..].iter().map(|(name, value)| command(name, value));
                return Err(Error::Fatal(format!(
                    "the cluster has all data, but not the settings of Redis: {error}. Do not repeat the cutover. Run \
                     this on the cluster, and then point your clients at it:\n  {}",
                    left.collect::<Vec<_>>().join("\n  ")
                )));
            }
        }
        Ok(())
    }
}

impl Cluster {
    fn of(target: &mut Target) -> Result<Cluster, Error> {
        let setup = target.retry_between_batches(|client| call_if_offered(client, &["KV.STATUS", "SETUP"]))?;
        let setup = if let Some(Frame::Bulk(json)) = setup { Setup::from_json(&json) } else { None };
        let mut used_bytes = Vec::new();
        for lane in target.lanes() {
            let used = lane.retry(|client| field(client, "memory", "used_memory"))?;
            used_bytes.push(used.as_deref().map_or(0, number));
        }
        Ok(Cluster {
            options: setup.unwrap_or_default().given_options,
            is_sharded: target.lanes()[0].slots.is_some(),
            used_bytes,
            has_memory_limit: target.retry(|client| value_in_cluster(client, MAX_MEMORY))? != "0",
        })
    }

    /// The value that an operator has chosen, by `CONFIG SET` or else by an option.
    fn chosen<'a>(&'a self, option: ClusterOption, ours: &'a str, default: &str) -> Option<&'a str> {
        if ours == default { self.options.get(option.name()).map(String::as_str) } else { Some(ours) }
    }

    fn judge_notifications(&self, theirs: &str, ours: &str) -> Verdict {
        let Some(theirs) = Classes::parse(theirs.as_bytes()).map(|classes| classes.text()) else {
            return refusal(NOTIFICATIONS, theirs, "lacks one of these classes", "remove that class in Redis");
        };
        if theirs == ours || theirs.contains('A') && theirs == ours.replace(HIDDEN_CLASSES, "") {
            return Verdict::Settled;
        }
        if theirs.contains('m') {
            let advice = format!("to do without them, on the cluster: {}", command(NOTIFICATIONS, &theirs));
            return refusal(NOTIFICATIONS, &theirs, "sends no keymiss events", &advice);
        }
        judge(NOTIFICATIONS, &theirs, ours, self.chosen(ClusterOption::Notifications, ours, ""))
    }

    fn judge_policy(&self, theirs: &str, ours: &str) -> Verdict {
        if EvictionPolicy::of_name(theirs.as_bytes()).is_none() {
            return refusal(POLICY, theirs, "lacks this policy", "choose another one in Redis");
        }
        match judge(POLICY, theirs, ours, self.chosen(ClusterOption::Policy, ours, NO_EVICTION)) {
            // No import runs while the cluster may evict.
            Verdict::Refuse(text) if self.has_memory_limit && theirs != NO_EVICTION => {
                Verdict::Refuse(format!("{text}, but only after a cutover with the option below"))
            }
            verdict => verdict,
        }
    }

    fn judge_script_timeout(&self, theirs: &[String], ours: &str) -> Verdict {
        let theirs_ms = greatest(theirs).min(i32::MAX.unsigned_abs().into());
        if theirs_ms <= number(ours).max(SCRIPT_TIMEOUT_MS) {
            return Verdict::Settled;
        }
        let chosen = self.chosen(ClusterOption::ScriptTimeout, ours, &SCRIPT_TIMEOUT_MS.to_string());
        judge(SCRIPT_TIMEOUT, &theirs_ms.to_string(), ours, chosen)
    }

    /// A database that is empty now may still be in use. Programs for shards select none.
    fn judge_databases(&self, theirs: &[String], ours: &str) -> Verdict {
        let count = greatest(theirs);
        if self.is_sharded || count <= number(ours) {
            return Verdict::Settled;
        }
        let advice = format!("restart the nodes with --databases {count}");
        refusal(DATABASES, &count.to_string(), &format!("has {ours:?}"), &advice)
    }

    /// A limit of the cluster fits its own machines, so it stays. Without one, a cache would grow
    /// until its nodes are killed.
    fn judge_memory_limit(&self, theirs: &[String]) -> Verdict {
        let limits = || theirs.iter().map(|bytes| number(bytes));
        if self.has_memory_limit || limits().any(|bytes| bytes == 0) {
            return Verdict::Settled;
        }

        let share_bytes = limits().fold(0, u64::saturating_add).div_ceil(self.used_bytes.len() as u64);
        let share = share_bytes.to_string();
        // The cluster counts memory in another way, so the limit of Redis could evict keys at once.
        if let Some(used_bytes) = self.used_bytes.iter().max().filter(|bytes| **bytes > share_bytes) {
            let advice = format!("on the cluster, with room to grow: CONFIG SET {MAX_MEMORY} {}", used_bytes * 5 / 4);
            return refusal(MAX_MEMORY, &share, &format!("needs {used_bytes} bytes for the data"), &advice);
        }
        judge(MAX_MEMORY, &share, "0", self.chosen(ClusterOption::MaxMemory, "0", "0"))
    }
}

/// Brings the value of Redis, unless the operator has `chosen` another one.
fn judge(name: &str, theirs: &str, ours: &str, chosen: Option<&str>) -> Verdict {
    match chosen {
        _ if theirs == ours => Verdict::Settled,
        Some(chosen) if chosen != theirs => {
            refusal(name, theirs, &format!("has {chosen:?}"), &format!("on the cluster: {}", command(name, theirs)))
        }
        _ => Verdict::Bring(theirs.to_owned()),
    }
}

fn refusal(name: &str, theirs: &str, of_cluster: &str, advice: &str) -> Verdict {
    Verdict::Refuse(format!("{name}: Redis has {theirs:?}, and the cluster {of_cluster}\n  {advice}"))
}

/// The primaries of a Redis Cluster have these values, which are not all equal.
fn disagreement(name: &str, primaries: &[Primary], values: &[String]) -> Verdict {
    let mut lines = vec![format!("{name}: the primaries of Redis differ")];
    for (primary, value) in primaries.iter().zip(values).filter(|(_, value)| **value != values[0]) {
        lines.push(format!("on {}, which has {value:?}: {}", primary.server.address, command(name, &values[0])));
    }
    Verdict::Refuse(lines.join("\n  "))
}

fn command(name: &str, value: &str) -> String {
    format!("CONFIG SET {name} {value:?}")
}

fn bring(target: &mut Target, name: &str, value: &str) -> Result<(), Error> {
    target.retry_between_batches(|client| Ok(client.call(&["CONFIG", "SET", name, value])?))?;
    print_line(format_args!("brought a setting of Redis to the cluster: {}", command(name, value)));
    Ok(())
}

/// The value on each primary; `None` if one hides it.
fn values_in_redis(primaries: &mut [Primary], name: &str) -> Result<Option<Vec<String>>, Error> {
    let mut values = Vec::new();
    for primary in primaries {
        values.push(call_if_offered(&mut primary.client, &["CONFIG", "GET", name])?.as_ref().and_then(value_in));
    }
    Ok(values.into_iter().collect())
}

fn value_in_cluster(client: &mut Client, name: &str) -> Result<String, Error> {
    let reply = client.call(&["CONFIG", "GET", name])?;
    value_in(&reply).ok_or_else(|| client.nonsense("not the value of a setting").into())
}

/// The value in a reply to `CONFIG GET`.
fn value_in(reply: &Frame) -> Option<String> {
    let Frame::Array(pair) = reply else { return None };
    let Frame::Bulk(value) = pair.get(1)? else { return None };
    Some(String::from_utf8_lossy(value).into_owned())
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(0)
}

fn greatest(values: &[String]) -> u64 {
    values.iter().map(|value| number(value)).max().unwrap_or(0)
}
