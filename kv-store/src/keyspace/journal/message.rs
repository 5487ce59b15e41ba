//! Messages: what apply sends to listeners. Like [events](crate::journal::Events), they are
//! recorded on request, exist only in memory, and are dropped with a transaction that is undone.

use bytes::Bytes;

use crate::base::levels::LETTERS_SINCE;
use crate::base::space::Space;
use crate::keyspace::store::Store;

/// While a [setting](crate::Op::SetSetting) of this name exists, apply sends a [`Message::Notice`]
/// for each change. Its value is up to the program. Since [level 6](crate::Op#levels), if it is a
/// value of Redis that selects a kind of channel, these letters ask for messages that cost more:
///
/// | letter | message |
/// |---|---|
/// | `o`, `c` | the notices `overwritten` and `type_changed`, if a new value replaces a key |
/// | `S`, `T`, `I`, `V` | a [`Message::FieldNotice`] after each notice about fields of a hash |
pub const NOTICES_SETTING: &[u8] = b"notify-keyspace-events";

const CHANNEL_LETTERS: &[u8] = b"KESTIV";
const CLASS_LETTERS: &[u8] = b"Ag$lshzxetmdnoca";

/// The value of [`NOTICES_SETTING`], and the costly messages that it asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NoticesSetting {
    value: Bytes,
    wants_replacements: bool,
    wants_fields: bool,
}

impl NoticesSetting {
    pub(crate) fn parse(value: Bytes) -> NoticesSetting {
        let has_any = |letters: &[u8]| value.iter().any(|letter| letters.contains(letter));
        let is_of_redis = has_any(CHANNEL_LETTERS)
            && value.iter().all(|letter| CHANNEL_LETTERS.contains(letter) || CLASS_LETTERS.contains(letter));
        let wants_replacements = is_of_redis && has_any(b"oc");
        let wants_fields = is_of_redis && has_any(b"STIV");
        NoticesSetting { value, wants_replacements, wants_fields }
    }
}

/// Something that an entry has sent.
///
/// ```
/// use kv_store::journal::Message;
/// use kv_store::{Index, Op, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// store.record_events(1 << 20, Default::default());
/// store.apply(Index::new(1), 0, &Op::Publish { channel: b"news", text: b"hello", is_sharded: false }.encode()?);
///
/// let sent = Message::Published { channel: "news".into(), text: "hello".into(), is_sharded: false };
/// assert_eq!(store.take_messages(), [sent]);
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Message {
    /// The message of an [`Op::Publish`](crate::Op::Publish), with its fields.
    Published {
        /// The channel.
        channel: Bytes,
        /// The message.
        text: Bytes,
        /// Whether it is a shard channel.
        is_sharded: bool,
    },
    /// What has happened to a key: see [`NOTICES_SETTING`].
    Notice {
        /// The key's space.
        space: Space,
        /// The key.
        key: Bytes,
        /// The name of the event in the keyspace notifications of Redis, such as `lpush`.
        name: &'static str,
        /// The value that the setting had then.
        setting: Bytes,
    },
    /// Which fields of a hash the preceding [`Notice`](Message::Notice) is about.
    #[non_exhaustive]
    FieldNotice {
        /// The key's space.
        space: Space,
        /// The key.
        key: Bytes,
        /// The name of the event, such as `hset`.
        name: &'static str,
        /// The fields in the order of their changes. There is at least one.
        fields: Vec<Bytes>,
        /// The value that the setting had then.
        setting: Bytes,
    },
}

impl Store {
    /// The messages since the last call, in order. There are some only while the store
    /// [records events](Store::record_events), and they pile up until they are taken.
    pub fn take_messages(&mut self) -> Vec<Message> {
        self.journal.recorder.as_mut().map(|recorder| std::mem::take(&mut recorder.messages)).unwrap_or_default()
    }

    pub(crate) fn send(&mut self, message: Message) {
        if let Some(recorder) = &mut self.journal.recorder {
            recorder.messages.push(message);
        }
    }

    /// `None` unless notices are recorded.
    #[inline]
    pub(crate) fn notices_setting(&self) -> Option<&NoticesSetting> {
        self.settings.as_ref()?.notices.as_ref().filter(|_| self.journal.recorder.is_some())
    }

    #[inline]
    pub(crate) fn wants_replacement_notices(&self) -> bool {
        self.notices_setting().is_some_and(|setting| setting.wants_replacements) && self.level() >= LETTERS_SINCE
    }

    #[inline]
    pub(crate) fn wants_field_notices(&self) -> bool {
        self.notices_setting().is_some_and(|setting| setting.wants_fields) && self.level() >= LETTERS_SINCE
    }

    /// Sends a notice about a key of the selected space, and one about its `fields` if any are
    /// given.
    pub(crate) fn send_notice(&mut self, key: &[u8], name: &'static str, fields: &[Bytes]) {
        if self.notices_setting().is_some() && self.owns(key) {
            self.notices(key, name, fields).for_each(|message| self.send(message));
        }
    }

    /// The messages of [`Store::send_notice`]; none unless notices are recorded.
    pub(super) fn notices(
        &self,
        key: &[u8],
        name: &'static str,
        fields: &[Bytes],
    ) -> impl Iterator<Item = Message> + use<> {
        let Some(setting) = self.notices_setting().map(|setting| setting.value.clone()) else {
            return [None, None].into_iter().flatten();
        };
        let space = self.state.selected;
        let key = Bytes::copy_from_slice(key);
        let about_fields = (!fields.is_empty()).then(|| Message::FieldNotice {
            space,
            key: key.clone(),
            name,
            fields: fields.to_vec(),
            setting: setting.clone(),
        });
        [Some(Message::Notice { space, key, name, setting }), about_fields].into_iter().flatten()
    }
}
