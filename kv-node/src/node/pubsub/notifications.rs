//! Keyspace notifications: which notices of the store become messages, as
//! `notify-keyspace-events` says. Each node makes them for its own subscribers.

use bytes::Bytes;
use kv_store::{NOTICES_SETTING, Space};

use crate::node::replication::Replication;

/// The classes that `A` stands for, in the order in which Redis shows them.
const ALL: &[u8] = b"g$lshzxetd";
/// The other letters, in that order.
const OTHERS: &[u8] = b"nKEm";

/// The letters of the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Classes(Vec<u8>);

impl Classes {
    /// `None` if a letter has no meaning.
    pub(crate) fn parse(text: &[u8]) -> Option<Classes> {
        let has = |letter: &u8| text.contains(letter) || text.contains(&b'A') && ALL.contains(letter);
        let is_valid = text.iter().all(|letter| *letter == b'A' || ALL.contains(letter) || OTHERS.contains(letter));
        is_valid.then(|| Classes(ALL.iter().chain(OTHERS).copied().filter(has).collect()))
    }

    /// Those that are set, as this node knows.
    pub(crate) fn of(replication: &Replication) -> Classes {
        replication.backend.with_state(|state| Classes::parse(state.setting(NOTICES_SETTING)?)).unwrap_or_default()
    }

    pub(crate) fn text(&self) -> String {
        let letters = self.0.strip_prefix(ALL).map_or_else(|| self.0.clone(), |others| [b"A", others].concat());
        letters.into_iter().map(char::from).collect()
    }
}

/// The channels and texts for a notice, under this [text](Classes::text) of the setting.
pub(super) fn messages(
    setting: &[u8],
    space: Space,
    key: &Bytes,
    name: &'static str,
) -> impl Iterator<Item = (Bytes, Bytes)> {
    let class = class_of(name);
    let has_class = setting.contains(&class) || setting.contains(&b'A') && ALL.contains(&class);
    let wants = |letter| has_class && setting.contains(&letter) && space != Space::SYSTEM;
    let channel = |kind, rest: &[u8]| [format!("__key{kind}@{}__:", space.get()).as_bytes(), rest].concat().into();
    let by_key = wants(b'K').then(|| (channel("space", key), Bytes::from(name)));
    by_key.into_iter().chain(wants(b'E').then(|| (channel("event", name.as_bytes()), key.clone())))
}

fn class_of(name: &str) -> u8 {
    match name {
        "new" => b'n',
        "expired" => b'x',
        "evicted" => b'e',
        "set" | "setrange" | "setbit" | "incrby" | "incrbyfloat" | "append" | "pfadd" => b'$',
        "rpush" | "rpop" | "sortstore" => b'l',
        "geosearchstore" | "georadiusstore" => b'z',
        _ => match name.as_bytes()[0] {
            first @ (b'l' | b's' | b'h' | b'z') => first,
            b'x' => b't',
            _ => b'g',
        },
    }
}
