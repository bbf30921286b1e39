//! Disaster recovery: turns a surviving directory or a backup into a new group with one voter.

use std::path::Path;
use std::time::Duration;

use super::error::{Cause, DirectoryError};
use super::{DATABASE_FILE, Directory};
use crate::disk::{DiskWrite, HardState, Identity, Stored};
use crate::event::Backup;
use crate::group::{Group, Member, check_voters};
use crate::row::{Meta, Row};
use crate::state::State;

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
/// replaces the content of a directory, the successor supersedes the groups of both.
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
        if backup.is_none() && stored.identity.as_ref().is_some_and(|it| it.is_superseded) {
            return Err(Cause::Unrecoverable(
                "its group was already recovered on another voter; restart this voter with an empty \
                 directory and add it to that group, or recover from a backup"
                    .into(),
            ));
        }
        let predecessors: Vec<_> = replay(stored)?.into_iter().chain(backup).collect();
        Ok((directory, successor(predecessors, name, seed, wall_us).ok_or_else(no_state)?))
    };
    let (mut directory, (write, recovered)) = prepare()
        .map_err(|cause: Cause| cause.during("recover the voter directory", Some(path)))?;
    directory.write(&write).map(|()| recovered)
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
fn replay(stored: Stored) -> Result<Option<Backup>, Cause> {
    let group = stored.identity.and_then(|identity| identity.group);
    let Some(group) = group.filter(|_| !stored.rows.is_empty()) else { return Ok(None) };
    let mut state = State::from_rows(stored.rows.into_values(), Duration::ZERO);
    for entry in &stored.entries {
        state.apply(entry, Duration::ZERO, None).map_err(|_| {
            Cause::Unrecoverable(format!(
                "this release cannot read log entry {}; use the release that wrote it",
                entry.index
            ))
        })?;
    }
    Ok(Some(Backup { group, rows: state.rows() }))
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
