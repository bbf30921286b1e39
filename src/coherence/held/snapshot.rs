//! Snapshot files, which preserve a replica's values when all replicas stop.
//!
//! A snapshot includes the causal context, so a restored replica behaves like one that was
//! partitioned when the snapshot was taken. It catches up by anti-entropy, and values deleted in
//! the meantime do not reappear.
//!
//! The first byte of each [block](super::super::blocks) is its type: 0 header, 1 ranges of the
//! causal context, 2 entries in wire format, 3 trailer.

use std::io;
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHasher;
use weft_proto::rng::mix;
use weft_proto::wire::bytes::{Reader, Write as _};
use weft_proto::wire::value::RecordRanges;

use super::super::blocks::{self, BLOCK_BYTES, Blocks, calendar, odd, put_block};
use super::map::{LEAVES, Map};
use super::says::{put_entry, take_old_entries};
use super::seen::Seen;
use super::space::Opened;
use weft_cache::TimeSource;

const MAGIC: &[u8; 12] = b"weft held 2\n";

/// What a holder's values reflect, and the greatest version that it knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Noted {
    pub(super) seen: Seen,
    pub(super) greatest: u64,
}

/// A snapshot of a replica that is ready to be written to a file.
///
/// Created by [`Replicated::snapshot`](crate::Replicated::snapshot). It does not copy the values,
/// so the file may include later writes.
#[derive(Debug)]
#[must_use = "the snapshot is not saved until you call `write_to`"]
pub struct Snapshot {
    pub(super) opened: Arc<Opened>,
    pub(super) noted: Noted,
    pub(super) hasher: KeyHasher,
    pub(super) time: TimeSource,
}

impl Snapshot {
    /// Returns a fingerprint that changes when the values change.
    ///
    /// A periodic save can skip [`write_to`](Self::write_to) if the fingerprint is unchanged.
    #[doc(alias("fingerprint", "checksum"))]
    #[must_use]
    pub fn print(&self) -> u64 {
        let map = &self.opened.space.map;
        (0..LEAVES).fold(self.noted.greatest, |all, leaf| mix(all ^ map.print(leaf)))
    }

    /// Writes the snapshot to `path` and returns the number of values written.
    ///
    /// The file is replaced atomically: if the write fails or the process exits, the previous file
    /// remains. Only the owner can read the file. This method blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns any error from the file system.
    pub fn write_to(&self, path: impl AsRef<Path>) -> io::Result<u64> {
        // One after the other: both would write to the same place.
        let _alone = self.opened.space.saving.lock().unwrap_or_else(PoisonError::into_inner);
        blocks::replace(path.as_ref(), |file| self.write(file))
    }

    fn write(&self, file: &mut impl io::Write) -> io::Result<u64> {
        let (hasher, map) = (&self.hasher, &self.opened.space.map);
        file.write_all(MAGIC)?;
        let mut head = vec![0];
        head.put_u64(u64::try_from(calendar().as_millis()).unwrap_or(u64::MAX));
        head.put_u64(self.noted.greatest);
        head.put_u64(map.cleared());
        head.extend_from_slice(self.opened.space.terms.as_bytes());
        put_block(file, hasher, &head)?;
        let mut block = vec![1];
        for range in self.noted.seen.after(None) {
            block.extend(RecordRanges::bytes(&[range]));
            if block.len() >= BLOCK_BYTES {
                put_block(file, hasher, &block)?;
                block.truncate(1);
            }
        }
        put_block(file, hasher, &block)?;
        let (mut count, mut next) = (0, Some(0));
        while let Some(from) = next.take() {
            let (mut blocks, now) = (vec![vec![2]], self.time.now().as_nanos());
            map.walk((from, u64::MAX), now, |hash, alike| {
                for entry in alike {
                    if blocks.last().is_none_or(|block| block.len() >= BLOCK_BYTES) {
                        blocks.push(vec![2]);
                    }
                    blocks.last_mut().into_iter().for_each(|block| put_entry(block, entry, now));
                }
                count += alike.len() as u64;
                let is_full = blocks[0].len() >= BLOCK_BYTES;
                if is_full {
                    next = hash.checked_add(1);
                }
                !is_full
            });
            blocks.iter().try_for_each(|block| put_block(file, hasher, block))?;
        }
        let mut end = vec![3];
        end.put_u64(count);
        put_block(file, hasher, &end)?;
        Ok(count)
    }
}

/// Reads a file of [`Snapshot::write_to`] into an empty map.
pub(super) fn restore(
    path: &Path,
    hasher: &KeyHasher,
    (map, terms): (&Map, &str),
    now: u64,
) -> io::Result<Noted> {
    let cut = |_| odd("the file is truncated or corrupt");
    let mut blocks = Blocks::open(path, MAGIC, hasher)?;
    let (mut noted, mut passed, mut count) = (Noted::default(), Duration::ZERO, 0);
    let mut has_head = false;
    loop {
        let block = blocks.next()?;
        let mut reader = Reader::new(&block[1..]);
        match block[0] {
            0 => {
                let then = Duration::from_millis(reader.u64().map_err(cut)?);
                passed = calendar().saturating_sub(then);
                noted.greatest = reader.u64().map_err(cut)?;
                let cleared = reader.u64().map_err(cut)?;
                map.clear(cleared);
                noted.greatest = noted.greatest.max(cleared);
                if reader.rest() != terms.as_bytes() {
                    let theirs = String::from_utf8_lossy(reader.rest()).into_owned();
                    return Err(odd(&format!(
                        "the file was written with a different codec or merge function, {theirs:?}"
                    )));
                }
                has_head = true;
            }
            1 if has_head => {
                let ranges = RecordRanges::read(reader.rest());
                let ranges = ranges.ok_or_else(|| odd("the file is corrupt"))?;
                ranges.ranges().for_each(|range| noted.seen.insert(range));
            }
            2 if has_head => {
                for entry in take_old_entries(reader.rest(), now, passed).map_err(cut)? {
                    count += 1;
                    // Writing went on while the file was written.
                    noted.greatest = noted.greatest.max(entry.stamp.version);
                    if entry.ends > now {
                        let _ = map.put(entry); // another one is newer
                    }
                }
            }
            3 if has_head && reader.u64().map_err(cut)? == count => return Ok(noted),
            _ => return Err(odd("the file is corrupt")),
        }
    }
}
