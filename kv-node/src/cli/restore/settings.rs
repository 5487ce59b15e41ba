//! The settings that a restored cluster begins with.

use kv_repl::BoxError;
use kv_repl::backups::SavedState;
use kv_server::unstable::replication::settings::KEPT;
use kv_store::{Op, Outcome, ReadView, Store};
use sha2::{Digest, Sha256};

/// The names and values of the settings that a restore keeps.
pub(super) fn kept_of(state: &ReadView) -> Vec<(String, String)> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    KEPT.iter().filter_map(|name| Some((text(name), text(state.setting(name)?)))).collect()
}

/// A rule has to come last.
pub(super) fn add(saved: &mut SavedState<Store>, name: &[u8], value: &[u8], is_rule: bool) -> Result<(), BoxError> {
    // Nodes that were restored with different values must not form one cluster.
    saved.fingerprint = saved.fingerprint.map(|data| Sha256::digest([&data[..], value].concat()).into());
    store(saved, name, value, is_rule)
}

/// Like [`add`], for a setting in which the nodes of one cluster may differ.
pub(super) fn store(saved: &mut SavedState<Store>, name: &[u8], value: &[u8], is_rule: bool) -> Result<(), BoxError> {
    let state = &mut saved.state;
    let op = Op::SetSetting { name, value: Some(value), is_rule };
    if state.machine.apply(state.last.index, state.clock_ms, &op.encode()?) != Outcome::Done {
        return Err("the users and settings exceed their total size limit".into());
    }
    Ok(())
}
