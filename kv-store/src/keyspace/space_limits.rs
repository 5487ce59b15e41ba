//! Spaces with a memory limit or an eviction policy of their own.
//!
//! ```text
//! limits := item [, item]...                in the order of their spaces
//! item   := space = bytes | space = policy | space = bytes : policy
//! ```
//!
//! One setting has all of them, so a limit and its policy change in the same entry. They belong to
//! the number of a space, not to its keys.

use std::fmt;

use thiserror::Error;

use super::eviction::EvictionPolicy;
use super::read_view::ReadView;
use super::store::Store;
use crate::base::levels::SPACE_LIMITS_SINCE;
use crate::base::space::Space;

/// The name of the setting whose value is the text of the [`SpaceLimits`].
pub const SPACE_LIMITS_SETTING: &str = "maxmemory-databases";

/// Each entry looks at all of them. It is part of the state machine.
pub(crate) const SPACES_COUNT_MAX: usize = 64;

/// The spaces that have a limit or a policy of their own, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceLimits(Vec<SpaceLimit>);

/// What one space has of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceLimit {
    /// The space.
    pub space: Space,
    /// `None` if only the limit of the whole store applies.
    pub bytes: Option<u64>,
    /// `None` if it has the policy of the whole store.
    pub policy: Option<EvictionPolicy>,
}

/// Why a text is no [`SpaceLimits`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SpaceLimitsError {
    /// An item does not begin with a number and `=`.
    #[error("{0:?} must be a database with its limit, its policy or both, as in 1=256mb:allkeys-lru")]
    Item(String),
    /// A part of an item is neither a size nor a policy.
    #[error("{0:?} is neither a size such as 256mb nor a policy such as allkeys-lru")]
    Part(String),
    /// A space has two limits or two policies.
    #[error("database {0} has two limits or two policies")]
    Repeated(Space),
    /// There are too many spaces.
    #[error("at most {SPACES_COUNT_MAX} databases can have a limit or a policy")]
    TooMany,
}

static NONE: SpaceLimits = SpaceLimits(Vec::new());

impl SpaceLimits {
    /// Those in force in a store.
    #[inline]
    pub fn of(store: &Store) -> &SpaceLimits {
        if store.level() >= SPACE_LIMITS_SINCE { SpaceLimits::stored_in(store) } else { &NONE }
    }

    /// Those that a state has, whatever its level is.
    #[inline]
    pub fn stored_in(state: &ReadView) -> &SpaceLimits {
        state.settings.as_ref().map_or(&NONE, |settings| &settings.space_limits)
    }

    /// Whether a store has some that its level does not put in force, as after a restore.
    pub fn are_waiting(store: &Store) -> bool {
        store.level() < SPACE_LIMITS_SINCE && !SpaceLimits::stored_in(store).all().is_empty()
    }

    /// Reads them as they are stored.
    pub fn decode(text: &[u8]) -> Option<SpaceLimits> {
        SpaceLimits::parse(str::from_utf8(text).ok()?, |bytes| bytes.parse().ok()).ok()
    }

    /// Reads them as people write them: in any order, and also divided by spaces. `bytes_of` reads
    /// a size, of which 0 is no limit.
    ///
    /// # Errors
    ///
    /// The text has another form, or too many spaces.
    pub fn parse(text: &str, bytes_of: impl Fn(&str) -> Option<u64>) -> Result<SpaceLimits, SpaceLimitsError> {
        let mut all = SpaceLimits::default();
        for item in text.split(|letter: char| letter == ',' || letter.is_whitespace()).filter(|item| !item.is_empty()) {
            let invalid = || SpaceLimitsError::Item(item.to_owned());
            let (number, parts) = item.split_once('=').ok_or_else(invalid)?;
            let space = number.parse().ok().map(Space::new).filter(|space| *space != Space::SYSTEM);
            let limit = all.entry(space.ok_or_else(invalid)?)?;

            for part in parts.split(':') {
                let is_repeated = match (EvictionPolicy::of_name(part.as_bytes()), bytes_of(part)) {
                    (Some(policy), _) => limit.policy.replace(policy).is_some(),
                    (None, Some(bytes)) => limit.bytes.replace(bytes).is_some(),
                    (None, None) => return Err(SpaceLimitsError::Part(part.to_owned())),
                };
                if is_repeated {
                    return Err(SpaceLimitsError::Repeated(limit.space));
                }
            }
        }

        all.0.retain_mut(|limit| {
            limit.bytes.take_if(|bytes| *bytes == 0);
            limit.bytes.is_some() || limit.policy.is_some()
        });
        Ok(all)
    }

    /// All of them, in the order of their spaces.
    #[inline]
    pub fn all(&self) -> &[SpaceLimit] {
        &self.0
    }

    /// The limit of a space, if it has its own.
    #[inline]
    pub fn bytes_of(&self, space: Space) -> Option<u64> {
        self.0[self.position_of(space).ok()?].bytes
    }

    /// The policy of a space, if it has its own.
    #[inline]
    pub fn policy_of(&self, space: Space) -> Option<EvictionPolicy> {
        self.0[self.position_of(space).ok()?].policy
    }

    #[inline]
    pub(crate) fn position_of(&self, space: Space) -> Result<usize, usize> {
        self.0.binary_search_by_key(&space, |limit| limit.space)
    }

    fn entry(&mut self, space: Space) -> Result<&mut SpaceLimit, SpaceLimitsError> {
        let position = match self.position_of(space) {
            Ok(position) => position,
            Err(_) if self.0.len() == SPACES_COUNT_MAX => return Err(SpaceLimitsError::TooMany),
            Err(position) => {
                self.0.insert(position, SpaceLimit { space, bytes: None, policy: None });
                position
            }
        };
        Ok(&mut self.0[position])
    }
}

/// The text that is stored.
impl fmt::Display for SpaceLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let item = |SpaceLimit { space, bytes, policy }: &SpaceLimit| {
            let parts = [bytes.map(|bytes| bytes.to_string()), policy.map(|policy| policy.name().to_owned())];
            format!("{space}={}", parts.into_iter().flatten().collect::<Vec<_>>().join(":"))
        };
        f.write_str(&self.0.iter().map(item).collect::<Vec<_>>().join(","))
    }
}

impl Store {
    /// The policy in force for a space.
    #[inline]
    pub(crate) fn eviction_policy_of(&self, space: Space) -> EvictionPolicy {
        SpaceLimits::of(self).policy_of(space).unwrap_or_else(|| self.eviction_policy())
    }

    /// By how much a space exceeds its own limit.
    pub(crate) fn excess_bytes_in(&self, space: Space) -> u64 {
        let limit_bytes = SpaceLimits::of(self).bytes_of(space);
        limit_bytes.map_or(0, |limit_bytes| self.memory_bytes_in(space).saturating_sub(limit_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<String, String> {
        let limits = SpaceLimits::parse(text, |bytes| bytes.parse().ok()).map_err(|error| error.to_string())?;
        assert_eq!(SpaceLimits::decode(limits.to_string().as_bytes()).as_ref(), Some(&limits));
        Ok(limits.to_string())
    }

    #[test]
    fn limits_have_one_stored_text() {
        for (text, stored) in [
            ("", ""),
            ("1=100:allkeys-lru", "1=100:allkeys-lru"),
            (" 7=noeviction, 1=ALLKEYS-LFU:5\n3=9,", "1=5:allkeys-lfu,3=9,7=noeviction"),
            ("2=5 2=volatile-ttl", "2=5:volatile-ttl"),
            ("1=0,2=0:allkeys-lru", "2=allkeys-lru"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(stored));
        }
    }

    #[test]
    fn an_error_names_what_is_wrong() {
        let many: String = (0..=SPACES_COUNT_MAX).map(|number| format!("{number}=1,")).collect();
        for (text, named) in [
            ("100", "\"100\" must be a database"),
            ("cache=1", "\"cache=1\" must be"),
            ("4294967295=1", "must be a database"),
            ("1=", "\"\" is neither"),
            ("1=5:lru", "\"lru\" is neither"),
            ("1=5,1=6", "database 1 has two"),
            (&many, "at most 64"),
        ] {
            assert!(parsed(text).unwrap_err().contains(named), "{text}");
        }
    }
}
