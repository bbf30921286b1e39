//! Saves the [roster of sources](crate::sources) on the thread `weft-sources`, so that it
//! outlasts a restart of all peers. A mesh without sources has neither the thread nor a file.

mod file;
#[cfg(test)]
mod tests;

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

pub(crate) use self::file::SourceFile;
pub(crate) use self::file::load;
use crate::sources::{Entries, SAVE_FAILED, SAVED, SAVING};

/// How often the files are checked without a change. This retries a failed save, and repairs a file
/// that was removed, or overwritten by another process's concurrent save.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stalled disk can delay a peer that leaves.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// The event loop's handle to the thread.
pub(crate) struct Saver {
    /// The thread does no I/O while it holds the lock.
    latest: Arc<Mutex<Latest>>,
    wake: SyncSender<()>,
    /// Disconnects when the thread ends.
    finished: Receiver<()>,
}

struct Latest {
    entries: Entries,
    state: &'static str,
}

impl Saver {
    pub(crate) fn start(mut files: Vec<SourceFile>) -> io::Result<Self> {
        let ((wake, woken), (running, finished)) = (mpsc::sync_channel(1), mpsc::sync_channel(0));
        let latest = Arc::new(Mutex::new(Latest { entries: Entries::new(), state: SAVING }));
        let saver = Self { latest: Arc::clone(&latest), wake, finished };
        thread::Builder::new().name("weft-sources".to_owned()).spawn(move || {
            while woken.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                let (entries, mut is_saved) = (lock(&latest).entries.clone(), true);
                for file in &mut files {
                    is_saved &= file.save(&entries);
                }
                let mut latest = lock(&latest);
                if latest.entries == entries {
                    latest.state = if is_saved { SAVED } else { SAVE_FAILED };
                }
            }
            drop(running);
        })?;
        Ok(saver)
    }

    /// Starts a save if the entries have changed. Returns the state of their save.
    pub(crate) fn submit(&self, entries: &Entries) -> &'static str {
        let mut latest = lock(&self.latest);
        if latest.entries != *entries {
            *latest = Latest { entries: entries.clone(), state: SAVING };
            // A full channel already wakes the thread.
            let _ = self.wake.try_send(());
        }
        latest.state
    }

    /// Waits for the last submitted entries to be saved.
    pub(crate) fn finish(self) {
        drop(self.wake);
        let _ = self.finished.recv_timeout(FINISH_TIMEOUT);
    }
}

fn lock(latest: &Mutex<Latest>) -> MutexGuard<'_, Latest> {
    latest.lock().unwrap_or_else(PoisonError::into_inner)
}
