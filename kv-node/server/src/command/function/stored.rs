//! Libraries in the system space.
//!
//! ```text
//! function:LIBRARY     the source
//! function-name/name   "LIBRARY Name NUMBER FLAG,FLAG", then a line break and the description, if any
//! ```
//!
//! The second key has the name in lower case. With it, a function is found without running Lua.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use kv_node_lua::{Declaration, Library};
use kv_store::{Op, PutManyCondition, ReadView, Space, end_of_prefix};

use crate::command::Action;
use crate::command::spec::CommandError;

const LIBRARY_PREFIX: &[u8] = b"function:";
const LIBRARIES_END: &[u8] = b"function;";
const FUNCTION_PREFIX: &[u8] = b"function-name/";
const FUNCTIONS_END: &[u8] = b"function-name0";

/// The libraries of a state.
pub(crate) struct Libraries(ReadView);

/// What `FCALL` needs of a function.
pub(crate) struct Callable {
    pub(crate) declaration: Declaration,
    pub(crate) source: Bytes,
    /// The key of the source in the system space. It is written whenever the function changes.
    pub(crate) key: Bytes,
    pub(crate) version: kv_store::Version,
}

/// What happens to the present libraries when others are added.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    Append,
    /// Those with the same names are removed.
    Replace,
    Flush,
}

impl Libraries {
    pub(crate) fn of(state: &ReadView) -> Libraries {
        Libraries(state.space(Space::SYSTEM))
    }

    /// The function of this name, in any case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<Callable> {
        let (library, declaration) = self.declaration(name)?;
        let key = library_key(library.as_bytes());
        let stored = self.0.get(&key)?;
        Some(Callable { declaration, source: stored.value_bytes(), version: stored.version, key: key.into() })
    }

    /// The number of libraries, and that of functions.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let count = |prefix: &[u8]| self.0.range_digest(prefix, end_of_prefix(prefix).as_deref()).count as usize;
        (count(LIBRARY_PREFIX), count(FUNCTION_PREFIX))
    }

    /// The size of their sources.
    pub(crate) fn bytes(&self) -> usize {
        self.sources().map(|(_, source)| source.len()).sum()
    }

    pub(super) fn has(&self, library: &[u8]) -> bool {
        self.source(library).is_some()
    }

    pub(super) fn source(&self, library: &[u8]) -> Option<&[u8]> {
        Some(self.0.get(&library_key(library))?.value)
    }

    /// Their names and sources, ordered by name.
    pub(super) fn sources(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.prefix(LIBRARY_PREFIX).map(|(key, stored)| (&key[LIBRARY_PREFIX.len()..], stored.value))
    }

    /// The functions of each library.
    pub(super) fn functions(&self) -> BTreeMap<&[u8], Vec<Declaration>> {
        let mut functions = BTreeMap::<_, Vec<_>>::new();
        for (library, declaration) in self.0.prefix(FUNCTION_PREFIX).filter_map(|(_, stored)| decode(stored.value)) {
            functions.entry(library.as_bytes()).or_default().push(declaration);
        }
        functions
    }

    /// The ops that remove these libraries.
    pub(super) fn remove(&self, libraries: &HashSet<&[u8]>) -> Result<Vec<Bytes>, CommandError> {
        let functions = self.functions().into_iter().filter(|(library, _)| libraries.contains(library));
        let keys = functions.flat_map(|(library, functions)| {
            functions.into_iter().map(|function| function_key(function.name.as_bytes())).chain([library_key(library)])
        });
        let keys: Vec<Vec<u8>> = keys.collect();
        let delete = (!keys.is_empty()).then(|| Op::Delete { keys: keys.iter().map(Vec::as_slice).collect() });
        Action::encode_all(Space::SYSTEM, delete)
    }

    /// The ops that add libraries with their sources. Fails if two functions would have one name.
    pub(super) fn add(&self, added: &[(Library, &[u8])], policy: Policy) -> Result<Vec<Bytes>, CommandError> {
        let names: HashSet<&[u8]> = added.iter().map(|(library, _)| library.name.as_bytes()).collect();
        let stays = |(library, _): (&str, _)| policy != Policy::Flush && !names.contains(library.as_bytes());
        let mut pairs = BTreeMap::new();
        for (library, source) in added {
            if pairs.insert(library_key(library.name.as_bytes()), source.to_vec()).is_some() {
                return Err(CommandError::other(format!("ERR Library '{}' already exists", library.name)));
            }
            for function in &library.functions {
                let name = function.name.as_bytes();
                let is_repeated = pairs.insert(function_key(name), encode(&library.name, function)).is_some();
                if is_repeated || self.declaration(name).is_some_and(stays) {
                    return Err(CommandError::other(format!("ERR Function {} already exists", function.name)));
                }
            }
        }
        let mut ops = match policy {
            Policy::Append => Vec::new(),
            Policy::Replace => self.remove(&names)?,
            Policy::Flush => {
                let ranges = [(LIBRARY_PREFIX, LIBRARIES_END), (FUNCTION_PREFIX, FUNCTIONS_END)];
                Action::encode_all(Space::SYSTEM, ranges.map(|(from, to)| Op::DeleteRange { from, to: Some(to) }))?
            }
        };
        let pairs: Vec<_> = pairs.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        let put = (!pairs.is_empty()).then_some(Op::PutMany { pairs, condition: PutManyCondition::Always });
        ops.extend(Action::encode_all(Space::SYSTEM, put)?);
        Ok(ops)
    }

    fn declaration(&self, name: &[u8]) -> Option<(&str, Declaration)> {
        decode(self.0.get(&function_key(name))?.value)
    }
}

fn library_key(name: &[u8]) -> Vec<u8> {
    [LIBRARY_PREFIX, name].concat()
}

fn function_key(name: &[u8]) -> Vec<u8> {
    [FUNCTION_PREFIX, &name.to_ascii_lowercase()].concat()
}

fn encode(library: &str, Declaration { name, number, flags, description }: &Declaration) -> Vec<u8> {
    let line = format!("{library} {name} {number} {}", flags.join(",")).into_bytes();
    description.as_ref().map_or_else(|| line.clone(), |description| [&line[..], b"\n", description].concat())
}

fn decode(value: &[u8]) -> Option<(&str, Declaration)> {
    let mut parts = value.splitn(2, |byte| *byte == b'\n');
    let mut words = str::from_utf8(parts.next()?).ok()?.split(' ');
    let library = words.next()?;
    let name = words.next()?.to_owned();
    let number = words.next()?.parse().ok()?;
    let flags = Declaration::flags_among(words.next()?.split(',').map(str::as_bytes));
    Some((library, Declaration { name, number, flags, description: parts.next().map(<[u8]>::to_vec) }))
}
