//! Finds a command by its name, in any case.

use hashbrown::HashTable;
use rapidhash::v3::rapidhash_v3;

use super::spec::Spec;

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 24;

/// A set of commands.
pub(crate) struct CommandTable<H: 'static>(HashTable<&'static Spec<H>>);

impl<H> CommandTable<H> {
    pub(crate) fn new(specs: impl Iterator<Item = &'static Spec<H>>) -> Self {
        let (mut table, hash) =
            (HashTable::new(), |spec: &&Spec<H>| rapidhash_v3(spec.name.as_bytes()));
        for spec in specs {
            table.insert_unique(hash(&spec), spec, hash);
        }
        Self(table)
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<&'static Spec<H>> {
        let mut buffer = [0; NAME_BYTES_MAX];
        let lower = buffer.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.0.find(rapidhash_v3(lower), |spec| spec.name.as_bytes() == lower).copied()
    }
}
