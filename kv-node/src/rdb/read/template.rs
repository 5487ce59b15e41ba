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
use super::{Part, ReadError, Reader};

type Names = Rc<[Vec<u8>]>;
/// The templates of a file, by their ids.
pub(super) type Templates = HashMap<u64, Names>;

impl<E: From<ReadError>> Reader<'_, E> {
    pub(super) fn template(&mut self) -> Result<(), ReadError> {
        let id = self.input.length()?;
        let names = self.listed_names()?;
        self.templates.insert(id, names);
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
        self.templates.get(&id).cloned().ok_or_else(|| self.input.corrupt("id of a hash template"))
    }

    fn own_names(&mut self) -> Result<Names, ReadError> {
        match self.input.length()? {
            0 => {
                let bytes = self.input.string()?;
                let names = Packed::new(Encoding::Listpack, &bytes).ok_or_else(|| self.input.corrupt("listpack"))?;
                Ok(names.map(|name| name.bytes().into_owned()).collect())
            }
            1 => self.listed_names(),
            _ => Err(self.input.corrupt("format of a hash template")),
        }
    }

    fn listed_names(&mut self) -> Result<Names, ReadError> {
        let mut names = Vec::new();
        for _ in 0..self.input.length()? {
            names.push(self.input.string()?);
        }
        Ok(names.into())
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
