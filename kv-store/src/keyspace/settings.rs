//! Settings: small named texts beside the keys, for the program that uses the store.
//!
//! Some settings are *rules*: the program decides by them which ops it makes, as a server does that
//! gives its users permissions. Its nodes may lag behind each other, and one of them could still
//! make an op that newer rules forbid. So each op names the rules that it was checked against
//! ([`Op::UnderRules`]), and the store refuses it if others are in force.
//!
//! ```text
//! settings := rules:u64  count:u32  count x setting
//! setting  := flags:u8  name bytes:u32  value bytes:u32  name  value        flags: bit 0 is a rule
//! ```
//!
//! Settings are in the order of their names, and numbers are little-endian. These bytes are in
//! checkpoints, and under the state hash.
//!
//! [`Op::UnderRules`]: crate::Op::UnderRules

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_wal::Index;
use sha2::{Digest as _, Sha256};

use super::eviction::{EVICTION_SETTING, EvictionPolicy};
use super::formula::{MEMORY_FORMULA_SETTING, MemoryFormula};
use super::journal::message::{NOTICES_SETTING, NoticesSetting};
use super::rehash::HASH_FUNCTION_SETTING;
use super::space_limits::{SPACE_LIMITS_SETTING, SpaceLimits};
use crate::base::hand_over::HandOver;
use crate::base::limits::{SETTING_NAME_BYTES_MAX, SETTINGS_BYTES_MAX};
use crate::base::slots::{SLOTS_SETTING, Slots};
use crate::base::wire::Reader;

const IS_RULE: u8 = 1;
/// The length of the encoding before the first setting, and that of a setting before its name.
const HEADER_BYTES: usize = 12;
const SETTING_HEADER_BYTES: usize = 9;

/// Longest encoding of settings. Each of them has a name of its own.
pub(crate) const ENCODED_BYTES_MAX: usize = HEADER_BYTES + SETTINGS_BYTES_MAX * (SETTING_HEADER_BYTES + 1);

/// All settings of a store that has any, or has ever had a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    all: BTreeMap<Bytes, Setting>,
    /// The entry that last changed a rule. It never goes back: otherwise an op could be let through
    /// after a later one of the same client was refused.
    rules: Index,
    hash: [u8; 32],
    /// This and the next fields are parsed once, because each write needs them.
    pub(super) formula: MemoryFormula,
    pub(super) eviction_policy: EvictionPolicy,
    pub(super) space_limits: SpaceLimits,
    pub(super) notices: Option<NoticesSetting>,
    /// Those of [`SLOTS_SETTING`], if it is valid.
    pub(super) slots: Option<Slots>,
    /// The last line of that setting, if it is one.
    pub(super) hand_over: Option<HandOver>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Setting {
    value: Bytes,
    is_rule: bool,
}

impl Settings {
    fn new(all: BTreeMap<Bytes, Setting>, rules: Index) -> Option<Settings> {
        if all.is_empty() && rules == Index::ZERO {
            return None;
        }
        let formula = all.get(MEMORY_FORMULA_SETTING).and_then(|setting| MemoryFormula::of_name(&setting.value));
        let lines = || all.get(SLOTS_SETTING).into_iter().flat_map(|slots| slots.value.split(|byte| *byte == b'\n'));
        let slots = lines().next().and_then(|line| str::from_utf8(line).ok()?.parse().ok());
        let hand_over = lines().next_back().and_then(|line| HandOver::parse(str::from_utf8(line).ok()?));
        let formula = formula.unwrap_or_default();
        let eviction_policy = all.get(EVICTION_SETTING).and_then(|setting| EvictionPolicy::of_name(&setting.value));
        let eviction_policy = eviction_policy.unwrap_or_default();
        let space_limits = all.get(SPACE_LIMITS_SETTING.as_bytes()).map(|setting| SpaceLimits::decode(&setting.value));
        let space_limits = space_limits.flatten().unwrap_or_default();
        let notices = all.get(NOTICES_SETTING).map(|setting| NoticesSetting::parse(setting.value.clone()));

        let mut settings =
            Settings { all, rules, hash: [0; 32], formula, eviction_policy, space_limits, notices, slots, hand_over };
        settings.hash = settings.computed_hash();
        Some(settings)
    }

    /// The settings after the entry at `index` has set or removed one. `Err` if they are too many.
    pub(crate) fn with(
        before: Option<&Settings>,
        index: Index,
        name: &[u8],
        value: Option<&[u8]>,
        is_rule: bool,
    ) -> Result<Option<Settings>, ()> {
        let (mut all, mut rules) = before.map_or_else(Default::default, |before| (before.all.clone(), before.rules));
        let replaced = match value {
            Some(value) => {
                all.insert(Bytes::copy_from_slice(name), Setting { value: Bytes::copy_from_slice(value), is_rule })
            }
            None => all.remove(name),
        };
        let is_rule_set = value.is_some() && is_rule;
        if is_rule_set || replaced.is_some_and(|replaced| replaced.is_rule) {
            rules = index;
        }
        let bytes: usize = all.iter().map(|(name, setting)| name.len() + setting.value.len()).sum();
        if bytes > SETTINGS_BYTES_MAX { Err(()) } else { Ok(Settings::new(all, rules)) }
    }

    /// A copy under which ops must be checked again. `None` if there are no rules.
    pub(crate) fn with_rules_renewed(&self, index: Index) -> Option<Settings> {
        if self.rules == Index::ZERO { None } else { Settings::new(self.all.clone(), index) }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.all.get(name).map(|setting| &setting.value)
    }

    #[cfg(feature = "durable")]
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.all.keys().map(|name| &name[..])
    }

    /// Those with these names as a backup has them: none is a rule, and none is about the sums or
    /// the notices of a running store.
    pub(crate) fn for_backup(&self, names: &[&[u8]]) -> Option<Settings> {
        let chosen = self.all.iter().filter(|(name, _)| names.contains(&&name[..]) && *name != HASH_FUNCTION_SETTING);
        let plain = |(name, Setting { value, .. }): (&Bytes, &Setting)| {
            let has_hand_over = name == SLOTS_SETTING && self.hand_over.is_some();
            let last_break = value.iter().rposition(|byte| *byte == b'\n').filter(|_| has_hand_over);
            (name.clone(), Setting { value: value.slice(..last_break.unwrap_or(value.len())), is_rule: false })
        };
        Settings::new(chosen.map(plain).collect(), Index::ZERO)
    }

    pub(crate) fn rules(&self) -> Index {
        self.rules
    }

    /// The SHA-256 of the encoding.
    pub(crate) fn hash(&self) -> [u8; 32] {
        self.hash
    }

    /// The same, computed from every byte.
    pub(crate) fn computed_hash(&self) -> [u8; 32] {
        Sha256::digest(self.encode()).into()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.rules.get().to_le_bytes().to_vec();
        out.extend((self.all.len() as u32).to_le_bytes());
        for (name, setting) in &self.all {
            out.push(if setting.is_rule { IS_RULE } else { 0 });
            out.extend((name.len() as u32).to_le_bytes());
            out.extend((setting.value.len() as u32).to_le_bytes());
            out.extend_from_slice(name);
            out.extend_from_slice(&setting.value);
        }
        out
    }

    /// Returns `None` if the bytes are no settings, or not in their only encoding.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Settings> {
        let mut reader = Reader::new(bytes);
        let rules = Index::new(reader.u64()?);
        let count = reader.u32()?;
        let mut all = BTreeMap::new();
        for _ in 0..count {
            let flags = reader.u8().filter(|flags| flags & !IS_RULE == 0)?;
            let name_bytes = reader.u32()? as usize;
            let value_bytes = reader.u32()? as usize;
            if name_bytes > SETTING_NAME_BYTES_MAX {
                return None;
            }
            let name = Bytes::copy_from_slice(reader.bytes(name_bytes)?);
            let value = Bytes::copy_from_slice(reader.bytes(value_bytes)?);
            all.insert(name, Setting { value, is_rule: flags & IS_RULE != 0 });
        }
        Settings::new(all, rules).filter(|settings| settings.encode() == bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Golden bytes: checkpoints have them, and the state hash covers them.
    #[test]
    fn settings_have_one_encoding() {
        let with = |before: Option<&Settings>, index, name: &[u8], value: Option<&[u8]>, is_rule| {
            Settings::with(before, Index::new(index), name, value, is_rule).unwrap()
        };
        let first = with(None, 3, b"b", Some(b"xy"), true);
        let both = with(first.as_ref(), 5, b"a", Some(b""), false).unwrap();
        let encoded = b"\x03\0\0\0\0\0\0\0\x02\0\0\0\0\x01\0\0\0\0\0\0\0a\x01\x01\0\0\0\x02\0\0\0bxy";
        assert_eq!(both.encode(), encoded);
        assert_eq!(Settings::decode(encoded), Some(both.clone()));
        assert_eq!(both.hash(), both.computed_hash());
        for end in 0..encoded.len() {
            assert_eq!(Settings::decode(&encoded[..end]), None, "cut to {end} bytes");
        }
        let exchanged = b"\x03\0\0\0\0\0\0\0\x02\0\0\0\x01\x01\0\0\0\x02\0\0\0bxy\0\x01\0\0\0\0\0\0\0a";
        assert_eq!(Settings::decode(exchanged), None, "not in order");
        assert_eq!(Settings::decode(&[0; HEADER_BYTES]), None, "a store without settings has no such bytes");

        let without_rule = with(Some(&both), 7, b"b", None, false).unwrap();
        assert_eq!((without_rule.rules(), without_rule.get(b"b")), (Index::new(7), None));
        assert!(with(Some(&without_rule), 8, b"a", None, false).is_some(), "rules never go back");
        let plain = with(None, 3, b"a", Some(b""), false);
        assert_eq!(with(plain.as_ref(), 4, b"a", None, false), None);
    }

    /// Release 0.1.3 reads such a backup, and takes all after the first line of the slots for JSON.
    #[test]
    fn a_backup_has_neither_a_hand_over_nor_a_hash_function() {
        let set =
            |before: Option<&Settings>, name, value| Settings::with(before, Index::new(1), name, Some(value), false);
        let slots = set(None, SLOTS_SETTING, b"0-9\n{}\nexpiry-notices;3;;").unwrap();
        let both = set(slots.as_ref(), HASH_FUNCTION_SETTING, b"highway128").unwrap().unwrap();
        let expected = set(None, SLOTS_SETTING, b"0-9\n{}").unwrap();
        assert_eq!(both.for_backup(&[SLOTS_SETTING, HASH_FUNCTION_SETTING]), expected);
    }

    #[test]
    fn settings_have_a_limit_together() {
        let set = |before: Option<&Settings>, name: &[u8], bytes| {
            Settings::with(before, Index::new(1), name, Some(&vec![b'x'; bytes]), false)
        };
        let large = set(None, b"a", SETTINGS_BYTES_MAX - 2).unwrap();
        assert!(set(large.as_ref(), b"b", 0).is_ok());
        assert!(set(large.as_ref(), b"b", 1).is_err());
        assert!(large.unwrap().encode().len() <= ENCODED_BYTES_MAX);
    }
}
