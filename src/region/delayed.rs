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

/// Limits on the number and total size of queued frames. When either is reached, the gateway stops
/// reading from the link, and the backlog stays in the remote region's log.
const FRAMES_MAX: usize = 65_536;
const BYTES_MAX: usize = 64 << 20;
/// The bytes charged for each frame in addition to its length.
const FRAME_COST: usize = 64;

/// A frame's deadline, its bytes, and its share of the queue's capacity.
type Waiting = (Instant, Vec<u8>, Option<OwnedSemaphorePermit>);

/// The sending half of a link's delay queue.
#[derive(Debug)]
pub(super) struct Later {
    lag: Duration,
    waiting: Sender<Waiting>,
    room: Arc<Semaphore>,
}

/// The receiving half of a link's delay queue.
#[derive(Debug)]
pub(super) struct Due(Receiver<Waiting>);

/// Creates a FIFO queue that releases each frame `lag` after it was added.
pub(super) fn later(lag: Duration) -> (Later, Due) {
    let (waiting, due) = channel(FRAMES_MAX);
    (Later { lag, waiting, room: Arc::new(Semaphore::new(BYTES_MAX)) }, Due(due))
}

impl Later {
    /// Adds a frame, waiting for capacity if the queue is full.
    pub(super) async fn add(&self, frame: &[u8]) {
        let bytes = u32::try_from((frame.len() + FRAME_COST).min(BYTES_MAX)).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await.ok();
        // Errors can be ignored: the receiving task normally outlives this sender.
        let _ = self.waiting.send((Instant::now() + self.lag, frame.to_vec(), room)).await;
    }
}

impl Due {
    /// Waits until the next frame is due, and returns it with whether the link has closed. Returns
    /// `None` once the queue is closed and empty.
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
        assert!(later.add(&[0; 2 * FRAME_COST]).now_or_never().is_none(), "queue should be full");
        assert_eq!(due.next().await, Some((b"first".to_vec(), false)));
        drop(later);
        let last = due.next().await.map(|(frame, is_over)| (frame.len(), is_over));
        assert_eq!((last, began.elapsed()), (Some((BYTES_MAX - 3 * FRAME_COST, true)), lag));
        assert_eq!(due.next().await, None);
    }
}
