//! Snapshot files, which preserve a replica's values when all replicas stop.
//!
//! A snapshot includes the causal context, so a restored replica behaves like one that was
//! partitioned when the snapshot was taken. It catches up by anti-entropy, and values deleted in
//! the meantime do not reappear.
//!
//! The context covers the records of all namespaces. Restored into the wrong namespace, it would
//! claim that every value there was seen and deleted, and the other replicas would delete them too.
//! Version 3 therefore records the namespace. A version 2 file cannot be verified, so only its
//! values are restored, without the context and the last `clear`. It can then delete nothing.
//! Running replicas still remove the values they have deleted, but a deletion that is known only to
//! version 2 files is undone by an older file that has the value.
//! [`unverified_file`](super::unverified_file) keeps its values out of another namespace.
//!
//! The first byte of each [block](crate::snapshot::blocks) is its type: 0 header, 1 ranges of the
//! causal context, 2 entries in wire format, 3 trailer. Version 4 replaces type 1 with type 4: the
//! context's floor, and ranges as in kind 23 of W-70. Earlier releases refuse it, so it is written
//! only once pruning is due.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use weft_proto::id::KeyHasher;
use weft_proto::rng::mix;
use weft_proto::wire::bytes::{Reader, Write as _};
use weft_proto::wire::value::RecordRanges;

use super::causal_context::{CausalContext, CausalState, Dot};
use super::context_message::{put_writer_range, take_writer_ranges};
use super::entry::Entry;
use super::expiry::{NEVER, after};
use super::floor::Floor;
use super::lapsed::LapsedKeys;
use super::message::{put_entry, take_entries};
use super::namespace::{ReplicaGuard, Restored};
use super::restored_deadlines::RestoredDeadlines;
use super::storage::{LEAVES, Storage};
use super::unverified_file::UnverifiedFile;
use crate::log;
use crate::registry::Registry;
use crate::snapshot::{
    BLOCK_BYTES, Blocks, Format, Owner, Trailer, atomic_file, blocks, corrupt, invalid, put_block,
};

const HEADER: u8 = 0;
const CONTEXT: u8 = 1;
const ENTRIES: u8 = 2;
const TRAILER: u8 = 3;
const PRUNED_CONTEXT: u8 = 4;

const FORMAT: Format = Format {
    name: "replica snapshot",
    magic: b"weft held 2\n",
    trailer: TRAILER,
    version: 4,
    oldest_version: 3,
};
const UNPRUNED_FORMAT: Format = Format { version: 3, ..FORMAT };

/// A snapshot of a replica that is ready to be written to a file.
///
/// Created by [`Replicated::snapshot`](crate::Replicated::snapshot). It does not copy the values,
/// so the file may include later writes.
#[derive(Debug)]
#[must_use = "the snapshot is not saved until you call `write_to`"]
pub struct Snapshot {
    pub(super) guard: Arc<ReplicaGuard>,
    pub(super) state: CausalState,
    pub(super) owner: Owner,
    pub(super) hasher: KeyHasher,
}

impl Snapshot {
    /// Returns a fingerprint that changes when the values change.
    ///
    /// It describes the values at the time of this call, even for an older `Snapshot`. A periodic
    /// save can skip [`write_to`](Self::write_to) if the fingerprint is unchanged.
    #[doc(alias("fingerprint", "checksum"))]
    #[must_use]
    pub fn print(&self) -> u64 {
        let storage = &self.guard.shared.storage;
        (0..LEAVES)
            .fold(self.state.highest_version, |sum, leaf| mix(sum ^ storage.leaf_fingerprint(leaf)))
    }

    /// Writes the snapshot to `path` and returns the number of values written.
    ///
    /// The file is replaced atomically: if the write fails or the process exits, the previous file
    /// remains. Temporary files that killed processes left beside it are removed. Only the owner
    /// can read the file. This method blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// - [`AlreadyExists`](io::ErrorKind::AlreadyExists) if `path` holds another kind of file, or a
    ///   snapshot of another cluster, region, namespace, codec or merge function. It is left as is.
    /// - Any error from the file system.
    pub fn write_to(&self, path: impl AsRef<Path>) -> io::Result<u64> {
        let (path, shared) = (path.as_ref(), &self.guard.shared);
        // Otherwise a slow write could replace the file of a later one.
        let _saving = shared.snapshot_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut is_legacy = false;
        blocks::check_replaceable(path, &FORMAT, &self.hasher, &self.owner, |header, trailer| {
            is_legacy = trailer.owner.is_none();
            Header::decode(header, &shared.schema).map(drop)
        })?;
        if is_legacy {
            self.back_up_if_unrelated(path)?;
        }
        self.back_up_if_doubtful(path)?;
        atomic_file::remove_abandoned(path, FORMAT.magic);
        atomic_file::replace(path, |file| self.write(file))
    }

    /// Keeps a copy of the restored file if some of its values were dropped as doubtful.
    fn back_up_if_doubtful(&self, path: &Path) -> io::Result<()> {
        let shared = &self.guard.shared;
        if !shared.needs_backup.load(Relaxed) || !path.try_exists()? {
            return Ok(());
        }
        let (wall, _) = read_clocks(self.guard.registry());
        let backup = atomic_file::with_suffix(path, &format!(".{}.doubtful", wall.as_millis()));
        if !backup.try_exists()? {
            fs::hard_link(path, &backup).or_else(|_| fs::copy(path, &backup).map(drop))?;
        }
        shared.needs_backup.store(false, Relaxed);
        let (namespace, backup) = (shared.name.to_string(), backup.display().to_string());
        log::warn!(
            namespace,
            backup,
            "kept the previous snapshot, some of whose values were dropped; delete the backup if \
             no value is missing"
        );
        Ok(())
    }

    /// Keeps a copy of a version 2 file if most of its values are not in this replica, because it
    /// may then be the only snapshot of another namespace.
    fn back_up_if_unrelated(&self, path: &Path) -> io::Result<()> {
        let (shared, (wall, now)) = (&self.guard.shared, read_clocks(self.guard.registry()));
        let mut blocks = Blocks::open(path, &FORMAT, &self.hasher)?;
        let header = Header::decode(&blocks.next()?, &shared.schema)?;
        let (mut present, mut absent) = (0_u64, 0_u64);
        let read = read_body(&mut blocks, &header, now, |entry| {
            let Some(entry) = aged(entry, wall.saturating_sub(header.saved_at), now) else {
                return;
            };
            let mut is_present = false;
            shared.storage.walk((entry.hash, entry.hash), now, |_, entries| {
                is_present = entries.iter().any(|local| local.dot() == entry.dot());
                false
            });
            *if is_present { &mut present } else { &mut absent } += 1;
        });
        if read.is_ok() && absent <= present {
            return Ok(());
        }
        let backup =
            atomic_file::with_suffix(path, &format!(".{}.v2", header.saved_at.as_millis()));
        // An earlier attempt to save may have made it.
        if !backup.try_exists()? {
            fs::hard_link(path, &backup).or_else(|_| fs::copy(path, &backup).map(drop))?;
            let (namespace, backup) = (shared.name.to_string(), backup.display().to_string());
            log::warn!(
                namespace,
                backup,
                "most values of the previous snapshot are not in this namespace, so it may belong \
                 to another one; delete the backup if it does not"
            );
        }
        Ok(())
    }

    fn write(&self, file: &mut impl io::Write) -> io::Result<u64> {
        let (hasher, storage) = (&self.hasher, &self.guard.shared.storage);
        file.write_all(FORMAT.magic)?;
        // All remaining lifetimes are relative to the header's time, however long the save takes.
        let (saved_at, now) = read_clocks(self.guard.registry());
        let header = Header {
            saved_at,
            highest_version: self.state.highest_version,
            cleared_version: storage.cleared_version(),
        };
        put_block(file, hasher, &header.encode(&self.guard.shared.schema))?;
        let format = self.write_context(file)?;
        let (mut count, mut next) = (0, Some(0));
        while let Some(from) = next.take() {
            let mut blocks = vec![vec![ENTRIES]];
            storage.walk((from, u64::MAX), now, |hash, bucket| {
                for entry in bucket {
                    if blocks.last().is_none_or(|block| block.len() >= BLOCK_BYTES) {
                        blocks.push(vec![ENTRIES]);
                    }
                    blocks.last_mut().into_iter().for_each(|block| put_entry(block, entry, now));
                }
                count += bucket.len() as u64;
                let is_full = blocks[0].len() >= BLOCK_BYTES;
                if is_full {
                    next = hash.checked_add(1);
                }
                !is_full
            });
            blocks.iter().try_for_each(|block| put_block(file, hasher, block))?;
        }
        put_block(file, hasher, &Trailer::encode(&format, count, &self.owner))?;
        Ok(count)
    }

    /// Writes the causal context in the earliest format that can hold it, and returns that format.
    fn write_context(&self, file: &mut impl io::Write) -> io::Result<Format> {
        let context = &self.state.context;
        let is_pruned = context.floor.version > 0 || context.awaits_pruning;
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
                put_block(file, &self.hasher, &block)?;
                block.truncate(prefix_len);
            }
        }
        put_block(file, &self.hasher, &block)?;
        Ok(if is_pruned { FORMAT } else { UNPRUNED_FORMAT })
    }
}

/// The first block of a file. It ends with the schema: the names of the codec and merge function.
struct Header {
    /// Wall-clock time.
    saved_at: Duration,
    /// The highest version that the replica knew.
    highest_version: u64,
    /// The version of the last `clear`.
    cleared_version: u64,
}

impl Header {
    fn encode(&self, schema: &str) -> Vec<u8> {
        let mut block = vec![HEADER];
        block.put_u64(u64::try_from(self.saved_at.as_millis()).unwrap_or(u64::MAX));
        block.put_u64(self.highest_version);
        block.put_u64(self.cleared_version);
        block.extend_from_slice(schema.as_bytes());
        block
    }

    /// Fails if the file was written with a different `schema`.
    fn decode(block: &[u8], schema: &str) -> io::Result<Self> {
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

/// Reads a file written by [`Snapshot::write_to`] into empty storage. A missing file restores
/// nothing.
///
/// The caller must discard the storage after an error.
pub(super) fn restore(
    path: &Path,
    (hasher, owner): (&KeyHasher, &Owner),
    (storage, schema): (&Storage, &str),
    registry: &Registry,
) -> io::Result<Restored> {
    atomic_file::remove_abandoned(path, FORMAT.magic);
    let mut blocks = match Blocks::open(path, &FORMAT, hasher) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Restored::default()),
        blocks => blocks?,
    };
    let (header, trailer) = (blocks.next()?, blocks.trailer()?);
    owner.check(&trailer)?;
    let header = Header::decode(&header, schema)?;
    let is_verified = trailer.owner.is_some();
    if is_verified {
        storage.clear(header.cleared_version);
    }
    let (wall, now) = read_clocks(registry);
    let age = wall.saturating_sub(header.saved_at);
    let (mut expiring, mut versions, mut records) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut state = read_body(&mut blocks, &header, now, |entry| {
        if entry.deadline != NEVER {
            expiring.push((entry.hash, entry.dot(), entry.deadline));
            // A share replaces only those that its writer has seen, whatever its version.
            if !entry.is_tombstone && entry.content().share_id.is_empty() {
                versions.push((entry.hash, entry.stamp.version));
            }
        }
        if let Some(entry) = aged(entry, age, now) {
            records.extend((!is_verified).then(|| entry.dot()));
            let _ = storage.put(entry); // Fails only if the file also has a newer write of the key.
        }
    })?;
    let mut deadlines = RestoredDeadlines::new(expiring, age);
    if !is_verified {
        state.context = CausalContext::default();
        let file = path.display().to_string();
        log::info!(file, "snapshot records no namespace; restoring its values, not its deletions");
    }
    deadlines.advance(storage, &mut state.context, now);
    let unverified_file = (!is_verified).then(|| UnverifiedFile::new(path.to_owned(), records));
    Ok(Restored { state, deadlines, lapsed: LapsedKeys::new(versions), unverified_file })
}

/// Shortens an entry's time to live by `age`. Returns `None` if it has then expired.
fn aged(mut entry: Entry, age: Duration, now: u64) -> Option<Entry> {
    if entry.deadline != NEVER {
        entry.deadline = entry.deadline.saturating_sub(after(0, age));
    }
    (entry.deadline > now).then_some(entry)
}

/// Returns the wall-clock time, and the monotonic time in nanoseconds.
fn read_clocks(registry: &Registry) -> (Duration, u64) {
    (registry.runtime.wall(), registry.time().now().as_nanos())
}

/// Reads the blocks after the header, and passes each entry to `visit`, as if the file had been
/// saved at `now`.
fn read_body(
    blocks: &mut Blocks<'_>,
    header: &Header,
    now: u64,
    mut visit: impl FnMut(Entry),
) -> io::Result<CausalState> {
    let mut state = CausalState {
        context: CausalContext::default(),
        highest_version: header.highest_version.max(header.cleared_version),
    };
    let mut count = 0;
    loop {
        let block = blocks.next()?;
        let payload = &block[1..];
        match block[0] {
            CONTEXT => {
                let ranges = RecordRanges::read(payload).ok_or_else(|| corrupt(()))?;
                ranges.ranges().for_each(|range| state.context.insert(range));
            }
            PRUNED_CONTEXT => {
                let (mut reader, highest) = (Reader::new(payload), header.highest_version);
                state.context.awaits_pruning = true;
                state.context.floor = Floor::decode(&mut reader, highest).map_err(corrupt)?;
                let ranges = take_writer_ranges(&mut reader, highest).map_err(corrupt)?;
                ranges.into_iter().for_each(|range| state.context.absorb(range));
            }
            ENTRIES => {
                for entry in take_entries(payload, now).map_err(corrupt)? {
                    count += 1;
                    // The replica accepted writes while the file was written.
                    state.highest_version = state.highest_version.max(entry.stamp.version);
                    visit(entry);
                }
            }
            TRAILER if Reader::new(payload).u64().map_err(corrupt)? == count => return Ok(state),
            other => return Err(corrupt(other)),
        }
    }
}
