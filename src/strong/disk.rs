//! A voter's directory on its own thread, and the recovery of a directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::task::Waker;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::sync::woken;
use weft_strong::{Backup, Directory, DirectoryError, DiskWrite, Recovered, Stored};

use crate::runtime::{Runtime, wall_clock};

/// How long stopping waits for the directory to close. Only a stalled disk takes this long.
const CLOSE_WAIT: Duration = Duration::from_secs(10);

/// An open voter directory. Dropping it waits until the directory is closed and unlocked.
pub(crate) struct Disk {
    /// Each write comes with the waker to call when it is complete.
    writes: SyncSender<(Box<DiskWrite>, Waker)>,
    results: Receiver<Result<(), String>>,
    is_writing: bool,
}

/// The reason why a voter cannot start.
pub(crate) enum OpenError {
    Settings(String),
    Directory(DirectoryError),
    Thread(io::Error),
}

impl Disk {
    /// Starts the thread, which opens the directory of the voter `name`, and returns its content.
    pub(crate) async fn open(path: PathBuf, name: String) -> Result<(Self, Stored), OpenError> {
        let (opened, opening) = oneshot::channel();
        // The node has at most one write in progress, so neither channel blocks its sender.
        let (writes, requests) = sync_channel::<(Box<DiskWrite>, Waker)>(1);
        let (completions, results) = sync_channel(1);
        let run = move || {
            let (mut directory, stored) = match Directory::open(&path, &name) {
                Ok(open) => open,
                Err(error) => return drop(opened.send(Err(error))),
            };
            // If a receiver is gone, so is the sender of the requests.
            let _ = opened.send(Ok(stored));
            for (write, waker) in requests {
                let _ = completions.send(directory.write(&write).map_err(|e| e.to_string()));
                waker.wake();
            }
            // Unlock the directory before `Disk::drop` sees the channel close.
            drop(directory);
            drop(completions);
        };
        let thread = thread::Builder::new().name("weft-strong-disk".to_owned());
        thread.spawn(run).map_err(OpenError::Thread)?;
        let exited =
            |_| OpenError::Thread(io::Error::other("the disk thread exited during startup"));
        let stored = woken(opening).await.map_err(exited)?.map_err(OpenError::Directory)?;
        Ok((Self { writes, results, is_writing: false }, stored))
    }

    /// Starts a write. `waker` is called when [`poll`](Self::poll) has its result.
    pub(super) fn write(&mut self, write: Box<DiskWrite>, waker: &Waker) {
        self.is_writing = true;
        // `poll` reports that the thread has exited.
        let _ = self.writes.send((write, waker.clone()));
    }

    /// Returns the result of the write in progress, if it is complete.
    pub(super) fn poll(&mut self) -> Option<Result<(), String>> {
        let result = match self.is_writing.then(|| self.results.try_recv())? {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => {
                Err("the voter's disk thread has failed; restart the process".to_owned())
            }
        };
        self.is_writing = false;
        Some(result)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.writes = sync_channel(0).0;
        while self.results.recv_timeout(CLOSE_WAIT).is_ok() {}
    }
}

/// Turns `dir` into the only voter of a new group, after a majority of the voters is lost for good.
///
/// Stop all voters first. The state comes from `backup_file`, the saved result of
/// [`Client::backup`](super::Client::backup), or else from the directory itself. `name` is the
/// voter's name, and defaults to the one in the directory. The call blocks.
///
/// The new group may lack acknowledged writes. It has no sessions or locks, and grants no lock for
/// [`LOCK_TTL_MAX`](super::limits::LOCK_TTL_MAX), because earlier holders may still be running.
/// It gives way if the mesh has a working group when it first starts. Otherwise voters of the old
/// group stop when they meet it, and their directories can still be recovered. The state that a
/// backup replaces is saved in `dir` as `replaced-GROUP.backup`.
///
/// # Errors
///
/// Returns a [`DirectoryError`] if the directory is in use, or if it or the backup is unusable.
pub fn recover(
    dir: &Path,
    name: Option<&str>,
    backup_file: Option<&Path>,
) -> Result<Recovered, DirectoryError> {
    let backup = backup_file.map(Backup::read).transpose()?;
    weft_strong::recover(dir, name, backup, Runtime::tokio(None).random(), wall_us())
}

/// Returns the wall clock in microseconds.
pub(super) fn wall_us() -> u64 {
    u64::try_from(wall_clock().as_micros()).unwrap_or(u64::MAX)
}

/// Returns the ID that Linux gives each boot of the host.
pub(super) fn boot_id() -> Option<u128> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u128::from_str_radix(&text.trim().replace('-', ""), 16).ok()
}
