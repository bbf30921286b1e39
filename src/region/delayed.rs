//! Delay queue that repeats imported invalidations after the database replication lag.
//!
//! Until the local database replica has caught up, a peer can load the old row, and no later record
//! would invalidate it. Frames are therefore applied a second time after the lag, even if their
//! link has closed in the meantime.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// Frames that wait, and their bytes. Beyond it nothing more is read from the link: it waits in the log of the other region.
const FRAMES_MAX: usize = 65_536;
const BYTES_MAX: usize = 64 << 20;
/// What a frame costs beside its bytes.
const FRAME_COST: usize = 64;

/// When a frame is due, its bytes, and the room that it takes.
type Waiting = (Instant, Vec<u8>, Option<OwnedSemaphorePermit>);

/// Takes frames of one link.
#[derive(Debug)]
pub(super) struct Later {
    lag: Duration,
    waiting: Sender<Waiting>,
    room: Arc<Semaphore>,
}

/// Gives them back.
#[derive(Debug)]
pub(super) struct Due(Receiver<Waiting>);

/// Frames of one link, in their order, each after this time.
pub(super) fn later(lag: Duration) -> (Later, Due) {
    let (waiting, due) = channel(FRAMES_MAX);
    (Later { lag, waiting, room: Arc::new(Semaphore::new(BYTES_MAX)) }, Due(due))
}

impl Later {
    /// Waits while too much waits already.
    pub(super) async fn add(&self, frame: &[u8]) {
        let bytes = u32::try_from((frame.len() + FRAME_COST).min(BYTES_MAX)).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await.ok();
        // Its task ends after this.
        let _ = self.waiting.send((Instant::now() + self.lag, frame.to_vec(), room)).await;
    }
}

impl Due {
    /// The next one, when its time has come, and whether the link has ended. `None` when there are no more.
    pub(super) async fn next(&mut self) -> Option<(Vec<u8>, bool)> {
        let (due, frame, _room) = self.0.recv().await?;
        sleep_until(due).await;
        Some((frame, self.0.is_closed()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frames_come_back_in_their_order_after_their_time_and_fill_it_up() {
        let lag = Duration::from_secs(2);
        let (began, (later, mut due)) = (Instant::now(), later(lag));
        later.add(b"first").await;
        later.add(&vec![0; BYTES_MAX - 3 * FRAME_COST]).await;
        assert!(later.add(&[0; 2 * FRAME_COST]).now_or_never().is_none(), "it is full");
        assert_eq!(due.next().await, Some((b"first".to_vec(), false)));
        drop(later);
        let last = due.next().await.map(|(frame, is_over)| (frame.len(), is_over));
        assert_eq!((last, began.elapsed()), (Some((BYTES_MAX - 3 * FRAME_COST, true)), lag));
        assert_eq!(due.next().await, None);
    }
}
