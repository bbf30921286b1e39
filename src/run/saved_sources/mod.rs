//! Saves the [roster of sources](crate::station::sources) on the thread `weft-sources`, so that it
//! outlasts a restart of all peers. A mesh without sources has neither the thread nor a file.

mod file;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;
use std::{io, thread};

use arc_swap::ArcSwap;

pub(crate) use self::file::SourceFile;
pub(super) use self::file::load;
use crate::station::sources::Entries;

/// How often the files are checked without a change. This retries a failed save, and repairs a file
/// that was removed, or overwritten by another process's concurrent save.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stalled disk can delay a peer that leaves.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// The event loop's handle to the thread.
pub(super) struct Saver {
    shared: Arc<Shared>,
    wake: SyncSender<()>,
    /// Disconnects when the thread ends.
    finished: Receiver<()>,
}

#[derive(Default)]
struct Shared {
    entries: ArcSwap<Entries>,
    /// Relaxed, because no other data depends on it.
    is_saved: AtomicBool,
}

impl Saver {
    pub(super) fn start(mut files: Vec<SourceFile>) -> io::Result<Self> {
        let ((wake, woken), (running, finished)) = (mpsc::sync_channel(1), mpsc::sync_channel(0));
        let saver = Self { shared: Arc::default(), wake, finished };
        let shared = Arc::clone(&saver.shared);
        thread::Builder::new().name("weft-sources".to_owned()).spawn(move || {
            while woken.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                let (entries, mut is_saved) = (shared.entries.load_full(), false);
                for file in &mut files {
                    is_saved |= file.save(&entries);
                }
                shared.is_saved.store(is_saved, Relaxed);
            }
            drop(running);
        })?;
        Ok(saver)
    }

    /// Has the entries saved if they have changed, without waiting.
    pub(super) fn submit(&self, entries: &Entries) {
        if **self.shared.entries.load() != *entries {
            self.shared.entries.store(Arc::new(entries.clone()));
            // A full channel already wakes the thread.
            let _ = self.wake.try_send(());
        }
    }

    /// Returns whether the last save succeeded for at least one file.
    pub(super) fn is_saved(&self) -> bool {
        self.shared.is_saved.load(Relaxed)
    }

    /// Waits for the last submitted entries to be saved.
    pub(super) fn finish(self) {
        drop(self.wake);
        let _ = self.finished.recv_timeout(FINISH_TIMEOUT);
    }
}
