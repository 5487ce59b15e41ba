//! Names the settings and users of a kv that an import from it leaves behind.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_server::unstable::access::protection;
use kv_server::unstable::replication::settings::{IDLE_TIMEOUT, SCRIPT_TIMEOUT};

use super::error::Error;
use super::shown;
use super::source::{Source, call_if_offered};
use super::target::Target;
use crate::cli::print_error;
use crate::cli::remote::client::Client;

/// The settings that are part of the replicated state, each with a remark on setting it.
const REPLICATED: [(&str, &str); 8] = [
    ("maxmemory", " (it limits each shard)"),
    ("maxmemory-databases", " (after the import has ended)"),
    ("maxmemory-formula", ""),
    ("maxmemory-policy", " (after the import has ended)"),
    ("notify-keyspace-events", ""),
    (protection::SETTING, ""),
    (SCRIPT_TIMEOUT, ""),
    (IDLE_TIMEOUT, ""),
];

/// Warns of what the source has and the cluster lacks, if the source is a kv.
pub(super) fn warn_of_differences(source: &Source, target: &mut Target) -> Result<(), Error> {
    if !source.may_be_kv() {
        return Ok(());
    }
    let (_, mut client) = source.find()?;
    if !source.is_kv(&mut client)? {
        return Ok(());
    }
    match settings_of(&mut client)?.zip(target.retry(settings_of)?) {
        Some((old, new)) => warn_of_settings(&old, &new),
        None => print_error("the import copies no settings, and may not compare them: that needs CONFIG GET"),
    }
    match users_of(&mut client)?.zip(target.retry(users_of)?) {
        Some((old, new)) => warn_of_users(&old, &new),
        None => print_error("the import copies no users, and may not compare them: that needs ACL USERS"),
    }
    Ok(())
}

fn warn_of_settings(old: &BTreeMap<Bytes, Bytes>, new: &BTreeMap<Bytes, Bytes>) {
    let advice = |(name, remark): &(&str, &str)| {
        let value = old.get(name.as_bytes()).filter(|value| new.get(name.as_bytes()) != Some(*value))?;
        Some(format!("\n  CONFIG SET {name} {}{remark}", shown(value)))
    };
    let commands: String = REPLICATED.iter().filter_map(advice).collect();
    if !commands.is_empty() {
        print_error(format_args!(
            "the import copies no settings. To keep those of the source, run on the cluster:{commands}"
        ));
    }
}

fn warn_of_users(old: &BTreeSet<Bytes>, new: &BTreeSet<Bytes>) {
    let missing: Vec<String> = old.difference(new).map(|name| shown(name)).collect();
    if !missing.is_empty() {
        print_error(format_args!("the cluster lacks the users {}: copy them with --users", missing.join(", ")));
    }
}

/// `None` if the user may not read them.
fn settings_of(client: &mut Client) -> Result<Option<BTreeMap<Bytes, Bytes>>, Error> {
    let words = strings(client, &["CONFIG", "GET", "*"])?;
    Ok(words.map(|words| words.as_chunks::<2>().0.iter().map(|[name, value]| (name.clone(), value.clone())).collect()))
}

/// `None` if the user may not list them.
fn users_of(client: &mut Client) -> Result<Option<BTreeSet<Bytes>>, Error> {
    Ok(strings(client, &["ACL", "USERS"])?.map(BTreeSet::from_iter))
}

fn strings(client: &mut Client, request: &[&str]) -> Result<Option<Vec<Bytes>>, Error> {
    let Some(Frame::Array(items)) = call_if_offered(client, request)? else { return Ok(None) };
    Ok(items.into_iter().map(|item| if let Frame::Bulk(text) = item { Some(text) } else { None }).collect())
}
