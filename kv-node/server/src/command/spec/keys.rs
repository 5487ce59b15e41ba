//! Which items of a request are keys, and what a command does with them.

use bitflags::bitflags;
use bytes::Bytes;
use kv_node_resp::parse_integer;

use super::CommandError;

/// The command reads the value.
pub(crate) const READ: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
/// The command reads only whether the key exists, or facts about it.
pub(crate) const LOOK: KeyFlags = KeyFlags::RO;
/// The command replaces the value.
pub(crate) const REPLACE: KeyFlags = KeyFlags::OW.union(KeyFlags::UPDATE);
/// The command only creates keys.
pub(crate) const CREATE: KeyFlags = KeyFlags::OW.union(KeyFlags::INSERT);
/// The command adds to the value.
pub(crate) const INSERT: KeyFlags = KeyFlags::RW.union(KeyFlags::INSERT);
/// The command changes the value or the expiry time, and returns none of the value.
pub(crate) const CHANGE: KeyFlags = KeyFlags::RW.union(KeyFlags::UPDATE);
/// The command changes the value, and returns some of it.
pub(crate) const READ_AND_CHANGE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE);
/// The same, but with some options it only reads or only writes.
pub(crate) const READ_OR_CHANGE: KeyFlags =
    KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE).union(KeyFlags::VARIABLE_FLAGS);
/// The command removes the value or a part of it, and returns that.
pub(crate) const TAKE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE);
/// The command removes a part of the value, and returns none of it.
pub(crate) const SHRINK: KeyFlags = KeyFlags::RW.union(KeyFlags::DELETE);
/// The command removes the key.
pub(crate) const REMOVE: KeyFlags = KeyFlags::RM.union(KeyFlags::DELETE);

bitflags! {
    /// What happens to a key, as `COMMAND` shows it and in its order.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct KeyFlags: u16 {
        const RO = 1 << 0;
        const RW = 1 << 1;
        const OW = 1 << 2;
        const RM = 1 << 3;
        const ACCESS = 1 << 4;
        const UPDATE = 1 << 5;
        const INSERT = 1 << 6;
        const DELETE = 1 << 7;
        const VARIABLE_FLAGS = 1 << 8;
        /// It is a shard channel, which clients route like a key.
        const NOT_KEY = 1 << 9;
    }
}

impl KeyFlags {
    /// In the words of Redis, which has the first four in capitals.
    pub(crate) fn names(self) -> impl Iterator<Item = String> {
        self.iter_names().map(|(name, _)| if name.len() == 2 { name.to_owned() } else { name.to_ascii_lowercase() })
    }
}

/// What a user needs permissions for, beside the command itself.
#[derive(Clone, Copy)]
pub(crate) enum Reach {
    /// The keys that it names, as their flags say.
    Keys,
    /// The same, but the request decides the flags.
    KeysAs(fn(&[Bytes]) -> KeyFlags),
    /// The values of all keys that begin with its first argument.
    Prefix,
    /// The values of all keys, in all databases.
    AllValues,
    /// The keys that it names, and the values of all keys if this holds of the request.
    AllValuesIf(fn(&[Bytes]) -> bool),
    /// The databases in its arguments, and not the selected one.
    Databases,
    /// All databases.
    AllDatabases,
    /// The keys that it names, and the databases in these arguments of the request.
    KeysAndDatabases(fn(&[Bytes]) -> Vec<&Bytes>),
    /// The channel in its first argument.
    Channel,
    /// The channels in its arguments.
    Channels,
    /// The patterns of channels in its arguments.
    Patterns,
}

/// Whether any argument from this place on is one of these words.
pub(crate) fn has_option(request: &[Bytes], from: usize, words: &[&str]) -> bool {
    request.iter().skip(from).any(|option| words.iter().any(|word| option.eq_ignore_ascii_case(word.as_bytes())))
}

/// The keys of a command: up to three groups of them.
#[derive(Clone, Copy)]
pub struct Keys([Option<KeyGroup>; 3]);

/// Keys that a command uses in the same way.
#[derive(Clone, Copy)]
pub(crate) struct KeyGroup {
    pub(crate) used: KeyFlags,
    pub(crate) place: KeyPositions,
}

/// Finds the place of a key in a request.
type Find = fn(&[Bytes]) -> Option<usize>;

/// The items of a request that are keys.
#[derive(Clone, Copy)]
pub(crate) enum KeyPositions {
    /// Every `step`-th item from `first` to `last`. A negative `last` counts from the end.
    Fixed { first: usize, last: i64, step: usize },
    /// The item at `count_at` is the number of keys that follow it. Each is the first of `step`
    /// items.
    Counted { count_at: usize, step: usize },
    /// The first half of the items after the option `STREAMS`, which is not before `from`.
    Streams { from: usize },
    /// The item that this finds, if any.
    Found(Find),
    /// The same, and it is the value of the option `word`, which is not before `from`.
    Option { word: &'static str, from: usize, find: Find },
    /// If this finds an item, all from there on, instead of those of the other groups.
    Rest(Find),
}

impl Keys {
    pub(crate) const NONE: Keys = Keys([None; 3]);
    /// One key, whose value is read.
    pub(crate) const ONE: Keys = Keys::one(READ);

    const fn fixed(used: KeyFlags, first: usize, last: i64, step: usize) -> Keys {
        Keys([Some(KeyGroup { used, place: KeyPositions::Fixed { first, last, step } }), None, None])
    }

    /// The first argument.
    pub(crate) const fn one(used: KeyFlags) -> Keys {
        Keys::fixed(used, 1, 1, 1)
    }

    /// The item at this place, which is 1 for the first argument.
    pub(crate) const fn at(used: KeyFlags, place: usize) -> Keys {
        Keys::fixed(used, place, place as i64, 1)
    }

    /// The arguments up to this place.
    pub(crate) const fn up_to(used: KeyFlags, last: i64) -> Keys {
        Keys::fixed(used, 1, last, 1)
    }

    /// All arguments.
    pub(crate) const fn all(used: KeyFlags) -> Keys {
        Keys::fixed(used, 1, -1, 1)
    }

    /// The first of every two arguments.
    pub(crate) const fn pairs(used: KeyFlags) -> Keys {
        Keys::fixed(used, 1, -1, 2)
    }

    /// The first of every three arguments.
    pub(crate) const fn triples(used: KeyFlags) -> Keys {
        Keys::fixed(used, 1, -1, 3)
    }

    /// So many keys as the item at `count_at` says, and after it.
    pub(crate) const fn counted(used: KeyFlags, count_at: usize) -> Keys {
        Keys([Some(KeyGroup { used, place: KeyPositions::Counted { count_at, step: 1 } }), None, None])
    }

    /// The same, with a value after each key.
    pub(crate) const fn counted_keys(used: KeyFlags, count_at: usize) -> Keys {
        Keys([Some(KeyGroup { used, place: KeyPositions::Counted { count_at, step: 2 } }), None, None])
    }

    /// Also those from `first` to `last`, which are used in another way.
    pub(crate) const fn then(self, used: KeyFlags, first: usize, last: i64) -> Keys {
        Keys([self.0[0], Some(KeyGroup { used, place: KeyPositions::Fixed { first, last, step: 1 } }), None])
    }

    /// Also so many as the item at `count_at` says, which are used in another way.
    pub(crate) const fn then_counted(self, used: KeyFlags, count_at: usize) -> Keys {
        Keys([self.0[0], Keys::counted(used, count_at).0[0], None])
    }

    pub(crate) const fn streams(used: KeyFlags, from: usize) -> Keys {
        Keys([Some(KeyGroup { used, place: KeyPositions::Streams { from } }), None, None])
    }

    /// Also the one that `find` finds.
    pub(crate) const fn then_found(self, used: KeyFlags, find: Find) -> Keys {
        self.then_at(used, KeyPositions::Found(find))
    }

    /// The same for the value of an option.
    pub(crate) const fn then_option(self, used: KeyFlags, word: &'static str, from: usize, find: Find) -> Keys {
        self.then_at(used, KeyPositions::Option { word, from, find })
    }

    const fn then_at(mut self, used: KeyFlags, place: KeyPositions) -> Keys {
        self.0[if self.0[1].is_none() { 1 } else { 2 }] = Some(KeyGroup { used, place });
        self
    }

    /// Or else all from the place that `find` finds.
    pub(crate) const fn or_rest(self, used: KeyFlags, find: fn(&[Bytes]) -> Option<usize>) -> Keys {
        Keys([self.0[0], Some(KeyGroup { used, place: KeyPositions::Rest(find) }), None])
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &KeyGroup> {
        self.0.iter().flatten()
    }

    pub(crate) fn is_none(&self) -> bool {
        self.0[0].is_none()
    }

    /// Whether their places depend on the arguments.
    pub(crate) fn are_movable(&self) -> bool {
        self.groups().any(|group| !matches!(group.place, KeyPositions::Fixed { .. }))
    }

    /// First, last and step of all keys together, as clients know them. All are 0 if there are no
    /// keys at fixed places.
    pub(crate) fn range(&self) -> (usize, i64, usize) {
        let fixed = self.groups().filter_map(|group| match group.place {
            KeyPositions::Fixed { first, last, step } => Some((first, last, step)),
            KeyPositions::Counted { .. }
            | KeyPositions::Streams { .. }
            | KeyPositions::Found(_)
            | KeyPositions::Rest(_)
            | KeyPositions::Option { .. } => None,
        });
        fixed.reduce(|(first, _, step), (_, last, _)| (first, last, step)).unwrap_or_default()
    }

    /// The place of the key, if every request has exactly one.
    pub(crate) fn only_place(&self) -> Option<usize> {
        match self.0 {
            [Some(KeyGroup { used, place: KeyPositions::Fixed { first, last, .. } }), None, None] => {
                (used != KeyFlags::NOT_KEY && first as i64 == last).then_some(first)
            }
            _ => None,
        }
    }

    /// The keys of a request that the command accepts, with their use.
    pub fn of<'a>(&self, request: &'a [Bytes]) -> Result<Vec<(&'a Bytes, KeyFlags)>, CommandError> {
        let mut found = Vec::new();
        for KeyGroup { used, place } in self.groups().filter(|group| group.used != KeyFlags::NOT_KEY) {
            let (first, end, step) = match *place {
                KeyPositions::Fixed { first, last, step } => {
                    let last = if last < 0 { request.len() as i64 + last } else { last };
                    (first, usize::try_from(last + 1).unwrap_or(0), step)
                }
                KeyPositions::Counted { count_at, step } => {
                    let count = request.get(count_at).and_then(|count| parse_integer(count));
                    let count = count.and_then(|count| usize::try_from(count).ok());
                    let end = count.and_then(|count| count.checked_mul(step)?.checked_add(count_at + 1));
                    let end = end.filter(|end| *end <= request.len()).ok_or(CommandError::NoSuchKeys)?;
                    (count_at + 1, end, step)
                }
                KeyPositions::Streams { .. } => {
                    let first = after_streams(request).filter(|first| (request.len() - first).is_multiple_of(2));
                    let first = first.ok_or(CommandError::NoSuchKeys)?;
                    (first, first.midpoint(request.len()), 1)
                }
                KeyPositions::Found(find) | KeyPositions::Option { find, .. } => {
                    find(request).map_or((0, 0, 1), |at| (at, at + 1, 1))
                }
                KeyPositions::Rest(find) => {
                    let Some(first) = find(request) else { continue };
                    found.clear();
                    (first, request.len(), 1)
                }
            };
            found.extend(request.iter().take(end).skip(first).step_by(step).map(|key| (key, *used)));
        }
        Ok(found)
    }
}

/// The place after the option `STREAMS`. The value of another option may be that word too.
fn after_streams(request: &[Bytes]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += match &request.get(at)?.to_ascii_uppercase()[..] {
            b"STREAMS" => return Some(at + 1),
            b"GROUP" => 3,
            b"COUNT" | b"BLOCK" | b"CLAIM" => 2,
            _ => 1,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(keys: Keys, request: &str, expected: Option<&str>) {
        let request: Vec<Bytes> = request.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let found = keys.of(&request).ok();
        let found = found.map(|keys| keys.iter().map(|(key, _)| String::from_utf8_lossy(key)).collect::<Vec<_>>());
        assert_eq!(found.map(|keys| keys.join(" ")).as_deref(), expected);
    }

    #[test]
    fn every_kind_of_place() {
        check(Keys::NONE, "ping a", Some(""));
        check(Keys::ONE, "get a", Some("a"));
        check(Keys::at(LOOK, 2), "object encoding a", Some("a"));
        check(Keys::all(REMOVE), "del a b c", Some("a b c"));
        check(Keys::pairs(REPLACE), "mset a 1 b 2", Some("a b"));
        check(Keys::at(REPLACE, 2).then(READ, 3, -1), "bitop or a b c", Some("a b c"));
        check(Keys::streams(READ, 4), "xreadgroup count 1 group streams c streams a b 0 0", Some("a b"));
        check(Keys::streams(READ, 1), "xread streams a b 0", None);
        let counted = Keys::counted(READ_AND_CHANGE, 2);
        check(counted, "eval x 2 a b c", Some("a b"));
        check(counted, "eval x 0 a", Some(""));
        let counted_keys = Keys::counted_keys(REPLACE, 1);
        check(counted_keys, "msetex 2 a 1 b 2 nx", Some("a b"));
        check(counted_keys, "msetex 2 a 1 b", None);
        check(counted_keys, "msetex 9223372036854775807 a 1", None);
        for wrong in ["eval x 4 a b c", "eval x -1 a", "eval x y", "eval x", "eval x 9223372036854775807"] {
            check(counted, wrong, None);
        }
    }

    #[test]
    fn clients_get_one_range() {
        assert_eq!(Keys::one(READ).then(REPLACE, 2, 2).range(), (1, 2, 1));
        assert_eq!(Keys::counted(READ, 2).range(), (0, 0, 0));
        assert!(Keys::counted(READ, 2).are_movable() && !Keys::ONE.are_movable());
    }
}
