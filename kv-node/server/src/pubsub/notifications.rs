//! Keyspace notifications: which notices of the store become messages, as
//! `notify-keyspace-events` says. Each node makes them for its own subscribers.

use bytes::Bytes;
use kv_store::Space;
use kv_store::journal::NOTICES_SETTING;

use crate::replication::Replication;

/// All letters, as the error of Redis lists them.
pub const LETTERS: &str = "Ag$lshzxeKEtmdnocaSTIV";
/// The classes that `A` stands for, in the order in which Redis shows them.
const ALL: &[u8] = b"g$lshzxetd";
/// The other letters, in that order.
const OTHERS: &[u8] = b"anocKEmSTIV";

/// The letters of the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Classes(Vec<u8>);

impl Classes {
    /// `None` if a letter has no meaning.
    pub fn parse(text: &[u8]) -> Option<Classes> {
        let has_all = text.contains(&b'A') || ALL.iter().all(|letter| text.contains(letter));
        let has = |letter: &u8| match letter {
            // In Redis 8, `A` includes the class of arrays.
            b'a' if has_all => false,
            _ => text.contains(letter) || has_all && ALL.contains(letter),
        };
        let is_valid = text.iter().all(|letter| LETTERS.as_bytes().contains(letter));
        is_valid.then(|| Classes(ALL.iter().chain(OTHERS).copied().filter(has).collect()))
    }

    /// Those that are set, as this node knows.
    pub(crate) fn of(replication: &Replication) -> Classes {
        replication.backend.with_state(|state| Classes::parse(state.setting(NOTICES_SETTING)?)).unwrap_or_default()
    }

    pub fn text(&self) -> String {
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
    let wants = |letter| is_wanted(setting, space, name, letter);
    let by_key = wants(b'K').then(|| (channel("keyspace", space, &[key]), Bytes::from(name)));
    by_key.into_iter().chain(wants(b'E').then(|| (channel("keyevent", space, &[name.as_bytes()]), key.clone())))
}

/// Calls `send` with each channel and text for a notice about fields of a hash. Redis calls these
/// subkey notifications.
pub(super) fn for_each_field_message(
    setting: &[u8],
    space: Space,
    key: &[u8],
    name: &'static str,
    fields: &[Bytes],
    mut send: impl FnMut(Bytes, Bytes),
) {
    let wants = |letter| is_wanted(setting, space, name, letter);
    let counted = |text: &[u8]| [format!("{}:", text.len()).as_bytes(), text].concat();
    let list = fields.iter().map(|field| counted(field)).collect::<Vec<_>>().join(&b',');
    let before_list = |first: &[u8]| Bytes::from([first, b"|", &list].concat());
    if wants(b'S') {
        send(channel("subkeyspace", space, &[key]), before_list(name.as_bytes()));
    }
    if wants(b'T') {
        send(channel("subkeyevent", space, &[name.as_bytes()]), before_list(&counted(key)));
    }
    // A subscriber could not tell where such a key ends.
    if wants(b'I') && !key.contains(&b'\n') {
        for field in fields {
            send(channel("subkeyspaceitem", space, &[key, b"\n", field]), Bytes::from(name));
        }
    }
    if wants(b'V') {
        send(channel("subkeyspaceevent", space, &[name.as_bytes(), b"|", key]), list.into());
    }
}

/// Whether the setting has the class of an event, and the letter of a kind of channel.
fn is_wanted(setting: &[u8], space: Space, name: &str, channel_letter: u8) -> bool {
    let class = class_of(name);
    let has_class = setting.contains(&class) || setting.contains(&b'A') && ALL.contains(&class);
    has_class && setting.contains(&channel_letter) && space != Space::SYSTEM
}

fn channel(kind: &str, space: Space, parts: &[&[u8]]) -> Bytes {
    let mut channel = format!("__{kind}@{}__:", space.get()).into_bytes();
    parts.iter().for_each(|part| channel.extend_from_slice(part));
    channel.into()
}

/// Whether a channel or a pattern begins like those of the notifications, as `__key*__:*` does.
pub(super) fn has_own_prefix(name: &[u8]) -> bool {
    let rest = name.strip_prefix(b"__key").or_else(|| name.strip_prefix(b"__subkey")).unwrap_or_default();
    ["space", "event", "*"].iter().any(|kind| rest.starts_with(kind.as_bytes()))
}

fn class_of(name: &str) -> u8 {
    match name {
        "new" => b'n',
        "overwritten" => b'o',
        "type_changed" => b'c',
        "expired" => b'x',
        "evicted" => b'e',
        "set" | "setrange" | "setbit" | "incrby" | "incrbyfloat" | "append" | "pfadd" => b'$',
        "rpush" | "rpop" | "sortstore" => b'l',
        "geosearchstore" | "georadiusstore" => b'z',
        // The events of Redis' modules are named like their commands.
        _ if name.contains('.') => b'd',
        _ => match name.as_bytes()[0] {
            first @ (b'l' | b's' | b'h' | b'z') => first,
            b'x' => b't',
            _ => b'g',
        },
    }
}
