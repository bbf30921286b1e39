//! Atomic file replacement, and removal of the temporary files that killed processes leave behind.
//!
//! A file is written as `NAME.<16 hexadecimal digits>.new`, synced and renamed. The writer holds an
//! advisory lock on it throughout, which the kernel releases when the process dies.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::log;

/// The length of `.<16 hexadecimal digits>.new`.
const SUFFIX_BYTES: usize = 21;

/// Replaces the file at `path` with what `write` produces, and returns the result of `write`.
///
/// The previous file remains if writing fails or the process exits. Only the owner can read the new
/// file, because values may be secrets.
pub fn replace<T>(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<T>,
) -> io::Result<T> {
    let mut random = [0; 8];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    let temporary = with_suffix(path, &format!(".{:016x}.new", u64::from_le_bytes(random)));
    let create = || File::options().write(true).create_new(true).mode(0o600).open(&temporary);
    let file = create_locked(&temporary, create)?;
    let mut buffered = BufWriter::new(&file);
    let replaced = write(&mut buffered).and_then(|written| {
        buffered.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        fs::rename(&temporary, path)?;
        Ok(written)
    });
    let written = replaced.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_directory(directory_of(path))?;
    Ok(written)
}

/// Creates and locks a file. Tries once more if a cleanup removed it between the two steps.
fn create_locked(path: &Path, mut create: impl FnMut() -> io::Result<File>) -> io::Result<File> {
    // Saving must also work on a file system without locks.
    let mut attempt = || create().inspect(|file| _ = flock(file, FlockOperation::LockExclusive));
    let file = attempt()?;
    if path.exists() { Ok(file) } else { attempt() }
}

/// Returns `path` with `suffix` appended to its file name.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or_else(|| Path::new("."))
}

/// Makes a rename durable, unless the directory is unreadable or its file system cannot sync it.
fn sync_directory(directory: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

/// Removes the temporary files beside `path` that no process is writing.
///
/// Those of other paths are removed only if they start with `magic`, which identifies them as
/// Weft's.
pub fn remove_abandoned(path: &Path, magic: &[u8]) {
    remove_unless(path, magic, is_open);
}

fn remove_unless(path: &Path, magic: &[u8], is_open: impl Fn(&OsStr) -> bool) {
    // If the directory is unusable, the caller's next step reports it.
    let Ok(entries) = fs::read_dir(directory_of(path)) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Some(target) = target_of(&name) else { continue };
        let is_for_path = path.file_name().is_some_and(|own| own.as_encoded_bytes() == target);
        let temporary = entry.path();
        let lock = || {
            crate::file::open(&temporary).ok().filter(|opened| {
                (is_for_path || starts_with(opened, magic))
                    && flock(opened, FlockOperation::NonBlockingLockShared)
                        != Err(Errno::WOULDBLOCK)
            })
        };
        // The search takes milliseconds, which concurrent saves must not spend on each other's
        // files. It would also find a descriptor that is still open here.
        if lock().is_none() || is_open(&name) {
            continue;
        }
        // The lock lasts until the file is removed, so `create_locked` sees the removal.
        let Some(_locked) = lock() else { continue };
        let file = temporary.display().to_string();
        match fs::remove_file(&temporary) {
            Ok(()) => log::info!("removed {file}, which an interrupted save left behind"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => log::warn!("cannot remove the temporary file {file}: {error}"),
        }
    }
}

/// Returns the file name that a temporary file was to be renamed to, or `None` for other files.
fn target_of(name: &OsStr) -> Option<&[u8]> {
    let name = name.as_encoded_bytes();
    let (target, suffix) = name.split_at(name.len().checked_sub(SUFFIX_BYTES)?);
    let digits = suffix.strip_prefix(b".")?.strip_suffix(b".new")?;
    digits.iter().all(u8::is_ascii_hexdigit).then_some(target)
}

fn starts_with(mut file: &File, magic: &[u8]) -> bool {
    let mut start = vec![0; magic.len()];
    file.read_exact(&mut start).is_ok() && start == magic
}

/// Returns whether a process that is visible in `/proc` has a file of this name open.
///
/// This finds writers on a file system without locks, and writers that are about to take the
/// lock. The name has 64 random bits, so it identifies the file in any mount namespace.
fn is_open(name: &OsStr) -> bool {
    let list = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut descriptors =
        list(Path::new("/proc")).flat_map(|process| list(&process.path().join("fd")));
    descriptors.any(|fd| fs::read_link(fd.path()).is_ok_and(|file| file.file_name() == Some(name)))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string();
        let mut names: Vec<_> = fs::read_dir(directory).unwrap().flat_map(name).collect();
        names.sort();
        names
    }

    #[test]
    fn cleanup_removes_only_own_temporary_files() {
        let directory = tempfile::tempdir().unwrap();
        let kept = ["carts", "carts.backup-of-monday.new", "carts.new", "x.0123456789abcdef.new"];
        for name in kept.into_iter().chain(["carts.0123456789abcdef.new"]) {
            fs::write(directory.path().join(name), "anything").unwrap();
        }
        fs::write(directory.path().join("retired.0123456789abcdef.new"), "magic, data").unwrap();
        remove_abandoned(&directory.path().join("carts"), b"magic");
        assert_eq!(names(directory.path()), kept);
    }

    #[test]
    fn cleanup_spares_a_save_in_progress() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("carts");
        let write = |file: &mut BufWriter<&File>| {
            // The lock is all that a process in another container can see.
            let temporary = File::open(directory.path().join(&names(directory.path())[0]))?;
            let locked = flock(temporary, FlockOperation::NonBlockingLockShared);
            assert_eq!(locked, Err(Errno::WOULDBLOCK));
            remove_unless(&path, b"magic", |_| panic!("a locked file needs no search"));
            file.write_all(b"data")
        };
        replace(&path, write).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn cleanup_spares_a_writer_without_a_lock() {
        let directory = tempfile::tempdir().unwrap();
        let _writer = File::create(directory.path().join("carts.00000000deadbeef.new")).unwrap();
        remove_abandoned(&directory.path().join("carts"), b"magic");
        assert_eq!(names(directory.path()).len(), 1);
    }

    #[test]
    fn file_removed_before_it_is_locked_is_created_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("carts");
        let mut is_first = true;
        let create = || {
            let file = File::create_new(&path)?;
            if std::mem::take(&mut is_first) {
                fs::remove_file(&path)?;
            }
            Ok(file)
        };
        create_locked(&path, create).unwrap().write_all(b"data").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }

    #[test]
    fn failed_write_keeps_the_previous_file_and_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("carts");
        fs::write(&path, "previous").unwrap();
        replace(&path, |_| Err::<(), _>(io::Error::other("disk full"))).unwrap_err();
        assert_eq!(names(directory.path()), ["carts"]);
        assert_eq!(fs::read(&path).unwrap(), b"previous");
    }
}
