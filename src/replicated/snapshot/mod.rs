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

mod format;
mod read;

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use weft_proto::id::KeyHasher;
use weft_proto::rng::mix;
use weft_proto::wire::bytes::Write as _;
use weft_proto::wire::value::{RecordRanges, Tags};

use self::format::{
    CONTEXT, ENTRIES, FORMAT, Header, PRUNED_CONTEXT, PRUNED_VERSION, REPLACED, read_clocks,
};
pub(super) use self::read::restore;
use self::read::{aged, read_body};
use super::causal_context::{CausalState, Dot};
use super::context_message::put_writer_range;
use super::message::put_entry;
use super::namespace::ReplicaGuard;
use super::storage::LEAVES;
use crate::log;
use crate::reserved::is_later_redis_tag;
use crate::snapshot::{
    BLOCK_BYTES, Blocks, Format, Owner, SavedFile, Trailer, atomic_file, blocks, put_block,
};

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

    /// Saves the snapshot in `path` and returns the number of values in the file.
    ///
    /// If this replica was last saved to the same file, only the changes since are appended, until
    /// the file has doubled. If the write fails or the process exits, the previous snapshot remains.
    /// Temporary files that killed processes left beside it are removed. Only the owner can read the
    /// file. This method blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// - [`AlreadyExists`](io::ErrorKind::AlreadyExists) if `path` holds another kind of file, or a
    ///   snapshot of another cluster, region, namespace, codec or merge function. It is left as is.
    /// - Any error from the file system.
    pub fn write_to(&self, path: impl AsRef<Path>) -> io::Result<u64> {
        let (path, shared) = (path.as_ref(), &self.guard.shared);
        // Otherwise a slow write could replace the file of a later one.
        let mut saved = shared.snapshot_file.lock().unwrap_or_else(PoisonError::into_inner);
        // After a failure, the next save finds no file here and writes everything.
        let (previous, changed) = (saved.take(), shared.storage.take_changed());
        // All remaining lifetimes are relative to this time, however long the save takes.
        let (saved_at, now) = read_clocks(self.guard.registry());
        let header = Header {
            saved_at,
            highest_version: self.state.highest_version,
            cleared_version: shared.storage.cleared_version(),
        };
        if let Some((previous, changed)) = previous.zip(changed)
            && !shared.needs_backup.load(Relaxed)
            && let Some(file) = previous.reopen(path, shared.storage.bytes() as u64)
        {
            let elapsed = now.saturating_sub(previous.created_at);
            *saved = Some(previous.append(&file, &self.hasher, |file| {
                self.write_changes(file, &header, &changed, (elapsed, now))
            })?);
            return Ok(shared.storage.len() as u64);
        }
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
        let (count, file) =
            SavedFile::create(path, now, |file| self.write_all(file, &header, now))?;
        *saved = Some(file);
        Ok(count)
    }

    /// Rewrites `path` if this replica's last save appended changes, which earlier releases cannot
    /// read.
    ///
    /// # Errors
    ///
    /// As for [`write_to`](Self::write_to).
    pub fn compact(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let saved = &self.guard.shared.snapshot_file;
        let appended =
            saved.lock().unwrap_or_else(PoisonError::into_inner).take_if(|it| it.has_appended());
        appended.map_or(Ok(()), |_| self.write_to(path).map(drop))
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

    fn write_all(&self, file: &mut impl io::Write, header: &Header, now: u64) -> io::Result<u64> {
        file.write_all(FORMAT.magic)?;
        put_block(file, &self.hasher, &header.encode(&self.guard.shared.schema))?;
        let version = self.write_context(file)?;
        let (count, has_packed) = self.write_entries(file, [(0, u64::MAX)], now)?;
        let format = if has_packed { FORMAT } else { Format { version, ..FORMAT } };
        put_block(file, &self.hasher, &Trailer::encode(&format, count, &self.owner))?;
        Ok(count)
    }

    /// Writes a further section, except for its trailer, which it returns.
    fn write_changes(
        &self,
        file: &mut impl io::Write,
        header: &Header,
        changed: &[u64],
        (elapsed, now): (u64, u64),
    ) -> io::Result<Vec<u8>> {
        put_block(file, &self.hasher, &header.encode(&self.guard.shared.schema))?;
        let parts = changed.chunks(BLOCK_BYTES / size_of::<u64>());
        for hashes in parts.chain(changed.is_empty().then_some(changed)) {
            let mut block = vec![REPLACED];
            [elapsed].iter().chain(hashes).for_each(|&number| block.put_u64(number));
            put_block(file, &self.hasher, &block)?;
        }
        self.write_context(file)?;
        let (count, _) = self.write_entries(file, changed.iter().map(|&it| (it, it)), now)?;
        Ok(Trailer::encode(&FORMAT, count, &self.owner))
    }

    /// Writes the entries in ascending hash ranges. Returns their number, and whether any has the
    /// [tag](is_later_redis_tag) that needs the latest format.
    fn write_entries(
        &self,
        file: &mut impl io::Write,
        ranges: impl IntoIterator<Item = (u64, u64)>,
        now: u64,
    ) -> io::Result<(u64, bool)> {
        /// Entries are taken in groups, because no lock may be held while writing.
        const GROUP: usize = 64;
        let (mut count, mut has_packed, mut block) = (0, false, vec![ENTRIES]);
        let mut entries = Vec::new();
        for (lo, hi) in ranges {
            let mut next = Some(lo);
            while let Some(from) = next.take() {
                self.guard.shared.storage.walk((from, hi), now, |hash, bucket| {
                    entries.extend_from_slice(bucket);
                    next = hash.checked_add(1).filter(|_| entries.len() >= GROUP);
                    next.is_none()
                });
                for entry in entries.drain(..) {
                    if block.len() >= BLOCK_BYTES {
                        put_block(file, &self.hasher, &block)?;
                        block.truncate(1);
                    }
                    put_entry(&mut block, &entry, now);
                    let tags = Tags::read(entry.content().tags).unwrap_or_default();
                    has_packed |= tags.iter().any(is_later_redis_tag);
                    count += 1;
                }
            }
        }
        put_block(file, &self.hasher, &block)?;
        Ok((count, has_packed))
    }

    /// Writes the causal context in the earliest format that can hold it, and returns its version.
    fn write_context(&self, file: &mut impl io::Write) -> io::Result<u8> {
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
        Ok(if is_pruned { PRUNED_VERSION } else { FORMAT.oldest_version })
    }
}
