//! Writes one RDB file with the keys of several shards.
//!
//! A file begins with its version, which depends on all values. So each shard is seen twice, and
//! only one needs to be in memory at a time: [`Plan`] measures them, and [`Joined`] writes them.

use std::collections::BTreeMap;
use std::io::{self, Write};

use kv_store::unstable::{Slots, slot_of};
use kv_store::{ReadView, Space, StoredValueRef};

use super::encoder::Encoder;
use super::{
    Dialect, END, LIBRARY_PREFIX, Sizes, VERSION_OF_FUNCTIONS, VERSION_OF_SIZES, needs_json_module, write_head,
    write_pair, write_selection,
};
use crate::types;

/// What must be known of all shards before the first key is written.
pub struct Plan {
    dialect: Dialect,
    version: u16,
    needs_module: bool,
    sizes: BTreeMap<Space, Sizes>,
    /// The function libraries of the last shard. All shards have them in common.
    libraries: Vec<Vec<u8>>,
}

/// A file that is being written.
pub struct Joined<'a> {
    plan: Plan,
    out: Encoder<'a>,
    selected: Option<Space>,
}

impl Plan {
    pub fn new(dialect: Dialect) -> Plan {
        Plan { dialect, version: VERSION_OF_SIZES, needs_module: false, sizes: BTreeMap::new(), libraries: Vec::new() }
    }

    /// Measures the keys that a shard has in these slots.
    pub fn add(&mut self, shard: &ReadView, slots: &Slots) -> io::Result<()> {
        let system = shard.space(Space::SYSTEM);
        self.libraries = system.prefix(LIBRARY_PREFIX).map(|(_, library)| library.value.to_vec()).collect();
        visit_keys(shard, slots, |space, _, stored| {
            self.version = self.version.max(types::encoding(stored, self.dialect).version);
            self.needs_module |= needs_json_module(stored);
            let sizes = self.sizes.entry(space).or_default();
            sizes.keys_count += 1;
            sizes.expiring_count += u64::from(stored.deadline_ms.is_some());
            Ok(())
        })
    }

    /// Writes what precedes the keys. `out` should have a buffer.
    pub fn begin(self, out: &mut dyn Write) -> io::Result<Joined<'_>> {
        let version = if self.libraries.is_empty() { self.version } else { self.version.max(VERSION_OF_FUNCTIONS) };
        let mut out = Encoder::new(out);
        write_head(&mut out, version, self.needs_module, self.libraries.iter().map(Vec::as_slice))?;
        Ok(Joined { plan: self, out, selected: None })
    }
}

impl Joined<'_> {
    /// Writes the keys that a shard has in these slots. The plan must have measured them.
    pub fn add(&mut self, shard: &ReadView, slots: &Slots) -> io::Result<()> {
        visit_keys(shard, slots, |space, key, stored| {
            if self.selected.replace(space) != Some(space) {
                write_selection(&mut self.out, space, self.plan.sizes.get(&space).copied().unwrap_or_default())?;
            }
            write_pair(&mut self.out, key, stored, self.plan.dialect)
        })
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.out.byte(END)?;
        self.out.checksum()
    }
}

fn visit_keys(
    shard: &ReadView,
    slots: &Slots,
    mut visit: impl FnMut(Space, &[u8], StoredValueRef<'_>) -> io::Result<()>,
) -> io::Result<()> {
    for (space, _) in shard.spaces().filter(|(space, _)| *space != Space::SYSTEM) {
        let database = shard.space(space);
        for (key, stored) in database.iter().filter(|(key, _)| slots.contains(slot_of(key))) {
            visit(space, key, stored)?;
        }
    }
    Ok(())
}
