//! The format of a replica's snapshot file.
//!
//! The first byte of each [block](crate::snapshot::blocks) is its type: 0 header, 1 ranges of the
//! causal context, 2 entries in wire format, 3 trailer. From version 4 on, a pruned context has
//! type 4 instead: its floor, and ranges as in kind 23 of W-70.
//!
//! Version 5 allows further *sections* after the trailer, each with the same blocks. Blocks of type
//! 5 follow such a section's header. They give its time since the first section, in nanoseconds on
//! the monotonic clock, and then the hashes whose entries it replaces, all as `u64`. The header and
//! context of the last section apply.

use std::io;
use std::time::Duration;

use weft_proto::wire::bytes::{Reader, Write as _};

use crate::registry::Registry;
use crate::snapshot::{Format, corrupt, invalid};

const HEADER: u8 = 0;
pub(super) const CONTEXT: u8 = 1;
pub(super) const ENTRIES: u8 = 2;
pub(super) const TRAILER: u8 = 3;
pub(super) const PRUNED_CONTEXT: u8 = 4;
pub(super) const REPLACED: u8 = 5;

pub(super) const FORMAT: Format = Format {
    name: "replica snapshot",
    magic: b"weft held 2\n",
    trailer: TRAILER,
    version: 5,
    oldest_version: 3,
};

/// The first block of a section. It ends with the schema: the names of the codec and merge function.
pub(super) struct Header {
    /// Wall-clock time.
    pub(super) saved_at: Duration,
    /// The highest version that the replica knew, apart from those of an unfinished copy.
    pub(super) highest_version: u64,
    /// The version of the last `clear`.
    pub(super) cleared_version: u64,
}

impl Header {
    pub(super) fn encode(&self, schema: &str) -> Vec<u8> {
        let mut block = vec![HEADER];
        block.put_u64(u64::try_from(self.saved_at.as_millis()).unwrap_or(u64::MAX));
        block.put_u64(self.highest_version);
        block.put_u64(self.cleared_version);
        block.extend_from_slice(schema.as_bytes());
        block
    }

    /// Fails if the file was written with a different `schema`.
    pub(super) fn decode(block: &[u8], schema: &str) -> io::Result<Self> {
        let mut reader = Reader::new(block.strip_prefix(&[HEADER]).ok_or_else(|| corrupt(()))?);
        let mut read_u64 = || reader.u64().map_err(corrupt);
        let saved_at = Duration::from_millis(read_u64()?);
        let (highest_version, cleared_version) = (read_u64()?, read_u64()?);
        if reader.rest() != schema.as_bytes() {
            let found = String::from_utf8_lossy(reader.rest());
            return Err(invalid(&format!(
                "the file was written with a different codec or merge function, {found:?}"
            )));
        }
        Ok(Self { saved_at, highest_version, cleared_version })
    }
}

/// Returns the wall-clock time, and the monotonic time in nanoseconds.
pub(super) fn read_clocks(registry: &Registry) -> (Duration, u64) {
    (registry.runtime.wall(), registry.time().now().as_nanos())
}
