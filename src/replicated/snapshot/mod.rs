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

mod checkpoint;
mod format;
mod read;
mod write;

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use weft_proto::id::KeyHasher;

pub use self::checkpoint::Checkpoint;
pub(super) use self::checkpoint::warn_of_recovery;
use self::format::{FORMAT, Header, read_clocks};
pub(super) use self::read::restore;
use self::read::{aged, read_body};
use self::write::{Moment, Section};
use super::causal_context::CausalState;
use super::namespace::ReplicaGuard;
use crate::log;
use crate::snapshot::{Blocks, Owner, SavedFile, atomic_file, blocks};

/// A snapshot of a replica that is ready to be written to a file.
///
/// Created by [`Replicated::snapshot`](crate::Replicated::snapshot). It does not copy the values,
/// so the file may include some later writes and lack others. A [`Checkpoint`] has the values of one
/// moment.
#[derive(Clone, Debug)]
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
        self.guard.shared.storage.fingerprint(self.state.highest_version)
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
        self.save(path.as_ref(), None)
    }

    /// Saves the entries of the cut that began at a moment, or else the current ones.
    fn save(&self, path: &Path, cut: Option<Moment>) -> io::Result<u64> {
        let shared = &self.guard.shared;
        // Otherwise a slow write could replace the file of a later one.
        let mut saved = shared.snapshot_file.lock().unwrap_or_else(PoisonError::into_inner);
        let is_cut = cut.is_some();
        let moment = cut.unwrap_or_else(|| Moment::now(shared, self.guard.registry()));
        let (section, changed) =
            (Section { snapshot: self, moment: &moment, is_cut }, &moment.changed);
        // After a failure, the next save finds no file here and writes everything.
        if let Some((previous, _)) = saved.take().filter(|&(_, epoch)| epoch == changed.since)
            && let Some(hashes) = &changed.hashes
            && !shared.needs_backup.load(Relaxed)
            && let Some(file) = previous.reopen(path, shared.storage.bytes() as u64)
        {
            let elapsed = moment.now.saturating_sub(previous.created_at);
            let file = previous.append(&file, &self.hasher, |file| {
                section.write_changes(file, hashes.concat(), elapsed)
            })?;
            *saved = Some((file, changed.until));
            return Ok(moment.len as u64);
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
        let (count, file) = SavedFile::create(path, moment.now, |file| section.write_all(file))?;
        *saved = Some((file, changed.until));
        Ok(count)
    }

    /// Rewrites `path` if this replica's last save appended changes, so that the file holds each
    /// value once.
    ///
    /// # Errors
    ///
    /// As for [`write_to`](Self::write_to).
    pub fn compact(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let saved = &self.guard.shared.snapshot_file;
        let appended =
            saved.lock().unwrap_or_else(PoisonError::into_inner).take_if(|it| it.0.has_appended());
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
}
