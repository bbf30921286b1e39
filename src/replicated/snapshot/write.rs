//! Encodes one section of a snapshot file.

use std::io;
use std::time::Duration;

use weft_proto::wire::bytes::Write as _;
use weft_proto::wire::value::RecordRanges;

use super::Snapshot;
use super::format::{CONTEXT, ENTRIES, FORMAT, Header, PRUNED_CONTEXT, REPLACED, read_clocks};
use crate::registry::Registry;
use crate::replicated::causal_context::Dot;
use crate::replicated::context_message::put_writer_range;
use crate::replicated::entry::Entry;
use crate::replicated::message::put_entry;
use crate::replicated::namespace::ReplicaShared;
use crate::replicated::storage::Changed;
use crate::snapshot::{BLOCK_BYTES, Trailer, put_block};

/// Live entries are taken in groups, because no lock may be held while writing.
const GROUP: usize = 64;

/// The state of a replica's storage at the time that a section describes.
#[derive(Debug)]
pub(super) struct Moment {
    wall: Duration,
    /// All remaining lifetimes are relative to this time, however long the save takes.
    pub(super) now: u64,
    cleared_version: u64,
    pub(super) len: usize,
    pub(super) changed: Changed,
}

impl Moment {
    pub(super) fn now(shared: &ReplicaShared, registry: &Registry) -> Self {
        let (storage, changed) = (&shared.storage, shared.storage.take_changed());
        let (wall, now) = read_clocks(registry);
        Self { wall, now, cleared_version: storage.cleared_version(), len: storage.len(), changed }
    }
}

pub(super) struct Section<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) moment: &'a Moment,
    /// Whether storage preserves the entries of that moment.
    pub(super) is_cut: bool,
}

impl Section<'_> {
    /// Writes a whole file, and returns the number of its entries.
    pub(super) fn write_all(&self, file: &mut impl io::Write) -> io::Result<u64> {
        file.write_all(FORMAT.magic)?;
        self.write_header(file)?;
        self.write_context(file)?;
        let count = self.write_entries(file, None)?;
        self.put(file, &Trailer::encode(&FORMAT, count, &self.snapshot.owner))?;
        Ok(count)
    }

    /// Writes a further section, except for its trailer, which it returns.
    pub(super) fn write_changes(
        &self,
        file: &mut impl io::Write,
        mut changed: Vec<u64>,
        elapsed: u64,
    ) -> io::Result<Vec<u8>> {
        changed.sort_unstable();
        changed.dedup();
        self.write_header(file)?;
        let parts = changed.chunks(BLOCK_BYTES / size_of::<u64>());
        for hashes in parts.chain(changed.is_empty().then_some(&[][..])) {
            let mut block = vec![REPLACED];
            [elapsed].iter().chain(hashes).for_each(|&number| block.put_u64(number));
            self.put(file, &block)?;
        }
        self.write_context(file)?;
        let count = self.write_entries(file, Some(&changed))?;
        Ok(Trailer::encode(&FORMAT, count, &self.snapshot.owner))
    }

    fn put(&self, file: &mut impl io::Write, block: &[u8]) -> io::Result<()> {
        put_block(file, &self.snapshot.hasher, block)
    }

    fn write_header(&self, file: &mut impl io::Write) -> io::Result<()> {
        let Snapshot { guard, state, .. } = self.snapshot;
        // Readers refuse a pruned context that has a version above this one.
        let partial_above = state.partial_above.filter(|_| !state.context.is_pruned());
        let header = Header {
            saved_at: self.moment.wall,
            highest_version: partial_above.unwrap_or(state.highest_version),
            cleared_version: self.moment.cleared_version,
        };
        self.put(file, &header.encode(&guard.shared.schema))
    }

    /// Writes all entries, or those of some sorted hashes. Returns their number.
    fn write_entries(&self, file: &mut impl io::Write, only: Option<&[u64]>) -> io::Result<u64> {
        let &Moment { now, cleared_version, .. } = self.moment;
        let mut count = 0;
        let mut block = vec![ENTRIES];
        let (mut entries, mut next, mut has_more) = (Vec::new(), Some(0), true);
        while has_more {
            let mut bytes = 0;
            while has_more && bytes < BLOCK_BYTES {
                let len = entries.len();
                has_more = if self.is_cut {
                    self.read_cut(only, &mut entries)?
                } else {
                    next = next.and_then(|from| self.read_live(from, only, &mut entries));
                    next.is_some()
                };
                bytes += entries[len..].iter().map(Entry::size).sum::<usize>();
            }
            // Readers need order only within a block.
            entries.sort_by(|a, b| a.hash.cmp(&b.hash).then_with(|| a.name().cmp(&b.name())));
            for entry in entries.drain(..).filter(|entry| entry.is_live(now, cleared_version)) {
                if block.len() >= BLOCK_BYTES {
                    self.put(file, &block)?;
                    block.truncate(1);
                }
                put_entry(&mut block, &entry, now);
                count += 1;
            }
            self.put(file, &block)?;
            block.truncate(1);
        }
        Ok(count)
    }

    fn read_cut(&self, only: Option<&[u64]>, found: &mut Vec<Entry>) -> io::Result<bool> {
        let storage = &self.snapshot.guard.shared.storage;
        storage.read_cut(only, found).map_err(|_| {
            let message = format!(
                "values were overwritten faster than they could be saved, until over {} MiB of \
                 them were waiting; use a faster disk, or write less",
                storage.budget.cut_bytes_max() >> 20
            );
            io::Error::new(io::ErrorKind::OutOfMemory, message)
        })
    }

    /// Adds a group of current entries to `found`. Returns the hash at which to continue.
    fn read_live(&self, from: u64, only: Option<&[u64]>, found: &mut Vec<Entry>) -> Option<u64> {
        let range = match only {
            Some(only) => only.get(only.partition_point(|&it| it < from)).map(|&it| (it, it))?,
            None => (from, u64::MAX),
        };
        let (mut last, len_max) = (range.1, found.len() + GROUP);
        self.snapshot.guard.shared.storage.walk(range, self.moment.now, |hash, bucket| {
            found.extend_from_slice(bucket);
            if found.len() >= len_max {
                last = hash;
            }
            found.len() < len_max
        });
        last.checked_add(1)
    }

    /// Writes the causal context, with its floor if it has been pruned.
    fn write_context(&self, file: &mut impl io::Write) -> io::Result<()> {
        let context = &self.snapshot.state.context;
        let is_pruned = context.is_pruned();
        let mut block = vec![if is_pruned { PRUNED_CONTEXT } else { CONTEXT }];
        if is_pruned {
            context.floor.encode(&mut block);
        }
        let prefix_len = block.len();
        for range in context.ranges_in(Dot::ALL) {
            if is_pruned {
                put_writer_range(&mut block, &range);
            } else {
                block.extend(RecordRanges::bytes(&[range.records]));
            }
            if block.len() >= BLOCK_BYTES {
                self.put(file, &block)?;
                block.truncate(prefix_len);
            }
        }
        self.put(file, &block)
    }
}
