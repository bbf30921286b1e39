//! Delay queue that repeats imported invalidations after the database replication lag.
//!
//! Until the local database replica has caught up, a peer can load the old row, and no later record
//! would invalidate it. Frames are therefore applied a second time after the lag, even if their
//! link has closed in the meantime.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::runtime::Runtime;

/// Limits on the number and total size of queued frames. When either is reached, the gateway stops
/// reading from the link, and the backlog stays in the remote region's log.
const FRAMES_MAX: usize = 65_536;
const BYTES_MAX: usize = 64 << 20;
/// The bytes charged for each frame in addition to its length.
const FRAME_OVERHEAD_BYTES: usize = 64;

/// A frame's deadline, its bytes, and its share of the queue's capacity.
type Entry = (Instant, Vec<u8>, Option<OwnedSemaphorePermit>);

/// The sending half of a link's delay queue.
#[derive(Debug)]
pub(super) struct DelaySender {
    runtime: Runtime,
    lag: Duration,
    queue: Sender<Entry>,
    capacity: Arc<Semaphore>,
}

/// The receiving half of a link's delay queue.
#[derive(Debug)]
pub(super) struct DelayReceiver(Receiver<Entry>, Runtime);

/// Creates a FIFO queue that releases each frame `lag` after it was added.
pub(super) fn delay_queue(runtime: &Runtime, lag: Duration) -> (DelaySender, DelayReceiver) {
    let (queue, receiver) = channel(FRAMES_MAX);
    (
        DelaySender {
            runtime: runtime.clone(),
            lag,
            queue,
            capacity: Arc::new(Semaphore::new(BYTES_MAX)),
        },
        DelayReceiver(receiver, runtime.clone()),
    )
}

impl DelaySender {
    /// Adds a frame, waiting for capacity if the queue is full.
    pub(super) async fn add(&self, frame: &[u8]) {
        let bytes =
            u32::try_from((frame.len() + FRAME_OVERHEAD_BYTES).min(BYTES_MAX)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.capacity).acquire_many_owned(bytes).await.ok();
        // Errors can be ignored: the receiving task normally outlives this sender.
        let _ = self.queue.send((self.runtime.now() + self.lag, frame.to_vec(), permit)).await;
    }
}

impl DelayReceiver {
    /// Waits until the next frame is due, and returns it with whether the link has closed. Returns
    /// `None` once the queue is closed and empty.
    pub(super) async fn next(&mut self) -> Option<(Vec<u8>, bool)> {
        let (deadline, frame, _permit) = self.0.recv().await?;
        self.1.sleep_until(deadline).await;
        Some((frame, self.0.is_closed()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn queue_is_bounded_and_releases_frames_in_order_after_lag() {
        let lag = Duration::from_secs(2);
        let (start, (sender, mut receiver)) =
            (tokio::time::Instant::now(), delay_queue(&Runtime::tokio(None), lag));
        sender.add(b"first").await;
        sender.add(&vec![0; BYTES_MAX - 3 * FRAME_OVERHEAD_BYTES]).await;
        assert!(
            sender.add(&[0; 2 * FRAME_OVERHEAD_BYTES]).now_or_never().is_none(),
            "queue should be full"
        );
        assert_eq!(receiver.next().await, Some((b"first".to_vec(), false)));
        drop(sender);
        let last = receiver.next().await.map(|(frame, is_closed)| (frame.len(), is_closed));
        assert_eq!(
            (last, start.elapsed()),
            (Some((BYTES_MAX - 3 * FRAME_OVERHEAD_BYTES, true)), lag)
        );
        assert_eq!(receiver.next().await, None);
    }
}
