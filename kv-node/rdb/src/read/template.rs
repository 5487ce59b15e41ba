//! The hashes of Redis 8.10 that share the names of their fields. A file lists these *templates*
//! before its keys. A `DUMP` payload has its own.
//!
//! ```text
//! template                    := id  many(name)
//! hash of a template          := id  value*
//! packed hash of a template   := listpack(id  value*)
//! hash with a template        := names  value*
//! packed hash with a template := names  listpack(id  value*)
//! names                       := 0 listpack(name*) | 1 many(name)
//! ```

use std::collections::HashMap;
use std::rc::Rc;

use super::packed::{Encoding, Packed};
use super::{Cause, Part, ReadError, Reader};

type Names = Rc<[Vec<u8>]>;

/// Most memory of the names of one template, and of all those of a file. Compressed names can be
/// hundreds of times as large as their input.
const NAMES_BYTES_MAX: usize = 64 << 20;
const TEMPLATES_BYTES_MAX: usize = 1 << 30;

/// The templates of a file.
#[derive(Default)]
pub(super) struct Templates {
    by_id: HashMap<u64, Names>,
    bytes: usize,
}

/// The memory that a name takes.
fn bytes_of(name: &[u8]) -> usize {
    name.len() + 64
}

/// `None` if the names take too much memory.
fn collect(names: impl Iterator<Item = Result<Vec<u8>, ReadError>>) -> Result<Option<Names>, ReadError> {
    let mut kept = Vec::new();
    let mut bytes = 0;
    for name in names {
        let name = name?;
        bytes += bytes_of(&name);
        if bytes > NAMES_BYTES_MAX {
            return Ok(None);
        }
        kept.push(name);
    }
    Ok(Some(kept.into()))
}

impl<E: From<ReadError>> Reader<'_, E> {
    pub(super) fn template(&mut self) -> Result<(), ReadError> {
        let id = self.input.length()?;
        let names = self.listed_names()?;
        self.templates.bytes += bytes_of(b"") + names.iter().map(|name| bytes_of(name)).sum::<usize>();
        if self.templates.bytes > TEMPLATES_BYTES_MAX {
            return Err(self.input.error(Cause::TooLarge));
        }
        self.templates.by_id.insert(id, names);
        Ok(())
    }

    pub(super) fn hash_of_template(&mut self) -> Result<(), E> {
        let id = self.input.length()?;
        let names = self.names_of(id)?;
        self.values(&names)
    }

    pub(super) fn packed_hash_of_template(&mut self) -> Result<(), E> {
        let Some(bytes) = self.element()? else { return Ok(()) };
        let (id, values) = self.unpack(&bytes)?;
        let names = self.names_of(id)?;
        self.packed_values(&names, values)
    }

    pub(super) fn hash_with_template(&mut self) -> Result<(), E> {
        let names = self.own_names()?;
        self.values(&names)
    }

    pub(super) fn packed_hash_with_template(&mut self) -> Result<(), E> {
        let names = self.own_names()?;
        let Some(bytes) = self.element()? else { return Ok(()) };
        let (_, values) = self.unpack(&bytes)?;
        self.packed_values(&names, values)
    }

    fn names_of(&self, id: u64) -> Result<Names, ReadError> {
        self.templates.by_id.get(&id).cloned().ok_or_else(|| self.input.corrupt("id of a hash template"))
    }

    fn own_names(&mut self) -> Result<Names, ReadError> {
        match self.input.length()? {
            0 => {
                let bytes = self.input.string()?;
                let names = Packed::new(Encoding::Listpack, &bytes).ok_or_else(|| self.input.corrupt("listpack"))?;
                let names = collect(names.map(|name| Ok(name.bytes().into_owned())))?;
                names.ok_or_else(|| self.input.error(Cause::TooLarge))
            }
            1 => self.listed_names(),
            _ => Err(self.input.corrupt("format of a hash template")),
        }
    }

    fn listed_names(&mut self) -> Result<Names, ReadError> {
        let count = self.input.length()?;
        let names = collect((0..count).map(|_| self.input.string()))?;
        names.ok_or_else(|| self.input.error(Cause::TooLarge))
    }

    /// The id of the template, and the values.
    fn unpack<'p>(&self, bytes: &'p [u8]) -> Result<(u64, Packed<'p>), ReadError> {
        let split = |mut packed: Packed<'p>| Some((u64::try_from(packed.next()?.integer()?).ok()?, packed));
        Packed::new(Encoding::Listpack, bytes).and_then(split).ok_or_else(|| self.input.corrupt("listpack"))
    }

    fn values(&mut self, names: &[Vec<u8>]) -> Result<(), E> {
        for name in names {
            let value = self.element()?.unwrap_or_default();
            self.part(Part::Field { name, value: &value, deadline_ms: None })?;
        }
        Ok(())
    }

    fn packed_values(&mut self, names: &[Vec<u8>], values: Packed<'_>) -> Result<(), E> {
        self.input.require(values.clone().count() == names.len(), "number of values of a hash")?;
        for (name, value) in names.iter().zip(values) {
            self.part(Part::Field { name, value: &value.bytes(), deadline_ms: None })?;
        }
        Ok(())
    }
}
