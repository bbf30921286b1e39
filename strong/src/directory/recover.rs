//! Disaster recovery: turns a surviving directory or a backup into a new group with one voter.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use super::backup::BackupFile;
use super::error::{Cause, DirectoryError};
use super::{DATABASE_FILE, Directory, private_file};
use crate::disk::{DiskWrite, HardState, Identity, Stored};
use crate::event::Backup;
use crate::group::{Group, Member, check_voters};
use crate::lineage;
use crate::row::{Meta, Row, RowKey};
use crate::state::State;
use crate::timeline::Timeline;

/// The group that [`recover`] has created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The name of its only voter.
    pub name: String,
    /// Its ID.
    pub group: u64,
    /// Its first revision, which is higher than any in the recovered state.
    pub revision: u64,
    /// The number of its values.
    pub keys: u64,
}

/// Atomically makes `path` the directory of the only voter of a successor group.
///
/// The successor has the values of `backup`, or else those of the directory, including the writes
/// that were not known to be committed. It may lack acknowledged writes. It has no sessions or lock
/// requests, and grants no lock for [`LOCK_TTL_MAX`](crate::limits::LOCK_TTL_MAX). If a backup
/// replaces the content of a directory, the successor supersedes the groups of both, and that content
/// is first saved in the directory as `replaced-GROUP.backup`.
///
/// `name` is the voter's name, by default the one in the directory. `seed` must be random, and
/// `wall_us` is the wall clock in microseconds.
///
/// # Errors
///
/// Fails if the directory cannot be opened, for example because its voter is running, or if there is
/// no state or no name. The directory then keeps its content.
pub fn recover(
    path: &Path,
    name: Option<&str>,
    backup: Option<Backup>,
    seed: u64,
    wall_us: u64,
) -> Result<Recovered, DirectoryError> {
    let prepare = || {
        // Opening creates the directory, which a mistyped path should not do.
        if !path.join(DATABASE_FILE).try_exists()? {
            backup.as_ref().ok_or_else(no_state)?;
            choose_name(name, None)?;
        }
        let (directory, stored) = Directory::open_any(path)?;
        let name = choose_name(name, stored.identity.as_ref())?;
        let own = replay(stored)?;
        let replaced = own.as_ref().filter(|_| backup.is_some());
        replaced.map(|replaced| save_replaced(path, replaced)).transpose()?;
        let predecessors = own.into_iter().chain(backup).collect();
        Ok((directory, successor(predecessors, name, seed, wall_us).ok_or_else(no_state)?))
    };
    let (mut directory, (write, recovered)) = prepare()
        .map_err(|cause: Cause| cause.during("recover the voter directory", Some(path)))?;
    directory.write(&write).map(|()| recovered)
}

impl Stored {
    /// Does what [`recover`] does to a simulated directory. Returns `None` if there is no state.
    #[doc(hidden)]
    #[must_use]
    pub fn recovered(self, name: &str, seed: u64, wall_us: u64) -> Option<Self> {
        let (write, _) = successor(vec![replay(self).ok()??], name.to_owned(), seed, wall_us)?;
        let mut stored = Self::default();
        stored.apply(write);
        Some(stored)
    }
}

/// Durably saves the state that a backup is about to replace, because it may be the newer one.
fn save_replaced(directory: &Path, state: &Backup) -> io::Result<()> {
    let path = directory.join(format!("replaced-{:016x}.backup", state.group.id));
    let partial = path.with_extension("partial");
    let mut file = private_file().create(true).truncate(true).open(&partial)?;
    BackupFile::from(state.clone()).try_for_each(|part| file.write_all(&part))?;
    file.sync_all()?;
    fs::rename(partial, path)?;
    File::open(directory)?.sync_all()
}

fn no_state() -> Cause {
    Cause::Unrecoverable(
        "it holds no group's state; use the directory of a surviving voter, or a backup".into(),
    )
}

fn choose_name(given: Option<&str>, identity: Option<&Identity>) -> Result<String, Cause> {
    let Some(name) = given.or_else(|| identity.map(|identity| &*identity.member.name)) else {
        return Err(Cause::Unrecoverable(
            "it belongs to no voter yet; give the name of the voter that will use it".into(),
        ));
    };
    check_voters(name, &[name.to_owned()]).map_err(Cause::Unrecoverable)?;
    Ok(name.to_owned())
}

/// Returns the state at the end of a directory's log, if it has one. Entries beyond the commit index
/// count, because the lost voters may have committed and acknowledged them.
fn replay(mut stored: Stored) -> Result<Option<Backup>, Cause> {
    let group = stored.identity.and_then(|identity| identity.group);
    let Some(group) = group.filter(|_| !stored.rows.is_empty()) else { return Ok(None) };
    let timeline = Timeline::take_saved(&mut stored.rows, group.id, Duration::ZERO);
    stored.rows.remove(&RowKey::Value(lineage::KEY));
    let mut state = State::from_rows(stored.rows.into_values(), Duration::ZERO);
    for entry in &stored.entries {
        state.apply(entry, Duration::ZERO, None).map_err(|_| {
            Cause::Unrecoverable(format!(
                "this release cannot read log entry {}; use the release that wrote it",
                entry.index
            ))
        })?;
    }
    let rows = state.snapshot().map(|row| timeline.deduct(row, Duration::ZERO));
    Ok(Some(Backup { group, rows: rows.collect() }))
}

/// Creates a group that supersedes all `predecessors`, and has the values of the last one.
fn successor(
    mut predecessors: Vec<Backup>,
    name: String,
    seed: u64,
    wall_us: u64,
) -> Option<(DiskWrite, Recovered)> {
    let (mut ancestors, mut revision, mut has_leases) = (Vec::new(), wall_us, false);
    for Backup { group, rows } in &predecessors {
        for id in group.ancestors.iter().chain([&group.id]) {
            if !ancestors.contains(id) {
                ancestors.push(*id);
            }
        }
        for row in rows {
            if let Row::Meta(meta) = row {
                revision = revision.max(meta.revision.saturating_add(1));
                has_leases |= meta.has_leases;
            }
        }
    }
    let mut rng = fastrand::Rng::with_seed(seed);
    let id = std::iter::repeat_with(|| rng.u64(1..)).find(|id| !ancestors.contains(id))?;
    let member = Member { id: rng.u64(1..), name: name.clone() };
    let group = Group { id, ancestors, founders: vec![member.clone()], first_revision: revision };
    let meta = Meta { has_leases, blocks_grants: true, ..State::first(&group) };
    let hard_state = HardState { term: meta.term, vote: 0, commit: meta.index };
    let mut rows = predecessors.pop()?.rows;
    rows.retain_mut(|row| {
        let Row::Value(_, stored) = row else { return false };
        // An index of the old log could equal that of a later write, whose value would expire early.
        stored.ttl = stored.ttl.map(|(ttl_ms, _)| (ttl_ms, meta.index));
        true
    });
    let recovered = Recovered { name, group: id, revision, keys: rows.len() as u64 };
    rows.push(Row::Meta(meta));
    let write = DiskWrite {
        identity: Some(Identity { member, group: Some(group), is_superseded: false }),
        hard_state: Some(hard_state),
        snapshot: Some(rows),
        ..DiskWrite::default()
    };
    Some((write, recovered))
}
