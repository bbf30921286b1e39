//! The register: a file in which all processes of a user state their application and their mesh,
//! so that an application that has formed several meshes gets a warning. It never connects them.
//! A second, public register has the same entries without their descriptions, for other users.
//!
//! As in the roster, a process takes the first free slot by locking its first byte, and opens the
//! file only once. It locks the second byte while the slot describes a peer that has joined.
//!
//! A slot has 1,024 bytes of UTF-8, padded with spaces, with one line for each field of [`Entry`].
//! The format's version is in the file's name. `weft_mesh/_splits.py` composes the text.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use crate::raw;

/// Further processes of one user are not listed, but can still read the register.
const SLOTS_MAX: u32 = 4_096;
const SLOT_BYTES: u32 = 1_024;
/// Each invalidation reads the register, this many slots at a time.
const SLOTS_PER_READ: usize = 8;

/// An open register. This process's slot is free again when this is dropped.
pub(crate) struct Register {
    file: File,
    path: PathBuf,
    offset: Option<u32>,
    is_own: bool,
    /// The user, if the register is public.
    public_owner: Option<u32>,
}

/// A process that may be of the same application, but meets its siblings in another directory.
pub(crate) struct Relative {
    pub(crate) pid: i32,
    /// Text that is in the names of that directory's peers.
    pub(crate) name_part: String,
    pub(crate) description: String,
}

struct Entry<'a> {
    /// A digest of the path of the mesh's directory.
    directory: &'a str,
    name_prefix: &'a str,
    /// Digests, any one of which identifies the application.
    identities: &'a str,
    /// Digests of the settings that separate meshes on purpose, with `-` for each unset one.
    choices: &'a str,
    description: &'a str,
}

impl Register {
    /// Opens a register, and takes a slot if it is this user's.
    pub(crate) fn open(path: &Path, is_own: bool, is_public: bool) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(is_own).create(is_own).mode(0o600);
        // Another user's file could be a link or a pipe.
        let file = options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
        let metadata = file.metadata()?;
        if is_own && is_public {
            // Any user could have created this name first.
            if metadata.uid() != raw::user_id() || metadata.nlink() != 1 {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            file.set_permissions(Permissions::from_mode(0o644))?;
        }
        let mut offsets = (0..if is_own { SLOTS_MAX } else { 0 }).map(|slot| slot * SLOT_BYTES);
        let offset = offsets.find(|&offset| raw::try_lock(&file, offset).unwrap_or(false));
        let public_owner = is_public.then_some(metadata.uid());
        Ok(Self { file, path: path.to_owned(), offset, is_own, public_owner })
    }

    /// Returns whether the path no longer leads to this file, so that new processes miss its slots.
    pub(crate) fn is_detached(&self) -> bool {
        match (self.path.symlink_metadata(), self.file.metadata()) {
            (Ok(named), Ok(open)) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            // Opening the same file again would release this process's locks when one is closed.
            (Ok(_), Err(_)) => false,
        }
    }

    /// Opens the register that is now at this one's path, or creates it if it is this user's.
    pub(crate) fn reopen(&self) -> io::Result<Self> {
        let is_public = self.public_owner.is_some();
        if !is_public && let Some(directory) = self.path.parent() {
            make_private(directory)?;
        }
        Self::open(&self.path, self.is_own, is_public)
    }

    /// Lists this process. A description that is too long is truncated.
    pub(crate) fn publish(&self, entry: &str) -> io::Result<()> {
        let Some(offset) = self.offset else { return Ok(()) };
        let hidden = self
            .public_owner
            .and_then(|_| Entry::parse(entry))
            .map_or(0, |it| it.description.len());
        let mut slot = entry.as_bytes()[..entry.len() - hidden].to_vec();
        slot.resize(SLOT_BYTES as usize - 1, b' ');
        slot.push(b'\n');
        self.file.write_all_at(&slot, offset.into())?;
        raw::try_lock(&self.file, offset + 1).map(drop)
    }

    /// Returns the running relatives of the process that `entry` describes.
    pub(crate) fn relatives(&self, entry: &str) -> Vec<Relative> {
        let is_copy = self.is_own && self.public_owner.is_some();
        let Some(own) = Entry::parse(entry).filter(|_| !is_copy) else { return Vec::new() };
        let mut buffer = [0; SLOTS_PER_READ * SLOT_BYTES as usize];
        let mut found = Vec::new();
        for first in (0..SLOTS_MAX).step_by(SLOTS_PER_READ) {
            let length = self.file.read_at(&mut buffer, (first * SLOT_BYTES).into()).unwrap_or(0);
            let slots = buffer[..length].chunks(SLOT_BYTES as usize).zip(first..);
            found.extend(slots.filter_map(|(it, slot)| self.relative(&own, it, slot * SLOT_BYTES)));
            if length < buffer.len() {
                break;
            }
        }
        found
    }

    fn relative(&self, own: &Entry<'_>, slot: &[u8], offset: u32) -> Option<Relative> {
        if slot.starts_with(own.directory.as_bytes()) {
            return None;
        }
        let text = String::from_utf8_lossy(slot);
        let other = Entry::parse(&text).filter(|other| own.belongs_with(other))?;
        let pid = raw::lock_holder(&self.file, offset + 1).ok()??;
        // Another process may have taken the slot since it was read.
        let mut current = [0; SLOT_BYTES as usize];
        self.file.read_exact_at(&mut current, offset.into()).ok()?;
        (current == slot).then(|| Relative {
            pid,
            name_part: other.name_prefix.to_owned(),
            description: match self.public_owner {
                Some(user) => format!("that of the user with ID {user}"),
                None => other.description.trim_end().replace(char::is_control, "?"),
            },
        })
    }
}

impl<'a> Entry<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let mut lines = text.splitn(5, '\n');
        Some(Self {
            directory: lines.next()?,
            name_prefix: lines.next()?,
            identities: lines.next()?,
            choices: lines.next()?,
            description: lines.next()?,
        })
    }

    fn belongs_with(&self, other: &Entry<'_>) -> bool {
        let mut choices = self.choices.split(' ').zip(other.choices.split(' '));
        self.identities.split_whitespace().any(|it| other.identities.contains(it))
            && choices.all(|(own, other)| own == other || own == "-" || other == "-")
    }
}

/// Creates a directory if necessary, by the rule of `_make_private` in `weft_mesh/_rendezvous.py`.
fn make_private(directory: &Path) -> io::Result<()> {
    if let Err(error) = DirBuilder::new().mode(0o700).create(directory)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(error);
    }
    // Once it has been deleted, any user can create this name.
    let found = directory.symlink_metadata()?;
    let is_shared = found.uid() != raw::user_id() || found.mode() & 0o077 != 0;
    if is_shared || !found.is_dir() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(())
}
