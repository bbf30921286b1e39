//! A voter's directory, backup files, and recovery from either.
//!
//! The directory holds the database `voter.redb`, with all of the voter's state, and the small
//! marker file `voter.lock`.

mod backup;
mod error;
mod marker;
mod recover;
mod tables;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;

pub use self::backup::BackupFile;
pub(crate) use self::backup::frame as frame_backup;
use self::error::Cause;
pub use self::error::DirectoryError;
use self::marker::Marker;
pub use self::recover::{Recovered, recover};
use self::tables::Tables;
use crate::disk::{DiskWrite, Stored};
use crate::row::{Row, RowKey};

const DATABASE_FILE: &str = "voter.redb";
/// The database while it is being created.
const NEW_DATABASE_FILE: &str = "voter.redb.new";
const MARKER_FILE: &str = "voter.lock";

/// The open directory of a voter. It stays locked until this is dropped.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    // The database must close before the marker unlocks, so the order of these fields matters.
    tables: Tables,
    marker: Marker,
}

impl Directory {
    /// Locks and verifies the directory of the voter `name`, and returns its content. A missing
    /// directory is created, and only its owner can access it.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use, belongs to another voter, is corrupt, has a later format,
    /// or cannot be read and written.
    pub fn open(path: &Path, name: &str) -> Result<(Self, Stored), DirectoryError> {
        let opened = Self::open_any(path).and_then(|(directory, stored)| match &stored.identity {
            Some(identity) if identity.member.name != name => {
                Err(Cause::OtherVoter(identity.member.name.clone()))
            }
            _ => Ok((directory, stored)),
        });
        opened.map_err(|cause| cause.during("open the voter directory", Some(path)))
    }

    /// Performs a write atomically, as [`Stored::apply`] does, and returns once it is durable.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or faulty. The write may or may not have happened, and the
    /// directory must be opened again before the next one.
    pub fn write(&mut self, write: &DiskWrite) -> Result<(), DirectoryError> {
        let written = self.tables.write(write);
        written
            .and_then(|()| self.marker.record(self.tables.writes()))
            .map_err(|cause| cause.during("write to the voter directory", Some(&self.path)))
    }

    /// Opens the directory of any voter.
    fn open_any(path: &Path) -> Result<(Self, Stored), Cause> {
        create_directory(path)?;
        let marker = Marker::lock(private_file().create(true).open(path.join(MARKER_FILE))?)?;
        let recorded = marker.read()?;
        let database = path.join(DATABASE_FILE);
        if !database.try_exists()? {
            if recorded.is_some() {
                return Err(Cause::Corrupt(format!("{DATABASE_FILE} is missing")));
            }
            let new = path.join(NEW_DATABASE_FILE);
            Tables::create(FileBackend::new(
                private_file().create(true).truncate(true).open(&new)?,
            ))?;
            fs::rename(new, &database)?;
        }
        let file = private_file().open(database)?;
        if file.metadata()?.len() == 0 {
            return Err(Cause::Corrupt(format!("{DATABASE_FILE} is empty")));
        }
        let (tables, stored) = Tables::open(FileBackend::new(file))?;
        if let Some(recorded) = recorded.filter(|&recorded| recorded > tables.writes()) {
            return Err(Cause::Corrupt(format!(
                "{DATABASE_FILE} has only {} of {recorded} completed writes",
                tables.writes()
            )));
        }
        check_consistency(&stored)?;
        if recorded.is_none() {
            // The names of both files must be durable before the marker vouches for the database.
            File::open(path)?.sync_all()?;
            marker.record(tables.writes())?;
            marker.sync()?;
        }
        Ok((Self { path: path.to_owned(), tables, marker }, stored))
    }
}

fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}

/// Durably creates a directory and its missing ancestors.
fn create_directory(path: &Path) -> io::Result<()> {
    let path =
        std::path::absolute(path).map_err(|error| io::Error::new(ErrorKind::NotFound, error))?;
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    match DirBuilder::new().recursive(true).mode(0o700).create(&path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return Err(ErrorKind::NotADirectory.into());
        }
        result => result?,
    }
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Checks the relations on which Raft relies, and whose violation would make it panic.
fn check_consistency(stored: &Stored) -> Result<(), Cause> {
    let has_log = !stored.rows.is_empty() || !stored.entries.is_empty();
    let mut last = match stored.rows.get(&RowKey::Meta) {
        Some(Row::Meta(meta)) => meta.index,
        _ if has_log => return Err(Cause::corrupt("the state has no position in the log")),
        _ => 0,
    };
    if has_log && stored.identity.as_ref().is_none_or(|identity| identity.group.is_none()) {
        return Err(Cause::corrupt("it has a log but belongs to no group"));
    }
    for entry in &stored.entries {
        if last.checked_add(1) != Some(entry.index) {
            return Err(Cause::Corrupt(format!("log entry {} follows entry {last}", entry.index)));
        }
        last = entry.index;
    }
    match stored.hard_state.commit {
        commit if commit > last => {
            Err(Cause::Corrupt(format!("entry {commit} is committed, but the log ends at {last}")))
        }
        _ => Ok(()),
    }
}
